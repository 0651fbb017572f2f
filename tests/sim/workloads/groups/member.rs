//! A consumer's side of the two protocols of groups.

use super::{PARTITIONS, TOPIC};
use crate::kafka::{Answered, Client, Target, group_id, subscription, topic_name};
use crate::story;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::*;
use std::time::Duration;

/// Shorter than the longest pause of a member. The nodes' `kafka.group_session_timeout` is the same.
const SESSION_MS: i32 = 2000;
const REBALANCE_MS: i32 = 3000;
/// A join waits for the other members.
const ANSWER_MAX: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Classic,
    /// KIP-848.
    Consumer,
}

impl Protocol {
    pub fn group(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
        }
    }
}

pub struct Member {
    pub protocol: Protocol,
    pub client: Client,
    pub id: String,
    /// Or the generation. Zero while it is no member.
    pub epoch: i32,
    owned: Vec<TopicPartitions>,
    /// From which it makes its ids, in the newer protocol.
    number: u64,
}

/// Whether the error says that a member's epoch is over.
pub fn is_fenced(code: Code) -> bool {
    use Code::{
        FencedMemberEpoch, IllegalGeneration, RebalanceInProgress, StaleMemberEpoch,
        UnknownMemberId,
    };
    matches!(
        code,
        FencedMemberEpoch
            | IllegalGeneration
            | RebalanceInProgress
            | StaleMemberEpoch
            | UnknownMemberId
    )
}

impl Member {
    pub fn new(protocol: Protocol, mut client: Client, number: u64) -> Self {
        client.timeout_min = ANSWER_MAX;
        Self { protocol, client, id: String::new(), epoch: 0, owned: Vec::new(), number }
    }

    fn coordinator(&self) -> Target {
        Target::Group(self.protocol.group().into())
    }

    /// Sends a heartbeat, or joins.
    pub async fn poll(&mut self) {
        loop {
            let polled = match self.protocol {
                Protocol::Classic if self.epoch == 0 => self.join().await,
                Protocol::Classic => self.beat_classic().await,
                Protocol::Consumer => self.beat(self.epoch).await,
            };
            let Err(code) = polled else { break };
            if !is_fenced(code) {
                story::broken("no client is denied", format!("{}: {code}", self.id));
            }
            self.epoch = 0;
            self.owned = Vec::new();
            if code == Code::UnknownMemberId {
                self.id.clear();
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub fn owned(&self) -> Vec<usize> {
        self.owned.iter().flat_map(|topic| &topic.partitions).map(|it| *it as usize).collect()
    }

    /// It may have been removed already.
    pub async fn leave(&mut self) {
        let _ = match self.protocol {
            Protocol::Consumer => self.beat(-1).await,
            Protocol::Classic => {
                let request = LeaveGroupRequest::default()
                    .with_group_id(group_id(self.protocol.group()))
                    .with_member_id(self.id.clone().into());
                self.client
                    .ask(&self.coordinator(), (2, request), |it| it.error_code)
                    .await
                    .map(drop)
            }
        };
        self.id = String::new();
        self.epoch = 0;
        self.owned = Vec::new();
    }

    async fn beat(&mut self, epoch: i32) -> Answered {
        if self.id.is_empty() {
            self.number = self.number.wrapping_add(1);
            self.id = format!("member-{:x}", self.number);
        }
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group_id(self.protocol.group()))
            .with_member_id(self.id.clone().into())
            .with_member_epoch(epoch)
            .with_rebalance_timeout_ms(REBALANCE_MS)
            .with_subscribed_topic_names(Some(vec![topic_name(TOPIC)]))
            .with_topic_partitions(Some(self.owned.clone()));
        let answer = self.client.ask(&self.coordinator(), (1, request), |it| it.error_code).await?;
        self.epoch = answer.member_epoch;
        if let Some(assignment) = answer.assignment {
            let owned = assignment.topic_partitions.into_iter().map(|one| {
                TopicPartitions::default()
                    .with_topic_id(one.topic_id)
                    .with_partitions(one.partitions)
            });
            self.owned = owned.collect();
        }
        Ok(())
    }

    async fn beat_classic(&mut self) -> Answered {
        let request = HeartbeatRequest::default()
            .with_group_id(group_id(self.protocol.group()))
            .with_generation_id(self.epoch)
            .with_member_id(self.id.clone().into());
        self.client.ask(&self.coordinator(), (3, request), |it| it.error_code).await.map(drop)
    }

    async fn join(&mut self) -> Answered {
        let group = group_id(self.protocol.group());
        let target = self.coordinator();
        let protocol = join_group_request::JoinGroupRequestProtocol::default();
        let request = JoinGroupRequest::default()
            .with_group_id(group.clone())
            .with_session_timeout_ms(SESSION_MS)
            .with_rebalance_timeout_ms(REBALANCE_MS)
            .with_protocol_type("consumer".into())
            .with_protocols(vec![
                protocol.with_name("range".into()).with_metadata(subscription(TOPIC)),
            ]);
        let joined = loop {
            let request = (5, request.clone().with_member_id(self.id.clone().into()));
            let code_of = |it: &JoinGroupResponse| match it.error_code {
                code if code == Code::MemberIdRequired.code() => 0,
                code => code,
            };
            let joined = self.client.ask(&target, request, code_of).await?;
            self.id = joined.member_id.to_string();
            if joined.error_code == 0 {
                break joined;
            }
        };
        let request = SyncGroupRequest::default()
            .with_group_id(group)
            .with_generation_id(joined.generation_id)
            .with_assignments(assign(&joined))
            .with_member_id(joined.member_id);
        let synced = self.client.ask(&target, (3, request), |it| it.error_code).await?;
        self.epoch = joined.generation_id;
        self.owned = vec![TopicPartitions::default().with_partitions(assigned(synced.assignment))];
        Ok(())
    }
}

/// Only the group's leader is told the members. Each generation moves the partitions.
fn assign(joined: &JoinGroupResponse) -> Vec<sync_group_request::SyncGroupRequestAssignment> {
    let count = joined.members.len();
    let assignment = |(place, member): (usize, &join_group_response::JoinGroupResponseMember)| {
        let owned =
            (0..PARTITIONS).filter(|at| (at + joined.generation_id as usize) % count == place);
        let owned: Vec<_> = owned.collect();
        // An assignment begins as a subscription does.
        let mut bytes = BytesMut::from(&subscription(TOPIC)[..assignment_head()]);
        bytes.put_i32(owned.len() as i32);
        owned.iter().for_each(|index| bytes.put_i32(*index as i32));
        bytes.put_i32(-1);
        let assignment = sync_group_request::SyncGroupRequestAssignment::default();
        assignment.with_member_id(member.member_id.clone()).with_assignment(bytes.freeze())
    };
    joined.members.iter().enumerate().map(assignment).collect()
}

fn assigned(mut assignment: Bytes) -> Vec<i32> {
    if assignment.is_empty() {
        return Vec::new();
    }
    assignment.advance(assignment_head());
    (0..assignment.get_i32()).map(|_| assignment.get_i32()).collect()
}

/// The bytes of the version, the number of topics, and the topic's name.
const fn assignment_head() -> usize {
    2 + 4 + 2 + TOPIC.len()
}
