//! Plays a share group's members, its operator and the leader of its partition, whose requests may arrive again later.
//! After each step, the group's members, locks and delivery counts must equal those of `share_model.rs`.

use super::coordinator::{
    Coordinator, GROUP, SESSION_TIMEOUT, TOPICS, first_partition, topic_name,
};
use super::share_model::{Lock, PartitionModel};
use super::{ModelRun, expect, expect_equal, pick_recent};
use crate::plan::pick;
use duramen::testing::Chance;
use duramen_api::groups::GroupRequest;
use duramen_api::groups::assigned::{JOINS, LEAVES};
use duramen_api::groups::share::*;
use duramen_services::groups::{
    GroupCoordinatorRequest as Request, GroupCoordinatorResponse as Response,
};
use duramen_services::state_machine::PendingRequestId;
use std::collections::BTreeMap;
use std::time::Duration;

const TOPIC: &str = TOPICS[0];
const MEMBERS: [&str; 2] = ["first", "second"];
const LOCKS_MAX: u32 = 100;
const LOCKS_AND_COUNTS: &str = "a share group has the locks and delivery counts of its model";

pub struct ShareGroupRun {
    coordinator: Coordinator,
    chance: Chance,
    config: ShareGroupConfig,
    /// `None` until the group reads the partition.
    model: Option<PartitionModel>,
    last_heartbeats: BTreeMap<&'static str, Duration>,
    sessions: BTreeMap<&'static str, u64>,
    last_stamp: u64,
    log: LeaderReportedOffsets,
    sent: Vec<AckAndAcquireRequest>,
    /// A fetch that waits for a record before this offset.
    waiter: Option<(PendingRequestId, u64)>,
}

impl ModelRun for ShareGroupRun {
    fn new(mut chance: Chance) -> Self {
        let config = ShareGroupConfig {
            begin: pick(&mut chance, &[ShareOffsetReset::Earliest, ShareOffsetReset::Latest]),
            deliveries_max: pick(&mut chance, &[2, 3, 5]),
            heartbeat: Duration::from_secs(1),
            reads_committed: chance.coin(),
            locks_max: LOCKS_MAX,
            lock: Duration::from_secs(2),
            may_renew: chance.below(5) > 0,
            session_timeout: SESSION_TIMEOUT,
        };
        let mut coordinator = Coordinator::new(SESSION_TIMEOUT);
        coordinator.driver.call(relayed(configure(config, false)));
        coordinator.driver.call(relayed(configure(ShareGroupConfig::default(), true)));
        let mut run = Self {
            coordinator,
            chance,
            config,
            model: None,
            last_heartbeats: BTreeMap::new(),
            sessions: BTreeMap::new(),
            last_stamp: 0,
            log: LeaderReportedOffsets {
                term: 1,
                start: 1,
                stable: 2,
                end: 3,
                begin: None,
                readable_from: None,
            },
            sent: Vec::new(),
            waiter: None,
        };
        MEMBERS.into_iter().for_each(|member| run.heartbeat(member));
        run
    }

    fn step(&mut self) {
        let member = pick(&mut self.chance, &MEMBERS);
        match self.chance.below(40) {
            0..=3 => self
                .coordinator
                .driver
                .pass(Duration::from_millis(pick(&mut self.chance, &[300, 1200]))),
            4 => self.fail_over(),
            5..=8 => self.heartbeat(member),
            9 => self.administer(),
            10 | 11 => _ = self.sessions.remove(member),
            12..=14 => self.wait(member),
            15..=24 => self.follow_up(),
            _ => self.fetch(member),
        }
        let now = self.coordinator.driver.now;
        self.last_heartbeats.retain(|_, at| *at + SESSION_TIMEOUT > now);
        if let Some(model) = &mut self.model {
            model.release(|_, lock| lock.until <= now);
        }
        self.check_waiter();
        self.check_description();
    }
}

