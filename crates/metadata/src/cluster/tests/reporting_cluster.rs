//! A simulated cluster whose nodes have zones and disks, and report to the planner. It checks every step.

use super::*;
use crate::cluster::options::OptionChange;
use crate::cluster::overrides::{NodeMaintenance, PlacementChange};
use crate::cluster::view::{
    MemoryPoolStatus, NodeSelfReportedHealth, NodeStatusReport, NodeView, Reachability,
    ReplicaStatus, check_removal,
};
use crate::cluster::zone_tolerance::VoterChange;
use std::sync::Arc;

pub const MIB: u64 = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    Down,
    Stalled,
    Full,
    Unreported,
    /// The node's replica of the topic `log` is quarantined.
    Quarantined,
}

#[derive(Default)]
pub struct ReportingCluster {
    pub catalogue: Catalogue,
    pub capacities: BTreeMap<NodeId, u64>,
    pub sizes: BTreeMap<GroupId, u64>,
    pub queue_pool_bytes: BTreeMap<NodeId, u64>,
    /// The memory of each internal partition's state.
    pub state_bytes: u64,
    pub is_loading_state: bool,
    pub failures: BTreeMap<NodeId, Failure>,
    pub damaged: BTreeSet<ReplicaId>,
    /// The learners that have caught up, but whose promotion waits for a joint change.
    pub waiting: BTreeMap<GroupId, Vec<ReplicaId>>,
}

impl ReportingCluster {
    /// Returns a settled cluster with one node for each letter of `zones`. A node has no zone if its letter is `-`.
    pub fn of(zones: &str, capacity_bytes: u64) -> Self {
        let mut cluster = Self::default();
        for zone in zones.chars() {
            cluster.join(zone, capacity_bytes);
        }
        cluster.settle();
        cluster
    }

    pub fn join(&mut self, zone: char, capacity_bytes: u64) -> NodeId {
        let id = NodeId(self.catalogue.nodes.len() as u32 + 1);
        let node = node_self(id.0, (zone != '-').then(|| zone.to_string()).as_deref());
        let is_first = !self.catalogue.is_founded();
        self.apply(&if is_first {
            Command::Found { cluster_id: "c1".into(), node }
        } else {
            Command::Register(node)
        });
        self.capacities.insert(id, capacity_bytes);
        id
    }

    pub fn apply(&mut self, command: &Command) {
        let absent =
            planner::nodes_to_avoid(&self.catalogue, &self.inputs().snapshot, command, &[]);
        self.catalogue.apply_avoiding(command, &absent).unwrap();
        self.catalogue.change_overrides(|it, catalogue| it.follow_command(catalogue, command));
    }

    /// Applies an operator's change, and returns why it was rejected, if it was.
    pub fn request(&mut self, change: PlacementChange) -> Option<RejectionKind> {
        let applied = self.catalogue.apply_option(&OptionChange::Placement(change));
        applied.err().map(|rejection| rejection.kind)
    }

    pub fn start_maintenance(&mut self, node: NodeId) {
        let maintenance = NodeMaintenance { since_ms: 0, is_forced: false };
        let counted = self.catalogue.overrides.maintenance().keys().copied().collect();
        assert_eq!(
            self.request(PlacementChange::StartMaintenance { node, maintenance, counted }),
            None
        );
    }

    fn is_in_maintenance(&self, node: NodeId) -> bool {
        self.catalogue.overrides.maintenance().contains_key(&node)
    }

    pub fn create(&mut self, name: &str, factor: u32, sizes: &[u64]) {
        self.apply(&create(name, sizes.len() as u32, factor));
        let id = self.catalogue.topics[name].id;
        self.sizes
            .extend((0..).zip(sizes).map(|(at, size)| (GroupId::partition_of(id, at), *size)));
    }

    pub fn set_factor(&mut self, name: &str, factor: u32) {
        self.apply(&Command::AlterTopic {
            name: topic(name),
            partitions: None,
            replication_factor: Some(factor),
            settings: TopicSettings::default(),
        });
    }

    pub fn size(&self, group: GroupId) -> u64 {
        self.sizes.get(&group).copied().unwrap_or(0)
    }

    pub fn used_bytes(&self, node: NodeId) -> u64 {
        self.catalogue.hosted_by(node).map(|hosted| self.size(hosted.group)).sum()
    }

    pub fn fill(&self, node: NodeId) -> f64 {
        self.used_bytes(node) as f64 / self.capacities[&node] as f64
    }

    pub fn zone(&self, node: NodeId) -> String {
        self.catalogue.nodes[&node].labels.get("rack").cloned().unwrap_or_else(|| node.to_string())
    }

