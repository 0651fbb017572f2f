//! Connects the controller, the replicators and gossip. When the node becomes a cluster member, this module records
//! that in the data directory and starts the actors that a member needs.
//!
//! Start with `ClusterComponents`. `controller.rs`, `peers.rs` and `membership.rs` each add one kind of actor to the
//! supervision tree, and `handover.rs` transfers leadership before the node stops.

pub mod advertise;
pub mod calls;
pub mod controller;
pub mod handover;
pub mod membership;
pub mod peers;
pub mod usage;

use crate::replicas::case_conflicts::ignores_case;
use crate::replicas::files::CONTROLLER;
use crate::replicas::partition::{ReplicaStartSpec, RunningReplica, SharedReplicaDeps};
use crate::security::peer_proof;
use crate::tree::{supervisor, task};
use calls::ControllerPeerClient;
use duramen_actors::controller::{
    Control, ControlParts, Formation, FormationHost, FormationOptions, MaintenanceOptions,
    ReplicaControl,
};
use duramen_actors::groups::Groups;
use duramen_actors::handle::PartitionHandle;
use duramen_actors::membership::{LocalNodeInfo, fallback_addresses};
use duramen_actors::raft::Transfer;
use duramen_actors::replicator::{OutboxLimits, Peers, PeersParts, ReplicatorOptions};
use duramen_api::addresses::{Addresses, LocalIdentity, NodeLocation};
use duramen_api::control::KnownMember;
use duramen_api::control::{Answering, ControlApi};
use duramen_api::presence::PresenceBoard;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_metadata::cluster::{
    AccessChange, CONTROLLER_VOTERS_MAX, Command, NodeReport, PROTOCOL_MIN, TopicSettings, Usage,
};
use duramen_model::{GroupId, NodeId, ReplicaId, with_causes};
use duramen_ops::data_dir::{Cluster as ClusterRecord, DataDir};
use duramen_ops::settings::Settings;
use duramen_raft::TargetMembers;
use duramen_supervision::{Exhausted, Strategy, Supervisor};
use parking_lot::Mutex;
use peers::{KnownMembers, TellReplicas, follow_members, spawn_replicators};
use slog::{o, warn};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use usage::PartitionUsageMeter;

/// The components of a node that deal with its cluster.
#[derive(Clone)]
pub struct ClusterComponents {
    pub control: Arc<dyn ControlApi>,
    pub presence: PresenceBoard,
    pub addresses: Arc<Addresses>,
    /// This node's identity, set once it is a member.
    pub identity: Arc<OnceLock<LocalIdentity>>,
    pub replica_control: Arc<dyn ReplicaControl>,
    /// Measures partition sizes and activity for [`ReplicaControl::usage`]. It is set later during startup.
    pub usage_meter: Arc<OnceLock<PartitionUsageMeter>>,
    /// The node's side of bootstrapping or joining a cluster, or `None` on a mirror.
    pub formation_host: Option<Arc<ClusterComponentStarter>>,
    /// This node's replica of the controller's Raft group. It is set once the replica has started.
    pub controller: Arc<OnceLock<PartitionHandle>>,
}

