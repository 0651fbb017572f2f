//! Describes the cluster (topics, nodes and problems), and changes its catalogue on behalf of a client. Start reading
//! at `ClusterView` for descriptions, and at `change` for changes.

pub mod health;
mod problems;

use duramen_api::blocking::blocking;
use duramen_api::cluster_observer::ClusterObserver;
use duramen_api::cluster_time::WrongClock;
use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_api::control::{ControlApi, ControlError, until_complete};
use duramen_api::live::{Leader, LiveCluster};
use duramen_api::partition::LeaderHint;
use duramen_api::presence::{Connections, PresenceBoard, Seen};
use duramen_api::topics::CATALOGUE_RETRY_AFTER;
use duramen_client::wire::notes::notes;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::access::Gate;
use duramen_metadata::cluster::planner::PlannerInputs;
use duramen_metadata::cluster::view::ClusterSnapshot;
use duramen_metadata::cluster::{
    Catalogue, Command, Node, NodeState, Outcome, RejectionKind, Replica, ReplicaState, Topic,
    controller_group, is_hidden_setting, native_setting_name, restoring_message,
};
use duramen_model::{GroupId, NodeId, TopicName};
use duramen_net::authenticator::CallerAuthorizer;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// How long a request waits for a starting node to load the catalogue (the cluster metadata). In a single-node cluster,
/// loading takes milliseconds.
pub const CATALOGUE_WAIT: Duration = Duration::from_secs(1);
/// The maximum number of names listed in one message.
const LISTED_NAMES_MAX: usize = 5;

/// The error message for a request that needs the complete catalogue while this node is still behind.
pub const CATALOGUE_BEHIND: &str = "this node does not know all topics and nodes of its cluster \
     yet: retry in a moment, or try another node; if this lasts, run `duramen explain node` there, and \
     for a damaged controller replica see docs/runbooks.md, \"A replica is damaged\"";

/// Waits briefly for a node that has just started to load its catalogue. Returns whether it is loaded.
pub async fn wait_for_catalogue(control: &dyn ControlApi) -> bool {
    control.image().has_loaded() || wait_briefly(until_complete(control)).await
}

/// Waits for `event` for up to `CATALOGUE_WAIT`, and returns whether it has happened.
pub async fn wait_briefly(event: impl Future<Output = ()>) -> bool {
    tokio::time::timeout(CATALOGUE_WAIT, event).await.is_ok()
}

/// Changes the catalogue on a client's behalf, and records the outcome in the audit log. If the timeout `time` elapses
/// first, returns the error that `late` builds. The change may still be applied after such a timeout.
pub async fn change<E: From<ControlError> + Display>(
    control: &dyn ControlApi,
    auth: &CallerAuthorizer,
    command: Command,
    time: Duration,
    late: fn() -> E,
) -> Result<Outcome, E> {
    // Encoding thousands of ACLs would delay the heartbeats that this thread sends.
    let (what, command) = if matches!(command, Command::Access(_)) {
        blocking(move || (command.to_audit_text(), command)).await
    } else {
        (command.to_audit_text(), command)
    };
    await_and_audit(auth, what, control.change_for(auth.on_behalf(), command), time, late).await
}

/// Waits for the outcome of a submitted catalogue change, and records it in the audit log with the description `what`.
/// The timeout works as in [`change`].
pub async fn await_and_audit<E: From<ControlError> + Display>(
    auth: &CallerAuthorizer,
    what: String,
    response: duramen_api::control::Answering<Outcome>,
    time: Duration,
    late: fn() -> E,
) -> Result<Outcome, E> {
    let response = tokio::time::timeout(time, response).await;
    let is_denied = matches!(&response, Ok(Err(ControlError::Rejected(no))) if no.kind == RejectionKind::Denied);
    let changed = response.map_or_else(|_| Err(late()), |changed| changed.map_err(E::from));
    match &changed {
        Ok(_) => auth.audit_admin_action(what, "done".into()),
        Err(error) if is_denied => auth.audit_denied_command(what, error.to_string()),
        Err(error) => auth.audit_admin_action(what, error.to_string()),
    }
    changed
}

