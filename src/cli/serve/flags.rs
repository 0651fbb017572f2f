//! Turns the flags of `duramen serve` into settings.

use super::ServeArgs;
use duramen_commands::Failure;
use duramen_ops::settings::CommandLineSetting;
use std::path::Path;

/// The multicast address at which nodes that were started with `--discover` find each other.
const MULTICAST_GROUP: &str = "239.255.84.0:8402";

impl ServeArgs {
    pub(super) fn flags(&self) -> Result<Vec<CommandLineSetting>, Failure> {
        let insecure = self.insecure_listen.then(|| "true".to_owned());
        let faults = self.allow_faults.then(|| "true".to_owned());
        let debug_dir = self.debug.then(|| std::env::temp_dir().display().to_string());
        let debug_ratio = self.debug.then(|| "1".to_owned());
        let list = |parts: &[String]| (!parts.is_empty()).then(|| parts.join(","));
        let discover = self.discover.then(|| MULTICAST_GROUP.to_owned());
        let gossip_key = self.gossip_key_file.as_deref().map(read_key).transpose()?;
        // For compatibility with proglog's flags, an empty file name is treated as `none`.
        let named = |file: &Option<String>| {
            file.clone().map(|file| if file.is_empty() { "none".to_owned() } else { file })
        };
        let flags = [
            ("--data-dir", "data_dir", &self.data_dir),
            ("--rpc-addr", "rpc.addr", &self.rpc_addr),
            ("--http-addr", "http.addr", &self.http_addr),
            ("--kafka-addr", "kafka.addr", &self.kafka_addr),
            ("--kafka-listener", "kafka.listeners", &list(&self.kafka_listener)),
            ("--allow-faults", "kafka.allow_faults", &faults),
            ("--dns-addr", "dns.addr", &self.dns_addr),
            ("--dns-records", "dns.records", &self.dns_records),
            ("--dns-upstream", "dns.upstream", &self.dns_upstream),
            ("--gossip-addr", "gossip.addr", &self.gossip_addr),
            ("--join", "gossip.join", &list(&self.join)),
            ("--discover", "gossip.multicast", &discover),
            ("--gossip-key-file", "gossip.key", &gossip_key),
            ("--node-name", "node.name", &self.node_name),
            ("--peer-addr", "cluster.advertise_rpc", &self.peer_addr),
            ("--label", "node.labels", &list(&self.label)),
            ("--forward", "rpc.forward", &self.forward),
            ("--token-keys-file", "access.token_keys_file", &self.token_keys_file),
            ("--acl-model-file", "access.model_file", &named(&self.acl_model_file)),
            ("--acl-policy-file", "access.policy_file", &named(&self.acl_policy_file)),
            ("--durability", "log.durability", &self.durability),
            ("--log", "logger.spec", &self.log),
            ("--log-format", "logger.format", &self.log_format),
            ("--debug", "telemetry.debug_dir", &debug_dir),
            ("--debug", "telemetry.traces_ratio", &debug_ratio),
            ("--tls-dir", "tls.dir", &self.tls_dir),
            ("--server-tls-cert-file", "tls.cert_file", &named(&self.server_tls_cert_file)),
            ("--server-tls-key-file", "tls.key_file", &named(&self.server_tls_key_file)),
            ("--server-tls-ca-file", "tls.ca_file", &named(&self.server_tls_ca_file)),
            ("--peer-tls-cert-file", "tls.peer_cert_file", &named(&self.peer_tls_cert_file)),
            ("--peer-tls-key-file", "tls.peer_key_file", &named(&self.peer_tls_key_file)),
            ("--peer-tls-ca-file", "tls.peer_ca_file", &named(&self.peer_tls_ca_file)),
            ("--insecure-listen", "insecure_listen", &insecure),
        ];
        let given = flags.into_iter();
        Ok(given
            .filter_map(|(name, key, value)| {
                Some(CommandLineSetting { name, key, value: value.clone()? })
            })
            .collect())
    }
}

