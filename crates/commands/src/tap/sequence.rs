//! Draws one client request as a Mermaid sequence diagram, from the messages of a tap. This module does no I/O.
//!
//! Several requests can share one log flush, so the actor messages that lead to a response may have been caused by
//! another request. The diagram is therefore built backwards. It starts at the message whose handler sent the response,
//! and follows each message's `cause` back to the first message that was handled after the request arrived.

use crate::support::table::time;
use duramen_client::wire::pb::duramen::v1::Envelope;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;
use std::time::Duration;

/// The maximum number of handled messages to remember. The oldest are forgotten first.
const HANDLED_MAX: usize = 65_536;
/// The maximum number of responses to keep while waiting for the actor messages needed to draw them. At this limit, the
/// oldest response is dropped.
const WAITING_RESPONSES_MAX: usize = 64;
/// The builder stops waiting for a request's missing messages once the node has sent this many newer actor messages.
const MESSAGE_LAG_MAX: u64 = 16_384;

/// The actor message that the tap must still deliver before a request's diagram can be drawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MessageAwaitedByDiagram {
    /// The message with this id.
    Id(u64),
    /// The message whose handler sent the response.
    Responder,
}

/// Collects tapped messages until it has all messages of one request, and then draws them as a sequence diagram.
#[derive(Debug)]
pub struct SequenceDiagramBuilder {
    slower_than_ns: u64,
    handled: BTreeMap<u64, Envelope>,
    /// For each actor, the ids of its messages, keyed by the time at which handling began.
    ids_by_start_time: BTreeMap<String, BTreeMap<u64, u64>>,
    waiting_responses: VecDeque<(Envelope, MessageAwaitedByDiagram)>,
    /// The times of recent responses, each with the number of responses sent at that time.
    response_counts: VecDeque<(u64, usize)>,
    #[cfg(test)]
    tries: std::cell::Cell<usize>,
}

impl SequenceDiagramBuilder {
    /// Creates a builder that draws the first request to take at least `slower_than`.
    pub fn new(slower_than: Duration) -> Self {
        Self {
            slower_than_ns: u64::try_from(slower_than.as_nanos()).unwrap_or(u64::MAX),
            handled: BTreeMap::new(),
            ids_by_start_time: BTreeMap::new(),
            waiting_responses: VecDeque::new(),
            response_counts: VecDeque::new(),
            #[cfg(test)]
            tries: std::cell::Cell::default(),
        }
    }

    /// Adds a tapped message. Messages may arrive in any order. Returns the diagram once a request is complete.
    pub fn add_message(&mut self, envelope: Envelope) -> Option<String> {
        let newest = self.handled.last_key_value().map_or(0, |(id, _)| *id).max(envelope.id);
        self.waiting_responses
            .retain(|(response, _)| response.id.saturating_add(MESSAGE_LAG_MAX) >= newest);
        match envelope.answered_after_ns {
            Some(after_ns) => self.record_reply(envelope, after_ns),
            None => self.note_handled(envelope),
        }
    }

    fn note_handled(&mut self, envelope: Envelope) -> Option<String> {
        let is_awaited = |(response, missing): &(Envelope, MessageAwaitedByDiagram)| match missing {
            MessageAwaitedByDiagram::Id(id) => *id == envelope.id,
            MessageAwaitedByDiagram::Responder => sent_reply(&envelope, response),
        };
        // Try the newest waiting response first. If an older one is still waiting, the node has most likely dropped the
        // message that it needs.
        let ready: Vec<usize> = (0..self.waiting_responses.len())
            .rev()
            .filter(|at| is_awaited(&self.waiting_responses[*at]))
            .collect();
        self.ids_by_start_time
            .entry(envelope.path.clone())
            .or_default()
            .insert(handler_started_at(&envelope), envelope.id);
        self.handled.insert(envelope.id, envelope);
        if self.handled.len() > HANDLED_MAX {
            self.forget_oldest();
        }
        for at in ready {
            match self.diagram(&self.waiting_responses[at].0) {
                Ok(diagram) => return Some(diagram),
                Err(missing) => self.waiting_responses[at].1 = missing,
            }
        }
        None
    }