impl ClusterComponents {
    /// Adds the controller, the replicators and gossip under the root supervisor.
    pub fn spawn(
        root: &Supervisor,
        context: &SharedReplicaDeps,
        data_dir: &Arc<DataDir>,
        peers: Arc<Peers>,
        rpc_addr: SocketAddr,
    ) -> Self {
        let SharedReplicaDeps { settings, clock, logger, groups, live, .. } = context;
        let presence = context.presence.clone();
        let meter = Arc::<OnceLock<PartitionUsageMeter>>::default();
        let replica_control: Arc<dyn ReplicaControl> =
            Arc::new(LocalRaftGroupAdmin(Arc::clone(groups), Arc::clone(&meter)));
        let calls = ControllerPeerClient::new(
            context.tls.clone(),
            peer_proof(settings),
            fallback_addresses(&presence),
        );
        let control = Control::new(ControlParts {
            live: Arc::clone(live),
            presence: presence.clone(),
            calls: Arc::new(calls),
            acts: Arc::clone(&replica_control),
            clock: Arc::clone(clock),
            logger: logger.new(o!("actor" => "node/controller")),
        });
        control.set_disk_ignores_case(ignores_case(&settings.data_dir));
        control.use_connections(Arc::downgrade(&peers) as _);
        let shared: Arc<dyn ControlApi> = Arc::new(control.clone());
        let addresses = Arc::new(Addresses::new(shared, presence.clone()));
        let identity = Arc::<OnceLock<LocalIdentity>>::default();
        // Restart children individually, so that the catalogue actor survives a restart of the controller's Raft group.
        let own = root.supervisor(supervisor(
            "controller",
            Strategy::OneForOne,
            Exhausted::Quarantine,
            settings,
        ));
        let replicators = ReplicatorSpawnDeps {
            peers,
            root: root.clone(),
            parent: spawn_replicators(root),
            addresses: Arc::clone(&addresses),
            known_members: KnownMembers::of(data_dir.path()),
        };
        let controller = Arc::<OnceLock<PartitionHandle>>::default();
        let formation_host = Arc::new(ClusterComponentStarter {
            controller: Arc::clone(&controller),
            context: context.clone(),
            data_dir: Arc::clone(data_dir),
            parent: own.clone(),
            group: Mutex::default(),
            identity: Arc::clone(&identity),
            replicators,
        });
        let me = membership::local_node_info(settings, data_dir, rpc_addr);
        let maintenance = MaintenanceOptions {
            remove_dead_after: settings.cluster.remove_dead_after,
            ..MaintenanceOptions::default()
        };
        let formation = formation_options(settings, &me);
        let shared_home: Arc<dyn FormationHost> = Arc::clone(&formation_host) as _;
        controller::spawn_controller(&own, &control, shared_home, formation, maintenance);
        let metrics = Arc::clone(&context.instruments.metrics);
        membership::spawn_membership(
            root,
            settings,
            metrics,
            presence.clone(),
            me,
            control.watch(),
        );
        let control = Arc::new(control);
        Self {
            control,
            presence,
            addresses,
            identity,
            replica_control,
            usage_meter: meter,
            formation_host: Some(formation_host),
            controller,
        }
    }

    /// Creates the components for a node outside any cluster, whose catalogue comes from `control`.
    pub fn none(context: &SharedReplicaDeps, control: Arc<dyn ControlApi>) -> Self {
        let presence = context.presence.clone();
        let addresses = Arc::new(Addresses::new(Arc::clone(&control), presence.clone()));
        let replica_control: Arc<dyn ReplicaControl> =
            Arc::new(LocalRaftGroupAdmin(Arc::clone(&context.groups), Arc::default()));
        let (identity, meter, controller) = Default::default();
        Self {
            control,
            presence,
            addresses,
            identity,
            replica_control,
            usage_meter: meter,
            formation_host: None,
            controller,
        }
    }
}

fn formation_options(settings: &Settings, me: &LocalNodeInfo) -> FormationOptions {
    let joins = settings.gossip.joins();
    let cluster_id = uuid::Uuid::new_v4().to_string();
    let usual = FormationOptions::new(own_node_report(settings, me), joins, Vec::new(), cluster_id);
    FormationOptions { founders: settings.cluster.founders.clone(), ..usual }
}

/// Builds the node's catalogue entry from its gossiped information, its gossip address and its version.
fn own_node_report(settings: &Settings, me: &LocalNodeInfo) -> NodeReport {
    let gossip = &settings.gossip;
    let LocalNodeInfo { uuid, name, rpc_addr, protocol_max, labels, known: _ } = me.clone();
    NodeReport {
        uuid,
        name,
        rpc_addr,
        gossip_addr: gossip.advertise.unwrap_or(gossip.addr).to_string(),
        version: env!("CARGO_PKG_VERSION").into(),
        protocol_min: PROTOCOL_MIN,
        protocol_max,
        labels,
    }
}

