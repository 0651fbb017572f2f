//! Tracks which nodes are reachable, according to gossip and to this node's connections. This is only a hint, because
//! the catalogue decides which nodes are members.

use duramen_model::NodeId;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The liveness of a node according to gossip.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Seen {
    /// The node is reachable.
    Alive,
    /// The node has not responded recently.
    Suspect,
    /// The node was declared dead.
    Dead,
    /// The node announced that it is leaving.
    Left,
}

/// The version of the report that a node gossips about itself. Versions are compared first by `generation` and then by
/// `version`, so a report made after a restart supersedes all reports made before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ReportVersion {
    /// A number that increases at each start of the node.
    pub generation: u64,
    /// A number that starts at 1 and increases at each change of the report.
    pub version: u64,
}

impl ReportVersion {
    /// Returns whether a report with the version `incoming` replaces one with this version. It does if `incoming` is
    /// the same or newer.
    pub fn yields_to(self, incoming: Self) -> bool {
        incoming >= self
    }
}

/// A node's gossip report about itself, together with the node's liveness according to gossip.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Present {
    /// The UUID of the node's data directory.
    pub uuid: String,
    /// The node's id, if it is a member of a cluster.
    pub node: Option<NodeId>,
    /// The id of the node's cluster, or an empty string if it has not joined one yet.
    pub cluster_id: String,
    /// The node's name.
    pub name: String,
    /// The address at which clients and other nodes reach the node.
    pub rpc_addr: String,
    /// The node's gossip address.
    pub gossip_addr: String,
    /// The highest protocol version that the node supports.
    pub protocol_max: u32,
    /// The node's labels, for example `rack`.
    pub labels: BTreeMap<String, String>,
    /// The version of this report.
    pub told: ReportVersion,
    /// The node's liveness according to gossip.
    pub seen: Seen,
    /// The time at which `seen` last changed, on this node's monotonic clock.
    pub since: Duration,
}

/// All nodes that gossip knows, by uuid, including this node.
pub type Presence = BTreeMap<String, Present>;

/// Returns a checksum of the nodes that are alive or suspect, and of the versions of their reports. Two nodes with the
/// same view compute the same checksum. It detects accidental differences, but offers no protection against an
/// attacker.
pub fn presence_checksum(presence: &Presence) -> u32 {
    let mut sum = 0;
    let there = presence.values().filter(|present| present.seen <= Seen::Suspect);
    for Present { uuid, told: claim, .. } in there {
        // Include the UUID's length, so that the boundary between two UUIDs is unambiguous.
        let parts = [uuid.len() as u64, claim.generation, claim.version];
        sum = crc32c::crc32c_append(sum, uuid.as_bytes());
        sum = parts.iter().fold(sum, |sum, part| crc32c::crc32c_append(sum, &part.to_le_bytes()));
    }
    sum
}

/// This node's connections to other nodes. They reveal a lost node sooner than gossip does.
pub trait Connections: Send + Sync + fmt::Debug {
    /// Whether there is a connection to a node now. A node without one is treated as dead.
    fn reaches(&self, node: NodeId) -> bool;

    /// Returns whether an expected connection to a node is missing, because it was lost or cannot be established.
    fn misses(&self, node: NodeId) -> bool;

    /// Like [`Connections::misses`], but false while the first connection is being opened, or one is being replaced on
    /// purpose, as after a renewal of certificates.
    fn has_lost(&self, node: NodeId) -> bool {
        self.misses(node)
    }

    /// Subscribes to established and lost connections. The default returns a closed channel.
    fn watch(&self) -> watch::Receiver<()> {
        watch::channel(()).1
    }
}

/// Two running processes that claim to be the same node, because one uses a copy of the other's data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Duplicate {
    /// The node's name.
    pub name: String,
    /// The gossip addresses of the two processes.
    pub gossip_addrs: [SocketAddr; 2],
}

impl Duplicate {
    /// The advice that tells the operator how to resolve a duplicate node.
    pub const ADVICE: &str = "stop the one that runs on the copy; to add its machine to the \
        cluster, start it with an empty --data-dir, a name of its own and --join";
}