    fn forget_oldest(&mut self) {
        let Some((id, envelope)) = self.handled.pop_first() else { return };
        let Some(taken) = self.ids_by_start_time.get_mut(&envelope.path) else { return };
        if taken.get(&handler_started_at(&envelope)) == Some(&id) {
            taken.remove(&handler_started_at(&envelope));
        }
        if taken.is_empty() {
            self.ids_by_start_time.remove(&envelope.path);
        }
    }

    fn record_reply(&mut self, response: Envelope, after_ns: u64) -> Option<String> {
        let at = replied_at(&response);
        match self.response_counts.back_mut().filter(|(known, _)| *known == at) {
            Some((_, count)) => *count += 1,
            None => self.response_counts.push_back((at, 1)),
        }
        if self.response_counts.len() > WAITING_RESPONSES_MAX {
            self.response_counts.pop_front();
        }
        if after_ns < self.slower_than_ns {
            return None;
        }
        match self.diagram(&response) {
            Ok(diagram) => return Some(diagram),
            Err(missing) => self.waiting_responses.push_back((response, missing)),
        }
        if self.waiting_responses.len() > WAITING_RESPONSES_MAX {
            self.waiting_responses.pop_front();
        }
        None
    }

    fn diagram(&self, response: &Envelope) -> Result<String, MessageAwaitedByDiagram> {
        #[cfg(test)]
        self.tries.set(self.tries.get() + 1);
        let request =
            self.handled.get(&response.id).ok_or(MessageAwaitedByDiagram::Id(response.id))?;
        let chain = self.chain(request, response)?;
        let at = replied_at(response);
        let together = self.response_counts.iter().find(|(known, _)| *known == at);
        Ok(render(request, response, &chain, together.map_or(1, |(_, count)| *count)))
    }

    /// Returns the messages between the request's arrival and its response, in causal order and without the request
    /// itself. The error names the message that is missing.
    fn chain<'a>(
        &'a self,
        request: &Envelope,
        response: &Envelope,
    ) -> Result<Vec<&'a Envelope>, MessageAwaitedByDiagram> {
        let taken = self.ids_by_start_time.get(&response.path);
        let last = taken.and_then(|taken| taken.range(..=replied_at(response)).next_back());
        let mut step = last
            .and_then(|(_, id)| self.handled.get(id))
            .filter(|envelope| sent_reply(envelope, response))
            .ok_or(MessageAwaitedByDiagram::Responder)?;
        let mut chain = Vec::new();
        while step.id != request.id {
            // A message handled before the request arrived belongs to another request.
            if handler_started_at(step) < handler_started_at(request) {
                break;
            }
            chain.push(step);
            // Stop at a message without a cause, such as one sent by a timer. Also stop at an invalid cause, since a
            // real cause always has a lower id than its effect.
            if step.cause == 0 || step.cause >= step.id {
                break;
            }
            step = self.handled.get(&step.cause).ok_or(MessageAwaitedByDiagram::Id(step.cause))?;
        }
        chain.reverse();
        Ok(chain)
    }
}

/// Returns whether the response was sent while this message was being handled.
fn sent_reply(envelope: &Envelope, response: &Envelope) -> bool {
    let at = replied_at(response);
    let taken = handler_started_at(envelope);
    envelope.id >= response.id
        && envelope.path == response.path
        && taken <= at
        && at <= taken.saturating_add(envelope.handled_ns)
}

/// Returns the time at which a message's handler began, by the node's clock.
fn handler_started_at(envelope: &Envelope) -> u64 {
    envelope.sent_ns.saturating_add(envelope.waited_ns)
}

fn replied_at(response: &Envelope) -> u64 {
    response.sent_ns.saturating_add(response.answered_after_ns.unwrap_or_default())
}

