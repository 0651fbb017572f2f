//! Traces a client command if the environment names an OpenTelemetry collector. The command's span is the root of the
//! spans that nodes record for its requests.

use crate::Failure;
use duramen_model::Clock;
use duramen_observe::metrics::Metrics;
use duramen_observe::{Attribute, TraceContext, Tracer};
use duramen_ops::telemetry::{TelemetryExporterHandle, TelemetryOptions};
use slog::{Logger, o};
use std::sync::Arc;
use std::time::Duration;

/// OpenTelemetry's variable for the address of a collector.
const ENDPOINT_VARIABLE: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
/// The maximum time that an exiting command waits for its span to be exported to the collector.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct CommandTraceSpan {
    telemetry: TelemetryExporterHandle,
    endpoint: String,
    metrics: Arc<Metrics>,
    tracer: Tracer,
    context: TraceContext,
    started_at: Duration,
}

impl CommandTraceSpan {
    /// Starts a span. Returns `None` if there is no usable collector.
    pub fn begin(clock: &Arc<dyn Clock>) -> Option<Self> {
        let endpoint = std::env::var(ENDPOINT_VARIABLE).ok().filter(|text| !text.is_empty())?;
        let options = TelemetryOptions {
            otlp_endpoint: Some(endpoint.clone()),
            debug_dir: None,
            metrics_interval: Duration::from_secs(3600),
            instance: "cli".into(),
        };
        let logger = Logger::root(slog::Discard, o!());
        let metrics = Arc::<Metrics>::default();
        let started = TelemetryExporterHandle::start(
            &options,
            Arc::clone(&metrics),
            Arc::clone(clock),
            logger,
        );
        let telemetry = match started {
            Ok(telemetry) => telemetry,
            Err(error) => {
                eprintln!("warning: nothing is traced: {error}");
                return None;
            }
        };
        let tracer = Tracer::new(telemetry.sink(), 1.0, seed(), Arc::clone(clock));
        let context = tracer.root()?;
        let since = tracer.now();
        Some(Self { telemetry, endpoint, metrics, tracer, context, started_at: since })
    }

    /// Returns the `traceparent` to send with requests.
    pub fn traceparent(&self) -> String {
        self.context.to_string()
    }

    /// Ends the span, and waits a moment for it to be exported.
    pub async fn end(
        self,
        name: &'static str,
        attributes: Vec<(&'static str, Attribute)>,
        failure: Option<&Failure>,
    ) {
        let error = failure.map(|failure| failure.error.clone().into());
        self.tracer.client(name, self.context, self.started_at, attributes, error);
        self.telemetry.shutdown(EXPORT_TIMEOUT).await;
        if self.metrics.spans_exported.get() == 0 {
            eprintln!(
                "warning: the trace was not exported: {ENDPOINT_VARIABLE} is {}, where no \
                 collector accepts OTLP over gRPC (without TLS)",
                self.endpoint
            );
        }
    }
}

fn seed() -> u64 {
    uuid::Uuid::new_v4().as_u64_pair().0
}
