//! A simulated cluster for the catalogue tests. It consists of the catalogue, the set of live nodes, and Raft groups
//! that immediately adopt the replica placement in the catalogue.

mod authorization;
mod balance;
mod broken_links;
mod catalogue;
mod deletion;
mod explicit_assignment;
mod hidden_settings;
mod internal_topics;
mod joint_changes;
mod limits;
mod liveness;
mod overrides;
mod placement;
mod random_clusters;
mod recovery;
mod reporting_cluster;
mod restoring;
mod zones_and_bytes;

use self::liveness::{NodeLiveness, next_step, plan, plan_with};
use super::planner::{PlacementPlanner, PlannerInputs};
use super::*;
use duramen_model::{GroupId, NodeId, ReplicaId, Term, TopicName};
use std::collections::{BTreeMap, BTreeSet};

fn node_self(number: u32, rack: Option<&str>) -> NodeReport {
    NodeReport {
        uuid: format!("uuid-{number}"),
        name: format!("name-{number}"),
        rpc_addr: format!("127.0.0.1:{}", 8000 + number),
        gossip_addr: String::new(),
        version: "1.0.0".into(),
        protocol_min: PROTOCOL_MIN,
        protocol_max: PROTOCOL,
        labels: rack.map(|rack| ("rack".to_owned(), rack.to_owned())).into_iter().collect(),
    }
}

fn topic(name: &str) -> TopicName {
    TopicName::new(name).unwrap()
}

fn create(name: &str, partitions: u32, replication_factor: u32) -> Command {
    let settings = TopicSettings::default();
    Command::CreateTopic { name: topic(name), partitions, replication_factor, settings }
}

fn founded() -> Catalogue {
    let mut catalogue = Catalogue::default();
    let found = Command::Found { cluster_id: "c1".into(), node: node_self(1, None) };
    assert_eq!(catalogue.apply(&found), Ok(Outcome::Node(NodeId(1))));
    catalogue
}

#[derive(Clone)]
struct CatalogueHarness {
    catalogue: Catalogue,
    liveness: NodeLiveness,
    /// The actual voters of each Raft group, which may not have been reported to the catalogue yet.
    voters: BTreeMap<GroupId, Vec<ReplicaId>>,
}

impl CatalogueHarness {
    fn of(nodes: u32) -> Self {
        let liveness =
            NodeLiveness { alive: BTreeSet::from([NodeId(1)]), ..NodeLiveness::default() };
        let mut world = Self { catalogue: founded(), liveness, voters: BTreeMap::new() };
        for number in 2..=nodes {
            world.join(number, None);
        }
        world
    }

    fn join(&mut self, number: u32, rack: Option<&str>) {
        let joined = self.catalogue.apply(&Command::Register(node_self(number, rack)));
        let Ok(Outcome::Node(node)) = joined else { panic!("{joined:?}") };
        self.liveness.alive.insert(node);
    }

    fn has_majority(&self, voters: &[ReplicaId]) -> bool {
        let alive = voters.iter().filter(|voter| self.liveness.alive.contains(&voter.node()));
        2 * alive.count() > voters.len()
    }

    /// Starts each new Raft group. Its initial voters are the replicas whose state in the catalogue is `Member`.
    fn groups_begin(&mut self) {
        for (group, _, _, placement) in self.catalogue.partitions() {
            let members = placement.replicas.iter().filter(|r| r.state == ReplicaState::Member);
            let members = members.map(|replica| replica.id);
            self.voters.entry(group).or_insert_with(|| members.collect());
        }
    }

