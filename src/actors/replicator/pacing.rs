//! Applies the rate limit for copies to one connection.
//!
//! The limit holds for the sender and for the receiver. A receiver cannot delay copies, because live entries share their
//! connection. Instead, each of its senders keeps to an equal share of the limit.

use duramen_api::live::LiveCluster;
use duramen_api::pacing::{ByteRateLimiter, RateDebt};
use duramen_model::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The time for which a count of the peer's senders is reused, because counting visits all of its replicas.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct CopyPacing<'a> {
    live: &'a LiveCluster,
    peer: NodeId,
    sender_debt: RateDebt,
    /// Stands in for the peer's limit. Each byte is charged once for each of the peer's senders.
    receiver_limiter: ByteRateLimiter,
    receiver_debt: RateDebt,
    senders: u64,
    counted_at: Option<Instant>,
}

impl<'a> CopyPacing<'a> {
    pub fn new(live: &'a LiveCluster, peer: NodeId) -> Self {
        Self {
            live,
            peer,
            sender_debt: RateDebt::default(),
            receiver_limiter: ByteRateLimiter::default(),
            receiver_debt: RateDebt::default(),
            senders: 1,
            counted_at: None,
        }
    }

    /// Returns the time until the next copied entries may be sent. A change of the limit ends the wait early.
    pub fn delay(&self) -> Duration {
        let limiter = self.live.copies.limiter();
        self.receiver_limiter.set_rate(limiter.rate());
        limiter.delay(self.sender_debt).max(self.receiver_limiter.delay(self.receiver_debt))
    }

    /// Counts the bytes of copied entries that were just sent.
    pub fn record_sent(&mut self, bytes: u64) {
        let limiter = self.live.copies.limiter();
        // A frame without copies must not move this connection behind the others.
        if bytes == 0 || limiter.rate().is_none() {
            return;
        }
        if self.counted_at.is_none_or(|at| at.elapsed() >= RECOUNT_INTERVAL) {
            self.senders = 1 + self.count_other_senders() as u64;
            self.counted_at = Some(Instant::now());
        }
        self.sender_debt = limiter.charge(bytes);
        self.receiver_debt = self.receiver_limiter.charge(bytes.saturating_mul(self.senders));
    }

    /// Counts the other nodes that lead a partition in which the peer has a growing learner or a lagging voter.
    fn count_other_senders(&self) -> usize {
        let reports = &self.live.conditions;
        let Some(receiver) = reports.status_of(self.peer) else { return 0 };
        let senders = receiver.replicas.iter().filter_map(|(group, replica)| {
            let leader = self.live.leaders.of(*group)?.leader?.node();
            // Only peers have a report, so this leaves out the partitions that are led here.
            let report = reports.status_of(leader)?;
            let is_lagging = report.replicas.get(group)?.lagging.contains(&self.peer);
            (is_lagging || replica.copy_bytes_per_second > 0).then_some(leader)
        });
        senders.collect::<BTreeSet<_>>().len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::cluster::view::{NodeStatusReport, ReplicaStatus};
    use duramen_model::{GroupId, ReplicaId, Term};
    use std::num::NonZeroU64;

    const RECEIVER: NodeId = NodeId(2);
    const OTHER_LEADER: NodeId = NodeId(3);

    /// Returns the wait in seconds after one second's worth of bytes, given the two reports of another node's partition.
    fn wait_with(of_receiver: ReplicaStatus, of_leader: ReplicaStatus) -> u64 {
        let live = LiveCluster::default();
        live.leaders.learn(GroupId::LOG, Term(1), Some(ReplicaId::new(OTHER_LEADER, 1)));
        for (node, replica) in [(RECEIVER, of_receiver), (OTHER_LEADER, of_leader)] {
            let replicas = [(GroupId::LOG, replica)].into_iter().collect();
            live.conditions.learn_status(node, NodeStatusReport { replicas, ..Default::default() });
        }
        live.copies.limiter().set_rate(NonZeroU64::new(1000));
        let mut pacing = CopyPacing::new(&live, RECEIVER);
        assert!(pacing.delay().is_zero());
        pacing.record_sent(1000);
        let wait = pacing.delay();
        live.copies.limiter().set_rate(None);
        assert!(pacing.delay().is_zero());
        wait.as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn the_senders_of_one_receiver_share_the_limit() {
        let idle = ReplicaStatus::default;
        assert_eq!(wait_with(idle(), idle()), 1);
        assert_eq!(wait_with(ReplicaStatus { copy_bytes_per_second: 9, ..idle() }, idle()), 2);
        assert_eq!(wait_with(idle(), ReplicaStatus { lagging: vec![RECEIVER], ..idle() }), 2);
    }
}