    pub fn inputs(&self) -> PlannerInputs {
        let mut replicas = BTreeMap::<NodeId, BTreeMap<_, _>>::new();
        let mut damaged = BTreeMap::<NodeId, BTreeSet<_>>::new();
        for (group, .., placement) in self.catalogue.partitions() {
            let waiting = self.waiting.get(&group).cloned().unwrap_or_default();
            for id in placement.voters().chain(waiting.iter().copied()) {
                let status = ReplicaStatus {
                    bytes: Some(self.size(group)),
                    state_bytes: (!self.is_loading_state).then_some(self.state_bytes),
                    caught_up_learners: waiting.clone(),
                    ..Default::default()
                };
                replicas.entry(id.node()).or_default().insert(group, status);
                if self.damaged.contains(&id) {
                    damaged.entry(id.node()).or_default().insert(group);
                }
            }
        }
        let members = self.catalogue.nodes.iter().filter(|(_, it)| it.state != NodeState::Removed);
        let views = members.map(|(id, entry)| {
            let has = |failure| self.failures.get(id) == Some(&failure);
            let condition = NodeSelfReportedHealth {
                is_disk_stalled: has(Failure::Stalled),
                is_disk_full: has(Failure::Full),
                is_in_maintenance: self.is_in_maintenance(*id),
                failed_replicas: has(Failure::Quarantined)
                    .then_some(GroupId::LOG)
                    .into_iter()
                    .collect(),
                damaged_replicas: damaged.remove(id).unwrap_or_default(),
                ..Default::default()
            };
            let status = NodeStatusReport {
                capacity_bytes: Some(self.capacities[id]),
                queue_memory: self
                    .queue_pool_bytes
                    .get(id)
                    .map(|&bytes_max| MemoryPoolStatus { bytes_max, fill_percent: 0 }),
                replicas: replicas.remove(id).into_iter().flatten().collect(),
                ..Default::default()
            };
            let reachability =
                if has(Failure::Down) { Reachability::Down } else { Reachability::Reachable };
            let status = (!has(Failure::Unreported)).then(|| Arc::new(status));
            (
                *id,
                NodeView {
                    condition: Arc::new(condition),
                    status,
                    ..NodeView::of(entry, reachability)
                },
            )
        });
        let overrides = Arc::clone(&self.catalogue.overrides);
        let snapshot = views.collect::<view::ClusterSnapshot>().with_overrides(overrides);
        PlannerInputs { snapshot, ..PlannerInputs::default() }
    }

    /// Takes up to `steps_max` steps of the planner, and returns them.
    pub fn step(&mut self, mode: ClusterBalancingMode, steps_max: usize) -> Vec<Command> {
        let steps = self.inputs().plan(&self.catalogue, &mode.into(), steps_max);
        let mut kept = Vec::new();
        for step in &steps {
            self.assert_safe(step);
            let last_incarnation = self.catalogue.last_incarnation;
            if let Outcome::Replica(id) = self.catalogue.apply(step).unwrap()
                && let Command::AddReplica { group, .. } = *step
                && id.incarnation() <= last_incarnation
            {
                kept.push((group, id));
            }
            self.catalogue.change_overrides(|it, catalogue| it.follow_command(catalogue, step));
        }
        // A replica whose removal was revoked still votes, which its leader reports at once.
        for (group, id) in kept {
            let placement = self.catalogue.placement(GroupId::from_raw(group).unwrap()).unwrap();
            let voters = placement.voters().chain([id]).collect();
            self.apply(&Command::GroupIs { group, term: Term(1), voters, learners: Vec::new() });
        }
        steps
    }

    /// Checks a step against the cluster's true state, without the product's own checks.
    fn assert_safe(&self, step: &Command) {
        let Some(group) = step.group() else { return };
        let placement = self.catalogue.placement(group).unwrap();
        let stores = |id: &&ReplicaId| !self.failures.contains_key(&id.node());
        let runs = |id: &&ReplicaId| stores(id) || self.failures[&id.node()] == Failure::Full;
        match *step {
            Command::DropReplica { replica, .. } if placement.voters().any(|id| id == replica) => {
                let waiting = self.waiting.get(&group).into_iter().flatten().filter(stores);
                let before: BTreeSet<_> = placement.voters().chain(waiting.copied()).collect();
                let before = Vec::from_iter(before);
                let mut after = placement.wanted();
                after.retain(|id| *id != replica && before.contains(id));
                let is_writable =
                    |all: &[ReplicaId]| 2 * all.iter().filter(stores).count() > all.len();
                assert!(2 * after.iter().filter(runs).count() > after.len(), "{step:?}: majority");
                assert!(is_writable(&after) || !is_writable(&before), "{step:?}: writes");
                assert!(
                    after.iter().filter(runs).any(|id| !self.damaged.contains(id)),
                    "{step:?}: copy"
                );
            }
            Command::AddReplica { node, .. } if placement.on(node).is_none() => {
                let are_sizes_known = self.failures.values().all(|it| *it != Failure::Unreported);
                let fits = self.size(group) == 0
                    || self.used_bytes(node) + self.size(group) <= self.capacities[&node];
                assert!(fits || !are_sizes_known, "{step:?} overfills a disk");
                assert!(!self.is_in_maintenance(node), "{step:?}: maintenance");
            }
            _ => {}
        }
    }

