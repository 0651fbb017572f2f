//! A consumer that fetches from one node at a time, usually in a fetch session (KIP-227). It uses small size limits,
//! seeks into the middle of batches, and reads from followers by naming their rack.

use super::{Partition, Pipelines, SERVED, StartReport};
use crate::cluster::ANSWER_MAX;
use crate::kafka::{Client, Connection, Target, frame_of, response_in, topic_name};
use crate::plan::pick;
use crate::{knobs, story};
use duramen::log::batch;
use duramen::testing::Chance;
use duramen_sim::elapsed;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::timeout;

pub const INCREMENTAL_FETCHES: &str = "incremental fetches";

const SESSION: &str = "a fetch session reports exactly its partitions";
const SIZE_LIMIT: &str = "only the first batch exceeds a fetch's limit";
const READABLE: &str = "a record is readable before it is acknowledged";
const VERSION: i16 = 12;
const BYTE_LIMITS: [i32; 4] = [1, 10 << 10, 40 << 10, 1 << 20];
const FETCHES_PER_CONNECTION: usize = 8;
const IDLE_CONNECTIONS_MAX: usize = 8;
/// The session epoch of a fetch that wants no session.
const NO_SESSION_EPOCH: i32 = -1;

pub struct Consumer<'a> {
    workload: &'a Pipelines,
    chance: Chance,
    metadata: Client,
    /// The next offset to fetch from each partition.
    positions: Vec<i64>,
}

/// The consumer's state on one connection.
struct FetchConnection {
    topic: &'static str,
    node: usize,
    connection: Connection,
    opened_at: Duration,
    /// The fields that all requests have in common.
    template: FetchRequest,
    partition_bytes_max: i32,
    /// The partitions that this node still serves, each with the last high watermark that it has reported.
    high_watermarks: BTreeMap<usize, i64>,
    session: Option<Session>,
}

struct Session {
    id: i32,
    next_epoch: i32,
    /// The fetch offsets as the node knows them.
    offsets: BTreeMap<usize, i64>,
}

impl<'a> Consumer<'a> {
    pub fn new(workload: &'a Pipelines, chance: Chance) -> Self {
        let positions = vec![0; workload.partitions.len()];
        Self { workload, chance, metadata: Client::new(&workload.cluster), positions }
    }

    pub async fn run(mut self) {
        // The sessions of idle connections fill a small cache, so that the node has to evict some.
        let idle_max =
            if knobs::is_shrunk("fetch.session-idle") { IDLE_CONNECTIONS_MAX } else { 0 };
        let mut idle = VecDeque::new();
        loop {
            if let Some(mut state) = self.connect().await {
                self.use_connection(&mut state).await;
                idle.push_front(state);
                idle.truncate(idle_max);
            }
            self.workload.cluster.pause(&mut self.chance).await;
        }
    }

    async fn use_connection(&mut self, state: &mut FetchConnection) -> Option<()> {
        for _ in 0..FETCHES_PER_CONNECTION {
            self.seek();
            self.fetch(state).await?;
            if state.high_watermarks.is_empty() {
                return None;
            }
            self.workload.cluster.pause(&mut self.chance).await;
        }
        self.fetch_with_wrong_epoch(state).await
    }

    async fn connect(&mut self) -> Option<FetchConnection> {
        let chance = &mut self.chance;
        let mut template = FetchRequest::default()
            .with_max_bytes(pick(chance, &BYTE_LIMITS))
            .with_min_bytes(pick(chance, &[1, 20 << 10]))
            .with_max_wait_ms(pick(chance, &[0, 300]))
            .with_isolation_level(chance.coin().into())
            .with_session_epoch(pick(chance, &[0, 0, 0, NO_SESSION_EPOCH]));
        let node = if chance.below(3) == 0 {
            let node = pick(chance, &self.workload.cluster.nodes());
            template.rack_id = self.workload.cluster.shape.layout.zone_of(node).into();
            node
        } else {
            let neglected =
                self.workload.partitions.iter().min_by_key(|it| it.consumed_at.get())?;
            self.metadata.forget_routes();
            self.metadata.node_of(&Target::Partition(neglected.topic, neglected.index)).await
        };
        Some(FetchConnection {
            topic: self.workload.topic,
            node,
            connection: timeout(ANSWER_MAX, Connection::open(node)).await.ok()??,
            opened_at: elapsed(),
            template,
            partition_bytes_max: pick(chance, &BYTE_LIMITS),
            high_watermarks: (0..self.positions.len()).map(|index| (index, -1)).collect(),
            session: None,
        })
    }

