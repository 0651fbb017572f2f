//! The trace spans of a sampled proposal within this actor: `queue` until it becomes part of an entry, `append` until
//! its entry is in the log, and `commit` until it is acknowledged.

use super::proposals::InFlightEntry;
use duramen_model::Offset;
use duramen_observe::{TraceContext, Tracer, current};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of traced requests that get a trace span for the same flush of the log.
const TRACES_PER_FLUSH_MAX: usize = 16;

/// The `queue` trace span, which covers the time that a sampled proposal waits to be batched into a Raft entry.
#[derive(Debug, Clone, Copy)]
pub struct QueuedProposalSpan {
    /// The front end's span.
    request: TraceContext,
    since: Duration,
}

/// The `append` trace span, which covers the time that a sampled proposal's Raft entry takes to reach the log.
#[derive(Debug, Clone, Copy)]
pub struct AppendTraceSpan {
    request: TraceContext,
    /// The span of the append, which is the parent of the flush's span.
    append: TraceContext,
    since: Duration,
}

#[derive(Debug)]
pub struct ProposalTracer {
    tracer: Arc<Tracer>,
    /// The time at which the entries now being committed were reported as written.
    persisted_at: Duration,
}

impl ProposalTracer {
    pub fn new(tracer: Arc<Tracer>) -> Self {
        Self { tracer, persisted_at: Duration::ZERO }
    }

    /// Starts the `queue` span of the current message, if it is sampled.
    pub fn queued(&self) -> Option<QueuedProposalSpan> {
        let request = current().call.trace?;
        Some(QueuedProposalSpan { request, since: self.tracer.now() })
    }

    /// Ends a proposal's `queue` span and starts its `append` span, once the proposal is batched into a Raft entry.
    pub fn gathered(
        &self,
        QueuedProposalSpan { request, since }: QueuedProposalSpan,
    ) -> AppendTraceSpan {
        let now = self.tracer.now();
        let place = self.tracer.below(request);
        self.tracer.internal("queue", place, request.span_id, (since, now), Vec::new(), None);
        AppendTraceSpan { request, append: self.tracer.below(request), since: now }
    }

    /// Records the time at which the log reported entries as written, which is when their `append` spans end.
    pub fn persisted(&mut self) {
        if self.tracer.is_on() {
            self.persisted_at = self.tracer.now();
        }
    }

    /// Records that the proposal is committed and is being acknowledged.
    pub fn committed(&self, appending: AppendTraceSpan, base: Offset, records: u32) {
        let AppendTraceSpan { request, append, since } = appending;
        let now = self.tracer.now();
        let persisted_at = self.persisted_at.clamp(since, now);
        let attributes = vec![("duramen.records", u64::from(records).into())];
        let span = (since, persisted_at);
        self.tracer.internal("append", append, request.span_id, span, attributes, None);
        let attributes = vec![("duramen.entry_base_offset", base.0.into())];
        let place = self.tracer.below(request);
        let span = (persisted_at, now);
        self.tracer.internal("commit", place, request.span_id, span, attributes, None);
    }

    /// Records that the proposal has failed.
    pub fn record_failure(&self, appending: AppendTraceSpan, reason: &str) {
        let AppendTraceSpan { request, append, since } = appending;
        let span = (since, self.tracer.now());
        let error = Some(reason.to_owned().into());
        self.tracer.internal("append", append, request.span_id, span, Vec::new(), error);
    }
}

/// Returns the `append` spans of the sampled proposals in `entries`. They become the parents of the spans that trace
/// the disk flush of these entries.
pub fn parent_spans<'a>(entries: impl IntoIterator<Item = &'a InFlightEntry>) -> Vec<TraceContext> {
    let requesters = entries.into_iter().flat_map(|entry| &entry.requesters);
    let traced =
        requesters.filter_map(|requester| requester.span.map(|appending| appending.append));
    traced.take(TRACES_PER_FLUSH_MAX).collect()
}
