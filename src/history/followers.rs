//! How far a leader's followers are. What one of them lacks stays in the log, so that it needs no cold files.

use duramen_api::partition::ReplicaProgress;
use duramen_model::{NodeId, RaftIndex, ReplicaId};
use std::time::Duration;

/// For how long after its last answer a follower holds passes back.
const PATIENCE: Duration = Duration::from_secs(60);

/// Those that have answered this leader.
#[derive(Debug, Clone, Default)]
pub struct Followers(Vec<Follower>);

#[derive(Debug, Clone)]
struct Follower {
    replica: ReplicaId,
    matched: RaftIndex,
    answered_at: Duration,
    is_connected: bool,
}

impl Followers {
    /// Notes the progress of the other replicas, and whether each has a connection. It is empty unless this one leads.
    pub fn are(
        &mut self,
        others: &mut dyn Iterator<Item = (&ReplicaProgress, bool)>,
        now: Duration,
    ) {
        let before = std::mem::take(&mut self.0);
        for (&ReplicaProgress { replica, matched, is_active, .. }, is_connected) in others {
            // `is_active` is reset at every election timeout, also for a follower that answers.
            let earlier = before.iter().find(|known| known.replica == replica);
            let answered_at = if is_active { Some(now) } else { earlier.map(|it| it.answered_at) };
            let follower = |answered_at| Follower { replica, matched, answered_at, is_connected };
            self.0.extend(answered_at.map(follower));
        }
    }

    /// The one that is furthest behind, and its last entry. A client's request does not wait for one without a
    /// connection.
    pub(super) fn last(&self, is_requested: bool, now: Duration) -> Option<(NodeId, RaftIndex)> {
        let counts = |follower: &&Follower| {
            now.saturating_sub(follower.answered_at) < PATIENCE
                && (follower.is_connected || !is_requested)
        };
        let last = self.0.iter().filter(counts).min_by_key(|follower| follower.matched)?;
        Some((last.replica.node(), last.matched))
    }
}
