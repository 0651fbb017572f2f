//! The code that all reads share: the committed range, the blocking pool, and errors for readers.

use super::{PartitionHandle, RETRY_AFTER};
use crate::partition::published::Phase;
use crate::raft::ReaderArrived;
use duramen_api::partition::{PartitionApi, ReadError};
use duramen_log::{LogError, LogView};
use duramen_model::{Offset, with_causes};
use std::sync::Arc;
use std::time::Duration;

/// How long a leader with damaged data returns a retriable error to readers, so that another replica can take over.
/// Most clients would treat the corruption error itself as fatal.
const DAMAGE_RETRY_PERIOD: Duration = Duration::from_secs(20);
/// If no read has hit damaged data for this long, the next such read starts a new `DAMAGE_RETRY_PERIOD` period, during
/// which readers are told to retry.
const DAMAGE_SERIES_GAP: Duration = Duration::from_secs(3600);
/// How long a read may still take on a follower whose disk has stalled. The stall may affect only writes.
const STALLED_READ_WAIT: Duration = Duration::from_secs(1);
/// How long the first read from a follower waits for a commit notice that the leader has deferred.
const COMMIT_NOTICE_WAIT_MAX: Duration = Duration::from_millis(50);

impl PartitionHandle {
    /// Makes sure that this replica, if it is a follower, learns of commits without delay.
    pub(super) fn note_reader(&self) {
        let published = &self.inner.published;
        if published.commit_demand.note_reader() && published.is_follower() {
            // If the message is refused, the leader's notice follows within two heartbeat intervals.
            let _ = self.inner.raft.tell(ReaderArrived);
        }
    }

    /// Implements [`PartitionApi::until_deferred_commits_arrive`].
    pub(super) async fn wait_for_commit_notice(&self) {
        self.note_reader();
        let published = &self.inner.published;
        if published.commit_demand.may_be_behind() && published.is_follower() {
            let end = self.written_end();
            let mut high_watermark = published.watch();
            let arrived = high_watermark.wait_for(|high_watermark| *high_watermark >= end);
            let _ = tokio::time::timeout(COMMIT_NOTICE_WAIT_MAX, arrived).await;
            published.commit_demand.mark_current();
        }
    }

    /// Returns the readers' view of the log. Fails until the log is open and the replica knows how much is committed.
    pub(crate) fn view(&self) -> Result<Arc<LogView>, ReadError> {
        let published = &self.inner.published;
        let view = if published.is_bounded() { published.view() } else { None };
        view.ok_or_else(|| {
            let message = match &*self.inner.published.phase() {
                Phase::Down { reason } | Phase::Unopened { reason } => {
                    format!("the partition cannot be read: {reason}")
                }
                _ => "the partition is being recovered".into(),
            };
            ReadError::unavailable(message, RETRY_AFTER)
        })
    }

    /// The first offset that can be read.
    pub(super) fn start_in(&self, view: &LogView) -> Offset {
        let published = &self.inner.published;
        let start = match published.tier() {
            // Until the object store has been listed, this start offset may be too low. A read below the real start
            // offset then fails, but not with "out of range".
            Some(tier) => tier.start().unwrap_or_default().min(published.high_watermark()),
            None => self.local_start(view),
        };
        if self.shows_deleted {
            return start;
        }
        // Cap the deletion offset at the high watermark, because a lagging replica may not have reached it yet.
        start.max(published.deleted_before().min(published.high_watermark()))
    }

    pub(super) fn check_range(
        &self,
        view: &LogView,
        offset: Offset,
        end: Offset,
    ) -> Result<(), ReadError> {
        let was_installing = self.inner.published.history().is_installing();
        let start = self.start_in(view);
        if offset < start && (was_installing || self.inner.published.history().is_installing()) {
            return Err(super::stored::log_reset_error());
        }
        if offset < start || offset > end {
            return Err(ReadError::OutOfRange { offset, start, end });
        }
        Ok(())
    }

    /// Runs a read on the blocking pool, because it may wait for the disk. Stops waiting for a stalled disk once
    /// another replica leads, so that the client can read there.
    pub(super) async fn read_blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, LogError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let finished = async {
            // The thread holds the permit, so that retries of an abandoned read cannot use up the pool.
            let permit = Arc::clone(&self.inner.cold_reads).acquire_owned().await;
            let read_with_permit = move || {
                let _permit = permit;
                read()
            };
            tokio::task::spawn_blocking(read_with_permit).await
        };
        let joined = tokio::select! {
            biased;
            joined = finished => joined,
            error = Box::pin(self.until_reads_are_abandoned()) => return Err(error),
        };
        match joined {
            Ok(outcome) => outcome.map_err(|error| self.to_read_error(error)),
            Err(error) => Err(ReadError::Io { message: format!("the read was aborted: {error}") }),
        }
    }

    /// Waits until this replica has followed with a stalled disk for `STALLED_READ_WAIT`. Returns the readers' error.
    async fn until_reads_are_abandoned(&self) -> ReadError {
        let published = &self.inner.published;
        let mut changes = published.watch();
        loop {
            while !published.readers().is_left_behind() {
                // This cannot fail, because `published` owns the sender.
                let _ = changes.changed().await;
            }
            tokio::time::sleep(STALLED_READ_WAIT).await;
            if published.readers().is_left_behind() {
                let message = "this node's disk has stalled: read from another node".into();
                return ReadError::unavailable(message, RETRY_AFTER);
            }
        }
    }

    /// Returns whether a reader that found corrupt data should retry, because this replica may soon hand its leadership
    /// to another replica.
    fn expects_hand_over(&self) -> bool {
        let published = &self.inner.published;
        if published.leads().is_none() || published.leads_alone() {
            return false;
        }
        let now = self.inner.clock.monotonic();
        let mut met = self.inner.damage_seen_at.lock();
        let series = met.filter(|(_, last)| now.saturating_sub(*last) < DAMAGE_SERIES_GAP);
        let first = series.map_or(now, |(first, _)| first);
        *met = Some((first, now));
        now.saturating_sub(first) < DAMAGE_RETRY_PERIOD
    }

    pub(super) fn to_read_error(&self, error: LogError) -> ReadError {
        self.inner.published.damage().note(&error);
        let message = with_causes(&error);
        match error {
            LogError::OffsetOutOfRange { offset, start, .. } => {
                ReadError::OutOfRange { offset, start, end: self.high_watermark() }
            }
            LogError::Corrupt { .. } if self.expects_hand_over() => ReadError::unavailable(
                format!("{message}; an intact replica takes over, if there is one"),
                RETRY_AFTER,
            ),
            LogError::Corrupt { .. } | LogError::Undecodable { .. } => {
                ReadError::Corrupt { message }
            }
            _ if error.is_stale_read() || error.is_out_of_files() => {
                ReadError::unavailable(message, RETRY_AFTER)
            }
            _ => ReadError::Io { message },
        }
    }
}
