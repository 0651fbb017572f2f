//! The registry of a node's flight recorders, and the two outputs for the messages that actors handle: the log at level
//! trace, and taps, which stream matching messages to `duramen tap`.
//!
//! A tap never slows the node down: messages that do not fit its queue are dropped and counted.

use super::message_log::ActorMessageLogger;
use super::{Entry, Pattern, Recorder};
use duramen_model::Clock;
use parking_lot::Mutex;
use slog::{Drain, Logger, warn};
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::mpsc;

/// An epoch counter that advances whenever taps or the log change which messages they want. Recorders cache that
/// selection, and recompute it when the epoch has advanced.
#[derive(Debug, Default)]
pub struct Attention(AtomicU64);

impl Attention {
    /// Advances the epoch.
    pub fn changed(&self) {
        self.0.fetch_add(1, Ordering::Release);
    }

    /// Returns the current epoch.
    pub fn epoch(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}

/// Decides which actor messages are written to the node's diagnostic log.
pub trait MessageFilter: Send + Sync + 'static {
    /// Returns whether to log the messages named `message` that the actor at `path` handles.
    fn wants(&self, path: &str, message: &str) -> bool;
    /// Returns a counter that advances whenever the results of `wants` change, so that callers can cache them.
    fn attention(&self) -> Arc<Attention>;
}

/// A handled message or a completed request, as it is passed to taps and the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TappedMessage {
    /// The path of the actor.
    pub path: Arc<str>,
    /// The recorder's entry for the message.
    pub entry: Entry,
    /// The message's `Debug` output. If the message is wanted only by taps with a `slower_than` filter, the text just
    /// states its size. For a response, the text is empty.
    pub shown: String,
}

impl Entry {
    /// Describes the size of a message whose `Debug` output was not rendered.
    pub(super) fn size(&self) -> String {
        let Self { message, items, bytes, .. } = self;
        format!("{message} of {items} items, {bytes} bytes")
    }
}

/// Selects the actor messages that a tap (a live stream to `duramen tap`) receives.
#[derive(Debug, Clone, PartialEq)]
pub struct TapFilter {
    /// The pattern that an actor's path must match for its messages to be tapped.
    pub pattern: Pattern,
    /// The names of the messages to show. An empty list selects all messages.
    pub messages: Vec<String>,
    /// Selects only messages whose handler, or whose response, took at least this long.
    pub slower_than: Duration,
    /// The sampling rate. One in this many messages is shown, and the values 0 and 1 show every message.
    pub sample: u64,
    /// The capacity of the tap's queue.
    pub queue_len: usize,
}

impl TapFilter {
    fn names(&self, message: &str) -> bool {
        self.messages.is_empty() || self.messages.iter().any(|name| name == message)
    }

    fn wants(&self, path: &str, message: &str) -> bool {
        self.names(message) && self.pattern.covers(path)
    }
}

struct MessageTapSubscriber {
    number: u64,
    /// The tap's bit in [`MessageSubscriberMask::taps`].
    bit: u16,
    filter: TapFilter,
    queue: mpsc::Sender<Arc<TappedMessage>>,
    counts: Arc<TapCounters>,
}

impl MessageTapSubscriber {
    /// Counts a matching message, and returns whether to deliver it. A tap that samples gets only every Nth message.
    fn samples(&self) -> bool {
        let number = self.counts.seen.fetch_add(1, Ordering::Relaxed);
        self.filter.sample <= 1 || number.is_multiple_of(self.filter.sample)
    }
}

#[derive(Debug, Default)]
struct TapCounters {
    seen: AtomicU64,
    dropped: AtomicU64,
}

/// The receiving end of a tap. Dropping it closes the tap.
pub struct Tap {
    number: u64,
    queue: mpsc::Receiver<Arc<TappedMessage>>,
    counts: Arc<TapCounters>,
    hub: Arc<Hub>,
}

impl Tap {
    /// Waits for the next message.
    pub async fn next(&mut self) -> Option<Arc<TappedMessage>> {
        self.queue.recv().await
    }