/// Draws the request, the messages in between, and the response.
fn render(request: &Envelope, response: &Envelope, chain: &[&Envelope], together: usize) -> String {
    let mut actors = ActorShortNames::default();
    actors.register_path(&request.sender);
    actors.register_path(&request.path);
    for step in chain {
        actors.register_path(&step.sender);
        actors.register_path(&step.path);
    }
    let mut text = String::from("sequenceDiagram\n");
    for (path, name) in &actors.0 {
        let path = if path.is_empty() { "client" } else { path };
        writeln!(text, "    participant {name} as {path}")
            .expect("writing to a String cannot fail");
    }
    let mut arrow = |step: &Envelope| {
        let from = actors.short_name(&step.sender);
        let to = actors.short_name(&step.path);
        let after = step.sent_ns.saturating_sub(request.sent_ns);
        let waited = time(step.waited_ns);
        let took = time(step.handled_ns);
        let load = format_payload_size(step);
        // This step may be a later client request, which triggered the log flush that both requests share.
        let is_another = step.id != request.id && step.message == request.message;
        let whose = if is_another { " of another request" } else { "" };
        let outcome = if step.outcome == "done" { "took" } else { &step.outcome };
        writeln!(
            text,
            "    {from}->>{to}: {}{whose}{load} at +{}, waited {waited}, {outcome} {took}",
            step.message,
            time(after)
        )
        .expect("writing to a String cannot fail");
    };
    arrow(request);
    chain.iter().for_each(|step| arrow(step));
    let from = actors.short_name(&request.path);
    let to = actors.short_name(&request.sender);
    let word = response.answer.as_deref().unwrap_or("answered");
    let after = time(response.answered_after_ns.unwrap_or_default());
    writeln!(text, "    {from}-->>{to}: {word} after {after}")
        .expect("writing to a String cannot fail");
    if together > 1 {
        let others = together - 1;
        let requests = if others == 1 { "request" } else { "requests" };
        writeln!(
            text,
            "    Note over {from}: {others} other {requests} completed together with it"
        )
        .expect("writing to a String cannot fail");
    }
    text
}

fn format_payload_size(step: &Envelope) -> String {
    match (step.items, step.bytes) {
        (0, 0) => String::new(),
        (items, 0) => format!(" ({items})"),
        (items, bytes) => format!(" ({items}, {bytes} B)"),
    }
}

/// Pairs of an actor's path and its short name in the diagram, in order of first appearance.
#[derive(Debug, Default)]
struct ActorShortNames(Vec<(String, String)>);

impl ActorShortNames {
    fn register_path(&mut self, path: &str) {
        if self.0.iter().any(|(known, _)| known == path) {
            return;
        }
        let last = if path.is_empty() { "client" } else { path.rsplit('/').next().unwrap_or(path) };
        // Keep only letters and digits: other characters may be Mermaid syntax.
        let plain: String = last.chars().filter(char::is_ascii_alphanumeric).collect();
        let is_taken = |name: &str| self.0.iter().any(|(_, known)| known == name);
        let mut name = plain.clone();
        let mut number = 2;
        while name.is_empty() || name == "end" || is_taken(&name) {
            name = format!("{plain}{number}");
            number += 1;
        }
        self.0.push((path.into(), name));
    }

