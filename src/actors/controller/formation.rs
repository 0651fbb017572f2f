//! Cluster formation: a node bootstraps a new cluster, joins one, or is already a member. Afterwards, this module keeps
//! the node's entry in the catalogue up to date. The *founders* are the nodes in `cluster.founders`, which start a
//! cluster together: the first one bootstraps it, and the others join.

use super::change::Control;
use crate::handle::PartitionHandle;
use duramen_api::control::{
    Answered, ControlApi, ControlError, Joined, Joining, KnownMember, NodeJoinRequest,
};
use duramen_api::presence::{Presence, Seen};
use duramen_guards::Backoff;
use duramen_hooks::coverage_point;
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::{
    Catalogue, Command, DAMAGED_LABEL, NodeReport, NodeState, SLOW_DISK_LABEL,
};
use duramen_model::{
    Clock, DetailedReason, Disposition, LogThrottle, NodeId, PREVIOUS_PROTOCOL, ReplicaId,
};
use slog::{Logger, info, warn};
use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of addresses that a node contacts in one round of join requests.
const CANDIDATES_MAX: usize = 64;
/// The maximum number of hops that a join request makes from node to node to find the controller's leader.
const HOPS_MAX: usize = 3;
/// The time that a founder delays its join for each founder listed before it, so that node ids follow the order of
/// `cluster.founders`. That order is only a convenience, so a founder that cannot join must not block the others.
const FOUNDER_WAIT_MAX: Duration = Duration::from_secs(5);

/// The operations on the node's data directory and supervision tree that are needed to bootstrap or join a cluster.
/// They are called on the control thread.
pub trait FormationHost: Send + Sync + fmt::Debug {
    /// Returns the cluster id and the node id that are stored in the data directory.
    fn cluster(&self) -> Option<(String, NodeId)>;

    /// Durably saves the cluster id and the node id in the data directory.
    ///
    /// # Errors
    /// Returns a human-readable reason if they cannot be saved.
    fn set_cluster(&self, cluster_id: &str, node: NodeId) -> Result<(), String>;

    /// Stores the members' addresses from the response to the join request.
    fn meet(&self, members: &[KnownMember]);

    /// Starts this node's replica of the controller's Raft group, or returns the replica if it is already running. A
    /// replica with existing files resumes from them, regardless of `formation`.
    fn plant(&self, me: ReplicaId, formation: Formation) -> PartitionHandle;

    /// Returns the catalogue changes to make in a newly bootstrapped cluster before other nodes can join it. They may
    /// be applied again if the node crashes while bootstrapping.
    fn first_changes(&self) -> Vec<Command> {
        Vec::new()
    }

    /// Returns the grace period of deleted topics in a newly bootstrapped cluster.
    fn first_deletion_grace(&self) -> Option<Duration> {
        None
    }
}

/// The way in which a replica of the controller's Raft group starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Formation {
    /// The replica starts as the only voter of a new cluster.
    Found,
    /// The replica starts without a vote, and waits for the group's leader to add it as a member.
    Join,
    /// The replica resumes from its existing files.
    Known,
}

/// The settings for bootstrapping or joining a cluster.
#[derive(Debug, Clone)]
pub struct FormationOptions {
    /// The information that this node reports about itself.
    pub me: NodeReport,
    /// Whether this node must join a cluster. If so, it bootstraps a new one only if it is the first of `founders`.
    pub joins: bool,
    /// The names of the nodes that start a new cluster together.
    pub founders: Vec<String>,
    /// Addresses of possible members, besides those that gossip finds.
    pub rpc_addrs: Vec<String>,
    /// A random identity for the cluster, if this node bootstraps it.
    pub cluster_id: String,
    /// The initial pause between two rounds of join requests.
    pub pause_min: Duration,
    /// The maximum pause between two rounds of join requests. The pause doubles until it reaches this value.
    pub pause_max: Duration,
    /// The timeout of one request to another node.
    pub call_max: Duration,
    /// The interval at which the node logs why it has not become a cluster member yet.
    pub told_every: Duration,
}

