//! Metrics, lag histories and alerts for the consumer groups that this node coordinates. They are collected
//! periodically rather than on demand, because collecting them takes requests to coordinators and other nodes. These
//! requests wake no idle Raft group.

use crate::hosting::groups::stuck_group::{LastGroupActivity, StuckGroupAlert};
use arc_swap::ArcSwap;
use duramen_api::end_offsets::EndOffsetsApi;
use duramen_api::groups::share::{
    PROTOCOL_TYPE, ShareGroup, ShareGroupRequest, ShareGroupResponse,
};
use duramen_api::groups::{
    DescribedGroup, GroupResponse, GroupState, GroupsApi, ListedGroup, MemberDepartureReason,
};
use duramen_api::lag::{
    self, GroupDiagnosis, GroupDiagnosisKind, GroupLagHistory, GroupPartitionProgress,
    LOOK_INTERVAL, LagHistoryApi, OffsetTimestampCache,
};
use duramen_model::{Clock, Timestamp, TopicName};
use duramen_observe::metrics::catalogue as of;
use duramen_observe::metrics::{Counter, Snapshot};
use duramen_observe::problem::Problem;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of non-empty consumer groups that are monitored for alerts.
const GROUPS_IN_USE_MAX: usize = 10_000;
/// The maximum number of (consumer group, topic) pairs with a metric series. Groups without members are monitored only
/// as long as the number of monitored groups stays below this limit.
const SERIES_MAX: usize = 1_000;
/// The maximum number of partitions with a lag history, across all consumer groups. Each history takes about a
/// kilobyte.
const LAG_HISTORIES_MAX: usize = 20_000;

#[derive(Debug)]
pub struct GroupMetrics {
    pub rebalances: Arc<Counter>,
    clock: Arc<dyn Clock>,
    latest: ArcSwap<GroupMetricsSnapshot>,
}

#[derive(Debug, Default)]
struct GroupMetricsSnapshot {
    /// The time since the last offset commit, for each group that had an alert when the metrics were last collected.
    commit_ages: BTreeMap<String, Duration>,
    states: [u64; 4],
    members: u64,
    series: Vec<GroupTopicLagMetrics>,
    /// The number of groups that lack metric series because of `SERIES_MAX` or `GROUPS_IN_USE_MAX`.
    omitted: usize,
    histories: BTreeMap<String, GroupLagHistory>,
    /// Whether some groups have no lag history because too many groups or partitions are monitored.
    is_full: bool,
    /// The active alerts, by group name.
    alerts: BTreeMap<String, StuckGroupAlert>,
    /// For each group whose last member has failed, the monotonic time since which records have been waiting.
    unattended_since: BTreeMap<String, Duration>,
}

enum DescribedConsumerOrShareGroup {
    Consumer(DescribedGroup),
    Share(Box<ShareGroup>),
}

/// The metrics of one group for one topic.
#[derive(Debug)]
struct GroupTopicLagMetrics {
    group: String,
    topic: TopicName,
    lag: Option<u64>,
    unread: u64,
    oldest_unread_age: Option<Duration>,
    /// For a share group, the numbers of in-flight, redelivered and dropped records.
    deliveries: Option<[u64; 3]>,
}

const STATES: [GroupState; 4] = [
    GroupState::Empty,
    GroupState::PreparingRebalance,
    GroupState::CompletingRebalance,
    GroupState::Stable,
];

