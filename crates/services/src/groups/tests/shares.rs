//! Tests of share groups: locks, delivery counts, limits, and coordinator failover.

use super::permission::ConsumePermissions;
use super::world::*;
use crate::groups::{GroupCoordinatorRequest, GroupCoordinatorResponse, correction};
use crate::state_machine::PendingRequestId;
use duramen_api::end_offsets::PartitionOffsetBounds;
use duramen_api::groups::assigned::MemberHeartbeatResponse;
use duramen_api::groups::share::ShareAckKind::{Accept, Gap, Reject, Release, Renew};
use duramen_api::groups::share::*;
use duramen_api::groups::{GroupError, GroupRequest, GroupResponse};
use duramen_api::lag::{self, GroupDiagnosisKind, GroupPartitionProgress};
use duramen_model::{Chance, Offset, Timestamp, TopicId, TopicName};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A share group `g` whose members `a` and `b` consume partition 0 of topic `t` from the earliest offset.
struct ShareGroupFixture {
    world: GroupHarness,
    end: u64,
    stamp: u64,
}

fn name(name: &str) -> TopicName {
    TopicName::new(name).unwrap()
}

fn nothing() -> PartitionAckAndAcquireRequest {
    PartitionAckAndAcquireRequest::new(name("t"), TopicId(1), 0)
}

impl ShareGroupFixture {
    fn new(end: u64, settings: &[(&str, &str)]) -> Self {
        let mut shared = Self { world: GroupHarness::new(1), end, stamp: 0 };
        let settings = [("share.auto.offset.reset", "earliest")].iter().chain(settings);
        let edits = settings.map(|(name, value)| ((*name).into(), Some((*value).into()))).collect();
        shared
            .relay(RelayedShareRequest::Configure { edits, is_whole: false, is_trial: false })
            .unwrap();
        shared.beat("a", 0).unwrap();
        shared.beat("b", 0).unwrap();
        shared
    }

    fn ask(&mut self, request: ShareGroupRequest) -> Result<ShareGroupResponse, ShareGroupError> {
        let ticket = self.world.send(GroupCoordinatorRequest::Share("g".into(), request, None));
        let Some(GroupCoordinatorResponse::Share(response)) = self.world.any_answer(ticket) else {
            panic!()
        };
        response
    }

    fn beat(
        &mut self,
        member: &str,
        epoch: i32,
    ) -> Result<MemberHeartbeatResponse, ShareGroupError> {
        let member = member.into();
        let names = (epoch == 0).then(|| vec![name("t")]);
        let heartbeat = ShareHeartbeat { member, epoch, names, ..ShareHeartbeat::default() };
        let ShareGroupResponse::Assigned(assigned) =
            self.ask(ShareGroupRequest::Heartbeat(heartbeat))?
        else {
            panic!()
        };
        Ok(assigned)
    }

    fn described(&mut self) -> ShareGroup {
        let Ok(ShareGroupResponse::Described(group)) = self.ask(ShareGroupRequest::Describe) else {
            panic!()
        };
        *group
    }

    fn relay(&mut self, request: RelayedShareRequest) -> Result<RelayedShareResponse, RelayError> {
        let ticket = self.world.send(GroupCoordinatorRequest::Relayed("g".into(), request));
        let Some(GroupCoordinatorResponse::Relayed(response)) = self.world.any_answer(ticket)
        else {
            panic!()
        };
        response
    }

    /// Returns the id for a member's next request. Each member uses the same share session for all of its requests.
    fn by(&mut self, member: &str) -> ShareFetchId {
        self.stamp += 1;
        ShareFetchId {
            member: member.into(),
            session: member.as_bytes()[0].into(),
            stamp: self.stamp,
        }
    }

    fn exchange(
        &mut self,
        by: ShareFetchId,
        records_max: u32,
        one: PartitionAckAndAcquireRequest,
    ) -> PartitionAcquireOutcome {
        let offer = LeaderReportedOffsets {
            term: 1,
            start: 0,
            stable: self.end,
            end: self.end,
            begin: None,
            readable_from: None,
        };
        let partitions =
            vec![PartitionAckAndAcquireRequest { offer: one.offer.or(Some(offer)), ..one }];
        let response = self.relay(RelayedShareRequest::Exchange(AckAndAcquireRequest {
            by,
            records_max,
            partitions,
        }));
        let Ok(RelayedShareResponse::Exchanged(mut exchanged)) = response else {
            panic!("{response:?}")
        };
        exchanged.partitions.remove(0)
    }