impl FormationOptions {
    fn backoff(&self) -> Backoff {
        Backoff::doubling(self.pause_min, self.pause_max)
    }

    /// Creates options with the default timing.
    pub fn new(me: NodeReport, joins: bool, rpc_addrs: Vec<String>, cluster_id: String) -> Self {
        Self {
            me,
            joins,
            founders: Vec::new(),
            rpc_addrs,
            cluster_id,
            pause_min: Duration::from_millis(50),
            pause_max: Duration::from_secs(1),
            call_max: Duration::from_secs(5),
            told_every: Duration::from_secs(5),
        }
    }
}

/// An error that permanently prevents a node from becoming a member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClusterFormationError {
    /// The controller replica in this data directory belongs to a cluster that another node bootstrapped.
    #[error(
        "the directory holds the catalogue of cluster {cluster_id}, of which this node is not the \
         founder: start it with --join, or with an empty --data-dir"
    )]
    NotOurs { cluster_id: String },
}

impl ClusterFormationError {
    /// Returns how the supervisor treats the error. It always quarantines the actor, because only an operator can help.
    pub fn disposition(&self) -> Disposition {
        Disposition::Quarantine
    }
}

/// Makes the node a member, however long that takes, and then keeps its entry in the catalogue up to date. Returns only
/// if the node cannot become a member.
pub async fn form(
    control: Control,
    host: Arc<dyn FormationHost>,
    options: FormationOptions,
    clock: Arc<dyn Clock>,
    logger: Logger,
) -> ClusterFormationError {
    let mut form = ClusterFormationTask {
        control,
        host,
        options,
        clock,
        last_logged: LogThrottle::default(),
        logger,
    };
    match form.become_member().await {
        Ok(()) => form.keep_registered().await,
        Err(error) => error,
    }
}

struct ClusterFormationTask {
    control: Control,
    host: Arc<dyn FormationHost>,
    options: FormationOptions,
    clock: Arc<dyn Clock>,
    /// Throttles the log message that explains what cluster formation is waiting for.
    last_logged: LogThrottle,
    logger: Logger,
}

impl ClusterFormationTask {
    async fn become_member(&mut self) -> Result<(), ClusterFormationError> {
        let Some((_, node)) = self.host.cluster() else {
            return if self.options.joins {
                self.join().await
            } else {
                self.bootstrap_cluster().await
            };
        };
        let handle = self.host.plant(ReplicaId::new(node, 1), Formation::Known);
        self.control.open(node, handle);
        Ok(())
    }

    async fn bootstrap_cluster(&mut self) -> Result<(), ClusterFormationError> {
        let me = ReplicaId::FIRST;
        let handle = self.host.plant(me, Formation::Found);
        self.control.open(me.node(), handle);
        let mut backoff = self.options.backoff();
        // If the node crashed after bootstrapping the cluster but before saving its membership, the catalogue is
        // already initialised, and this loop is skipped.
        while !self.control.catalogue().is_founded() {
            let cluster_id = self.options.cluster_id.clone();
            let node = self.options.me.clone();
            match self.control.change(Command::Found { cluster_id, node }).await {
                Ok(_) | Err(ControlError::Rejected(_)) => {}
                Err(error) => self.log_waiting(&format!("its own first record ({error})")),
            }
            if !self.control.catalogue().is_founded() {
                tokio::time::sleep(backoff.next_pause()).await;
            }
        }
        let catalogue = self.control.catalogue();
        let founder = catalogue.nodes.get(&me.node());
        if founder.is_none_or(|node| node.uuid != self.options.me.uuid) {
            let cluster_id = catalogue.cluster_id.clone();
            return Err(ClusterFormationError::NotOurs { cluster_id });
        }
        for command in self.host.first_changes() {
            while let Err(error) = self.control.change(command.clone()).await {
                self.log_waiting(&format!("its first changes ({error})"));
                tokio::time::sleep(self.options.pause_max).await;
            }
        }
        if let Some(period) = self.host.first_deletion_grace() {
            let change = OptionChange::DeletionGrace(NonZeroU64::new(period.as_millis() as u64));
            while let Err(error) = self.control.change_option(None, change.clone()).await {
                self.log_waiting(&format!("its first changes ({error})"));
                tokio::time::sleep(self.options.pause_max).await;
            }
        }
        self.save_membership(&catalogue.cluster_id, me.node()).await;
        info!(self.logger, "formed a cluster of one node"; "cluster" => &catalogue.cluster_id,
            "node" => %me.node());
        Ok(())
    }

