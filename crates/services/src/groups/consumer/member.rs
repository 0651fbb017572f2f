//! A member: what it said of itself, what it reads, and how far it is from its target.

use super::assignors::Assignor;
use super::subscription::Subscription;
use super::topic_list::Stamp;
use duramen_api::groups::assigned::Partitions;
use duramen_model::TopicId;
use std::collections::BTreeMap;
use std::time::Duration;

/// A partition is revoked only after its member has reported that it reads it, or after so long. Until then a report
/// that lacks the partition may mean that the member is about to begin with it.
pub(super) const CONFIRMATION_WAIT: Duration = Duration::from_secs(15);

/// A member of a group. The fields up to `assigned_in` are stored.
#[derive(Debug, Default)]
pub(super) struct Member {
    pub instance: Option<String>,
    pub rack: Option<String>,
    pub client: String,
    pub host: String,
    pub rebalance_timeout: Duration,
    pub assignor: Option<Assignor>,
    pub subscription: Subscription,
    pub epoch: i32,
    /// The epoch that it still has if the last answer was lost.
    pub previous_epoch: i32,
    /// It has lost no partition since this epoch, so commits with this one or a later one cannot undo another member's.
    pub commits_from: i32,
    /// Its client has stopped, and one with the same instance id is expected.
    pub is_paused: bool,
    /// What it was told to read.
    pub assigned: Partitions,
    /// What it was told to release, and may still read.
    pub revoking: Partitions,
    /// The epoch in which it was given each of both. It has held the partition ever since.
    pub assigned_in: BTreeMap<(TopicId, u32), i32>,
    /// Whether its record has those epochs. If not, a new coordinator takes `commits_from` for them.
    pub stores_epochs: bool,
    pub target: Partitions,
    /// The name that its client has proved; `None` without access control, and until a new coordinator hears of it.
    pub owner: Option<String>,
    /// When its last heartbeat came (monotonic).
    pub heard_at: Duration,
    /// When it is removed unless `revoking` is empty (monotonic).
    pub release_due: Duration,
    /// Until then nothing is revoked from it (monotonic); see [`CONFIRMATION_WAIT`].
    pub unconfirmed_until: Duration,
    /// The list in which its topics were last looked up, and when (monotonic).
    pub resolved: Option<(Stamp, Duration)>,
    /// Its subscription is yet to be compared with the topics after this number.
    pub newest_topic: u32,
}

impl Member {
    pub fn is_settled(&self) -> bool {
        self.revoking.is_empty() && self.assigned == self.target
    }

    /// When it is removed unless it is heard of, and releases what it must.
    pub fn removed_at(&self, session_timeout: Duration) -> Duration {
        let session_ends = self.heard_at + session_timeout;
        if self.revoking.is_empty() { session_ends } else { session_ends.min(self.release_due) }
    }

    /// Begins its next epoch. `has_released`: commits of earlier epochs count only for the partitions that it keeps.
    pub fn advance(&mut self, generation: i32, has_released: bool) {
        self.previous_epoch = self.epoch;
        self.epoch = self.epoch.saturating_add(1).max(generation);
        if has_released {
            self.commits_from = self.epoch;
        }
        let held = self.assigned.iter().chain(&self.revoking);
        let since = |at| self.assigned_in.get(at).copied().unwrap_or(self.epoch);
        self.assigned_in = held.map(|at| (*at, since(at))).collect();
    }

    /// Whether it has held a partition since this epoch, so that no other member has committed for it.
    pub fn holds_since(&self, at: (TopicId, u32), epoch: i32) -> bool {
        let is_held = self.assigned.contains(&at) || self.revoking.contains(&at);
        is_held
            && self.assigned_in.get(&at).is_some_and(|given| (*given..=self.epoch).contains(&epoch))
    }
}
