//! The flight recorder of one actor: its latest messages, its current work, and statistics.
//!
//! It is always on and survives restarts of the actor. The actor's thread writes it; any thread may read it.

use super::ring::{MessageRecorderState, PackedFlightRecorderEntry};
use super::tap::{Hub, MessageSubscriberMask, TappedMessage};
use super::{
    CurrentActorMessage, CurrentActorMessageGuard, MailLoad, MailboxLengthCounter, MessageId,
    PathId, Stamp, Wait, WaitCell, current, enter,
};
use duramen_model::Clock;
use parking_lot::Mutex;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

/// The outcome of an actor's handler for one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Outcome {
    /// The handler is running.
    #[default]
    Handling,
    /// The handler has returned.
    Done,
    /// The handler panicked.
    Panicked,
    /// The message was dropped without being handled, because a test injected that fault.
    Dropped,
}

impl Outcome {
    /// Returns the outcome's name in logs, taps and crash reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Handling => "handling",
            Self::Done => "done",
            Self::Panicked => "panicked",
            Self::Dropped => "dropped",
        }
    }
}

/// The outcome of a request whose response was sent after its handler returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// The request succeeded.
    Ok,
    /// The request was refused, and had no effect.
    Refused,
    /// It is unknown whether the request took effect.
    Unknown,
}

impl Answer {
    /// Returns the outcome's name in logs, taps and crash reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Refused => "refused",
            Self::Unknown => "unknown",
        }
    }
}

/// One message, as the recorder keeps it. Times are monotonic, in nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    /// The message's id.
    pub id: MessageId,
    /// The id of the message that the sender was handling when it sent this message.
    pub cause: MessageId,
    /// The sending actor.
    pub sender: PathId,
    /// The message's name.
    pub message: &'static str,
    /// The id of the client request that the message belongs to, or 0 if there is none.
    pub request: u64,
    /// The time at which the message was sent.
    pub sent_ns: u64,
    /// The time at which the handler began.
    pub taken_ns: u64,
    /// The duration of the handler, or 0 while it runs.
    pub handled_ns: u64,
    /// The outcome of the handler.
    pub outcome: Outcome,
    /// The outcome of the response and the request's latency in nanoseconds, if a response has been recorded.
    pub answer: Option<(Answer, u64)>,
    /// The number of records, Raft entries or other items that the message carries.
    pub items: u32,
    /// The size of the payload in bytes.
    pub bytes: u64,
}

impl Entry {
    /// Returns the duration that a tap's `slower_than` filter tests. This is the time until the response if one was
    /// recorded, and otherwise the handler's duration.
    pub fn took_ns(&self) -> u64 {
        self.answer.map_or(self.handled_ns, |(_, after_ns)| after_ns)
    }

    /// Returns the name of the message's outcome. The outcome of a deferred response, if one was recorded, takes
    /// precedence over the outcome of the handler.
    pub fn outcome_name(&self) -> &'static str {
        self.answer.map_or(self.outcome.name(), |(response, _)| response.name())
    }

    /// Returns the time that the message waited in the mailbox.
    pub fn waited_ns(&self) -> u64 {
        self.taken_ns.saturating_sub(self.sent_ns)
    }
}

/// Identifies a message whose response is sent after its handler has returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Receipt {
    slot: u32,
    id: MessageId,
}

impl Receipt {
    /// Returns a receipt for the message that the calling thread is handling.
    pub fn of_current() -> Self {
        let scope = current();
        Self { slot: scope.slot, id: scope.message }
    }
}

/// A fault that a test injects into the handling of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MessageFault {
    /// The actor panics with this text.
    Panic(String),
    /// The thread sleeps for this time, then the message is handled.
    Delay(Duration),
    /// The message is dropped without being handled.
    Drop,
}

#[derive(Debug)]
struct PendingFaultInjection {
    message: Option<String>,
    fault: MessageFault,
    times: u32,
    /// The number of matching messages to handle normally before the fault is injected.
    skip: u32,
}

/// Statistics for one type of message that an actor handles, accumulated since its recorder was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KindStats {
    /// The message name.
    pub message: &'static str,
    /// The number of handled messages.
    pub handled: u64,
    /// The total time spent handling messages of this kind, in nanoseconds.
    pub busy_ns: u64,
    /// The longest time spent handling one message of this kind, in nanoseconds.
    pub slowest_ns: u64,
}

