//! The connections to other nodes: a replicator for each other member in the catalogue.

use crate::replicas::files::CONTROLLER;
use crate::tree::task::{TracedTaskStep, blocking};
use duramen_actors::groups::Groups;
use duramen_actors::log::SingleNodeCheck;
use duramen_actors::raft::{EntriesStalled, PeerFound, PeerLost};
use duramen_actors::replicator::{PeerEvents, Peers, PeersParts};
use duramen_api::addresses::{Addresses, NodeLocation};
use duramen_log::disk::{Disk, RealDisk};
use duramen_model::NodeId;
use duramen_ops::data_dir::write_atomically;
use duramen_supervision::{
    ActorThread, Exhausted, Intensity, Order, Strategy, Supervisor, SupervisorSpec, TreeError,
};
use slog::{Logger, debug, warn};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const MEMBERS: &str = "members.json";

/// Informs every replica of this node that a peer cannot be reached, or can be reached again.
pub struct TellReplicas(pub Arc<Groups>);

impl PeerEvents for TellReplicas {
    fn unreachable(&self, node: NodeId) {
        for (_, here) in self.0.all() {
            // Ignore a failure to send, because the replica will notice by itself that the peer no longer responds.
            let _ = here.raft.tell(PeerLost { node });
        }
    }

    fn reachable(&self, node: NodeId) {
        for (_, here) in self.0.all() {
            // Ignore a failure to send. The message only wakes idle replicas, and an idle replica would accept it.
            let _ = here.raft.tell(PeerFound { node });
        }
    }

    fn entries_stalled(&self, node: NodeId) {
        for (_, here) in self.0.all() {
            // Ignore a failure to send, because a lasting fault is reported again.
            let _ = here.raft.tell(EntriesStalled { node });
        }
    }
}

/// The last known member list, saved in the data directory. It lets the node find a leader when all nodes start at
/// once. The list may be stale, and is first written before the `CLUSTER` file.
#[derive(Debug, Clone)]
pub struct KnownMembers(PathBuf);

type Members = BTreeMap<NodeId, NodeLocation>;

impl KnownMembers {
    /// Returns a handle to the member list in `data_dir`, without reading the file.
    pub fn of(data_dir: &Path) -> Self {
        Self(data_dir.join(MEMBERS))
    }

    /// Loads the saved members. The result is empty if the file does not exist.
    ///
    /// # Errors
    /// The file cannot be read or parsed.
    #[allow(clippy::disallowed_methods, reason = "a hint of a few nodes, no file of the log")]
    pub fn load(&self) -> io::Result<Members> {
        match std::fs::read(&self.0) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Members::new()),
            Err(error) => Err(error),
        }
    }

    /// Atomically replaces the saved member list. The change is durable when this method returns.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&self, members: &Members) -> io::Result<()> {
        write_atomically(self.data_dir(), MEMBERS, &serde_json::to_vec_pretty(members)?)
    }

    /// Returns whether the files show that the node has no peers. Blocks on disk I/O.
    pub fn is_single_node(&self) -> bool {
        let is_absent = |path: &Path| RealDisk.exists(path).is_ok_and(|exists| !exists);
        if is_absent(&self.0) {
            // A node with a controller has lost the list. One without has never been a member.
            return is_absent(&self.data_dir().join(CONTROLLER));
        }
        self.load().is_ok_and(|members| members.len() <= 1)
    }

    fn data_dir(&self) -> &Path {
        self.0.parent().unwrap_or(Path::new("."))
    }
}

/// What a running node knows about having peers.
#[derive(Debug)]
pub struct PeerEvidence {
    /// Read before anything runs, because a lost member list is rewritten while the catalogue is still incomplete.
    started_alone: bool,
    peers: Arc<Peers>,
}

impl PeerEvidence {
    pub fn new(started_alone: bool, peers: &Arc<Peers>) -> Self {
        Self { started_alone, peers: Arc::clone(peers) }
    }
}

/// A new member cannot catch up and become a voter before it has a replicator.
impl SingleNodeCheck for PeerEvidence {
    fn is_single_node(&self) -> bool {
        self.started_alone && self.peers.nodes().is_empty()
    }
}

/// Adds the replicators' supervisor under the root. No replicator is ever quarantined, because the restart limit is
/// higher than the restart backoff lets a replicator reach.
pub fn spawn_replicators(root: &Supervisor) -> Supervisor {
    root.supervisor(SupervisorSpec {
        order: Order::Together,
        intensity: Intensity { restarts_max: 1000, window: Duration::from_secs(60) },
        ..SupervisorSpec::new("replicators", Strategy::OneForOne, Exhausted::Quarantine)
    })
}

/// Maintains a replicator for each other member and keeps the saved member list current, until the supervision tree
/// stops. `place` chooses each replicator's thread. The caller must spawn this task only once the node has its identity.
pub(super) async fn follow_members(
    peers: Arc<Peers>,
    parent: Supervisor,
    place: impl Fn(&BTreeSet<NodeId>) -> BTreeMap<NodeId, ActorThread>,
    parts: PeersParts,
    known: KnownMembers,
    logger: Logger,
) {
    let tree = parent.handle();
    let me = parts.me.node;
    let addresses: Arc<Addresses> = Arc::clone(&parts.addresses);
    let mut changes = addresses.changes();
    let follow = async {
        let mut saved = Members::new();
        loop {
            let members = addresses.members();
            if members != saved {
                // Write on a blocking thread, because the control thread must stay responsive to detect a hung disk.
                let file = known.clone();
                let to_save = members.clone();
                match blocking(move || file.save(&to_save)).await {
                    Ok(()) => saved.clone_from(&members),
                    Err(error) => warn!(logger, "the members cannot be saved for the next start";
                        "error" => %error),
                }
            }
            let others: BTreeSet<NodeId> = members.into_keys().filter(|node| *node != me).collect();
            let step = TracedTaskStep::named("FollowMembers");
            let followed = peers.set_on(&place(&others), &parent, &parts).await;
            step.end(followed.is_ok());
            match followed {
                Ok(()) => debug!(logger, "peers"; "nodes" => ?peers.nodes()),
                Err(TreeError::Ended) => return,
                Err(error) => warn!(logger, "cannot update the replicators";
                    "error" => %error),
            }
            changes.next().await;
        }
    };
    tokio::select! {
        () = follow => {}
        _ = tree.outcome() => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_members_are_loaded_and_a_damaged_file_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let known = KnownMembers::of(directory.path());
        assert!(known.load().unwrap().is_empty());
        let place = NodeLocation { uuid: "u".into(), rpc_addr: "host:1".into(), name: "n".into() };
        let members = Members::from([(NodeId(7), place)]);
        known.save(&Members::new()).unwrap();
        known.save(&members).unwrap();
        assert_eq!(known.load().unwrap(), members);
        #[allow(clippy::disallowed_methods, reason = "damages what no disk of a log is")]
        std::fs::write(&known.0, b"not json").unwrap();
        assert_eq!(known.load().unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
