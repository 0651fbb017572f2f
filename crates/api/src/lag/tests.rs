//! Tests the lag diagnoses by simulating a consumer group for a few minutes, one second at a time.

use super::*;
use crate::end_offsets::PartitionOffsetBounds;
use crate::groups::{DescribedGroup, DescribedMember, GroupState, TopicPartition};
use duramen_model::{Offset, Payload, TopicName};

struct SimulatedGroup {
    group: DescribedGroup,
    partitions: Vec<GroupPartitionProgress>,
    history: GroupLagHistory,
    second: u64,
}

impl SimulatedGroup {
    /// Creates a consumer group with one member, `m`. Each pair in `partitions` gives the committed offset and the end
    /// offset of a partition that the member reads.
    fn of(partitions: &[(Option<i64>, u64)]) -> Self {
        let member = DescribedMember {
            member: "m".into(),
            instance: None,
            client: "c".into(),
            host: "10.0.0.1".into(),
            metadata: Payload::default(),
            assignment: Payload::default(),
            silent_for: Duration::ZERO,
            is_awaited: false,
        };
        let group = DescribedGroup {
            state: GroupState::Stable,
            protocol_type: "consumer".into(),
            protocol: "range".into(),
            generation: 1,
            rebalanced_because: "m left".into(),
            rebalances_for: None,
            last_exit: None,
            resets: 0,
            members: vec![member],
        };
        let partitions =
            (0..).zip(partitions).map(|(partition, &(position, end))| GroupPartitionProgress {
                committed_offset: position,
                member: Some("m".into()),
                extent: Some(PartitionOffsetBounds {
                    start: Some(Offset(0)),
                    ..PartitionOffsetBounds::from_end_offset(Offset(end))
                }),
                ..GroupPartitionProgress::new(TopicPartition {
                    topic: TopicName::new("t").unwrap(),
                    partition,
                })
            });
        Self {
            group,
            partitions: partitions.collect(),
            history: GroupLagHistory::default(),
            second: 0,
        }
    }

    fn extent(&mut self, partition: usize) -> &mut PartitionOffsetBounds {
        self.partitions[partition].extent.as_mut().unwrap()
    }

    /// Advances the simulation by `seconds`, and returns the sequence of diagnoses. In each second, partition 0 gets
    /// `arriving` new records, and the member reads `read` records. `every` is the commit interval in seconds.
    fn run(&mut self, seconds: u64, arriving: u64, read: u64, every: u64) -> Vec<&'static str> {
        let mut verdicts = Vec::new();
        for _ in 0..seconds {
            if self.second.is_multiple_of(LOOK_INTERVAL.as_secs()) {
                let now = Duration::from_secs(self.second);
                self.history.observe(&self.group, &self.partitions, now);
            }
            self.second += 1;
            if read > 0 && self.second.is_multiple_of(every) {
                let next = self.partitions[0].committed().unwrap_or(0) + read * every;
                self.partitions[0].committed_offset =
                    next.min(self.extent(0).end.0).try_into().ok();
            }
            self.extent(0).end.0 += arriving;
            verdicts.push(self.findings()[0].kind.name());
        }
        verdicts.dedup();
        verdicts
    }

    fn idle(&mut self, seconds: u64) -> Vec<&'static str> {
        self.run(seconds, 0, 0, 1)
    }

    fn findings(&self) -> Vec<GroupDiagnosis> {
        let mut history = self.history.clone();
        let now = Duration::from_secs(self.second);
        history.observe(&self.group, &self.partitions, now);
        diagnose_group(&self.group, &self.partitions, &history, now, Timestamp(600_000))
    }

    fn sentence(&self) -> String {
        self.findings().remove(0).sentence
    }
}

#[test]
fn a_member_that_never_commits_is_first_observed_and_then_stuck() {
    let mut world = SimulatedGroup::of(&[(None, 28_000), (None, 0)]);
    world.partitions[0].oldest = Some(Timestamp(0));
    assert_eq!(world.idle(40), ["observing", "stuck"]);
    let [stuck, named] = &world.findings()[..] else { panic!("{:?}", world.findings()) };
    assert_eq!(
        stuck.sentence,
        "member m at 10.0.0.1 has never committed in t/0; 28000 records are unread, the oldest 10 min old"
    );
    assert_eq!((stuck.since, &*stuck.member), (Some(Duration::from_secs(40)), "m"));
    assert_eq!(
        (named.kind, &named.partitions[..]),
        (GroupDiagnosisKind::NoPosition, &["t/0".to_owned()][..])
    );
}

