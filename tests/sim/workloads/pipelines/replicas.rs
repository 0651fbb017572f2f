//! Reads whole replicas over gRPC after the load has ended, and compares them with the model.

use super::admin::STAYS_DELETED;
use super::features::{Storage, now_ms};
use super::objects::segment_bases;
use super::{Partition, Pipelines};
use crate::cluster::{connect, machine_of, status};
use crate::rights::client_options;
use crate::workloads::Restored;
use crate::{faults, read};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{ClientError, Consistency, FetchOptions, Position, Target};
use duramen_model::Offset;
use duramen_sim::elapsed;
use futures_util::future::join_all;
use std::ops::Range;
use std::time::Duration;
use tokio::time::sleep;

const COMPLETE: &str = "a replica has all committed records";
const START_KEPT: &str = "a replica's start offset never goes back";
const BACKED_UP: &str = "a backup has the records";
/// The number of segments that local retention usually leaves of a tiered partition, and the time that it needs.
const LOCAL_SEGMENTS: usize = 2;
const LOCAL_RETENTION_TIME: Duration = Duration::from_secs(3);
const PLACEMENT_POLL_INTERVAL: Duration = Duration::from_secs(10);

impl Pipelines {
    /// Checks all replicas of a partition. Starts again if one of them moves, as it may after a node has joined.
    pub(super) async fn check_replicas(&self, partition: &Partition) {
        loop {
            let replicas = self.replicas_in(&self.cluster.until_whole().await, partition);
            let checks = async {
                if self.features.storage == Storage::Tiered {
                    let nodes: Vec<_> = replicas.iter().map(|(node, _)| *node).collect();
                    self.check_objects(partition, &nodes).await;
                }
                let check = |&(node, incarnation)| self.check_replica(partition, node, incarnation);
                join_all(replicas.iter().map(check)).await;
            };
            tokio::select! {
                biased;
                () = Box::pin(checks) => return,
                () = self.until_moved(partition, &replicas) => {}
            }
        }
    }

    /// Returns the machine and the incarnation of each replica of a partition.
    fn replicas_in(&self, status: &pb::ClusterStatus, partition: &Partition) -> Vec<(usize, u32)> {
        let topic = status.topics.iter().find(|topic| topic.name == self.topic).unwrap();
        let replicas = topic.partitions[partition.index].replicas.iter();
        replicas.map(|replica| (machine_of(status, replica.node), replica.incarnation)).collect()
    }

    async fn until_moved(&self, partition: &Partition, replicas: &[(usize, u32)]) {
        loop {
            sleep(PLACEMENT_POLL_INTERVAL).await;
            let Ok(status) = status(self.cluster.next_node()).await else { continue };
            let placed = self.replicas_in(&status, partition);
            if replicas.iter().any(|replica| !placed.contains(replica)) {
                return;
            }
        }
    }

    async fn check_replica(&self, partition: &Partition, node: usize, incarnation: u32) {
        self.wait_for_removal(partition, node).await;
        if self.features.is_tiered() {
            // The wait only makes the read get more records from the store, so it may time out.
            faults::until(LOCAL_RETENTION_TIME, || {
                segment_bases(partition, node).len() <= LOCAL_SEGMENTS
            })
            .await;
        }
        let end = partition.known_end();
        let offsets = self.read_replica(partition, node).await;
        partition.require(node, offsets.end >= end, COMPLETE, || {
            format!("it has {offsets:?}, and the end is {end}")
        });
        partition.report(node, partition.model.borrow().check_length());

        // A replica can get older records back if it is replaced, copies cold files, or has yet to list its objects.
        let first_replicas = &self.first_placement.borrow()[partition.index].replicas;
        let is_original = first_replicas.iter().any(|replica| replica.incarnation == incarnation);
        if is_original && self.features.storage == Storage::Segments {
            check_start_reports(partition, node);
        }
    }

    pub(super) async fn check_backup(&self, partition: &Partition, restored: &Restored) {
        let node = restored.node;
        let offsets = self.read_replica(partition, node).await;
        let acknowledgements = partition.acknowledgements.borrow();
        let due = acknowledgements.iter().filter(|it| it.received_at < restored.began);
        let end = due.map(|it| it.end).max().unwrap_or(0);
        let start = partition.deleted_by(restored.began);
        let detail = || format!("the backup has {offsets:?} instead of {start}..{end}");
        partition.require(node, offsets.end >= end, BACKED_UP, detail);
        partition.require(node, offsets.start >= start, STAYS_DELETED, detail);
    }

    /// Waits until a replica has applied all deletions, and the retention limit.
    async fn wait_for_removal(&self, partition: &Partition, node: usize) {
        // Cold files and objects can exceed the size of a segment.
        let is_limit_exact = self.features.storage == Storage::Segments && !self.has_backups();
        let clock_ms = now_ms();
        let attempt = async || {
            let mut client = connect(node, client_options()).await?;
            let start =
                client.offset_of(&target(partition), Position::Start, Consistency::Committed).await;
            let start = start.map_err(|error| format!("n{node}: {error}"))?.0 as i64;
            let exceeds_limit =
                is_limit_exact && partition.model.borrow().is_retention_due(start, clock_ms);
            if exceeds_limit || start < partition.deleted_by(elapsed()) {
                return Err(format!("n{node} starts at {start}"));
            }
            Ok(())
        };
        self.cluster.retry(&format!("old records of {partition} are removed"), attempt).await;
    }

    /// Checks every record of a replica, and returns their offsets.
    async fn read_replica(&self, partition: &Partition, node: usize) -> Range<i64> {
        let target = target(partition);
        let failed = |error: ClientError| format!("n{node}: {error}");
        let attempt = async || {
            let mut client = connect(node, client_options()).await?;
            let consistency = Consistency::Linearizable;
            let Offset(start) =
                client.offset_of(&target, Position::Start, consistency).await.map_err(failed)?;
            let position = Position::Offset(Offset(start));
            let options = FetchOptions { position, consistency, ..read::from_start() };
            let mut chunks = client.fetch(&target, options).await.map_err(failed)?;
            let mut offsets = start as i64..start as i64;
            while let Some(chunk) = chunks.next().await.map_err(failed)? {
                offsets.end = partition.observe_batches(node, offsets.end, &chunk.batches);
            }
            Ok(offsets)
        };
        let offsets = self.cluster.retry(&format!("{partition} is read"), attempt).await;
        self.observe_start(partition, node, offsets.start);
        partition.observe_end(offsets.end);
        offsets
    }
}

fn check_start_reports(partition: &Partition, node: usize) {
    let reports = partition.start_reports.borrow();
    let own = || reports.iter().filter(|report| report.node == node);
    for earlier in own().filter(|report| report.is_by_retention) {
        let lower =
            own().find(|later| later.sent_at > earlier.received_at && later.start < earlier.start);
        partition.require(node, lower.is_none(), START_KEPT, || {
            format!("{lower:?} follows {earlier:?}")
        });
    }
}

fn target(partition: &Partition) -> Target {
    Target { topic: partition.topic.into(), partition: partition.index as u32 }
}