/// This node's view of the cluster.
#[derive(Debug, Clone)]
pub struct ClusterView {
    /// The API for reading and changing the catalogue.
    pub control: Arc<dyn ControlApi>,
    /// The known leader of each Raft group.
    pub live: Arc<LiveCluster>,
    /// The liveness of the nodes according to gossip.
    pub presence: PresenceBoard,
    /// The connections to other nodes. They reveal a lost node earlier than gossip does.
    pub peers: Arc<dyn Connections>,
    /// This node's access control.
    pub gate: Gate,
}

impl ClusterView {
    /// Returns each clock that is far off, with a sentence that names its node.
    pub fn wrong_clocks(&self) -> Vec<(WrongClock, String)> {
        let Some(me) = self.control.node() else { return Vec::new() };
        let catalogue = self.control.catalogue();
        let describe = |clock: WrongClock| {
            let name = catalogue.node_name(clock.peer.unwrap_or(me));
            (clock, clock.sentence(&name, &catalogue.node_name(me)))
        };
        self.live.time.wrong_clocks().into_iter().map(describe).collect()
    }

    fn observer<'v>(&'v self, catalogue: &'v Catalogue) -> ClusterObserver<'v> {
        ClusterObserver {
            catalogue,
            me: self.control.node(),
            gossip: self.presence.now(),
            connections: Some(&*self.peers),
            reports: &self.live.conditions,
        }
    }

    /// Returns what each member of `catalogue` and its replicas can do now.
    pub fn snapshot(&self, catalogue: &Catalogue) -> ClusterSnapshot {
        self.observer(catalogue).snapshot()
    }

    /// Returns the members that may be running, because gossip sees them or this node has a connection to them.
    pub fn alive(&self, catalogue: &Catalogue) -> BTreeSet<NodeId> {
        let snapshot = self.snapshot(catalogue);
        snapshot.members().filter(|(_, node)| !node.is_down()).map(|(id, _)| id).collect()
    }

    /// Returns the nodes that have announced their shutdown through gossip.
    pub fn stopped(&self) -> BTreeSet<NodeId> {
        let present = self.presence.now();
        present
            .values()
            .filter(|member| member.seen == Seen::Left)
            .filter_map(|member| member.node)
            .collect()
    }

    /// Whether clients may be sent to a node. A working connection to it is enough, whatever gossip says.
    pub fn is_there(&self, node: NodeId) -> bool {
        self.observer(&self.control.catalogue()).is_available_to_clients(node)
    }

    /// Returns who leads a Raft group. Routing, metadata, metrics and diagnoses all use this answer.
    pub fn leader(&self, group: GroupId) -> Leader {
        self.live.leader(group, &*self.peers)
    }

    /// Like [`ClusterView::leader`], with the address to which requests go.
    pub fn leader_hint(&self, group: GroupId) -> Option<LeaderHint> {
        let Leader { node, term } = self.leader(group);
        node.map(|node| LeaderHint { node, rpc_addr: self.address_of(node), term })
    }

    /// Returns the address at which clients reach `node`, or an empty string if it is unknown.
    pub fn address_of(&self, node: NodeId) -> String {
        // Prefer the address that the node announces through gossip, because the one in the catalogue may be older.
        let listed = || self.control.catalogue().nodes.get(&node).map(|node| node.rpc_addr.clone());
        self.presence.announced_address(node).or_else(listed).unwrap_or_default()
    }

    /// Returns the complete catalogue. A node that has just started may have loaded only some of it, so this waits
    /// briefly for the rest.
    ///
    /// # Errors
    /// Fails if the catalogue is still incomplete after the wait. The caller should retry later.
    pub async fn whole_catalogue(&self) -> Result<Arc<Catalogue>, ControlError> {
        let control = &self.control;
        if wait_for_catalogue(&**control).await {
            return Ok(control.catalogue());
        }
        let reason = match self.control.leader() {
            _ if self.control.image().joining().is_some() => "it is waiting to join",
            None => "the controller has no known leader",
            Some(_) => "it is still loading them after startup",
        };
        let message = format!(
            "this node does not know all topics and nodes of its cluster yet ({reason}): retry in a \
             moment, or try another node; run `duramen explain node` for details"
        );
        Err(ControlError::Unavailable { message, retry_after: CATALOGUE_RETRY_AFTER })
    }

