//! Tests of the actors' flight recorders, and of the taps through which their messages can be watched.

use super::*;
use duramen_model::{Clock, ManualClock, Timestamp};
use slog::{Discard, Drain, Level, Logger, o};
use std::sync::Arc;
use std::time::Duration;

struct FlightRecorderFixture {
    manual: Arc<ManualClock>,
    clock: Arc<dyn Clock>,
    hub: Arc<Hub>,
    raft: Arc<Recorder>,
    mailbox: Arc<MailboxLengthCounter>,
}

fn fixture(entries_max: usize) -> FlightRecorderFixture {
    let manual = Arc::new(ManualClock::at(Timestamp(0)));
    let clock: Arc<dyn Clock> = Arc::clone(&manual) as _;
    let hub = Hub::new(
        Logger::root(Discard, o!()),
        None,
        HubLimits { entries_max, ..HubLimits::default() },
    );
    let raft = hub.recorder("node/partitions/log/0/raft", &clock);
    let mailbox = MailboxLengthCounter::for_new_incarnation(&raft);
    FlightRecorderFixture { manual, clock, hub, raft, mailbox }
}

impl FlightRecorderFixture {
    /// Simulates a message whose handler takes `took_ms`. `within` runs inside the handler, and may send more messages.
    fn pass(&self, name: &'static str, took_ms: u64, within: impl FnOnce()) -> Stamp {
        let stamp = Stamp::now(&*self.clock);
        drop(self.mailbox.post());
        let load = MailLoad { items: 1, bytes: 7 };
        let handled = self.raft.begin(&stamp, name, load, || format!("{name}(shown)"));
        within();
        self.manual.advance(Duration::from_millis(took_ms));
        drop(handled);
        stamp
    }

    fn filter(&self, pattern: &str) -> TapFilter {
        TapFilter {
            pattern: Pattern::new(pattern).expect("the tests' patterns are patterns"),
            messages: Vec::new(),
            slower_than: Duration::ZERO,
            sample: 1,
            queue_len: 8,
        }
    }
}

fn names(recorder: &Recorder) -> Vec<&'static str> {
    recorder.ring().iter().map(|entry| entry.message).collect()
}

#[test]
fn a_message_sent_while_another_is_handled_is_caused_by_it_and_of_the_same_call() {
    let fixture = fixture(8);
    let call = Call { request: 42, trace: None };
    let grpc = PathId::of("node/frontends/grpc");
    let mut inner = Stamp::default();
    let outer = {
        let _call = enter(CurrentActorMessage::of_call(grpc, call));
        fixture.pass("Propose", 1, || inner = Stamp::now(&*fixture.clock))
    };
    assert_eq!((outer.sender, outer.cause), (grpc, MessageId(0)));
    assert_eq!((inner.cause, inner.sender), (outer.id, fixture.raft.path()));
    assert_eq!((outer.call.request, inner.call.request), (42, 42));
    assert!(outer.id < inner.id && current() == CurrentActorMessage::default());
}

#[test]
fn the_ring_keeps_the_newest_in_order() {
    let fixture = fixture(3);
    for name in ["a", "b", "c", "d", "e"] {
        fixture.pass(name, 1, || {});
    }
    assert_eq!(names(&fixture.raft), ["c", "d", "e"]);
    assert_eq!(fixture.raft.reading().handled, 5);
}

#[test]
fn an_entry_has_its_times_its_outcome_and_later_its_answer() {
    let fixture = fixture(8);
    let mut receipt = Receipt::default();
    fixture.pass("Propose", 2, || receipt = Receipt::of_current());
    let entry = fixture.raft.ring()[0];
    assert_eq!((entry.outcome, entry.handled_ns, entry.bytes), (Outcome::Done, 2_000_000, 7));
    fixture.manual.advance(Duration::from_millis(3));
    fixture.raft.answered(fixture.clock.monotonic(), [(receipt, Answer::Ok)]);
    let entry = fixture.raft.ring()[0];
    assert_eq!((entry.answer, entry.outcome_name()), (Some((Answer::Ok, 5_000_000)), "ok"));
}

#[test]
fn an_answer_to_a_message_that_was_overwritten_is_given_to_no_other() {
    let fixture = fixture(1);
    let mut receipt = Receipt::default();
    fixture.pass("first", 1, || receipt = Receipt::of_current());
    fixture.pass("second", 1, || {});
    fixture.raft.answered(fixture.clock.monotonic(), [(receipt, Answer::Ok)]);
    assert_eq!(fixture.raft.ring()[0].answer, None);
}