    fn fetch(&mut self, member: &str, count: u32) -> Vec<AcquiredRecordRange> {
        let by = self.by(member);
        self.exchange(by, count, nothing()).acquired
    }

    fn ack(&mut self, member: &str, acks: &[ShareAcknowledgement]) -> Result<(), AckError> {
        let by = self.by(member);
        self.exchange(by, 0, PartitionAckAndAcquireRequest { acks: acks.into(), ..nothing() })
            .acked
            .unwrap()
    }

    fn wait(&mut self, member: &str) -> PendingRequestId {
        let by = self.by(member);
        let partitions = vec![(TopicId(1), 0, self.end)];
        let wait = RelayedShareRequest::Wait(WaitForRecordsRequest {
            by,
            partitions,
            at_most: seconds(1),
        });
        self.world.send(GroupCoordinatorRequest::Relayed("g".into(), wait))
    }

    /// Lets time pass while both members send heartbeats.
    fn pass(&mut self, time: u64) {
        for _ in 0..time {
            self.world.pass(seconds(1));
            self.beat("a", 1).and(self.beat("b", 2)).unwrap();
        }
    }

    fn findings(&mut self) -> Vec<(GroupDiagnosisKind, String)> {
        self.findings_in(PartitionOffsetBounds::from_end_offset(Offset(self.end)))
    }

    fn findings_in(&mut self, extent: PartitionOffsetBounds) -> Vec<(GroupDiagnosisKind, String)> {
        let mut group = self.described();
        group.partitions.truncate(1);
        let extent = Some(extent);
        let measured =
            [GroupPartitionProgress { extent, ..lag::share::progress_of(&group).remove(0) }];
        lag::share::diagnose_share_group(&group, &measured)
            .into_iter()
            .map(|it| (it.kind, it.sentence))
            .collect()
    }

    /// Returns the coordinator's persisted state: the value of the newest record of each key.
    fn stored(&self) -> BTreeMap<&[u8], &[u8]> {
        let newest: BTreeMap<_, _> =
            self.world.log.iter().map(|it| (&*it.key, &it.value)).collect();
        newest.into_iter().filter_map(|(key, value)| Some((key, value.as_deref()?))).collect()
    }
}

#[test]
fn members_get_all_partitions_and_again_after_a_lost_answer_or_a_new_partition() {
    let mut it = ShareGroupFixture::new(0, &[]);
    assert_eq!(it.beat("a", 1).unwrap().partitions, None);
    assert_eq!(it.beat("a", 2), Err(ShareGroupError::FencedEpoch));
    it.world.catalogue.lock().partitions.insert(TopicId(1), 6);
    for _ in 0..2 {
        let told = it.beat("a", 1).unwrap();
        assert_eq!((told.epoch, told.partitions.unwrap().len()), (3, 6));
        it.world.change_coordinator();
    }
    it.world.pass(seconds(45));
    assert_eq!(it.beat("a", 3), Err(GroupError::UnknownMember.into()));
    it.end = 5;
    assert_eq!(it.fetch("a", 5), [], "it is no member");
}

#[test]
fn each_kind_of_acknowledgement_has_its_effect_and_only_for_the_holder() {
    let mut it = ShareGroupFixture::new(9, &[]);
    assert_eq!(it.fetch("a", 5), [AcquiredRecordRange(0..5, 1)]);
    assert_eq!(it.ack("b", &[ShareAcknowledgement(0..1, Accept)]), Err(AckError::NotLocked));
    assert_eq!(
        it.ack("a", &[ShareAcknowledgement(0..1, Accept), ShareAcknowledgement(4..6, Accept)]),
        Err(AckError::NotDelivered)
    );
    it.pass(20);
    let acks = [
        ShareAcknowledgement(0..1, Release),
        ShareAcknowledgement(1..2, Accept),
        ShareAcknowledgement(2..3, Reject),
        ShareAcknowledgement(3..4, Renew),
    ];
    assert_eq!(it.ack("a", &acks), Ok(()));
    assert_eq!(it.ack("a", &[ShareAcknowledgement(1..2, Accept)]), Err(AckError::NotLocked));
    assert_eq!(it.ack("a", &[ShareAcknowledgement(1..3, Gap)]), Ok(()));
    it.pass(10);
    assert_eq!(
        it.fetch("b", 3),
        [AcquiredRecordRange(0..1, 2), AcquiredRecordRange(4..5, 2), AcquiredRecordRange(5..6, 1)]
    );
    assert_eq!(
        it.ack("a", &[ShareAcknowledgement(4..5, Accept)]),
        Err(AckError::NotLocked),
        "its lock has ended"
    );
    assert_eq!(it.ack("a", &[ShareAcknowledgement(3..4, Accept)]), Ok(()));
    assert_eq!(it.described().partitions[0].lag(0..9), Some(6));
}

