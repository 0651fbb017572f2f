//! Derives each port's limits from the settings. A node then replaces some fields, such as the request budget, with
//! values that all its ports share. Tests of a single front end use the limits unchanged.

use duramen_frontends::grpc::RpcLimits;
use duramen_frontends::http::{AllowedHostNames, HEADER_READ_MAX, HttpLimits};
use duramen_frontends::kafka::{KafkaLimits, TopicDefaults};
use duramen_model::memory::MemoryBudget;
use duramen_net::call_limit::ConcurrentCallLimiter;
use duramen_net::handshake::HANDSHAKE_MAX;
use duramen_net::request_body::BodyMemoryBudget;
use duramen_net::response_memory::ResponseMemory;
use duramen_ops::settings::{ByteSize, Settings};
use std::sync::Arc;

/// Builds the gRPC port's limits from the settings. The request memory budget and the call limiter are new, and not
/// shared with other ports.
pub fn rpc(settings: &Settings) -> RpcLimits {
    let Settings { rpc, admission, tls, shutdown, .. } = settings;
    RpcLimits {
        connections_max: rpc.connections_max as usize,
        streams_max: rpc.streams_max,
        cancelled_max: 8 * rpc.streams_max as usize,
        calls: ConcurrentCallLimiter::new(rpc.calls_max as usize),
        workers_max: admission.workers_max as usize,
        request_budget: BodyMemoryBudget::new(admission.incoming_bytes_max.len()),
        responses: ResponseMemory::default(),
        peer_window_bytes: duramen_runtime::memory::PEER_WINDOW_BYTES_MIN as u32,
        message_bytes_max: rpc.message_bytes_max.len(),
        outstanding_batches_max: rpc.outstanding_batches_max as usize,
        request_deadline: rpc.request_deadline,
        handshake_max: HANDSHAKE_MAX,
        idle_max: rpc.idle_timeout,
        forward: rpc.forward,
        rotation_grace: tls.rotation_grace,
        grace: shutdown.grace,
    }
}

/// Builds the HTTP port's limits from the settings. The request memory budget is not shared with other ports, and the
/// allowed host names are left unset.
pub fn http(settings: &Settings) -> HttpLimits {
    let Settings { http, rpc, admission, tls, shutdown, .. } = settings;
    HttpLimits {
        connections_max: http.connections_max as usize,
        workers_max: admission.workers_max as usize,
        request_budget: BodyMemoryBudget::new(admission.incoming_bytes_max.len()),
        responses: ResponseMemory::default(),
        body_bytes_max: http.body_bytes_max.len(),
        header_read_max: HEADER_READ_MAX,
        request_deadline: rpc.request_deadline,
        forward: rpc.forward,
        rotation_grace: tls.rotation_grace,
        grace: shutdown.grace,
        host_names: AllowedHostNames::default(),
    }
}

/// Returns the settings that apply to a topic unless it has its own.
pub fn topic_defaults(settings: &Settings) -> TopicDefaults {
    let Settings { kafka, log, .. } = settings;
    TopicDefaults {
        retention_age: log.retention_age,
        retention_bytes: log.retention_bytes.map(ByteSize::bytes),
        segment_bytes: log.segment_bytes_max.bytes(),
        segment_age: log.segment_age_max,
        batch_bytes_max: log.batch_bytes_max.bytes(),
        durability: log.durability.to_string(),
        has_store: settings.store.url.is_some(),
        enforces_ranges: kafka.reject_out_of_range_configs,
    }
}

/// Builds the Kafka port's limits from the settings. The request memory budget is not shared with other ports, and the
/// advertised address is left unset.
pub fn kafka(settings: &Settings) -> KafkaLimits {
    let Settings { kafka, rpc, admission, tls, shutdown, cluster, .. } = settings;
    KafkaLimits {
        connections_max: match kafka.connections_max {
            // A node has chosen its limit at startup, so only a lone front end sees 0.
            0 => duramen_runtime::memory::KAFKA_CONNECTIONS_MIN,
            limit => limit as usize,
        },
        request_budget: BodyMemoryBudget::new(admission.incoming_bytes_max.len()),
        responses: ResponseMemory::default(),
        memory: MemoryBudget::default(),
        request_bytes_max: request_bytes_max(settings).len(),
        outstanding_max: rpc.outstanding_batches_max as usize,
        request_deadline: rpc.request_deadline,
        write_timeout: rpc.idle_timeout,
        rotation_grace: tls.rotation_grace,
        grace: shutdown.grace,
        advertised: Arc::default(),
        creates_topics: kafka.creates_topics(),
        partitions: kafka.num_partitions,
        replication_factor: cluster.replication_factor,
        rejects_late_end_txn: kafka.reject_late_end_txn,
        defaults: topic_defaults(settings),
        data_dir: std::path::absolute(&settings.data_dir)
            .unwrap_or_else(|_| settings.data_dir.clone())
            .display()
            .to_string(),
        quota_bytes: settings.quota.bytes_per_second.map(ByteSize::bytes),
        has_tls: tls.dir.is_some() || tls.cert_file.is_some(),
        group_session_timeout: kafka.group_session_timeout,
        group_initial_rebalance_delay: kafka.group_initial_rebalance_delay,
        allows_anonymous_admin: settings.insecure_listen,
    }
}

/// Returns the maximum size of a Kafka request. Older configurations raise this limit through `rpc.message_bytes_max`,
/// so that setting still applies while `kafka.request_bytes_max` is at its default.
fn request_bytes_max(Settings { kafka, rpc, .. }: &Settings) -> ByteSize {
    let is_default = kafka.request_bytes_max == Settings::default().kafka.request_bytes_max;
    if is_default && rpc.message_bytes_max > kafka.request_bytes_max {
        rpc.message_bytes_max
    } else {
        kafka.request_bytes_max
    }
}
