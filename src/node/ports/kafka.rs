//! The port for Kafka's clients.

use super::{FrontendContext, NodeBackend, NodeError, NodeTopics, Port, Socket};
use crate::frontends::kafka::{KafkaFrontend, KafkaLimits, PROTOCOL, TopicDefaults};
use crate::ops::settings::{ByteSize, KafkaAddr, Settings};
use std::net::Ipv4Addr;
use std::sync::Arc;

pub(super) static PORT: Port = Port {
    section: "kafka",
    title: "Kafka",
    protocol: &PROTOCOL,
    serves_probes: false,
    connections_max: |settings| Some(settings.kafka.connections_max),
    open,
};

fn open(settings: &Settings) -> Result<Option<Socket>, NodeError> {
    let socket = match settings.kafka.addr {
        KafkaAddr::Off => return Ok(None),
        KafkaAddr::At(addr) => PORT.listen(addr)?,
        // Another node or a Kafka broker may be there.
        KafkaAddr::Auto => PORT
            .listen(KafkaAddr::DEFAULT)
            .or_else(|_| PORT.listen((Ipv4Addr::LOCALHOST, 0).into()))?,
    };
    Ok(Some(Socket::new(socket, frontend, KafkaFrontend::serve)))
}

fn frontend(context: &FrontendContext, backend: NodeBackend) -> KafkaFrontend<NodeTopics> {
    let Settings { kafka, rpc, tls, shutdown, cluster, log, .. } = &*context.settings;
    let limits = KafkaLimits {
        connections_max: kafka.connections_max as usize,
        request_budget: context.request_budget(),
        request_bytes_max: request_bytes_max(&context.settings).len(),
        outstanding_max: rpc.outstanding_batches_max as usize,
        request_deadline: rpc.request_deadline,
        write_max: rpc.idle_timeout,
        rotation_grace: tls.rotation_grace,
        grace: shutdown.grace,
        advertised: Arc::clone(&context.kafka_advertised),
        creates_topics: kafka.creates_topics(),
        replication_factor: cluster.replication_factor,
        defaults: TopicDefaults {
            retention_age: log.retention_age,
            retention_bytes: log.retention_bytes.map(ByteSize::bytes),
            segment_bytes: log.segment_bytes_max.bytes(),
            segment_age: log.segment_age_max,
            batch_bytes_max: log.batch_bytes_max.bytes(),
            durability: log.durability.to_string(),
        },
        anyone_may_act: context.settings.insecure_listen,
        ..KafkaLimits::default()
    };
    let control = Arc::clone(&context.admin.view.control);
    let groups = Arc::clone(&context.groups.groups);
    KafkaFrontend { backend, control, groups, limits }
}

/// Settings from before `kafka.request_bytes_max` raise the limit by `rpc.message_bytes_max`.
fn request_bytes_max(Settings { kafka, rpc, .. }: &Settings) -> ByteSize {
    let is_default = kafka.request_bytes_max == Settings::default().kafka.request_bytes_max;
    match is_default && rpc.message_bytes_max > kafka.request_bytes_max {
        true => rpc.message_bytes_max,
        false => kafka.request_bytes_max,
    }
}