#[test]
fn a_request_that_comes_twice_or_late_changes_no_later_delivery() {
    let mut it = ShareGroupFixture::new(9, &[]);
    let first = it.by("a");
    for _ in 0..2 {
        assert_eq!(
            it.exchange(first.clone(), 2, nothing()).acquired,
            [AcquiredRecordRange(0..2, 1)]
        );
    }
    let by = it.by("a");
    let release = PartitionAckAndAcquireRequest {
        acks: vec![ShareAcknowledgement(0..2, Release)],
        ..nothing()
    };
    assert_eq!(it.exchange(by.clone(), 0, release.clone()).acked, Some(Ok(())));
    assert_eq!(it.fetch("a", 2), [AcquiredRecordRange(0..2, 2)]);
    assert_eq!(it.exchange(by, 0, release).acked, Some(Err(AckError::NotLocked)));
    it.relay(RelayedShareRequest::Close(ShareFetchId { session: 1, ..first.clone() })).unwrap();
    assert_eq!(it.fetch("b", 1), [AcquiredRecordRange(2..3, 1)], "another session has ended");
    it.relay(RelayedShareRequest::Close(first)).unwrap();
    assert_eq!(it.fetch("b", 2), [AcquiredRecordRange(0..2, 3)]);
}

#[test]
fn a_members_locks_end_when_it_fetches_from_a_new_leader_but_not_from_a_deposed_one() {
    let mut it = ShareGroupFixture::new(9, &[]);
    assert_eq!(
        [it.fetch("a", 2), it.fetch("b", 2)],
        [[AcquiredRecordRange(0..2, 1)], [AcquiredRecordRange(2..4, 1)]]
    );
    for (term, expected) in [(3, AcquiredRecordRange(0..2, 2)), (2, AcquiredRecordRange(4..6, 1))] {
        let by = ShareFetchId { session: term, ..it.by("a") };
        let offer = Some(LeaderReportedOffsets {
            term,
            start: 0,
            stable: 9,
            end: 9,
            begin: None,
            readable_from: None,
        });
        assert_eq!(
            it.exchange(by, 2, PartitionAckAndAcquireRequest { offer, ..nothing() }).acquired,
            [expected]
        );
        it.world.change_coordinator();
    }
}

#[test]
fn locks_that_end_together_are_stored_in_several_appends() {
    let mut it = ShareGroupFixture::new(4_000, &[("share.partition.max.record.locks", "4000")]);
    let every_other: Vec<_> =
        (0..2_000).map(|at| ShareAcknowledgement(2 * at..2 * at + 1, Release)).collect();
    for partition in 0..60 {
        let by = it.by("a");
        let one = PartitionAckAndAcquireRequest { partition, ..nothing() };
        it.exchange(by, 4_000, one.clone());
        let by = it.by("a");
        it.exchange(
            by,
            0,
            PartitionAckAndAcquireRequest { acks: every_other.clone(), ..one.clone() },
        );
        let by = it.by("b");
        it.exchange(by, 2_000, one);
    }
    let before = it.world.log.len();
    let by = it.by("a");
    it.relay(RelayedShareRequest::Close(by)).unwrap();
    assert!((1..60).contains(&(it.world.log.len() - before)));
    it.pass(1);
    assert!(it.described().partitions.iter().all(|one| one.in_flight() == 2_000));
}

#[test]
fn a_group_that_has_not_begun_is_not_called_fine_and_no_offsets_create_none() {
    let mut it = ShareGroupFixture::new(9, &[]);
    assert_eq!(
        it.findings(),
        [(GroupDiagnosisKind::NoPosition, "no member has fetched from t/0 yet".into())]
    );
    it.world = GroupHarness::new(1);
    it.ask(ShareGroupRequest::SetStarts(Vec::new())).unwrap();
    assert!(it.stored().is_empty());
}

