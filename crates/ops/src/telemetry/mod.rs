//! Exports spans and metrics to an OpenTelemetry collector (OTLP over gRPC), or to files for inspecting them without a
//! collector. Start reading at `TelemetryExporterHandle::start`.
//!
//! A single thread does all exports, and is started only if a destination is configured. Spans reach it through a
//! bounded queue. A span is dropped and counted if the queue is full, or if no destination accepts it.

mod files;
mod otlp;
pub mod process;

/// The messages and services of OTLP.
pub use opentelemetry_proto::tonic as pb;

#[cfg(test)]
mod tests;

use duramen_model::Clock;
use duramen_observe::metrics::{Metrics, MetricsSource};
use duramen_observe::{SpanRecord, SpanSink};
use files::TelemetryFiles;
use otlp::OtlpClient;
use slog::{Logger, debug, warn};
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, timeout};

/// The maximum number of spans queued for the exporter.
const QUEUE_MAX: usize = 4096;
/// The maximum number of spans in one export.
const BATCH_MAX: usize = 512;
/// The maximum time that a span waits for its batch to fill.
const BATCH_WAIT: Duration = Duration::from_millis(200);
/// The timeout of one export.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The options for exporting metrics and traces: where they are sent, and the name that identifies this process.
#[derive(Debug, Clone)]
pub struct TelemetryOptions {
    /// The address of an OTLP collector, as `http://host:port`.
    pub otlp_endpoint: Option<String>,
    /// A directory in which metrics and traces are written to files for debugging. It is created if necessary.
    pub debug_dir: Option<PathBuf>,
    /// Time between two exports of all metrics.
    pub metrics_interval: Duration,
    /// The value of the OpenTelemetry resource attribute `service.instance.id`.
    pub instance: String,
}

impl TelemetryOptions {
    /// Returns whether any export destination is configured.
    pub fn is_wanted(&self) -> bool {
        self.otlp_endpoint.is_some() || self.debug_dir.is_some()
    }
}

/// An error in starting telemetry.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The debug files cannot be created.
    #[error(
        "cannot write metrics and traces in {directory}: choose another telemetry.debug_dir, or \
         \"none\""
    )]
    DebugDir {
        directory: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// The exporter thread cannot be started.
    #[error("cannot start a thread for telemetry")]
    Thread {
        /// The system's error.
        source: std::io::Error,
    },
}

/// A handle to the thread that exports metrics and traces. Dropping the handle stops the thread without waiting.
pub struct TelemetryExporterHandle {
    spans: Arc<SpanQueue>,
    metrics_source: Arc<OnceLock<Arc<dyn MetricsSource>>>,
    stop: watch::Sender<bool>,
    done: watch::Receiver<bool>,
}

impl TelemetryExporterHandle {
    /// Starts the exporter thread.
    ///
    /// # Errors
    /// Returns a [`TelemetryError`] if the debug files or the thread cannot be created. An unreachable collector is not
    /// an error, because it may start later.
    pub fn start(
        options: &TelemetryOptions,
        counts: Arc<Metrics>,
        clock: Arc<dyn Clock>,
        logger: Logger,
    ) -> Result<Self, TelemetryError> {
        let files = match &options.debug_dir {
            None => None,
            Some(directory) => Some(TelemetryFiles::create(directory).map_err(|source| {
                TelemetryError::DebugDir { directory: directory.clone(), source }
            })?),
        };
        let collector = options.otlp_endpoint.as_ref().map(|endpoint| {
            OtlpClient::new(endpoint, &options.instance, clock.wall().0.unsigned_abs() * 1_000_000)
        });
        let (spans, queue) = mpsc::channel(QUEUE_MAX);
        let (stop, stopping) = watch::channel(false);
        let (finished, done) = watch::channel(false);
        let metrics_source = Arc::<OnceLock<Arc<dyn MetricsSource>>>::default();
        let exporter = TelemetryExporter {
            queue,
            files,
            collector,
            counts: Arc::clone(&counts),
            metrics_source: Arc::clone(&metrics_source),
            clock,
            logger,
        };
        let interval = options.metrics_interval;
        let body = move || {
            exporter.run(interval, stopping);
            finished.send_replace(true);
        };
        let thread = std::thread::Builder::new().name("duramen-telemetry".into());
        thread.spawn(body).map_err(|source| TelemetryError::Thread { source })?;
        Ok(Self { spans: Arc::new(SpanQueue { spans, counts }), metrics_source, stop, done })
    }

    /// Returns the sink that queues spans for export. It does not keep the exporter alive.
    pub fn sink(&self) -> Arc<dyn SpanSink> {
        Arc::clone(&self.spans) as _
    }

    /// Sets the source of the exported metrics. Calls after the first have no effect.
    pub fn set_metrics_source(&self, metrics_source: Arc<dyn MetricsSource>) {
        self.metrics_source.get_or_init(|| metrics_source);
    }