impl GroupMetrics {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { rebalances: Arc::default(), clock, latest: ArcSwap::default() }
    }

    /// Gathers the metrics for as long as the node runs.
    pub async fn run(&self, groups: &dyn GroupsApi, ends: &dyn EndOffsetsApi) {
        let mut times = OffsetTimestampCache::default();
        loop {
            tokio::time::sleep(LOOK_INTERVAL).await;
            self.gather(groups, ends, &mut times).await;
        }
    }

    async fn gather(
        &self,
        groups: &dyn GroupsApi,
        ends: &dyn EndOffsetsApi,
        times: &mut OffsetTimestampCache,
    ) {
        let listed = groups.list_loaded().await.unwrap_or_default();
        let before = self.latest.load_full();
        let mut gathered = GroupMetricsSnapshot::default();
        for group in &listed {
            let state = STATES.iter().position(|state| *state == group.state).unwrap_or(0);
            gathered.states[state] += 1;
            gathered.members += group.members as u64;
            if let Some(commit) = group.last_commit
                && before.alerts.contains_key(&group.group)
            {
                let age_ms = self.clock.wall().0.saturating_sub(commit.0).max(0).unsigned_abs();
                gathered.commit_ages.insert(group.group.clone(), Duration::from_millis(age_ms));
            }
        }
        let listed_count = listed.len();
        let chosen = prioritize_groups(listed, &before);
        gathered.omitted = listed_count - chosen.len();
        gathered.is_full = gathered.omitted > 0;

        let mut described = Vec::new();
        let mut partitions = Vec::new();
        for group in chosen {
            if let Some((description, progress)) = describe(groups, ends, &group).await {
                described.push((group.group, description));
                partitions.push(progress);
            }
        }
        lag::measure(ends, &mut partitions, times).await;

        let (now, wall_time) = self.now();
        let mut consumer_groups = Vec::new();
        for ((name, description), partitions) in described.into_iter().zip(partitions) {
            // Offset commits share this thread, so they must not wait for all groups.
            tokio::task::yield_now().await;
            match description {
                DescribedConsumerOrShareGroup::Share(group) => {
                    let partitions = lag::gaps::close_for_share_group(ends, &group, &partitions);
                    gathered.add_share_series(&name, &group, &partitions, wall_time);
                    let findings = lag::share::diagnose_share_group(&group, &partitions);
                    gathered.raise_stuck_alert(&before, &name, &group.group, findings, now);
                }
                DescribedConsumerOrShareGroup::Consumer(group) => {
                    let partitions = lag::gaps::close(ends, &partitions);
                    gathered.add_series(&name, &partitions, wall_time);
                    consumer_groups.push((name, group, partitions));
                }
            }
        }
        // The number of lag histories is limited, so prefer the groups that can become stuck, which are those with
        // members and unread records.
        consumer_groups.sort_by_cached_key(|(name, group, partitions)| {
            let has_read_all = partitions.iter().all(|one| one.unread() == Some(0));
            (!before.alerts.contains_key(name), group.members.is_empty(), has_read_all)
        });
        let mut room = LAG_HISTORIES_MAX;
        for (name, group, partitions) in consumer_groups {
            tokio::task::yield_now().await;
            if let Some(left) = room.checked_sub(partitions.len()) {
                room = left;
                gathered.update_group(&before, name, &group, &partitions, now, wall_time);
            } else {
                gathered.is_full = true;
            }
        }
        self.latest.store(Arc::new(gathered));
    }

    /// Returns a problem for each stuck group.
    pub fn problems(&self) -> Vec<Problem> {
        self.latest.load().alerts.values().map(|alert| alert.problem.clone()).collect()
    }

    /// Returns a human-readable count of groups and members, or `None` if there are no groups.
    pub fn summary_text(&self) -> Option<String> {
        let latest = self.latest.load();
        let groups = latest.states.iter().sum::<u64>();
        let members = latest.members;
        (groups > 0).then(|| format!("consumer groups: {groups}, members: {members}"))
    }

    /// Adds the metrics to a snapshot.
    pub fn add_to_snapshot(&self, snapshot: &mut Snapshot) {
        let latest = self.latest.load();
        for (state, count) in STATES.iter().zip(latest.states) {
            snapshot.number(&of::GROUPS, &[state.name()], count as f64);
        }
        snapshot.number(&of::GROUP_MEMBERS, &[], latest.members as f64);
        snapshot.number(&of::GROUPS_OMITTED, &[], latest.omitted as f64);
        snapshot.counter(&of::GROUP_REBALANCES, &[], &self.rebalances);
        for GroupTopicLagMetrics {
            group,
            topic,
            lag,
            unread,
            oldest_unread_age: oldest,
            deliveries,
        } in &latest.series
        {
            let labels = [group, topic.as_str()];
            snapshot.number(&of::GROUP_UNREAD, &labels, *unread as f64);
            if let Some(lag) = lag {
                snapshot.number(&of::GROUP_LAG, &labels, *lag as f64);
            }
            if let Some(oldest) = oldest {
                snapshot.number(&of::GROUP_OLDEST_UNREAD, &labels, oldest.as_secs_f64());
            }
            let of_shares = [&of::SHARE_IN_FLIGHT, &of::SHARE_REDELIVERED, &of::SHARE_DROPPED];
            for (metric, count) in of_shares.into_iter().zip(deliveries.iter().flatten()) {
                snapshot.number(metric, &labels, *count as f64);
            }
        }
    }
}