#[test]
fn a_record_that_always_fails_takes_no_other_with_it_and_is_named() {
    let mut it = ShareGroupFixture::new(64, &[]);
    while let [AcquiredRecordRange(offsets, count)] = &it.fetch("a", 64)[..] {
        if (offsets.start, *count) == (0, 4) {
            let expected = "records 0-31 of t/0 keep coming back: delivery 4 of 5";
            assert_eq!(it.findings(), [(GroupDiagnosisKind::ComesBack, expected.into())]);
        }
        let kind = if offsets.contains(&7) { Release } else { Accept };
        it.ack("a", &[ShareAcknowledgement(offsets.clone(), kind)]).unwrap();
    }
    it.world.change_coordinator();
    let described = it.described().partitions.remove(0);
    assert_eq!((described.start(), described.dropped), (Some(64), 1));
    let expected = "1 record of t/0 dropped at the delivery limit, the last at offset 7";
    assert_eq!(it.findings()[1], (GroupDiagnosisKind::Dropped, expected.into()));
}

#[test]
fn a_member_that_sits_on_its_locks_is_named_and_the_group_is_stuck_in_the_end() {
    let mut it = ShareGroupFixture::new(3, &[]);
    it.fetch("a", 2);
    it.pass(15);
    assert!(
        matches!(&it.findings()[..], [(GroupDiagnosisKind::HoldsLocks, reason)] if reason.contains("a at  holds 2 records"))
    );
    it.pass(16);
    assert_eq!(it.findings()[0].0, GroupDiagnosisKind::Stuck);
    it.fetch("b", 3);
    it.ack("b", &[ShareAcknowledgement(0..1, Accept)]).unwrap();
    assert_eq!(it.findings()[0].0, GroupDiagnosisKind::Fine);
}

#[test]
fn holes_and_records_that_were_not_sent_do_not_count_as_deliveries() {
    let mut it = ShareGroupFixture::new(2_000_000, &[]);
    let by = it.by("a");
    it.exchange(by.clone(), 10, nothing());
    let told = PartitionAckAndAcquireRequest {
        holes: vec![0..2, 8..1_000_000],
        unsent_from: Some(5),
        ..nothing()
    };
    assert_eq!(it.exchange(by, 0, told).acquired, [AcquiredRecordRange(2..5, 1)]);
    assert_eq!(
        it.fetch("b", 4),
        [AcquiredRecordRange(5..8, 1), AcquiredRecordRange(1_000_000..1_000_001, 1)]
    );
    let offer = Some(LeaderReportedOffsets {
        term: 1,
        start: 1_500_000,
        stable: it.end,
        end: it.end,
        begin: None,
        readable_from: None,
    });
    let by = it.by("a");
    let after_retention = it.exchange(by, 1, PartitionAckAndAcquireRequest { offer, ..nothing() });
    assert_eq!(after_retention.acquired, [AcquiredRecordRange(1_500_000..1_500_001, 1)]);
    assert_eq!(it.described().partitions[0].redelivered, 0);
}

#[test]
fn records_that_the_leader_cannot_read_yet_are_named_and_not_locked() {
    let mut it = ShareGroupFixture::new(9, &[]);
    let fetch_from = |it: &mut ShareGroupFixture, offset| {
        let offer = LeaderReportedOffsets {
            term: 1,
            start: 0,
            stable: 9,
            end: 9,
            begin: None,
            readable_from: Some(offset),
        };
        let by = it.by("a");
        let outcome =
            it.exchange(by, 6, PartitionAckAndAcquireRequest { offer: Some(offer), ..nothing() });
        (outcome.acquired, outcome.next_delivery)
    };
    assert_eq!(fetch_from(&mut it, 5), (vec![], Some(0)));
    let stored = it.world.log.len();
    assert_eq!(fetch_from(&mut it, 5), (vec![], Some(0)));
    assert_eq!(it.world.log.len(), stored, "waiting for the store costs no write");
    assert_eq!(fetch_from(&mut it, 0), (vec![AcquiredRecordRange(0..6, 1)], Some(6)));
    it.ack("a", &[ShareAcknowledgement(1..2, Release)]).unwrap();
    assert_eq!(fetch_from(&mut it, 5), (vec![AcquiredRecordRange(6..9, 1)], Some(1)));
    assert_eq!(fetch_from(&mut it, 1), (vec![AcquiredRecordRange(1..2, 2)], None));
}

