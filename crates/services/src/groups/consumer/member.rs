//! The state of a KIP-848 group member: its metadata, its current assignment, and its progress towards its target
//! assignment.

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

/// The settings of a member that speaks the classic protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ClassicSession {
    pub timeout: Duration,
    /// The names of its assignors, in its order of preference.
    pub protocols: Vec<String>,
}

/// A member of a KIP-848 group. Only `owner` and the fields up to `assigned_in` are persisted.
#[derive(Debug, Default)]
pub(super) struct ConsumerMemberState {
    pub instance: Option<String>,
    pub rack: Option<String>,
    pub client: String,
    pub host: String,
    pub rebalance_timeout: Duration,
    pub assignor: Option<Assignor>,
    pub subscription: Subscription,
    pub classic: Option<ClassicSession>,
    pub epoch: i32,
    /// The member's previous epoch, which it keeps sending if it has missed the last heartbeat response.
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
    pub target: TopicIdPartitionSet,
    /// The authenticated name of the member's client. It is `None` if access control is off, or if the member has not
    /// sent a heartbeat since it was read from a record without an owner.
    pub owner: Option<String>,
    /// The monotonic time of the last heartbeat.
    pub last_heartbeat_at: Duration,
    /// The monotonic deadline by which the member must release the partitions in `revoking`, or else be removed.
    pub revocation_deadline: Duration,
    /// Set while a classic member is told to rejoin: the monotonic time at which it is removed if it has not.
    pub rejoin_deadline: Option<Duration>,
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
        let revocation = (!self.revoking.is_empty()).then_some(self.revocation_deadline);
        let deadlines = revocation.into_iter().chain(self.rejoin_deadline);
        deadlines.fold(self.session_ends(session_timeout), Duration::min)
    }

    /// A classic member has a session timeout of its own, instead of the coordinator's.
    pub fn session_ends(&self, session_timeout: Duration) -> Duration {
        self.last_heartbeat_at + self.classic.as_ref().map_or(session_timeout, |own| own.timeout)
    }

    /// Advances the member to its next epoch. Set `has_released` if the member has given up partitions. Offset commits
    /// with an earlier epoch are then accepted only for the partitions that it still holds.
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

    /// Returns whether the member has held the partition `at` continuously since `epoch`. If so, an offset commit with
    /// that epoch cannot overwrite a newer commit of another member.
    pub fn holds_since(&self, at: (TopicId, u32), epoch: i32) -> bool {
        let is_held = self.assigned.contains(&at) || self.revoking.contains(&at);
        is_held
            && self.assigned_in.get(&at).is_some_and(|given| (*given..=self.epoch).contains(&epoch))
    }
}