    /// Returns the number of messages that were dropped because the queue was full.
    pub fn dropped(&self) -> u64 {
        self.counts.dropped.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for Tap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tap({})", self.number)
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        self.hub.taps.lock().retain(|tap| tap.number != self.number);
        self.hub.filter_epoch.changed();
    }
}

/// The number of messages that all recorders of a node may keep together (about 1 MiB). With 64 recorders, for example,
/// each keeps 256 messages.
const TOTAL_ENTRIES_MAX: usize = 16 << 10;
/// The minimum number of messages per recorder, which takes precedence over `TOTAL_ENTRIES_MAX`.
const ENTRIES_EACH_MIN: usize = 8;

/// Limits on how many actor messages are recorded and logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HubLimits {
    /// The maximum number of messages per recorder. The limit is lowered when there are very many recorders.
    pub entries_max: usize,
    /// The maximum number of messages logged per second, over all actors. Further ones are only counted.
    pub lines_per_second_max: u64,
}

impl Default for HubLimits {
    fn default() -> Self {
        Self { entries_max: 256, lines_per_second_max: 4_000 }
    }
}

/// Limits the rate at which actor messages are logged, by counting them in windows of 100 ms.
#[derive(Debug, Default)]
struct LogLineLimiter {
    window: AtomicU64,
    lines: AtomicU64,
    refused: AtomicU64,
    reported: AtomicU64,
}

impl LogLineLimiter {
    fn refuse(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns whether one more message may be logged, and the number of suppressed messages that the log has not
    /// reported yet. At a window boundary, concurrent threads may admit a few too many.
    fn admit(&self, per_second_max: u64, now_ns: u64) -> (bool, u64) {
        const WINDOW_NS: u64 = 100_000_000;
        let window = now_ns / WINDOW_NS;
        let mut unreported = 0;
        if self.window.swap(window, Ordering::Relaxed) != window {
            self.lines.store(0, Ordering::Relaxed);
            unreported = self.take_unreported();
        }
        let is_admitted = self.lines.fetch_add(1, Ordering::Relaxed) < per_second_max.div_ceil(10);
        if !is_admitted {
            self.refuse();
        }
        (is_admitted, unreported)
    }

    fn take_unreported(&self) -> u64 {
        let refused = self.refused.load(Ordering::Relaxed);
        refused - self.reported.swap(refused, Ordering::Relaxed).min(refused)
    }
}

/// The registry of a node's flight recorders. It forwards the actor messages that they record to the diagnostic log
/// and to taps, the live streams that `duramen tap` prints.
pub struct Hub {
    logger: Logger,
    filter: Option<Arc<dyn MessageFilter>>,
    filter_epoch: Arc<Attention>,
    limits: HubLimits,
    rate: LogLineLimiter,
    /// The logging thread, which is started for the first logged message.
    message_log: OnceLock<io::Result<ActorMessageLogger>>,
    recorders: Mutex<BTreeMap<Arc<str>, Weak<Recorder>>>,
    /// The maximum number of messages that each recorder keeps, given the current number of recorders.
    entries_each: AtomicUsize,
    taps: Mutex<Vec<MessageTapSubscriber>>,
    taps_opened: AtomicU64,
    dropped: AtomicU64,
}

/// The maximum number of open taps. Each tap needs a bit of [`MessageSubscriberMask::taps`].
const TAPS_MAX: usize = u16::BITS as usize;

/// The error returned when a tap cannot be opened because the maximum number of taps is already open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{max} taps are open already: close one of them")]
pub struct TooManyTaps {
    pub max: usize,
}

impl Hub {
    /// Creates a hub that logs the messages that `filter` selects. Without a filter, the hub logs all messages if the
    /// logger's level permits.
    pub fn new(
        logger: Logger,
        filter: Option<Arc<dyn MessageFilter>>,
        limits: HubLimits,
    ) -> Arc<Self> {
        let attention = filter.as_ref().map_or_else(Arc::default, |filter| filter.attention());
        Arc::new(Self {
            logger,
            filter,
            filter_epoch: attention,
            limits,
            rate: LogLineLimiter::default(),
            message_log: OnceLock::new(),
            recorders: Mutex::default(),
            entries_each: AtomicUsize::new(usize::MAX),
            taps: Mutex::default(),
            taps_opened: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
        })
    }

