//! Merges the messages of several nodes by time, but always orders the sending of a message before its receipt, however
//! much the clocks differ. This module does no I/O.

use duramen_client::wire::pb::duramen::v1::Envelope;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

/// The time for which a message is held back, in case earlier ones arrive from other nodes.
pub const HOLD_BACK: Duration = Duration::from_millis(300);
/// The maximum time to delay printing a received message until the matching send has been printed. The wait must be
/// limited, because the sending node may be dead or may not be tapped.
const SENDER_WAIT_MAX: Duration = Duration::from_secs(5);
/// The maximum number of sends to remember while waiting for their receipts. At this limit, all of them are forgotten.
const SENT_MAX: usize = 65_536;
/// The name of the actor message that represents receiving a Raft message from another node.
pub const RECEIVED: &str = "Carried";
/// The name of the actor message that represents sending Raft messages to another node.
pub const SENT: &str = "Carry";

/// Merges the tapped messages of several nodes into one stream, keeping each node's order.
#[derive(Debug, Default)]
pub struct TappedMessageMerger {
    /// One queue per tapped node, holding each message with the time at which this process received it.
    sources: Vec<VecDeque<(Envelope, Duration)>>,
    /// Whether any source has reported a send. If not, the user's filter may exclude sends, so receipts do not wait
    /// for them.
    has_senders: bool,
    /// Counts the sends that are still queued in `sources`, keyed by the text of the Raft message.
    queued_sends: HashMap<String, usize>,
    /// Counts the sends that `next` has returned without a matching receipt so far, keyed by the text of the Raft
    /// message.
    unmatched_sends: HashMap<String, usize>,
}

impl TappedMessageMerger {
    /// Creates a merger for the given number of sources.
    pub fn new(sources: usize) -> Self {
        Self { sources: vec![VecDeque::new(); sources], ..Self::default() }
    }

    /// Queues a message. `now` must come from a monotonic clock.
    pub fn push(&mut self, source: usize, envelope: Envelope, now: Duration) {
        self.has_senders |= envelope.message == SENT;
        for message in messages_sent(&envelope) {
            *self.queued_sends.entry(message.to_owned()).or_default() += 1;
        }
        let queue = &mut self.sources[source];
        let key = |envelope: &Envelope| (envelope.time_ms, envelope.id);
        let behind =
            queue.iter().rev().take_while(|(known, _)| key(known) > key(&envelope)).count();
        queue.insert(queue.len() - behind, (envelope, now));
    }

    /// Returns the number of queued messages from a source.
    pub fn queued_len(&self, source: usize) -> usize {
        self.sources[source].len()
    }

    /// Returns the next message and the index of its source, or `None` if no message is due yet. Pass
    /// [`Duration::MAX`] as `now` to drain the queues without waiting.
    pub fn next(&mut self, now: Duration) -> Option<(usize, Envelope)> {
        let mut heads: Vec<(i64, usize)> = Vec::with_capacity(self.sources.len());
        for (source, queue) in self.sources.iter().enumerate() {
            heads.extend(queue.front().map(|(envelope, _)| (envelope.time_ms, source)));
        }
        heads.sort_unstable();
        let ready = heads.iter().find(|(_, source)| !self.is_early(&self.sources[*source][0].0));
        // If a node dropped the report of a send, every queue may start with a receipt that seems to be waiting for its
        // send. Fall back to timestamp order in that case, so that the merge does not stall.
        let (_, source) = *ready.or(heads.first())?;
        let (envelope, arrived) = self.sources[source].front()?;
        let awaits_sender = self.has_senders && self.lacks_sending(envelope);
        if now < *arrived + if awaits_sender { SENDER_WAIT_MAX } else { HOLD_BACK } {
            return None;
        }
        let (envelope, _) = self.sources[source].pop_front()?;
        self.note(&envelope);
        Some((source, envelope))
    }

    /// Returns whether `envelope` is the receipt of a peer message whose send is still queued.
    fn is_early(&self, envelope: &Envelope) -> bool {
        self.lacks_sending(envelope) && self.queued_sends.contains_key(&envelope.shown)
    }

    /// Returns whether `envelope` records a received Raft message for which no matching send has been output yet.
    fn lacks_sending(&self, envelope: &Envelope) -> bool {
        envelope.message == RECEIVED && !self.unmatched_sends.contains_key(&envelope.shown)
    }

    fn note(&mut self, envelope: &Envelope) {
        if self.unmatched_sends.len() >= SENT_MAX {
            self.unmatched_sends.clear();
        }
        for message in messages_sent(envelope) {
            decrement_count(&mut self.queued_sends, message);
            *self.unmatched_sends.entry(message.to_owned()).or_default() += 1;
        }
        if envelope.message == RECEIVED {
            decrement_count(&mut self.unmatched_sends, &envelope.shown);
        }
    }
}