    /// Returns a catalogue that is recent enough to tell whether the topic exists. If the local catalogue lacks the
    /// topic, the controller must first confirm that the catalogue is up to date.
    ///
    /// # Errors
    /// See [`ClusterView::whole_catalogue`].
    pub async fn catalogue_with(&self, name: &TopicName) -> Result<Arc<Catalogue>, ControlError> {
        let catalogue = self.whole_catalogue().await?;
        if catalogue.topics.contains_key(name) {
            return Ok(catalogue);
        }
        if let Ok(confirmed) = ConfirmedCatalogue::read(&*self.control).await {
            return Ok(Arc::clone(&confirmed));
        }
        let message = CATALOGUE_BEHIND.into();
        Err(ControlError::Unavailable { message, retry_after: CATALOGUE_RETRY_AFTER })
    }

    /// Describes a topic.
    pub fn topic(&self, name: &TopicName, topic: &Topic) -> pb::TopicDescription {
        let partitions = (0u32..).zip(&topic.partitions);
        let partitions = partitions.map(|(partition, placement)| {
            let group = GroupId::partition_of(topic.id, partition);
            let Leader { node, term } = self.leader(group);
            pb::PartitionPlacement {
                partition,
                leader: node.map_or(0, |node| node.0),
                term: term.0,
                replicas: placement.replicas.iter().map(replica).collect(),
            }
        });
        pb::TopicDescription {
            name: name.to_string(),
            id: topic.id.0,
            replication_factor: topic.replication_factor,
            settings: Some(pb::TopicSettings {
                // Omit Kafka's aliases for settings. They are only stored so that Kafka clients read back the values
                // they set.
                values: (topic.settings.0.clone().into_iter())
                    .filter(|(key, _)| {
                        native_setting_name(key).is_none() && !is_hidden_setting(key)
                    })
                    .collect(),
            }),
            partitions: partitions.collect(),
        }
    }

    /// Returns the status of the whole cluster.
    pub fn status(&self) -> pb::ClusterStatus {
        let catalogue = self.control.catalogue();
        let snapshot = self.snapshot(&catalogue);
        let controller = self.leader(GroupId::CONTROLLER);
        let mut leaders: BTreeMap<NodeId, u32> = BTreeMap::new();
        for (group, ..) in catalogue.partitions() {
            if let Some(node) = self.leader(group).node {
                *leaders.entry(node).or_default() += 1;
            }
        }
        let nodes = catalogue.nodes.iter().map(|(id, node)| {
            let leads = leaders.get(id).copied().unwrap_or_default();
            self.node(&catalogue, *id, node, leads)
        });
        let (problems, trouble_codes) = self.describe_problems(&catalogue);
        let mut status = pb::ClusterStatus {
            cluster_id: catalogue.cluster_id.clone(),
            node: self.control.node().map_or(0, |node| node.0),
            controller_leader: controller.node.map_or(0, |node| node.0),
            controller_term: controller.term.0,
            protocol: catalogue.protocol,
            nodes: nodes.collect(),
            topics: catalogue.topics.iter().map(|(name, topic)| self.topic(name, topic)).collect(),
            healthy: problems.is_empty(),
            troubles: problems,
            trouble_codes,
            protocol_available: catalogue.protocol_to_raise().unwrap_or(catalogue.protocol),
            notes: Vec::new(),
            backup_age_ms: None,
            node_problems: Vec::new(),
            reports_node_problems: true,
            shared_settings: Default::default(),
        };
        status.notes = notes(&status);
        status.notes.extend(self.wrong_clocks().into_iter().map(|(_, sentence)| sentence));
        status.notes.extend(snapshot.overrides().maintenance().keys().map(|node| {
            format!(
                "{} is in maintenance: `duramen node maintenance {} off` ends that",
                catalogue.node_name(*node),
                catalogue.node_argument(*node)
            )
        }));
        status.notes.extend(self.recovery_note(&catalogue, &snapshot).map(String::from));
        status.notes.extend(unmatchable_subjects_note(&catalogue));
        let all = self.control.catalogue_with_hidden();
        // A node that leaves waits for the replicas of deleted topics too.
        let placed = if all.deleted_topics().next().is_some() { &all } else { &catalogue };
        status.notes.extend(blocked_placement_notes(placed, snapshot));
        status
            .notes
            .extend(all.restoring().map(|(name, _, origin)| restoring_message(name, origin)));
        status
    }

