//! A follower copies the cold files that its leader's snapshot names. The raft actor drops the snapshot until all of
//! them are synced here, and the leader sends it again and again. A copy that is interrupted goes on where it was.

use super::ColdPeers;
use super::session::{Session, Turn};
use crate::actors::log::open_log::OpenLog;
use crate::api::compaction::CompactionState;
use crate::log::LogError;
use crate::log::cold::{ColdFile, ColdList};
use crate::log::compact::Progress;
use crate::model::{GroupId, NodeId};
use slog::info;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::runtime::Handle;

/// Copies are removed if no snapshot has named them for this long.
const OFFER_PATIENCE: Duration = Duration::from_secs(60);

/// Cold files of a replica on another node.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ColdSource {
    pub node: NodeId,
    pub group: GroupId,
    pub list: ColdList,
}

/// Why a copy has ended early.
enum Interrupted {
    /// Other files are wanted, or none, or the log has ended.
    Unwanted,
    /// The other node did not send a part.
    Unsent(String),
    Failed(LogError),
}

impl OpenLog {
    /// Starts to copy these files on `runtime`, unless that is under way or must wait.
    pub(in crate::actors::log) fn copy_cold(&self, source: Arc<ColdSource>, runtime: &Handle) {
        let session = &self.cold;
        let Some(peers) = session.plan().compactor.peers() else { return };
        let mut work = session.work.lock();
        if work.source.as_ref() != Some(&source) {
            work.source = Some(Arc::clone(&source));
            session.state().notes().copied = None;
        }
        session.state().remind_each_round(true);
        // A running pass, or a copy of other files, ends soon. The next snapshot starts this copy then.
        if work.is_copying || work.pass == Turn::Running || session.now() < work.retry_at {
            return;
        }
        if session.state().notes().copied.is_none() {
            work.is_copying = true;
            let copying = copy(Arc::clone(session), peers, source);
            runtime.spawn(supervised(Arc::clone(session), copying));
        }
    }

    /// Removes the copies for a snapshot that is no longer sent, as when another leader has the entries.
    pub(in crate::actors::log) fn forget_stale_copies(&self) -> Result<(), LogError> {
        let session = &self.cold;
        let mut work = session.work.lock();
        if work.source.is_none() || work.is_copying || work.pass == Turn::Running {
            return Ok(());
        }
        let mut notes = session.state().notes();
        if session.now().saturating_sub(notes.offered_at) < OFFER_PATIENCE {
            return Ok(());
        }
        (work.source, notes.copied) = (None, None);
        drop((notes, work));
        let discarded = session.store.discard_copies(&ColdList::default());
        self.unless_fatal(discarded, "copies of cold files stay on disk").map(drop)
    }
}

impl ColdSource {
    /// In place of a position: asks the sender to check the file.
    pub const ARRIVED_DAMAGED: u64 = u64::MAX;
}

/// Runs `task` as work of the log actor, which a panic in it crashes.
async fn supervised(session: Arc<Session>, task: impl Future<Output = ()>) {
    let mut task = pin!(task);
    poll_fn(|context| {
        let mut polled = Poll::Ready(());
        session.worker.run(|| {
            polled = task.as_mut().poll(context);
            Ok(())
        });
        polled
    })
    .await;
}

async fn copy(session: Arc<Session>, peers: Arc<dyn ColdPeers>, source: Arc<ColdSource>) {
    let (node, state) = (source.node, session.state());
    let outcome = copy_missing(&session, &*peers, &source).await;
    if let Err(Interrupted::Failed(error)) = &outcome {
        session.failed(&format!("the copy of cold files from node {node}"), error);
    }
    let mut work = session.work.lock();
    work.is_copying = false;
    if session.is_over() || work.source.as_ref() != Some(&source) {
        return;
    }
    match outcome {
        Ok(()) => state.notes().copied = Some(Box::new(source.list.clone())),
        Err(Interrupted::Unsent(why)) => {
            let reason = format!("the copy of cold files waits for node {node}: {why}");
            state.notes().enter(CompactionState::Copying, reason);
        }
        Err(Interrupted::Unwanted | Interrupted::Failed(_)) => {}
    }
}

async fn copy_missing(
    session: &Arc<Session>,
    peers: &dyn ColdPeers,
    source: &Arc<ColdSource>,
) -> Result<(), Interrupted> {
    let wanted = Arc::clone(source);
    let missing = blocking(session, source, move |session| {
        session.store.discard_copies(&wanted.list)?;
        // Own files of the same name are checked, and copied only if they are damaged.
        let (mut files, own) = (session.store.missing(&wanted.list)?, session.store.view());
        files.extend(own.list().files.iter().filter(|file| wanted.list.files.contains(file)));
        Ok(files)
    });
    let missing = missing.await?;
    let total_bytes = source.list.size_bytes();
    let missing_bytes: u64 = missing.iter().map(|file| file.bytes).sum();
    let mut done_bytes = total_bytes.saturating_sub(missing_bytes);
    let reason = format!("the replica copies the cold files of node {}", source.node);
    session.state().notes().enter(CompactionState::Copying, reason);
    for file in missing {
        copy_file(session, peers, source, file, Progress { done_bytes, total_bytes }).await?;
        done_bytes += file.bytes;
    }
    info!(session.worker.plan.logger, "the leader's cold files are here"; "peer" => %source.node,
        "files" => source.list.files.len(), "copied_bytes" => missing_bytes);
    Ok(())
}

async fn copy_file(
    session: &Arc<Session>,
    peers: &dyn ColdPeers,
    source: &ColdSource,
    file: ColdFile,
    before: Progress,
) -> Result<(), Interrupted> {
    let mut incoming = blocking(session, source, move |it| it.store.receive(&file)).await?;
    while !incoming.is_complete() {
        let position_bytes = incoming.position_bytes();
        let done_bytes = before.done_bytes + position_bytes;
        session.state().progressed(Progress { done_bytes, ..before });
        let part = peers.read(source.node, source.group, file.name(), position_bytes).await;
        let part = part.map_err(Interrupted::Unsent)?;
        if part.is_empty() {
            return Err(Interrupted::Unsent(format!("its file {} ends early", file.name())));
        }
        let written = blocking(session, source, move |session| {
            incoming.write(&part, session.worker.plan.options.reserve_free_bytes)?;
            Ok(incoming)
        });
        incoming = written.await?;
    }
    let finished = blocking(session, source, move |_| incoming.finish()).await;
    if matches!(finished, Err(Interrupted::Failed(LogError::Corrupt { .. }))) {
        // The sender does not check what it sends. If it misses this, the next attempt tells it again.
        let _ =
            peers.read(source.node, source.group, file.name(), ColdSource::ARRIVED_DAMAGED).await;
    }
    finished
}

/// Works on the replica's directory, inside the fence and off the runtime, if the files are still wanted.
async fn blocking<T: Send + 'static>(
    session: &Arc<Session>,
    source: &ColdSource,
    work: impl FnOnce(&Session) -> Result<T, LogError> + Send + 'static,
) -> Result<T, Interrupted> {
    if session.work.lock().source.as_deref() != Some(source) {
        return Err(Interrupted::Unwanted);
    }
    let session = Arc::clone(session);
    let done = tokio::task::spawn_blocking(move || {
        // After a panic the log ends.
        let mut done = Err(Interrupted::Unwanted);
        session.worker.run(|| {
            if let Some(_inside) = session.enter() {
                done = work(&session).map_err(Interrupted::Failed);
            }
            Ok(())
        });
        done
    });
    // An error means that the runtime is ending.
    done.await.unwrap_or(Err(Interrupted::Unwanted))
}