/// The current work of an actor, and its statistics.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Reading {
    /// The number of messages waiting in the actor's mailbox.
    pub mailbox: u64,
    /// Messages handled since the recorder was created.
    pub handled: u64,
    /// Messages handled in the last full second.
    pub per_second: u64,
    /// The name and id of the message being handled, and the time at which its handler began (monotonic nanoseconds).
    pub handling: Option<(&'static str, MessageId, u64)>,
    /// The name and handler duration (in nanoseconds) of the slowest message in the last one to two minutes. The
    /// message may be older if the actor has been idle.
    pub slowest: Option<(&'static str, u64)>,
    /// The statistics for each message name.
    pub kinds: Vec<KindStats>,
}

/// Records the messages of one actor, across its restarts.
pub struct Recorder {
    path: PathId,
    text: Arc<str>,
    clock: Arc<dyn Clock>,
    hub: Arc<Hub>,
    entries_max: usize,
    /// The number of messages waiting in the actor's mailbox. The counter is replaced whenever the actor restarts.
    mailbox: Mutex<Weak<MailboxLengthCounter>>,
    wait: OnceLock<Arc<WaitCell>>,
    has_planned: AtomicBool,
    planned: Mutex<Vec<PendingFaultInjection>>,
    state: Mutex<MessageRecorderState>,
}

impl Recorder {
    /// Creates a recorder that keeps the last `entries_max` messages of the actor at `path`.
    pub fn new(path: &str, clock: Arc<dyn Clock>, hub: Arc<Hub>, entries_max: usize) -> Arc<Self> {
        let path = PathId::of(path);
        Arc::new(Self {
            path,
            text: path.path(),
            clock,
            hub,
            entries_max: entries_max.max(1),
            mailbox: Mutex::default(),
            wait: OnceLock::new(),
            has_planned: AtomicBool::new(false),
            planned: Mutex::default(),
            state: Mutex::default(),
        })
    }

    /// The path of the actor.
    pub fn path(&self) -> PathId {
        self.path
    }

    /// The path as text.
    pub fn path_text(&self) -> &Arc<str> {
        &self.text
    }

    /// Returns the recorder for this actor's worker `name`. A worker does work for an actor, but is not an actor
    /// itself.
    pub fn below(&self, name: &str) -> Arc<Self> {
        self.hub.recorder(&format!("{}/{name}", self.text), &self.clock)
    }

    /// Returns the clock that the recorded times come from.
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    /// Sets the cell in which the actor reports its wait state. The cell is kept across restarts.
    pub fn waits_by(&self, cell: &Arc<WaitCell>) {
        self.wait.get_or_init(|| Arc::clone(cell));
    }

    /// Returns what the actor is waiting for and the monotonic time at which the wait began, if it reports its waits.
    pub fn wait(&self) -> Option<(Wait, Duration)> {
        self.wait.get().map(|cell| cell.get())
    }

    /// Switches to the message counter of a new mailbox. This is called whenever the actor starts or restarts.
    pub(super) fn set_mailbox_counter(&self, mailbox: &Arc<MailboxLengthCounter>) {
        *self.mailbox.lock() = Arc::downgrade(mailbox);
    }

    fn waiting(&self) -> u64 {
        let mailbox = self.mailbox.lock().upgrade();
        mailbox.map_or(0, |mailbox| mailbox.waiting() as u64)
    }

    /// Records that the handler of a message begins. Until the guard is dropped, the thread's work is attributed to
    /// this actor and message. `show` renders the message's `Debug` output, and is only called if a tap or the log
    /// needs it.
    pub fn begin(
        &self,
        stamp: &Stamp,
        message: &'static str,
        load: MailLoad,
        show: impl FnOnce() -> String,
    ) -> Handled<'_> {
        let taken_ns = self.now_ns();
        let (slot, kind, interest) = {
            let mut state = self.state.lock();
            state.handling = Some((message, stamp.id, taken_ns));
            let (kind, interest) = state.kind(message, &self.hub, &self.text);
            let packed = PackedFlightRecorderEntry {
                id: stamp.id,
                cause: stamp.cause,
                request: stamp.call.request,
                sent_ns: nanos(stamp.sent_at),
                taken_ns,
                handled_ns: 0,
                responded_ns: 0,
                sender: stamp.sender,
                bytes: u32::try_from(load.bytes).unwrap_or(u32::MAX),
                items: load.items,
                kind: kind as u16,
                outcome: Outcome::Handling,
                response: None,
            };
            let slot = state.keep(packed, self.entries_max.min(self.hub.entries_per_recorder()));
            (slot, kind, interest)
        };
        let (interest, is_shown) = self.hub.apply_sampling(self.hub.admit(interest, taken_ns));
        let shown = is_shown.then(show);
        let scope = enter(CurrentActorMessage {
            actor: self.path,
            message: stamp.id,
            name: message,
            slot: slot as u32,
            call: stamp.call,
        });
        let at = Some(MessageBeingHandled {
            slot,
            kind,
            id: stamp.id,
            taken_ns,
            interest,
            debug_text: shown,
        });
        Handled { at, recorder: self, _scope: scope }
    }

    /// Like [`Recorder::begin`], for work that cannot be skipped. Applies any fault that a test has planned for it,
    /// except [`MessageFault::Drop`], because the caller that waits for the work would hang.
    ///
    /// # Panics
    /// Panics if a test has injected a panic for this work.
    pub fn begin_work(
        &self,
        stamp: &Stamp,
        message: &'static str,
        load: MailLoad,
        show: impl FnOnce() -> String,
    ) -> Handled<'_> {
        let handled = self.begin(stamp, message, load, show);
        match self.mishap(message) {
            Some(MessageFault::Panic(text)) => panic!("{text}"),
            Some(MessageFault::Delay(time)) => std::thread::sleep(time),
            Some(MessageFault::Drop) | None => {}
        }
        handled
    }

    /// Records the outcomes of requests whose responses were sent after their handlers had returned. `now` is the
    /// monotonic time at which the responses were sent.
    pub fn answered(&self, now: Duration, responses: impl IntoIterator<Item = (Receipt, Answer)>) {
        let now_ns = nanos(now);
        let mut state = self.state.lock();
        for (Receipt { slot, id }, response) in responses {
            let Some(packed) = state.ring.get_mut(slot as usize).filter(|packed| packed.id == id)
            else {
                continue; // the entry was overwritten
            };
            packed.response = Some(response);
            packed.responded_ns = now_ns.saturating_sub(packed.sent_ns);
            let packed = *packed;
            let interest = state.interest(usize::from(packed.kind), &self.hub, &self.text);
            let (interest, _) = self.hub.apply_sampling(self.hub.admit(interest, now_ns));
            if interest.any() {
                let path = Arc::clone(&self.text);
                let entry = state.entry(&packed);
                let shown = String::new();
                self.hub.publish(interest, TappedMessage { path, entry, shown });
            }
        }
    }

    /// Like [`Recorder::answered`], for work that completes outside any handler. The responses are recorded in a
    /// synthetic `Answer` message caused by `cause`, so that a sequence diagram can show what triggered them.
    pub fn answer_after(
        &self,
        cause: Receipt,
        responses: impl IntoIterator<Item = (Receipt, Answer)>,
    ) {
        let stamp = Stamp { cause: cause.id, ..Stamp::now(&*self.clock) };
        let _handled = self.begin(&stamp, "Answer", MailLoad::default(), String::new);
        self.answered(self.clock.monotonic(), responses);
    }

    /// Returns whether `duramen tap` or the logger is observing messages of this name, or a test has scheduled a fault
    /// for this actor.
    pub fn is_watched(&self, message: &'static str) -> bool {
        self.has_planned.load(Ordering::Acquire)
            || self.state.lock().kind(message, &self.hub, &self.text).1.any()
    }

    /// Returns a number that changes whenever [`Recorder::is_watched`] may change, for any recorder of the node.
    pub fn watch_epoch(&self) -> u64 {
        self.hub.epoch()
    }

    /// Returns the messages in the ring buffer, oldest first.
    pub fn ring(&self) -> Vec<Entry> {
        let state = self.state.lock();
        let (newer, older) = state.ring.split_at(state.next.min(state.ring.len()));
        older.iter().chain(newer).map(|packed| state.entry(packed)).collect()
    }

    /// The current work of the actor, and its statistics.
    pub fn reading(&self) -> Reading {
        let now_ns = self.now_ns();
        let state = self.state.lock();
        Reading {
            mailbox: self.waiting(),
            handled: state.handled,
            per_second: state.window.read(now_ns),
            handling: state.handling,
            slowest: state.slowest.read(),
            kinds: state.kinds.iter().map(|kind| kind.stats).collect(),
        }
    }

    /// Injects a fault into the next `times` messages named `message`, for tests. `None` matches every message.
    pub fn plan(&self, message: Option<&str>, fault: MessageFault, times: u32) {
        self.schedule(PendingFaultInjection {
            message: message.map(str::to_owned),
            fault,
            times,
            skip: 0,
        });
    }

    /// Like [`Recorder::plan`], but only for the `n`-th matching message from now on, counted from 1.
    pub fn plan_nth(&self, message: Option<&str>, fault: MessageFault, n: u32) {
        let message = message.map(str::to_owned);
        let skip = n.saturating_sub(1);
        self.schedule(PendingFaultInjection { message, fault, times: 1, skip });
    }

    fn schedule(&self, planned: PendingFaultInjection) {
        self.planned.lock().push(planned);
        self.set_has_planned(true);
    }

    fn set_has_planned(&self, has_planned: bool) {
        if self.has_planned.swap(has_planned, Ordering::AcqRel) != has_planned {
            self.hub.advance_epoch();
        }
    }

    /// Removes all planned faults.
    pub fn unplan(&self) {
        self.planned.lock().clear();
        self.set_has_planned(false);
    }

    /// Removes and returns the fault that a test has scheduled for a message of this name, if there is one.
    pub fn mishap(&self, message: &str) -> Option<MessageFault> {
        if !self.has_planned.load(Ordering::Acquire) {
            return None;
        }
        let mut planned = self.planned.lock();
        let found = planned
            .iter_mut()
            .find(|plan| plan.message.as_ref().is_none_or(|wanted| wanted == message))?;
        if found.skip > 0 {
            found.skip -= 1;
            return None;
        }
        found.times = found.times.saturating_sub(1);
        let fault = found.fault.clone();
        planned.retain(|plan| plan.times > 0);
        self.set_has_planned(!planned.is_empty());
        Some(fault)
    }

    fn record_handler_end(&self, at: MessageBeingHandled, outcome: Outcome) {
        let now_ns = self.now_ns();
        let MessageBeingHandled { slot, kind, id, taken_ns, interest, debug_text: shown } = at;
        let handled_ns = now_ns.saturating_sub(taken_ns);
        let mut state = self.state.lock();
        // Clear the current message only if it is still this one. A hung thread may get here long after the actor has
        // restarted and moved on to other messages.
        state.handling = state.handling.filter(|(_, handled, _)| *handled != id);
        state.handled += 1;
        state.window.count(now_ns);
        let stats = &mut state.kinds[kind].stats;
        stats.handled += 1;
        stats.busy_ns += handled_ns;
        stats.slowest_ns = stats.slowest_ns.max(handled_ns);
        let message = stats.message;
        state.slowest.note(message, handled_ns, now_ns);
        let Some(packed) = state.ring.get_mut(slot).filter(|packed| packed.id == id) else {
            return;
        };
        packed.handled_ns = handled_ns;
        packed.outcome = outcome;
        if interest.any() {
            // Publish only the handler's outcome, because the response is reported separately.
            let packed = *packed;
            let entry = Entry { answer: None, ..state.entry(&packed) };
            drop(state);
            let shown = shown.unwrap_or_else(|| entry.size());
            self.hub
                .publish(interest, TappedMessage { path: Arc::clone(&self.text), entry, shown });
        }
    }

    fn now_ns(&self) -> u64 {
        nanos(self.clock.monotonic())
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.hub.forget(self);
    }
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Recorder({})", self.text)
    }
}

struct MessageBeingHandled {
    slot: usize,
    kind: usize,
    id: MessageId,
    taken_ns: u64,
    interest: MessageSubscriberMask,
    /// The message's `Debug` output, or `None` if neither `duramen tap` nor the logger needs it.
    debug_text: Option<String>,
}

/// A guard that is held while a message is handled. Dropping it records whether the handler returned or panicked.
#[must_use = "the message counts as handled when this is dropped"]
pub struct Handled<'a> {
    at: Option<MessageBeingHandled>,
    recorder: &'a Recorder,
    _scope: CurrentActorMessageGuard,
}

impl Handled<'_> {
    /// Records that a test dropped the message.
    pub fn dropped(mut self) {
        if let Some(at) = self.at.take() {
            self.recorder.record_handler_end(at, Outcome::Dropped);
        }
    }
}

impl Drop for Handled<'_> {
    fn drop(&mut self) {
        if let Some(at) = self.at.take() {
            let panics = std::thread::panicking();
            self.recorder
                .record_handler_end(at, if panics { Outcome::Panicked } else { Outcome::Done });
        }
    }
}

impl fmt::Debug for Handled<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Handled({})", self.recorder.text)
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