impl ShareGroupRun {
    fn fail_over(&mut self) {
        self.coordinator.driver.fail_over();
        let now = self.coordinator.driver.now;
        self.last_heartbeats.values_mut().for_each(|at| *at = now);
        if let Some(model) = &mut self.model {
            model.restart_locks(now);
        }
        self.waiter = None;
    }

    fn send_heartbeat(&mut self, member: &str, epoch: i32) {
        let names = (epoch == JOINS).then(|| vec![topic_name(TOPIC)]);
        let heartbeat =
            ShareHeartbeat { member: member.into(), epoch, names, ..Default::default() };
        self.coordinator.call_share(ShareGroupRequest::Heartbeat(heartbeat)).unwrap();
    }

    fn heartbeat(&mut self, member: &'static str) {
        let is_member = self.last_heartbeats.insert(member, self.coordinator.driver.now).is_some();
        // An old epoch is valid, because the member may have missed a response.
        self.send_heartbeat(member, if is_member { 1 } else { JOINS });
    }

    /// Recreates the topic, or tries to reset or delete the group's progress.
    fn administer(&mut self) {
        self.waiter = None;
        if self.chance.below(5) == 0 {
            self.coordinator.catalogue().create(TOPIC);
            self.model = None;
            return;
        }
        if self.chance.coin() {
            for member in std::mem::take(&mut self.last_heartbeats).into_keys() {
                self.send_heartbeat(member, LEAVES);
            }
            self.check_description();
        }
        let start = self.chance.coin().then(|| self.log.end - self.chance.below(3));
        let coordinator = &mut self.coordinator;
        let is_done = if let Some(start) = start {
            let starts = vec![(first_partition(TOPIC), start)];
            coordinator.call_share(ShareGroupRequest::SetStarts(starts)).is_ok()
        } else if self.chance.coin() {
            coordinator.call_share(ShareGroupRequest::Forget(vec![topic_name(TOPIC)])).is_ok()
        } else {
            coordinator.call(GroupRequest::Delete).is_ok()
        };
        expect_equal(
            "only an empty share group is reset",
            is_done,
            self.last_heartbeats.is_empty(),
        );
        if is_done {
            self.model = start.map(|start| PartitionModel::new(start, self.config));
            MEMBERS.into_iter().for_each(|member| self.heartbeat(member));
        }
    }

    fn next_fetch_id(&mut self, member: &'static str) -> ShareFetchId {
        self.last_stamp += 1;
        let session = *self.sessions.entry(member).or_insert(self.last_stamp);
        ShareFetchId { member: member.into(), session, stamp: self.last_stamp }
    }

    fn empty_request(&self) -> PartitionAckAndAcquireRequest {
        PartitionAckAndAcquireRequest::new(topic_name(TOPIC), self.coordinator.topic_id(TOPIC), 0)
    }

    /// Mostly returns an offset that the member holds.
    fn pick_offset(&mut self, member: &str) -> u64 {
        let Some(model) = &self.model else { return self.log.start };
        let held = model
            .records
            .iter()
            .filter(|(_, record)| record.holder().is_some_and(|it| it.member == member));
        let held: Vec<_> = held.map(|(offset, _)| *offset).collect();
        if held.is_empty() || self.chance.below(6) == 0 {
            model.next.saturating_sub(self.chance.below(8))
        } else {
            pick(&mut self.chance, &held)
        }
    }

    fn fetch(&mut self, member: &'static str) {
        use ShareAckKind::{Accept, Gap, Reject, Release, Renew};
        let mut request = self.empty_request();
        let mut offset = self.pick_offset(member);
        for _ in 0..self.chance.below(3) {
            let offsets = offset..offset + pick(&mut self.chance, &[1, 1, 2, 3]);
            offset = offsets.end;
            let kind =
                pick(&mut self.chance, &[Accept, Accept, Reject, Gap, Release, Release, Renew]);
            request.acks.push(ShareAcknowledgement(offsets, kind));
        }
        let exceeds_locks = self.chance.below(150) == 0;
        let records_max = if exceeds_locks { LOCKS_MAX + 1 } else { self.chance.below(6) as u32 };
        if records_max > 0 {
            self.log.end += if exceeds_locks { records_max.into() } else { self.chance.below(4) };
            request.offer = Some(self.next_offer());
        }
        let by = self.next_fetch_id(member);
        self.exchange(AckAndAcquireRequest { by, records_max, partitions: vec![request] });
    }

