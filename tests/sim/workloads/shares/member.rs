//! A member of the share group, with a session for one partition at a time.

use super::history::{Delivery, LOCK, Place};
use crate::kafka::{Client, Connection, Target, frame_of, group_id, response_in, topic_name};
use crate::story;
use crate::workloads::{ensure, report};
use duramen::log::batch;
use duramen_sim::elapsed;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::*;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

pub const ACCEPT: i8 = 1;
pub const RELEASE: i8 = 2;
pub const REJECT: i8 = 3;
pub const RENEW: i8 = 4;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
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
    pub bytes_max: i32,
    /// How many deliveries of a record its failed and slow fetches may have used up.
    pub hidden_deliveries: u32,
    /// Whether a recovery may roll the group back to an earlier epoch.
    pub may_be_fenced: bool,
}

struct Session {
    connection: Connection,
    partition: usize,
    epoch: i32,
}

/// The response to a fetch, in a session that was open when it came.
pub struct Fetched {
    pub ack_error: Option<Code>,
    pub records: Vec<(Place, Delivery)>,
}

impl Fetched {
    pub fn is_acked(&self) -> bool {
        self.ack_error.is_none()
    }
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
            bytes_max: 200,
            hidden_deliveries: 0,
            may_be_fenced: false,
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
                Ok(response) => {
                    self.epoch = response.member_epoch;
                    self.beat_at = Some(elapsed());
                    match response.assignment.iter().flat_map(|it| &it.topic_partitions).next() {
                        Some(assigned) => self.topic = assigned.topic_id,
                        None => sleep(RETRY_PAUSE).await,
                    }
                }
                Err(Code::UnknownMemberId) => self.epoch = 0,
                Err(Code::FencedMemberEpoch) if self.may_be_fenced => self.epoch = 0,
                Err(code) => {
                    story::broken("no client is denied", format!("{}: {code}", self.id));
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    pub fn has_session(&self) -> bool {
        self.session.is_some()
    }

    pub fn skip_session_epoch(&mut self) {
        self.session.as_mut().unwrap().epoch += 1;
    }

    /// Continues as a new member. A late fetch of the old member would release the locks of its newer sessions.
    fn change_id(&mut self) {
        let name = self.id.split('@').next().unwrap();
        self.id = format!("{name}@{}", elapsed().as_millis());
        self.epoch = 0;
        self.beat_at = None;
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
                let connection = timeout(RESPONSE_TIMEOUT, Connection::open(node)).await.ok()??;
                Session { connection, partition, epoch: 0 }
            }
        };
        // Renewals need version 2. The responses of both versions have the same format.
        let renews = acks.iter().any(|(_, kind)| *kind == RENEW);
        let request = self.request(&session, acks, count).with_is_renew_ack(renews);
        let frame = frame_of(if renews { 2 } else { 1 }, &request);
        let requested_at = elapsed();
        let outcome = timeout(RESPONSE_TIMEOUT, session.connection.exchange(&frame)).await;
        self.hidden_deliveries += (elapsed() - requested_at).div_duration_f64(LOCK) as u32;
        let Ok(Ok(response)) = outcome else {
            self.hidden_deliveries += 1;
            if outcome.is_err() || session.epoch == 0 {
                self.change_id();
            }
            return None;
        };
        let response =
            Some(response_in::<ShareFetchRequest>(1, response)).filter(|it| it.error_code == 0)?;
        let data =
            response.responses.first().map(|it| it.partitions[0].clone()).unwrap_or_default();
        self.check_batches(&data);
        let mut records = Vec::new();
        for range in data.acquired_records {
            let delivery = Delivery {
                count: range.delivery_count,
                requested_at,
                received_at: elapsed(),
                locked_until: requested_at + LOCK,
            };
            let offsets = range.first_offset..=range.last_offset;
            records.extend(offsets.map(|offset| ((session.partition, offset), delivery)));
        }
        session.epoch += 1;
        self.session = (data.error_code == 0).then_some(session);
        Some(Fetched { ack_error: Code::try_from_code(data.acknowledge_error_code), records })
    }

    fn check_batches(&self, data: &share_fetch_response::PartitionData) {
        let bytes = data.records.clone().unwrap_or_default();
        let headers = batch::batches(&bytes).map(|it| it.unwrap().0).filter(|it| !it.is_control());
        let sent: Vec<_> = headers.map(|it| it.base_offset.0..it.next_offset().0).collect();
        let fits = sent.len() == 1 || bytes.len() <= self.bytes_max as usize;
        report(ensure(fits, "only a single batch exceeds a share fetch's limit", || {
            format!("{sent:?} have {} bytes", bytes.len())
        }));
        for offset in data.acquired_records.iter().flat_map(|it| it.first_offset..=it.last_offset) {
            let is_sent = sent.iter().any(|batch| batch.contains(&offset.cast_unsigned()));
            report(ensure(is_sent, "a locked record is sent", || {
                format!("{offset} is not in {sent:?}")
            }));
        }
    }

    fn request(&self, session: &Session, acks: &[(i64, i8)], count: i32) -> ShareFetchRequest {
        // As in real clients, consecutive offsets form one batch, which names their type only once if all have the same.
        let acks = acks.chunk_by(|first, second| first.0 + 1 == second.0).map(|batch| {
            let mut kinds: Vec<i8> = batch.iter().map(|(_, kind)| *kind).collect();
            if kinds.iter().all(|kind| *kind == kinds[0]) {
                kinds.truncate(1);
            }
            share_fetch_request::AcknowledgementBatch::default()
                .with_first_offset(batch[0].0)
                .with_last_offset(batch[batch.len() - 1].0)
                .with_acknowledge_types(kinds)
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
            .with_max_bytes(self.bytes_max)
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
        let response = self.client.ask(&target, (0, request), |it| it.groups[0].error_code).await;
        response.unwrap().groups[0].topics[0].partitions[0].start_offset
    }
}
