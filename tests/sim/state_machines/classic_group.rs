//! Plays the dynamic and static members of a classic group. Each response, and each change of the group's description,
//! must follow from the description before the step.

use super::coordinator::{
    Coordinator, REBALANCE_TIMEOUT, SESSION_TIMEOUT, TOPICS, classic_join, commit, first_partition,
};
use super::{ModelRun, expect, expect_equal, pick_recent};
use crate::plan::pick;
use bytes::Bytes;
use duramen::testing::Chance;
use duramen_api::groups::GroupState::{CompletingRebalance, Empty, PreparingRebalance, Stable};
use duramen_api::groups::{
    DescribedGroup, DescribedMember, GroupError, GroupMemberIdentity, GroupRequest, GroupResponse,
    JoinGroupOutcome, JoinGroupParams, LeavingMember, SyncGroupParams,
};
use duramen_model::Payload;
use duramen_services::state_machine::PendingRequestId;
use std::collections::BTreeSet;
use std::time::Duration;

const CLIENTS: [&str; 3] = ["x", "y", "z"];
/// In every generation that is a multiple of this, the leader assigns nothing to the first client.
const OMISSION_PERIOD: i32 = 3;
const FENCING: &str = "exactly the requests of outdated members are fenced";
const REBALANCES: &str = "a group rebalances exactly when its members or their topics change";
const SESSIONS: &str = "a member stays exactly until one of its timeouts expires";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    Join,
    Sync,
    Heartbeat,
}

struct Client {
    identity: GroupMemberIdentity,
    topics: &'static [&'static str],
    next: RequestKind,
}

#[derive(Debug)]
struct PendingRequest {
    ticket: PendingRequestId,
    client: usize,
    kind: RequestKind,
    sent_at: Duration,
}

pub struct ClassicGroupRun {
    coordinator: Coordinator,
    chance: Chance,
    clients: [Client; CLIENTS.len()],
    group: DescribedGroup,
    /// The leader of the generation that began last.
    leader: String,
    pending: Vec<PendingRequest>,
    /// The members that have joined, but have not requested their assignment since.
    unsynced: BTreeSet<String>,
    identities: Vec<GroupMemberIdentity>,
}

impl ModelRun for ClassicGroupRun {
    fn new(mut chance: Chance) -> Self {
        let mut coordinator = Coordinator::with_offsets();
        let clients = CLIENTS.map(|name| {
            let instance = chance.coin().then(|| name.to_owned());
            let identity = GroupMemberIdentity { generation: 0, member: String::new(), instance };
            Client { identity, topics: &TOPICS, next: RequestKind::Join }
        });
        let group = coordinator.describe();
        Self {
            coordinator,
            chance,
            clients,
            group,
            leader: String::new(),
            pending: Vec::new(),
            unsynced: BTreeSet::new(),
            identities: Vec::new(),
        }
    }

    fn step(&mut self) {
        let index = self.chance.below(CLIENTS.len() as u64) as usize;
        let is_waiting = self.pending.iter().any(|request| request.client == index);
        match self.chance.below(40) {
            0..=5 => self.pass(),
            6 => self.fail_over(),
            7 => self.leave(),
            8 | 9 => {
                self.clients[index].identity.member.clear();
                self.join(index);
            }
            10 | 11 => {
                self.clients[index].topics = &TOPICS[self.chance.below(2) as usize..];
                self.join(index);
            }
            12 => self.sync(index),
            13 | 14 => self.commit(),
            _ if is_waiting => self.commit(),
            _ => match self.clients[index].next {
                RequestKind::Join => self.join(index),
                RequestKind::Sync => self.sync(index),
                RequestKind::Heartbeat => self.heartbeat(index),
            },
        }
    }
}

impl ClassicGroupRun {
    fn member(&self, id: &str) -> Option<&DescribedMember> {
        self.group.members.iter().find(|member| member.member == id)
    }

    fn holder_of_instance(&self, by: &GroupMemberIdentity) -> Option<&DescribedMember> {
        self.group.members.iter().find(|it| it.instance.is_some() && it.instance == by.instance)
    }

    fn validate(&self, by: &GroupMemberIdentity) -> Result<(), GroupError> {
        match self.member(&by.member) {
            Some(_) if by.generation == self.group.generation => Ok(()),
            Some(_) => Err(GroupError::IllegalGeneration),
            None if self.holder_of_instance(by).is_some() => Err(GroupError::FencedInstance),
            None => Err(GroupError::UnknownMember),
        }
    }

    fn has_rebalanced_since(&self, before: &DescribedGroup) -> bool {
        self.group.state == PreparingRebalance || self.group.generation > before.generation
    }

