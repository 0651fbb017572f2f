//! Cold files in a running node: when a pass runs, who changes the list, and how a follower gets its leader's files.
//!
//! The open log decides at each housekeeping whether a pass is due ([`schedule`]). The node's [`Compactor`] runs
//! it ([`pass`]). Passes and copies ([`copy`]) only write files that are not listed. The list changes on the flush
//! thread alone ([`list`]), so in one order with the log's own changes.

mod compactor;
mod copy;
mod expiry;
mod hold;
mod list;
mod pass;
mod schedule;
mod session;
mod state;
mod tier;

pub(crate) use compactor::{ColdPeers, Compactor};
pub(crate) use copy::ColdSource;
pub(crate) use expiry::ExpiryLimit;
pub(crate) use hold::RecordsHold;
pub(super) use pass::SwitchAnswer;
pub(super) use session::Session;
pub(crate) use state::ColdState;

use crate::log::compact::{Mode, Rules};
use std::sync::Arc;

/// How a replica makes cold files.
#[derive(Debug)]
pub(crate) struct ColdPlan {
    /// [`Mode::DropAborted`] for an ordinary topic, which has a pass only if it has too many aborted transactions.
    pub rules: Rules,
    pub compactor: Arc<Compactor>,
}

impl Default for ColdPlan {
    fn default() -> Self {
        Self { rules: Rules::new(Mode::DropAborted), compactor: Arc::default() }
    }
}

impl ColdPlan {
    /// Whether all closed segments become cold files.
    pub fn has_passes(&self) -> bool {
        !matches!(self.rules.mode, Mode::DropAborted)
    }
}
