//! Surveys the files of a stopped survivor, and rebuilds them as the first replica of a new Raft group.
//!
//! ```text
//! objects, if tiered │ the survivor's records as cold files │ unused offsets │ marker │ the new log
//! ```
//!
//! The survivor's files are never changed, so an interrupted rebuild starts over.

#[cfg(test)]
mod tests;

use super::services::ServiceInputs;
use super::{FrozenPartition, RecoveryDeps};
use crate::restore::{
    CopyCallback, FILE_BYTES, RestoreError, RestoredReplicaBuilder, SurvivingReplicaLog,
    first_new_offset, unless_damaged,
};
use duramen_history::objects::{self as tiering, PartitionObjectListing};
use duramen_hooks::coverage_point;
use duramen_log::LogError;
use duramen_log::disk::{Disk, RealDisk};
use duramen_log::journal::{JournalFiles, LogKey};
use duramen_metadata::cluster::recovery::OFFSET_MARGIN;
use duramen_metadata::cluster::recovery::Survey;
use duramen_model::{GroupId, Offset, ReplicaId, Timestamp, with_causes};
use duramen_runtime::replicas::uploads::read_hard_state;
use duramen_runtime::tree::task::blocking;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The maximum length of a description of damage, which the controller stores.
const DAMAGE_CHARS_MAX: usize = 300;
/// The timeout for listing a partition's objects.
const LISTING_TIMEOUT: Duration = Duration::from_secs(300);

/// Reads all records of a stopped replica, so that damage is known before a survivor is chosen. Fails only if a retry
/// may succeed. Blocks on disk I/O.
pub(super) fn survey(
    directory: &Path,
    group: GroupId,
    replica: ReplicaId,
    deleted_before: Offset,
) -> Result<Survey, String> {
    // The new term leaves a wide margin, so an unreadable vote file need not stop the recovery.
    let vote = read_hard_state(&RealDisk, directory).ok().flatten();
    let mut survey =
        Survey { term: vote.map(|it| it.term).unwrap_or_default(), ..Survey::default() };
    let mut read_log = || {
        let log = open_log(directory, group, replica, deleted_before)?;
        survey.term = survey.term.max(log.last_term);
        survey.last_term = log.last_term;
        survey.last_index = log.last_index;
        survey.end = log.offsets.end;
        log.verify()
    };
    // A report of damage is final, so one failed read is not enough.
    let read = read_log().or_else(|_: LogError| read_log());
    if let Err(error) = &read {
        survey.damage = Some(with_causes(error).chars().take(DAMAGE_CHARS_MAX).collect());
    }
    unless_damaged(read).map_err(|error| with_causes(&error))?;
    Ok(survey)
}

/// Opens the log of the chosen survivor. Returns `None` if there is none, or nothing can be salvaged. Blocks on disk I/O.
pub(super) fn open_source(
    frozen: &FrozenPartition,
) -> Result<Option<SurvivingReplicaLog>, LogError> {
    let Some((replica, directory)) = &frozen.source else { return Ok(None) };
    let opened = open_log(directory, frozen.group, *replica, frozen.deleted_before);
    if !frozen.salvages {
        return opened.map(Some);
    }
    let Some(mut log) = unless_damaged(opened)? else { return Ok(None) };
    log.skips_damage = true;
    Ok(Some(log))
}

/// Writes and syncs a replica in the empty directory `target`. Returns the offsets that it leaves unused.
pub(super) async fn rebuild(
    deps: &RecoveryDeps,
    frozen: &FrozenPartition,
    service_inputs: &ServiceInputs,
    target: &Path,
) -> Result<Range<Offset>, String> {
    let objects = list_objects(deps, frozen).await?;
    let context = &deps.context;
    let rebuild = ReplicaRebuild {
        disk: Arc::clone(&context.disk),
        frozen: frozen.clone(),
        service_inputs: service_inputs.clone(),
        objects,
        now: context.clock.wall(),
    };
    let _memory = context.memory.maintenance.charge(FILE_BYTES as usize);
    let space = Arc::clone(&context.space);
    let reserve_bytes = context.settings.log.reserve_free_bytes.bytes();
    let caller = Arc::new(());
    let waiting_caller = Arc::downgrade(&caller);
    let on_copy = move |bytes: u64| {
        if waiting_caller.strong_count() == 0 {
            return Err(LogError::Poisoned { cause: "the recovery task has stopped".into() });
        }
        // Leave room for the buffered file, so that healthy partitions can keep appending.
        space.claim_above(bytes, reserve_bytes.saturating_add(FILE_BYTES)).map(drop)
    };
    let target = target.to_owned();
    blocking(move || rebuild.write(&target, &on_copy).map_err(|error| with_causes(&error))).await
}