#[test]
fn redeliveries_halve_the_size_of_the_first_delivery() {
    let mut it = ShareGroupFixture::new(512, &[("share.delivery.count.limit", "10")]);
    let mut sizes = Vec::new();
    for _ in 0..10 {
        let AcquiredRecordRange(offsets, _) = it.fetch("a", 512).remove(0);
        sizes.push(offsets.end - offsets.start);
        it.ack("a", &[ShareAcknowledgement(offsets, Release)]).unwrap();
    }
    assert_eq!(sizes, [512, 512, 512, 512, 512, 256, 128, 64, 32, 1]);
}

#[test]
fn a_failing_store_is_not_blamed_on_the_members() {
    let mut it = ShareGroupFixture::new(9, &[]);
    it.fetch("a", 0);
    it.pass(40);
    let failing = |before| PartitionOffsetBounds {
        unreadable_before: Some(Offset(before)),
        ..PartitionOffsetBounds::from_end_offset(Offset(9))
    };
    let sentence = "its next records in t/0 are in the object store, which is failing";
    assert_eq!(it.findings_in(failing(5)), [(GroupDiagnosisKind::StoreFailing, sentence.into())]);
    assert_eq!(
        it.findings_in(failing(0))[0].0,
        GroupDiagnosisKind::Stuck,
        "its records are on the disk"
    );
}

#[test]
fn records_behind_an_open_transaction_are_not_called_settled() {
    let extent = PartitionOffsetBounds {
        uncommitted_end: Some(Offset(7)),
        ..PartitionOffsetBounds::from_end_offset(Offset(0))
    };
    for (level, expected) in [
        ("read_uncommitted", "its members are working; 7 records to settle"),
        ("read_committed", "an open transaction in t/0; later ones wait for it to end"),
    ] {
        let mut it = ShareGroupFixture::new(0, &[("share.isolation.level", level)]);
        it.fetch("a", 1);
        let (_, sentence) = it.findings_in(extent).remove(0);
        assert!(sentence.ends_with(expected), "{sentence}");
    }
}

#[test]
fn the_advice_for_a_group_without_members_names_a_topic_with_a_backlog() {
    let mut it = ShareGroupFixture::new(0, &[]);
    it.beat("a", -1).and(it.beat("b", -1)).unwrap();
    it.ask(ShareGroupRequest::SetStarts(vec![(partition("t", 0), 5), (partition("u", 0), 0)]))
        .unwrap();
    let group = it.described();
    let mut measured = lag::share::progress_of(&group);
    for one in &mut measured {
        one.extent = Some(PartitionOffsetBounds::from_end_offset(Offset(5)));
    }
    let advice = lag::share::diagnose_share_group(&group, &measured).remove(0).advice;
    assert!(advice.contains("duramen consume u`"), "{advice}");
}

#[test]
fn a_stranger_cannot_add_its_topic_to_an_open_group() {
    let ask = |it: &mut ShareGroupFixture,
               topics: &'static [&'static str],
               request: ShareGroupRequest| {
        let by = Some(Arc::new(ConsumePermissions(topics)) as _);
        let ticket = it.world.send(GroupCoordinatorRequest::Share("g".into(), request, by));
        let Some(GroupCoordinatorResponse::Share(response)) = it.world.any_answer(ticket) else {
            panic!()
        };
        response.map(drop)
    };
    let join = |member: &str, topic| {
        let names = Some(vec![name(topic)]);
        ShareGroupRequest::Heartbeat(ShareHeartbeat {
            member: member.into(),
            names,
            ..Default::default()
        })
    };
    let denied = Err(GroupError::missing_permission("no".into()).into());
    let mut it = ShareGroupFixture::new(5, &[]);
    assert_eq!(ask(&mut it, &["u"], join("x", "u")), denied);
    it.fetch("a", 1);
    it.beat("a", -1).and(it.beat("b", -1)).unwrap();
    assert_eq!(ask(&mut it, &["u"], join("x", "u")), denied, "nor while it has no members");
    let starts = ShareGroupRequest::SetStarts(vec![(partition("u", 0), 0)]);
    assert_eq!(ask(&mut it, &["u"], starts), denied);
    assert_eq!(ask(&mut it, &["t", "u"], join("owner", "u")), Ok(()));
    assert_eq!(ask(&mut it, &["u"], join("x", "u")), Ok(()), "the group has this topic now");
    assert_eq!(ask(&mut it, &["v", "g"], join("y", "v")), Ok(()), "an ACL grants it the group");
}

