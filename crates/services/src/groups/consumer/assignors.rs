//! The server-side assignors, which compute each member's target partitions as a pure function.

use duramen_api::groups::assigned::TopicIdPartitionSet;
use duramen_model::TopicId;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of balancing rounds in `uniform`. Members with identical subscriptions need only one round.
const ROUNDS_MAX: usize = 10;

type Partition = (TopicId, u32);

/// A server-side partition assignment strategy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Assignor {
    /// Gives each member about the same number of partitions, and preserves existing assignments as far as possible.
    #[default]
    Uniform,
    /// Splits each topic into one range for each subscriber. Topics with equal partition counts are split identically.
    Range,
}

/// A member as the assignor sees it.
#[derive(Clone, Copy)]
pub(super) struct AssignorMember<'m> {
    /// The subscribed topics, sorted by id.
    pub topics: &'m [TopicId],
    pub assigned: &'m TopicIdPartitionSet,
}

impl Assignor {
    pub fn named(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range].into_iter().find(|known| known.name() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Returns the target assignment of each member. `counts` has the number of partitions of each topic.
    pub fn assign(
        self,
        readers: &[AssignorMember],
        counts: &BTreeMap<TopicId, u32>,
    ) -> Vec<TopicIdPartitionSet> {
        let mut subscribers: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
        for (number, reader) in readers.iter().enumerate() {
            reader.topics.iter().for_each(|id| subscribers.entry(*id).or_default().push(number));
        }
        let count = |topic| counts.get(&topic).copied().unwrap_or(0);
        let topics = subscribers.into_iter().map(|(topic, all)| (topic, count(topic), all));
        let topics: Vec<_> = topics.collect();
        match self {
            Self::Uniform => uniform(readers, topics),
            Self::Range => range(readers.len(), topics),
        }
    }
}

/// A topic, its partition count, and the indexes of its subscribers.
type TopicSubscribers = (TopicId, u32, Vec<usize>);

fn range(readers: usize, topics: Vec<TopicSubscribers>) -> Vec<TopicIdPartitionSet> {
    let mut targets = vec![TopicIdPartitionSet::new(); readers];
    for (topic, count, subscribers) in topics {
        let each = count / subscribers.len() as u32;
        let extra = count % subscribers.len() as u32;
        for (rank, reader) in (0..count).zip(subscribers) {
            let first = rank * each + rank.min(extra);
            let end = first + each + u32::from(rank < extra);
            targets[reader].extend((first..end).map(|partition| (topic, partition)));
        }
    }
    targets
}

/// The partitions of all topics that have the same subscribers. Any of the subscribers can take any of the partitions.
#[derive(Default)]
struct PartitionsWithSameSubscribers {
    /// The partitions of each member, by member index. Balancing moves partitions from the end of a list first.
    taken: BTreeMap<usize, Vec<Partition>>,
    free: Vec<Partition>,
}

fn uniform(readers: &[AssignorMember], topics: Vec<TopicSubscribers>) -> Vec<TopicIdPartitionSet> {
    let mut owners = BTreeMap::new();
    for (number, reader) in readers.iter().enumerate() {
        let kept = reader.assigned.iter().filter(|at| reader.topics.binary_search(&at.0).is_ok());
        owners.extend(kept.map(|at| (*at, number)));
    }
    let mut pools = BTreeMap::<_, PartitionsWithSameSubscribers>::new();
    let mut loads = vec![0; readers.len()];
    for (topic, count, subscribers) in topics {
        // Order the pools by subscriber count, so that partitions with the fewest possible owners are assigned first.
        let pool = pools.entry((subscribers.len(), subscribers)).or_default();
        for at in (0..count).map(|partition| (topic, partition)) {
            match owners.get(&at) {
                Some(&owner) => {
                    pool.taken.entry(owner).or_default().push(at);
                    loads[owner] += 1;
                }
                None => pool.free.push(at),
            }
        }
    }
    for taken in pools.values_mut().flat_map(|pool| pool.taken.values_mut()) {
        // Sort by partition first, so that a member gives away some partitions of each topic, rather than all of one
        // topic.
        taken.sort_unstable_by_key(|&(topic, partition)| (partition, topic));
    }
    for ((_, subscribers), pool) in &mut pools {
        pool.assign_free_partitions(subscribers, &mut loads);
    }
    for _ in 0..ROUNDS_MAX {
        let mut has_moved = false;
        for ((_, subscribers), pool) in &mut pools {
            has_moved |= pool.balance(subscribers, &mut loads);
        }
        if !has_moved {
            break;
        }
    }
    let mut targets = vec![TopicIdPartitionSet::new(); readers.len()];
    for (reader, taken) in pools.into_values().flat_map(|pool| pool.taken) {
        targets[reader].extend(taken);
    }
    targets
}

impl PartitionsWithSameSubscribers {
    /// Gives each unassigned partition to the subscriber that has the fewest partitions.
    fn assign_free_partitions(&mut self, subscribers: &[usize], loads: &mut [usize]) {
        let mut recipients = by_load(subscribers, loads);
        for at in std::mem::take(&mut self.free) {
            let Some((_, recipient)) = recipients.pop_first() else { return };
            self.taken.entry(recipient).or_default().push(at);
            loads[recipient] += 1;
            recipients.insert((loads[recipient], recipient));
        }
    }