    /// Joins a cluster. The cluster id and node id are saved last, and until then the controller's replica receives no
    /// messages from peers. A node that is killed before saving them repeats its join request, and gets the same id.
    async fn join(&mut self) -> Result<(), ClusterFormationError> {
        let Some(Joined { cluster_id, node, members }) = self.join_until_accepted().await else {
            return self.bootstrap_cluster().await;
        };
        self.host.meet(&members);
        let handle = self.host.plant(ReplicaId::new(node, 1), Formation::Join);
        coverage_point!("formation.joined-before-saved");
        self.save_membership(&cluster_id, node).await;
        self.control.open(node, handle);
        info!(self.logger, "joined"; "cluster" => cluster_id, "node" => %node,
            "members" => members.len());
        Ok(())
    }

    /// Saves the cluster id and the node id in the data directory. Retries until that succeeds, because the disk may be
    /// full for a while.
    async fn save_membership(&mut self, cluster_id: &str, node: NodeId) {
        while let Err(reason) = self.host.set_cluster(cluster_id, node) {
            self.log_waiting(&format!("its data directory, which cannot be written: {reason}"));
            tokio::time::sleep(self.options.pause_max).await;
        }
    }

    /// Sends join requests until a cluster accepts this node. Returns `None` if there is no cluster and this node
    /// should bootstrap one.
    async fn join_until_accepted(&mut self) -> Option<Joined> {
        let mut backoff = self.options.backoff();
        let mut presence = self.control.parts().presence.watch();
        let since = self.clock.monotonic();
        let mut last_response = "none yet".to_owned();
        let mut is_name_taken = false;
        let mut waiting_since = None;
        loop {
            presence.mark_unchanged();
            let candidates = self.candidates();
            let joining = |last_response: &str, is_name_taken| Joining {
                asks: candidates.clone(),
                since,
                answer: last_response.into(),
                is_name_taken,
            };
            self.control.set_join_state(Some(joining(&last_response, is_name_taken)));
            let mut waits_for = "a member of a cluster: gossip shows none yet".to_owned();
            if let Some(missing) = self.founders_missing() {
                if missing.is_empty() {
                    self.control.set_join_state(None);
                    return None;
                }
                waits_for = format!("the other cluster.founders: {}", missing.join(", "));
            }
            let earlier = self.earlier_founder(&mut waiting_since);
            if let Some(name) = &earlier {
                waits_for = format!("{name}, which comes earlier in cluster.founders, to join");
            }
            let addrs = if earlier.is_some() { &[] } else { candidates.as_slice() };
            for addr in addrs {
                match self.request_join(addr.clone()).await {
                    Ok(joined) => {
                        self.control.set_join_state(None);
                        return Some(joined);
                    }
                    Err(error) => {
                        is_name_taken = matches!(&error, ControlError::Rejected(rejection)
                            if rejection.detailed_reason == Some(DetailedReason::NodeNameTaken));
                        last_response = format!("{addr}: {error}");
                        waits_for.clone_from(&last_response);
                    }
                }
            }
            self.control.set_join_state(Some(joining(&last_response, is_name_taken)));
            self.log_waiting(&waits_for);
            tokio::select! {
                _ = presence.changed() => {}
                () = tokio::time::sleep(backoff.next_pause()) => {}
            }
            // Always pause for the minimum time, however often gossip changes.
            tokio::time::sleep(self.options.pause_min).await;
        }
    }