#[test]
fn a_handler_that_panics_leaves_its_message_as_the_last() {
    let fixture = fixture(8);
    fixture.pass("fine", 1, || {});
    let panicking = std::panic::AssertUnwindSafe(|| fixture.pass("bad", 1, || panic!("boom")));
    std::panic::catch_unwind(panicking).unwrap_err();
    let last = *fixture.raft.ring().last().unwrap();
    assert_eq!((last.message, last.outcome), ("bad", Outcome::Panicked));
    assert_eq!(
        (fixture.raft.reading().handling, current()),
        (None, CurrentActorMessage::default())
    );
}

#[test]
fn a_reading_shows_the_current_the_waiting_and_the_slowest_message() {
    let fixture = fixture(8);
    let _waiting = [fixture.mailbox.post(), fixture.mailbox.post()];
    fixture.pass("slow", 30, || {
        let reading = fixture.raft.reading();
        let (name, _, since_ns) = reading.handling.unwrap();
        assert_eq!((name, since_ns, reading.mailbox), ("slow", 0, 2));
    });
    fixture.pass("quick", 1, || {});
    let reading = fixture.raft.reading();
    assert_eq!(reading.slowest, Some(("slow", 30_000_000)));
    let quick =
        KindStats { message: "quick", handled: 1, busy_ns: 1_000_000, slowest_ns: 1_000_000 };
    assert_eq!(reading.kinds[1], quick);
    fixture.manual.advance(Duration::from_secs(61));
    fixture.pass("quick", 1, || {});
    fixture.manual.advance(Duration::from_secs(61));
    fixture.pass("quick", 1, || {});
    assert_eq!(fixture.raft.reading().slowest, Some(("quick", 1_000_000)), "the past is forgotten");
}

#[test]
fn messages_per_second_are_those_of_the_last_full_second() {
    let fixture = fixture(8);
    for _ in 0..100 {
        fixture.pass("a", 20, || {});
    }
    assert!((49..=51).contains(&fixture.raft.reading().per_second), "{:?}", fixture.raft.reading());
    fixture.manual.advance(Duration::from_secs(1000));
    assert_eq!(fixture.raft.reading().per_second, 0);
}

#[test]
fn a_fault_hits_so_many_messages_of_its_name_and_no_other() {
    let fixture = fixture(8);
    fixture.raft.plan(Some("Append"), MessageFault::Drop, 2);
    assert_eq!(fixture.raft.mishap("Propose"), None);
    assert_eq!(fixture.raft.mishap("Append"), Some(MessageFault::Drop));
    assert_eq!(fixture.raft.mishap("Append"), Some(MessageFault::Drop));
    assert_eq!(fixture.raft.mishap("Append"), None);
    fixture.raft.plan(None, MessageFault::Delay(Duration::ZERO), 1);
    fixture.raft.unplan();
    assert_eq!(fixture.raft.mishap("Append"), None);
}

#[tokio::test]
async fn a_tap_sees_what_its_filter_wants_from_the_moment_it_is_open() {
    let fixture = fixture(8);
    fixture.pass("Append", 1, || {});
    let messages = vec!["Append".to_owned()];
    let filter = TapFilter { messages, ..fixture.filter("log/0/*") };
    let mut tap = fixture.hub.tap(filter).unwrap();
    fixture.pass("Propose", 1, || {});
    let wanted = fixture.pass("Append", 1, || {});
    let seen = tap.next().await.unwrap();
    assert_eq!((seen.entry.id, seen.shown.as_str()), (wanted.id, "Append(shown)"));
    assert_eq!(&*seen.path, "node/partitions/log/0/raft");
    let mut elsewhere = fixture.hub.tap(fixture.filter("log/1")).unwrap();
    fixture.pass("Append", 1, || {});
    drop(tap);
    assert_eq!(fixture.hub.taps(), 1);
    assert_eq!(elsewhere.dropped(), 0);
    let nothing = tokio::time::timeout(Duration::ZERO, elsewhere.next()).await;
    assert!(nothing.is_err(), "{nothing:?}");
}

#[tokio::test]
async fn a_tap_that_is_not_read_drops_and_counts_and_one_that_samples_skips() {
    let fixture = fixture(8);
    let slow = fixture.hub.tap(TapFilter { queue_len: 2, ..fixture.filter("**") }).unwrap();
    let mut sampled = fixture.hub.tap(TapFilter { sample: 5, ..fixture.filter("**") }).unwrap();
    let stamps: Vec<Stamp> = (0..10).map(|_| fixture.pass("a", 1, || {})).collect();
    assert_eq!((slow.dropped(), fixture.hub.dropped()), (8, 8));
    assert_eq!(sampled.next().await.unwrap().entry.id, stamps[0].id);
    assert_eq!(sampled.next().await.unwrap().entry.id, stamps[5].id);
}