#[test]
fn a_fetch_waits_at_the_limit_of_locks_until_there_is_room() {
    let mut it = ShareGroupFixture::new(500, &[("share.partition.max.record.locks", "100")]);
    assert_eq!(it.fetch("a", 500), [AcquiredRecordRange(0..100, 1)]);
    let waiting = it.wait("b");
    assert_eq!(it.world.any_answer(waiting), None);
    it.ack("a", &[ShareAcknowledgement(50..60, Accept)]).unwrap();
    assert!(it.world.any_answer(waiting).is_some());
    assert_eq!(it.fetch("b", 500), [AcquiredRecordRange(100..110, 1)]);
    let waiting = it.wait("b");
    it.world.pass(seconds(1));
    assert!(it.world.any_answer(waiting).is_some());
}

#[test]
fn one_record_that_is_never_settled_lets_nothing_grow() {
    for stays_locked in [true, false] {
        let mut it = ShareGroupFixture::new(1_000_001, &[("share.delivery.count.limit", "25")]);
        let mut sizes = Vec::new();
        let mut stuck = it.fetch("a", 1).remove(0).0;
        for round in 1..=2_000 {
            let kind = if stays_locked { Renew } else { Release };
            // Release the stuck record only every 200 rounds, so that it does not reach the limit on delivery attempts.
            if stays_locked || round % 200 == 0 {
                it.ack("a", &[ShareAcknowledgement(stuck.clone(), kind)]).unwrap();
                stuck = if stays_locked { stuck } else { it.fetch("a", 1).remove(0).0 };
            }
            let AcquiredRecordRange(offsets, _) = it.fetch("b", 500).remove(0);
            it.ack("b", &[ShareAcknowledgement(offsets, Accept)]).unwrap();
            if [200, 2_000].contains(&round) {
                let stored: usize =
                    it.stored().iter().map(|(key, value)| key.len() + value.len()).sum();
                sizes.push((stored, it.described().partitions[0].unsettled.len()));
            }
        }
        assert_eq!((it.described().partitions[0].next, stuck), (Some(1_000_001), 0..1));
        assert!(sizes[0] == sizes[1] && sizes[0].0 < 400, "{sizes:?}");
    }
}

#[test]
fn a_name_has_one_kind_of_group_and_settings_outlast_it() {
    let mut it = ShareGroupFixture::new(5, &[]);
    it.fetch("a", 1);
    assert_eq!(it.world.ask(join(reader(&["t"]))), Err(GroupError::InconsistentProtocol));
    assert_eq!(it.world.ask(commit(None, "t", 1)), Err(GroupError::UnknownGroup));
    assert_eq!(it.world.ask(GroupRequest::Delete), Err(GroupError::NonEmptyGroup));
    let starts = ShareGroupRequest::SetStarts(vec![(partition("t", 0), 3)]);
    assert_eq!(it.ask(starts.clone()), Err(GroupError::NonEmptyGroup.into()));
    it.beat("a", -1).and(it.beat("b", -1)).unwrap();
    it.ask(starts).unwrap();
    assert_eq!(it.described().partitions[0].start(), Some(3));
    assert_eq!(it.world.ask(GroupRequest::Delete), Ok(GroupResponse::Done));
    assert_eq!(it.stored().len(), 1);
    it.world.ask(commit(None, "t", 1)).unwrap();
    assert_eq!(it.beat("a", 0), Err(ShareGroupError::OtherType));
}

#[test]
fn deliveries_end_with_their_topic() {
    let mut it = ShareGroupFixture::new(5, &[]);
    it.fetch("a", 1);
    it.world.catalogue.lock().delete("t");
    it.world.catalogue.lock().create("t");
    it.world.send(GroupCoordinatorRequest::CleanUp);
    it.world.pass(Duration::ZERO);
    assert_eq!(it.fetch("a", 1), [], "from a leader that still has the old topic");
    assert!(it.stored().keys().all(|key| key[0] != 7));
}

#[test]
fn a_coordinator_whose_catalogue_is_behind_keeps_deliveries_of_newer_topics() {
    let mut it = ShareGroupFixture::new(5, &[]);
    it.fetch("a", 1);
    let deliveries = |it: &ShareGroupFixture| it.stored().keys().filter(|key| key[0] == 7).count();
    let before = deliveries(&it);
    assert!(before > 0);
    it.world.catalogue.lock().rewind();
    it.world.load();
    it.world.send(GroupCoordinatorRequest::CleanUp);
    it.world.pass(seconds(1));
    assert_eq!(deliveries(&it), before);
}

