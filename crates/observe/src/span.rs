//! Tracing spans for sampled requests. The code that does the work creates each span as plain data, and passes it to an
//! exporter. For a request that is not sampled, tracing costs only one branch.

use super::metrics::{Metrics, Outcome, ProtocolMetrics};
use super::{Call, TraceContext};
use duramen_model::{Chance, Clock, ManualClock};
use std::borrow::Cow;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The role of a span in a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpanKind {
    /// The span covers the client's side of a call.
    Client,
    /// The span covers the server's side of a call.
    Server,
    /// Work within a node.
    Internal,
}

impl SpanKind {
    /// Returns the kind's name in telemetry debug files.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Server => "server",
            Self::Internal => "internal",
        }
    }
}

/// The value of a trace span's attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Attribute {
    /// A text value, which never contains user data.
    Text(Cow<'static, str>),
    /// A number.
    Number(i64),
}

impl From<&'static str> for Attribute {
    fn from(text: &'static str) -> Self {
        Self::Text(text.into())
    }
}

impl From<u64> for Attribute {
    fn from(number: u64) -> Self {
        Self::Number(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

/// The smallest shift of the wall clock against the monotonic clock that is treated as a real clock adjustment. Smaller
/// shifts are ignored as measurement noise.
const EPOCH_SLACK_NS: u64 = 50_000_000;

/// A span that has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpanRecord {
    /// The name of the traced operation.
    pub name: &'static str,
    /// Whether the span covers the client's side of a call, the server's side, or internal work.
    pub kind: SpanKind,
    /// The id of the trace that the span belongs to.
    pub trace_id: u128,
    /// The span's id.
    pub span_id: u64,
    /// The id of the parent span, or 0 if there is none.
    pub parent_id: u64,
    /// The start time, in nanoseconds since 1970 UTC.
    pub start_ns: u64,
    /// The end time, in nanoseconds since 1970 UTC.
    pub end_ns: u64,
    /// The span's attributes.
    pub attributes: Vec<(&'static str, Attribute)>,
    /// The error message, if the traced operation failed.
    pub error: Option<Cow<'static, str>>,
}

/// An exporter of spans. It is called on the thread that does the traced work, so it must neither block nor fail.
pub trait SpanSink: Send + Sync + 'static {
    /// Accepts a span for export. If the exporter cannot accept the span, it counts the span as dropped.
    fn submit(&self, span: SpanRecord);
}

/// The timing and tracing state of a request that a front end is handling.
#[derive(Debug, Clone, Copy)]
pub struct Begun {
    /// The context that is stamped on all messages for this request. If the request is sampled, the context contains
    /// the request's own span.
    pub call: Call,
    /// The index of the request's method in its protocol's list of methods.
    method: usize,
    /// The id of the caller's span, or 0 if there is none.
    parent_id: u64,
    at: Duration,
}

/// Decides which requests are sampled, and makes their spans.
pub struct Tracer {
    sink: Option<Arc<dyn SpanSink>>,
    /// The sampling threshold. A request without a trace context is sampled if the lower half of its new trace id does
    /// not exceed this value.
    threshold: Option<u64>,
    ids: AtomicU64,
    clock: Arc<dyn Clock>,
    /// The offset that converts monotonic time to nanoseconds since 1970 UTC. It is updated when the wall clock is
    /// adjusted.
    epoch_ns: AtomicU64,
}

impl Tracer {
    /// Creates a tracer that records nothing, but still reads times from `clock`.
    pub fn off(clock: Arc<dyn Clock>) -> Self {
        let epoch_ns = AtomicU64::new(epoch_ns(&*clock));
        Self { sink: None, threshold: None, ids: AtomicU64::new(0), clock, epoch_ns }
    }

    /// Creates a tracer that samples the fraction `ratio` (0 to 1) of the requests that have no trace context. `seed`
    /// keeps the tracer's ids distinct from those of other processes.
    pub fn new(sink: Arc<dyn SpanSink>, ratio: f64, seed: u64, clock: Arc<dyn Clock>) -> Self {
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a share")]
        let threshold = (ratio > 0.0).then_some((ratio.min(1.0) * u64::MAX as f64) as u64);
        let epoch_ns = AtomicU64::new(epoch_ns(&*clock));
        Self { sink: Some(sink), threshold, ids: AtomicU64::new(seed), clock, epoch_ns }
    }

    /// Returns whether the tracer has a sink, and can therefore record spans.
    pub fn is_on(&self) -> bool {
        self.sink.is_some()
    }

    /// Returns the current time on the tracer's monotonic clock.
    pub fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    /// Returns a new span id, which is never 0.
    pub fn new_id(&self) -> u64 {
        // Scramble a counter with the random number generator, so that the ids are distinct and well distributed.
        let seed = self.ids.fetch_add(Chance::STEP, Ordering::Relaxed);
        Chance::new(seed).next_u64().max(1)
    }

    /// Returns the context of a new child span of `incoming`, or of the root span of a new trace, together with the
    /// parent span's id. Returns `None` if the span is not sampled.
    fn new_context(&self, incoming: Option<TraceContext>) -> Option<(TraceContext, u64)> {
        self.sink.as_ref()?;
        let (trace_id, parent_id) = match incoming {
            Some(TraceContext { trace_id, span_id, sampled }) => {
                sampled.then_some((trace_id, span_id))?
            }
            None => {
                let threshold = self.threshold?;
                let low = self.new_id();
                (low <= threshold).then_some(())?;
                ((u128::from(self.new_id()) << 64) | u128::from(low), 0)
            }
        };
        Some((TraceContext { trace_id, span_id: self.new_id(), sampled: true }, parent_id))
    }

    /// Starts tracing a request. `incoming` is the trace context that the client sent, if any.
    pub fn begin(&self, method: usize, incoming: Option<TraceContext>) -> Begun {
        let context = self.new_context(incoming);
        let (trace, parent_id) = context.unzip();
        let parent_id = parent_id.unwrap_or(0);
        Begun { call: Call::begin(trace), method, parent_id, at: self.now() }
    }

    /// Returns the context for a new child span of `above`. The caller records the span later.
    #[must_use]
    pub fn below(&self, above: TraceContext) -> TraceContext {
        TraceContext { span_id: self.new_id(), ..above }
    }

    /// Records a span of work within the node. `place` is the span's own context.
    pub fn internal(
        &self,
        name: &'static str,
        place: TraceContext,
        parent_id: u64,
        (from, to): (Duration, Duration),
        attributes: Vec<(&'static str, Attribute)>,
        error: Option<Cow<'static, str>>,
    ) {
        self.submit(name, SpanKind::Internal, place, parent_id, from..to, attributes, error);
    }

    /// Records a client span that covers a whole CLI command, including all its requests to nodes.
    pub fn client(
        &self,
        name: &'static str,
        place: TraceContext,
        from: Duration,
        attributes: Vec<(&'static str, Attribute)>,
        error: Option<Cow<'static, str>>,
    ) {
        let span = from..self.now();
        self.submit(name, SpanKind::Client, place, 0, span, attributes, error);
    }

    /// Returns the context for the root span of a new trace, or `None` if the trace is not sampled.
    pub fn root(&self) -> Option<TraceContext> {
        self.new_context(None).map(|(context, _)| context)
    }

    #[allow(clippy::too_many_arguments, reason = "each is a field of the record")]
    fn submit(
        &self,
        name: &'static str,
        kind: SpanKind,
        TraceContext { trace_id, span_id, .. }: TraceContext,
        parent_id: u64,
        time: Range<Duration>,
        attributes: Vec<(&'static str, Attribute)>,
        error: Option<Cow<'static, str>>,
    ) {
        let Some(sink) = &self.sink else { return };
        let epoch_ns = self.epoch_ns();
        let wall = |at: Duration| epoch_ns.saturating_add(nanos(at));
        let start_ns = wall(time.start);
        let end_ns = wall(time.end);
        sink.submit(SpanRecord {
            name,
            kind,
            trace_id,
            span_id,
            parent_id,
            start_ns,
            end_ns,
            attributes,
            error,
        });
    }
}

impl Tracer {
    /// Returns the offset that converts monotonic time to wall-clock time, and updates it if the wall clock was
    /// adjusted. Small differences are ignored, because they come from the clock's resolution and would misalign the
    /// spans of a trace.
    fn epoch_ns(&self) -> u64 {
        let known = self.epoch_ns.load(Ordering::Relaxed);
        let fresh = epoch_ns(&*self.clock);
        if fresh.abs_diff(known) < EPOCH_SLACK_NS {
            return known;
        }
        self.epoch_ns.store(fresh, Ordering::Relaxed);
        fresh
    }
}

impl fmt::Debug for Tracer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tracer({})", if self.is_on() { "on" } else { "off" })
    }
}

/// The metrics and the tracer that instrumented components share. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Instruments {
    /// The node's metrics.
    pub metrics: Arc<Metrics>,
    /// The node's tracer.
    pub tracer: Arc<Tracer>,
}

impl Default for Instruments {
    /// Returns instruments whose metrics are not exposed and which trace nothing. Their clock does not advance.
    fn default() -> Self {
        let tracer = Tracer::off(Arc::new(ManualClock::default()));
        Self { metrics: Arc::default(), tracer: Arc::new(tracer) }
    }
}

impl Instruments {
    /// Starts measuring and tracing a request. `incoming` is the trace context that the client sent, if any.
    pub fn begin(&self, method: usize, incoming: Option<TraceContext>) -> Begun {
        self.tracer.begin(method, incoming)
    }

    /// Counts a completed request and records its span, if it is sampled. `error_text` builds the error text if the request
    /// failed.
    pub fn finish(
        &self,
        metrics: &ProtocolMetrics,
        begun: &Begun,
        outcome: Outcome,
        error_text: impl FnOnce() -> String,
    ) {
        let Begun { call, method, parent_id, at } = *begun;
        let now = self.tracer.now();
        metrics.requests(method, outcome).one();
        metrics.request_duration(method).observe_for(now.saturating_sub(at));
        let Some(place) = call.trace else { return };
        let (_, name) = metrics.protocol.methods[method];
        let attributes = vec![
            ("rpc.system", metrics.protocol.name.into()),
            ("rpc.method", name.into()),
            ("duramen.request", call.request.into()),
            ("duramen.outcome", outcome.name().into()),
        ];
        let error = (outcome != Outcome::Ok).then(|| Cow::Owned(error_text()));
        self.tracer.submit(name, SpanKind::Server, place, parent_id, at..now, attributes, error);
    }
}

/// Measures the offset that converts the clock's monotonic time to nanoseconds since 1970 UTC.
fn epoch_ns(clock: &dyn Clock) -> u64 {
    let wall_ms = u64::try_from(clock.wall().0).unwrap_or(0);
    (wall_ms * 1_000_000).saturating_sub(nanos(clock.monotonic()))
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Protocol;
    use parking_lot::Mutex;

    static MAIL: Protocol = Protocol { name: "mail", methods: &[("send", "SEND"), ("get", "GET")] };
    const SEND: usize = 0;

    #[derive(Default)]
    struct RecordedSpans(Mutex<Vec<SpanRecord>>);

    impl SpanSink for RecordedSpans {
        fn submit(&self, span: SpanRecord) {
            self.0.lock().push(span);
        }
    }

    fn traced(ratio: f64) -> (Instruments, Arc<RecordedSpans>) {
        let kept = Arc::<RecordedSpans>::default();
        let clock = Arc::new(ManualClock::default());
        let tracer = Tracer::new(Arc::clone(&kept) as _, ratio, 7, clock);
        (Instruments { tracer: Arc::new(tracer), ..Instruments::default() }, kept)
    }

    fn incoming(sampled: bool) -> Option<TraceContext> {
        Some(TraceContext { trace_id: 5, span_id: 6, sampled })
    }

    /// A clock whose wall time can be adjusted.
    #[derive(Debug, Default)]
    struct AdjustableClock {
        ticking: ManualClock,
        by_ms: std::sync::atomic::AtomicI64,
    }

    impl Clock for AdjustableClock {
        fn monotonic(&self) -> Duration {
            self.ticking.monotonic()
        }

        fn wall(&self) -> duramen_model::Timestamp {
            duramen_model::Timestamp(self.ticking.wall().0 + self.by_ms.load(Ordering::SeqCst))
        }
    }

    #[test]
    fn a_span_has_the_wall_time_that_holds_when_it_is_recorded() {
        let kept = Arc::<RecordedSpans>::default();
        let clock = Arc::<AdjustableClock>::default();
        let tracer = Tracer::new(Arc::clone(&kept) as _, 1.0, 7, Arc::clone(&clock) as _);
        let instruments = Instruments { tracer: Arc::new(tracer), ..Instruments::default() };
        clock.by_ms.store(5_000, Ordering::SeqCst);
        let mail = instruments.metrics.protocol(&MAIL);
        let begun = instruments.begin(SEND, None);
        clock.ticking.advance(Duration::from_millis(20));
        instruments.finish(&mail, &begun, Outcome::Ok, String::new);
        let span = kept.0.lock()[0].clone();
        assert_eq!((span.start_ns, span.end_ns), (5_000_000_000, 5_020_000_000));
    }

    #[test]
    fn the_callers_choice_is_kept_whatever_the_ratio() {
        for ratio in [0.0, 1.0] {
            let (instruments, kept) = traced(ratio);
            let mail = instruments.metrics.protocol(&MAIL);
            let refused = instruments.begin(SEND, incoming(false));
            instruments.finish(&mail, &refused, Outcome::Ok, String::new);
            assert!(refused.call.trace.is_none() && kept.0.lock().is_empty());
            let wanted = instruments.begin(SEND, incoming(true));
            instruments.finish(&mail, &wanted, Outcome::Ok, String::new);
            let kept = kept.0.lock();
            let [span] = &kept[..] else { panic!("one span, not {kept:?}") };
            assert_eq!((span.trace_id, span.parent_id, span.kind), (5, 6, SpanKind::Server));
            assert_eq!(wanted.call.trace.map(|place| place.span_id), Some(span.span_id));
        }
    }

    #[test]
    fn without_a_context_about_the_wanted_share_is_sampled() {
        let (instruments, _) = traced(0.25);
        let sampled =
            (0..4000).filter(|_| instruments.begin(SEND, None).call.trace.is_some()).count();
        assert!((800..1200).contains(&sampled), "{sampled} of 4000");
        assert_eq!(traced(0.0).0.begin(SEND, None).call.trace, None);
        assert!(traced(1.0).0.begin(SEND, None).call.trace.is_some());
    }

    #[test]
    fn every_request_has_a_number_and_is_counted_also_when_nothing_is_traced() {
        let instruments = Instruments::default();
        let mail = instruments.metrics.protocol(&MAIL);
        let first = instruments.begin(SEND, incoming(true));
        let second = instruments.begin(SEND, None);
        assert!(0 < first.call.request && first.call.request < second.call.request);
        assert_eq!(first.call.trace, None, "nobody would record it");
        instruments.finish(&mail, &first, Outcome::Invalid, || unreachable!("nobody asks why"));
        assert_eq!(mail.requests(SEND, Outcome::Invalid).get(), 1);
    }
}