/// Opens a log that was set aside. The journal's entries have been replayed into it by then.
fn open_log(
    directory: &Path,
    group: GroupId,
    replica: ReplicaId,
    deleted_before: Offset,
) -> Result<SurvivingReplicaLog, LogError> {
    let key = LogKey::new(group, replica);
    SurvivingReplicaLog::open(directory, &JournalFiles::default(), key, deleted_before)
}

/// Lists the partition's objects, or returns `None` if its topic is not tiered.
async fn list_objects(
    deps: &RecoveryDeps,
    FrozenPartition { catalogue, topic, group, .. }: &FrozenPartition,
) -> Result<Option<PartitionObjectListing>, String> {
    if !catalogue.topics.get(topic).is_some_and(|topic| topic.settings.is_tiered()) {
        return Ok(None);
    }
    let Some(store) = &deps.store else {
        return Err(format!("{topic} is tiered: set store.url on this node, and restart it"));
    };
    let listing = Box::pin(async {
        tiering::check_marker(store, catalogue, "store.url").await?;
        tiering::list_twice(store, &catalogue.cluster_id, *group).await
    });
    match tokio::time::timeout(LISTING_TIMEOUT, listing).await {
        Ok(listed) => listed.map(Some).map_err(|error| with_causes(&error)),
        Err(_) => Err(format!("the store did not respond within {} s", LISTING_TIMEOUT.as_secs())),
    }
}

/// The inputs of the blocking part of [`rebuild`].
struct ReplicaRebuild {
    disk: Arc<dyn Disk>,
    frozen: FrozenPartition,
    service_inputs: ServiceInputs,
    objects: Option<PartitionObjectListing>,
    now: Timestamp,
}

impl ReplicaRebuild {
    fn write(
        &self,
        target: &Path,
        on_copy: CopyCallback<'_>,
    ) -> Result<Range<Offset>, RestoreError> {
        let Self { frozen, service_inputs, .. } = self;
        let replica = RestoredReplicaBuilder::without_id(
            Arc::clone(&self.disk),
            target.to_owned(),
            frozen.group,
            &frozen.topic,
            frozen.deleted_before,
        )?;
        let source = open_source(frozen).map_err(|error| replica.unreadable(error))?;
        let mut known_end = frozen.known_end;
        if let Some(objects) = &self.objects {
            let surviving = source.as_ref().map_or(replica.offsets(), |log| log.offsets.clone());
            replica.expect_tiered_records(self.tiering_floor(surviving.start))?;
            let start = local_start(objects, surviving);
            replica.extend_offsets(start..start);
            known_end = known_end.max(objects.end());
        }
        if let Some(mut log) = source {
            log.skip_before(replica.offsets().start);
            log.committed_producers.clone_from(&service_inputs.committed_producers);
            replica.copy_records(&log, on_copy)?;
        }
        coverage_point!("recovery.records-copied");
        let end = replica.offsets().end;
        let next = first_new_offset(end.max(known_end), service_inputs.known_end, OFFSET_MARGIN);
        replica.skip_to(next, frozen.term, self.now)?;
        replica.finish(frozen.term, &service_inputs.records)?;
        Ok(end..next)
    }

    /// Returns the offset from which the store must have the partition's records.
    fn tiering_floor(&self, surviving_start: Offset) -> Offset {
        let Some((_, directory)) = &self.frozen.source else { return Offset(0) };
        match tiering::read_floor(&*self.disk, directory) {
            Ok(Some(floor)) => floor,
            // The topic became tiered after the survivor had stopped.
            Ok(None) => surviving_start,
            Err(_) => Offset(0),
        }
    }
}

/// Returns the offset from which a tiered partition's records are taken from the survivor, whose log has `surviving`.
///
/// The store takes precedence, because it holds only committed records. The survivor may lack them, may not know the
/// outcome of their transactions, or may have a deposed leader's entries at the same offsets.
fn local_start(objects: &PartitionObjectListing, surviving: Range<Offset>) -> Offset {
    if objects.conflict().is_some() {
        return surviving.start;
    }
    let uploaded = objects.contiguous_end(surviving.start.max(objects.start()));
    if uploaded < surviving.end { uploaded } else { uploaded.max(objects.end()) }
}
