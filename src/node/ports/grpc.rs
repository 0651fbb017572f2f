//! The gRPC port, for clients and other nodes.

use super::{FrontendContext, NodeBackend, NodeError, NodeTopics, Port, Socket};
use crate::frontends::grpc::{GrpcFrontend, PROTOCOL, RpcLimits};
use crate::ops::settings::Settings;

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

pub(super) fn frontend(
    context: &FrontendContext,
    backend: NodeBackend,
) -> GrpcFrontend<NodeTopics> {
    let rpc = &context.settings.rpc;
    context.admit_workers(&backend.counters);
    let limits = RpcLimits {
        connections_max: rpc.connections_max as usize,
        streams_max: rpc.streams_max,
        cancelled_max: 8 * rpc.streams_max as usize,
        calls: context.calls(),
        workers_max: context.settings.admission.workers_max as usize,
        request_budget: context.request_budget(),
        message_bytes_max: rpc.message_bytes_max.len(),
        outstanding_batches_max: rpc.outstanding_batches_max as usize,
        request_deadline: rpc.request_deadline,
        idle_max: rpc.idle_timeout,
        forward: rpc.forward,
        rotation_grace: context.settings.tls.rotation_grace,
        grace: context.settings.shutdown.grace,
        ..RpcLimits::default()
    };
    let (peer, admin) = (Some(context.peer.clone()), Some(context.admin.clone()));
    let groups = Some(context.groups.clone());
    let queue = context.queue.clone();
    let dns_faults = context.settings.dns.addr.map(|_| context.dns_faults());
    GrpcFrontend { backend, limits, peer, admin, groups, queue, dns_faults }
}