    /// Returns the founders that must still appear in gossip before this node may bootstrap a cluster. Returns `None`
    /// if this node must not bootstrap one at all.
    ///
    /// Waiting for all founders prevents a second cluster. If this node has lost its disk, any one of them may be the
    /// only node that still knows of the existing cluster.
    fn founders_missing(&self) -> Option<Vec<String>> {
        let (first, others) = self.options.founders.split_first()?;
        let presence = self.control.parts().presence.now();
        let is_new = presence.values().all(|present| present.cluster_id.is_empty());
        let is_missing = |name: &&String| {
            !presence.values().any(|present| present.name == **name && present.seen == Seen::Alive)
        };
        (is_new && *first == self.options.me.name)
            .then(|| others.iter().filter(is_missing).cloned().collect())
    }

    /// Returns the founder that should join before this node, so that node ids follow the order of the list of
    /// founders. This node waits for that founder for a limited time, after which the result is `None`.
    fn earlier_founder(&self, waiting_since: &mut Option<Duration>) -> Option<String> {
        let FormationOptions { founders, me, .. } = &self.options;
        let position = founders.iter().position(|name| *name == me.name)?;
        let presence = self.control.parts().presence.now();
        let name = next_to_join(&founders[..position], &presence)?;
        let now = self.clock.monotonic();
        let waited = now.saturating_sub(*waiting_since.get_or_insert(now));
        (waited < FOUNDER_WAIT_MAX * position as u32).then(|| name.clone())
    }

    /// Returns whether it is time to log again what cluster formation is waiting for.
    fn is_log_due(&mut self) -> bool {
        self.last_logged.take(self.clock.monotonic(), self.options.told_every)
    }

    fn log_waiting(&mut self, what: &str) {
        if self.is_log_due() {
            warn!(self.logger, "not a member of a cluster yet"; "waits_for" => what);
        }
    }

    fn candidates(&self) -> Vec<String> {
        let presence = self.control.parts().presence.now();
        let members = presence.values().filter(|present| {
            !present.cluster_id.is_empty()
                && !present.rpc_addr.is_empty()
                && present.uuid != self.options.me.uuid
                && matches!(present.seen, Seen::Alive | Seen::Suspect)
        });
        let seen = members.map(|present| present.rpc_addr.clone());
        let mut addrs: Vec<_> = self.options.rpc_addrs.iter().cloned().chain(seen).collect();
        addrs.sort_unstable();
        addrs.dedup();
        addrs.truncate(CANDIDATES_MAX);
        addrs
    }

    async fn request_join(&self, mut addr: String) -> Result<Joined, ControlError> {
        let unknown = |message: &str| ControlError::Unknown { message: message.into() };
        for _ in 0..HOPS_MAX {
            // A member registers at any protocol, so that it can migrate its cluster. A new node must be able to serve.
            let node = NodeReport { protocol_min: PREVIOUS_PROTOCOL, ..self.options.me.clone() };
            // The cluster id is empty, because a node sends join requests only while it belongs to no cluster.
            let request = NodeJoinRequest { node, cluster_id: String::new() };
            let call = self.control.parts().calls.join(addr, request);
            match tokio::time::timeout(self.options.call_max, call).await {
                Err(_) => return Err(unknown("it does not respond")),
                Ok(Err(error)) => return Err(error),
                Ok(Ok(Answered::Here(joined))) => return Ok(joined),
                Ok(Ok(Answered::AskAt(elsewhere))) => addr = elsewhere,
            }
        }
        Err(unknown("the controller's leader is changing"))
    }