    fn node(&self, catalogue: &Catalogue, id: NodeId, node: &Node, leaders: u32) -> pb::NodeStatus {
        let presence = match self.observer(catalogue).gossip_state(id) {
            _ if node.state == NodeState::Removed => "unknown",
            Some(seen) => gossip_state_name(seen),
            None => "unknown",
        };
        let state = match node.state {
            NodeState::Active => "active",
            NodeState::Leaving => "leaving",
            NodeState::Removed => "removed",
        };
        // If the node was configured with gossip port 0, the catalogue lacks the port that the operating system chose,
        // so use the address that gossip reports.
        let chosen = if node.gossip_addr.ends_with(":0") { self.presence.of(id) } else { None };
        let gossip_addr = chosen.map_or_else(|| node.gossip_addr.clone(), |seen| seen.gossip_addr);
        let is_leaving = node.state == NodeState::Leaving;
        pb::NodeStatus {
            id: id.0,
            uuid: node.uuid.clone(),
            name: node.name.clone(),
            rpc_addr: node.rpc_addr.clone(),
            gossip_addr,
            version: node.version.clone(),
            labels: node.labels.clone().into_iter().collect(),
            state: state.into(),
            presence: presence.into(),
            controller_voter: is_voter(catalogue, id),
            replicas: catalogue.hosted_by(id).count() as u32,
            leaders,
            maintenance: self.live.conditions.of(id).is_in_maintenance,
            progress: if is_leaving { describe_handover(catalogue, id) } else { String::new() },
        }
    }
}

/// Names the subjects of stored ACLs that match no client, because a deny ACL among them protects nothing.
fn unmatchable_subjects_note(catalogue: &Catalogue) -> Option<String> {
    let subjects = catalogue.access.policy.unmatchable_subjects();
    let subjects: Vec<_> = subjects.into_iter().map(String::from).collect();
    (!subjects.is_empty()).then(|| {
        format!(
            "the ACLs for {} match no client: replace them with ACLs for plain names; `duramen acl \
             list` shows them",
            join_names(&subjects)
        )
    })
}

/// Describes the partitions whose replicas cannot be added or removed now, with one note for each reason.
fn blocked_placement_notes(catalogue: &Catalogue, snapshot: ClusterSnapshot) -> Vec<String> {
    let inputs = PlannerInputs { snapshot, ..PlannerInputs::default() };
    let mut by_reason = BTreeMap::<String, Vec<String>>::new();
    for (group, reason) in inputs.blocked_partitions(catalogue) {
        by_reason.entry(reason).or_default().push(catalogue.name_of(group));
    }
    let notes = by_reason.iter().map(|(reason, names)| {
        format!("the placement of {} is waiting: {reason}", join_names(names))
    });
    notes.collect()
}

fn is_voter(catalogue: &Catalogue, node: NodeId) -> bool {
    catalogue.controller.voters.iter().any(|voter| voter.node() == node)
}

/// Describes what a leaving node still has to hand over.
pub fn describe_handover(catalogue: &Catalogue, node: NodeId) -> String {
    let left: Vec<_> = catalogue
        .hosted_by(node)
        .map(|here| format!("{}/{}", here.topic, here.partition))
        .collect();
    if !left.is_empty() {
        return format!("{} replicas to hand over: {}", left.len(), join_names(&left));
    }
    if is_voter(catalogue, node) {
        let others = controller_group(catalogue).len();
        return format!(
            "it still votes in the controller's group, which will continue with {others}"
        );
    }
    "the handover is complete: it is being removed".into()
}

/// Joins the first few names, and appends the number of those omitted.
pub fn join_names(names: &[String]) -> String {
    let shown =
        names.iter().take(LISTED_NAMES_MAX).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(LISTED_NAMES_MAX) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

fn replica(replica: &Replica) -> pb::ReplicaPlacement {
    let state = match replica.state {
        ReplicaState::Joining => "joining",
        ReplicaState::Member => "member",
        ReplicaState::Leaving => "leaving",
    };
    pb::ReplicaPlacement {
        node: replica.id.node().0,
        incarnation: replica.id.incarnation(),
        state: state.into(),
    }
}

pub(crate) const fn gossip_state_name(seen: Seen) -> &'static str {
    match seen {
        Seen::Alive => "alive",
        Seen::Suspect => "suspect",
        Seen::Dead => "dead",
        Seen::Left => "left",
    }
}
