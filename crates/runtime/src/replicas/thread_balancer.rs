//! Chooses the shard thread of each replica on this node.
//!
//! The partition number alone cannot decide. Partitions are placed on nodes round-robin, so if the numbers of nodes and
//! threads have a common factor, a second round-robin would put all of a node's leaders on a few threads.

use duramen_model::{NodeId, ReplicaId, TopicId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A topic's id and a partition's index.
type PartitionKey = (TopicId, u32);

/// The role that a replica is expected to have most of the time. A leader needs more CPU time than a follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExpectedRole {
    Leader,
    Follower,
}

impl ExpectedRole {
    /// Derives the role from the partition's initial voters, because a restarting node knows them before it has read
    /// the catalogue. The first of them was the preferred leader when the partition was created.
    pub fn of(node: NodeId, initial_voters: &[ReplicaId]) -> Self {
        let is_first = initial_voters.first().is_some_and(|first| first.node() == node);
        if is_first { Self::Leader } else { Self::Follower }
    }
}

/// Assigns partitions to shard threads. Clones share their state.
#[derive(Debug, Clone)]
pub struct ThreadBalancer(Arc<Mutex<BalancerState>>);

/// A guard that keeps a partition assigned to its thread.
#[derive(Debug)]
pub struct ThreadAssignment {
    pub thread: usize,
    partition: PartitionKey,
    balancer: ThreadBalancer,
}

#[derive(Debug)]
struct BalancerState {
    threads: Vec<ThreadLoad>,
    partitions: BTreeMap<PartitionKey, AssignedPartition>,
}

#[derive(Debug)]
struct AssignedPartition {
    thread: usize,
    role: ExpectedRole,
    /// The number of [`ThreadAssignment`]s for the partition.
    guards: usize,
}

/// Counts one thread's replicas by topic and role. The topic `None` stands for all topics together.
#[derive(Debug, Clone, Default)]
struct ThreadLoad(BTreeMap<(Option<TopicId>, ExpectedRole), usize>);

impl ThreadBalancer {
    pub fn new(thread_count: usize) -> Self {
        let threads = vec![ThreadLoad::default(); thread_count];
        Self(Arc::new(Mutex::new(BalancerState { threads, partitions: BTreeMap::new() })))
    }

    /// Assigns a partition to the least loaded thread. While an earlier assignment of the partition exists, returns
    /// the same thread again, so that all actors of a partition share one thread.
    pub fn assign(&self, partition: PartitionKey, role: ExpectedRole) -> ThreadAssignment {
        let (topic, _) = partition;
        let mut state = self.0.lock();
        let BalancerState { threads, partitions } = &mut *state;
        let assigned = partitions.entry(partition).or_insert_with(|| {
            let thread = (0..threads.len()).min_by_key(|thread| threads[*thread].rank(topic, role));
            let thread = thread.expect("a node has at least one shard thread");
            threads[thread].insert(topic, role);
            AssignedPartition { thread, role, guards: 0 }
        });
        assigned.guards += 1;
        ThreadAssignment { thread: assigned.thread, partition, balancer: self.clone() }
    }
}

impl Drop for ThreadAssignment {
    fn drop(&mut self) {
        let mut state = self.balancer.0.lock();
        let BalancerState { threads, partitions } = &mut *state;
        let Some(assigned) = partitions.get_mut(&self.partition) else { return };
        assigned.guards -= 1;
        if assigned.guards == 0 {
            threads[assigned.thread].remove(self.partition.0, assigned.role);
            partitions.remove(&self.partition);
        }
    }
}

impl ThreadLoad {
    /// Ranks the thread for a new replica; the lowest rank wins. Replicas of the same topic count first, because topics
    /// differ in load much more than the partitions of one topic do.
    fn rank(&self, topic: TopicId, role: ExpectedRole) -> [(usize, usize); 2] {
        [Some(topic), None].map(|scope| {
            let count = |role| self.0.get(&(scope, role)).copied().unwrap_or(0);
            (count(role), count(ExpectedRole::Leader) + count(ExpectedRole::Follower))
        })
    }

    fn insert(&mut self, topic: TopicId, role: ExpectedRole) {
        for scope in [Some(topic), None] {
            *self.0.entry((scope, role)).or_default() += 1;
        }
    }

    fn remove(&mut self, topic: TopicId, role: ExpectedRole) {
        for scope in [Some(topic), None] {
            if let Some(count @ 2..) = self.0.remove(&(scope, role)) {
                self.0.insert((scope, role), count - 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ExpectedRole::{Follower, Leader};
    use super::*;

    /// Places 64 partitions with three replicas round-robin on `nodes` nodes, and checks the threads of one node.
    fn assert_even(nodes: u32, threads: usize, key_of: impl Fn(u32) -> PartitionKey) {
        let balancer = ThreadBalancer::new(threads);
        let mut assignments = Vec::new();
        let mut replicas = vec![0_usize; threads];
        let mut leaders = vec![0_usize; threads];
        for number in (0..64_u32).filter(|number| number % nodes < 3) {
            let role = if number.is_multiple_of(nodes) { Leader } else { Follower };
            let assignment = balancer.assign(key_of(number), role);
            replicas[assignment.thread] += 1;
            leaders[assignment.thread] += usize::from(role == Leader);
            assignments.push(assignment);
        }
        for counts in [replicas, leaders] {
            let spread = counts.iter().max().unwrap() - counts.iter().min().unwrap();
            assert!(spread <= 1, "{nodes} nodes: {counts:?}");
        }
        drop(assignments);
        assert!(balancer.0.lock().threads.iter().all(|load| load.0.is_empty()));
    }

    #[test]
    fn leaders_and_replicas_are_even_for_any_number_of_nodes_and_threads() {
        for nodes in 1..=6 {
            for threads in 1..=8 {
                assert_even(nodes, threads, |number| (TopicId(1), number));
                assert_even(nodes, threads, |number| (TopicId(number + 1), 0));
            }
        }
    }

    #[test]
    fn a_partition_keeps_its_thread_until_its_last_assignment_is_dropped() {
        let balancer = ThreadBalancer::new(3);
        let assign = |partition| balancer.assign((TopicId(1), partition), Leader);
        let first = assign(0);
        let second = assign(0);
        assert_eq!([first.thread, second.thread], [0, 0]);
        drop(first);
        assert_eq!(assign(1).thread, 1);
        drop(second);
        assert_eq!(assign(1).thread, 0);
    }
}
