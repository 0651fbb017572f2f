//! Plays the members of a KIP-848 group, which lose responses, release partitions late, and repeat old heartbeats. The
//! model leaves the choice of partitions to the coordinator, but predicts who is a member and which epochs are valid.

use super::coordinator::{
    Coordinator, REBALANCE_TIMEOUT, SESSION_TIMEOUT, TOPICS, commit, consumer_join, topic_name,
};
use super::{ModelRun, expect, expect_equal, pick_recent};
use crate::plan::pick;
use duramen::testing::Chance;
use duramen_api::groups::assigned::{
    ConsumerHeartbeat, JOINS, LEAVES, MemberHeartbeatResponse, PAUSES, TopicIdPartitionSet,
};
use duramen_api::groups::{GroupMemberIdentity, GroupRequest, LeavingMember, TopicPartition};
use duramen_model::TopicId;
use std::collections::BTreeMap;
use std::time::Duration;

const CLIENTS: usize = 3;
const SUBSCRIPTIONS: [&[&str]; 3] = [&TOPICS, &TOPICS, &[TOPICS[0]]];
/// How long the coordinator waits for a member to confirm its partitions before it revokes any.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(15);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// Enough for abandoned sessions to expire, and for a rebalance after that.
const FINAL_HEARTBEATS: u32 = 24;
const EPOCHS_RISE: &str = "a member's epoch rises with each change of its partitions";

/// What a client believes.
#[derive(Debug, Default)]
struct Client {
    id: String,
    instance: Option<String>,
    topics: &'static [&'static str],
    epoch: i32,
    assigned: TopicIdPartitionSet,
    /// The partitions that it reads, which follow `assigned` with a delay.
    owned: TopicIdPartitionSet,
}

/// What the coordinator has granted.
#[derive(Debug, Default)]
struct Member {
    instance: Option<String>,
    epoch: i32,
    previous_epoch: i32,
    last_release_epoch: i32,
    is_paused: bool,
    assigned: TopicIdPartitionSet,
    revoking: TopicIdPartitionSet,
    held_since: BTreeMap<(TopicId, u32), i32>,
    session_deadline: Duration,
    revocation_deadline: Duration,
    unconfirmed_until: Duration,
}

impl Member {
    fn has_timed_out(&self, now: Duration) -> bool {
        self.session_deadline <= now || !self.revoking.is_empty() && self.revocation_deadline <= now
    }

    fn apply(
        &mut self,
        request: &ConsumerHeartbeat,
        response: &MemberHeartbeatResponse,
        now: Duration,
    ) {
        let knows_epoch = request.epoch == response.epoch;
        expect(
            "a new epoch comes with its partitions",
            knows_epoch || response.partitions.is_some(),
            response,
        );
        let assigned = response.partitions.clone().unwrap_or_else(|| self.assigned.clone());
        let mut has_released = request.epoch == JOINS;
        let may_advance = has_released || request.epoch == self.epoch;
        if may_advance && let Some(owned) = &request.owned {
            if owned.is_superset(&self.assigned) {
                self.unconfirmed_until = now;
            }
            if !self.revoking.is_empty() && owned.is_disjoint(&self.revoking) {
                self.revoking.clear();
                has_released = true;
            }
        }
        if !has_released && assigned == self.assigned {
            return expect_equal(EPOCHS_RISE, response.epoch, self.epoch);
        }
        expect(EPOCHS_RISE, response.epoch > self.epoch, (response, &self));
        let is_ready = may_advance && self.revoking.is_empty();
        expect("a member completes one change before the next", is_ready, (response, &self));
        self.revoking = &self.assigned - &assigned;
        if !self.revoking.is_empty() {
            expect("only confirmed partitions are revoked", self.unconfirmed_until <= now, &self);
            self.revocation_deadline = now + REBALANCE_TIMEOUT;
        }
        if !assigned.is_subset(&self.assigned) {
            self.unconfirmed_until = now + CONFIRMATION_WAIT;
        }
        self.previous_epoch = std::mem::replace(&mut self.epoch, response.epoch);
        if has_released {
            self.last_release_epoch = self.epoch;
        }
        let since = |partition| self.held_since.get(partition).copied().unwrap_or(self.epoch);
        self.held_since = assigned.union(&self.revoking).map(|it| (*it, since(it))).collect();
        self.assigned = assigned;
    }
}

pub struct ConsumerGroupRun {
    coordinator: Coordinator,
    chance: Chance,
    assignor: &'static str,
    clients: [Client; CLIENTS],
    members: BTreeMap<String, Member>,
    /// The highest epoch of any removed member.
    retired_epoch: i32,
    sent: Vec<ConsumerHeartbeat>,
}