/// Performs the local steps of becoming a cluster member, such as starting the controller's replica and the
/// replicators.
pub struct ClusterComponentStarter {
    context: SharedReplicaDeps,
    data_dir: Arc<DataDir>,
    parent: Supervisor,
    pub(crate) group: Mutex<Option<RunningReplica>>,
    /// The partition handle of the controller's replica in `group`, for code that only needs to read from it.
    pub(crate) controller: Arc<OnceLock<PartitionHandle>>,
    identity: Arc<OnceLock<LocalIdentity>>,
    replicators: ReplicatorSpawnDeps,
}

struct ReplicatorSpawnDeps {
    pub(crate) peers: Arc<Peers>,
    root: Supervisor,
    parent: Supervisor,
    addresses: Arc<Addresses>,
    known_members: KnownMembers,
}

impl std::fmt::Debug for ClusterComponentStarter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ClusterComponentStarter({:?})", self.data_dir.cluster())
    }
}

impl ClusterComponentStarter {
    /// Returns this node's replica of the controller's Raft group, if it has one.
    pub fn group(&self) -> Option<RunningReplica> {
        self.group.lock().clone()
    }

    /// Writes the files that a member needs for its next start. This must happen before the `CLUSTER` file marks the
    /// node as a member. Blocks on disk I/O.
    fn prepare_membership(&self) -> std::io::Result<()> {
        // Create the directory now, so that it exists before `CLUSTER` does. The controller's log also creates it, but
        // on another thread and possibly too late.
        if !is_injected(InjectedBug::ClusterBeforeController) {
            self.context.disk.create_dir_all(&self.data_dir.path().join(CONTROLLER))?;
        }
        if is_injected(InjectedBug::ClusterBeforeMembers) {
            return Ok(());
        }
        // Save the member list. Without it, the restarted node would reject the peers that must send it the catalogue.
        self.replicators.known_members.save(&self.replicators.addresses.members())
    }

    /// Sets the node's identity and starts its replicators. Does nothing if the node is not a cluster member yet, or if
    /// the replicators have already been started.
    fn start_replicators(&self) {
        let Some(ClusterRecord { cluster_id, node }) = self.data_dir.cluster().cloned() else {
            return;
        };
        let uuid = self.data_dir.node_id().to_owned();
        let me = LocalIdentity { cluster_id, node, uuid };
        if self.identity.set(me.clone()).is_err() {
            return;
        }
        let SharedReplicaDeps { settings, logger, live, groups, shards, seed, tls, .. } =
            &self.context;
        let ReplicatorSpawnDeps { peers, root, parent, addresses, known_members: known } =
            &self.replicators;
        let logger = logger.new(o!("actor" => parent.path().to_string()));
        match known.load() {
            // The list is empty on a restored node, which has no `members.json`.
            Ok(members) if members.is_empty() => {}
            Ok(members) => addresses.set_listed(members),
            Err(error) => warn!(logger, "the members of the last run are not known";
                "error" => %error),
        }
        let parts = PeersParts {
            me,
            addresses: Arc::clone(addresses),
            live: Arc::clone(live),
            events: Arc::new(TellReplicas(Arc::clone(groups))),
            options: ReplicatorOptions {
                outbox: OutboxLimits {
                    messages_max: settings.replicator.queue_messages_max as usize,
                    bytes_max: settings.replicator.queue_bytes_max.bytes(),
                },
                proof: peer_proof(settings),
                ..ReplicatorOptions::default()
            },
            tls: tls.clone(),
            seed: *seed,
        };
        let peers = Arc::clone(peers);
        let parent = parent.clone();
        let shards = Arc::clone(shards);
        let known = known.clone();
        task::spawn(root, "members", move || {
            let peers = Arc::clone(&peers);
            let parent = parent.clone();
            let shards = Arc::clone(&shards);
            let place = move |nodes: &BTreeSet<NodeId>| shards.place_replicators(nodes);
            follow_members(peers, parent, place, parts.clone(), known.clone(), logger.clone())
        });
    }
}

