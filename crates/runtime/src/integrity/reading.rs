//! Checks one file of a replica for corruption, reading it at a limited rate, and records the result.

use super::record::FileDamageRecord;
use super::{IntegrityChecker, ReplicaToCheckForDamage};
use crate::tree::task::{self, blocking};
use duramen_actors::log::Work;
use duramen_api::partition::PartitionState;
use duramen_log::scrub::{
    FileCheckOutcome, FileCheckStepOutcome, FileIntegrityCheck, FileToScrub, ReplicaFileSet,
};
use duramen_ops::settings::ByteSize;
use futures_util::future::LocalBoxFuture;
use slog::{error, info, warn};
use std::sync::Arc;
use std::time::Duration;

/// The minimum number of bytes charged to the rate limit for one read. This bounds the reads per second of small files.
const STEP_BYTES_MIN: u64 = 32 << 10;
/// The maximum number of attempts to check a file that the log keeps replacing.
const ATTEMPTS_MAX: u32 = 3;
/// How an integrity check waits for a replica to finish recovery: the pause between two polls of the replica's state,
/// and the number of polls after which the check gives up.
const RECOVERY_POLLING: (Duration, u32) = (Duration::from_millis(200), 3000);

impl IntegrityChecker {
    /// Waits until a replica is not recovering, and returns its files. Returns `None` if there is nothing to read,
    /// because the replica has left the node or failed to start. A failed start is reported separately.
    pub(super) async fn files_of(
        &self,
        target: &ReplicaToCheckForDamage,
    ) -> Result<Option<ReplicaFileSet>, String> {
        let (pause, polls) = RECOVERY_POLLING;
        for _ in 0..polls {
            let Some(target) = self.current(target) else { return Ok(None) };
            if has_stable_files(&target) {
                return Ok(target.files());
            }
            // Do not wait, because the reset may stay unfinished until an operator releases the replica.
            if target.state().0 == PartitionState::Quarantined && is_resetting(&target) {
                return Err("it was quarantined while its log was being reset".into());
            }
            tokio::time::sleep(pause).await;
        }
        Err("its log is not open".into())
    }

    /// Checks a file for damage, unless the replica has removed it. `count` is called with the size of each read. An
    /// error means that the check was inconclusive, not that the file is damaged.
    pub(super) fn check_file<'a>(
        &'a self,
        target: &'a ReplicaToCheckForDamage,
        file: &'a FileToScrub,
        rate: ByteSize,
        count: &'a dyn Fn(u64),
    ) -> LocalBoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let step = task::TracedTaskStep::begin("CheckFile", || {
                format!("CheckFile({}, {})", target.name(), file.name)
            });
            let started = target.local.as_ref().and_then(|local| local.started());
            let _running = started.map(|started| started.plan.begin_background_work(Work::Check));
            let checked = self.check_with_retries(target, file, rate, count).await;
            step.end(checked.is_ok());
            checked
        })
    }

    async fn check_with_retries(
        &self,
        target: &ReplicaToCheckForDamage,
        file: &FileToScrub,
        rate: ByteSize,
        count: &dyn Fn(u64),
    ) -> Result<(), String> {
        for _ in 0..ATTEMPTS_MAX {
            let Some(files) = self.files_of(target).await? else { return Ok(()) };
            let Some(check) = files.check(&file.name) else { return Ok(()) };
            let (verdict, check) = self.read(check, rate, count).await;
            // Discard the result and try again if the log was recovered or reset during the check, because the files
            // may have changed.
            let now = self.current(target).filter(has_stable_files);
            let is_same = |now: &ReplicaToCheckForDamage| {
                now.files().is_some_and(|it| Arc::ptr_eq(&it.log, &files.log))
            };
            let Some(now) = now.filter(is_same) else { continue };
            let found = match verdict {
                FileCheckOutcome::Replaced => continue,
                FileCheckOutcome::Damaged { .. } if !check.is_current() => continue,
                FileCheckOutcome::Unknown(why) => return Err(why),
                FileCheckOutcome::Intact if check.has_rebuilt_times() => {
                    info!(self.logger, "a time index was incomplete, as after a power cut, and \
                            is written again"; "partition" => now.name(), "file" => &file.name);
                    now.checkpoint();
                    None
                }
                FileCheckOutcome::Intact => None,
                FileCheckOutcome::IndexDamaged => {
                    warn!(self.logger, "an index was damaged, and is written again";
                            "partition" => now.name(), "file" => &file.name);
                    now.checkpoint();
                    None
                }
                FileCheckOutcome::Damaged { offset, reason } => {
                    let name = file.name.clone();
                    let end = file.offsets.end.max(offset);
                    Some(FileDamageRecord { replica: now.key, name, offset, end, reason })
                }
            };
            self.record_file_result(&now, &file.name, found).await;
            return Ok(());
        }
        Err(format!("{} kept changing while it was read", file.name))
    }

    async fn read(
        &self,
        mut check: FileIntegrityCheck,
        rate: ByteSize,
        count: &dyn Fn(u64),
    ) -> (FileCheckOutcome, FileIntegrityCheck) {
        loop {
            let started_at = self.clock.monotonic();
            let step;
            (step, check) = blocking(move || (check.step(), check)).await;
            let bytes = match step {
                FileCheckStepOutcome::Read(bytes) => bytes,
                FileCheckStepOutcome::Ended(verdict) => return (verdict, check),
            };
            self.read_bytes.add(bytes);
            count(bytes);
            let due =
                Duration::from_secs_f64(bytes.max(STEP_BYTES_MIN) as f64 / rate.bytes() as f64);
            let took = self.clock.monotonic().saturating_sub(started_at);
            tokio::time::sleep(due.saturating_sub(took)).await;
        }
    }

    /// Records the damage found in a file, or clears its earlier damage record if `found` is `None`.
    async fn record_file_result(
        &self,
        target: &ReplicaToCheckForDamage,
        file: &str,
        found: Option<FileDamageRecord>,
    ) {
        if !self.persisted_state.lock().set(target.key, file, found.clone()) {
            return;
        }
        match found {
            Some(FileDamageRecord { offset, reason, .. }) => {
                error!(self.logger, "a file is damaged"; "partition" => target.name(), "file" => file,
                    "offset" => offset.0, "reason" => reason);
            }
            None => {
                info!(self.logger, "a damaged file is intact again"; "partition" => target.name(),
                    "file" => file);
            }
        }
        self.save().await;
    }
}

/// Returns whether the replica's files are stable, meaning that no recovery or reset is changing them.
fn has_stable_files(target: &ReplicaToCheckForDamage) -> bool {
    matches!(target.state().0, PartitionState::Serving | PartitionState::Quarantined)
        && !is_resetting(target)
}

/// Returns whether a reset of the log to a snapshot is unfinished. Such a log may list files that it has deleted.
fn is_resetting(target: &ReplicaToCheckForDamage) -> bool {
    target.handle.as_ref().is_some_and(|handle| handle.published().history().is_installing())
}
