//! Tracks the unacknowledged batches of one partition, in order, without doing I/O. The window assigns sequence
//! numbers, so that the server stores each batch once, however often it is sent.
//!
//! Invariants: responses arrive in the order in which the batches were sent. A sequence number is reused for another
//! batch only once it is certain that the batch which had that number was never stored.

use super::stamp::{sequence_after, stamp_producer};
use crate::Refusal;
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;
use std::time::Duration;

/// The queue of a partition's unacknowledged batches. `R` is the channel that reports a batch's outcome.
#[derive(Debug)]
pub struct InFlightWindow<R> {
    /// The producer id, if the producer is idempotent.
    producer: Option<i64>,
    next_sequence: i32,
    batches: VecDeque<UnackedBatch<R>>,
    /// The number of batches at the front of the queue that were sent on the current stream.
    sent: usize,
    /// The number of batches that were sent on the current stream and refused. They are at the front of the queue,
    /// because a batch is removed as soon as it is stored.
    refused: usize,
}

#[derive(Debug)]
struct UnackedBatch<R> {
    batch: Bytes,
    records: u32,
    /// The time at which the producer stops retrying this batch.
    deadline: Duration,
    /// Whether an earlier attempt may have stored the batch.
    is_maybe_stored: bool,
    /// Whether the batch was sent on the current stream and awaits its response.
    awaits_response: bool,
    refusal: Option<Refusal>,
    reply: R,
}

impl<R> UnackedBatch<R> {
    fn is_unknown(&self) -> bool {
        self.is_maybe_stored || self.awaits_response
    }
}

/// A batch that the producer has stopped retrying, and whose failure must be reported to the caller.
#[derive(Debug, PartialEq, Eq)]
pub struct AbandonedBatch<R> {
    /// The channel on which the batch's outcome is reported.
    pub reply: R,
    /// Whether the server may have stored the batch, even though the client has stopped retrying it.
    pub is_unknown: bool,
}

impl<R> InFlightWindow<R> {
    /// Creates an empty window. Without a producer id, batches get no sequence numbers.
    pub fn new(producer: Option<i64>) -> Self {
        let batches = VecDeque::new();
        Self { producer, next_sequence: 0, batches, sent: 0, refused: 0 }
    }

    /// The number of batches.
    pub fn len(&self) -> usize {
        self.batches.len()
    }

    /// Whether there are no batches.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Returns whether a batch that was sent on the current stream awaits its response.
    pub fn is_waiting(&self) -> bool {
        self.sent > self.refused
    }

    /// Adds a batch to the end of the queue. `records` is the number of records in the batch.
    pub fn push(&mut self, batch: Bytes, records: u32, deadline: Duration, reply: R) {
        let batch = self.stamped(batch, records);
        self.batches.push_back(UnackedBatch {
            batch,
            records,
            deadline,
            is_maybe_stored: false,
            awaits_response: false,
            refusal: None,
            reply,
        });
    }

    fn stamped(&mut self, batch: Bytes, records: u32) -> Bytes {
        let Some(producer) = self.producer else { return batch };
        let mut batch = BytesMut::from(batch);
        stamp_producer(&mut batch, producer, 0, self.next_sequence);
        self.next_sequence = sequence_after(self.next_sequence, records);
        batch.freeze()
    }

    /// Prepares to resend all batches on a new stream. Batches that got no response on the previous stream are marked
    /// as possibly stored.
    pub fn begin(&mut self) {
        for pending in &mut self.batches {
            pending.is_maybe_stored |= std::mem::take(&mut pending.awaits_response);
            pending.refusal = None;
        }
        self.sent = 0;
        self.refused = 0;
    }

    /// Returns the next batch to send on the current stream, and marks it as sent.
    pub fn send(&mut self) -> Option<Bytes> {
        let pending = self.batches.get_mut(self.sent)?;
        pending.awaits_response = true;
        self.sent += 1;
        Some(pending.batch.clone())
    }

