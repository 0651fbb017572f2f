//! Tests of the rules by which a partition's leader accepts or rejects transactional batches and markers.

use super::expiry::KEPT_MIN;
use super::tests::store;
use super::*;
use duramen_api::partition::ProduceError;
use duramen_api::producers::TransactionFault::{self, Conflict, Ended, NotEnlisted};
use duramen_log::batch::{BatchBuilder, Marker, ValidBatches};
use duramen_model::memory::MemoryPool;
use duramen_model::{Chance, Record};
use std::time::Duration;

fn build(mut builder: BatchBuilder) -> ValidBatches {
    builder.push(&Record::of_value("x", Timestamp(5))).unwrap();
    builder.finish().unwrap()
}

fn records(id: i64, epoch: i16, sequence: i32) -> ValidBatches {
    build(BatchBuilder::new().with_producer(id, epoch, sequence).transactional())
}

fn marker(producer_id: i64, epoch: i16, number: u32, is_commit: bool) -> ValidBatches {
    Marker { producer_id, epoch, number, is_commit }.to_batch(Timestamp(9)).unwrap()
}

fn facts(batch: &ValidBatches) -> ProducerBatch {
    batch.producer_batches().next().unwrap()
}

/// A simulated partition leader. Each of its Raft entries holds exactly one record, so entry `i` has offset `i - 1`.
#[derive(Default)]
struct SimulatedPartitionLeader {
    sequences: ProducerSequenceTracker,
    log: Vec<ValidBatches>,
}

impl SimulatedPartitionLeader {
    fn propose(&mut self, batch: ValidBatches, number: Option<u32>) -> BatchAdmissionDecision {
        let decision = self
            .sequences
            .decide_admission(&facts(&batch), BatchTransactionInfo { number, may_resume: true });
        if decision == BatchAdmissionDecision::New {
            let offset = self.log.len() as u64;
            store(&mut self.sequences, offset + 1, offset, vec![batch.clone()]);
            self.log.push(batch.stamped(Offset(offset), 1));
        }
        decision
    }

    fn fault(&mut self, batch: ValidBatches, number: Option<u32>) -> Option<TransactionFault> {
        match self.propose(batch, number) {
            BatchAdmissionDecision::Refused(ProduceError::Transaction { fault, .. }) => Some(fault),
            _ => None,
        }
    }

    /// Commits all entries if `commits` is true. This lets a test cover both in-flight and committed batches.
    fn commit_if(&mut self, commits: bool) {
        if commits {
            self.sequences.commit(RaftIndex(self.log.len() as u64));
        }
    }
}

#[test]
fn a_late_batch_neither_opens_a_transaction_nor_joins_the_next() {
    for commits in [false, true] {
        let mut leader = SimulatedPartitionLeader::default();
        assert_eq!(leader.fault(records(7, 0, 0), None), Some(NotEnlisted));
        // The abort marker reaches the leader before the only batch of its transaction does.
        assert_eq!(leader.propose(marker(7, 0, 1, false), None), BatchAdmissionDecision::New);
        leader.commit_if(commits);
        assert_eq!(leader.fault(records(7, 0, 0), Some(1)), Some(Ended));
        assert_eq!(leader.propose(records(7, 0, 0), Some(2)), BatchAdmissionDecision::New);
        leader.commit_if(commits);
        assert_eq!(leader.fault(records(7, 0, 1), Some(1)), Some(Ended));
        assert_eq!(leader.propose(records(7, 0, 1), None), BatchAdmissionDecision::New);
        assert_eq!(leader.propose(marker(7, 0, 2, true), None), BatchAdmissionDecision::New);
        leader.commit_if(commits);
        assert_eq!(leader.fault(records(7, 0, 2), None), Some(NotEnlisted));
        let again = if commits {
            BatchAdmissionDecision::Stored(Offset(2))
        } else {
            BatchAdmissionDecision::InFlight
        };
        assert_eq!(leader.propose(records(7, 0, 1), None), again, "a retry is no late batch");
    }
}

#[test]
fn a_late_marker_does_not_end_the_next_transaction() {
    for commits in [false, true] {
        let mut leader = SimulatedPartitionLeader::default();
        leader.propose(marker(7, 0, 2, true), None);
        leader.propose(records(7, 0, 0), Some(3));
        leader.commit_if(commits);
        for number in [1, 2] {
            let expected = if commits {
                BatchAdmissionDecision::Superseded
            } else {
                BatchAdmissionDecision::InFlight
            };
            assert_eq!(leader.propose(marker(7, 0, number, true), None), expected);
        }
        leader.commit_if(true);
        assert_eq!(leader.sequences.committed().transaction_view().first_open, Some(Offset(1)));
    }
}

