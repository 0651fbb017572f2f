//! Estimates the progress of a partition's copies from the sizes and rates that the nodes report.

use super::ClusterSnapshot;
use crate::cluster::catalogue::{Placement, ReplicaState};
use duramen_model::{GroupId, NodeId};
use std::time::Duration;

/// The progress of all copies of one partition together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CopyProgress {
    pub copied_bytes: u64,
    pub total_bytes: u64,
    /// The time that the slowest copy still needs, or `None` if one makes no progress.
    pub remaining: Option<Duration>,
}

impl ClusterSnapshot {
    /// Returns the progress of the copies to `nodes`, or `None` if the partition's size is unknown.
    pub fn copy_progress(
        &self,
        group: GroupId,
        placement: &Placement,
        nodes: &[NodeId],
    ) -> Option<CopyProgress> {
        let size_bytes = self.partition_bytes(group, placement)?;
        let mut progress =
            CopyProgress { remaining: Some(Duration::ZERO), ..CopyProgress::default() };
        for node in nodes {
            let view = self.node(*node);
            let has_started =
                placement.on(*node).is_some_and(|it| it.state == ReplicaState::Joining);
            let status = view.replica_status(group).filter(|_| has_started);
            let copied_bytes = status.and_then(|it| it.bytes).unwrap_or(0).min(size_bytes);
            let rate =
                status.filter(|_| view.is_reachable()).map_or(0, |it| it.copy_bytes_per_second);
            let remaining =
                (rate > 0).then(|| Duration::from_secs((size_bytes - copied_bytes).div_ceil(rate)));
            progress = CopyProgress {
                copied_bytes: progress.copied_bytes.saturating_add(copied_bytes),
                total_bytes: progress.total_bytes.saturating_add(size_bytes),
                remaining: progress.remaining.zip(remaining).map(|(others, own)| others.max(own)),
            };
        }
        Some(progress)
    }
}
