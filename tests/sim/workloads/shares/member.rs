//! A member of the share group, with a session for one partition at a time.

use super::history::{Delivery, Place};
use crate::kafka::{Client, Connection, Target, frame_of, group_id, response_in, topic_name};
use crate::story;
use duramen::log::batch;
use duramen_sim::elapsed;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

pub const ACCEPT: i8 = 1;
pub const RELEASE: i8 = 2;
pub const REJECT: i8 = 3;

const ANSWER_MAX: Duration = Duration::from_secs(8);
const HEARTBEAT: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A share group, and the topic that it reads.
#[derive(Clone, Copy)]
pub struct Subscription {
    pub group: &'static str,
    pub topic: &'static str,
}

pub struct Member {
    pub client: Client,
    subscription: Subscription,
    id: String,
    epoch: i32,
    beat_at: Option<Duration>,
    topic: Uuid,
    session: Option<Session>,
}

struct Session {
    connection: Connection,
    partition: usize,
    epoch: i32,
}

/// The answer to a fetch, in a session that was open when it came.
pub struct Fetched {
    pub is_acked: bool,
    pub records: Vec<(Place, Delivery)>,
}

impl Member {
    pub fn new(client: Client, subscription: Subscription, id: String) -> Self {
        Self {
            client,
            subscription,
            id,
            epoch: 0,
            beat_at: None,
            topic: Uuid::nil(),
            session: None,
        }
    }

    /// Sends a heartbeat if one is due, and joins if it is no member.
    async fn stay(&mut self) {
        while self.topic.is_nil() || self.beat_at.is_none_or(|at| at + HEARTBEAT < elapsed()) {
            let request = ShareGroupHeartbeatRequest::default()
                .with_group_id(group_id(self.subscription.group))
                .with_member_id(self.id.clone().into())
                .with_member_epoch(self.epoch)
                .with_subscribed_topic_names(Some(vec![topic_name(self.subscription.topic)]));
            match self
                .client
                .ask(&Target::Group(self.subscription.group.into()), (1, request), |it| {
                    it.error_code
                })
                .await
            {
                Ok(answer) => {
                    self.epoch = answer.member_epoch;
                    self.beat_at = Some(elapsed());
                    match answer.assignment.iter().flat_map(|it| &it.topic_partitions).next() {
                        Some(assigned) => self.topic = assigned.topic_id,
                        None => sleep(RETRY_PAUSE).await,
                    }
                }
                Err(Code::UnknownMemberId) => self.epoch = 0,
                Err(code) => {
                    story::broken("no client is denied", format!("{}: {code}", self.id));
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Ends its session by closing the connection.
    pub fn disconnect(&mut self) {
        self.session = None;
    }

    /// Acknowledges and fetches. Without a session it opens one for `partition`. `None`: the session has ended.
    pub async fn fetch(
        &mut self,
        partition: usize,
        acks: &[(i64, i8)],
        count: i32,
    ) -> Option<Fetched> {
        self.stay().await;
        let fetched = self.fetch_in_session(partition, acks, count).await;
        if self.session.is_none() {
            self.client.forget_routes();
            sleep(RETRY_PAUSE).await;
        }
        fetched
    }

    async fn fetch_in_session(
        &mut self,
        partition: usize,
        acks: &[(i64, i8)],
        count: i32,
    ) -> Option<Fetched> {
        let mut session = match self.session.take() {
            Some(session) => session,
            None if !acks.is_empty() => return None,
            None => {
                let node = self
                    .client
                    .node_of(&Target::Partition(self.subscription.topic, partition))
                    .await;
                let connection = timeout(ANSWER_MAX, Connection::open(node)).await.ok()??;
                Session { connection, partition, epoch: 0 }
            }
        };
        let frame = frame_of(1, &self.request(&session, acks, count));
        let asked_at = elapsed();
        let answer = timeout(ANSWER_MAX, session.connection.exchange(&frame)).await.ok()?.ok()?;
        let answer =
            Some(response_in::<ShareFetchRequest>(1, answer)).filter(|it| it.error_code == 0)?;
        let part = answer.responses.first().map(|it| it.partitions[0].clone()).unwrap_or_default();
        let batches = batch::batches(&part.records.unwrap_or_default()).map(|it| it.unwrap().0);
        let sent: Vec<_> = batches.map(|it| it.base_offset.0..it.next_offset().0).collect();
        let mut records = Vec::new();
        for range in part.acquired_records {
            for offset in range.first_offset..=range.last_offset {
                if !sent.iter().any(|batch| batch.contains(&offset.cast_unsigned())) {
                    story::broken(
                        "a locked record is sent",
                        format!("{offset} is not in {sent:?}"),
                    );
                }
                let delivery =
                    Delivery { count: range.delivery_count, asked_at, answered_at: elapsed() };
                records.push(((session.partition, offset), delivery));
            }
        }
        session.epoch += 1;
        self.session = (part.error_code == 0).then_some(session);
        Some(Fetched { is_acked: part.acknowledge_error_code == 0, records })
    }

    fn request(&self, session: &Session, acks: &[(i64, i8)], count: i32) -> impl Request + use<> {
        let acks = acks.iter().map(|(offset, kind)| {
            let ack = share_fetch_request::AcknowledgementBatch::default();
            ack.with_first_offset(*offset)
                .with_last_offset(*offset)
                .with_acknowledge_types(vec![*kind])
        });
        let partition = share_fetch_request::FetchPartition::default()
            .with_partition_index(session.partition as i32)
            .with_acknowledgement_batches(acks.collect());
        let topic = share_fetch_request::FetchTopic::default().with_topic_id(self.topic);
        ShareFetchRequest::default()
            .with_group_id(Some(group_id(self.subscription.group)))
            .with_member_id(Some(self.id.clone().into()))
            .with_share_session_epoch(session.epoch)
            .with_max_wait_ms(300)
            .with_max_bytes(200)
            .with_max_records(count)
            .with_topics(vec![topic.with_partitions(vec![partition])])
    }

    /// The offset before which the group has settled all records of a partition.
    pub async fn start(&mut self, partition: usize) -> i64 {
        use describe_share_group_offsets_request::*;
        let topic = DescribeShareGroupOffsetsRequestTopic::default()
            .with_topic_name(topic_name(self.subscription.topic));
        let group = DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(group_id(self.subscription.group))
            .with_topics(Some(vec![topic.with_partitions(vec![partition as i32])]));
        let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
        let target = Target::Group(self.subscription.group.into());
        let answer = self.client.ask(&target, (0, request), |it| it.groups[0].error_code).await;
        answer.unwrap().groups[0].topics[0].partitions[0].start_offset
    }
}
