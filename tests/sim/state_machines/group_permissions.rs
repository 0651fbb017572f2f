//! A client with random permissions sends a request to a group whose member reads two topics. The coordinator must
//! decide as `docs/reference/permissions.md` says.

use super::coordinator::{
    Coordinator, SESSION_TIMEOUT, TOPICS, classic_join, commit, consumer_join, first_partition,
    topic_names,
};
use super::{ModelRun, expect, expect_equal};
use crate::plan::pick;
use duramen::testing::Chance;
use duramen_api::groups::assigned::{ConsumerGroupError, ConsumerHeartbeat, JOINS, LEAVES};
use duramen_api::groups::share::{ShareGroupError, ShareGroupRequest, ShareHeartbeat};
use duramen_api::groups::{
    GroupClientPermissions, GroupError, GroupMemberIdentity, GroupRequest, LeavingMember,
    SyncGroupParams,
};
use duramen_model::TopicName;
use std::sync::Arc;
use std::time::Duration;

/// The name of the member's client.
const OWNER: &str = "owner";
const OTHER: &str = "other";
const NEW_TOPIC: &str = "new";
/// The coordinator checks the topics of a KIP-848 member against its permissions this often.
const PERMISSIONS_INTERVAL: Duration = Duration::from_secs(30);
const DECISIONS: &str = "a request to a group needs permission for the topics that it affects";

#[derive(Debug, Clone)]
struct Principal {
    name: &'static str,
    readable: Vec<&'static str>,
}

impl Principal {
    fn owner(readable: &[&'static str]) -> Self {
        Self { name: OWNER, readable: readable.into() }
    }

    fn reads_all(&self, topics: &[&str]) -> bool {
        topics.iter().all(|topic| self.readable.contains(topic))
    }

    fn reads_any(&self, topics: &[&str]) -> bool {
        topics.iter().any(|topic| self.readable.contains(topic))
    }
}

impl GroupClientPermissions for Principal {
    fn name(&self) -> &str {
        self.name
    }

    fn may_consume(&self, topic: &TopicName) -> Result<bool, GroupError> {
        Ok(self.readable.contains(&topic.as_str()))
    }

    fn check_consume(&self, topic: Option<&TopicName>) -> Result<(), GroupError> {
        let is_permitted =
            topic.map_or(Ok(!self.readable.is_empty()), |it| self.may_consume(it))?;
        if is_permitted { Ok(()) } else { Err(GroupError::missing_permission(String::new())) }
    }
}

/// Each step uses a new coordinator.
pub struct GroupPermissionsRun(Chance);

impl ModelRun for GroupPermissionsRun {
    fn new(chance: Chance) -> Self {
        Self(chance)
    }

    fn step(&mut self) {
        let chance = &mut self.0;
        let mut readable = vec![TOPICS[0], TOPICS[1], NEW_TOPIC];
        readable.retain(|_| chance.coin());
        let client = Principal { name: pick(chance, &[OWNER, OTHER, OTHER]), readable };
        let topics = pick(chance, &[&TOPICS[..], &TOPICS[..1], &[NEW_TOPIC][..]]);
        if chance.below(4) == 0 {
            check_share_group(&client, topics, chance);
        } else {
            check_consumer_group(&client, topics, chance);
        }
    }