#[test]
fn a_marker_fences_earlier_epochs_and_is_never_fenced() {
    for commits in [false, true] {
        let mut leader = SimulatedPartitionLeader::default();
        leader.propose(records(7, 3, 0), Some(1));
        leader.propose(marker(7, 4, 1, false), None);
        leader.commit_if(commits);
        let fenced = leader.propose(records(7, 3, 1), Some(2));
        let BatchAdmissionDecision::Refused(ProduceError::Sequence { fault, .. }) = fenced else {
            panic!("{fenced:?}")
        };
        assert_eq!(fault, SequenceFault::Fenced);
        assert_ne!(
            leader.propose(records(7, 4, 1), Some(2)),
            BatchAdmissionDecision::New,
            "an epoch begins at 0"
        );
        assert_eq!(leader.propose(records(7, 4, 0), Some(2)), BatchAdmissionDecision::New);
        assert_eq!(leader.propose(marker(7, 3, 2, false), None), BatchAdmissionDecision::New);
    }
}

#[test]
fn no_batch_from_outside_enters_a_transaction_or_fences_its_producer() {
    let plain = |epoch, sequence| build(BatchBuilder::new().with_producer(7, epoch, sequence));
    let mut leader = SimulatedPartitionLeader::default();
    leader.propose(records(7, 0, 0), Some(1));
    assert_eq!(leader.fault(plain(0, 1), None), Some(Conflict));
    assert_eq!(leader.fault(records(7, 1, 0), Some(2)), Some(Conflict));
    assert_eq!(leader.fault(records(7, 1, 0), None), Some(NotEnlisted));
    leader.propose(marker(7, 0, 1, true), None);
    assert_eq!(leader.fault(plain(9, 0), None), Some(Conflict));
}

#[test]
fn a_plain_batch_does_not_fence_a_producer_before_its_first_transaction_here() {
    for commits in [false, true] {
        let mut leader = SimulatedPartitionLeader::default();
        leader.propose(build(BatchBuilder::new().with_producer(7, 9, 0)), None);
        leader.commit_if(commits);
        assert_ne!(
            leader.propose(records(7, 0, 1), Some(1)),
            BatchAdmissionDecision::New,
            "an epoch begins at 0"
        );
        assert_eq!(leader.propose(records(7, 0, 0), Some(1)), BatchAdmissionDecision::New);
        leader.commit_if(commits);
        assert_eq!(leader.propose(records(7, 0, 1), None), BatchAdmissionDecision::New);
    }
}

#[test]
fn at_the_limits_no_transaction_opens_but_open_ones_go_on() {
    let batch = facts(&records(7, 0, 0));
    let idle = ProducerTransactionState::default();
    for counts in [(rules::OPEN_MAX, 0), (0, rules::ABORTED_MAX)] {
        let refused = rules::admit(&batch, Some(1), idle, counts);
        assert!(matches!(refused, Err(ProduceError::Overloaded { .. })), "{refused:?}");
        assert_eq!(rules::admit(&batch, Some(1), idle.after(&batch), counts), Ok(()));
    }
}

const PRODUCERS: usize = 3;

/// A simulation of one partition with transactional producers and their coordinator. The simulated network duplicates
/// and delays requests.
#[derive(Default)]
struct TransactionalProduceSimulation {
    leader: SimulatedPartitionLeader,
    committed: usize,
    /// For each log entry, the number of the transaction in which it was sent.
    sent_for: Vec<u32>,
    /// For each producer, its last finished transaction and its next sequence number.
    producers: [(u32, i32); PRODUCERS],
    /// Every batch or marker sent so far, with its transaction number. Each is kept so that it can be delivered again.
    network: Vec<(ValidBatches, u32)>,
    saved: (RaftIndex, ProducerTable),
    stable: usize,
}

/// Returns whether the coordinator commits the transaction with this number.
fn commits(number: u32) -> bool {
    !number.is_multiple_of(3)
}

impl TransactionalProduceSimulation {
    fn deliver(&mut self, request: usize) {
        let (batch, number) = self.network[request].clone();
        if self.leader.propose(batch, Some(number)) == BatchAdmissionDecision::New {
            self.sent_for.push(number);
        }
    }

    fn send(&mut self, id: usize, is_marker: bool) {
        let number = self.producers[id].0 + 1;
        let batch = if is_marker {
            marker(id as i64, 0, number, commits(number))
        } else {
            records(id as i64, 0, self.producers[id].1)
        };
        self.network.push((batch, number));
    }

    fn commit(&mut self, upto: usize) {
        self.leader.sequences.commit(RaftIndex(upto as u64));
        for batch in self.leader.log[self.committed..upto].iter().map(facts) {
            let producer = &mut self.producers[batch.facts.producer_id as usize];
            match batch.kind {
                BatchKind::Marker { number, .. } => producer.0 = number,
                _ => producer.1 = batch.facts.first_sequence + 1,
            }
        }
        self.committed = upto;
    }

