//! Exports spans and metrics to a collector, with OTLP over gRPC.

use super::pb::collector::metrics::v1::ExportMetricsServiceRequest;
use super::pb::collector::metrics::v1::metrics_service_client::MetricsServiceClient;
use super::pb::collector::trace::v1::ExportTraceServiceRequest;
use super::pb::collector::trace::v1::trace_service_client::TraceServiceClient;
use super::pb::common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value};
use super::pb::metrics::v1::number_data_point::Value as Number;
use super::pb::metrics::v1::{
    AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric, NumberDataPoint,
    ResourceMetrics, ScopeMetrics, Sum, metric::Data,
};
use super::pb::resource::v1::Resource;
use super::pb::trace::v1::{ResourceSpans, ScopeSpans, Span, Status, span};
use duramen_observe::metrics::catalogue::{Family, Kind};
use duramen_observe::metrics::{Sample, Snapshot, Value};
use duramen_observe::{Attribute, SpanKind, SpanRecord};
use std::time::Duration;
use tokio::time::timeout;

/// The OTLP span status code `STATUS_CODE_ERROR`.
const ERROR: i32 = 2;

/// An error in an export to a collector.
#[derive(Debug, thiserror::Error)]
pub(super) enum OtlpExportError {
    #[error("no connection to {endpoint}: {cause}")]
    Unreachable { endpoint: String, cause: String },
    #[error("{endpoint} refused: {cause}")]
    Refused { endpoint: String, cause: String },
    #[error("{endpoint} did not respond within {after:?}")]
    Timeout { endpoint: String, after: Duration },
}

pub(super) struct OtlpClient {
    endpoint: String,
    resource: Resource,
    /// The start time of the cumulative metrics.
    start_ns: u64,
}

impl OtlpClient {
    pub fn new(endpoint: &str, instance: &str, start_ns: u64) -> Self {
        let attributes = [
            ("service.name", "duramen"),
            ("service.version", env!("CARGO_PKG_VERSION")),
            ("service.instance.id", instance),
        ];
        let attributes = attributes.map(|(name, value)| text(name, value)).to_vec();
        let resource = Resource { attributes, ..Resource::default() };
        Self { endpoint: endpoint.to_owned(), resource, start_ns }
    }

    /// Exports spans.
    pub async fn export_spans(
        &self,
        spans: Vec<SpanRecord>,
        at_most: Duration,
    ) -> Result<(), OtlpExportError> {
        let scope_spans = ScopeSpans {
            scope: Some(scope()),
            spans: spans.into_iter().map(to_span).collect(),
            ..ScopeSpans::default()
        };
        let resource_spans = vec![ResourceSpans {
            resource: Some(self.resource.clone()),
            scope_spans: vec![scope_spans],
            ..ResourceSpans::default()
        }];
        let exporting = async {
            let connected = TraceServiceClient::connect(self.endpoint.clone()).await;
            let mut client = connected.map_err(|error| self.unreachable_error(&error))?;
            let exported = client.export(ExportTraceServiceRequest { resource_spans }).await;
            exported.map(drop).map_err(|status| self.rejection_error(status.message()))
        };
        timeout(at_most, exporting).await.unwrap_or_else(|_| Err(self.timeout_error(at_most)))
    }

    /// Exports all metrics.
    pub async fn export_metrics(
        &self,
        snapshot: &Snapshot,
        now_ns: u64,
        at_most: Duration,
    ) -> Result<(), OtlpExportError> {
        let times = (self.start_ns, now_ns);
        let metrics = snapshot.families().map(|(family, found)| to_metric(family, &found, times));
        let scope_metrics = ScopeMetrics {
            scope: Some(scope()),
            metrics: metrics.collect(),
            ..ScopeMetrics::default()
        };
        let resource_metrics = vec![ResourceMetrics {
            resource: Some(self.resource.clone()),
            scope_metrics: vec![scope_metrics],
            ..ResourceMetrics::default()
        }];
        let exporting = async {
            let connected = MetricsServiceClient::connect(self.endpoint.clone()).await;
            let mut client = connected.map_err(|error| self.unreachable_error(&error))?;
            let exported = client.export(ExportMetricsServiceRequest { resource_metrics }).await;
            exported.map(drop).map_err(|status| self.rejection_error(status.message()))
        };
        timeout(at_most, exporting).await.unwrap_or_else(|_| Err(self.timeout_error(at_most)))
    }

