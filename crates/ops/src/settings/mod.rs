//! The settings of a node: their types, their defaults, and the layers that they may come from.
//!
//! `settings/list.rs` declares each setting once; a new one needs no other entry. A setting is identified by its key
//! (`log.batch_bytes_max`). The same key is used in the TOML file (`[log]`, `batch_bytes_max`), in the environment
//! (`DURAMEN_LOG_BATCH_BYTES_MAX`), in `duramen config show` and in every error. For each key, a flag overrides the
//! variable, the variable overrides the file, and the file overrides the default ([`SettingSources::merge_and_validate`]).

mod cluster;
#[macro_use]
mod declare;
mod error;
pub mod fields;
mod file;
pub mod home;
mod kafka;
mod layers;
pub mod list;
mod oidc;
mod plugins;
mod proglog;
mod rules;
mod sample;
mod store;
mod tls;
mod value;
mod variables;

#[cfg(test)]
mod tests;

pub use cluster::{GossipKey, HostPort, Labels};
pub use error::{SettingProblem, SettingsError};
pub use kafka::{KafkaAddr, KafkaListener};
pub use layers::{
    CLIENTS_VARIABLE, CommandLineSetting, Loaded, Origin, SERVERS_VARIABLE, SettingSources,
};
pub use list::*;
pub use oidc::IssuerUrl;
pub use plugins::{CommandLine, Named, WhenUnavailable};
pub use sample::sample_file;
pub use store::StoreEndpoint;
pub use tls::ClientCertificates;
pub use value::{ByteSize, LogFormat, Url, Value, parse_duration, show_duration};

impl NodeSettings {
    /// Returns the node's display name: `name`, or else the host name.
    pub fn shown_name(&self) -> String {
        let host = || Some(hostname::get().ok()?.to_string_lossy().into_owned());
        self.name.clone().or_else(host).unwrap_or_else(|| "unnamed".into())
    }

    /// Returns the number of shard threads. If `shards` is not set, this is half of the available CPU cores, but at
    /// most 8. The core count respects a cgroup's CPU limit.
    pub fn shard_count(&self) -> usize {
        const BY_DEFAULT_MAX: usize = 8;
        let processors = || std::thread::available_parallelism().map_or(1, usize::from);
        let by_default = || (processors() / 2).min(BY_DEFAULT_MAX);
        self.shards.map_or_else(by_default, |shards| shards as usize).max(1)
    }
}

impl TlsSettings {
    /// Returns whether the node is configured to use TLS.
    pub fn is_on(&self) -> bool {
        self.dir.is_some()
            || [&self.ca_file, &self.cert_file, &self.key_file].into_iter().any(Option::is_some)
    }
}

impl GossipSettings {
    /// Whether the node looks for a cluster to join. If not, a node with an empty data directory bootstraps a new one.
    pub fn joins(&self) -> bool {
        !self.join.is_empty() || self.multicast.is_some()
    }
}