    /// Sometimes moves to another offset of one partition.
    fn seek(&mut self) {
        let index = self.chance.below(self.positions.len() as u64) as usize;
        let model = self.workload.partitions[index].model.borrow();
        self.positions[index] = match self.chance.below(12) {
            0 | 1 => self.chance.below(model.end as u64) as i64,
            2 => model.start.min(model.end),
            3 => model.end,
            _ => return,
        };
    }

    async fn fetch(&mut self, state: &mut FetchConnection) -> Option<()> {
        let offsets: BTreeMap<_, _> =
            state.high_watermarks.keys().map(|index| (*index, self.positions[*index])).collect();
        let request = state.request(&offsets);
        let sent_at = elapsed();
        let response = state.exchange(&request).await?;
        if let Some(code) = Code::try_from_code(response.error_code) {
            if !is_evicted(code) {
                story::broken(SERVED, format!("a fetch at n{}: {code}", state.node));
            }
            return None;
        }
        story::count(INCREMENTAL_FETCHES, state.session.is_some().into());
        let next_epoch = request.session_epoch + 1;
        state.session = (response.session_id != 0).then_some(Session {
            id: response.session_id,
            next_epoch,
            offsets,
        });

        let workload = self.workload;
        let mut response_bytes = 0;
        for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
            let partition = &workload.partitions[data.partition_index as usize];
            state.check_size(partition, data, &mut response_bytes);
            self.handle_partition(state, partition, data, sent_at);
        }
        for (index, high_watermark) in &state.high_watermarks {
            state.check_high_watermark(&workload.partitions[*index], *high_watermark, sent_at);
        }
        Some(())
    }

    fn handle_partition(
        &mut self,
        state: &mut FetchConnection,
        partition: &Partition,
        data: &PartitionData,
        sent_at: Duration,
    ) {
        let node = state.node;
        let position = &mut self.positions[partition.index];
        let is_wanted =
            state.high_watermarks.insert(partition.index, data.high_watermark).is_some();
        partition.require(node, is_wanted, SESSION, || "a forgotten partition is reported".into());
        if data.error_code == Code::OffsetOutOfRange.code() {
            // The consumer never goes beyond a committed offset, so the record must have been removed.
            self.workload.observe_start(partition, node, data.log_start_offset.max(*position + 1));
            *position = data.log_start_offset.max(*position);
        } else if partition.is_success(node, "a fetch", data.error_code)
            && data.preferred_read_replica.0 < 0
        {
            self.workload.observe_start(partition, node, data.log_start_offset);
            partition.start_reports.borrow_mut().push(StartReport {
                node,
                sent_at,
                received_at: elapsed(),
                start: data.log_start_offset,
                is_by_retention: data.log_start_offset
                    > partition.model.borrow().deletion_requested,
            });
            partition.observe_end(data.high_watermark);
            let next = partition.observe_batches(
                node,
                *position,
                &data.records.clone().unwrap_or_default(),
            );
            if next > *position {
                partition.consumed_at.set(sent_at);
            }
            *position = next;
        } else {
            state.high_watermarks.remove(&partition.index);
        }
    }

    async fn fetch_with_wrong_epoch(&mut self, state: &mut FetchConnection) -> Option<()> {
        let session = state.session.as_ref().filter(|session| session.next_epoch > 1)?;
        let epoch = session.next_epoch + pick(&mut self.chance, &[-1, 1]);
        let request = state.request(&session.offsets).with_session_epoch(epoch);
        let code = state.exchange(&request).await?.error_code;
        self.workload.partitions[0].is_refusal(
            state.node,
            "a wrong session epoch",
            code,
            Code::InvalidFetchSessionEpoch,
        );
        Some(())
    }
}