impl fmt::Display for Duplicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, gossip_addrs: [one, other] } = self;
        write!(
            f,
            "node {name} runs twice, with the gossip addresses {one} and {other}: one has a copy \
             of the other's data directory, as on a cloned machine"
        )
    }
}

/// Publishes gossip's view of the cluster's nodes to its subscribers.
#[derive(Debug, Clone)]
pub struct PresenceBoard(
    Arc<watch::Sender<Arc<Presence>>>,
    watch::Sender<Vec<Duplicate>>,
    watch::Sender<OtherClusters>,
);

/// The ids of other clusters that this node may be meant to belong to.
#[derive(Debug, Clone, Default)]
pub struct OtherClusters {
    /// A cluster whose member has called this node's address, expecting another of its members there.
    pub calling: Option<String>,
    /// A cluster that has answered at one of this node's join addresses.
    pub at_seed: Option<String>,
    /// Whether that cluster has had several members.
    pub is_seed_larger: bool,
}

impl Default for PresenceBoard {
    fn default() -> Self {
        Self(
            Arc::new(watch::channel(Arc::default()).0),
            watch::channel(Vec::new()).0,
            watch::Sender::default(),
        )
    }
}

impl PresenceBoard {
    /// Publishes gossip's current view of the nodes. Subscribers are woken only if the view has changed.
    pub fn tell(&self, presence: Presence) {
        self.0.send_if_modified(|known| {
            let is_news = **known != presence;
            if is_news {
                *known = Arc::new(presence);
            }
            is_news
        });
    }

    /// Returns gossip's current view of the nodes.
    pub fn now(&self) -> Arc<Presence> {
        self.0.borrow().clone()
    }

    /// Subscribes to changes of gossip's view of the nodes.
    pub fn watch(&self) -> watch::Receiver<Arc<Presence>> {
        self.0.subscribe()
    }

    /// Publishes the duplicated nodes, for which a second process runs on a copy of the node's data directory.
    pub fn set_duplicates(&self, duplicates: Vec<Duplicate>) {
        self.1.send_replace(duplicates);
    }

    /// Records an encounter with another cluster.
    pub fn note_other_cluster(&self, note: impl FnOnce(&mut OtherClusters)) {
        self.2.send_modify(note);
    }

    /// Subscribes to the encounters with other clusters.
    pub fn other_clusters(&self) -> watch::Receiver<OtherClusters> {
        self.2.subscribe()
    }

    /// Returns the duplicated nodes, for which a second process runs on a copy of the node's data directory.
    pub fn duplicates(&self) -> Vec<Duplicate> {
        self.1.borrow().clone()
    }

    /// Replaces the host name in a live node's `rpc_addr` with the IP address from which that node gossips.
    pub fn resolve(&self, rpc_addr: &str) -> Option<SocketAddr> {
        if rpc_addr.parse::<SocketAddr>().is_ok() {
            return None;
        }
        let port = rpc_addr.rsplit_once(':')?.1.parse().ok()?;
        let presence = self.now();
        let alive =
            presence.values().filter(|it| it.rpc_addr == rpc_addr && it.seen == Seen::Alive);
        // A replaced node counts as alive for a few seconds, beside its successor.
        let newest = alive.max_by_key(|it| it.told)?;
        let ip = newest.gossip_addr.parse::<SocketAddr>().ok()?.ip();
        // A loopback address never moves, and several nodes share it.
        (!ip.is_loopback()).then_some(SocketAddr::new(ip, port))
    }

    /// Returns the gRPC address that a member announces, if that member is alive.
    pub fn announced_address(&self, node: NodeId) -> Option<String> {
        let presence = self.0.borrow();
        let present = presence.values().find(|present| present.node == Some(node))?;
        let is_usable = present.seen == Seen::Alive && !present.rpc_addr.is_empty();
        is_usable.then(|| present.rpc_addr.clone())
    }