    /// Exports the queued spans and all metrics one last time, and stops the exporter. Waits up to `wait_max` for that.
    pub async fn shutdown(&self, wait_max: Duration) {
        self.stop.send_replace(true);
        let mut done = self.done.clone();
        // Ignore the result. There is nothing left to do if the exporter thread has died or the timeout has expired.
        let _ = timeout(wait_max, done.wait_for(|done| *done)).await;
    }
}

impl Drop for TelemetryExporterHandle {
    fn drop(&mut self) {
        self.stop.send_replace(true);
    }
}

/// The queue through which spans reach the exporter thread.
struct SpanQueue {
    spans: mpsc::Sender<SpanRecord>,
    counts: Arc<Metrics>,
}

impl SpanSink for SpanQueue {
    fn submit(&self, span: SpanRecord) {
        if self.spans.try_send(span).is_err() {
            self.counts.spans_dropped.one();
        }
    }
}

impl fmt::Debug for TelemetryExporterHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TelemetryExporterHandle")
    }
}

struct TelemetryExporter {
    queue: mpsc::Receiver<SpanRecord>,
    files: Option<TelemetryFiles>,
    collector: Option<OtlpClient>,
    counts: Arc<Metrics>,
    metrics_source: Arc<OnceLock<Arc<dyn MetricsSource>>>,
    clock: Arc<dyn Clock>,
    logger: Logger,
}

impl TelemetryExporter {
    fn run(mut self, interval: Duration, stop: watch::Receiver<bool>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        match runtime {
            Ok(runtime) => runtime.block_on(self.serve(interval, stop)),
            Err(error) => warn!(self.logger, "no telemetry is exported"; "error" => %error),
        }
    }

    async fn serve(&mut self, interval: Duration, mut stop: watch::Receiver<bool>) {
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut batch = Vec::new();
        let mut stop_of_batch = stop.clone();
        loop {
            tokio::select! {
                // An error means that the `TelemetryExporterHandle` was dropped, which also stops the exporter.
                _ = stop.wait_for(|stop| *stop) => break,
                _ = ticks.tick() => self.export_metrics().await,
                received = self.queue.recv_many(&mut batch, BATCH_MAX) => {
                    if received == 0 {
                        break;
                    }
                    // On timeout, the partial batch is exported.
                    let _ = timeout(BATCH_WAIT, self.fill(&mut batch, &mut stop_of_batch)).await;
                    let _counted = self.export_spans(&mut batch).await;
                }
            }
        }
        self.queue.close();
        let mut is_accepted = true;
        while self.queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
            // During shutdown, stop exporting after the first failure.
            if is_accepted {
                is_accepted = self.export_spans(&mut batch).await;
            } else {
                self.counts.spans_dropped.add(batch.len() as u64);
                batch.clear();
            }
        }
        if is_accepted {
            self.export_metrics().await;
        }
    }

    /// Adds waiting spans until the batch is full or the exporter stops.
    async fn fill(&mut self, batch: &mut Vec<SpanRecord>, stop: &mut watch::Receiver<bool>) {
        while batch.len() < BATCH_MAX {
            let room = BATCH_MAX - batch.len();
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return,
                received = self.queue.recv_many(batch, room) => if received == 0 { return },
            }
        }
    }

    /// Exports a batch of spans, and returns whether any destination accepted it.
    async fn export_spans(&mut self, batch: &mut Vec<SpanRecord>) -> bool {
        let spans = std::mem::take(batch);
        let count = spans.len() as u64;
        let mut is_accepted = false;
        if let Some(files) = &mut self.files {
            let written = files.write_spans(&spans);
            is_accepted |= self.record_outcome("debug file", written);
        }
        if let Some(collector) = &mut self.collector {
            let exported = collector.export_spans(spans, EXPORT_TIMEOUT).await;
            is_accepted |= self.record_outcome("collector", exported);
        }
        let counter =
            if is_accepted { &self.counts.spans_exported } else { &self.counts.spans_dropped };
        counter.add(count);
        is_accepted
    }

    async fn export_metrics(&mut self) {
        let Some(metrics_source) = self.metrics_source.get() else { return };
        let snapshot = metrics_source.snapshot();
        let wall_ms = self.clock.wall().0.unsigned_abs();
        if let Some(files) = &mut self.files {
            let written = files.write_metrics(&snapshot, wall_ms);
            self.record_outcome("debug file", written);
        }
        if let Some(collector) = &mut self.collector {
            let exported =
                collector.export_metrics(&snapshot, wall_ms * 1_000_000, EXPORT_TIMEOUT).await;
            self.record_outcome("collector", exported);
        }
    }

    /// Returns whether an export succeeded, and otherwise counts and logs the failure. It logs a warning only when the
    /// failure count is a power of two, so that a long collector outage does not flood the log.
    fn record_outcome<E: fmt::Display>(&self, to: &str, outcome: Result<(), E>) -> bool {
        let Err(error) = outcome else { return true };
        self.counts.export_failures.one();
        let failures = self.counts.export_failures.get();
        if failures.is_power_of_two() {
            warn!(self.logger, "telemetry was not exported"; "to" => to, "failures" => failures,
                "error" => %error);
        } else {
            debug!(self.logger, "telemetry was not exported"; "to" => to, "error" => %error);
        }
        false
    }
}