    async fn keep_registered(&mut self) -> ClusterFormationError {
        let mut catalogue = self.control.watch();
        let mut backoff = self.options.backoff();
        loop {
            let known = catalogue.borrow_and_update().clone();
            match node_entry_status(&known, &self.options.me) {
                NodeRegistrationStatus::Removed => {
                    if self.is_log_due() {
                        warn!(
                            self.logger,
                            "this node was removed from its cluster: stop it, or \
                            start it with an empty --data-dir to join as a new one"
                        );
                    }
                }
                NodeRegistrationStatus::Differs => {
                    match self.control.change(Command::Register(self.options.me.clone())).await {
                        Ok(_) => backoff.reset(),
                        Err(error) => {
                            if self.is_log_due() {
                                warn!(self.logger, "the cluster does not know this node's address yet";
                                "error" => %error);
                            }
                            tokio::time::sleep(backoff.next_pause()).await;
                            continue;
                        }
                    }
                }
                NodeRegistrationStatus::Matches => {}
            }
            if catalogue.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Returns the founder to wait for, which is the first one in `earlier` that may still join. Returns `None` once the
/// cluster has assigned `earlier.len()` node ids, because waiting can then no longer keep the ids in order.
fn next_to_join<'a>(earlier: &'a [String], presence: &Presence) -> Option<&'a String> {
    let highest = presence.values().filter_map(|present| present.node).max()?;
    if highest.0 as usize >= earlier.len() {
        return None;
    }
    earlier.iter().find(|name| {
        let mut sightings = presence.values().filter(|present| present.name == **name);
        sightings.all(|present| present.node.is_none() && present.seen == Seen::Alive)
    })
}

enum NodeRegistrationStatus {
    /// The node's catalogue entry is up to date, or the catalogue has no entry for the node yet.
    Matches,
    Differs,
    Removed,
}

fn node_entry_status(catalogue: &Catalogue, me: &NodeReport) -> NodeRegistrationStatus {
    let Some(node) = catalogue.nodes.values().find(|node| node.uuid == me.uuid) else {
        return NodeRegistrationStatus::Matches;
    };
    if node.state == NodeState::Removed {
        return NodeRegistrationStatus::Removed;
    }
    let is_current = node.name == me.name
        && node.rpc_addr == me.rpc_addr
        && node.gossip_addr == me.gossip_addr
        && node.version == me.version
        && node.protocol_max == me.protocol_max
        && node
            .labels
            .iter()
            .filter(|(key, _)| ![SLOW_DISK_LABEL, DAMAGED_LABEL].contains(&key.as_str()))
            .eq(&me.labels);
    if is_current { NodeRegistrationStatus::Matches } else { NodeRegistrationStatus::Differs }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_api::presence::{Present, ReportVersion};

    fn present(name: &str, node: Option<u32>, seen: Seen) -> (String, Present) {
        let present = Present {
            uuid: name.into(),
            node: node.map(NodeId),
            cluster_id: String::new(),
            name: name.into(),
            rpc_addr: String::new(),
            gossip_addr: String::new(),
            protocol_max: 1,
            labels: Default::default(),
            told: ReportVersion::default(),
            seen,
            since: Duration::ZERO,
        };
        (name.into(), present)
    }

    #[test]
    fn a_founder_waits_only_for_earlier_ones_that_can_still_get_their_number() {
        let earlier = ["a".to_owned(), "b".to_owned()];
        let next = |others: &[(String, Present)]| {
            let first = present("a", Some(1), Seen::Alive);
            next_to_join(&earlier, &others.iter().cloned().chain([first]).collect()).cloned()
        };
        assert_eq!(next(&[]).as_deref(), Some("b"), "gossip may not show it yet");
        assert_eq!(next(&[present("b", None, Seen::Alive)]).as_deref(), Some("b"));
        assert_eq!(next(&[present("b", Some(2), Seen::Alive)]), None);
        assert_eq!(next(&[present("b", None, Seen::Dead)]), None);
        assert_eq!(next(&[present("d", Some(2), Seen::Alive)]), None, "the order is lost already");
    }
}
