//! Decides when a follower copies the cold files that its leader's snapshot names. The raft actor drops the snapshot
//! until all of them are here, and the leader keeps resending it.

use super::{Command, CompactionFailure, HistoryInputs, HistoryStateMachine};
use crate::log::cold::ColdList;
use duramen_api::compaction::CompactionState;
use duramen_model::{GroupId, NodeId};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Copies are removed if no snapshot has named them for this long.
const OFFER_PATIENCE: Duration = Duration::from_secs(60);

/// Cold files of a replica on another node.
#[derive(PartialEq, Eq)]
pub struct ColdCopySource {
    pub node: NodeId,
    pub group: GroupId,
    pub list: ColdList,
}

impl ColdCopySource {
    /// A sentinel for the read position, which asks the sender to check the file.
    pub const ARRIVED_DAMAGED: u64 = u64::MAX;
}

impl fmt::Debug for ColdCopySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} cold files of node {}", self.list.files.len(), self.node)
    }
}

#[derive(Debug)]
pub enum CopyOutcome {
    /// All these files are here, and synced.
    Copied(Arc<ColdCopySource>),
    Cancelled,
    /// The other node did not send a part of a file, for the given reason.
    Unsent(String),
    Failed(CompactionFailure),
}

#[derive(Debug, Clone)]
pub(super) struct PendingColdCopy {
    source: Arc<ColdCopySource>,
    pub is_copied: bool,
    /// The last time that a snapshot named the files.
    offered_at: Duration,
}

impl HistoryStateMachine {
    /// Whether all files of a snapshot have been copied to this replica.
    pub fn has_copied(&self, list: &ColdList) -> bool {
        self.wanted.as_ref().is_some_and(|it| it.is_copied && it.source.list == *list)
    }

    pub fn is_copying(&self) -> bool {
        self.is_copying
    }

    pub(super) fn on_snapshot_offered(
        &mut self,
        source: Arc<ColdCopySource>,
        facts: &HistoryInputs<'_>,
        out: &mut Vec<Command>,
    ) {
        let is_copied = self.has_copied(&source.list);
        let is_known = self.wanted.as_ref().is_some_and(|wanted| wanted.source == source);
        let wanted =
            Some(PendingColdCopy { source: Arc::clone(&source), is_copied, offered_at: facts.now });
        if is_known {
            self.wanted = wanted;
        } else {
            self.set_pending_copy(wanted, out)
        }
        self.wants_reminder = true;
        // A cancelled compaction run or copy finishes soon. The next snapshot then starts this copy.
        if is_copied || self.is_copying || self.pass.is_some() || facts.now < self.retry_at {
            return;
        }
        self.is_copying = true;
        let reason =
            format!("the replica copies the cold files of {}", facts.names.of(source.node));
        self.enter_state(CompactionState::Copying, reason);
        out.push(Command::Copy(source));
    }

    /// Cancels all work on the list of cold files, which is about to be replaced.
    pub(super) fn set_pending_copy(
        &mut self,
        wanted: Option<PendingColdCopy>,
        out: &mut Vec<Command>,
    ) {
        self.wanted = wanted;
        self.cancel_compaction(out);
        out.extend(self.is_copying.then_some(Command::Cancel));
    }

    pub(super) fn on_copy_ended(&mut self, outcome: CopyOutcome, facts: &HistoryInputs<'_>) {
        self.is_copying = false;
        match (outcome, &mut self.wanted) {
            (CopyOutcome::Failed(trouble), _) => self.record_failure(trouble, facts.now),
            (CopyOutcome::Copied(source), Some(wanted)) => {
                wanted.is_copied = wanted.source.list == source.list;
            }
            (CopyOutcome::Unsent(why), Some(PendingColdCopy { source, .. })) => {
                let reason = format!(
                    "the copy of cold files waits for {}: {why}",
                    facts.names.of(source.node)
                );
                self.enter_state(CompactionState::Copying, reason);
            }
            _ => {}
        }
    }

    /// Abandons the copies for a snapshot that is no longer being sent, for example because a new leader has the
    /// entries. Returns whether the copies should be removed.
    pub(super) fn forget_stale_copies(&mut self, now: Duration) -> bool {
        let is_quiet = !self.is_copying && self.pass.is_none();
        let is_stale =
            |it: &mut PendingColdCopy| now.saturating_sub(it.offered_at) >= OFFER_PATIENCE;
        self.wanted.take_if(|wanted| is_quiet && is_stale(wanted)).is_some()
    }
}
