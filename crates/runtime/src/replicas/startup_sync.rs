//! Checks whether this node has caught up since it started, so that an orchestrator may stop the next node.
//!
//! A replica has caught up once it votes, has loaded its state and has served a linearizable read, because it then holds
//! everything that was committed before that read. The leaders' lag reports cannot show this: they tolerate more lag than
//! a restart causes.
//!
//! Success is final, so that a later failure of one node does not take the others out of a load balancer.

use super::LocalReplicaRegistry;
use super::group_health::RaftGroupHealth;
use duramen_actors::handle::PartitionHandle;
use duramen_api::partition::PartitionApi;
use duramen_metadata::cluster::view::ClusterSnapshot;
use duramen_metadata::cluster::{NodeState, Placement, ReplicaState};
use duramen_model::{GroupId, NodeId, ReplicaId, is_majority};
use futures_util::future::join_all;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::timeout;

/// The time that one check spends on reads. The next check continues with the remaining replicas.
const CHECK_TIMEOUT: Duration = Duration::from_millis(900);
const CONCURRENT_READS_MAX: usize = 256;
/// The number of live voters with which the controller survives the loss of one.
const TOLERANT_VOTERS_MIN: usize = 3;

/// The node's progress in catching up. All ports share it.
#[derive(Debug, Default)]
pub struct StartupSync {
    /// Whether the node was not a member when it started, so that it may be the replacement of a lost node.
    is_newcomer: bool,
    /// The setting `cluster.stable_names`.
    has_stable_names: bool,
    confirmed: Mutex<BTreeSet<GroupId>>,
    is_complete: AtomicBool,
}

impl StartupSync {
    pub fn new(is_newcomer: bool, has_stable_names: bool) -> Self {
        Self { is_newcomer, has_stable_names, ..Self::default() }
    }

    /// Returns the reason why the node has not caught up yet, as an error.
    pub async fn check(
        &self,
        groups: &RaftGroupHealth,
        partitions: &LocalReplicaRegistry,
    ) -> Result<(), String> {
        if partitions.is_migrating() {
            return Err("the data directory is not migrated yet".into());
        }
        if groups.is_new || self.is_complete.load(Ordering::Relaxed) {
            return Ok(());
        }
        let me = groups.view.control.node().ok_or("the node is not a member yet")?;
        let controller = groups.controller.get().ok_or("the controller has not started")?;
        let mut handles = BTreeMap::from([(GroupId::CONTROLLER, controller.clone())]);
        for (_, _, local) in partitions.all().into_iter().filter(|(_, _, it)| !it.is_loading()) {
            handles.extend(local.started().map(|it| (local.plan.group, it.handle.clone())));
        }
        let awaited = self.awaited_groups(me, groups, controller)?;
        let reads = async {
            for chunk in awaited.chunks(CONCURRENT_READS_MAX) {
                let mut reads = Vec::new();
                for group in chunk {
                    reads.push(self.confirm(*group, handles.get(group)));
                }
                join_all(reads).await;
            }
        };
        // The groups whose reads have timed out stay unconfirmed.
        let _ = timeout(CHECK_TIMEOUT, reads).await;
        let behind = self.awaited_groups(me, groups, controller)?.len();
        if behind > 0 {
            return Err(format!(
                "{behind} of the node's replicas may lack committed records, or are loading them"
            ));
        }
        self.is_complete.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn confirm(&self, group: GroupId, replica: Option<&PartitionHandle>) {
        let Some(replica) = replica else { return };
        if replica.read_index().await.is_ok() {
            self.confirmed.lock().insert(group);
        }
    }

    /// Returns the groups that still need a read, or an error while the node lacks a replica or a vote.
    fn awaited_groups(
        &self,
        me: NodeId,
        groups: &RaftGroupHealth,
        controller: &PartitionHandle,
    ) -> Result<Vec<GroupId>, String> {
        let catalogue = groups.view.control.image();
        if !catalogue.has_loaded() {
            return Err("the catalogue is not current".into());
        }
        if !catalogue.nodes.contains_key(&me) {
            return Err("the catalogue does not list the node yet".into());
        }
        let snapshot = groups.view.snapshot(&catalogue);
        let reachable = snapshot.reachable_nodes();
        // A node can take another's name only after its removal. With stable names, this one thus replaces no member.
        let needs_no_replacement = |voter: &ReplicaId| {
            let node = catalogue.nodes.get(&voter.node());
            let is_member = node.is_some_and(|node| node.state != NodeState::Removed);
            reachable.contains(&voter.node()) || (self.has_stable_names && is_member)
        };
        let replica = controller.published().replica();
        if self.is_newcomer
            && reachable.len() >= TOLERANT_VOTERS_MIN
            && replica.members.voters.iter().copied().filter(needs_no_replacement).count()
                < TOLERANT_VOTERS_MIN
        {
            return Err("the controller lacks a voter".into());
        }
        let mut awaited = vec![GroupId::CONTROLLER];
        for (group, name, topic, placement) in catalogue.partitions() {
            // Such a partition waits for other nodes, whose failure must not keep this one out of service.
            if !has_writable_majority(&snapshot, group, placement) {
                continue;
            }
            let wanted = match catalogue.overrides.pin(group) {
                Some(_) => placement.staying().count(),
                None => topic.replication_factor as usize,
            };
            let is_short = placement.voters().filter(needs_no_replacement).count() < wanted;
            match placement.on(me).map(|replica| replica.state) {
                Some(ReplicaState::Member) => awaited.push(group),
                Some(ReplicaState::Joining) => {
                    return Err(format!("the topic {name} is being copied"));
                }
                None if self.is_newcomer && is_short => {
                    return Err(format!("the topic {name} lacks a replica"));
                }
                Some(ReplicaState::Leaving) | None => {}
            }
        }
        let confirmed = self.confirmed.lock();
        awaited.retain(|group| !confirmed.contains(group));
        Ok(awaited)
    }
}

/// Returns false only if the partition is known to lack such a majority.
fn has_writable_majority(
    snapshot: &ClusterSnapshot,
    group: GroupId,
    placement: &Placement,
) -> bool {
    let nodes = placement.voters().map(|voter| snapshot.node(voter.node()));
    let writable = nodes.filter(|node| !node.is_down() && node.condition.can_store(group));
    is_majority(writable.count(), placement.voters().count())
}