impl ModelRun for ConsumerGroupRun {
    fn new(mut chance: Chance) -> Self {
        Self {
            coordinator: Coordinator::with_offsets(),
            assignor: pick(&mut chance, &["uniform", "range"]),
            clients: std::array::from_fn(|index| Client {
                id: format!("{index}-0"),
                instance: chance.coin().then(|| format!("instance-{index}")),
                topics: &TOPICS,
                ..Client::default()
            }),
            chance,
            members: BTreeMap::new(),
            retired_epoch: 0,
            sent: Vec::new(),
        }
    }

    fn step(&mut self) {
        let index = self.chance.below(CLIENTS as u64) as usize;
        match self.chance.below(40) {
            0..=5 => self.pass(HEARTBEAT_INTERVAL),
            6 => self.fail_over(),
            7..=9 => self.restart(index),
            10 => self.clients[index].topics = pick(&mut self.chance, &SUBSCRIPTIONS),
            11..=13 => {
                if let Some(late) = pick_recent(&mut self.chance, &self.sent) {
                    self.heartbeat(late);
                }
            }
            14..=20 => self.commit(index),
            _ => self.poll_unreliably(index),
        }
    }

    fn finish(&mut self) {
        self.converge();
        self.coordinator.catalogue().partitions += 1;
        self.converge();
    }
}

impl ConsumerGroupRun {
    fn pass(&mut self, time: Duration) {
        self.coordinator.driver.pass(time);
        let now = self.coordinator.driver.now;
        self.remove_members(|_, member| member.has_timed_out(now));
        expect_equal(
            "a member stays exactly until one of its timeouts expires",
            Vec::from_iter(self.coordinator.describe().members.iter().map(|it| &it.member)),
            self.members.keys().collect(),
        );
    }

    fn remove_members(&mut self, is_removed: impl Fn(&str, &Member) -> bool) {
        for (_, member) in self.members.extract_if(.., |id, member| is_removed(id, member)) {
            self.retired_epoch = self.retired_epoch.max(member.epoch);
        }
    }

    fn fail_over(&mut self) {
        self.coordinator.driver.fail_over();
        for member in self.members.values_mut() {
            member.session_deadline = self.coordinator.driver.now + SESSION_TIMEOUT;
            member.revocation_deadline = self.coordinator.driver.now + REBALANCE_TIMEOUT;
        }
    }

    /// A client crashes, is removed by an operator, or leaves. It may use its id again.
    fn restart(&mut self, index: usize) {
        let request = self.full_heartbeat(index);
        match self.chance.below(5) {
            0 => {}
            1 => {
                self.remove_members(|id, _| id == request.member);
                let leaving = LeavingMember {
                    member: request.member,
                    instance: request.instance,
                    reason: None,
                };
                self.coordinator.call(GroupRequest::Leave(vec![leaving])).unwrap();
            }
            _ => {
                let epoch = if request.instance.is_some() { PAUSES } else { LEAVES };
                self.heartbeat(ConsumerHeartbeat { epoch, ..request });
                self.commit(index);
            }
        }
        self.clients[index].id = format!("{index}-{}", self.chance.below(2));
        self.receive(index, None);
    }

    fn full_heartbeat(&self, index: usize) -> ConsumerHeartbeat {
        let client = &self.clients[index];
        ConsumerHeartbeat {
            epoch: client.epoch,
            instance: client.instance.clone(),
            assignor: Some(self.assignor.into()),
            owned: Some(client.owned.clone()),
            ..consumer_join(&client.id, client.topics)
        }
    }

    fn poll_unreliably(&mut self, index: usize) {
        let client = &mut self.clients[index];
        match self.chance.below(6) {
            0 => {}
            1 => _ = client.owned.pop_first(),
            _ => client.owned.clone_from(&client.assigned),
        }
        let mut request = self.full_heartbeat(index);
        // Real clients omit the fields that have not changed.
        if request.epoch != JOINS && self.chance.coin() {
            request.names = None;
            request.assignor = None;
            request.rebalance_timeout = None;
            request.owned.take_if(|_| self.chance.coin());
        }
        let response = self.heartbeat(request);
        if self.chance.below(6) > 0 {
            self.receive(index, response);
        }
    }

    /// Without a response, the client gives up its partitions and will join again.
    fn receive(&mut self, index: usize, response: Option<MemberHeartbeatResponse>) {
        let client = &mut self.clients[index];
        if let Some(response) = response {
            client.epoch = response.epoch;
            client.assigned = response.partitions.unwrap_or_else(|| client.assigned.clone());
        } else {
            client.epoch = JOINS;
            client.assigned.clear();
            client.owned.clear();
        }
    }

