//! The state of a member: its metadata, its current assignment, and its progress towards its target.

use super::assignors::Assignor;
use super::subscription::Subscription;
use super::topic_list::TopicListFingerprint;
use duramen_api::groups::assigned::TopicIdPartitionSet;
use duramen_model::TopicId;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum time to wait for a member to report that it owns a newly assigned partition. Nothing is revoked during
/// that wait, because a heartbeat without the partition would be ambiguous: the member may have released it, or may be
/// about to start reading it.
pub(super) const CONFIRMATION_WAIT: Duration = Duration::from_secs(15);

/// A member of a KIP-848 group. The fields up to `assigned_in` are persisted, and the others exist only in memory.
#[derive(Debug, Default)]
pub(super) struct ConsumerMemberState {
    pub instance: Option<String>,
    pub rack: Option<String>,
    pub client: String,
    pub host: String,
    pub rebalance_timeout: Duration,
    pub assignor: Option<Assignor>,
    pub subscription: Subscription,
    pub epoch: i32,
    /// The epoch that the member still uses if the last response was lost.
    pub previous_epoch: i32,
    /// The earliest epoch with which the member may commit offsets. The member has lost no partition since then, so
    /// such commits cannot overwrite those of another member.
    pub commits_from: i32,
    /// Whether the member's client has stopped, and a replacement with the same instance id is expected.
    pub is_paused: bool,
    /// The partitions that the member was told to read.
    pub assigned: TopicIdPartitionSet,
    /// The partitions that the member was told to release, but may still be reading.
    pub revoking: TopicIdPartitionSet,
    /// For each assigned or revoking partition, the epoch since which the member has held it without interruption.
    pub assigned_in: BTreeMap<(TopicId, u32), i32>,
    /// Whether the member's record includes `assigned_in`. If not, a new coordinator uses `commits_from` for every
    /// partition.
    pub stores_epochs: bool,
    pub target: TopicIdPartitionSet,
    /// The authenticated name of the member's client. `None` without access control, and until a new coordinator hears
    /// from the member.
    pub owner: Option<String>,
    /// The monotonic time of the last heartbeat.
    pub heard_at: Duration,
    /// The monotonic time at which the member is removed unless `revoking` is empty.
    pub release_due: Duration,
    /// The monotonic time before which no partition is revoked from the member; see [`CONFIRMATION_WAIT`].
    pub unconfirmed_until: Duration,
    /// The fingerprint of the topic list against which the subscription was last resolved, and the monotonic time of
    /// that resolution.
    pub resolved: Option<(TopicListFingerprint, Duration)>,
    /// The id of the newest topic that the subscription has been checked against.
    pub newest_topic: u32,
}

impl ConsumerMemberState {
    pub fn is_settled(&self) -> bool {
        self.revoking.is_empty() && self.assigned == self.target
    }

    /// Returns the time at which the member is removed, unless it sends a heartbeat and releases its revoked
    /// partitions.
    pub fn removed_at(&self, session_timeout: Duration) -> Duration {
        let session_ends = self.heard_at + session_timeout;
        if self.revoking.is_empty() { session_ends } else { session_ends.min(self.release_due) }
    }

    /// Advances the member to its next epoch. With `has_released`, commits from earlier epochs are valid only for the
    /// partitions that it keeps.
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

    /// Returns whether the member has held a partition since `epoch`, in which case no other member has committed for
    /// it since.
    pub fn holds_since(&self, at: (TopicId, u32), epoch: i32) -> bool {
        let is_held = self.assigned.contains(&at) || self.revoking.contains(&at);
        is_held
            && self.assigned_in.get(&at).is_some_and(|given| (*given..=self.epoch).contains(&epoch))
    }
}