#[tokio::test]
async fn a_tap_for_slow_messages_sees_them_by_the_time_of_their_answer_too() {
    let fixture = fixture(8);
    let slower_than = Duration::from_millis(10);
    let mut tap = fixture.hub.tap(TapFilter { slower_than, ..fixture.filter("raft") }).unwrap();
    let mut receipt = Receipt::default();
    fixture.pass("Propose", 1, || receipt = Receipt::of_current());
    fixture.manual.advance(Duration::from_millis(20));
    fixture.raft.answered(fixture.clock.monotonic(), [(receipt, Answer::Unknown)]);
    let seen = tap.next().await.unwrap();
    assert_eq!((seen.entry.outcome_name(), seen.entry.took_ns()), ("unknown", 21_000_000));
}

/// A message must be formatted as text only if that text will be shown. The test counts the formatting calls.
#[tokio::test]
async fn nothing_is_rendered_for_a_tap_that_does_not_choose_the_message() {
    let fixture = fixture(8);
    let rendered = std::cell::Cell::new(0);
    let pass = |took_ms| {
        let stamp = Stamp::now(&*fixture.clock);
        let load = MailLoad { items: 2, bytes: 9 };
        let handled = fixture.raft.begin(&stamp, "Append", load, || {
            rendered.set(rendered.get() + 1);
            "Append(shown)".into()
        });
        fixture.manual.advance(Duration::from_millis(took_ms));
        drop(handled);
    };
    let mut sampled = fixture.hub.tap(TapFilter { sample: 5, ..fixture.filter("**") }).unwrap();
    (0..10).for_each(|_| pass(1));
    assert_eq!(rendered.get(), 2, "one of five");
    assert_eq!(sampled.next().await.unwrap().shown, "Append(shown)");
    drop(sampled);
    let slower_than = Duration::from_millis(10);
    let mut slow = fixture.hub.tap(TapFilter { slower_than, ..fixture.filter("**") }).unwrap();
    (0..10).for_each(|_| pass(1));
    pass(20);
    assert_eq!(rendered.get(), 2, "nothing for a tap that wants slow ones");
    let seen = slow.next().await.unwrap();
    assert_eq!((&*seen.shown, seen.entry.took_ns()), ("Append of 2 items, 9 bytes", 20_000_000));
    let _all = fixture.hub.tap(fixture.filter("**")).unwrap();
    pass(20);
    assert_eq!(slow.next().await.unwrap().shown, "Append(shown)", "another had it made");
}

#[test]
fn taps_are_limited() {
    let fixture = fixture(8);
    let open: Vec<Tap> = std::iter::from_fn(|| fixture.hub.tap(fixture.filter("x")).ok()).collect();
    let refused = fixture.hub.tap(fixture.filter("x")).unwrap_err();
    assert_eq!(refused.max, open.len());
    drop(open);
    fixture.hub.tap(fixture.filter("x")).unwrap();
}

#[test]
fn messages_beyond_the_rate_are_counted_and_not_logged() {
    let manual = Arc::new(ManualClock::at(Timestamp(0)));
    let clock: Arc<dyn Clock> = Arc::clone(&manual) as _;
    let logged = Arc::<LogLineCounter>::default();
    let logger = Logger::root(slog::Fuse(Arc::clone(&logged)), o!());
    let limits = HubLimits { lines_per_second_max: 100, ..HubLimits::default() };
    let hub = Hub::new(logger, None, limits);
    let raft = hub.recorder("raft", &clock);
    let burst = || {
        for _ in 0..15 {
            drop(raft.begin(&Stamp::now(&*clock), "a", MailLoad::default(), || "a".into()));
        }
    };
    burst();
    logged.until_messages(10);
    assert_eq!(hub.unlogged(), 5, "beyond a tenth of a second's share");
    manual.advance(Duration::from_millis(100));
    burst();
    logged.until_messages(20);
    assert_eq!(logged.count(Level::Warning), 1);
    assert_eq!(raft.reading().handled, 30, "all are recorded");
    // Request the warning about unlogged messages explicitly, because no further message arrives to trigger it.
    hub.tell_of_unlogged();
    assert_eq!((logged.count(Level::Warning), hub.unlogged()), (2, 10));
    hub.tell_of_unlogged();
    assert_eq!(logged.count(Level::Warning), 2, "logged once");
}

/// A log drain that records the level of each line, so that a test can count the lines of a level.
#[derive(Default)]
struct LogLineCounter(std::panic::AssertUnwindSafe<parking_lot::Mutex<Vec<Level>>>);

impl LogLineCounter {
    /// Waits until the logging thread has logged `count` actor messages.
    fn until_messages(&self, count: usize) {
        for _ in 0..10_000 {
            if self.count(Level::Trace) == count {
                return;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        panic!("{} messages are logged, not {count}", self.count(Level::Trace));
    }

    fn count(&self, level: Level) -> usize {
        self.0.lock().iter().filter(|known| **known == level).count()
    }
}

impl Drain for LogLineCounter {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        self.0.lock().push(record.level());
        Ok(())
    }
}