    /// A KIP-848 member loses the partitions of a topic that it may no longer read.
    fn finish(&mut self) {
        let mut coordinator = Coordinator::new(2 * PERMISSIONS_INTERVAL);
        coordinator.caller = Some(Arc::new(Principal::owner(&TOPICS)));
        let joined = coordinator.heartbeat(consumer_join(OWNER, &TOPICS)).unwrap();
        coordinator.caller = Some(Arc::new(Principal::owner(&TOPICS[..1])));
        coordinator.driver.pass(PERMISSIONS_INTERVAL);
        let heartbeat = ConsumerHeartbeat {
            member: joined.member,
            epoch: joined.epoch,
            owned: joined.partitions,
            ..Default::default()
        };
        let assigned = coordinator.heartbeat(heartbeat).unwrap().partitions;
        let readable = coordinator.topic_id(TOPICS[0]);
        let is_revoked = assigned.as_ref().is_some_and(|all| all.iter().all(|it| it.0 == readable));
        expect("a member is assigned only topics that it may read", is_revoked, assigned);
    }
}

fn check_consumer_group(client: &Principal, topics: &[&str], chance: &mut Chance) {
    let is_classic = chance.coin();
    let mut coordinator = Coordinator::with_offsets();
    let by = add_member(&mut coordinator, is_classic);
    if chance.below(4) == 0 {
        coordinator.driver.fail_over();
    }
    let may_affect =
        if client.name == OWNER { client.reads_any(&TOPICS) } else { client.reads_all(&TOPICS) };
    let may_join = may_affect && client.reads_any(topics);
    let partitions = topics.iter().copied().map(first_partition);

    coordinator.caller = Some(Arc::new(client.clone()));
    let group = &mut coordinator;
    let (error, is_permitted) = match chance.below(8) {
        0 => (error_of(group, GroupRequest::Delete), client.reads_all(&TOPICS)),
        1 => (
            error_of(group, GroupRequest::DeletePositions(partitions.collect())),
            client.reads_all(topics),
        ),
        2 => {
            let leaving = LeavingMember { member: by.member, instance: None, reason: None };
            (error_of(group, GroupRequest::Leave(vec![leaving])), may_affect)
        }
        3 | 4 => {
            let by = chance.coin().then_some(by);
            let is_permitted = client.reads_all(topics) && (by.is_none() || may_affect);
            (group.commit(commit(by, partitions), chance.coin()).err(), is_permitted)
        }
        5 if is_classic => {
            (error_of(group, GroupRequest::Join(Box::new(classic_join(OTHER, topics)))), may_join)
        }
        6 if is_classic => (error_of(group, sync(by)), may_affect),
        _ if is_classic => (error_of(group, GroupRequest::Heartbeat(by)), may_affect),
        5 => (error_of_heartbeat(group, consumer_join(OTHER, topics)), may_join),
        _ => {
            let epoch = pick(chance, &[by.generation, LEAVES]);
            let heartbeat = ConsumerHeartbeat { member: by.member, epoch, ..Default::default() };
            (error_of_heartbeat(group, heartbeat), may_affect)
        }
    };
    expect_equal(DECISIONS, !matches!(error, Some(GroupError::Denied { .. })), is_permitted);
}

fn add_member(coordinator: &mut Coordinator, is_classic: bool) -> GroupMemberIdentity {
    coordinator.caller = Some(Arc::new(Principal::owner(&TOPICS)));
    if !is_classic {
        let joined = coordinator.heartbeat(consumer_join(OWNER, &TOPICS)).unwrap();
        return GroupMemberIdentity {
            generation: joined.epoch,
            member: joined.member,
            instance: None,
        };
    }
    coordinator.send(GroupRequest::Join(Box::new(classic_join(OWNER, &TOPICS))));
    coordinator.driver.pass(Duration::from_secs(1));
    let mut group = coordinator.describe();
    let member = group.members.remove(0).member;
    let identity = GroupMemberIdentity { generation: group.generation, member, instance: None };
    coordinator.call(sync(identity.clone())).unwrap();
    identity
}

fn sync(by: GroupMemberIdentity) -> GroupRequest {
    GroupRequest::Sync(SyncGroupParams {
        by,
        protocol_type: None,
        protocol: None,
        assignments: Vec::new(),
    })
}

fn error_of(coordinator: &mut Coordinator, request: GroupRequest) -> Option<GroupError> {
    let ticket = coordinator.send(request);
    coordinator.take_response(ticket)?.err()
}

fn error_of_heartbeat(
    coordinator: &mut Coordinator,
    heartbeat: ConsumerHeartbeat,
) -> Option<GroupError> {
    match coordinator.heartbeat(heartbeat) {
        Err(ConsumerGroupError::Group(error)) => Some(error),
        _ => None,
    }
}

fn check_share_group(client: &Principal, topics: &[&str], chance: &mut Chance) {
    let set_starts = |topics: &[&str]| {
        ShareGroupRequest::SetStarts(topics.iter().map(|it| (first_partition(it), 0)).collect())
    };
    let join = |member: &str, topics: &[&str]| {
        let names = Some(topic_names(topics));
        ShareGroupRequest::Heartbeat(ShareHeartbeat {
            member: member.into(),
            epoch: JOINS,
            names,
            ..Default::default()
        })
    };
    let mut coordinator = Coordinator::new(SESSION_TIMEOUT);
    coordinator.call_share(set_starts(&TOPICS)).unwrap();

    let reads_group = client.reads_all(&TOPICS);
    let may_add = client.reads_all(topics) && (reads_group || !topics.contains(&NEW_TOPIC));
    let (request, is_permitted) = match chance.below(4) {
        0 => (set_starts(topics), may_add),
        1 => (join(OTHER, topics), may_add),
        2 => (ShareGroupRequest::Forget(topic_names(topics)), client.reads_all(topics)),
        _ => {
            coordinator.call_share(join(OWNER, &TOPICS)).unwrap();
            (join(OWNER, topics), may_add && reads_group)
        }
    };
    coordinator.caller = Some(Arc::new(client.clone()));
    if !reads_group {
        let error = error_of(&mut coordinator, GroupRequest::Delete);
        expect(DECISIONS, matches!(error, Some(GroupError::Denied { .. })), &error);
    }
    let outcome = coordinator.call_share(request);
    let is_denied = matches!(outcome, Err(ShareGroupError::Group(GroupError::Denied { .. })));
    expect_equal(DECISIONS, !is_denied, is_permitted);
}