    fn next_offer(&mut self) -> LeaderReportedOffsets {
        let log = &mut self.log;
        log.stable = log.stable.max(log.end - self.chance.below(3));
        match self.chance.below(20) {
            0 => log.start = log.start.max(log.stable.saturating_sub(self.chance.below(10))),
            1 | 2 => log.term += 1,
            // A deposed leader.
            3..=5 => return LeaderReportedOffsets { term: log.term - 1, ..*log },
            // All records are only in the object store.
            6 => return LeaderReportedOffsets { readable_from: Some(log.end), ..*log },
            _ => {}
        }
        *log
    }

    /// Repeats a recent request, closes its session, or reports what its read has found.
    fn follow_up(&mut self) {
        let Some(earlier) = pick_recent(&mut self.chance, &self.sent) else { return };
        let by = earlier.by.clone();
        let offset = self.pick_offset(&by.member);
        let mut request = self.empty_request();
        match self.chance.below(10) {
            0 => return self.close(&by),
            1 => request.holes.push(offset..offset + 1 + self.chance.below(2)),
            2..=4 => request.unsent_from = Some(offset),
            5 => {
                let next = self.model.as_ref().map_or(offset, |model| model.next);
                let start = pick(&mut self.chance, &[offset, next]);
                request.rest_of_batch = Some(start..self.log.stable.max(start));
            }
            _ => return self.exchange(earlier),
        }
        self.exchange(AckAndAcquireRequest { by, records_max: 0, partitions: vec![request] });
    }

    fn close(&mut self, by: &ShareFetchId) {
        self.coordinator.driver.call(relayed(RelayedShareRequest::Close(by.clone())));
        if let Some(model) = &mut self.model {
            model.release(|_, lock| lock.by.session == by.session);
        }
    }

    fn exchange(&mut self, request: AckAndAcquireRequest) {
        let response =
            self.coordinator.driver.call(relayed(RelayedShareRequest::Exchange(request.clone())));
        let Response::Relayed(Ok(RelayedShareResponse::Exchanged(response))) = response else {
            panic!("{response:?}")
        };
        expect_equal("a share group keeps its settings", response.terms, self.config);
        self.check_outcome(&request, &response.partitions[0]);
        self.sent.push(request);
    }

    fn check_outcome(&mut self, request: &AckAndAcquireRequest, outcome: &PartitionAcquireOutcome) {
        let part = &request.partitions[0];
        let is_member = self.last_heartbeats.contains_key(request.by.member.as_str());
        let is_current_topic = part.topic == self.coordinator.topic_id(TOPIC);
        let offer = if is_member && is_current_topic { part.offer } else { None };
        if let (None, Some(offer)) = (&self.model, offer) {
            let next =
                if self.config.begin == ShareOffsetReset::Latest { offer.end } else { offer.start };
            self.model = Some(PartitionModel::new(next, self.config));
        }
        let model = match &mut self.model {
            Some(model) if is_current_topic => model,
            _ => return expect(LOCKS_AND_COUNTS, outcome.acquired.is_empty(), outcome),
        };

        let mut acquired = Vec::new();
        for AcquiredRecordRange(offsets, count) in &outcome.acquired {
            acquired.extend(offsets.clone().map(|offset| (offset, *count)));
        }
        let lock =
            Lock { by: request.by.clone(), until: self.coordinator.driver.now + self.config.lock };
        let is_repeated = !model.locked_by(&lock.by).is_empty();
        expect_equal(
            "exactly the holder of a lock acknowledges its record",
            outcome.acked.is_none_or(|acked| acked.is_ok()),
            model.acknowledge(&part.acks, &lock),
        );
        model.apply_read(part, &lock, is_member);
        if let Some(offer) = offer {
            let wanted = if is_repeated { 0 } else { request.records_max as usize };
            model.acquire(offer, &lock, wanted, acquired.len());
        }
        expect_equal(LOCKS_AND_COUNTS, acquired, model.locked_by(&lock.by));
    }