    fn fail_over(&mut self) {
        self.coordinator.driver.fail_over();
        self.pending.clear();
        self.unsynced.clear();
        self.group = self.coordinator.describe();
        expect(SESSIONS, self.group.members.iter().all(|it| it.silent_for.is_zero()), &self.group);
    }

    fn pass(&mut self) {
        let time = Duration::from_millis(pick(&mut self.chance, &[200, 700, 1500]));
        self.coordinator.driver.pass(time);
        let before = self.observe();
        let is_overdue = before.rebalances_for.is_none_or(|it| it + time >= REBALANCE_TIMEOUT);
        for gone in before.members.iter().filter(|it| self.member(&it.member).is_none()) {
            let is_late = if before.state == PreparingRebalance {
                gone.is_awaited && gone.instance.is_none()
            } else {
                self.unsynced.contains(&gone.member)
            };
            expect(
                SESSIONS,
                is_late && is_overdue || gone.silent_for + time >= SESSION_TIMEOUT,
                (gone, &before),
            );
            expect(REBALANCES, self.has_rebalanced_since(&before), gone);
        }
        for member in &self.group.members {
            let earlier = before.members.iter().find(|it| it.member == member.member).unwrap();
            let is_on_time = member.silent_for <= earlier.silent_for + time
                && member.silent_for < SESSION_TIMEOUT;
            expect(SESSIONS, is_on_time, member);
        }
    }

    fn leave(&mut self) {
        let Some(by) = pick_recent(&mut self.chance, &self.identities) else { return };
        let is_member = self.member(&by.member).is_some();
        let leaving = LeavingMember { member: by.member, instance: by.instance, reason: None };
        self.coordinator.call(GroupRequest::Leave(vec![leaving])).unwrap();
        let before = self.observe();
        expect_equal(
            FENCING,
            self.group.members.len() + usize::from(is_member),
            before.members.len(),
        );
        expect(REBALANCES, !is_member || self.has_rebalanced_since(&before), &self.group);
    }

    fn join(&mut self, index: usize) {
        let by = self.clients[index].identity.clone();
        let join = JoinGroupParams {
            member: by.member.clone(),
            instance: by.instance.clone(),
            ..classic_join(CLIENTS[index], self.clients[index].topics)
        };
        let must_rebalance = match self.member(&by.member) {
            // Whether an unchanged member causes a rebalance depends on whether it leads.
            Some(known) => (known.metadata != join.protocols[0].metadata).then_some(true),
            None if by.member.is_empty() => {
                let is_same = |it: &DescribedMember| it.metadata == join.protocols[0].metadata;
                Some(
                    self.group.state != Stable
                        || !self.holder_of_instance(&by).is_some_and(is_same),
                )
            }
            None => {
                let outcome = self.coordinator.call(GroupRequest::Join(Box::new(join))).map(drop);
                self.clients[index].identity.member.clear();
                return expect_equal(FENCING, outcome, self.validate(&by));
            }
        };
        let is_new = by.member.is_empty() && self.holder_of_instance(&by).is_none();
        let before = self.send(index, RequestKind::Join, GroupRequest::Join(Box::new(join)));
        expect_equal(
            SESSIONS,
            self.group.members.len(),
            before.members.len() + usize::from(is_new),
        );
        if let Some(must_rebalance) = must_rebalance {
            expect_equal(REBALANCES, self.has_rebalanced_since(&before), must_rebalance);
        }
    }

    /// Every member sends assignments, but only those of the leader are right.
    fn sync(&mut self, index: usize) {
        let by = self.clients[index].identity.clone();
        let is_leader = self.group.state == CompletingRebalance && by.member == self.leader;
        let generation = if is_leader { by.generation } else { -1 };
        let assign =
            |it: &DescribedMember| Some((it.member.clone(), assignment(generation, &it.client)?));
        let request = GroupRequest::Sync(SyncGroupParams {
            by: by.clone(),
            protocol_type: None,
            protocol: None,
            assignments: self.group.members.iter().filter_map(assign).collect(),
        });
        if let Err(error) = self.validate(&by) {
            self.clients[index].next = RequestKind::Join;
            return expect_equal(FENCING, self.coordinator.call(request), Err(error));
        }
        self.unsynced.remove(&by.member);
        let before = self.send(index, RequestKind::Sync, request);
        let expected = if is_leader { Stable } else { before.state };
        expect_equal("exactly the leader completes a rebalance", self.group.state, expected);
    }

