//! `DescribeLogDirs`: the sizes of the replicas on this node.

use duramen_frontends::kafka::admin::{KafkaSession, OK};
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse, TopicName};
use std::collections::BTreeSet;

/// The first version of `DescribeLogDirs` with an error code. In earlier versions, clients treat a response without
/// directories as a denial.
const ERROR_SINCE: i16 = 3;
/// The first version of `DescribeLogDirs` that reports the size of the disk.
const DISK_SINCE: i16 = 4;

/// Returns the total size of a directory's file system and the space available to this process, in bytes. Returns
/// `None` if the file system reports no size.
async fn disk_bytes(directory: String) -> Option<(i64, i64)> {
    let statvfs_task = tokio::task::spawn_blocking(move || rustix::fs::statvfs(directory));
    let status = statvfs_task.await.ok()?.ok().filter(|status| status.f_blocks > 0)?;
    let bytes = |blocks: u64| i64::try_from(blocks.saturating_mul(status.f_frsize)).ok();
    bytes(status.f_blocks).zip(bytes(status.f_bavail))
}

/// Describes the node's single data directory, with all replicas or only those that the client names.
pub async fn describe_log_dirs(
    session: &mut KafkaSession,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    if let Err((code, _)) = session.may_describe_cluster() {
        let code = if session.version >= ERROR_SINCE { code.code() } else { OK };
        return DescribeLogDirsResponse::default().with_error_code(code);
    }
    let mut wanted = BTreeSet::new();
    for named in request.topics.iter().flatten() {
        wanted.extend(named.partitions.iter().map(|partition| (&**named.topic, *partition)));
    }
    let catalogue = session.app.control.catalogue();
    let topics = catalogue.topics.keys().filter_map(|name| {
        let here = session.app.topics.local_partitions(name.as_str()).ok()?.into_iter();
        let here = here.filter(|(partition, _)| {
            request.topics.is_none() || wanted.contains(&(name.as_str(), *partition as i32))
        });
        let partitions = here.map(|(partition, status)| {
            DescribeLogDirsPartition::default()
                .with_partition_index(partition as i32)
                .with_partition_size(status.size_bytes as i64)
        });
        let topic = DescribeLogDirsTopic::default().with_partitions(partitions.collect());
        (!topic.partitions.is_empty()).then(|| topic.with_name(TopicName(name.to_string().into())))
    });
    let path = &session.app.limits.data_dir;
    let mut directory = DescribeLogDirsResult::default()
        .with_log_dir(path.clone().into())
        .with_topics(topics.collect());
    if session.version >= DISK_SINCE
        && let Some((total_bytes, usable_bytes)) = disk_bytes(path.clone()).await
    {
        directory.total_bytes = total_bytes;
        directory.usable_bytes = usable_bytes;
    }
    DescribeLogDirsResponse::default().with_results(vec![directory])
}