#[test]
fn a_member_that_stops_is_stuck_also_while_retention_shortens_the_log() {
    let mut world = SimulatedGroup::of(&[(Some(0), 0)]);
    assert_eq!(world.run(60, 100, 200, 5), ["fine"]);
    assert_eq!(world.run(40, 100, 0, 5), ["fine", "observing", "stuck"]);
    world.extent(0).start = Some(Offset(9_000));
    assert_eq!(world.idle(10), ["stuck"]);
    assert!(world.sentence().ends_with("stopped advancing in t/0; 1000 records are unread"));
    world.partitions[0].member = Some("successor".into());
    assert_ne!(world.idle(20), ["stuck"]);
}

#[test]
fn rare_commits_and_a_record_after_a_long_pause_are_no_alarm() {
    for every in [1, 3, 5, 7, 15] {
        assert_eq!(
            SimulatedGroup::of(&[(Some(0), 0)]).run(600, 100, 200, every),
            ["fine"],
            "{every}"
        );
    }
    let mut world = SimulatedGroup::of(&[(Some(0), 0)]);
    world.run(70, 100, 200, 60);
    assert_eq!(world.run(600, 100, 200, 60), ["fine"], "once its habit is known");
    let mut world = SimulatedGroup::of(&[(Some(7), 7)]);
    assert_eq!(world.idle(3_600), ["fine"]);
    world.extent(0).end.0 += 1;
    assert_eq!(world.run(60, 0, 1, 5), ["fine"]);
}

#[test]
fn a_backlog_grows_stays_or_shrinks() {
    let mut world = SimulatedGroup::of(&[(Some(0), 1_000)]);
    assert_eq!(world.run(60, 100, 20, 5), ["observing", "falling_behind"]);
    assert!(world.sentence().contains("in t/0: it reads 20 records/s, and 100 arrive; 5800 rec"));
    assert_eq!(world.run(180, 100, 100, 5), ["falling_behind", "behind"]);
    assert_eq!(world.run(40, 50, 150, 5).last(), Some(&"catching_up"));
    assert!(world.sentence().contains("in about 18 s: it reads 150 records/s, and 50 arrive"));
    assert_eq!(world.run(60, 50, 150, 5), ["catching_up", "fine"]);
}

#[test]
fn a_partition_may_wait_while_its_member_works_through_another_but_not_longer() {
    let mut world = SimulatedGroup::of(&[(Some(0), 10_000), (Some(0), 500)]);
    assert_eq!(world.run(100, 0, 100, 5), ["observing", "catching_up"]);
    assert_eq!(world.run(60, 10, 100, 5).last(), Some(&"stuck"));
    assert_eq!(world.findings()[0].partitions, ["t/1"]);
}

#[test]
fn a_member_that_began_at_the_end_is_stuck_only_where_records_arrive() {
    let mut world = SimulatedGroup::of(&[(Some(0), 0), (None, 500)]);
    assert_eq!(world.run(120, 10, 100, 5), ["observing", "no_position"]);
    world.extent(1).end.0 += 1;
    assert_eq!(world.run(10, 10, 100, 5), ["no_position"], "it needs time to commit this one");
    assert_eq!(world.run(40, 10, 100, 5).last(), Some(&"stuck"));
}

#[test]
fn a_failing_store_is_no_fault_of_the_member_that_waits_for_it() {
    let mut world = SimulatedGroup::of(&[(Some(3), 9)]);
    world.extent(0).unreadable_before = Some(Offset(5));
    assert_eq!(world.idle(120), ["store_failing"]);
    world.extent(0).unreadable_before = Some(Offset(3));
    assert_eq!(world.idle(1), ["stuck"]);
}

#[test]
fn records_behind_an_open_transaction_are_not_called_read() {
    let mut world = SimulatedGroup::of(&[(Some(3), 3)]);
    world.extent(0).uncommitted_end = Some(Offset(9));
    assert!(world.sentence().contains("before an open transaction in t/0"), "{}", world.sentence());
    world.partitions[0].committed_offset = Some(9);
    assert_eq!(world.sentence(), "its members have read everything");
}

#[test]
fn the_advice_for_a_group_without_members_names_a_topic_with_a_backlog() {
    let mut world = SimulatedGroup::of(&[(Some(3), 3), (Some(0), 3)]);
    world.group.state = GroupState::Empty;
    world.partitions[1].topic_partition.topic = TopicName::new("u").unwrap();
    let found =
        world.findings().into_iter().find(|one| one.kind == GroupDiagnosisKind::NoMembers).unwrap();
    assert!(found.advice.contains("duramen consume u`"), "{}", found.advice);
}

