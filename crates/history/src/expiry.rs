//! Tracks which tombstones the other replicas allow to expire. A consumer may read a key from one replica and then
//! switch to another, where it must still find the key's tombstone. A tombstone is therefore kept until
//! `delete.retention.ms` after every replica has compacted away the key's older records.
//!
//! When a replica has tombstones that are old enough to expire, it requests an expiry limit. A node-wide task computes
//! that limit from the other replicas' reports.

use duramen_model::{Offset, ReplicaId};
use std::time::Duration;

/// The time that a replica waits to learn from its peers which tombstones may expire. After this timeout, compaction
/// proceeds but keeps all tombstones.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a replica may rely on a tombstone expiry limit after receiving it.
const RESPONSE_AGE_MAX: Duration = Duration::from_secs(30);

/// The offset below which this replica may remove expired tombstones. It depends on how far the partition's other
/// replicas have compacted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TombstoneExpiryOffsetLimit {
    /// The offset from which all tombstones are kept.
    pub kept_from: Offset,
    /// The human-readable reason, which completes "tombstones stay because".
    pub reason: String,
}

impl TombstoneExpiryOffsetLimit {
    /// Returns a limit under which no tombstone expires.
    pub fn not_yet(reason: impl Into<String>) -> Self {
        Self { kept_from: Offset(0), reason: reason.into() }
    }
}

/// Tracks a replica's request to learn which tombstones may expire, and the response. Times are monotonic.
#[derive(Debug, Clone, Default)]
pub struct TombstoneExpiryState {
    requested_at: Option<Duration>,
    response: Option<(TombstoneExpiryOffsetLimit, Duration)>,
    replicas: Vec<ReplicaId>,
    /// The last time that a replica was seen to leave the partition. Tombstones are kept for a full retention period
    /// from then, because that replica may have been serving the deleted keys until it left.
    replica_left_at: Option<Duration>,
}

impl TombstoneExpiryState {
    /// Returns whether the replica is waiting to learn which tombstones may expire.
    pub fn is_awaiting_response(&self) -> bool {
        self.requested_at.is_some()
    }

    /// Returns the partition's replicas, as the catalogue last listed them.
    pub fn replicas(&self) -> &[ReplicaId] {
        &self.replicas
    }

    pub(super) fn record_response(&mut self, limit: TombstoneExpiryOffsetLimit, now: Duration) {
        self.requested_at = None;
        self.response = Some((limit, now));
    }

    /// Updates the partition's replica list from the catalogue, and records the time if a replica has left.
    pub(super) fn set_replicas(&mut self, replicas: Vec<ReplicaId>, now: Duration) {
        if self.replicas.iter().any(|known| !replicas.contains(known)) {
            self.replica_left_at = Some(now);
        }
        self.replicas = replicas;
    }

    /// Discards the received expiry limit, so that the next [`TombstoneExpiryState::take`] requests a new one.
    pub(super) fn discard_response(&mut self) {
        self.response = None;
    }

    /// Takes the tombstone expiry limit, which is valid for one compaction decision. If no recent limit is available,
    /// starts a request, and returns `None` until the response arrives or the request times out.
    pub(super) fn take(
        &mut self,
        retention: Duration,
        now: Duration,
    ) -> Option<TombstoneExpiryOffsetLimit> {
        let age = |since: Duration| now.saturating_sub(since);
        if self.replica_left_at.is_some_and(|at| age(at) < retention) {
            return Some(TombstoneExpiryOffsetLimit::not_yet(
                "a replica left the partition less than delete.retention.ms ago",
            ));
        }
        if let Some((limit, _)) = self.response.take().filter(|(_, at)| age(*at) < RESPONSE_AGE_MAX)
        {
            return Some(limit);
        }
        (age(*self.requested_at.get_or_insert(now)) >= RESPONSE_TIMEOUT).then(|| {
            TombstoneExpiryOffsetLimit::not_yet("the other replicas have not reported yet")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::NodeId;

    #[test]
    fn tombstones_stay_without_an_answer_and_after_a_replica_has_left() {
        let mut expiry = TombstoneExpiryState::default();
        let at = Duration::from_secs;
        let kept_from = |expiry: &mut TombstoneExpiryState, now| {
            Some(expiry.take(at(60), at(now))?.kept_from.0)
        };
        let allowed = TombstoneExpiryOffsetLimit { kept_from: Offset(9), reason: String::new() };
        let on = |nodes: [u32; 2]| nodes.map(|node| ReplicaId::new(NodeId(node), node)).to_vec();
        expiry.set_replicas(on([1, 2]), at(0));
        assert_eq!([0, 4, 5].map(|now| kept_from(&mut expiry, now)), [None, None, Some(0)]);
        expiry.record_response(allowed.clone(), at(6));
        assert_eq!([6, 6].map(|now| kept_from(&mut expiry, now)), [Some(9), None]);
        expiry.set_replicas(on([1, 3]), at(10));
        expiry.record_response(allowed, at(69));
        assert_eq!([69, 70].map(|now| kept_from(&mut expiry, now)), [Some(0), Some(9)]);
    }
}
