//! A consumer's side of the two group protocols. It checks that the coordinator does not remove it without a reason.

use super::{TOPIC, assignor};
use crate::kafka::{Answered, Client, Target, group_id, subscription, topic_name};
use crate::plan::{pick, up_to};
use crate::workloads::{ensure, report};
use duramen::testing::Chance;
use duramen_sim::elapsed;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::*;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

/// Shorter than the longest pause of a member. The nodes' `kafka.group_session_timeout` is the same.
const SESSION_TIMEOUT: Duration = Duration::from_secs(2);
const REJOIN_PAUSE: Duration = Duration::from_millis(10);
/// How long the leader of a classic group may take to compute the assignments.
const ASSIGNING_MAX: Duration = Duration::from_millis(400);
const IGNORE_RESPONSE_ONE_IN: u64 = 4;
/// The epochs with which a KIP-848 member leaves for good, or until its instance restarts.
const LEAVE_EPOCH: i32 = -1;
const STATIC_LEAVE_EPOCH: i32 = -2;
/// A join waits for the other members.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Classic,
    /// KIP-848.
    Consumer,
    /// Each member chooses one of the two whenever it restarts.
    Mixed,
}

impl Protocol {
    pub fn group(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
            Self::Mixed => "mixed",
        }
    }
}

#[derive(Clone, Copy)]
pub struct MemberOptions {
    protocol: Protocol,
    rebalance_timeout: Duration,
    /// The assignor of the KIP-848 protocol.
    assignor: &'static str,
}

impl MemberOptions {
    pub fn draw(protocol: Protocol, chance: &mut Chance) -> Self {
        let rebalance_timeout = Duration::from_millis(pick(chance, &[700, 3000]));
        Self { protocol, rebalance_timeout, assignor: pick(chance, &["uniform", "range"]) }
    }
}

pub struct Member {
    options: MemberOptions,
    is_classic: bool,
    pub client: Client,
    chance: Chance,
    pub id: String,
    /// Set for a static member.
    pub instance: Option<String>,
    /// In the classic protocol, the generation. Zero while it is no member.
    pub epoch: i32,
    owned: Vec<TopicPartitions>,
    /// None of its timeouts can expire before this time.
    safe_until: Duration,
    /// A request to join or leave got no response, and can change its membership at any time.
    pub has_stray_request: bool,
}

/// Returns whether the error means that a member has to join again.
pub fn is_fenced(code: Code) -> bool {
    matches!(
        code,
        Code::FencedInstanceId
            | Code::FencedMemberEpoch
            | Code::IllegalGeneration
            | Code::RebalanceInProgress
            | Code::StaleMemberEpoch
            | Code::UnknownMemberId
    )
}

impl Member {
    pub fn new(options: MemberOptions, mut client: Client, seed: u64) -> Self {
        client.timeout_min = RESPONSE_TIMEOUT;
        let mut chance = Chance::new(seed);
        Self {
            options,
            is_classic: options.protocol != Protocol::Consumer,
            client,
            instance: (chance.below(3) == 0).then(|| format!("instance-{seed:x}")),
            chance,
            id: String::new(),
            epoch: 0,
            owned: Vec::new(),
            safe_until: Duration::ZERO,
            has_stray_request: false,
        }
    }

    pub fn protocol(&self) -> Protocol {
        self.options.protocol
    }

    fn coordinator(&self) -> Target {
        Target::Group(self.protocol().group().into())
    }

    pub fn partitions(&self) -> BTreeSet<usize> {
        self.owned.iter().flat_map(|topic| &topic.partitions).map(|it| *it as usize).collect()
    }

    /// Returns whether nothing can have removed it from the group since its last poll.
    pub fn must_be_member(&self) -> bool {
        self.epoch > 0 && !self.has_stray_request && elapsed() < self.safe_until
    }

    /// Sends a heartbeat, and joins if necessary. Returns whether it has joined.
    pub async fn poll(&mut self) -> bool {
        loop {
            let is_joining = self.epoch == 0;
            let before = self.partitions();
            let sent_at = elapsed();
            self.client.has_lost = false;
            let outcome = match (self.is_classic, is_joining) {
                (true, true) => self.join_classic().await,
                (true, false) => self.heartbeat_classic().await,
                (false, _) => self.heartbeat(self.epoch).await,
            };
            self.has_stray_request |= is_joining && self.client.has_lost;
            if let Err(code) = outcome {
                self.handle_refusal(code).await;
                continue;
            }
            // The timeout for revoked partitions may have been started by a late copy of an earlier heartbeat.
            if before.is_subset(&self.partitions()) {
                self.safe_until = sent_at + SESSION_TIMEOUT.min(self.options.rebalance_timeout);
            }
            return is_joining;
        }
    }