    /// Handles the acknowledgement of the oldest in-flight batch: removes the batch, and returns its reply channel.
    pub fn stored(&mut self) -> Option<R> {
        if !self.is_waiting() {
            return None;
        }
        self.sent -= 1;
        self.batches.remove(self.refused).map(|pending| pending.reply)
    }

    /// Records that the oldest in-flight batch was refused.
    pub fn refused(&mut self, refusal: Refusal) {
        if self.is_waiting()
            && let Some(pending) = self.batches.get_mut(self.refused)
        {
            pending.awaits_response = false;
            pending.is_maybe_stored |= !refusal.definite;
            pending.refusal = Some(refusal);
            self.refused += 1;
        }
    }

    /// Returns the error with which the server rejected the oldest batch on the current stream, if it did.
    pub fn refusal(&self) -> Option<&Refusal> {
        self.batches.front()?.refusal.as_ref()
    }

    /// Returns whether the oldest batch may have been stored.
    pub fn is_unknown(&self) -> bool {
        self.batches.front().is_some_and(UnackedBatch::is_unknown)
    }

    /// Returns the deadline of the oldest batch.
    pub fn deadline(&self) -> Option<Duration> {
        Some(self.batches.front()?.deadline)
    }

    /// Extends the deadline of every batch to at least `until`.
    pub fn postpone_deadlines(&mut self, until: Duration) {
        for pending in &mut self.batches {
            pending.deadline = pending.deadline.max(until);
        }
    }

    /// Abandons the oldest batch, along with any later batches that may already be stored. Returns them, oldest first.
    ///
    /// The remaining batches switch to the new producer id `producer`, because under the old id the server still
    /// expects the abandoned sequence numbers. A batch that may already be stored cannot switch, because the server
    /// would not recognise it as a duplicate under the new id.
    pub fn give_up(&mut self, producer: i64) -> Vec<AbandonedBatch<R>> {
        let mut given_up = Vec::new();
        let mut kept = Vec::new();
        for (position, pending) in self.batches.drain(..).enumerate() {
            if position == 0 || pending.is_unknown() {
                let is_unknown = pending.is_unknown();
                given_up.push(AbandonedBatch { reply: pending.reply, is_unknown });
            } else {
                kept.push(pending);
            }
        }
        self.producer = self.producer.map(|_| producer);
        self.next_sequence = 0;
        self.sent = 0;
        self.refused = 0;
        for pending in kept {
            self.push(pending.batch, pending.records, pending.deadline, pending.reply);
        }
        given_up
    }
}

#[cfg(test)]
mod tests {
    use super::super::stamp::tests::{batch, stamped};
    use super::*;
    use proptest::prelude::*;
    use tonic::Code;

    fn refusal(definite: bool) -> Refusal {
        Refusal { definite, ..Refusal::new(Code::Unavailable, "no") }
    }

    fn window(batches: u32) -> InFlightWindow<u32> {
        let mut window = InFlightWindow::new(Some(7));
        for number in 0..batches {
            window.push(batch(2, &number.to_be_bytes()).freeze(), 2, Duration::ZERO, number);
        }
        window
    }

    fn send_all(window: &mut InFlightWindow<u32>) -> Vec<(i64, i32)> {
        std::iter::from_fn(|| window.send()).map(|batch| stamped(&batch)).collect()
    }

    #[test]
    fn what_a_lost_stream_left_unanswered_is_sent_again_under_the_same_numbers() {
        let mut window = window(3);
        window.begin();
        assert_eq!(send_all(&mut window), [(7, 0), (7, 2), (7, 4)]);
        assert_eq!(window.stored(), Some(0));
        window.begin();
        assert!(window.is_unknown());
        assert_eq!(send_all(&mut window), [(7, 2), (7, 4)]);
        assert_eq!((window.stored(), window.stored(), window.stored()), (Some(1), Some(2), None));
        assert!(window.is_empty());
    }