impl LagHistoryApi for GroupMetrics {
    fn history(&self, group: &str) -> GroupLagHistory {
        let latest = self.latest.load();
        match latest.histories.get(group) {
            Some(history) => history.clone(),
            None if latest.is_full => GroupLagHistory::skipped(),
            None => GroupLagHistory::default(),
        }
    }

    fn now(&self) -> (Duration, Timestamp) {
        (self.clock.monotonic(), self.clock.wall())
    }
}

impl GroupMetricsSnapshot {
    fn add_series(&mut self, group: &str, partitions: &[GroupPartitionProgress], wall: Timestamp) {
        let topics = partitions
            .chunk_by(|a, b| a.topic_partition.topic == b.topic_partition.topic)
            .filter_map(|same| {
                let unread = lag::total(same.iter().map(GroupPartitionProgress::unread))?;
                Some(GroupTopicLagMetrics {
                    group: group.into(),
                    topic: same[0].topic_partition.topic.clone(),
                    lag: lag::total_lag(same),
                    unread,
                    oldest_unread_age: lag::oldest(same, wall)
                        .or((unread == 0).then_some(Duration::ZERO)),
                    deliveries: None,
                })
            });
        self.extend_series(topics);
    }

    fn add_share_series(
        &mut self,
        name: &str,
        group: &ShareGroup,
        measured: &[GroupPartitionProgress],
        wall: Timestamp,
    ) {
        let all: Vec<_> = group.partitions.iter().zip(measured).collect();
        let topics = all.chunk_by(|a, b| a.0.topic == b.0.topic).filter_map(|same| {
            let counted = || {
                same.iter().filter_map(|(one, it)| {
                    Some((*it, lag::share::unsettled(one, it, &group.terms)?))
                })
            };
            let unread = counted().map(|(_, count)| count).reduce(u64::saturating_add)?;
            let waiting = counted().filter(|(_, count)| *count > 0).map(|(measured, _)| measured);
            let each = same.iter().map(|(one, _)| [one.in_flight(), one.redelivered, one.dropped]);
            Some(GroupTopicLagMetrics {
                group: name.into(),
                topic: same[0].0.at.topic.clone(),
                lag: Some(unread),
                unread,
                oldest_unread_age: lag::oldest(waiting, wall)
                    .or((unread == 0).then_some(Duration::ZERO)),
                deliveries: each.reduce(|a, b| [a[0] + b[0], a[1] + b[1], a[2] + b[2]]),
            })
        });
        self.extend_series(topics);
    }

    /// Updates a consumer group's lag history, and raises an alert if the group is stuck.
    fn update_group(
        &mut self,
        before: &Self,
        name: String,
        group: &DescribedGroup,
        partitions: &[GroupPartitionProgress],
        now: Duration,
        wall_time: Timestamp,
    ) {
        let mut history = before.histories.get(&name).cloned().unwrap_or_default();
        history.observe(group, partitions, now);
        let mut findings = lag::diagnose_group(group, partitions, &history, now, wall_time);
        // Do not report a group as stuck if it has never committed. Some consumers, such as caches, read without
        // committing, so the coordinator cannot see their progress.
        let commits = partitions.iter().any(|one| one.committed().is_some());
        findings.retain(|one| {
            one.kind != GroupDiagnosisKind::Stuck
                || commits && !history.may_wait_at_the_end(&one.member, partitions, now)
        });
        self.raise_stuck_alert(before, &name, group, findings, now);
        self.histories.insert(name, history);
    }

    /// Raises or renews the alert for a stuck group.
    fn raise_stuck_alert(
        &mut self,
        before: &Self,
        name: &str,
        group: &DescribedGroup,
        findings: Vec<GroupDiagnosis>,
        now: Duration,
    ) {
        let has_waiting_records = findings
            .iter()
            .any(|one| one.kind == GroupDiagnosisKind::NoMembers && !one.partitions.is_empty());
        let mut unattended_for = None;
        if has_waiting_records && group.last_exit == Some(MemberDepartureReason::TimedOut) {
            let since = before.unattended_since.get(name).copied().unwrap_or(now);
            self.unattended_since.insert(name.to_owned(), since);
            unattended_for = Some(now.saturating_sub(since));
        }
        let activity = LastGroupActivity {
            exit: group.last_exit,
            commit_age: self.commit_ages.get(name).copied(),
            unattended_for,
        };
        let alert = StuckGroupAlert::next(before.alerts.get(name), name, activity, findings, now);
        self.alerts.extend(alert.map(|alert| (name.to_owned(), alert)));
    }

