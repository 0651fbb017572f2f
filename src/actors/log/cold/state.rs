//! What a replica publishes about its cold files. It outlives restarts of the replica's actors.

use super::expiry::Expiry;
use crate::api::compaction::{CompactionState, CompactionStatus};
use crate::api::partition::ReplicaProgress;
use crate::log::LogView;
use crate::log::cold::{ColdList, ColdStore, ColdView};
use crate::log::compact::Progress;
use crate::model::{NodeId, Offset, RaftIndex, ReplicaId};
use arc_swap::ArcSwapOption;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// For how long after its last answer a follower holds passes back.
const FOLLOWER_PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct ColdState {
    store: ArcSwapOption<ColdStore>,
    has_passes: AtomicBool,
    /// The log is being reset, so its start and the list may not fit together.
    is_installing: AtomicBool,
    wants_reminder: AtomicBool,
    notes: Mutex<Notes>,
    expiry: Mutex<Expiry>,
}

/// What the open log, passes, copies and the raft actor note for each other, and for the status.
#[derive(Debug, Default)]
pub(super) struct Notes {
    /// Without what the list says.
    pub status: CompactionStatus,
    pub request: Request,
    /// What a reader found wrong with a cold file. It names the file.
    pub damage: Option<String>,
    /// A list of the leader whose files are all here.
    pub copied: Option<Box<ColdList>>,
    /// When a snapshot with cold files came last.
    pub offered_at: Duration,
    followers: Vec<Follower>,
}

/// A client's request for a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Request {
    #[default]
    None,
    /// The open segment is not closed yet.
    New,
    /// It was closed at this offset.
    Upto(Offset),
    /// Its pass has ended. The next housekeeping releases the log.
    Passed,
}

/// A follower that has answered this leader.
#[derive(Debug)]
struct Follower {
    replica: ReplicaId,
    matched: RaftIndex,
    answered_at: Duration,
    is_connected: bool,
}

impl Notes {
    pub fn enter(&mut self, state: CompactionState, reason: String) {
        let status = &mut self.status;
        (status.state, status.reason) = (state, reason);
        (status.done_bytes, status.total_bytes) = (0, 0);
    }

    /// The follower that is furthest behind, and where its log ends; `None` for one that needs the cold files.
    /// A client's request does not wait for a follower without a connection.
    pub fn last_follower(&self, log: &LogView, now: Duration) -> Option<(NodeId, Option<Offset>)> {
        let counts = |follower: &&Follower| {
            now.saturating_sub(follower.answered_at) < FOLLOWER_PATIENCE
                && (follower.is_connected || self.request == Request::None)
        };
        let last = self.followers.iter().filter(counts).min_by_key(|follower| follower.matched)?;
        // A follower may have written an entry before its leader has.
        Some((last.replica.node(), log.end_of(last.matched.min(log.last_index()))))
    }
}

impl ColdState {
    /// The cold files; `None` until the log was recovered once.
    pub fn store(&self) -> Option<Arc<ColdStore>> {
        self.store.load_full()
    }

    /// The listed files; `None` if they cover no offset.
    pub fn view(&self) -> Option<Arc<ColdView>> {
        self.store.load().as_ref().map(|store| store.view()).filter(|view| !view.is_empty())
    }

    /// The start of a partition whose log starts at `log_start`.
    pub fn start_with(&self, log_start: Offset) -> Offset {
        self.store.load().as_ref().map_or(log_start, |store| store.view().start_with(log_start))
    }

    /// Whether the list is being replaced by the leader's.
    pub fn is_installing(&self) -> bool {
        self.is_installing.load(Ordering::SeqCst)
    }

    /// Whether housekeeping should come in every round, also without writes.
    pub fn wants_reminder(&self) -> bool {
        self.wants_reminder.load(Ordering::Relaxed)
    }

    /// Whether the replica has cold files, or makes them.
    pub fn is_in_use(&self) -> bool {
        self.has_passes.load(Ordering::Relaxed) || self.view().is_some()
    }

    /// Says that all closed segments become cold files. Called before the log is opened.
    pub fn expect_passes(&self) {
        self.has_passes.store(true, Ordering::Relaxed);
    }

    /// Asks for a pass at the next housekeeping. False if the replica has no passes.
    pub fn request_pass(&self) -> bool {
        let has_passes = self.has_passes.load(Ordering::Relaxed);
        if has_passes {
            self.notes().request = Request::New;
        }
        has_passes
    }