impl FetchConnection {
    /// Builds the request for these fetch offsets. In a session, it lists only what has changed.
    fn request(&self, offsets: &BTreeMap<usize, i64>) -> FetchRequest {
        let mut request = self.template.clone();
        let mut changed = offsets.clone();
        if let Some(session) = &self.session {
            request.session_id = session.id;
            request.session_epoch = session.next_epoch;
            changed.retain(|index, offset| session.offsets.get(index) != Some(&*offset));
            let forgotten = session.offsets.keys().filter(|index| !offsets.contains_key(index));
            let forgotten = forgotten.map(|index| *index as i32).collect();
            request.forgotten_topics_data.push(
                ForgottenTopic::default()
                    .with_topic(topic_name(self.topic))
                    .with_partitions(forgotten),
            );
        }
        let partitions = changed.into_iter().map(|(index, offset)| {
            FetchPartition::default()
                .with_partition(index as i32)
                .with_fetch_offset(offset)
                .with_partition_max_bytes(self.partition_bytes_max)
        });
        let topic = FetchTopic::default()
            .with_topic(topic_name(self.topic))
            .with_partitions(partitions.collect());
        request.with_topics(vec![topic])
    }

    async fn exchange(&mut self, request: &FetchRequest) -> Option<FetchResponse> {
        let frame = frame_of(VERSION, request);
        let response = timeout(ANSWER_MAX, self.connection.exchange(&frame)).await.ok()?.ok()?;
        Some(response_in::<FetchRequest>(VERSION, response))
    }

    /// Checks the size limits, and adds the partition's batches to `response_bytes`.
    fn check_size(&self, partition: &Partition, data: &PartitionData, response_bytes: &mut usize) {
        let Some(batches) = data.records.as_ref().filter(|bytes| !bytes.is_empty()) else { return };
        let is_first = *response_bytes == 0;
        *response_bytes += batches.len();
        let is_single = batch::batches(batches).count() == 1;
        let fits_partition = is_single || batches.len() <= self.partition_bytes_max as usize;
        let fits_response =
            is_single && is_first || *response_bytes <= self.template.max_bytes as usize;
        partition.require(self.node, fits_partition && fits_response, SIZE_LIMIT, || {
            let limits = [self.partition_bytes_max, self.template.max_bytes];
            format!("{} of {response_bytes} bytes, with the limits {limits:?}", batches.len())
        });
    }

    /// Checks that the high watermark covers what this node has acknowledged between the opening of the connection and
    /// the fetch. An earlier acknowledgement may be from before a restart.
    fn check_high_watermark(
        &self,
        partition: &Partition,
        high_watermark: i64,
        fetched_at: Duration,
    ) {
        partition
            .require(self.node, high_watermark >= 0, SESSION, || "it was never reported".into());
        let acknowledgements = partition.acknowledgements.borrow();
        let recent = acknowledgements.iter().rev().take_while(|it| it.sent_at > self.opened_at);
        let due = recent.filter(|it| it.node == self.node && it.received_at < fetched_at);
        let end = due.map(|it| it.end).max().unwrap_or(-1);
        partition.require(self.node, high_watermark >= end, READABLE, || {
            format!("the high watermark is {high_watermark} instead of {end}")
        });
    }
}

/// Returns whether the error means that a full cache has dropped the session.
fn is_evicted(code: Code) -> bool {
    code == Code::FetchSessionIdNotFound && knobs::is_shrunk("fetch.cached-partitions")
}