    fn short_name(&self, path: &str) -> &str {
        self.0.iter().find(|(known, _)| known == path).map_or("unknown", |(_, name)| name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRPC: &str = "node/frontends/grpc";
    const RAFT: &str = "node/partitions/log/0/raft";
    const LOG: &str = "node/partitions/log/0/log";
    const FLUSH: &str = "node/partitions/log/0/log/flush";

    /// A message that was sent at `at_us`, waited 1 µs, and was handled in 2 µs.
    fn envelope(id: u64, cause: u64, from: &str, to: &str, message: &str, at_us: u64) -> Envelope {
        Envelope {
            id,
            cause,
            sender: from.into(),
            path: to.into(),
            message: message.into(),
            sent_ns: at_us * 1000,
            waited_ns: 1000,
            handled_ns: 2000,
            outcome: "done".into(),
            ..Default::default()
        }
    }

    fn answer(of: &Envelope, at_us: u64) -> Envelope {
        let answered_after_ns = Some(at_us * 1000 - of.sent_ns);
        Envelope { answer: Some("ok".into()), answered_after_ns, ..of.clone() }
    }

    /// Returns the actor messages of one log flush, starting with the message `pump` that causes it.
    fn flush_from(pump: Envelope) -> Vec<Envelope> {
        let id = pump.id;
        let at = pump.sent_ns / 1000;
        vec![
            pump,
            envelope(id + 1, id, RAFT, LOG, "Append", at + 3),
            Envelope {
                handled_ns: 900_000,
                ..envelope(id + 2, id + 1, LOG, FLUSH, "Write", at + 6)
            },
            envelope(id + 3, id + 2, FLUSH, LOG, "Report", at + 900),
            envelope(id + 4, id + 3, LOG, RAFT, "Persisted", at + 905),
        ]
    }

    fn first(envelope: impl IntoIterator<Item = Envelope>) -> Option<String> {
        let mut sequencer = SequenceDiagramBuilder::new(Duration::ZERO);
        envelope.into_iter().find_map(|envelope| sequencer.add_message(envelope))
    }

    #[test]
    fn a_lone_request_is_drawn_from_its_arrival_to_its_answer() {
        let propose =
            Envelope { items: 1, bytes: 5, ..envelope(10, 0, GRPC, RAFT, "Propose", 100) };
        let mut story = vec![propose.clone()];
        story.extend(flush_from(envelope(11, 10, RAFT, RAFT, "Pump", 102)));
        story.insert(5, answer(&propose, 1009));
        assert_eq!(
            first(story).unwrap(),
            "sequenceDiagram
    participant grpc as node/frontends/grpc
    participant raft as node/partitions/log/0/raft
    participant log as node/partitions/log/0/log
    participant flush as node/partitions/log/0/log/flush
    grpc->>raft: Propose (1, 5 B) at +0 ns, waited 1 µs, took 2 µs
    raft->>raft: Pump at +2 µs, waited 1 µs, took 2 µs
    raft->>log: Append at +5 µs, waited 1 µs, took 2 µs
    log->>flush: Write at +8 µs, waited 1 µs, took 900 µs
    flush->>log: Report at +902 µs, waited 1 µs, took 2 µs
    log->>raft: Persisted at +907 µs, waited 1 µs, took 2 µs
    raft-->>grpc: ok after 909 µs
"
        );
    }

    #[test]
    fn a_request_that_joined_anothers_flush_shares_its_way_from_the_pump_on() {
        let leader = envelope(10, 0, "", RAFT, "Propose", 100);
        let joined = envelope(12, 0, "", RAFT, "Propose", 101);
        let mut story = vec![leader.clone(), joined.clone()];
        story.extend(flush_from(envelope(20, 10, RAFT, RAFT, "Pump", 103)));
        // Both responses are sent while the last message is being handled.
        story.insert(6, answer(&leader, 1010));
        story.insert(7, answer(&joined, 1010));
        let drawn = first(story).unwrap();
        assert!(drawn.contains("participant client as client\n"), "{drawn}");
        assert!(drawn.contains("client->>raft: Propose at +0 ns"), "{drawn}");
        assert!(drawn.contains("raft->>raft: Pump at +2 µs"), "of the one that joined: {drawn}");
        assert_eq!(drawn.matches("Propose").count(), 1, "the other's arrival is not its story");
        assert!(drawn.contains("1 other request completed together with it"), "{drawn}");
    }

    #[test]
    fn a_later_request_that_started_the_flush_is_drawn_as_another_one() {
        let request = envelope(10, 0, "", RAFT, "Propose", 100);
        let later = envelope(11, 0, "", RAFT, "Propose", 200);
        let mut story = vec![request.clone(), later];
        story.extend(flush_from(envelope(12, 11, RAFT, RAFT, "Pump", 203)));
        story.push(answer(&request, 1110));
        let drawn = first(story).unwrap();
        assert!(drawn.contains("Propose of another request at +100 µs"), "{drawn}");
    }

    #[test]
    fn a_request_that_came_during_a_flush_shows_the_end_of_that_flush_and_nothing_before() {
        let mut story = flush_from(envelope(1, 0, RAFT, RAFT, "Pump", 0));
        let propose = envelope(30, 0, "", RAFT, "Propose", 500);
        story.insert(1, propose.clone());
        story.extend(flush_from(envelope(31, 5, RAFT, RAFT, "Pump", 910)));
        story.push(answer(&propose, 1817));
        let drawn = first(story).unwrap();
        assert_eq!(drawn.matches("Persisted").count(), 2, "{drawn}");
        assert_eq!(drawn.matches("Write").count(), 1, "the earlier write began before it: {drawn}");
    }

    #[test]
    fn an_answer_given_at_once_needs_no_further_message() {
        let propose = envelope(10, 0, "", RAFT, "Propose", 100);
        let refused = Envelope { answer: Some("refused".into()), ..answer(&propose, 102) };
        // The tap reports the response before the request, which happens if a handler responds before it returns.
        let drawn = first([refused, propose]).unwrap();
        assert!(drawn.ends_with("raft-->>client: refused after 2 µs\n"), "{drawn}");
    }

    #[test]
    fn nothing_is_drawn_while_a_message_is_missing_and_a_late_one_completes_it() {
        let propose = envelope(10, 0, "", RAFT, "Propose", 100);
        let flush = flush_from(envelope(11, 10, RAFT, RAFT, "Pump", 102));
        for missing in 0..flush.len() {
            let mut story = vec![propose.clone(), answer(&propose, 1009)];
            story.extend(
                flush.iter().enumerate().filter(|(at, _)| *at != missing).map(|(_, e)| e.clone()),
            );
            assert_eq!(first(story.clone()), None, "without {}", flush[missing].message);
            story.push(flush[missing].clone());
            assert!(first(story).is_some(), "with {} in the end", flush[missing].message);
        }
    }

    #[test]
    fn an_answer_is_tried_again_only_when_what_it_lacks_has_come() {
        let mut sequencer = SequenceDiagramBuilder::new(Duration::ZERO);
        for id in 1..=WAITING_RESPONSES_MAX as u64 {
            let lost = envelope(id, 0, GRPC, RAFT, "Propose", id);
            assert_eq!(sequencer.add_message(answer(&lost, 1_000_000 + id)), None);
        }
        let tries = sequencer.tries.get();
        for id in 100..5_000 {
            assert_eq!(sequencer.add_message(envelope(id, 0, RAFT, LOG, "Append", id)), None);
        }
        assert_eq!(sequencer.tries.get(), tries, "nothing of theirs has come");
        assert_eq!(sequencer.add_message(envelope(7, 0, GRPC, RAFT, "Propose", 7)), None);
        assert_eq!(sequencer.tries.get(), tries + 1, "that is the seventh's");
    }

    #[test]
    fn causes_that_go_round_in_a_circle_end() {
        let propose = envelope(10, 0, GRPC, RAFT, "Propose", 100);
        let pump = envelope(11, 12, RAFT, RAFT, "Pump", 102);
        let persisted = envelope(12, 11, LOG, RAFT, "Persisted", 105);
        let story = [propose.clone(), pump, persisted, answer(&propose, 107)];
        assert!(first(story).is_some());
    }

    #[test]
    fn a_slow_request_is_waited_for() {
        let mut sequencer = SequenceDiagramBuilder::new(Duration::from_millis(5));
        let propose = envelope(10, 0, "", RAFT, "Propose", 100);
        let mut story = vec![propose.clone(), answer(&propose, 1009)];
        story.extend(flush_from(envelope(11, 10, RAFT, RAFT, "Pump", 102)));
        assert!(story.into_iter().all(|envelope| sequencer.add_message(envelope).is_none()));
    }

    #[test]
    fn names_that_mean_something_to_mermaid_are_not_used() {
        let mut actors = ActorShortNames::default();
        for path in ["a/end", "b/end", "node/log/0", "ü"] {
            actors.register_path(path);
        }
        let names: Vec<_> = actors.0.iter().map(|(_, name)| name.as_str()).collect();
        assert_eq!(names, ["end2", "end3", "0", "2"]);
    }
}