#[test]
fn deliveries_come_back_with_their_topic_but_not_under_another_name() {
    let mut it = ShareGroupFixture::new(5, &[]);
    it.fetch("a", 2);
    it.ack("a", &[ShareAcknowledgement(0..2, Accept)]).unwrap();
    let id = it.world.catalogue.lock().delete_with_grace("t");
    it.world.send(GroupCoordinatorRequest::CleanUp);
    assert_eq!(it.described().partitions, []);
    it.world.change_coordinator();
    it.world.catalogue.lock().undelete(id, "t");
    assert_eq!(it.fetch("a", 9), [AcquiredRecordRange(2..5, 1)]);

    it.world.catalogue.lock().delete_with_grace("t");
    it.world.catalogue.lock().undelete(id, "other");
    it.world.send(GroupCoordinatorRequest::CleanUp);
    it.world.pass(seconds(1));
    assert_eq!(it.stored().keys().filter(|key| key[0] == 7).count(), 0);
}

#[test]
fn a_restore_removes_members_releases_locks_and_lowers_deliveries() {
    let mut it = ShareGroupFixture::new(9, &[]);
    it.fetch("a", 8);
    it.ack("a", &[ShareAcknowledgement(0..2, Accept)]).unwrap();
    let corrected = it.stored().into_iter().filter_map(|(key, value)| {
        let needed =
            correction(key, value, &|_, _| Some((TopicId(1), Offset(5)..Offset(5))), Timestamp(0))?;
        Some(crate::state_machine::KeyValueUpdate { key: key.to_vec().into(), value: needed.value })
    });
    let corrected: Vec<_> = corrected.collect();
    it.world.log.extend(corrected);
    it.world.load();
    assert_eq!(it.described().members, []);
    it.beat("b", 0).unwrap();
    assert_eq!(it.fetch("b", 9), [AcquiredRecordRange(2..9, 1)]);
}

#[test]
fn a_record_of_a_newer_program_is_kept_and_its_group_is_not_served() {
    let mut it = ShareGroupFixture::new(9, &[]);
    it.fetch("a", 1);
    let newest = it.world.log.last_mut().unwrap();
    newest.value = Some(vec![2, 0].into());
    it.world.load();
    it.world.change_coordinator();
    assert_eq!(it.beat("a", 1), Err(GroupError::Newer.into()));
}

/// Checks the records that the share group delivers against a simple model, which tracks each record individually.
#[test]
fn random_requests_and_failovers_agree_with_a_plain_model() {
    for seed in 0..200 {
        let mut it = ShareGroupFixture::new(60, &[]);
        let mut rng = Chance::new(seed);
        // For each record: its delivery count, its lock holder, and whether it is settled.
        let mut model: Vec<(u16, Option<&str>, bool)> = vec![(0, None, false); 60];
        for _ in 0..150 {
            let member = ["a", "b"][rng.below(2) as usize];
            let first = rng.below(58);
            match rng.below(8) {
                0 => it.world.change_coordinator(),
                1 | 2 => {
                    for AcquiredRecordRange(offsets, count) in
                        it.fetch(member, 1 + rng.below(9) as u32)
                    {
                        for record in &mut model[offsets.start as usize..offsets.end as usize] {
                            assert_eq!(*record, (count - 1, None, false), "seed {seed}");
                            *record = (count, Some(member), false);
                        }
                    }
                }
                kind => {
                    let kind = [Accept, Release, Release, Release, Reject][kind as usize - 3];
                    let end = first + 1 + rng.below(2);
                    let start = model.iter().position(|it| !it.2);
                    let live =
                        (first as usize).max(start.unwrap_or(60)).min(end as usize)..end as usize;
                    let holds = model[live.clone()].iter().all(|record| record.1 == Some(member));
                    let acked = it.ack(member, &[ShareAcknowledgement(first..end, kind)]);
                    assert_eq!(acked.is_ok(), holds, "seed {seed}: {acked:?}");
                    if holds {
                        for record in &mut model[live] {
                            record.1 = None;
                            record.2 = kind != Release || record.0 == 5;
                        }
                    }
                }
            }
        }
        let open = model.iter().filter(|record| !record.2).count() as u64;
        assert_eq!(it.described().partitions[0].lag(0..60), Some(open), "seed {seed}");
    }
}