/// Reads the gossip key from a file, because a key on the command line would be visible to every user of the machine.
#[allow(clippy::disallowed_methods, reason = "the edge where the file of the key is read")]
fn read_key(file: &Path) -> Result<String, Failure> {
    let what = format!("cannot read the gossip key from {}", file.display());
    let text = std::fs::read(file).and_then(duramen_model::text_of);
    text.map_err(|error| Failure::io(&what, &error))
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test writes the file of a key")]
mod tests {
    use super::*;
    use clap::Parser;
    use duramen_ops::settings::{GossipKey, HostPort, SettingSources, Settings};
    use std::path::PathBuf;

    #[derive(Debug, Parser)]
    struct TestCli {
        #[command(flatten)]
        serve: ServeArgs,
    }

    fn flags(line: &[&str]) -> Result<Vec<CommandLineSetting>, Failure> {
        let line = ["duramen"].iter().chain(line);
        TestCli::try_parse_from(line).unwrap().serve.flags()
    }

    #[test]
    fn the_flags_of_a_cluster_are_settings() {
        let key = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(key.path(), format!("{}\n", "07".repeat(32))).unwrap();
        let key_file = key.path().display().to_string();
        let flags = flags(&[
            "--gossip-addr=127.0.0.1:1",
            "--join=10.0.0.7:8401,n2.example.net:8401",
            "--join=n3.example.net:8401",
            "--node-name=n9",
            "--peer-addr=n9.example.net:8400",
            "--label=rack=a",
            "--label=zone=b",
            "--discover",
            "--gossip-key-file",
            &key_file,
        ]);
        let loaded = SettingSources { flags: flags.unwrap(), ..SettingSources::default() }
            .merge_and_validate()
            .unwrap();
        let Settings { gossip, node, cluster, .. } = &loaded.settings;
        assert_eq!(gossip.addr, "127.0.0.1:1".parse().unwrap());
        assert_eq!(gossip.join.len(), 3);
        assert_eq!(gossip.key.as_ref().map(GossipKey::bytes), Some([7; 32]));
        assert_eq!(gossip.multicast, Some(MULTICAST_GROUP.parse().unwrap()));
        assert_eq!(node.shown_name(), "n9");
        assert_eq!((node.labels.0["rack"].as_str(), node.labels.0["zone"].as_str()), ("a", "b"));
        let peer_addr = cluster.advertise_rpc.as_ref().map(HostPort::as_str);
        assert_eq!(peer_addr, Some("n9.example.net:8400"));
    }

    const PROGLOG_FLAGS: [&str; 8] = [
        "server-tls-cert-file",
        "server-tls-key-file",
        "server-tls-ca-file",
        "peer-tls-cert-file",
        "peer-tls-key-file",
        "peer-tls-ca-file",
        "acl-model-file",
        "acl-policy-file",
    ];

    /// Returns a configuration file with proglog's setting names, each set to its own path below `dir`.
    fn proglog_config_file(dir: &str) -> Option<(PathBuf, String)> {
        let lines = PROGLOG_FLAGS.map(|name| format!("{name}: {dir}/{name}\n"));
        Some(("config.yaml".into(), lines.concat()))
    }

    #[test]
    fn proglog_flags_set_the_same_settings_as_its_config_file() {
        let line = PROGLOG_FLAGS.map(|name| format!("--{name}=/etc/{name}"));
        let flags = flags(&line.each_ref().map(String::as_str)).unwrap();
        let of_flags =
            SettingSources { flags, ..SettingSources::default() }.merge_and_validate().unwrap();
        let of_file =
            SettingSources { file: proglog_config_file("/etc"), ..SettingSources::default() }
                .merge_and_validate()
                .unwrap();
        assert_eq!(of_flags.settings, of_file.settings);
        assert!(of_flags.settings.tls.is_on());
    }

    #[test]
    fn a_proglog_flag_overrides_the_environment_and_the_file() {
        let given = flags(&["--server-tls-cert-file=/flag", "--peer-tls-ca-file="]).unwrap();
        let environment = ["CERT_FILE", "KEY_FILE", "PEER_CA_FILE"]
            .map(|key| (format!("DURAMEN_TLS_{key}"), "/environment".to_owned()));
        let flags = given;
        let environment = environment.into();
        let file = proglog_config_file("/file");
        let sources = SettingSources { flags, environment, file, ..SettingSources::default() };
        let loaded = sources.merge_and_validate().unwrap();
        let tls = &loaded.settings.tls;
        assert_eq!(tls.cert_file.as_deref(), Some(Path::new("/flag")));
        assert_eq!(tls.key_file.as_deref(), Some(Path::new("/environment")));
        assert_eq!(tls.ca_file.as_deref(), Some(Path::new("/file/server-tls-ca-file")));
        assert_eq!(tls.peer_ca_file, None, "an empty name means no file, as in proglog");
        assert_eq!(loaded.origin("tls.cert_file").to_string(), "--server-tls-cert-file");
    }

    #[test]
    fn a_file_of_a_key_that_is_not_there_is_named() {
        let failure = flags(&["--gossip-key-file=/nowhere/key"]).unwrap_err();
        assert!(failure.to_string().contains("/nowhere/key"), "{failure}");
    }
}