    /// Sends a heartbeat, and applies it to the model. Returns `None` if it is rejected.
    fn heartbeat(&mut self, request: ConsumerHeartbeat) -> Option<MemberHeartbeatResponse> {
        self.sent.push(request.clone());
        let has_same_instance =
            |it: &Member| it.instance.is_some() && it.instance == request.instance;
        let is_valid = match self.members.get(&request.member) {
            Some(_) if request.epoch <= JOINS => true,
            Some(it) => !it.is_paused && [it.epoch, it.previous_epoch].contains(&request.epoch),
            None => {
                request.epoch == JOINS
                    && self.members.values().all(|it| it.is_paused || !has_same_instance(it))
            }
        };
        let response = self.coordinator.heartbeat(request.clone());
        expect(
            "exactly the outdated heartbeats are fenced",
            response.is_ok() == is_valid,
            (&response, &self.members),
        );
        let response = response.ok()?;
        if request.epoch == LEAVES {
            self.remove_members(|id, _| id == request.member);
            return Some(response);
        }

        self.remove_members(|id, member| id != request.member && has_same_instance(member));
        let mut member = match self.members.remove(&request.member) {
            Some(member) if request.epoch > JOINS => member,
            known => Member {
                instance: request.instance.clone(),
                epoch: known.map_or(self.retired_epoch, |known| known.epoch),
                is_paused: request.epoch == PAUSES,
                ..Member::default()
            },
        };
        let now = self.coordinator.driver.now;
        member.session_deadline = now + SESSION_TIMEOUT;
        if !member.is_paused {
            member.apply(&request, &response, now);
        }
        for other in self.members.values() {
            let is_shared = other.held_since.keys().any(|it| member.assigned.contains(it));
            expect("a partition has one owner", !is_shared, (&member, other));
        }
        self.members.insert(request.member, member);
        Some(response)
    }

    fn commit(&mut self, index: usize) {
        let client = &self.clients[index];
        let epoch = client.epoch + pick(&mut self.chance, &[-3, -2, -1, -1, 0, 1]);
        let topics = pick(&mut self.chance, &SUBSCRIPTIONS);
        let partition = self.chance.below(2) as u32;
        let is_valid = self.members.get(&client.id).is_some_and(|member| {
            let is_kept = |topic: &&str| {
                let since = member.held_since.get(&(self.coordinator.topic_id(topic), partition));
                since.is_some_and(|since| *since <= epoch)
            };
            !member.is_paused
                && epoch <= member.epoch
                && (epoch >= member.last_release_epoch || topics.iter().all(is_kept))
        });
        let by = GroupMemberIdentity {
            generation: epoch,
            member: client.id.clone(),
            instance: client.instance.clone(),
        };
        let partitions =
            topics.iter().map(|topic| TopicPartition { topic: topic_name(topic), partition });
        let outcome = self.coordinator.commit(commit(Some(by), partitions), self.chance.coin());
        expect(
            "exactly the outdated commits are fenced",
            outcome.is_ok() == is_valid,
            (&outcome, &self.members),
        );
    }

    /// Lets all clients behave until each subscribed partition is with one of its subscribers.
    fn converge(&mut self) {
        for _ in 0..FINAL_HEARTBEATS {
            let mut is_changing = false;
            for index in 0..CLIENTS {
                let epoch = self.clients[index].epoch;
                self.clients[index].owned = self.clients[index].assigned.clone();
                let response = self.heartbeat(self.full_heartbeat(index));
                is_changing |= response.as_ref().is_none_or(|response| response.epoch != epoch);
                self.receive(index, response);
            }
            if !is_changing && TOPICS.iter().all(|topic| self.is_assigned_to_subscribers(topic)) {
                return;
            }
            self.pass(HEARTBEAT_INTERVAL);
        }
        crate::story::broken("each partition reaches a subscriber", format!("{:?}", self.clients));
    }

    fn is_assigned_to_subscribers(&self, topic: &str) -> bool {
        let id = self.coordinator.topic_id(topic);
        let partitions = self.coordinator.catalogue().partitions;
        (0..partitions).all(|partition| {
            match self.clients.iter().find(|it| it.assigned.contains(&(id, partition))) {
                Some(owner) => owner.topics.contains(&topic),
                None => self.clients.iter().all(|client| !client.topics.contains(&topic)),
            }
        })
    }
}