    /// Simulates a failover to a new leader that has the first `kept` entries.
    fn fail_over(&mut self, kept: usize) {
        self.leader.log.truncate(kept);
        self.sent_for.truncate(kept);
        self.leader.sequences.forget_from(RaftIndex(kept as u64 + 1));
        self.leader.sequences.become_leader(RaftIndex(kept as u64));
        self.commit(kept);
    }

    fn restart(&mut self) {
        let upto = self.saved.0;
        let table = ProducerTable::decode(&self.saved.1.encode()).unwrap();
        let entries = (0..).zip(&self.leader.log).skip(upto.0 as usize);
        let behind = entries.map(|(at, batch)| (RaftIndex(at + 1), Offset(at), vec![facts(batch)]));
        let behind = behind.collect();
        self.leader.sequences =
            ProducerSequenceTracker::recovered(RecoveredProducerState { upto, table, behind });
    }

    /// Installs a snapshot at `index` whose producer table already includes later entries.
    fn install(&mut self, index: usize) {
        let table = self.leader.sequences.committed().clone();
        self.saved = (RaftIndex(index as u64), table.clone());
        self.leader.sequences.reset_to_snapshot(self.saved.0, table);
        for (at, batch) in (0..).zip(&self.leader.log).skip(index) {
            store(&mut self.leader.sequences, at + 1, at, vec![batch.clone()]);
        }
    }

    /// Checks that each record is committed, aborted or still open, matching the transaction in which it was sent.
    fn check(&mut self, seed: u64) {
        let view = self.leader.sequences.committed().transaction_view();
        let aborted = view.aborted.within(Offset(0)..Offset(u64::MAX));
        let mut first_open = None;
        for (batch, number) in self.leader.log[..self.committed].iter().zip(&self.sent_for) {
            let (header, _) = batch.batches().next().unwrap();
            let has_ended = *number <= self.producers[header.producer_id as usize].0;
            let is_aborted = has_ended && !commits(*number) && !header.is_control();
            assert_eq!(aborted.holds(&header), is_aborted, "seed {seed}: {header:?}");
            first_open = first_open.or((!has_ended).then_some(header.base_offset));
        }
        assert_eq!(view.first_open, first_open, "seed {seed}");
        let stable = first_open.map_or(self.committed, |first| first.0 as usize);
        assert!(stable >= self.stable, "seed {seed}");
        self.stable = stable;
    }
}

#[test]
fn outcomes_hold_through_late_requests_truncations_restarts_and_snapshots() {
    for seed in 0..20 {
        let mut rng = Chance::new(seed);
        let mut world = TransactionalProduceSimulation::default();
        let mut below = |bound: usize| rng.below(bound as u64) as usize;
        for _ in 0..400 {
            let some_entry = world.committed + below(world.leader.log.len() - world.committed + 1);
            match below(20) {
                kind @ 0..10 => {
                    world.send(below(PRODUCERS), kind < 3);
                    if below(4) > 0 {
                        world.deliver(world.network.len() - 1);
                    }
                }
                10..13 if !world.network.is_empty() => world.deliver(below(world.network.len())),
                10..16 => world.commit(some_entry),
                16 => {
                    if let Some(saved) = world.leader.sequences.take_unsaved() {
                        world.saved = saved;
                    }
                }
                kind => {
                    match kind {
                        17 => world.restart(),
                        18 => world.install(below(world.committed + 1)),
                        _ => {}
                    }
                    world.fail_over(some_entry);
                    world.check(seed);
                }
            }
        }
        assert!(world.producers.iter().all(|(ended, _)| *ended >= 3), "seed {seed}");
    }
}

#[test]
fn without_memory_transactional_producers_give_way_after_an_hour() {
    const HOUR_MS: i64 = 3_600_000;
    for (pool_bytes, kept) in [(1 << 20, 20), (1 << 10, KEPT_MIN)] {
        let mut leader = SimulatedPartitionLeader::default();
        for id in 0..20 {
            leader.propose(marker(id, 0, 1, true), None);
        }
        leader.commit_if(true);
        let sequences = &mut leader.sequences;
        let mut expiry = ProducerExpiry::new(&MemoryPool::new(pool_bytes));
        expiry.charge(sequences);
        expiry.protect_retries(sequences, true, Duration::ZERO);
        sequences.forget_old(Offset(0), Timestamp(HOUR_MS));
        assert_eq!(sequences.committed.idle_count(), 20);
        assert_eq!(sequences.needs_housekeeping(), kept < 20);
        sequences.forget_old(Offset(0), Timestamp(2 * HOUR_MS));
        assert_eq!(sequences.committed.idle_count(), kept);
    }
}