    /// Adds the metric series of one consumer group, and drops any beyond a total of `SERIES_MAX`.
    fn extend_series(&mut self, series: impl Iterator<Item = GroupTopicLagMetrics>) {
        self.series.extend(series);
        if self.series.len() > SERIES_MAX {
            self.series.truncate(SERIES_MAX);
            self.omitted += 1;
        }
    }
}

/// Returns the consumer groups to monitor, most important first: stuck groups, then groups with members, and then empty
/// groups by most recent commit. A recent commit shows that an empty group is not abandoned but used by consumers with
/// manually assigned partitions.
fn prioritize_groups(
    mut listed: Vec<ListedGroup>,
    before: &GroupMetricsSnapshot,
) -> Vec<ListedGroup> {
    let is_stuck = |group: &ListedGroup| before.alerts.contains_key(&group.group);
    let rank = |group: &ListedGroup| match group.members {
        _ if is_stuck(group) => (0, Reverse(None)),
        1.. => (1, Reverse(None)),
        0 => (2, Reverse(group.last_commit)),
    };
    listed.sort_unstable_by(|a, b| rank(a).cmp(&rank(b)).then_with(|| a.group.cmp(&b.group)));
    let in_use = listed.partition_point(|group| group.members > 0 || is_stuck(group));
    listed.truncate(in_use.clamp(SERIES_MAX, GROUPS_IN_USE_MAX));
    listed
}