    fn heartbeat(&mut self, index: usize) {
        let by = self.clients[index].identity.clone();
        let outcome = self.coordinator.call(GroupRequest::Heartbeat(by.clone())).map(drop);
        self.observe();
        let mut expected = self.validate(&by);
        if expected.is_ok() {
            expect_equal(SESSIONS, self.member(&by.member).unwrap().silent_for, Duration::ZERO);
            if self.group.state == PreparingRebalance {
                expected = Err(GroupError::RebalanceInProgress);
            }
        }
        if outcome.is_err() {
            self.clients[index].next = RequestKind::Join;
        }
        expect_equal(FENCING, outcome, expected);
    }

    fn commit(&mut self) {
        let by = if self.chance.below(5) == 0 {
            None
        } else {
            pick_recent(&mut self.chance, &self.identities)
        };
        let is_transactional = self.chance.coin();
        let is_valid = match &by {
            Some(by) => {
                self.validate(by).is_ok()
                    && (is_transactional || self.group.state != CompletingRebalance)
            }
            None => is_transactional || self.group.members.is_empty(),
        };
        let outcome =
            self.coordinator.commit(commit(by, [first_partition(TOPICS[0])]), is_transactional);
        expect(FENCING, outcome.is_ok() == is_valid, (&outcome, &self.group));
        self.observe();
    }

    /// Sends a request whose response may be deferred. Returns the group's previous description.
    fn send(&mut self, client: usize, kind: RequestKind, request: GroupRequest) -> DescribedGroup {
        let ticket = self.coordinator.send(request);
        self.pending.push(PendingRequest {
            ticket,
            client,
            kind,
            sent_at: self.coordinator.driver.now,
        });
        self.observe()
    }

    /// Updates the group's description, and delivers the deferred responses. Returns the previous description.
    fn observe(&mut self) -> DescribedGroup {
        let before = std::mem::replace(&mut self.group, self.coordinator.describe());
        let mut joined = Vec::new();
        for request in std::mem::take(&mut self.pending) {
            let client = &mut self.clients[request.client];
            match self.coordinator.take_response(request.ticket) {
                None => self.keep_waiting(request),
                Some(Ok(GroupResponse::Joined(outcome))) => {
                    client.identity.member.clone_from(&outcome.member);
                    client.identity.generation = outcome.generation;
                    client.next = RequestKind::Sync;
                    self.identities.push(client.identity.clone());
                    self.unsynced.insert(outcome.member.clone());
                    joined.push(outcome);
                }
                Some(Ok(GroupResponse::Synced(outcome))) => {
                    client.next = RequestKind::Heartbeat;
                    let expected = assignment(self.group.generation, CLIENTS[request.client]);
                    expect_equal(
                        "a member gets the assignment of its generation",
                        (self.group.state, outcome.assignment.0),
                        (Stable, expected.unwrap_or_default().0),
                    );
                }
                Some(_) => client.next = RequestKind::Join,
            }
        }
        let is_complete = before.state == PreparingRebalance && self.group.state != before.state;
        let least = before.generation + i32::from(is_complete);
        expect("each rebalance raises the generation", self.group.generation >= least, &self.group);
        if self.group.generation > before.generation && self.group.state != Empty {
            self.check_new_generation(&joined);
        }
        before
    }

    fn keep_waiting(&mut self, request: PendingRequest) {
        let state = if request.kind == RequestKind::Join {
            PreparingRebalance
        } else {
            CompletingRebalance
        };
        let may_wait = self.group.state == state
            && self.coordinator.driver.now < request.sent_at + REBALANCE_TIMEOUT;
        expect(
            "a request waits only for its phase of a rebalance",
            may_wait,
            (&request, &self.group),
        );
        self.pending.push(request);
    }

    fn check_new_generation(&mut self, joined: &[JoinGroupOutcome]) {
        let leader = joined.iter().find(|outcome| outcome.member == outcome.leader);
        for member in &self.group.members {
            let is_listed =
                leader.is_some_and(|it| it.members.iter().any(|it| it.member == member.member));
            expect("a generation's leader learns of all members", is_listed, (member, joined));
            let has_joined = joined.iter().any(|outcome| outcome.member == member.member);
            expect(
                "only static members may miss a rebalance",
                has_joined || member.instance.is_some(),
                member,
            );
        }
        self.leader = leader.map(|leader| leader.member.clone()).unwrap_or_default();
    }
}

fn assignment(generation: i32, client: &str) -> Option<Payload> {
    let is_omitted = generation % OMISSION_PERIOD == 0 && client == CLIENTS[0];
    (!is_omitted).then(|| Bytes::from(format!("{generation} {client}")).into())
}
