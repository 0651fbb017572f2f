//! The settings that should be the same on all nodes, which `cluster health` compares.

use duramen_ops::settings::{Settings, fields};
use std::collections::HashMap;

/// If one of these differs, what the cluster accepts, keeps or guarantees depends on which node leads or responds. Every
/// client that may describe the cluster sees the values, so none may be secret.
const KEYS: &[&str] = &[
    "access.audit_topic",
    "access.enabled",
    "access.oidc_issuer",
    "access.oidc_name_claim",
    "access.stale_after",
    "cluster.election_ticks",
    "cluster.heartbeat_ticks",
    "cluster.remove_dead_after",
    "cluster.replication_factor",
    "cluster.tick",
    "gossip.multicast_rounds",
    "kafka.group_session_timeout",
    "kafka.num_partitions",
    "kafka.reject_late_end_txn",
    "log.batch_bytes_max",
    "log.durability",
    "log.plugin_unavailable",
    "log.plugins",
    "log.record_bytes_max",
    "log.retention_age",
    "log.retention_bytes",
    "log.sync_interval",
    "rpc.message_bytes_max",
    "store.url",
    "tables.index_bytes_max",
];

/// Returns the values by key. Equal values have the same text, however they were written in the configuration.
pub(super) fn values_in(settings: &Settings) -> HashMap<String, String> {
    let shared = KEYS.iter().copied().filter_map(fields::find);
    shared.map(|field| (field.key.to_owned(), field.show_redacted(settings))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_is_a_setting_that_the_manual_lists() {
        let manual = include_str!("../../../docs/reference/settings.md");
        for key in KEYS {
            assert!(fields::find(key).is_some() && manual.contains(&format!("`{key}`")), "{key}");
        }
    }
}
