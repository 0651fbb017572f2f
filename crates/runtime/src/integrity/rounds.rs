//! Scans the files of all replicas for damage in the background, once per `check.interval`. A scan that a restart
//! interrupts resumes from its saved position.

use super::record::{IntegrityScanCursor, PersistedIntegrityCheckState};
use super::{IntegrityChecker, ReplicaToCheckForDamage};
use duramen_log::scrub::FileToScrub;
use duramen_model::{Offset, Timestamp};
use slog::{info, warn};
use std::time::Duration;

/// The delay between the node's start and the first background scan, so that the scan does not compete for the disk
/// with recovery and replication.
const START_PAUSE: Duration = Duration::from_secs(60);
/// The minimum interval between saves of the background scan's position. The position is saved only between files.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

impl IntegrityChecker {
    pub(super) async fn run_rounds(&self) {
        let Some(interval) = self.settings.interval else { return };
        let mut least = START_PAUSE.min(interval);
        loop {
            let wait =
                time_until_next_round(&self.persisted_state.lock(), interval, self.clock.wall());
            tokio::time::sleep(wait.max(std::mem::take(&mut least))).await;
            self.run_round().await;
        }
    }

    async fn run_round(&self) {
        let mut cursor = {
            let mut record = self.persisted_state.lock();
            if record.cursor.is_none() {
                record.began_ms = self.clock.wall().0;
            }
            *record.cursor.get_or_insert_default()
        };
        let resumed = cursor;
        let mut saved_at = self.clock.monotonic();
        for target in self.targets().iter().filter(|target| target.key.0 >= resumed.group) {
            let files = self.files_of(target).await.unwrap_or_else(|reason| {
                self.skip(target, &reason, &mut cursor);
                None
            });
            let mut files = files.map(|files| files.list()).unwrap_or_default();
            files.retain(|file| is_ahead(resumed, target.key.0, file));
            for file in files {
                let rate = self.settings.bytes_per_second;
                if let Err(reason) = self.check_file(target, &file, rate, &|_| {}).await {
                    self.skip(target, &reason, &mut cursor);
                }
                cursor.group = target.key.0;
                cursor.offset = file.offsets.end;
                self.persisted_state.lock().cursor = Some(cursor);
                if self.clock.monotonic().saturating_sub(saved_at) >= SAVE_INTERVAL {
                    self.save().await;
                    saved_at = self.clock.monotonic();
                }
            }
        }
        self.end_round(cursor.has_skipped);
        self.save().await;
    }

    fn skip(
        &self,
        target: &ReplicaToCheckForDamage,
        reason: &str,
        cursor: &mut IntegrityScanCursor,
    ) {
        warn!(self.logger, "files were not checked"; "partition" => target.name(), "reason" => reason);
        cursor.has_skipped = true;
    }

    fn end_round(&self, has_skipped: bool) {
        let targets = self.targets();
        let mut record = self.persisted_state.lock();
        // Forget the damage records of replicas and files that no longer exist. Reports already leave them out.
        record.findings.retain(|finding| {
            let at = targets.binary_search_by_key(&finding.replica, |target| target.key);
            at.is_ok_and(|at| {
                targets[at].files().is_none_or(|it| it.check(&finding.name).is_some())
            })
        });
        record.cursor = None;
        if !has_skipped {
            record.finished_ms = self.clock.wall().0;
        }
        let damaged = record.findings.len();
        drop(record);
        info!(self.logger, "a round of checks has ended"; "damaged_files" => damaged);
    }
}

/// Returns the time until the next background scan. The result never exceeds `interval`, even if the wall clock was set
/// back.
fn time_until_next_round(
    record: &PersistedIntegrityCheckState,
    interval: Duration,
    now: Timestamp,
) -> Duration {
    if record.cursor.is_some() || record.began_ms == 0 {
        return Duration::ZERO;
    }
    let since_ms = u64::try_from(now.0.saturating_sub(record.began_ms)).unwrap_or(0);
    interval.saturating_sub(Duration::from_millis(since_ms))
}

/// Returns whether a background scan that was resumed at `cursor` has yet to check this file of `group`.
fn is_ahead(cursor: IntegrityScanCursor, group: u64, file: &FileToScrub) -> bool {
    group > cursor.group || cursor.offset == Offset(0) || file.offsets.end > cursor.offset
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_neither_puts_off_a_round_nor_begins_it_again() {
        let second = Duration::from_secs(1);
        let now = Timestamp(100_000);
        let due = |began_ms, cursor| {
            time_until_next_round(
                &PersistedIntegrityCheckState {
                    began_ms,
                    cursor,
                    ..PersistedIntegrityCheckState::default()
                },
                10 * second,
                now,
            )
            .as_secs()
        };
        let cursor = IntegrityScanCursor { group: 7, offset: Offset(20), has_skipped: false };
        assert_eq!([due(0, None), due(97_000, None), due(50_000, None)], [0, 7, 0]);
        assert_eq!(due(900_000, None), 10, "the clock was set back");
        assert_eq!(due(97_000, Some(cursor)), 0);
        let file =
            |end| FileToScrub { name: String::new(), offsets: Offset(0)..Offset(end), bytes: 1 };
        assert!(!is_ahead(cursor, 7, &file(20)));
        assert!(is_ahead(cursor, 7, &file(21)) && is_ahead(cursor, 8, &file(1)));
    }
}
