//! Metrics of the consumer groups that this node coordinates. Coordinators and other nodes have to be asked for
//! them, so they are gathered now and then, and metrics show the latest.

use crate::api::ends::{EndsApi, KnownEnds};
use crate::api::groups::{GroupAnswer, GroupState, GroupsApi};
use crate::model::TopicName;
use crate::observe::metrics::catalogue as of;
use crate::observe::metrics::{Counter, Snapshot};
use arc_swap::ArcSwap;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often the metrics are gathered.
const GATHER_INTERVAL: Duration = Duration::from_secs(5);
/// So many groups are asked for their positions, and so many pairs of a group and a topic have a series. Later
/// groups are only counted.
const SERIES_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub(crate) struct GroupMetrics {
    pub rebalances: Arc<Counter>,
    latest: ArcSwap<Gathered>,
}

#[derive(Debug, Default)]
struct Gathered {
    states: [u64; 4],
    members: u64,
    lag: Vec<(String, TopicName, u64)>,
}

const STATES: [GroupState; 4] = [
    GroupState::Empty,
    GroupState::PreparingRebalance,
    GroupState::CompletingRebalance,
    GroupState::Stable,
];

impl GroupMetrics {
    /// Gathers the metrics for as long as the node runs.
    pub async fn run(&self, groups: &dyn GroupsApi, ends: &dyn EndsApi) {
        loop {
            tokio::time::sleep(GATHER_INTERVAL).await;
            self.latest.store(Arc::new(gather(groups, ends).await));
        }
    }

    /// How many groups there are, for people; `None` if there are none.
    pub fn content(&self) -> Option<String> {
        let latest = self.latest.load();
        let (groups, members) = (latest.states.iter().sum::<u64>(), latest.members);
        (groups > 0).then(|| format!("consumer groups: {groups}, members: {members}"))
    }

    /// Adds the metrics to a snapshot.
    pub fn read(&self, snapshot: &mut Snapshot) {
        let latest = self.latest.load();
        for (state, count) in STATES.iter().zip(latest.states) {
            snapshot.number(&of::GROUPS, &[state.name()], count as f64);
        }
        snapshot.number(&of::GROUP_MEMBERS, &[], latest.members as f64);
        snapshot.counter(&of::GROUP_REBALANCES, &[], &self.rebalances);
        for (group, topic, lag) in &latest.lag {
            snapshot.number(&of::GROUP_LAG, &[group, topic.as_str()], *lag as f64);
        }
    }
}

async fn gather(groups: &dyn GroupsApi, ends: &dyn EndsApi) -> Gathered {
    let mut gathered = Gathered::default();
    let mut listed = groups.list_loaded().await.unwrap_or_default();
    listed.sort_by(|a, b| a.group.cmp(&b.group));
    let mut positions = Vec::new();
    for (number, group) in listed.into_iter().enumerate() {
        let state = STATES.iter().position(|state| *state == group.state).unwrap_or(0);
        gathered.states[state] += 1;
        gathered.members += group.members as u64;
        if number < SERIES_MAX
            && let Ok(GroupAnswer::Positions(found)) = groups.positions_hint(&group.group).await
        {
            positions.push((group.group, found));
        }
    }
    // For all groups at once: a node that does not answer is waited for only once.
    let mut known = KnownEnds::default();
    known.learn(ends, positions.iter().flat_map(|(_, found)| found).map(|(at, _)| at)).await;
    for (group, positions) in positions {
        let mut topics: BTreeMap<TopicName, u64> = BTreeMap::new();
        for (at, position) in positions {
            if let Some(lag) = position.and_then(|position| known.lag(&at, &position)) {
                *topics.entry(at.topic).or_default() += lag;
            }
        }
        let left = SERIES_MAX - gathered.lag.len();
        let topics = topics.into_iter().take(left);
        gathered.lag.extend(topics.map(|(topic, lag)| (group.clone(), topic, lag)));
    }
    gathered
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::ends::PendingEnds;
    use crate::api::groups::{
        Answering, CallerPermissions, GroupRequest, ListedGroup, Position, TopicPartition,
    };
    use crate::model::{NodeId, Offset};
    use std::future::ready;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// So many groups, each at position 1 of two partitions of `a` and one of its own topic.
    #[derive(Debug)]
    struct Fake(usize);

    fn at(topic: &str, partition: u32) -> TopicPartition {
        TopicPartition { topic: TopicName::new(topic).unwrap(), partition }
    }

    impl GroupsApi for Fake {
        fn ask(
            &self,
            group: &str,
            request: GroupRequest,
            _: CallerPermissions,
        ) -> Answering<GroupAnswer> {
            assert_eq!(request, GroupRequest::Fetch(None));
            let position = Position { offset: 1, leader_epoch: -1, text: String::new() };
            let all = [at("a", 0), at("a", 1), at(group, 0)];
            let positions = all.map(|at| (at, Some(position.clone())));
            Box::pin(ready(Ok(GroupAnswer::Positions(positions.into()))))
        }

        fn list(&self) -> Answering<Vec<ListedGroup>> {
            let group = |number| ListedGroup {
                group: format!("g{number:04}"),
                protocol_type: "consumer".into(),
                state: GroupState::Stable,
                members: 2,
            };
            Box::pin(ready(Ok((0..self.0).map(group).collect())))
        }

        fn coordinator(&self, _: &str) -> Option<NodeId> {
            None
        }
    }

    /// All partitions end at 5. Counts the requests.
    #[derive(Debug, Default)]
    struct Ends(AtomicUsize);

    impl EndsApi for Ends {
        fn here(&self, partitions: &[TopicPartition]) -> Vec<Option<Offset>> {
            vec![Some(Offset(5)); partitions.len()]
        }

        fn ends(&self, partitions: Vec<TopicPartition>) -> PendingEnds {
            self.0.fetch_add(1, Ordering::Relaxed);
            Box::pin(ready(self.here(&partitions)))
        }
    }

    #[tokio::test]
    async fn the_lag_is_that_of_a_group_in_a_topic_and_the_number_of_series_has_a_limit() {
        let gathered = gather(&Fake(1), &Ends::default()).await;
        let lag: Vec<_> =
            gathered.lag.iter().map(|(_, topic, lag)| (topic.as_str(), *lag)).collect();
        assert_eq!(lag, [("a", 8), ("g0000", 4)]);
        let gathered = gather(&Fake(700), &Ends::default()).await;
        assert_eq!((gathered.lag.len(), gathered.states[3]), (SERIES_MAX, 700));
        assert_eq!(gathered.members, 1400);
    }

    #[tokio::test]
    async fn the_ends_of_all_groups_partitions_are_asked_for_at_once() {
        let ends = Ends::default();
        assert_eq!(gather(&Fake(10), &ends).await.lag.len(), 20);
        assert_eq!(ends.0.into_inner(), 1);
    }
}