#[test]
fn a_partition_without_a_leader_is_not_fine_and_no_fault_of_its_member() {
    let mut world = SimulatedGroup::of(&[(Some(0), 0), (Some(0), 9), (Some(0), 9)]);
    world.extent(1).is_led = false;
    world.partitions[2].extent = None;
    assert_eq!(world.idle(120), ["no_leader"]);
    assert_eq!(world.sentence(), "no leader responds for t/1, t/2");
    world.extent(1).is_led = true;
    world.partitions.pop();
    assert_eq!(world.idle(20), ["observing"]);
}

#[test]
fn deleted_records_are_no_lag() {
    let mut world = SimulatedGroup::of(&[(Some(10), 1000), (None, 1000)]);
    world.extent(0).start = Some(Offset(900));
    assert_eq!([0, 1].map(|at| world.partitions[at].lag()), [Some(100), None]);
}

#[test]
fn a_group_keeps_rebalancing_until_it_has_been_calm_for_a_while() {
    let mut world = SimulatedGroup::of(&[(Some(0), 0)]);
    for _ in 0..4 {
        assert_eq!(world.idle(20), ["fine"]);
        world.group.generation += 2;
    }
    assert_eq!(
        world.sentence(),
        "it has rebalanced 8 times in the last 3 min; the last reason: m left"
    );
    assert_eq!(world.idle(180), ["keeps_rebalancing", "fine"]);
}

#[test]
fn a_group_without_members_needs_a_look_unless_its_positions_advance() {
    let mut world = SimulatedGroup::of(&[(Some(0), 9)]);
    world.group.state = GroupState::Empty;
    world.partitions[0].member = None;
    assert_eq!(world.idle(60), ["no_members"]);
    assert_eq!(world.findings()[0].severity, Severity::Warning);
    world.run(60, 10, 100, 5);
    assert_eq!(world.findings()[0].severity, Severity::Info);
}

#[test]
fn a_reset_is_not_consumption() {
    for (resets, is_counted) in [(4, true), (1, false)] {
        let mut world = SimulatedGroup::of(&[(Some(0), 900)]);
        world.group.state = GroupState::Empty;
        world.partitions[0].member = None;
        world.idle(60);
        for reset in 1..=resets {
            world.partitions[0].committed_offset = Some(100 * reset);
            world.group.resets += u32::from(is_counted);
            for _ in 0..12 {
                let [found] = &world.findings()[..] else { panic!("{:?}", world.findings()) };
                assert_eq!((found.kind.name(), found.severity), ("no_members", Severity::Warning));
                assert_eq!(found.partitions, ["t/0"], "the alert of a stuck group must go on");
                world.idle(1);
            }
        }
    }
}

#[test]
fn a_sum_is_unknown_if_any_count_is() {
    assert_eq!(total([Some(1), Some(2)]), Some(3));
    assert_eq!(total([Some(0), None]), None);
}

#[test]
fn a_name_in_advice_is_one_word() {
    assert_eq!(quoted("billing-2"), "billing-2");
    assert_eq!(quoted("a'; rm x"), r"'a'\''; rm x'");
}

/// A test double whose partitions have their last record at the given offset, followed by one transaction marker.
#[derive(Debug)]
struct FakeEndOffsetsWithTxnMarker(u64);

impl crate::end_offsets::EndOffsetsApi for FakeEndOffsetsWithTxnMarker {
    fn local_end_offsets(&self, _: &[TopicPartition]) -> Vec<Option<Offset>> {
        Vec::new()
    }

    fn end_offsets(&self, _: Vec<TopicPartition>) -> crate::end_offsets::EndOffsetsFuture {
        Box::pin(std::future::ready(Vec::new()))
    }

    fn extents(
        &self,
        sought: Vec<crate::end_offsets::ExtentQuery>,
    ) -> crate::end_offsets::PartitionExtentsFuture {
        let extent = |(_, offset): (_, Option<Offset>)| match offset {
            Some(offset) if offset.0 > self.0 => {
                Some(PartitionOffsetBounds::from_end_offset(offset))
            }
            _ => Some(PartitionOffsetBounds {
                time: offset.map(|_| Timestamp(1)),
                ..PartitionOffsetBounds::from_end_offset(Offset(self.0 + 2))
            }),
        };
        Box::pin(std::future::ready(sought.into_iter().map(extent).collect()))
    }
}

#[tokio::test]
async fn a_group_with_only_markers_left_has_no_lag_until_another_record_comes() {
    let mut groups = [SimulatedGroup::of(&[(Some(9), 0); 300]).partitions];
    let mut times = OffsetTimestampCache::default();
    for (last_record, expected) in [(8, 0), (8, 0), (10, 3 * 300)] {
        measure(&FakeEndOffsetsWithTxnMarker(last_record), &mut groups, &mut times).await;
        assert_eq!(unread(&groups[0]), Some(expected));
    }
}
