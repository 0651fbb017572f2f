//! The gRPC port, for clients and other nodes.

use super::{FrontendContext, NodeBackend, NodeError, Port, Socket, port_limits};
use duramen_frontends::grpc::{GrpcFrontend, PROTOCOL, RpcLimits};
use duramen_ops::settings::Settings;

pub(super) static PORT: Port = Port {
    section: "rpc",
    title: "gRPC",
    protocol: &PROTOCOL,
    serves_probes: false,
    connections_max: |settings| Some(settings.rpc.connections_max),
    open,
};

fn open(settings: &Settings) -> Result<Option<Socket>, NodeError> {
    Ok(Some(Socket::new(PORT.listen(settings.rpc.addr)?, frontend, GrpcFrontend::serve)))
}

pub(super) fn frontend(context: &FrontendContext, backend: NodeBackend) -> GrpcFrontend {
    context.admit_workers(&backend.counters);
    let limits = RpcLimits {
        calls: context.limits.calls.clone(),
        request_budget: context.limits.request_budget.clone(),
        ..port_limits::rpc(&context.settings)
    };
    let (peer, admin) = (Some(context.peer.clone()), Some(context.admin.clone()));
    let groups = Some(context.groups.clone());
    let queue = context.queue.clone();
    let dns_faults = context.settings.dns.addr.map(|_| context.faults.dns.clone());
    GrpcFrontend { backend, limits, peer, admin, groups, queue, dns_faults }
}
