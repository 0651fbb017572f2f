//! The state of a replica's compaction, tiering and cold files, published for other threads to read. It outlives
//! restarts of the replica's actors.

use super::published::Published;
use arc_swap::ArcSwapOption;
use duramen_api::compaction::{CompactionState, CompactionStatus};
use duramen_history::tiering::TopicTieringSettings;
use duramen_history::{Event, HistoryStateMachine, TopicCompactionPolicy};
use duramen_log::cold::{ColdFileStore, ColdView};
use duramen_log::compact::CompactionRunProgress;
use duramen_log::{Local, LogAndColdFileReader, LogView};
use duramen_model::Offset;
use parking_lot::RwLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::{fmt, ptr};

/// The address of the actor that runs the state machine.
pub trait EventSink: fmt::Debug + Send + Sync {
    fn send_event(&self, event: Event);
}

#[derive(Debug, Default)]
pub struct PublishedHistory {
    store: ArcSwapOption<ColdFileStore>,
    is_compaction_enabled: AtomicBool,
    /// Whether the log is being reset, during which its start offset and the list of cold files may be inconsistent.
    is_installing: AtomicBool,
    /// The number of times that clients have requested compaction. If the log actor is down during a request, it
    /// notices the higher count at its first housekeeping run after the restart.
    requests: AtomicU64,
    /// The completed and total bytes of the active compaction run or copy of cold files.
    progress: [AtomicU64; 2],
    /// The latest published state, and the log actor that is currently allowed to update it.
    current: RwLock<(Arc<HistoryStateMachine>, Option<WeakSink>)>,
}

type WeakSink = Weak<dyn EventSink>;

impl PublishedHistory {
    /// Sets the initial state. Called once, before the log is opened.
    pub fn begin(&self, history: HistoryStateMachine) {
        self.current.write().0 = Arc::new(history);
    }

    pub(crate) fn set_compaction_enabled(&self, is_enabled: bool) {
        self.is_compaction_enabled.store(is_enabled, Ordering::Relaxed);
    }

    pub fn state(&self) -> Arc<HistoryStateMachine> {
        Arc::clone(&self.current.read().0)
    }

    /// Sends an event to the log actor. The event is lost if the actor is down or overloaded.
    pub fn send_event(&self, event: Event) {
        let actor = self.current.read().1.as_ref().and_then(Weak::upgrade);
        if let Some(actor) = actor {
            actor.send_event(event);
        }
    }

    /// Returns the replica's cold files, or `None` before the log's first recovery has finished.
    pub fn store(&self) -> Option<Arc<ColdFileStore>> {
        self.store.load_full()
    }

    /// Returns a reader that covers both `log` and the cold files, which hold the records before the log's start.
    pub fn reader<'a>(&'a self, log: &'a LogView) -> LogAndColdFileReader<'a> {
        LogAndColdFileReader { log, cold: &self.store }
    }

    /// Returns a view of the current cold files, or `None` if they cover no offsets.
    pub fn view(&self) -> Option<Arc<ColdView>> {
        self.store.load().as_ref().map(|store| store.view()).filter(|view| !view.is_empty())
    }

    /// Returns the partition's start offset including its cold files, given that its log starts at `log_start`.
    pub fn start_with(&self, log_start: Offset) -> Offset {
        self.store.load().as_ref().map_or(log_start, |store| store.view().start_with(log_start))
    }

    /// Returns whether the replica's cold files are being replaced by those of the leader's snapshot.
    pub fn is_installing(&self) -> bool {
        self.is_installing.load(Ordering::SeqCst)
    }

    /// Returns whether the replica has cold files, or is configured to create them.
    pub fn is_in_use(&self) -> bool {
        self.is_compaction_enabled.load(Ordering::Relaxed) || self.view().is_some()
    }

    /// Requests compaction at the next housekeeping run. Returns `false` if the replica is not compacted.
    pub fn request_compaction(&self) -> bool {
        let is_enabled = self.is_compaction_enabled.load(Ordering::Relaxed);
        self.requests.fetch_add(u64::from(is_enabled), Ordering::SeqCst);
        is_enabled
    }

    /// Returns the compaction status, or `None` if the replica does not use cold files.
    pub fn status(&self) -> Option<CompactionStatus> {
        // Read the state before the cold files. If the state shows a finished compaction run, the files then include
        // that run's result.
        let requests = self.requests();
        let state = self.state();
        let view = self.store().map(|store| store.view());
        let mut status = state.status(view.as_ref().map(|view| view.list()), requests)?;
        if matches!(status.state, CompactionState::Running | CompactionState::Copying) {
            [status.done_bytes, status.total_bytes] =
                self.progress.each_ref().map(|bytes| bytes.load(Ordering::Relaxed));
        }
        Some(status)
    }

    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::SeqCst)
    }

    /// Makes a newly started log actor the owner of the published state, and returns the state for it to start from.
    pub fn take_over(
        &self,
        actor: &Arc<dyn EventSink>,
        policy: TopicCompactionPolicy,
        tier: Option<TopicTieringSettings>,
    ) -> Arc<HistoryStateMachine> {
        let mut current = self.current.write();
        let mut state = current.0.restarted();
        state.set_settings(policy, tier);
        *current = (Arc::new(state), Some(Arc::downgrade(actor)));
        Arc::clone(&current.0)
    }

    /// Publishes a new state. The call is ignored if `actor` has been replaced, for example because its thread hung.
    pub fn publish(&self, actor: &Arc<dyn EventSink>, state: &Arc<HistoryStateMachine>) {
        let mut current = self.current.write();
        if current.1.as_ref().is_some_and(|owner| ptr::addr_eq(owner.as_ptr(), Arc::as_ptr(actor)))
        {
            current.0 = Arc::clone(state);
        }
    }

    /// Publishes the cold files after the log has been opened or reopened.
    pub fn publish_store(&self, store: Arc<ColdFileStore>) {
        self.store.store(Some(store));
        self.set_installing(false);
    }

    pub fn set_installing(&self, is_installing: bool) {
        self.is_installing.store(is_installing, Ordering::SeqCst);
    }

    pub fn set_progress(
        &self,
        CompactionRunProgress { done_bytes, total_bytes }: CompactionRunProgress,
    ) {
        self.progress[1].store(total_bytes, Ordering::Relaxed);
        self.progress[0].store(done_bytes, Ordering::Relaxed);
    }
}

impl Published {
    /// Returns a view of the records on this replica's disk, or `None` before the log's first recovery has finished.
    pub(crate) fn local(&self) -> Option<Local> {
        Some(Local { log: self.view()?, cold: self.history().store()?.view() })
    }
}