impl FormationHost for ClusterComponentStarter {
    fn cluster(&self) -> Option<(String, NodeId)> {
        self.data_dir.cluster().map(|record| (record.cluster_id.clone(), record.node))
    }

    fn set_cluster(&self, cluster_id: &str, node: NodeId) -> Result<(), String> {
        self.prepare_membership().map_err(|error| with_causes(&error))?;
        let record = ClusterRecord { cluster_id: cluster_id.into(), node };
        self.data_dir.set_cluster(&record).map_err(|error| with_causes(&error))?;
        self.start_replicators();
        Ok(())
    }

    fn first_changes(&self) -> Vec<Command> {
        let admin = self.context.settings.access.first_admin.as_deref();
        admin.into_iter().flat_map(AccessChange::first_for).map(Command::Access).collect()
    }

    fn first_deletion_grace(&self) -> Option<std::time::Duration> {
        self.context.settings.cluster.first_deletion_grace
    }

    fn meet(&self, members: &[KnownMember]) {
        let members = members.iter().cloned();
        let listed = members.map(|KnownMember { node, uuid, rpc_addr, name }| {
            // Peers' certificates are checked against these names until the catalogue arrives.
            (node, NodeLocation { uuid, rpc_addr, name })
        });
        self.replicators.addresses.set_listed(listed);
    }

    fn plant(&self, me: ReplicaId, formation: Formation) -> PartitionHandle {
        let mut group = self.group.lock();
        if let Some(started) = &*group {
            return started.handle.clone();
        }
        let plan = ReplicaStartSpec {
            group: GroupId::CONTROLLER,
            topic_partition: None,
            replica_id: me,
            initial_voters: match formation {
                Formation::Found => vec![me],
                Formation::Join | Formation::Known => Vec::new(), // they are in the group's log
            },
            settings: TopicSettings::default(),
            rebuilt_by: None,
        };
        let started = RunningReplica::start(&self.parent, &self.context, &plan)
            .expect("the tree is running, and the group's name is unique");
        let handle = started.handle.clone();
        self.controller.get_or_init(|| handle.clone());
        *group = Some(started);
        drop(group);
        self.start_replicators();
        handle
    }
}

/// Changes the membership and leadership of Raft groups through their Raft actors on this node.
#[derive(Debug)]
struct LocalRaftGroupAdmin(Arc<Groups>, Arc<OnceLock<PartitionUsageMeter>>);

impl LocalRaftGroupAdmin {
    pub(crate) fn local_replica(
        &self,
        group: GroupId,
    ) -> Result<duramen_actors::groups::LocalReplica, String> {
        self.0.get(group).ok_or_else(|| format!("this node has no replica of {group}"))
    }
}

impl ReplicaControl for LocalRaftGroupAdmin {
    fn desire(&self, group: GroupId, mut replicas: Vec<ReplicaId>) -> Result<(), String> {
        let voters_max =
            if group == GroupId::CONTROLLER { CONTROLLER_VOTERS_MAX } else { usize::MAX };
        let learners = replicas.split_off(replicas.len().min(voters_max));
        self.desire_with_learners(group, replicas, learners)
    }

    fn desire_with_learners(
        &self,
        group: GroupId,
        voters: Vec<ReplicaId>,
        learners: Vec<ReplicaId>,
    ) -> Result<(), String> {
        self.local_replica(group)?.set_targets(TargetMembers { voters, learners });
        Ok(())
    }

    fn transfer(&self, group: GroupId, to: Option<ReplicaId>) -> Result<(), String> {
        self.local_replica(group)?.raft.tell(Transfer { to }).map_err(|refused| refused.to_string())
    }

    fn usage(&self) -> Answering<BTreeMap<GroupId, Usage>> {
        let meter = self.1.get().cloned();
        Box::pin(async move {
            let Some(meter) = meter else { return Ok(BTreeMap::new()) };
            Ok(meter.measure().await.unwrap_or_default())
        })
    }
}
