//! A client that looks up offsets by time and by leader epoch, deletes records, and turns tiering on.

use super::features::{Storage, TIERING};
use super::{Partition, Pipelines, REFUSED};
use crate::kafka::requests::{self, EARLIEST, LATEST, MAX_TIMESTAMP};
use crate::kafka::{Client, Target};
use crate::plan::pick;
use crate::story;
use duramen::testing::Chance;
use duramen_client::Admin;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_sim::elapsed;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::list_offsets_response::ListOffsetsPartitionResponse;
use std::collections::BTreeMap;

pub const LOOKUPS: &str = "lookups by time";
pub const DELETIONS: &str = "successful DeleteRecords requests";
pub const STAYS_DELETED: &str = "deleted records stay deleted";

const STALE_STARTS: &str = "leaders that had not yet applied a deletion";
const CURRENT_END: &str = "a leader reports the current end offset";
/// An offset that no partition reaches.
const FAR_OFFSET: i64 = 1 << 30;
/// The latest step at which tiering is turned on.
const TIERING_STEP_MAX: u64 = 16;
const FINAL_LOOKUPS: usize = 12;

pub struct AdminClient<'a> {
    workload: &'a Pipelines,
    chance: Chance,
    client: Client,
    /// The deletions that nodes have confirmed on the current connections, by partition and node. Other nodes, and
    /// restarted ones, apply a deletion only when their catalogue has caught up.
    confirmed_deletions: BTreeMap<(usize, usize), i64>,
}

impl<'a> AdminClient<'a> {
    pub fn new(workload: &'a Pipelines, chance: Chance) -> Self {
        Self {
            workload,
            chance,
            client: Client::new(&workload.cluster),
            confirmed_deletions: BTreeMap::new(),
        }
    }

    pub async fn run(mut self) {
        let workload = self.workload;
        let features = workload.features;
        let tiering_step = self.chance.below(TIERING_STEP_MAX);
        for step in 0.. {
            workload.cluster.pause(&mut self.chance).await;
            if features.storage == Storage::TieredLater && step == tiering_step {
                self.enable_tiering().await;
            }
            let partition =
                &workload.partitions[self.chance.below(features.partitions as u64) as usize];
            let served = match self.chance.below(12) {
                0 | 1 if features.deletes_records => self.delete_records(partition).await,
                0 if !features.removes_records() => self.look_up_max_timestamp(partition).await,
                2 | 3 => self.look_up_start(partition).await,
                4 | 5 => self.look_up_end(partition).await,
                6 => self.request_beyond_end(partition).await,
                _ => self.look_up_time(partition).await,
            };
            if std::mem::take(&mut self.client.has_lost) {
                self.confirmed_deletions.clear();
            }
            if served.is_none() {
                self.client.forget_routes();
            }
        }
    }

    /// Searches by time after the load has ended, when most records are in closed segments, cold files or objects.
    pub async fn look_up_old_records(mut self) {
        for partition in self.workload.partitions.iter().cycle().take(FINAL_LOOKUPS) {
            self.look_up_time(partition).await;
        }
    }

    async fn enable_tiering(&self) {
        let values = [(TIERING.0.to_owned(), TIERING.1.to_owned())].into();
        let settings = Some(pb::TopicSettings { values });
        let request = pb::AlterTopicRequest {
            name: self.workload.topic.into(),
            settings,
            force: true,
            ..Default::default()
        };
        let alter = async |mut admin: Admin| admin.alter_topic(request.clone()).await;
        self.workload.cluster.administer("tiering is turned on", alter).await;
        story::say(format!("{} is tiered", self.workload.topic));
    }

    /// Deletes up to any offset, which may be in the middle of a batch, or below an earlier deletion.
    async fn delete_records(&mut self, partition: &Partition) -> Option<()> {
        let before = {
            let mut model = partition.model.borrow_mut();
            let inside = self.chance.below(model.end as u64) as i64;
            // Most deletions leave enough records for retention and tiering to work on.
            let before = pick(
                &mut self.chance,
                &[inside / 4, inside / 2, inside / 2, inside, inside, model.end],
            );
            model.deletion_requested = model.deletion_requested.max(before);
            before
        };
        let request = requests::delete_records(partition.topic, partition.index, before);
        let (node, response) = self.client.try_once(&target(partition), 2, &request).await?;
        let result = &response.topics[0].partitions[0];
        if !partition.is_success(node, "DeleteRecords", result.error_code) {
            return None;
        }
        story::say(format!("n{node} has deleted {partition} before {before}"));
        story::count(DELETIONS, 1);
        self.workload.observe_start(partition, node, result.low_watermark);
        partition.deletions.borrow_mut().push((elapsed(), before));
        let confirmed = self.confirmed_deletions.entry((partition.index, node)).or_default();
        *confirmed = before.max(*confirmed);
        self.check_not_deleted(partition, node, "the low watermark", result.low_watermark);
        self.fetch_out_of_range(partition, (before > 0).then_some(before - 1)?).await
    }

