//! Measures a log flush. It updates the flush metrics, and adds a span to the trace of each request in the flush.

use super::background::STALL_THRESHOLD;
use super::plan::LogPlan;
use crate::raft::AppendResult;
use duramen_log::{Entry, LogError};
use duramen_model::{Durability, with_causes};
use duramen_observe::TraceContext;
use std::time::Duration;

pub(super) struct FlushMeasurement {
    pub started_at: Duration,
    /// The time at which the append was queued, before any wait behind other jobs of the same log.
    queued_at: Duration,
    records: u64,
    bytes: u64,
    traces: Vec<TraceContext>,
}

impl FlushMeasurement {
    pub fn begin(
        started_at: Duration,
        entries: &[Entry],
        traces: Vec<TraceContext>,
        queued_at: Duration,
    ) -> Self {
        let records = entries.iter().map(|entry| entry.payload.records()).sum();
        let bytes = super::bytes_of(entries);
        Self { started_at, queued_at, records, bytes, traces }
    }

    pub fn has_records(&self) -> bool {
        self.records > 0
    }

    /// Ends the measurement. Call this after the write and any disk sync have completed. A write without records, such
    /// as a vote or the first entry of a term, does not count as a flush.
    pub fn end(
        self,
        plan: &LogPlan,
        durability: Durability,
        outcome: &Result<AppendResult, LogError>,
    ) {
        let Self { started_at: since, queued_at, records, bytes, traces } = self;
        let metrics = &plan.metrics;
        let now = plan.clock.monotonic();
        match outcome {
            Ok(_) if records == 0 => {}
            Ok(_) => {
                metrics.flushes().duration.observe_for(now.saturating_sub(since));
                metrics.flushes().bytes.observe(bytes);
                metrics.flushes().records.observe(records);
                metrics.appended_records.add(records);
                if now > queued_at + STALL_THRESHOLD {
                    plan.io_pool.background().record_slow_flush(now - queued_at);
                }
            }
            Err(_) => metrics.flush_failures.one(),
        }
        for append in traces {
            let attributes = vec![
                ("duramen.bytes", bytes.into()),
                ("duramen.records", records.into()),
                ("duramen.durability", durability.name().into()),
            ];
            let error = outcome.as_ref().err().map(|error| with_causes(error).into());
            let tracer = &plan.instruments.tracer;
            let place = tracer.below(append);
            tracer.internal("flush", place, append.span_id, (since, now), attributes, error);
        }
    }
}
