//! A dry run of a node's startup. It reads the same files with the same functions as a real one, but changes nothing.

use super::check_controller_directory;
use crate::node::Node;
use crate::ports::dns;
use duramen_backup::recovery::eviction;
use duramen_log::disk::RealDisk;
use duramen_model::{Clock, NodeId, SystemClock};
use duramen_ops::data_dir::{
    Cluster, DataDirError, check_ownership, inspect, inspect_ignoring_lock,
};
use duramen_ops::settings::Settings;
use duramen_runtime::clustering::advertise::expected_rpc_address;
use duramen_runtime::clustering::peers::KnownMembers;
use duramen_runtime::replicas::journal;
use duramen_runtime::replicas::partition::log_options;
use duramen_runtime::security;
use duramen_runtime::security::certificates::NodeCertificates;
use duramen_runtime::tree::NodeError;
use slog::{Logger, o, warn};
use std::sync::Arc;

impl Node {
    /// Checks whether a node could start with these settings, and logs the warnings that startup would log. Opens
    /// no ports. Blocks on disk I/O.
    ///
    /// Returns the problems that do not prevent a start but cause rejections later: certificates that peers would
    /// reject, and unusable access control files.
    ///
    /// # Errors
    /// Fails like [`Node::start`], except that a node that is running on the data directory is not an error.
    pub fn rehearse(settings: &Settings, logger: &Logger) -> Result<Vec<String>, NodeError> {
        log_options(&settings.log).validate()?;
        super::services::open_store(settings)?;
        check_ownership(&settings.data_dir)?;
        let cluster = match inspect(&settings.data_dir) {
            Err(DataDirError::Locked { pid, host, .. }) => {
                warn!(logger, "a node runs on the data directory, and must stop before another starts";
                    "pid" => %pid, "host" => %host);
                inspect_ignoring_lock(&settings.data_dir)?
            }
            inspected => inspected?,
        };
        if settings.dns.addr.is_some() {
            dns::load_records(&settings.dns)?;
        }
        eviction::check_directory(&RealDisk, &settings.data_dir)?;
        check_controller_directory(&RealDisk, &settings.data_dir, cluster.as_ref())?;
        let is_single_node = KnownMembers::of(&settings.data_dir).is_single_node();
        journal::check_for_deletion(&RealDisk, &settings.data_dir, is_single_node, logger)?;
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
        let has_peers = has_peers(settings, cluster.as_ref());
        security::start::check(settings, has_peers)?;
        let refused = NodeCertificates::dry_run(
            settings,
            &expected_rpc_address(settings),
            has_peers,
            &clock,
            logger.new(o!("actor" => "node")),
        )?;
        let denied = security::dry_run(settings, &logger.new(o!("actor" => "node/access")));
        Ok(refused.into_iter().chain(denied).collect())
    }
}

/// Returns whether a node belongs to a cluster of several nodes, or is about to join one. The controller's log is not open
/// yet, so this relies on the saved list of members. Even without that list, every node but the first has joined.
pub(super) fn has_peers(settings: &Settings, cluster: Option<&Cluster>) -> bool {
    let members = KnownMembers::of(&settings.data_dir).load().unwrap_or_default();
    members.len() > 1 || settings.gossip.joins() || cluster.is_some_and(|it| it.node != NodeId(1))
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "tests write files of access control")]
mod tests {
    use super::*;
    use duramen_metadata::access::{SigningKeys, TokenSigningAlgorithm};
    use duramen_ops::data_dir::DataDir;
    use std::fs;
    use std::path::Path;

    fn rehearse(settings: &Settings) -> Result<Vec<String>, NodeError> {
        Node::rehearse(settings, &Logger::root(slog::Discard, o!()))
    }

    fn settings_in(directory: &Path) -> Settings {
        Settings { data_dir: directory.join("data"), ..Settings::default() }
    }

    #[test]
    fn certificates_that_are_not_there_keep_a_node_from_starting() {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = settings_in(directory.path());
        assert_eq!(rehearse(&settings).unwrap(), Vec::<String>::new());
        settings.tls.dir = Some(directory.path().join("nowhere"));
        let refused = rehearse(&settings).unwrap_err();
        assert!(matches!(refused, NodeError::Tls(_)), "{refused}");
        assert!(refused.to_string().contains("nowhere/ca.pem"), "{refused}");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0, "something was made");
    }

    #[test]
    fn each_unusable_file_of_access_control_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str| directory.path().join(name);
        let mut settings = settings_in(directory.path());
        settings.access.model_file = Some(file("model.conf"));
        settings.access.policy_file = Some(file("policy.csv"));
        settings.access.token_keys_file = Some(file("keys.json"));
        let problems = rehearse(&settings).unwrap();
        assert!(
            problems[0].starts_with("everything is denied: ") && problems[0].contains("model.conf")
        );
        assert!(
            problems[1].starts_with("no token is accepted: ") && problems[1].contains("keys.json")
        );
        assert_eq!(problems.len(), 2);

        let keys = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "k1").unwrap().for_nodes();
        fs::write(file("keys.json"), &keys).unwrap();
        let model = "[request_definition]\nr = sub, obj, act\n[policy_definition]\np = sub, obj, act\n\
            [policy_effect]\ne = some(where (p.eft == allow))\n[matchers]\n\
            m = r.sub == p.sub && r.obj == p.obj && r.act == p.act\n";
        fs::write(file("model.conf"), model).unwrap();
        let problems = rehearse(&settings).unwrap();
        assert!(problems.len() == 1 && problems[0].contains("policy.csv"), "{problems:?}");
        fs::write(file("policy.csv"), "p, root, *, produce\n").unwrap();
        assert_eq!(rehearse(&settings).unwrap(), Vec::<String>::new());

        fs::write(file("keys.json"), &keys[..keys.len() - 3]).unwrap();
        let problems = rehearse(&settings).unwrap();
        assert!(problems.len() == 1 && problems[0].contains("keys.json"), "{problems:?}");
    }

    #[test]
    fn a_private_token_key_keeps_a_node_from_starting() {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = settings_in(directory.path());
        let file = settings.access.token_keys_file.insert(directory.path().join("issuer.json"));
        let keys = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "k1").unwrap();
        fs::write(file, keys.text()).unwrap();
        let refused = rehearse(&settings).unwrap_err().to_string();
        assert!(refused.contains("duramen token keys --public"), "{refused}");
    }

    #[test]
    fn new_files_can_be_checked_beside_a_running_node() {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = settings_in(directory.path());
        let _running = DataDir::open(&settings.data_dir).unwrap();
        assert_eq!(rehearse(&settings).unwrap(), Vec::<String>::new());
        settings.tls.dir = Some(directory.path().join("nowhere"));
        assert!(matches!(rehearse(&settings), Err(NodeError::Tls(_))));
    }

    #[test]
    fn a_member_without_its_controller_does_not_start() {
        let directory = tempfile::tempdir().unwrap();
        let settings = settings_in(directory.path());
        let data_dir = DataDir::open(&settings.data_dir).unwrap();
        let cluster = Cluster { cluster_id: "c1".into(), node: NodeId(1) };
        data_dir.set_cluster(&cluster).unwrap();
        drop(data_dir);
        let refused = rehearse(&settings).unwrap_err();
        assert!(refused.to_string().contains("controller is gone"), "{refused}");
        fs::create_dir(settings.data_dir.join("controller")).unwrap();
        rehearse(&settings).unwrap();
    }
}
