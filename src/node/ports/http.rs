//! The HTTP port, for clients, probes and the console.

use super::reports::NodeReports;
use super::{FrontendContext, NodeBackend, NodeError, NodeTopics, Port, Socket, grpc};
use crate::frontends::http::{HostNames, HttpFrontend, HttpLimits, PROTOCOL};
use crate::observe::metrics::Measure;
use crate::ops::settings::Settings;
use std::sync::Arc;

pub(super) static PORT: Port = Port {
    section: "http",
    title: "HTTP",
    protocol: &PROTOCOL,
    serves_probes: true,
    connections_max: |settings| Some(settings.http.connections_max),
    open,
};

fn open(settings: &Settings) -> Result<Option<Socket>, NodeError> {
    Ok(Some(Socket::new(PORT.listen(settings.http.addr)?, frontend, HttpFrontend::serve)))
}

fn frontend(context: &FrontendContext, backend: NodeBackend) -> HttpFrontend<NodeTopics> {
    let http = &context.settings.http;
    context.admit_workers(&backend.counters);
    let limits = HttpLimits {
        connections_max: http.connections_max as usize,
        workers_max: context.settings.admission.workers_max as usize,
        request_budget: context.request_budget(),
        body_bytes_max: http.body_bytes_max.len(),
        request_deadline: context.settings.rpc.request_deadline,
        forward: context.settings.rpc.forward,
        streams_max: context.settings.rpc.streams_max,
        rotation_grace: context.settings.tls.rotation_grace,
        grace: context.settings.shutdown.grace,
        host_names: host_names(context),
        ..HttpLimits::default()
    };
    let measure = Arc::clone(&context.readings) as Arc<dyn Measure>;
    let queue = context.queue.clone();
    let directory = context.admin.directory.clone();
    let grpc = Some(grpc::frontend(context, backend.clone()));
    let reports = Some(Arc::new(NodeReports {
        settings: Arc::clone(&context.settings),
        loaded: Arc::clone(&context.loaded),
        directory: directory.clone(),
    }) as _);
    HttpFrontend { backend, limits, measure, queue, directory, grpc, reports }
}

/// Every name for this node that its settings have. The nodes to join often share one.
fn host_names(context: &FrontendContext) -> HostNames {
    let Settings { node, http, cluster, gossip, .. } = &*context.settings;
    let addresses = cluster.advertise_rpc.iter().chain(&gossip.join).map(ToString::to_string);
    let names = http.host_names.iter().cloned().chain([node.shown_name()]);
    let kafka_advertised = Arc::clone(&context.kafka_advertised);
    HostNames { configured: names.chain(addresses).collect(), kafka_advertised }
}