    #[test]
    fn numbers_begin_anew_behind_a_batch_that_is_given_up() {
        let mut window = window(3);
        window.begin();
        send_all(&mut window);
        (0..3).for_each(|_| window.refused(refusal(true)));
        assert_eq!(window.give_up(8), [AbandonedBatch { reply: 0, is_unknown: false }]);
        window.begin();
        assert_eq!(send_all(&mut window), [(8, 0), (8, 2)]);
    }

    #[test]
    fn what_may_be_stored_is_never_sent_under_another_number() {
        let mut window = window(4);
        window.begin();
        (0..3).for_each(|_| drop(window.send()));
        window.refused(refusal(true));
        window.refused(refusal(true));
        let unknown = |reply| AbandonedBatch { reply, is_unknown: true };
        let given_up = window.give_up(8);
        assert_eq!(given_up, [AbandonedBatch { reply: 0, is_unknown: false }, unknown(2)]);
        window.begin();
        assert_eq!(send_all(&mut window), [(8, 0), (8, 2)], "1 was refused for sure, 3 not sent");
    }

    #[derive(Debug, Clone)]
    enum InFlightWindowTestAction {
        Push,
        Send,
        Store,
        Refuse(bool),
        Begin,
        GiveUp,
    }

    proptest! {
        #[test]
        fn a_batch_that_a_server_may_have_keeps_its_number_and_order_holds(
            steps in proptest::collection::vec(prop_oneof![
                Just(InFlightWindowTestAction::Push), Just(InFlightWindowTestAction::Send), Just(InFlightWindowTestAction::Store),
                any::<bool>().prop_map(InFlightWindowTestAction::Refuse), Just(InFlightWindowTestAction::Begin), Just(InFlightWindowTestAction::GiveUp),
            ], 1..120),
        ) {
            let mut window = InFlightWindow::new(Some(0));
            // Maps each batch to the producer id and sequence number under which a server may have stored it. The entry
            // is removed when a refusal proves that the batch was not stored.
            let mut names: std::collections::HashMap<u32, (i64, i32)> = Default::default();
            let mut pushed = 0u32;
            let mut generation = 0;
            let mut on_stream: VecDeque<u32> = VecDeque::new();
            for step in steps {
                match step {
                    InFlightWindowTestAction::Push => {
                        let bytes = batch(1, &pushed.to_be_bytes()).freeze();
                        window.push(bytes, 1, Duration::ZERO, pushed);
                        pushed += 1;
                    }
                    InFlightWindowTestAction::Send => if let Some(bytes) = window.send() {
                        let number = u32::from_be_bytes(bytes[61..65].try_into().unwrap());
                        let name = stamped(&bytes);
                        prop_assert_eq!(*names.entry(number).or_insert(name), name);
                        prop_assert!(on_stream.back().is_none_or(|last| *last < number));
                        on_stream.push_back(number);
                    },
                    InFlightWindowTestAction::Store => {
                        let acknowledged = window.stored();
                        prop_assert_eq!(acknowledged, on_stream.pop_front());
                        if let Some(number) = acknowledged { names.remove(&number); }
                    }
                    InFlightWindowTestAction::Refuse(definite) => {
                        let was_unknown = window.batches.get(window.refused)
                            .is_some_and(|pending| pending.is_maybe_stored);
                        window.refused(refusal(definite));
                        if let Some(number) = on_stream.pop_front() && definite && !was_unknown {
                            names.remove(&number);
                        }
                    }
                    InFlightWindowTestAction::Begin => { window.begin(); on_stream.clear(); }
                    InFlightWindowTestAction::GiveUp => {
                        generation += 1;
                        for given_up in window.give_up(generation) {
                            prop_assert_eq!(
                                given_up.is_unknown,
                                names.remove(&given_up.reply).is_some(),
                            );
                        }
                        on_stream.clear();
                    }
                }
            }
        }
    }
}
