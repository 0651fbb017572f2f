//! The handling of one request or timer: what it may use, and what it leads to.

use super::permission::Owner;
use super::{Answer, TopicList, Topics};
use crate::fold::{Change, Moment, Step, Ticket};
use bytes::Bytes;
use duramen_api::groups::POSITIONS_RETENTION;
use duramen_api::groups::{GroupAnswer, GroupError};
use std::sync::Arc;
use std::time::Duration;

/// Changes after which share groups leave the rest of their work to another turn (unit: bytes). They are one append.
const CHANGED_BYTES_MAX: usize = 4 << 20;

/// How a coordinator of groups behaves.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// A group that was empty waits for further members until none has come for so long. It spares the
    /// first ones a rebalance each.
    pub gather: Duration,
    /// Positions that no member reads are kept for so long.
    pub retention: Duration,
    /// Where the coordinator assigns the partitions, a member is removed after so long without a heartbeat.
    pub session_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            gather: Duration::from_millis(100),
            retention: POSITIONS_RETENTION,
            session_timeout: Duration::from_secs(45),
        }
    }
}

/// One request or timer.
#[derive(Debug)]
pub(super) struct GroupStep {
    pub now: Moment,
    pub options: Options,
    pub topics: Arc<dyn Topics>,
    /// The same as a list; empty until the coordinator has to assign partitions.
    pub topic_list: Arc<TopicList>,
    /// Whether these include all topics that earlier coordinators knew.
    pub are_topics_confirmed: bool,
    /// The client that asks to join.
    pub joiner: Option<Owner>,
    /// Random: for the id of a new member.
    pub fresh: u128,
    /// How many generations began.
    pub generations: u64,
    pub step: Step<Answer>,
    /// Of the values that it has changed.
    pub changed_bytes: usize,
}

impl GroupStep {
    pub fn answer(&mut self, ticket: Ticket, answer: Result<GroupAnswer, GroupError>) {
        self.step.answers.push((ticket, Answer::Group(answer)));
    }

    pub fn change(&mut self, key: Bytes, value: Option<Bytes>) {
        self.changed_bytes += value.as_ref().map_or(0, Bytes::len);
        self.step.changes.push(Change { key, value });
    }

    pub fn is_full(&self) -> bool {
        self.changed_bytes >= CHANGED_BYTES_MAX
    }
}
