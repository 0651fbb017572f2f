//! The node's gRPC port, which serves both clients and the other nodes of the cluster.

use super::{
    BoundFrontendPort, FrontendDeps, FrontendPortDefinition, NodeBackend, NodeError, port_limits,
};
use duramen_admin::grpc::GrpcServices;
use duramen_frontends::grpc::{GrpcClusterDeps, GrpcFrontend, PROTOCOL, RpcLimits};
use duramen_ops::settings::Settings;
use std::sync::Arc;

pub(super) static PORT: FrontendPortDefinition = FrontendPortDefinition {
    section: "rpc",
    title: "gRPC",
    protocol: &PROTOCOL,
    serves_probes: false,
    connections_max: |settings| Some(settings.rpc.connections_max),
    open,
};

fn open(settings: &Settings) -> Result<Option<BoundFrontendPort>, NodeError> {
    Ok(Some(BoundFrontendPort::new(PORT.listen(settings.rpc.addr)?, frontend, GrpcFrontend::serve)))
}

pub(super) fn frontend(context: &FrontendDeps, backend: NodeBackend) -> GrpcFrontend {
    context.raise_limit_for_queue_workers(&backend.counters);
    let limits = RpcLimits {
        calls: context.limits.calls.clone(),
        request_budget: context.limits.request_budget.clone(),
        responses: context.limits.responses.clone(),
        peer_window_bytes: duramen_runtime::memory::peer_window_bytes(&context.limits.memory),
        ..port_limits::rpc(&context.settings)
    };
    let cluster = GrpcClusterDeps {
        view: context.admin.view.clone(),
        health: Arc::clone(&context.admin.health),
    };
    let admin = GrpcServices {
        admin: context.admin.clone(),
        groups: Arc::clone(&context.groups.groups),
        dns_faults: context.settings.dns.addr.map(|_| context.faults.dns.clone()),
    };
    GrpcFrontend {
        backend,
        limits,
        peer: Some(context.peer.clone()),
        cluster: Some(cluster),
        admin: Some(Arc::new(admin)),
        groups: Some(context.groups.clone()),
        queue: context.queue.clone(),
    }
}