    /// Makes each Raft group that has a live majority adopt its desired members, and report them to the catalogue.
    fn groups_follow(&mut self) {
        self.groups_begin();
        let mut reports = Vec::new();
        for (group, _, _, placement) in self.catalogue.partitions() {
            if !self.has_majority(&self.voters[&group]) {
                continue;
            }
            let stays = |r: &&Replica| match r.state {
                ReplicaState::Joining => self.liveness.alive.contains(&r.id.node()),
                ReplicaState::Member => true,
                ReplicaState::Leaving => false,
            };
            let voters: Vec<_> = placement.replicas.iter().filter(stays).map(|r| r.id).collect();
            self.voters.insert(group, voters.clone());
            let group = group.raw();
            let learners = Vec::new();
            reports.push(Command::GroupIs { group, term: Term(1), voters, learners });
        }
        let voters = controller_group(&self.catalogue);
        let learners = Vec::new();
        reports.push(Command::GroupIs { group: 0, term: Term(1), voters, learners });
        for command in reports {
            self.catalogue.apply(&command).unwrap();
        }
    }

    /// Applies the planner's steps until it proposes no more, and returns their number. Asserts that the catalogue
    /// accepts each step, and that no step makes a Raft group lose its majority.
    fn converge(&mut self) -> usize {
        self.converge_with_full_disks(&[])
    }

    fn converge_with_full_disks(&mut self, nodes: &[u32]) -> usize {
        let full: BTreeSet<_> = nodes.iter().copied().map(NodeId).collect();
        let next = |world: &Self| {
            let inputs = PlannerInputs::from_liveness(&world.catalogue, &world.liveness, &full);
            PlacementPlanner::new(&world.catalogue, &inputs)
                .next_step(&ClusterBalancingMode::All.into())
        };
        for taken in 0..5_000 {
            let mut before = None;
            while before.as_ref() != Some(&self.catalogue) {
                before = Some(self.catalogue.clone());
                self.groups_follow();
            }
            let Some(step) = next(self) else { return taken };
            let able: Vec<GroupId> = self.able_groups();
            self.catalogue.apply(&step).unwrap_or_else(|no| panic!("{step:?}: {no}"));
            assert_eq!(self.catalogue.fault(), None, "after {step:?}");
            let after = self.able_groups();
            assert!(able.iter().all(|group| after.contains(group)), "{step:?} cost a majority");
        }
        panic!("there is no end: {:?}", next(self));
    }

    /// Returns the Raft groups that can elect a leader both now and after their leaving replicas have been removed.
    fn able_groups(&self) -> Vec<GroupId> {
        let able = self.catalogue.partitions().filter(|(group, .., placement)| {
            let left: Vec<_> = placement
                .staying()
                .filter(|replica| replica.state == ReplicaState::Member)
                .map(|replica| replica.id)
                .collect();
            self.has_majority(&self.voters[group]) && self.has_majority(&left)
        });
        able.map(|(group, ..)| group).collect()
    }

    /// Returns the numbers of replicas and of preferred leaders on each node that accepts replicas.
    fn loads(&self) -> BTreeMap<NodeId, (usize, usize)> {
        let mut loads: BTreeMap<_, _> =
            self.catalogue.active_nodes().map(|(id, _)| (id, (0, 0))).collect();
        for (.., placement) in self.catalogue.partitions() {
            for (place, replica) in placement.staying().enumerate() {
                let load = loads.entry(replica.id.node()).or_default();
                *load = (load.0 + 1, load.1 + usize::from(place == 0));
            }
        }
        loads
    }

    #[track_caller]
    fn assert_balanced(&self) {
        let loads = self.loads();
        let spread = |of: fn(&(usize, usize)) -> usize| {
            loads.values().map(of).max().unwrap() - loads.values().map(of).min().unwrap()
        };
        assert!(spread(|load| load.0) <= 1, "replicas: {loads:?}");
        assert!(spread(|load| load.1) <= 1, "leaders: {loads:?}");
    }

    #[track_caller]
    fn assert_whole(&self) {
        let active: Vec<_> = self.catalogue.active_nodes().map(|(id, _)| id).collect();
        for (group, _, topic, placement) in self.catalogue.partitions() {
            let goal = (topic.replication_factor as usize).min(active.len());
            assert_eq!(placement.replicas.len(), goal, "{group}: {placement:?}");
            let is_settled = |replica: &Replica| {
                replica.state == ReplicaState::Member && active.contains(&replica.id.node())
            };
            assert!(placement.replicas.iter().all(is_settled), "{group}: {placement:?}");
        }
    }
}