    async fn handle_refusal(&mut self, code: Code) {
        let detail = || format!("{} in epoch {}: {code}", self.id, self.epoch);
        if code == Code::UnreleasedInstanceId {
            return sleep(SESSION_TIMEOUT / 4).await;
        }
        report(ensure(is_fenced(code), "no client is denied", detail));
        let is_explained = match code {
            Code::RebalanceInProgress | Code::IllegalGeneration => true,
            Code::FencedMemberEpoch => self.has_stray_request,
            _ => !self.must_be_member(),
        };
        report(ensure(is_explained, "a member stays until one of its timeouts expires", detail));
        self.epoch = 0;
        self.owned.clear();
        if matches!(code, Code::UnknownMemberId | Code::FencedInstanceId) {
            self.restart();
        }
        sleep(REJOIN_PAUSE).await;
    }

    /// Forgets its membership without telling the coordinator.
    pub fn restart(&mut self) {
        self.epoch = 0;
        self.owned.clear();
        let was_classic = self.is_classic;
        if self.protocol() == Protocol::Mixed {
            self.is_classic = self.chance.below(3) > 0;
        }
        // KIP-848 clients choose their ids, and may use one again.
        if was_classic || self.is_classic || self.chance.coin() {
            self.id.clear();
            self.has_stray_request &= self.instance.is_some();
        }
    }

    /// Ignores a refusal, because the member may have been removed already.
    pub async fn leave(&mut self) {
        self.client.has_lost = false;
        match (self.is_classic, self.instance.is_some()) {
            (false, false) => _ = self.heartbeat(LEAVE_EPOCH).await,
            (false, true) => _ = self.heartbeat(STATIC_LEAVE_EPOCH).await,
            (true, false) => {
                let request = LeaveGroupRequest::default()
                    .with_group_id(group_id(self.protocol().group()))
                    .with_member_id(self.id.clone().into());
                _ = self.client.ask(&self.coordinator(), (2, request), |it| it.error_code).await;
            }
            // Its next instance replaces it.
            (true, true) => {}
        }
        self.has_stray_request |= self.client.has_lost;
        self.restart();
    }

    async fn heartbeat(&mut self, epoch: i32) -> Answered {
        if self.id.is_empty() {
            self.id = format!("member-{:x}", self.chance.next_u64());
        }
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group_id(self.protocol().group()))
            .with_member_id(self.id.clone().into())
            .with_instance_id(self.instance.clone().map(Into::into))
            .with_member_epoch(epoch)
            .with_rebalance_timeout_ms(self.options.rebalance_timeout.as_millis() as i32)
            .with_server_assignor(Some(self.options.assignor.into()))
            .with_subscribed_topic_names(Some(vec![topic_name(TOPIC)]))
            .with_topic_partitions(Some(self.owned.clone()));
        let target = self.coordinator();
        if epoch > 0 && self.chance.below(IGNORE_RESPONSE_ONE_IN) == 0 {
            self.client.ask(&target, (1, request.clone()), |it| it.error_code).await?;
        }
        let response = self.client.ask(&target, (1, request), |it| it.error_code).await?;
        self.epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            let owned = assignment.topic_partitions.into_iter().map(|topic| {
                TopicPartitions::default()
                    .with_topic_id(topic.topic_id)
                    .with_partitions(topic.partitions)
            });
            self.owned = owned.collect();
        }
        Ok(())
    }

    async fn heartbeat_classic(&mut self) -> Answered {
        let request = HeartbeatRequest::default()
            .with_group_id(group_id(self.protocol().group()))
            .with_generation_id(self.epoch)
            .with_group_instance_id(self.instance.clone().map(Into::into))
            .with_member_id(self.id.clone().into());
        self.client.ask(&self.coordinator(), (3, request), |it| it.error_code).await.map(drop)
    }

    async fn join_classic(&mut self) -> Answered {
        let group = group_id(self.protocol().group());
        let target = self.coordinator();
        let protocol = join_group_request::JoinGroupRequestProtocol::default()
            .with_name("range".into())
            .with_metadata(subscription(TOPIC));
        let request = JoinGroupRequest::default()
            .with_group_id(group.clone())
            .with_group_instance_id(self.instance.clone().map(Into::into))
            .with_session_timeout_ms(SESSION_TIMEOUT.as_millis() as i32)
            .with_rebalance_timeout_ms(self.options.rebalance_timeout.as_millis() as i32)
            .with_protocol_type("consumer".into())
            .with_protocols(vec![protocol]);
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
        if !joined.members.is_empty() && self.chance.coin() {
            sleep(up_to(&mut self.chance, ASSIGNING_MAX)).await;
        }
        let request = SyncGroupRequest::default()
            .with_group_id(group)
            .with_group_instance_id(self.instance.clone().map(Into::into))
            .with_generation_id(joined.generation_id)
            .with_assignments(assignor::assign(&joined))
            .with_member_id(joined.member_id);
        let synced = self.client.ask(&target, (3, request), |it| it.error_code).await?;
        self.epoch = joined.generation_id;
        let partitions = assignor::decode(synced.assignment, self.epoch);
        self.owned = vec![TopicPartitions::default().with_partitions(partitions)];
        Ok(())
    }
}
