//! Linearizable reads. Before each read, the leader confirms with a
//! majority that it still leads. (Ongaro's dissertation, section 6.4.)

use duramen_api::partition::ReadError;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::{Offset, RaftIndex};
use duramen_raft::ReadIndexResult;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::oneshot;

/// The maximum number of waiting reads. Further reads are rejected.
const READS_MAX: usize = 1_024;
/// The retry delay for a read that was rejected or timed out.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The channel that returns the high watermark to a linearizable read, once leadership has been confirmed.
pub(super) type ReadIndexSender = oneshot::Sender<Result<Offset, ReadError>>;

/// The reads that wait for the leader to confirm its leadership. One confirmation serves all reads that arrived before
/// the confirmation was requested.
#[derive(Debug, Default)]
pub(super) struct PendingReadQueue {
    /// The waiting reads, each keyed by the id of the first leadership confirmation that was requested for it.
    waiting: BTreeMap<u64, PendingLinearizableRead>,
    /// The id of the most recently requested leadership confirmation (Raft's ReadIndex request).
    last_id: u64,
}

#[derive(Debug)]
struct PendingLinearizableRead {
    reply: ReadIndexSender,
    /// The ticks left until the read times out.
    ticks_left: usize,
    /// The index that must be applied before the read is served, or `None` until leadership has been confirmed.
    read_index: Option<RaftIndex>,
}

impl PendingReadQueue {
    /// Queues a linearizable read, and returns the id under which the caller must request a leadership confirmation. If
    /// the queue is full, rejects the read and returns `None`.
    pub fn enqueue(&mut self, reply: ReadIndexSender, timeout_ticks: usize) -> Option<u64> {
        if self.waiting.len() >= READS_MAX {
            reject_read(reply, "too many linearizable reads wait on this partition");
            return None;
        }
        self.last_id += 1;
        self.waiting.insert(
            self.last_id,
            PendingLinearizableRead { reply, ticks_left: timeout_ticks, read_index: None },
        );
        Some(self.last_id)
    }

    /// Records a confirmation of leadership, and gives its read index to the waiting reads that it covers.
    pub fn record_confirmation(&mut self, ReadIndexResult { read, index }: ReadIndexResult) {
        let read =
            if is_injected(InjectedBug::ConfirmByEarlierRound) { self.last_id } else { read };
        for (_, waiting) in self.waiting.range_mut(..=read) {
            waiting.read_index.get_or_insert(index);
        }
    }

    /// Responds with the high watermark to each read whose read index is committed on this replica.
    pub fn respond_to_committed(&mut self, committed: RaftIndex, high_watermark: Offset) {
        let is_ready = |_: &u64, waiting: &mut PendingLinearizableRead| {
            waiting.read_index.is_some_and(|at| at <= committed)
        };
        for (_, waiting) in self.waiting.extract_if(.., is_ready) {
            // The reader may be gone, which is not an error.
            let _ = waiting.reply.send(Ok(high_watermark));
        }
    }

    /// Advances the timeouts by one tick, and rejects the reads that have timed out.
    ///
    /// If any read is still unconfirmed, returns the id for a new request to confirm leadership, because the previous
    /// request may have found no leader. Earlier requests stay valid, since a round trip may take longer than a tick.
    pub fn tick(&mut self) -> Option<u64> {
        for (_, waiting) in self.waiting.extract_if(.., |_, waiting| waiting.ticks_left == 0) {
            reject_read(waiting.reply, "no leader confirmed in time that it still leads");
        }
        let mut is_open = false;
        for waiting in self.waiting.values_mut() {
            waiting.ticks_left -= 1;
            is_open |= waiting.read_index.is_none();
        }
        self.last_id += u64::from(is_open);
        is_open.then_some(self.last_id)
    }

    /// Whether no read waits.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

fn reject_read(reply: ReadIndexSender, reason: &str) {
    let message = format!(
        "{reason}; retry when a majority is available (a read of records also works without --consistency linearizable, and one of keys with --stale)"
    );
    let _ = reply.send(Err(ReadError::unavailable(message, RETRY_AFTER)));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(
        reads: &mut PendingReadQueue,
        patience: usize,
    ) -> (u64, oneshot::Receiver<Result<Offset, ReadError>>) {
        let (reply, receiver) = oneshot::channel();
        (reads.enqueue(reply, patience).expect("there is room"), receiver)
    }

    #[test]
    fn a_read_is_answered_once_its_entry_is_committed_here() {
        let mut reads = PendingReadQueue::default();
        let (number, mut reply) = asked(&mut reads, 5);
        reads.respond_to_committed(RaftIndex(100), Offset(7));
        assert!(reply.try_recv().is_err(), "no leader has confirmed it");
        reads.record_confirmation(ReadIndexResult { read: number, index: RaftIndex(101) });
        reads.respond_to_committed(RaftIndex(100), Offset(7));
        assert!(reply.try_recv().is_err(), "not applied here yet");
        reads.respond_to_committed(RaftIndex(101), Offset(8));
        assert_eq!(reply.try_recv().expect("answered"), Ok(Offset(8)));
        assert!(reads.is_empty());
    }

    #[test]
    fn a_late_confirmation_counts_for_the_reads_that_came_before_it_was_requested() {
        let mut reads = PendingReadQueue::default();
        let (first, mut early) = asked(&mut reads, 9);
        let again = reads.tick().expect("asked again");
        let (_, mut late) = asked(&mut reads, 9);
        assert!(again > first);
        // Each tick requests another leadership confirmation, even while an earlier one is still in flight.
        let newest = reads.tick().expect("asked again");
        reads.record_confirmation(ReadIndexResult { read: again, index: RaftIndex(3) });
        reads.respond_to_committed(RaftIndex(3), Offset(2));
        assert_eq!(early.try_recv().expect("answered"), Ok(Offset(2)));
        assert!(late.try_recv().is_err(), "what was committed before it came may be too little");
        reads.record_confirmation(ReadIndexResult { read: newest, index: RaftIndex(4) });
        reads.respond_to_committed(RaftIndex(4), Offset(3));
        assert_eq!(late.try_recv().expect("answered"), Ok(Offset(3)));
        assert!(reads.is_empty());
    }

    #[test]
    fn an_unconfirmed_read_is_repeated_and_given_up_in_the_end() {
        let mut reads = PendingReadQueue::default();
        let (number, mut reply) = asked(&mut reads, 2);
        assert!(reads.tick().is_some_and(|again| again > number));
        assert!(reads.tick().is_some());
        assert_eq!(reads.tick(), None);
        assert!(matches!(reply.try_recv(), Ok(Err(ReadError::Unavailable { .. }))));
    }
}
