//! The port for Kafka's clients.

use super::{
    BoundFrontendPort, FrontendDeps, FrontendPortDefinition, NodeBackend, NodeError, port_limits,
};
use duramen_cluster::kafka_labels::listener_label;
use duramen_frontends::kafka::{KafkaFrontend, KafkaLimits, NamedListener, PROTOCOL};
use duramen_net::bound_socket::BoundSocket;
use duramen_ops::settings::{KafkaAddr, KafkaListener, Settings};
use std::net::Ipv4Addr;
use std::sync::Arc;

pub(super) static PORT: FrontendPortDefinition = FrontendPortDefinition {
    section: "kafka",
    title: "Kafka",
    protocol: &PROTOCOL,
    serves_probes: false,
    connections_max: |settings| Some(settings.kafka.connections_max),
    open,
};

fn open(settings: &Settings) -> Result<Option<BoundFrontendPort>, NodeError> {
    // Bind the named listeners first, so that `auto` picks another port if one of them uses 9092.
    let listeners: Vec<_> =
        settings.kafka.listeners.iter().map(listen).collect::<Result<_, _>>()?;
    let socket = match settings.kafka.addr {
        KafkaAddr::Off => return Ok(None),
        KafkaAddr::At(addr) => PORT.listen(addr)?,
        // Another node or a Kafka broker may already be using the default port.
        KafkaAddr::Auto => PORT
            .listen(KafkaAddr::DEFAULT)
            .or_else(|_| PORT.listen((Ipv4Addr::LOCALHOST, 0).into()))?,
    };
    let addresses = listeners.iter().map(|named| (named.label.clone(), named.addr)).collect();
    let bound: Vec<_> = listeners.iter().map(|named| Arc::downgrade(&named.socket)).collect();
    let build = |context: &FrontendDeps, backend| frontend(context, backend, listeners);
    let mut socket = BoundFrontendPort::new(socket, build, KafkaFrontend::serve);
    socket.listeners = addresses;
    socket.bound.extend(bound);
    Ok(Some(socket))
}

fn listen(wanted: &KafkaListener) -> Result<Arc<NamedListener>, NodeError> {
    let socket = PORT.listen(wanted.addr)?;
    let addr = socket.local_addr().map_err(|source| PORT.cannot_listen(wanted.addr, source))?;
    let socket = Arc::new(BoundSocket::new(socket));
    let advertised = wanted.advertised.as_ref().map(ToString::to_string);
    Ok(Arc::new(NamedListener { socket, addr, label: listener_label(&wanted.name), advertised }))
}

fn frontend(
    context: &FrontendDeps,
    backend: NodeBackend,
    listeners: Vec<Arc<NamedListener>>,
) -> KafkaFrontend {
    let limits = KafkaLimits {
        request_budget: context.limits.request_budget.clone(),
        responses: context.limits.responses.clone(),
        memory: context.limits.memory.clone(),
        advertised: Arc::clone(&context.kafka_advertised),
        ..port_limits::kafka(&context.settings)
    };
    let control = Arc::clone(&context.admin.view.control);
    let groups = Arc::clone(&context.groups.groups);
    let transactions = context.admin.transactions.clone();
    let ends = Some(Arc::clone(&context.groups.end_offsets));
    let admin = duramen_admin::kafka::serve;
    KafkaFrontend {
        backend,
        admin,
        control,
        groups,
        end_offsets: ends,
        transactions,
        limits,
        listeners,
    }
}