    fn wait(&mut self, member: &'static str) {
        if self.model.is_none() || !self.last_heartbeats.contains_key(member) {
            return;
        }
        let wait = WaitForRecordsRequest {
            by: self.next_fetch_id(member),
            partitions: vec![(self.coordinator.topic_id(TOPIC), 0, self.log.stable)],
            at_most: SESSION_TIMEOUT,
        };
        let ticket = self.coordinator.driver.send(relayed(RelayedShareRequest::Wait(wait)));
        self.waiter = Some((ticket, self.log.stable));
    }

    fn check_waiter(&mut self) {
        if let Some(model) = &self.model
            && let Some((ticket, end)) = self.waiter.take_if(|(_, end)| model.can_deliver(*end))
        {
            let is_woken = self.coordinator.driver.take_response(ticket).is_some();
            expect("an available record wakes a waiting share fetch", is_woken, end);
        }
    }

    fn check_description(&mut self) {
        let request = Request::Share(GROUP.into(), ShareGroupRequest::Describe, None);
        let response = self.coordinator.driver.query(request);
        let Response::Share(Ok(ShareGroupResponse::Described(found))) = response else {
            panic!("{response:?}")
        };
        expect_equal(
            "a member stays exactly until its session expires",
            Vec::from_iter(found.group.members.iter().map(|it| it.member.as_str())),
            self.last_heartbeats.keys().copied().collect(),
        );
        let partition = found.partitions.first();
        let next = partition.and_then(|partition| partition.next);
        expect_equal(LOCKS_AND_COUNTS, next, self.model.as_ref().map(|model| model.next));

        let mut unsettled = Vec::new();
        for range in partition.iter().flat_map(|partition| &partition.unsettled) {
            let holder = range.lock.as_ref().map(|(member, _)| member);
            unsettled
                .extend(range.offsets.clone().map(|offset| (offset, range.deliveries, holder)));
        }
        let records = self.model.iter().flat_map(|model| &model.records);
        let expected = records.map(|(offset, record)| {
            (*offset, record.deliveries, record.holder().map(|by| &by.member))
        });
        expect_equal(LOCKS_AND_COUNTS, unsettled, expected.collect());
    }
}

fn relayed(request: RelayedShareRequest) -> Request {
    Request::Relayed(GROUP.into(), request)
}

fn configure(config: ShareGroupConfig, is_dry_run: bool) -> RelayedShareRequest {
    let reset = if config.begin == ShareOffsetReset::Latest { "latest" } else { "earliest" };
    let isolation = if config.reads_committed { "read_committed" } else { "read_uncommitted" };
    let settings = [
        ("share.auto.offset.reset", reset.to_owned()),
        ("share.delivery.count.limit", config.deliveries_max.to_string()),
        ("share.heartbeat.interval.ms", config.heartbeat.as_millis().to_string()),
        ("share.isolation.level", isolation.to_owned()),
        ("share.partition.max.record.locks", config.locks_max.to_string()),
        ("share.record.lock.duration.ms", config.lock.as_millis().to_string()),
        ("share.renew.acknowledge.enable", config.may_renew.to_string()),
        ("share.session.timeout.ms", config.session_timeout.as_millis().to_string()),
    ];
    let edits = settings.map(|(name, value)| (name.to_owned(), Some(value))).into();
    RelayedShareRequest::Configure { edits, is_whole: false, is_trial: is_dry_run }
}