    /// Returns gossip's view of a member, or `None` if gossip does not know it.
    pub fn of(&self, node: NodeId) -> Option<Present> {
        self.0.borrow().values().find(|present| present.node == Some(node)).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn any_claim() -> impl Strategy<Value = ReportVersion> {
        (0..3_u64, 0..3_u64).prop_map(|(generation, version)| ReportVersion { generation, version })
    }

    fn present(uuid: &str, claim: ReportVersion, seen: Seen) -> (String, Present) {
        let present = Present {
            uuid: uuid.into(),
            node: None,
            cluster_id: String::new(),
            name: uuid.into(),
            rpc_addr: "127.0.0.1:8400".into(),
            gossip_addr: "127.0.0.1:8401".into(),
            protocol_max: 1,
            labels: BTreeMap::new(),
            told: claim,
            seen,
            since: Duration::ZERO,
        };
        (uuid.into(), present)
    }

    proptest! {
        #[test]
        fn in_whatever_order_claims_come_the_newest_is_kept(
            claims in prop::collection::vec(any_claim(), 1..20),
        ) {
            let keep = |known: ReportVersion, claim: ReportVersion| if known.yields_to(claim) { claim } else { known };
            let kept = claims.iter().copied().reduce(keep);
            prop_assert_eq!(kept, claims.iter().copied().max());
            prop_assert_eq!(claims.iter().rev().copied().reduce(keep), kept);
        }

        #[test]
        fn a_later_start_wins_over_any_number_of_changes_and_a_tie_takes_what_comes_in(
            a in any_claim(),
            b in any_claim(),
        ) {
            let wanted = b.generation > a.generation
                || b.generation == a.generation && b.version >= a.version;
            prop_assert_eq!(a.yields_to(b), wanted);
            prop_assert!(a.yields_to(a));
        }

        #[test]
        fn two_views_are_one_number_exactly_where_they_show_the_same(
            left in prop::collection::btree_map("[abc]{1,2}", any_claim(), 0..4),
            right in prop::collection::btree_map("[abc]{1,2}", any_claim(), 0..4),
        ) {
            let seen = |view: &BTreeMap<String, ReportVersion>| -> Presence {
                view.iter().map(|(uuid, claim)| present(uuid, *claim, Seen::Alive)).collect()
            };
            prop_assert_eq!(presence_checksum(&seen(&left)) == presence_checksum(&seen(&right)), left == right);
        }
    }

    #[test]
    fn a_node_that_is_gone_is_in_no_view() {
        let claim = ReportVersion { generation: 1, version: 1 };
        let both =
            |seen| Presence::from([present("a", claim, Seen::Alive), present("b", claim, seen)]);
        let alone = Presence::from([present("a", claim, Seen::Alive)]);
        assert_ne!(presence_checksum(&both(Seen::Alive)), presence_checksum(&alone));
        assert_eq!(presence_checksum(&both(Seen::Dead)), presence_checksum(&alone));
        assert_eq!(presence_checksum(&both(Seen::Left)), presence_checksum(&alone));
    }

    #[test]
    fn a_host_name_resolves_to_the_newest_live_node_that_advertises_it() {
        let nodes = [
            ("a:8400", "10.0.0.2:8401", 2, Seen::Alive),
            ("a:8400", "10.0.0.3:8401", 1, Seen::Alive),
            ("dead:8400", "10.0.0.4:8401", 1, Seen::Dead),
            ("local:8400", "127.0.0.1:8401", 1, Seen::Alive),
            ("10.1.0.5:8400", "10.0.0.5:8401", 1, Seen::Alive),
        ];
        let presence = nodes.map(|(rpc_addr, gossip_addr, generation, seen)| {
            let present = Present {
                uuid: gossip_addr.into(),
                node: None,
                cluster_id: String::new(),
                name: String::new(),
                rpc_addr: rpc_addr.into(),
                gossip_addr: gossip_addr.into(),
                protocol_max: 1,
                labels: BTreeMap::new(),
                told: ReportVersion { generation, version: 1 },
                seen,
                since: Duration::ZERO,
            };
            (present.uuid.clone(), present)
        });
        let board = PresenceBoard::default();
        board.tell(presence.into());
        assert_eq!(board.resolve("a:8400").unwrap().to_string(), "10.0.0.2:8400");
        for address in ["dead:8400", "local:8400", "10.1.0.5:8400", "a:1"] {
            assert_eq!(board.resolve(address), None, "{address}");
        }
    }
}