fn decrement_count(counts: &mut HashMap<String, usize>, message: &str) {
    let Some(count) = counts.get_mut(message) else { return };
    *count -= 1;
    if *count == 0 {
        counts.remove(message);
    }
}

/// Returns the Raft messages that a `Carry` actor message sends to a peer, formatted as the receiving node shows them.
fn messages_sent(envelope: &Envelope) -> impl Iterator<Item = &str> {
    let is_sent = envelope.message == SENT;
    let inner = envelope.shown.strip_prefix("Carry(").and_then(|rest| rest.strip_suffix(')'));
    let inner = if is_sent { inner.unwrap_or_default() } else { "" };
    // Splitting at `)` is safe, because a formatted Raft message contains that character only at its end.
    inner
        .split_inclusive(')')
        .map(|message| message.trim_start_matches(", "))
        .filter(|m| m.ends_with(')'))
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTE: &str = "Vote(1/0 n2#4->n3#7 term 5, last 8/4)";
    const ANSWER: &str = "VoteAnswer(1/0 n3#7->n2#4 term 5, yes)";

    fn sent(id: u64, time_ms: i64, shown: &str) -> Envelope {
        let shown = format!("Carry({shown})");
        Envelope { id, time_ms, message: SENT.into(), shown, ..Envelope::default() }
    }

    fn received(id: u64, time_ms: i64, shown: &str) -> Envelope {
        let message = RECEIVED.into();
        let shown = shown.into();
        Envelope { id, time_ms, message, shown, ..Envelope::default() }
    }

    fn merged(all: Vec<Vec<Envelope>>) -> Vec<(usize, u64)> {
        let mut merge = TappedMessageMerger::new(all.len());
        for (source, envelope) in all.into_iter().enumerate() {
            envelope.into_iter().for_each(|envelope| merge.push(source, envelope, Duration::ZERO));
        }
        std::iter::from_fn(|| merge.next(Duration::MAX))
            .map(|(source, envelope)| (source, envelope.id))
            .collect()
    }

    #[test]
    fn an_exchange_is_in_order_although_the_second_clock_is_a_minute_behind() {
        let one = vec![sent(1, 60_000, VOTE), received(2, 60_002, ANSWER)];
        let other = vec![received(8, 1, VOTE), sent(9, 2, ANSWER)];
        assert_eq!(merged(vec![one.clone(), other.clone()]), [(0, 1), (1, 8), (1, 9), (0, 2)]);
        assert_eq!(merged(vec![other, one]), [(1, 1), (0, 8), (0, 9), (1, 2)]);
    }

    #[test]
    fn the_same_message_said_twice_is_received_twice() {
        let one = vec![sent(1, 10, VOTE), sent(2, 30, VOTE)];
        let other = vec![received(8, 9, VOTE), received(9, 29, VOTE)];
        assert_eq!(merged(vec![one, other]), [(0, 1), (1, 8), (0, 2), (1, 9)]);
    }

    #[test]
    fn several_messages_in_one_frame_are_known_one_by_one() {
        let both = sent(1, 10, &format!("{VOTE}, {ANSWER}, and 3 more"));
        assert_eq!(messages_sent(&both).collect::<Vec<_>>(), [VOTE, ANSWER]);
    }

    #[test]
    fn a_message_whose_sending_was_not_seen_is_ordered_by_its_time() {
        let one = vec![sent(1, 20, "Heartbeat(1/0 n2#4->n3#7 term 5, commit 3)")];
        assert_eq!(merged(vec![one, vec![received(8, 10, VOTE)]]), [(1, 8), (0, 1)]);
    }

    #[test]
    fn what_is_too_new_waits() {
        let mut merge = TappedMessageMerger::new(1);
        merge.push(0, sent(1, 20, VOTE), Duration::ZERO);
        assert_eq!(merge.next(HOLD_BACK / 2), None);
        assert!(merge.next(HOLD_BACK).is_some());
    }

    #[test]
    fn a_received_message_waits_for_a_slow_sender_but_not_for_ever() {
        let ids = |merge: &mut TappedMessageMerger, now| -> Vec<u64> {
            std::iter::from_fn(|| merge.next(now)).map(|(_, envelope)| envelope.id).collect()
        };
        let mut merge = TappedMessageMerger::new(2);
        let late = HOLD_BACK * 4;
        for envelope in [sent(1, 10, VOTE), received(2, 13, ANSWER), received(3, 14, ANSWER)] {
            merge.push(0, envelope, Duration::ZERO);
        }
        assert_eq!(ids(&mut merge, late), [1]);
        merge.push(1, received(8, 11, VOTE), late);
        merge.push(1, sent(9, 12, ANSWER), late);
        assert_eq!(ids(&mut merge, late + HOLD_BACK), [8, 9, 2]);
        assert_eq!(ids(&mut merge, SENDER_WAIT_MAX), [3]);
    }
}