    /// Whether a requested pass is neither queued nor running.
    pub fn has_waiting_request(&self) -> bool {
        let notes = self.notes();
        notes.request != Request::None
            && !matches!(notes.status.state, CompactionState::Queued | CompactionState::Running)
    }

    /// Notes that a cold file cannot be served.
    pub fn damaged(&self, reason: &str) {
        self.notes().damage = Some(reason.to_owned());
    }

    /// Notes that a snapshot names these files, and returns whether all of them are here.
    pub fn offered(&self, list: &ColdList, now: Duration) -> bool {
        let mut notes = self.notes();
        notes.offered_at = now;
        notes.copied.as_deref() == Some(list)
    }

    /// Notes the progress of the other replicas, which is empty unless this one leads.
    pub fn followers_are(
        &self,
        others: &mut dyn Iterator<Item = (&ReplicaProgress, bool)>,
        now: Duration,
    ) {
        let mut notes = self.notes();
        let before = std::mem::take(&mut notes.followers);
        for (&ReplicaProgress { replica, matched, is_active, .. }, is_connected) in others {
            // `is_active` is reset at every election timeout, also for a follower that answers.
            let earlier = before.iter().find(|known| known.replica == replica);
            let answered_at = if is_active { Some(now) } else { earlier.map(|it| it.answered_at) };
            let follower = |answered_at| Follower { replica, matched, answered_at, is_connected };
            notes.followers.extend(answered_at.map(follower));
        }
    }

    /// `None` if the replica has no cold files, makes none and copies none.
    pub fn status(&self) -> Option<CompactionStatus> {
        // Also an empty list has the counters, which must not fall.
        let (view, is_in_use) = (self.store().map(|store| store.view()), self.is_in_use());
        let notes = self.notes();
        if !is_in_use && matches!(notes.status.state, CompactionState::Clean | CompactionState::Off)
        {
            return None;
        }
        let is_requested = notes.request != Request::None;
        let mut status = CompactionStatus { is_requested, ..notes.status.clone() };
        if status.reason.is_empty() {
            status.reason = "the replica has not looked at its segments yet".into();
        }
        let Some(list) = view.as_ref().map(|view| view.list()) else { return Some(status) };
        let is_listed = |damage: &&String| list.files.iter().any(|it| damage.contains(&it.name()));
        if let Some(damage) = notes.damage.as_ref().filter(is_listed) {
            (status.state, status.reason) = (CompactionState::Damaged, with_repair(damage));
        }
        Some(CompactionStatus {
            cold_bytes: list.size_bytes(),
            cold_files: u32::try_from(list.files.len()).unwrap_or(u32::MAX),
            cold_end: list.end,
            reclaimed_bytes: list.reclaimed_bytes,
            reclaimed_records: list.removed_records,
            last_pass: status.last_pass.or(list.compacted_at),
            ..status
        })
    }

    /// What the other replicas say of its tombstones.
    pub fn expiry(&self) -> MutexGuard<'_, Expiry> {
        self.expiry.lock()
    }

    pub(super) fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock()
    }

    /// A new generation of the log has opened the files. No pass or copy of an earlier one goes on.
    pub(super) fn opened(&self, store: Arc<ColdStore>) {
        self.store.store(Some(store));
        self.set_installing(false);
        self.remind_each_round(self.is_in_use());
        let mut notes = self.notes();
        notes.copied = None;
        notes.enter(CompactionState::Clean, String::new());
    }

    pub(super) fn set_installing(&self, is_installing: bool) {
        self.is_installing.store(is_installing, Ordering::SeqCst);
    }

    pub(super) fn remind_each_round(&self, is_wanted: bool) {
        self.wants_reminder.store(is_wanted, Ordering::Relaxed);
    }

    pub(super) fn progressed(&self, Progress { done_bytes, total_bytes }: Progress) {
        let status = &mut self.notes().status;
        (status.done_bytes, status.total_bytes) = (done_bytes, total_bytes);
    }
}

/// The reason for a damaged file, with what to do about it.
pub(super) fn with_repair(damage: &str) -> String {
    format!(
        "{damage}; the damaged records are not served, and `duramen partition repair` replaces a \
         damaged replica"
    )
}
