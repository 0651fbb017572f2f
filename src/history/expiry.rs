//! Which tombstones the other replicas let expire. A reader may begin at one replica and go on at another, so a
//! tombstone stays until `delete.retention.ms` after every replica has removed the records that it deletes.
//!
//! A replica asks when its own tombstones are old enough. A task of the node answers, from the others' reports.

use duramen_model::{Offset, ReplicaId};
use std::time::Duration;

/// How long a replica waits for its answer. Then it goes on, and keeps all tombstones.
const ANSWER_WAIT: Duration = Duration::from_secs(5);
/// An older answer is not used.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(30);

/// What the other replicas allow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpiryLimit {
    /// No tombstone from this offset on expires.
    pub kept_from: Offset,
    /// Why, for people: what follows "tombstones stay because".
    pub reason: String,
}

impl ExpiryLimit {
    /// No tombstone expires.
    pub fn not_yet(reason: impl Into<String>) -> Self {
        Self { kept_from: Offset(0), reason: reason.into() }
    }
}

/// The question of one replica, and its answer. Times are monotonic.
#[derive(Debug, Clone, Default)]
pub struct Expiry {
    asked_at: Option<Duration>,
    answer: Option<(ExpiryLimit, Duration)>,
    replicas: Vec<ReplicaId>,
    /// When a replica was last seen to leave the partition. Until then it may have served deleted keys.
    left_at: Option<Duration>,
}

impl Expiry {
    /// Whether the replica waits for an answer.
    pub fn is_asked(&self) -> bool {
        self.asked_at.is_some()
    }

    /// The replicas that were noted last.
    pub fn replicas(&self) -> &[ReplicaId] {
        &self.replicas
    }

    pub(super) fn answer(&mut self, limit: ExpiryLimit, now: Duration) {
        (self.asked_at, self.answer) = (None, Some((limit, now)));
    }

    /// Notes the replicas that the catalogue lists.
    pub(super) fn replicas_are(&mut self, replicas: Vec<ReplicaId>, now: Duration) {
        if self.replicas.iter().any(|known| !replicas.contains(known)) {
            self.left_at = Some(now);
        }
        self.replicas = replicas;
    }

    /// The next [`Expiry::take`] asks again.
    pub(super) fn forget_answer(&mut self) {
        self.answer = None;
    }

    /// Takes the answer, which serves one decision. `None`: the question is open.
    pub(super) fn take(&mut self, retention: Duration, now: Duration) -> Option<ExpiryLimit> {
        let age = |since: Duration| now.saturating_sub(since);
        if self.left_at.is_some_and(|at| age(at) < retention) {
            return Some(ExpiryLimit::not_yet(
                "a replica left the partition less than delete.retention.ms ago",
            ));
        }
        if let Some((limit, _)) = self.answer.take().filter(|(_, at)| age(*at) < ANSWER_AGE_MAX) {
            return Some(limit);
        }
        (age(*self.asked_at.get_or_insert(now)) >= ANSWER_WAIT)
            .then(|| ExpiryLimit::not_yet("the other replicas have not reported yet"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::NodeId;

    #[test]
    fn tombstones_stay_without_an_answer_and_after_a_replica_has_left() {
        let (mut expiry, at) = (Expiry::default(), Duration::from_secs);
        let kept_from = |expiry: &mut Expiry, now| Some(expiry.take(at(60), at(now))?.kept_from.0);
        let allowed = ExpiryLimit { kept_from: Offset(9), reason: String::new() };
        let on = |nodes: [u32; 2]| nodes.map(|node| ReplicaId::new(NodeId(node), node)).to_vec();
        expiry.replicas_are(on([1, 2]), at(0));
        assert_eq!([0, 4, 5].map(|now| kept_from(&mut expiry, now)), [None, None, Some(0)]);
        expiry.answer(allowed.clone(), at(6));
        assert_eq!([6, 6].map(|now| kept_from(&mut expiry, now)), [Some(9), None]);
        expiry.replicas_are(on([1, 3]), at(10));
        expiry.answer(allowed, at(69));
        assert_eq!([69, 70].map(|now| kept_from(&mut expiry, now)), [Some(0), Some(9)]);
    }
}