    /// Moves partitions to members that have at least two fewer than the current owner. Returns whether it moved any.
    fn balance(&mut self, subscribers: &[usize], loads: &mut [usize]) -> bool {
        let mut recipients = by_load(subscribers, loads);
        let mut donors = recipients.clone();
        let mut has_moved = false;
        while let (Some((most, donor)), Some(&(fewest, recipient))) =
            (donors.pop_last(), recipients.first())
            && most > fewest + 1
        {
            let Some(at) = self.taken.get_mut(&donor).and_then(Vec::pop) else { continue };
            self.taken.entry(recipient).or_default().push(at);
            for (reader, before, after) in
                [(donor, most, most - 1), (recipient, fewest, fewest + 1)]
            {
                loads[reader] = after;
                for set in [&mut recipients, &mut donors] {
                    set.remove(&(before, reader));
                    set.insert((after, reader));
                }
            }
            has_moved = true;
        }
        has_moved
    }
}

fn by_load(readers: &[usize], loads: &[usize]) -> BTreeSet<(usize, usize)> {
    readers.iter().map(|reader| (loads[*reader], *reader)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::Chance;

    fn assign(
        by: Assignor,
        topics: &[Vec<TopicId>],
        assigned: &[TopicIdPartitionSet],
        counts: &[u32],
    ) -> Vec<TopicIdPartitionSet> {
        let none = TopicIdPartitionSet::new();
        let readers = topics.iter().enumerate().map(|(number, topics)| AssignorMember {
            topics,
            assigned: assigned.get(number).unwrap_or(&none),
        });
        let counts = (0..).map(TopicId).zip(counts.iter().copied()).collect();
        by.assign(&readers.collect::<Vec<_>>(), &counts)
    }

    #[test]
    fn range_cuts_topics_of_one_size_alike() {
        let targets = assign(Assignor::Range, &vec![vec![TopicId(0), TopicId(1)]; 3], &[], &[5, 5]);
        let numbers = |all: &TopicIdPartitionSet| all.iter().map(|at| at.1).collect::<Vec<_>>();
        let numbers: Vec<_> = targets.iter().map(numbers).collect();
        assert_eq!(numbers, [vec![0, 1, 0, 1], vec![2, 3, 2, 3], vec![4, 4]]);
    }

    #[test]
    fn uniform_moves_only_what_a_new_member_gets_also_among_a_thousand() {
        let topics = vec![(0..10).map(TopicId).collect::<Vec<_>>(); 1_000];
        let before = assign(Assignor::Uniform, &topics[..999], &[], &[1_000; 10]);
        let after = assign(Assignor::Uniform, &topics, &before, &[1_000; 10]);
        assert!(after.iter().all(|target| target.len() == 10));
        assert!(before.iter().zip(&after).all(|(before, after)| after.is_subset(before)));
    }

    #[test]
    fn with_any_subscriptions_each_partition_has_one_reader_and_a_second_run_changes_nothing() {
        for seed in 0..300 {
            let mut rng = Chance::new(seed);
            let counts: Vec<_> = (0..5).map(|_| rng.below(12) as u32).collect();
            let mut targets = Vec::new();
            for by in [Assignor::Range, Assignor::Uniform, Assignor::Uniform] {
                let members = 0..=rng.below(6);
                let mut some = || (0..5).map(TopicId).filter(|_| rng.below(2) == 0).collect();
                let topics: Vec<Vec<_>> = members.map(|_| some()).collect();
                targets = assign(by, &topics, &targets, &counts);
                assert_eq!(assign(by, &topics, &targets, &counts), targets, "seed {seed}");
                for (topic, count) in (0..).map(TopicId).zip(&counts) {
                    let readers = topics.iter().zip(&targets).filter(|it| it.0.contains(&topic));
                    let fewest = readers.map(|(_, target)| target.len()).min();
                    for at in (0..*count).map(|partition| (topic, partition)) {
                        let all = topics.iter().zip(&targets);
                        let owners: Vec<_> = all.filter(|it| it.1.contains(&at)).collect();
                        assert_eq!(owners.len(), usize::from(fewest.is_some()), "seed {seed}");
                        let Some((own, target)) = owners.first() else { continue };
                        let is_even = by == Assignor::Range || Some(target.len() - 1) <= fewest;
                        assert!(own.contains(&topic) && is_even, "seed {seed}");
                    }
                }
            }
        }
    }
}