    fn unreachable_error(&self, error: &dyn std::error::Error) -> OtlpExportError {
        let cause = duramen_model::with_causes(error);
        OtlpExportError::Unreachable { endpoint: self.endpoint.clone(), cause }
    }

    fn rejection_error(&self, cause: &str) -> OtlpExportError {
        OtlpExportError::Refused { endpoint: self.endpoint.clone(), cause: cause.to_owned() }
    }

    fn timeout_error(&self, after: Duration) -> OtlpExportError {
        OtlpExportError::Timeout { endpoint: self.endpoint.clone(), after }
    }
}

fn scope() -> InstrumentationScope {
    InstrumentationScope {
        name: "duramen".into(),
        version: env!("CARGO_PKG_VERSION").into(),
        ..InstrumentationScope::default()
    }
}

fn text(name: &str, value: &str) -> KeyValue {
    attribute(name, any_value::Value::StringValue(value.to_owned()))
}

fn attribute(name: &str, value: any_value::Value) -> KeyValue {
    let value = Some(AnyValue { value: Some(value) });
    KeyValue { key: name.to_owned(), value, ..KeyValue::default() }
}

fn to_span(record: SpanRecord) -> Span {
    let SpanRecord { name, kind, trace_id, span_id, parent_id, start_ns, end_ns, .. } = record;
    let kind = match kind {
        SpanKind::Client => span::SpanKind::Client,
        SpanKind::Server => span::SpanKind::Server,
        SpanKind::Internal => span::SpanKind::Internal,
    };
    let attributes = record.attributes.into_iter().map(|(name, value)| match value {
        Attribute::Text(value) => text(name, &value),
        Attribute::Number(value) => attribute(name, any_value::Value::IntValue(value)),
    });
    let parent_span_id = if parent_id == 0 { Vec::new() } else { parent_id.to_be_bytes().to_vec() };
    Span {
        trace_id: trace_id.to_be_bytes().to_vec(),
        span_id: span_id.to_be_bytes().to_vec(),
        parent_span_id,
        name: name.to_owned(),
        kind: kind as i32,
        start_time_unix_nano: start_ns,
        end_time_unix_nano: end_ns,
        attributes: attributes.collect(),
        status: record.error.map(|message| Status { message: message.into_owned(), code: ERROR }),
        ..Span::default()
    }
}

fn to_metric(family: &Family, samples: &[&Sample], times: (u64, u64)) -> Metric {
    let temporality = AggregationTemporality::Cumulative as i32;
    let numbers = || samples.iter().filter_map(|sample| number(family, sample, times)).collect();
    let data = match family.kind {
        Kind::Gauge => Data::Gauge(Gauge { data_points: numbers() }),
        Kind::Counter => Data::Sum(Sum {
            data_points: numbers(),
            aggregation_temporality: temporality,
            is_monotonic: true,
        }),
        Kind::Histogram => Data::Histogram(Histogram {
            data_points: samples
                .iter()
                .filter_map(|sample| distribution(family, sample, times))
                .collect(),
            aggregation_temporality: temporality,
        }),
    };
    Metric {
        name: family.name.to_owned(),
        description: family.help.to_owned(),
        unit: family.unit.to_owned(),
        data: Some(data),
        ..Metric::default()
    }
}

fn labels(family: &Family, sample: &Sample) -> Vec<KeyValue> {
    family.labels.iter().zip(&sample.labels).map(|(name, value)| text(name, value)).collect()
}

fn number(family: &Family, sample: &Sample, times: (u64, u64)) -> Option<NumberDataPoint> {
    let Value::Number(value) = &sample.value else { return None };
    Some(NumberDataPoint {
        attributes: labels(family, sample),
        start_time_unix_nano: times.0,
        time_unix_nano: times.1,
        value: Some(Number::AsDouble(*value)),
        ..NumberDataPoint::default()
    })
}

fn distribution(family: &Family, sample: &Sample, times: (u64, u64)) -> Option<HistogramDataPoint> {
    let Value::Distribution(found) = &sample.value else { return None };
    Some(HistogramDataPoint {
        attributes: labels(family, sample),
        start_time_unix_nano: times.0,
        time_unix_nano: times.1,
        count: found.count(),
        sum: Some(found.sum),
        bucket_counts: found.counts.clone(),
        explicit_bounds: found.bounds.clone(),
        ..HistogramDataPoint::default()
    })
}
