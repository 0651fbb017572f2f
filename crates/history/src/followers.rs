//! Tracks the progress of a leader's followers for compaction. The leader does not compact records that a follower
//! still lacks, so that the follower can catch up from the log instead of copying cold files.

use duramen_api::partition::ReplicaProgress;
use duramen_hooks::knob;
use duramen_model::{NodeId, RaftIndex, ReplicaId};
use std::time::Duration;

/// The time after which compaction stops waiting for a follower that does not respond.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(60);

/// Tracks the replication progress of the followers that have responded to this leader.
#[derive(Debug, Clone, Default)]
pub struct FollowerProgressTracker(Vec<TrackedFollowerProgress>);

#[derive(Debug, Clone)]
struct TrackedFollowerProgress {
    replica: ReplicaId,
    matched: RaftIndex,
    responded_at: Duration,
    is_connected: bool,
}

impl FollowerProgressTracker {
    /// Records the progress of the other replicas, and whether each is connected. `others` is empty unless this replica
    /// leads.
    pub fn update_progress(
        &mut self,
        others: &mut dyn Iterator<Item = (&ReplicaProgress, bool)>,
        now: Duration,
    ) {
        let before = std::mem::take(&mut self.0);
        for (&ReplicaProgress { replica, matched, is_active, .. }, is_connected) in others {
            // Keep the earlier response time while `is_active` is false. Raft clears that flag at every election
            // timeout, even for a follower that responds.
            let earlier = before.iter().find(|known| known.replica == replica);
            let responded_at =
                if is_active { Some(now) } else { earlier.map(|it| it.responded_at) };
            let follower = |responded_at| TrackedFollowerProgress {
                replica,
                matched,
                responded_at,
                is_connected,
            };
            self.0.extend(responded_at.map(follower));
        }
    }

    /// Returns the slowest follower that compaction must wait for, and its last index. If a client has requested the
    /// compaction (`is_requested`), disconnected followers are ignored.
    pub(super) fn furthest_behind(
        &self,
        is_requested: bool,
        now: Duration,
    ) -> Option<(NodeId, RaftIndex)> {
        let timeout =
            knob!("compaction.follower-timeout", FOLLOWER_TIMEOUT, [Duration::from_secs(2)]);
        let counts = |follower: &&TrackedFollowerProgress| {
            now.saturating_sub(follower.responded_at) < timeout
                && (follower.is_connected || !is_requested)
        };
        let last = self.0.iter().filter(counts).min_by_key(|follower| follower.matched)?;
        Some((last.replica.node(), last.matched))
    }
}
