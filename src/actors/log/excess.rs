//! Describes how far a replica exceeds its size limit, and how its open segment contributes to that.

use super::plan::LogPlan;
use duramen_log::is_surplus_segment;

/// A replica that is larger than `retention_bytes` or `local_retention_bytes` allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OversizedReplicaReport {
    /// The total size of the replica's segments and cold files.
    pub size_bytes: u64,
    /// The lower of `retention_bytes` and `local_retention_bytes`.
    pub limit_bytes: u64,
    /// Whether the lower limit is `local_retention_bytes`.
    pub is_local_limit: bool,
    pub open_bytes: u64,
    /// The size at which the open segment is closed.
    pub open_bytes_max: u64,
    /// Whether the open segment is closed before it is full, so that it can be uploaded to the object store.
    pub closes_for_store: bool,
    /// Whether new segments are closed at a fraction of `retention_bytes`.
    pub rolls_early: bool,
    /// The size of the oldest cold file. It is set only if retention keeps that file because the replica would be
    /// smaller than its size limit without it.
    pub kept_file_bytes: Option<u64>,
    /// The size of the oldest segment, if retention keeps it for the same reason.
    pub kept_segment_bytes: Option<u64>,
}

impl LogPlan {
    /// Returns how far the replica exceeds its size limit, or `None` if it is within the limit or is not recovered yet.
    pub fn excess(&self) -> Option<OversizedReplicaReport> {
        let config = self.config();
        let limit_bytes = config.options.retention_bytes_max?;
        let log = self.published.view()?;
        let cold = self.published.history().view();
        let size_bytes = log.size_bytes() + cold.map_or(0, |cold| cold.size_bytes());
        let (open_bytes, open_bytes_max) = log.open_segment(config.options.segment_bytes_max);
        let total = config.tier.as_ref().map_or(Some(limit_bytes), |it| it.retention.bytes_max);
        let total_bytes = total.unwrap_or(u64::MAX);
        (size_bytes > limit_bytes).then_some(OversizedReplicaReport {
            size_bytes,
            limit_bytes,
            is_local_limit: limit_bytes < total_bytes,
            open_bytes,
            open_bytes_max,
            // A segment larger than `retention_bytes` is not closed early for upload, because retention would then
            // delete all of its records from the object store at once.
            closes_for_store: limit_bytes < open_bytes && open_bytes <= total_bytes,
            rolls_early: config.early_roll_bytes.is_some(),
            kept_file_bytes: self.kept_file_bytes(limit_bytes),
            kept_segment_bytes: log.oldest_closed_bytes().filter(|bytes| {
                config.tier.is_none() && !is_surplus_segment(*bytes, size_bytes, limit_bytes)
            }),
        })
    }

    fn kept_file_bytes(&self, limit_bytes: u64) -> Option<u64> {
        if self.published.tier().is_some() {
            return None;
        }
        let local = self.published.local()?;
        let oldest = local.cold.list().files.first()?;
        let rest = local.cold.size_bytes() - oldest.bytes + local.bytes_after_cold();
        (rest < limit_bytes).then_some(oldest.bytes)
    }
}
