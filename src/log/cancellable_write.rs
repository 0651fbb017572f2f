//! The replacement of a small file on another thread, which the log's writer can cancel.

use super::commit_log::Log;
use super::error::LogError;
use super::health::LogHealth;
use duramen_model::Disposition;
use std::sync::{Arc, Mutex, MutexGuard};

/// Orders a background write before the writer's own changes to the same file. Once [`CancellableWrite::cancel`] has
/// returned, the background write has either finished or will never begin.
#[derive(Debug)]
pub struct CancellableWrite {
    /// Locked for the duration of the write.
    state: Mutex<WriteState>,
    health: Arc<LogHealth>,
}

#[derive(Debug, Default)]
struct WriteState {
    is_cancelled: bool,
    outcome: Option<Result<(), LogError>>,
}

impl CancellableWrite {
    /// Creates a write whose failure poisons `log`.
    pub fn new(log: &Log) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), health: Arc::clone(&log.health) })
    }

    /// Calls `write`, unless it was cancelled or the log is poisoned. A failure of the disk poisons the log at once.
    pub fn run(&self, write: impl FnOnce() -> Result<(), LogError>) {
        let mut state = self.lock();
        if state.is_cancelled || self.health.check().is_err() {
            return;
        }
        if let Err(error) = state.outcome.insert(write())
            && error.disposition() == Disposition::Quarantine
        {
            self.health.poison(error);
        }
    }

    /// Prevents the write from beginning. Blocks while it is in progress.
    pub fn cancel(&self) {
        self.lock().is_cancelled = true;
    }

    /// Like [`CancellableWrite::cancel`], but also takes the outcome. Returns whether the file was written.
    pub fn finish(&self) -> Result<bool, LogError> {
        self.cancel();
        let written = self.lock().outcome.take().transpose()?;
        self.health.check()?;
        Ok(written.is_some())
    }

    /// Returns whether the file has been replaced, or `None` if it may have either content. Does not block.
    pub(super) fn is_written(&self) -> Option<bool> {
        match &self.state.try_lock().ok()?.outcome {
            None => Some(false),
            Some(Ok(())) => Some(true),
            Some(Err(error)) => error.is_disk_full().then_some(false),
        }
    }

    fn lock(&self) -> MutexGuard<'_, WriteState> {
        self.state.lock().unwrap_or_else(|panicked| {
            // The file may have either content.
            self.health.poison(&LogError::Poisoned { cause: "a background write panicked".into() });
            panicked.into_inner()
        })
    }
}
