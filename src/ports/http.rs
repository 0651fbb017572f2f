//! The HTTP port, for clients, probes and the console.

use super::reports::NodeJsonReportSource;
use super::{
    BoundFrontendPort, FrontendDeps, FrontendPortDefinition, NodeBackend, NodeError, grpc,
    port_limits,
};
use duramen_admin::http::AdminRouteDependencies;
use duramen_frontends::http::{AllowedHostNames, HttpFrontend, HttpLimits, PROTOCOL};
use duramen_ops::settings::Settings;
use std::sync::Arc;

pub(super) static PORT: FrontendPortDefinition = FrontendPortDefinition {
    section: "http",
    title: "HTTP",
    protocol: &PROTOCOL,
    serves_probes: true,
    connections_max: |settings| Some(settings.http.connections_max),
    open,
};

fn open(settings: &Settings) -> Result<Option<BoundFrontendPort>, NodeError> {
    Ok(Some(BoundFrontendPort::new(
        PORT.listen(settings.http.addr)?,
        frontend,
        HttpFrontend::serve,
    )))
}

fn frontend(context: &FrontendDeps, backend: NodeBackend) -> HttpFrontend {
    context.raise_limit_for_queue_workers(&backend.counters);
    let limits = HttpLimits {
        request_budget: context.limits.request_budget.clone(),
        responses: context.limits.responses.clone(),
        host_names: host_names(context),
        ..port_limits::http(&context.settings)
    };
    let metrics_source = Arc::clone(&context.metrics);
    let queue = context.queue.clone();
    let directory = context.admin.directory.clone();
    let grpc = Some(grpc::frontend(context, backend.clone()));
    let reports = Some(Arc::new(NodeJsonReportSource {
        settings: Arc::clone(&context.settings),
        loaded_settings: Arc::clone(&context.loaded_settings),
        directory: directory.clone(),
    }) as _);
    let schemas = context.admin.schemas.clone();
    let admin = Arc::new(AdminRouteDependencies { directory, schemas, reports });
    HttpFrontend { backend, limits, metrics_source, queue, grpc, admin }
}

/// Returns every host name for this node that appears in its settings. The join addresses are included, because they
/// often use one DNS name that stands for all nodes, including this one.
fn host_names(context: &FrontendDeps) -> AllowedHostNames {
    let Settings { node, http, cluster, gossip, .. } = &*context.settings;
    let addresses = cluster.advertise_rpc.iter().chain(&gossip.join).map(ToString::to_string);
    let names = http.host_names.iter().cloned().chain([node.shown_name()]);
    let kafka_advertised = Arc::clone(&context.kafka_advertised);
    AllowedHostNames { configured: names.chain(addresses).collect(), kafka_advertised }
}
