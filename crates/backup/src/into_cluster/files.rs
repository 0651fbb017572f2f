//! Transfers the backup files of one partition from the object store to a node, during a restore.

use super::ClusterRestoreRun;
use super::TopicToRestore;
use super::calls::TargetNodeConnection;
use crate::error::interrupted;
use crate::{BackupError, Partition, StoredFile, load};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_hooks::{coverage_point, knob};
use duramen_model::GroupId;
use std::collections::BTreeSet;
use tokio::time::Instant;

/// The size of the chunks in which a file is sent to a node. It is well below the maximum message size.
const PART_BYTES: usize = 1 << 20;

/// Uploads the files that the node lacks, and makes the node start the partition. `topic_id` is the topic's new id.
pub(super) async fn upload_partition(
    run: &ClusterRestoreRun<'_>,
    node: &TargetNodeConnection,
    topic: &TopicToRestore<'_>,
    topic_id: u32,
    partition: &Partition,
) -> Result<(), BackupError> {
    let old = topic.old;
    let gap = topic.gap(partition.partition);
    let earlier = run.old_recoveries.gaps(GroupId::partition_of(old.id, partition.partition));
    let earlier = earlier.into_iter().filter(|it| it.end <= gap.start);
    let deleted = old.partitions[partition.partition as usize].start;
    let request = pb::FillPartitionRequest {
        topic_id,
        partition: partition.partition,
        start: partition.start.max(deleted).0,
        end: gap.end.0,
        gap: gap.end.0 - gap.start.0,
        earlier_gaps: earlier.map(|it| (it.start.0, it.end.0)).collect(),
        // In a tiered topic, mark all offsets before the first restored record as deleted. The nodes would otherwise
        // expect to find them in the object store.
        deleted_before: if old.settings.is_tiered() {
            deleted.max(partition.start).0
        } else {
            deleted.0
        },
        files: partition.files.iter().map(|file| file.name.clone()).collect(),
    };
    let request_fill = async || {
        let response = node.call(async |mut it| it.fill_partition(request.clone()).await).await;
        response.map(|response| BTreeSet::from_iter(response.missing))
    };
    let missing = request_fill().await?;
    for file in &partition.files {
        if missing.contains(&file.name) {
            upload(run, node, topic_id, partition, file).await?;
            run.last_progress_at.set(Instant::now());
        }
        run.progress.advance(file.bytes);
    }
    if !missing.is_empty() && !request_fill().await?.is_empty() {
        return Err(interrupted("a node has lost files that it was sent"));
    }
    run.last_progress_at.set(Instant::now());
    Ok(())
}

async fn upload(
    run: &ClusterRestoreRun<'_>,
    node: &TargetNodeConnection,
    topic_id: u32,
    of: &Partition,
    file: &StoredFile,
) -> Result<(), BackupError> {
    let mut rest = load(run.store, of, file).await?;
    let part_bytes = knob!("restore.part-bytes", PART_BYTES, [1 << 10, 16 << 10]);
    let mut position = 0;
    while !rest.is_empty() {
        let part = rest.split_to(part_bytes.min(rest.len()));
        let partition = of.partition;
        let file = file.name.clone();
        let is_last = rest.is_empty();
        let request = pb::UploadPartRequest { topic_id, partition, file, position, part, is_last };
        position += request.part.len() as u64;
        node.call(async |mut it| it.upload_part(request).await).await?;
        coverage_point!("restore.file-partly-uploaded", !is_last);
    }
    Ok(())
}