    async fn look_up_start(&mut self, partition: &Partition) -> Option<()> {
        let (node, found) = self.list_offsets(partition, EARLIEST).await?;
        self.workload.observe_start(partition, node, found.offset);
        self.check_not_deleted(partition, node, "the start", found.offset);
        Some(())
    }

    /// Requests the end offset, and then again with the leader's epoch or an earlier one.
    async fn look_up_end(&mut self, partition: &Partition) -> Option<()> {
        let known_end = partition.known_end();
        let (node, found) = self.list_offsets(partition, LATEST).await?;
        check_end(partition, node, found.offset, known_end);

        // A partition's only replica has no epoch while it restarts, and then serves any.
        let is_stale = found.leader_epoch > 0
            && !self.workload.cluster.may_lack_replicas()
            && self.chance.coin();
        let request = requests::offset_for_leader_epoch(
            partition.topic,
            partition.index,
            found.leader_epoch - i32::from(is_stale),
        );
        let known_end = partition.known_end();
        let (node, response) = self.client.try_once(&target(partition), 4, &request).await?;
        let result = &response.topics[0].partitions[0];
        if partition.is_success(node, "OffsetForLeaderEpoch", result.error_code) {
            partition
                .require(node, !is_stale, REFUSED, || "an old leader epoch is accepted".into());
            check_end(partition, node, result.end_offset, known_end);
        }
        Some(())
    }

    /// Searches for the timestamp of some record, or for the millisecond before or after it.
    async fn look_up_time(&mut self, partition: &Partition) -> Option<()> {
        let end = partition.known_end();
        let offset = self.chance.below(end as u64) as i64;
        let timestamp =
            partition.model.borrow().timestamp_at(offset)? + pick(&mut self.chance, &[-1, 0, 0, 1]);
        let (node, found) = self.list_offsets(partition, timestamp).await?;
        let found = (found.offset >= 0).then_some((found.offset, found.timestamp));
        self.check_lookup(partition, node, timestamp, found, end);
        self.check_not_deleted(partition, node, "the result of a lookup", found?.0);
        Some(())
    }

    async fn look_up_max_timestamp(&mut self, partition: &Partition) -> Option<()> {
        let end = partition.known_end();
        let (node, found) = self.list_offsets(partition, MAX_TIMESTAMP).await?;
        self.check_lookup(partition, node, found.timestamp + 1, None, end);
        self.check_lookup(
            partition,
            node,
            found.timestamp,
            Some((found.offset, found.timestamp)),
            end,
        );
        Some(())
    }

    fn check_lookup(
        &self,
        partition: &Partition,
        node: usize,
        timestamp: i64,
        found: Option<(i64, i64)>,
        end: i64,
    ) {
        let clock_ms = self.workload.latest_clock_ms();
        partition
            .report(node, partition.model.borrow().check_lookup(timestamp, found, end, clock_ms));
        story::count(LOOKUPS, 1);
    }

    async fn request_beyond_end(&mut self, partition: &Partition) -> Option<()> {
        if self.chance.coin() {
            return self.fetch_out_of_range(partition, FAR_OFFSET).await;
        }
        let request = requests::delete_records(partition.topic, partition.index, FAR_OFFSET);
        let (node, response) = self.client.try_once(&target(partition), 2, &request).await?;
        let code = response.topics[0].partitions[0].error_code;
        partition
            .is_refusal(node, "DeleteRecords beyond the end", code, Code::OffsetOutOfRange)
            .then_some(())
    }

    async fn fetch_out_of_range(&mut self, partition: &Partition, offset: i64) -> Option<()> {
        let request = requests::fetch(partition.topic, partition.index, offset, 1);
        let (node, response) = self.client.try_once(&target(partition), 12, &request).await?;
        let code = response.responses[0].partitions[0].error_code;
        partition
            .is_refusal(node, &format!("a fetch at {offset}"), code, Code::OffsetOutOfRange)
            .then_some(())
    }

    /// Returns the node and its response, if the request succeeds.
    async fn list_offsets(
        &mut self,
        partition: &Partition,
        timestamp: i64,
    ) -> Option<(usize, ListOffsetsPartitionResponse)> {
        let request = requests::list_offsets(partition.topic, partition.index, timestamp);
        let (node, mut response) = self.client.try_once(&target(partition), 7, &request).await?;
        let found = response.topics[0].partitions.remove(0);
        partition.is_success(node, "ListOffsets", found.error_code).then_some((node, found))
    }

    fn check_not_deleted(&self, partition: &Partition, node: usize, name: &str, offset: i64) {
        let deleted = self.confirmed_deletions.get(&(partition.index, node)).copied().unwrap_or(0);
        partition.require(node, offset >= deleted || self.client.has_lost, STAYS_DELETED, || {
            format!("{name} is {offset}, after a deletion before {deleted}")
        });
        story::count(STALE_STARTS, (offset < partition.deleted_by(elapsed())).into());
    }
}

fn check_end(partition: &Partition, node: usize, end: i64, known_end: i64) {
    partition.require(node, end >= known_end, CURRENT_END, || format!("{end} after {known_end}"));
    partition.observe_end(end);
}

fn target(partition: &Partition) -> Target {
    Target::Partition(partition.topic, partition.index)
}