    /// Opens a tap.
    ///
    /// # Errors
    /// Fails if the maximum number of taps is already open.
    pub fn tap(self: &Arc<Self>, filter: TapFilter) -> Result<Tap, TooManyTaps> {
        let (sender, queue) = mpsc::channel(filter.queue_len.max(1));
        let counts = Arc::<TapCounters>::default();
        let number = self.taps_opened.fetch_add(1, Ordering::Relaxed);
        let mut senders = self.taps.lock();
        if senders.len() >= TAPS_MAX {
            return Err(TooManyTaps { max: TAPS_MAX });
        }
        let taken = senders.iter().fold(0_u16, |taken, tap| taken | tap.bit);
        let bit = 1 << taken.trailing_ones();
        senders.push(MessageTapSubscriber {
            number,
            bit,
            filter,
            queue: sender,
            counts: Arc::clone(&counts),
        });
        drop(senders);
        self.filter_epoch.changed();
        Ok(Tap { number, queue, counts, hub: Arc::clone(self) })
    }

    /// Returns the flight recorder of the actor at `path`, and creates it if it does not exist yet.
    pub fn recorder(self: &Arc<Self>, path: &str, clock: &Arc<dyn Clock>) -> Arc<Recorder> {
        let mut recorders = self.recorders.lock();
        if let Some(known) = recorders.get(path).and_then(Weak::upgrade) {
            return known;
        }
        let recorder =
            Recorder::new(path, Arc::clone(clock), Arc::clone(self), self.limits.entries_max);
        recorders.insert(Arc::clone(recorder.path_text()), Arc::downgrade(&recorder));
        let each = (TOTAL_ENTRIES_MAX / recorders.len()).max(ENTRIES_EACH_MIN);
        self.entries_each.store(each, Ordering::Relaxed);
        recorder
    }

    /// Unregisters a recorder that is being dropped, unless a new recorder has already replaced it at the same path.
    pub(super) fn forget(&self, gone: &Recorder) {
        let mut recorders = self.recorders.lock();
        let path = gone.path_text();
        if recorders.get(path).is_some_and(|known| std::ptr::eq(known.as_ptr(), gone)) {
            recorders.remove(path);
        }
    }

    /// Returns how many messages each recorder may keep. The limit falls as recorders are added, to bound their memory.
    pub(super) fn entries_per_recorder(&self) -> usize {
        self.entries_each.load(Ordering::Relaxed)
    }

    /// Returns all flight recorders that are in use, sorted by the path of their actor.
    pub fn recorders(&self) -> Vec<Arc<Recorder>> {
        let recorders = self.recorders.lock();
        recorders.values().filter_map(Weak::upgrade).collect()
    }

    /// Returns the flight recorders of the actor at `path` and of its descendants in the supervision tree.
    pub fn recorders_within(&self, path: &str) -> Vec<Arc<Recorder>> {
        let recorders = self.recorders.lock();
        let from = recorders.range::<str, _>((Bound::Included(path), Bound::Unbounded));
        let like = from.take_while(|(known, _)| known.starts_with(path));
        let within =
            like.filter(|(known, _)| matches!(known.as_bytes().get(path.len()), None | Some(b'/')));
        within.filter_map(|(_, recorder)| recorder.upgrade()).collect()
    }

    /// Returns the number of open taps.
    pub fn taps(&self) -> usize {
        self.taps.lock().len()
    }

    /// Returns the total number of messages that were dropped because a tap's queue was full.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    pub(super) fn advance_epoch(&self) {
        self.filter_epoch.changed();
    }

    pub(super) fn epoch(&self) -> u64 {
        self.filter_epoch.epoch()
    }

    /// Returns which outputs (taps and the log) want the messages named `message` of the actor at `path`.
    pub(super) fn interest(&self, path: &str, message: &str) -> MessageSubscriberMask {
        let log = match &self.filter {
            Some(filter) => filter.wants(path, message),
            None => self.logger.is_trace_enabled(),
        };
        let senders = self.taps.lock();
        let wanting = senders.iter().filter(|tap| tap.filter.wants(path, message));
        MessageSubscriberMask { log, taps: wanting.fold(0, |taps, tap| taps | tap.bit) }
    }

