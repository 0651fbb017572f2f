//! Converts a consumer group's lag and diagnoses to protobuf messages.

use duramen_api::groups::DescribedGroup;
use duramen_api::lag::{self, GroupDiagnosis, GroupPartitionProgress, LagHistoryApi};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::Timestamp;
use std::time::Duration;

/// A consumer group's lag and diagnoses, as reported by `DescribeGroup` and `ListGroups`.
#[derive(Debug, Default)]
pub struct GroupLagReport {
    pub lag: Option<u64>,
    pub unread: Option<u64>,
    pub oldest_unread_ms: Option<u64>,
    pub findings: Vec<pb::GroupFinding>,
}

impl GroupLagReport {
    /// Computes a consumer group's lag and diagnoses. `partitions` holds the current progress in those partitions that
    /// the client may see, with closed gaps.
    pub fn of(
        name: &str,
        group: &DescribedGroup,
        partitions: &[GroupPartitionProgress],
        histories: &dyn LagHistoryApi,
    ) -> Self {
        let mut history = histories.history(name);
        let (now, wall) = histories.now();
        history.observe(group, partitions, now);
        let findings = lag::diagnose_group(group, partitions, &history, now, wall);
        let unread = lag::total(partitions.iter().map(GroupPartitionProgress::unread));
        Self {
            lag: lag::total_lag(partitions),
            unread,
            oldest_unread_ms: unread.and(lag::oldest(partitions, wall)).map(millis),
            findings: findings.into_iter().map(diagnosis_to_pb).collect(),
        }
    }
}

/// Takes the offsets from `progress`, and the counts from `gapless`, its copy with [closed gaps](lag::gaps).
pub fn partition(
    progress: &GroupPartitionProgress,
    gapless: &GroupPartitionProgress,
    wall: Timestamp,
) -> pb::GroupPartition {
    pb::GroupPartition {
        topic: progress.topic_partition.topic.to_string(),
        partition: progress.topic_partition.partition,
        position: progress.committed_offset,
        end: progress.extent.map(|extent| extent.end.0),
        lag: gapless.lag(),
        member: progress.member.clone().unwrap_or_default(),
        unread: gapless.unread(),
        oldest_unread_ms: progress.age(wall).map(millis),
        deliveries: None,
    }
}

pub fn diagnosis_to_pb(finding: GroupDiagnosis) -> pb::GroupFinding {
    let GroupDiagnosis { kind, severity, sentence, since, advice, member, partitions } = finding;
    let kind = kind.name().into();
    let severity = severity.name().into();
    let since_ms = since.map(millis);
    pb::GroupFinding { kind, severity, sentence, since_ms, advice, member, partitions }
}

pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