    /// Lets the chosen Raft groups promote and remove replicas, as far as their leaders would. Returns whether any did.
    pub fn groups_follow(&mut self, mut is_chosen: impl FnMut() -> bool) -> bool {
        let snapshot = self.inputs().snapshot;
        let voters = controller_group(&self.catalogue);
        let mut groups = Vec::new();
        let waited = self.waiting.clone();
        if voters != self.catalogue.controller.voters {
            groups.push(GroupReport { group: 0, term: Term(1), voters, learners: Vec::new() });
        }
        for (group, .., placement) in self.catalogue.partitions() {
            let is_settled = placement.replicas.iter().all(|it| it.state == ReplicaState::Member);
            if is_settled
                || snapshot.reachable_minority(placement.voters()).is_some()
                || !is_chosen()
            {
                continue;
            }
            let voters = self.next_voters(&snapshot, group, placement);
            let mut waiting = placement.wanted();
            waiting.retain(|id| !voters.contains(id) && !self.failures.contains_key(&id.node()));
            self.waiting.insert(group, waiting);
            if !placement.voters().eq(voters.iter().copied()) {
                groups.push(GroupReport {
                    group: group.raw(),
                    term: Term(1),
                    voters,
                    learners: Vec::new(),
                });
            }
        }
        self.waiting.retain(|_, learners| !learners.is_empty());
        let has_changed = !groups.is_empty() || self.waiting != waited;
        let reports = Command::GroupsAre { groups };
        self.catalogue.apply(&reports).unwrap();
        self.catalogue.change_overrides(|it, catalogue| it.follow_command(catalogue, &reports));
        has_changed
    }

    /// Returns the voters after the largest change that the partition's leader may make.
    fn next_voters(
        &self,
        snapshot: &view::ClusterSnapshot,
        group: GroupId,
        placement: &Placement,
    ) -> Vec<ReplicaId> {
        let before: BTreeSet<_> = placement.voters().collect();
        let wanted = placement.wanted();
        let mut steps: Vec<_> = before.iter().copied().filter(|id| !wanted.contains(id)).collect();
        let mut promotions = wanted.clone();
        promotions.retain(|id| !before.contains(id) && !self.failures.contains_key(&id.node()));
        steps.extend(&promotions);
        // Each step promotes a learner, or removes a voter.
        let changes = [&steps[..], &promotions[..]].into_iter().chain(steps.chunks(1));
        for change in changes.filter(|change| !change.is_empty()) {
            let after = &before ^ &change.iter().copied().collect::<BTreeSet<_>>();
            let mut replicas = snapshot.replicas(group, placement);
            for replica in replicas.iter_mut().filter(|it| after.contains(&it.id)) {
                replica.is_voter = true;
                replica.is_complete = true;
            }
            let removed: Vec<_> = before.difference(&after).copied().collect();
            let change = VoterChange { group, before: &before, after: &after, wanted: &wanted };
            if check_removal(&replicas, &removed).is_ok()
                && !change.must_wait(&self.catalogue, &self.catalogue.overrides)
            {
                return replicas.iter().map(|it| it.id).filter(|id| after.contains(id)).collect();
            }
        }
        placement.voters().collect()
    }

    /// Repairs and balances until nothing moves, and returns the planner's steps.
    pub fn settle(&mut self) -> Vec<Command> {
        self.settle_with(ClusterBalancingMode::All)
    }

    pub fn settle_with(&mut self, mode: ClusterBalancingMode) -> Vec<Command> {
        let mut taken = Vec::new();
        while taken.len() < 5_000 {
            let steps = self.step(mode, 64);
            if !self.groups_follow(|| true) && steps.is_empty() {
                return taken;
            }
            taken.extend(steps);
        }
        panic!("there is no end: {:?}", &taken[4_990..]);
    }
}