    /// Applies each tap's sampling rate to a message. Returns the taps that still want the message, and whether its
    /// `Debug` output must be rendered. Taps with a `slower_than` filter are sampled later, once the handler's duration
    /// is known, and never require the `Debug` output.
    pub(super) fn apply_sampling(
        &self,
        interest: MessageSubscriberMask,
    ) -> (MessageSubscriberMask, bool) {
        let mut taps = 0;
        let mut is_shown = interest.log;
        if interest.taps != 0 {
            for tap in self.taps.lock().iter().filter(|tap| tap.bit & interest.taps != 0) {
                if !tap.filter.slower_than.is_zero() {
                    taps |= tap.bit;
                } else if tap.samples() {
                    taps |= tap.bit;
                    is_shown = true;
                }
            }
        }
        (MessageSubscriberMask { taps, ..interest }, is_shown)
    }

    /// Applies the log's rate limit. Returns `interest` with its `log` flag cleared if the limit has been reached.
    pub(super) fn admit(
        &self,
        interest: MessageSubscriberMask,
        now_ns: u64,
    ) -> MessageSubscriberMask {
        if !interest.log {
            return interest;
        }
        let (is_admitted, unreported) = self.rate.admit(self.limits.lines_per_second_max, now_ns);
        self.warn_of_unlogged(unreported);
        MessageSubscriberMask { log: is_admitted, ..interest }
    }

    fn warn_of_unlogged(&self, unreported: u64) {
        if unreported > 0 {
            warn!(self.logger, "messages were not logged: there were too many";
                "messages" => unreported, "per_second_max" => self.limits.lines_per_second_max);
        }
    }

    /// Warns of any messages that the log's rate limit has suppressed since the last warning. The next logged message
    /// normally triggers that warning, but none may follow a burst, so code that reads the hub's counters calls this
    /// too.
    pub fn tell_of_unlogged(&self) {
        self.warn_of_unlogged(self.rate.take_unreported());
    }

    /// Returns the total number of messages that the log's rate limit has suppressed.
    pub fn unlogged(&self) -> u64 {
        self.rate.refused.load(Ordering::Relaxed)
    }

    /// Passes a message to the log and to the taps in `interest`. Call [`Hub::apply_sampling`] first.
    pub(super) fn publish(&self, interest: MessageSubscriberMask, seen: TappedMessage) {
        match (interest.log, interest.taps) {
            (true, 0) => return self.log(seen),
            (false, 0) => return,
            (true, _) => self.log(seen.clone()),
            (false, _) => {}
        }
        let took = Duration::from_nanos(seen.entry.took_ns());
        let seen = Arc::new(seen);
        for tap in self.taps.lock().iter().filter(|tap| tap.bit & interest.taps != 0) {
            // Check the filter again, because the tap may have been closed and its bit in `interest` given to a new
            // tap.
            if !tap.filter.wants(&seen.path, seen.entry.message) || took < tap.filter.slower_than {
                continue;
            }
            if !tap.filter.slower_than.is_zero() && !tap.samples() {
                continue;
            }
            if tap.queue.try_send(Arc::clone(&seen)).is_err() {
                tap.counts.dropped.fetch_add(1, Ordering::Relaxed);
                self.dropped.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    fn log(&self, seen: TappedMessage) {
        let started =
            self.message_log.get_or_init(|| ActorMessageLogger::start(self.logger.clone()));
        if !started.as_ref().is_ok_and(|message_log| message_log.try_enqueue(seen)) {
            self.rate.refuse();
        }
    }
}

impl fmt::Debug for Hub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hub({} taps)", self.taps())
    }
}

/// The set of outputs (the log and individual taps) that want one type of message from one actor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct MessageSubscriberMask {
    pub(super) log: bool,
    /// A bit mask of the taps that want the messages.
    pub(super) taps: u16,
}

impl MessageSubscriberMask {
    pub(super) fn any(self) -> bool {
        self.log || self.taps != 0
    }
}
