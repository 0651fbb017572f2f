//! Creates the metrics and the tracer that all components of a node share, and an exporter if one is configured.

use duramen_model::Clock;
use duramen_observe::{Instruments, Tracer};
use duramen_ops::data_dir::DataDir;
use duramen_ops::settings::Settings;
use duramen_ops::telemetry::{TelemetryError, TelemetryExporterHandle, TelemetryOptions};
use slog::{Logger, o};
use std::sync::Arc;

/// Creates the instruments. If nothing is exported, no exporter thread or queue is created.
pub(crate) fn make(
    settings: &Settings,
    data_dir: &DataDir,
    clock: &Arc<dyn Clock>,
    logger: &Logger,
) -> Result<(Instruments, Option<TelemetryExporterHandle>), TelemetryError> {
    let wanted = &settings.telemetry;
    let options = TelemetryOptions {
        otlp_endpoint: wanted.otlp_endpoint.as_ref().map(|url| url.as_str().to_owned()),
        debug_dir: wanted.debug_dir.clone(),
        metrics_interval: wanted.metrics_interval,
        instance: data_dir.node_id().to_owned(),
    };
    let metrics = Arc::default();
    let clock = Arc::clone(clock);
    if !options.is_wanted() {
        return Ok((Instruments { metrics, tracer: Arc::new(Tracer::off(clock)) }, None));
    }
    let exporter_logger = logger.new(o!("actor" => "node/telemetry"));
    let telemetry = TelemetryExporterHandle::start(
        &options,
        Arc::clone(&metrics),
        Arc::clone(&clock),
        exporter_logger,
    )?;
    let seed = uuid::Uuid::new_v4().as_u64_pair().0;
    let tracer = Tracer::new(telemetry.sink(), wanted.traces_ratio, seed, clock);
    Ok((Instruments { metrics, tracer: Arc::new(tracer) }, Some(telemetry)))
}
