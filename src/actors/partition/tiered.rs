//! The state of a tiered replica that is shared with its readers and with the tiering actor.

use super::published::Published;
use arc_swap::ArcSwap;
use duramen_api::partition::ReadError;
use duramen_api::tiering::TieringStatus;
use duramen_history::objects::{TieredObject, TieredRetentionLimits};
use duramen_history::{Event, LocalLogOffsetsAndSize};
use duramen_metadata::cluster::TopicSettings;
use duramen_model::{DetailedReason, GroupId, Offset, TopicName};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The target size of an uploaded object, unless the topic's segments are smaller. The last batch may exceed it. The
/// size is limited because an upload holds the whole object in memory.
const OBJECT_BYTES_MAX: u64 = 32 << 20;
/// The retry delay that is suggested to a reader when records in the object store are temporarily unavailable.
const RETRY_AFTER: Duration = Duration::from_millis(500);
const UNKNOWN: u64 = u64::MAX;

/// A replica's tiering configuration, for one version of its topic's settings.
#[derive(Debug)]
pub struct ReplicaTieringDeps {
    pub group: GroupId,
    pub topic: TopicName,
    pub partition: u32,
    /// The topic's settings. The controller must confirm that they are current before any object is deleted.
    pub settings: TopicSettings,
    pub retention: TieredRetentionLimits,
    pub segment_bytes_max: u64,
}

impl ReplicaTieringDeps {
    pub(crate) fn object_bytes_max(&self) -> u64 {
        self.segment_bytes_max.min(OBJECT_BYTES_MAX)
    }
}

#[derive(Debug)]
pub struct TieredReplica {
    pub group: GroupId,
    /// The partition's name, as `TOPIC/N`.
    pub name: String,
    /// The version of the configuration that the log actor has adopted.
    pub config: ArcSwap<ReplicaTieringDeps>,
    pub(crate) uploaded_bytes: AtomicU64,
    pub(crate) downloaded_bytes: AtomicU64,
    /// The start offset, copied from the published state because every read needs it.
    start: AtomicU64,
}

impl TieredReplica {
    pub fn new(config: &Arc<ReplicaTieringDeps>) -> Self {
        Self {
            group: config.group,
            name: format!("{}/{}", config.topic, config.partition),
            config: ArcSwap::new(Arc::clone(config)),
            uploaded_bytes: AtomicU64::new(0),
            downloaded_bytes: AtomicU64::new(0),
            start: AtomicU64::new(UNKNOWN),
        }
    }

    /// Returns the partition's start offset, without accounting for records that clients have deleted. Returns `None`
    /// until the partition's objects in the object store have been listed.
    pub fn start(&self) -> Option<Offset> {
        Some(self.start.load(Ordering::Acquire)).filter(|start| *start != UNKNOWN).map(Offset)
    }

    pub fn set_start(&self, start: Offset) {
        self.start.store(start.0, Ordering::Release);
    }

    /// Returns the retriable error for records that are in the object store and cannot be read now.
    pub fn retriable_error(reason: &str) -> ReadError {
        let message = format!("the partition's old records are in the object store, and {reason}");
        let detailed_reason = Some(DetailedReason::InObjectStore);
        ReadError::Unavailable { message, retry_after: RETRY_AFTER, detailed_reason }
    }
}

impl Published {
    /// Returns the replica's tiering status, or `None` if the topic is not tiered.
    pub(crate) fn tiering(&self) -> Option<TieringStatus> {
        let tier = self.tier()?;
        let state = self.history().state();
        let local = self.local();
        let local = local.as_ref();
        let now = tokio::time::Instant::now().into_std();
        let local = local.map(|local| local as &dyn LocalLogOffsetsAndSize);
        let mut status = state.tier()?.status(local, self.deleted_before(), now);
        status.uploaded_bytes = tier.uploaded_bytes.load(Ordering::Relaxed);
        status.downloaded_bytes = tier.downloaded_bytes.load(Ordering::Relaxed);
        Some(status)
    }

    /// Returns the object that holds `offset`, which must be below the local start and not below the partition's start.
    pub(crate) fn object_holding(&self, offset: Offset) -> Result<TieredObject, ReadError> {
        let state = self.history().state();
        if let Some(object) = state.tier().and_then(|tier| tier.object_containing(offset)) {
            return Ok(object);
        }
        self.report_store_event(Event::ObjectUnlisted);
        let lost = state.tier().and_then(|tier| tier.lost_object_message(offset));
        Err(lost.map_or_else(|| self.not_listed(), |message| ReadError::Corrupt { message }))
    }

    /// Returns the error for a read of tiered records whose object is not in the replica's listing of the object store.
    pub(crate) fn not_listed(&self) -> ReadError {
        TieredReplica::retriable_error(
            self.history().state().tier().map_or("", |tier| tier.unlisted_reason()),
        )
    }

    /// Tells the log actor what a reader has found out about an object, such as that it is missing or damaged. Sends
    /// nothing if the event would not change the tiering state.
    pub(crate) fn report_store_event(&self, event: Event) {
        if self.history().state().tier().is_some_and(|tier| tier.would_change_state(&event)) {
            self.history().send_event(event);
        }
    }
}
