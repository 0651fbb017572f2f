//! Copies the cold files that a leader's snapshot names. An interrupted copy resumes where it stopped.

use super::{ColdFilePeerClient, HistoryTaskDeps};
use crate::log::Work;
use duramen_history::{ColdFileCopyOutcome, ColdFileCopySource, Event};
use duramen_log::LogError;
use duramen_log::cold::ColdFile;
use duramen_log::compact::CompactionRunProgress;
use slog::info;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

pub(crate) struct ColdFileCopyTask {
    pub(super) session: Arc<HistoryTaskDeps>,
    pub(crate) cancel: Arc<AtomicBool>,
    pub(super) peers: Arc<dyn ColdFilePeerClient>,
    pub(super) source: Arc<ColdFileCopySource>,
}

impl fmt::Debug for ColdFileCopyTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.source.fmt(f)
    }
}

/// The reason why copying cold files from another node stopped early.
enum ColdFileCopyInterruption {
    /// The files are no longer wanted, or the log actor has stopped.
    Cancelled,
    /// The other node failed to send a part of a file, for the given reason.
    FetchFailed(String),
    Failed(LogError),
}

impl ColdFileCopyTask {
    /// Copies the cold files on behalf of the log actor. A panic during the copy crashes that actor.
    pub async fn run(self) {
        let mut task = pin!(self.copy());
        poll_fn(|context| {
            let mut polled = Poll::Ready(());
            self.session.worker.run(|| {
                polled = task.as_mut().poll(context);
                Ok(())
            });
            polled
        })
        .await;
    }

    async fn copy(&self) {
        let _running = self.session.worker.plan.begin_background_work(Work::Copy);
        let outcome = match self.copy_missing().await {
            Ok(()) => ColdFileCopyOutcome::Copied(Arc::clone(&self.source)),
            Err(ColdFileCopyInterruption::Cancelled) => ColdFileCopyOutcome::Cancelled,
            Err(ColdFileCopyInterruption::FetchFailed(why)) => ColdFileCopyOutcome::Unsent(why),
            Err(ColdFileCopyInterruption::Failed(error)) => {
                let name = self.session.node().image.now().node_name(self.source.node);
                let what = format!("the copy of cold files from {name}");
                ColdFileCopyOutcome::Failed(self.session.report_failure(&what, &error))
            }
        };
        self.session.report(Event::CopyEnded(outcome));
    }

    async fn copy_missing(&self) -> Result<(), ColdFileCopyInterruption> {
        let source = &self.source;
        let wanted = Arc::clone(&self.source);
        let missing = self.blocking(move |session| {
            session.store.discard_copies(&wanted.list)?;
            // Also include the wanted files that this replica already has. They are verified, and replaced if damaged.
            let mut files = session.store.missing(&wanted.list)?;
            let own = session.store.view();
            files.extend(own.list().files.iter().filter(|file| wanted.list.files.contains(file)));
            Ok(files)
        });
        let missing = missing.await?;
        let total_bytes = source.list.size_bytes();
        let missing_bytes: u64 = missing.iter().map(|file| file.bytes).sum();
        let mut done_bytes = total_bytes.saturating_sub(missing_bytes);
        for file in missing {
            self.copy_file(file, CompactionRunProgress { done_bytes, total_bytes }).await?;
            done_bytes += file.bytes;
        }
        info!(self.session.worker.plan.logger, "copied the leader's cold files";
            "peer" => %source.node, "from_node" => self.session.node().image.now().node_name(source.node),
            "files" => source.list.files.len(),
            "copied_bytes" => missing_bytes);
        Ok(())
    }

    async fn copy_file(
        &self,
        file: ColdFile,
        before: CompactionRunProgress,
    ) -> Result<(), ColdFileCopyInterruption> {
        let read = |position: u64| {
            let remaining_bytes = file.bytes.saturating_sub(position);
            self.peers.read(
                self.source.node,
                self.source.group,
                file.name(),
                position,
                remaining_bytes,
            )
        };
        let mut incoming = self.blocking(move |session| session.store.receive(&file)).await?;
        while !incoming.is_complete() {
            let position_bytes = incoming.position_bytes();
            let done_bytes = before.done_bytes + position_bytes;
            self.session.published().set_progress(CompactionRunProgress { done_bytes, ..before });
            let part = read(position_bytes).await.map_err(ColdFileCopyInterruption::FetchFailed)?;
            if part.is_empty() {
                return Err(ColdFileCopyInterruption::FetchFailed(format!(
                    "its file {} ends early",
                    file.name()
                )));
            }
            let written = self.blocking(move |session| {
                incoming.write(&part, session.worker.plan.options.reserve_free_bytes)?;
                Ok(incoming)
            });
            incoming = written.await?;
        }
        let finished = self.blocking(move |_| incoming.finish()).await;
        if matches!(finished, Err(ColdFileCopyInterruption::Failed(LogError::Corrupt { .. }))) {
            // Ask the sender to check its copy, since it sends files without verifying them. A failure is ignored,
            // because the next attempt repeats this request.
            let _ = read(ColdFileCopySource::ARRIVED_DAMAGED).await;
        }
        finished
    }

    /// Runs `work` on a blocking thread while holding the log's write fence, unless the copy has been cancelled.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&HistoryTaskDeps) -> Result<T, LogError> + Send + 'static,
    ) -> Result<T, ColdFileCopyInterruption> {
        if self.cancel.load(Ordering::SeqCst) {
            return Err(ColdFileCopyInterruption::Cancelled);
        }
        let session = Arc::clone(&self.session);
        let done = tokio::task::spawn_blocking(move || {
            // If `work` panics, the log actor stops and the result stays `Cancelled`.
            let mut done = Err(ColdFileCopyInterruption::Cancelled);
            session.worker.run(|| {
                if let Some(_inside) = session.enter() {
                    done = work(&session).map_err(ColdFileCopyInterruption::Failed);
                }
                Ok(())
            });
            done
        });
        // An error means that the runtime is shutting down.
        done.await.unwrap_or(Err(ColdFileCopyInterruption::Cancelled))
    }
}