/// Returns a group's description and its partitions, whose lag is not measured yet. Returns `None` if the group no
/// longer exists.
async fn describe(
    groups: &dyn GroupsApi,
    ends: &dyn EndOffsetsApi,
    listed: &ListedGroup,
) -> Option<(DescribedConsumerOrShareGroup, Vec<GroupPartitionProgress>)> {
    let name = &listed.group;
    if listed.protocol_type == PROTOCOL_TYPE
        && let Ok(ShareGroupResponse::Described(group)) =
            groups.send_share_request(name, ShareGroupRequest::DescribeHint, None).await
    {
        let partitions = lag::share::progress_of(&group);
        return Some((DescribedConsumerOrShareGroup::Share(group), partitions));
    }
    let Ok(GroupResponse::Described(group)) = groups.describe_hint(name).await else { return None };
    let Ok(GroupResponse::Positions(offsets)) = groups.committed_offsets_hint(name).await else {
        return None;
    };
    let partitions = lag::progress_of(&group, offsets, ends);
    Some((DescribedConsumerOrShareGroup::Consumer(group), partitions))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosting::groups::stuck_group::ALERT_AFTER;
    use duramen_api::end_offsets::{EndOffsetsFuture, PartitionOffsetBounds};
    use duramen_api::groups::{
        CallerPermissions, CommittedOffset, DescribedMember, GroupFuture, GroupRequest,
        TopicPartition, consumer,
    };
    use duramen_model::{ManualClock, NodeId, Offset};
    use std::future::ready;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// A fake coordinator with the given number of consumer groups. Each group has committed offset 1 in two partitions
    /// of topic `a` and in one partition of a topic of its own. One member is assigned `a/0`.
    #[derive(Debug)]
    struct FakeGroupsApi(usize);

    fn at(topic: &str, partition: u32) -> TopicPartition {
        TopicPartition { topic: TopicName::new(topic).unwrap(), partition }
    }

    fn described() -> DescribedGroup {
        let member = DescribedMember {
            member: "m".into(),
            instance: None,
            client: "c".into(),
            host: "h".into(),
            metadata: consumer::subscription(&[]),
            assignment: consumer::assignment(&[(at("a", 0).topic, vec![0])]),
            silent_for: Duration::ZERO,
            is_awaited: false,
        };
        DescribedGroup {
            state: GroupState::Stable,
            protocol_type: "consumer".into(),
            protocol: "range".into(),
            generation: 1,
            rebalanced_because: String::new(),
            rebalances_for: None,
            last_exit: None,
            resets: 0,
            members: vec![member],
        }
    }

    impl GroupsApi for FakeGroupsApi {
        fn send_group_request(
            &self,
            group: &str,
            request: GroupRequest,
            _: CallerPermissions,
        ) -> GroupFuture<GroupResponse> {
            if request == GroupRequest::Describe {
                return Box::pin(ready(Ok(GroupResponse::Described(described()))));
            }
            let position = CommittedOffset { offset: 1, leader_epoch: -1, text: String::new() };
            let all = [at("a", 0), at("a", 1), at(group, 0)];
            let positions = all.map(|at| (at, Some(position.clone())));
            Box::pin(ready(Ok(GroupResponse::Positions(positions.into()))))
        }

        fn list(&self) -> GroupFuture<Vec<ListedGroup>> {
            let group = |number| ListedGroup {
                group: format!("g{number:04}"),
                protocol_type: "consumer".into(),
                state: GroupState::Stable,
                members: 2,
                last_commit: None,
            };
            Box::pin(ready(Ok((0..self.0).map(group).collect())))
        }

        fn coordinator(&self, _: &str) -> Option<NodeId> {
            None
        }
    }

    /// A fake in which all partitions end at offset 5, and which counts requests.
    #[derive(Debug, Default)]
    struct FakeEndOffsets(AtomicUsize);

    impl EndOffsetsApi for FakeEndOffsets {
        fn local_end_offsets(&self, partitions: &[TopicPartition]) -> Vec<Option<Offset>> {
            vec![Some(Offset(5)); partitions.len()]
        }

        fn end_offsets(&self, partitions: Vec<TopicPartition>) -> EndOffsetsFuture {
            self.0.fetch_add(1, Ordering::Relaxed);
            Box::pin(ready(self.local_end_offsets(&partitions)))
        }
    }

    async fn gather(groups: &FakeGroupsApi, ends: &FakeEndOffsets) -> Arc<GroupMetricsSnapshot> {
        let metrics = GroupMetrics::new(Arc::new(ManualClock::at(Timestamp(0))));
        metrics.gather(groups, ends, &mut OffsetTimestampCache::default()).await;
        metrics.latest.load_full()
    }

    #[tokio::test]
    async fn the_lag_is_that_of_a_group_in_a_topic_and_the_number_of_series_has_a_limit() {
        let gathered = gather(&FakeGroupsApi(1), &FakeEndOffsets::default()).await;
        let lag: Vec<_> = gathered.series.iter().map(|one| (one.topic.as_str(), one.lag)).collect();
        assert_eq!(lag, [("a", Some(8)), ("g0000", Some(4))]);
        let gathered = gather(&FakeGroupsApi(700), &FakeEndOffsets::default()).await;
        assert_eq!((gathered.series.len(), gathered.states[3]), (SERIES_MAX, 700));
        assert_eq!(gathered.members, 1400);
    }

    #[test]
    fn a_topic_has_no_series_while_the_end_of_one_partition_is_unknown() {
        let progress = |topic, partition, end: Option<u64>| GroupPartitionProgress {
            committed_offset: Some(5),
            extent: end.map(|end| PartitionOffsetBounds::from_end_offset(Offset(end))),
            ..GroupPartitionProgress::new(at(topic, partition))
        };
        let all = [progress("a", 0, Some(5)), progress("a", 1, None), progress("b", 0, Some(7))];
        let mut gathered = GroupMetricsSnapshot::default();
        gathered.add_series("g", &all, Timestamp(0));
        let lag: Vec<_> = gathered.series.iter().map(|one| (one.topic.as_str(), one.lag)).collect();
        assert_eq!(lag, [("b", Some(2))]);
    }

    #[tokio::test]
    async fn the_ends_of_all_groups_partitions_are_asked_for_at_once_and_then_the_times() {
        let ends = FakeEndOffsets::default();
        assert_eq!(gather(&FakeGroupsApi(10), &ends).await.series.len(), 20);
        assert_eq!(ends.0.into_inner(), 2);
    }

    #[tokio::test]
    async fn a_group_that_is_stuck_for_a_minute_raises_an_alert_until_it_moves_to_another_node() {
        let clock = Arc::new(ManualClock::at(Timestamp(0)));
        let metrics = GroupMetrics::new(clock.clone());
        let mut alerts = Vec::new();
        for groups in [1, 1, 1, 0, 1] {
            metrics
                .gather(
                    &FakeGroupsApi(groups),
                    &FakeEndOffsets::default(),
                    &mut OffsetTimestampCache::default(),
                )
                .await;
            alerts.push(metrics.problems().len());
            clock.advance(ALERT_AFTER / 2);
        }
        assert_eq!(alerts, [0, 0, 1, 0, 0]);
    }

    /// Returns the number of alerts at each of five checks, a minute apart. A record arrives before the fourth check.
    /// The member has never committed an offset for its partition.
    fn alerts_without_commits(offset_elsewhere: Option<i64>) -> Vec<usize> {
        let mut before = GroupMetricsSnapshot::default();
        let mut raised = Vec::new();
        for (minute, end) in (0..).zip([5, 5, 5, 6, 6]) {
            let extent = Some(PartitionOffsetBounds {
                start: Some(Offset(0)),
                ..PartitionOffsetBounds::from_end_offset(Offset(end))
            });
            let mut partitions =
                lag::progress_of(&described(), Vec::new(), &FakeEndOffsets::default());
            partitions[0].extent = extent;
            partitions.push(GroupPartitionProgress {
                committed_offset: offset_elsewhere,
                ..GroupPartitionProgress::new(at("a", 1))
            });
            let mut gathered = GroupMetricsSnapshot::default();
            let now = ALERT_AFTER * minute;
            gathered.update_group(
                &before,
                "g".into(),
                &described(),
                &partitions,
                now,
                Timestamp(0),
            );
            raised.push(gathered.alerts.len());
            before = gathered;
        }
        raised
    }

    #[test]
    fn a_member_that_never_committed_raises_an_alert_only_when_new_records_wait() {
        assert_eq!(alerts_without_commits(Some(3)), [0, 0, 0, 0, 1]);
    }

    /// Returns the number of alerts for a group without members at each of five checks, a minute apart. A record
    /// arrives before the third check.
    fn alerts_after_exit(exit: MemberDepartureReason) -> Vec<usize> {
        let group = DescribedGroup {
            state: GroupState::Empty,
            members: Vec::new(),
            last_exit: Some(exit),
            ..described()
        };
        let mut before = GroupMetricsSnapshot::default();
        let mut raised = Vec::new();
        for (minute, end) in (0..).zip([5, 5, 6, 6, 6]) {
            let partitions = [GroupPartitionProgress {
                committed_offset: Some(5),
                extent: Some(PartitionOffsetBounds::from_end_offset(Offset(end))),
                ..GroupPartitionProgress::new(at("a", 0))
            }];
            let mut gathered = GroupMetricsSnapshot::default();
            let now = ALERT_AFTER * minute;
            gathered.update_group(&before, "g".into(), &group, &partitions, now, Timestamp(0));
            raised.push(gathered.alerts.len());
            before = gathered;
        }
        raised
    }

    #[test]
    fn a_group_whose_consumers_have_all_crashed_raises_an_alert_when_records_wait() {
        assert_eq!(alerts_after_exit(MemberDepartureReason::TimedOut), [0, 0, 0, 1, 1]);
        let closed = MemberDepartureReason::Left { poll_interval: ALERT_AFTER };
        assert_eq!(alerts_after_exit(closed), [0; 5]);
    }

    #[test]
    fn a_group_that_never_commits_raises_no_alert() {
        assert_eq!(alerts_without_commits(None), [0; 5]);
    }

    #[test]
    fn abandoned_groups_come_after_those_with_members_and_those_that_still_commit() {
        let group = |name: String, members, last_commit| ListedGroup {
            group: name,
            protocol_type: "consumer".into(),
            state: GroupState::Empty,
            members,
            last_commit: Some(Timestamp(last_commit)),
        };
        let mut listed: Vec<_> =
            (0..2 * SERIES_MAX).map(|number| group(format!("abandoned-{number}"), 0, 50)).collect();
        listed.push(group("assigns-itself".into(), 0, 99));
        listed.push(group("shipping".into(), 1, 1));
        let chosen = prioritize_groups(listed, &GroupMetricsSnapshot::default());
        assert_eq!(chosen.len(), SERIES_MAX);
        assert_eq!([&chosen[0].group, &chosen[1].group], ["shipping", "assigns-itself"]);
    }

    #[tokio::test]
    async fn groups_with_members_are_watched_also_beyond_the_limit_of_series() {
        let gathered = gather(&FakeGroupsApi(SERIES_MAX + 200), &FakeEndOffsets::default()).await;
        assert_eq!(gathered.histories.len(), SERIES_MAX + 200);
        assert_eq!(gathered.omitted, SERIES_MAX / 2 + 200, "each has two series");
    }
}
