//! The state that a partition's actors publish. Any thread can read it without sending a message or waiting for an
//! actor, even while the actors restart.

use super::commit_demand::CommitDemand;
use super::entry_memory::EntryMemory;
use super::history::PublishedHistory;
use super::settled::PublishedTransactions;
use super::table::Table;
use super::tiered::{ReplicaTieringDeps, TieredReplica};
use arc_swap::ArcSwapOption;
use duramen_api::partition::{ReplicaProgress, ReplicaRole};
use duramen_api::readers::{Gone, Readers};
use duramen_log::scrub::DamagedFileReporter;
use duramen_log::{FreeSpaceWaiter, LogView};
use duramen_model::memory::MemoryPool;
use duramen_model::{Durability, NodeId, Offset, RaftIndex, ReplicaId, Term};
use duramen_observe::{Wait, WaitCell};
use duramen_raft::Membership;
use parking_lot::RwLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The lifecycle phase of a partition, as reported by the partition's own actors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Phase {
    /// The partition is reading and checking its files after a start.
    Recovering {
        /// Bytes checked.
        done_bytes: u64,
        /// The total number of bytes that recovery must check.
        total_bytes: u64,
    },
    /// The partition accepts writes and reads.
    Serving,
    /// The disk is full, so the partition serves only reads until space is freed.
    Full {
        /// A human-readable description of the shortage of disk space.
        reason: String,
    },
    /// The log is not open yet, because the process has too many files open or the disk has no room for recovery.
    Unopened {
        /// The human-readable cause, with advice.
        reason: String,
    },
    /// The partition is down for the given reason. The supervisor decides whether it restarts.
    Down { reason: String },
}

/// The state of a replica and its Raft group, as the raft actor reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicaView {
    pub role: ReplicaRole,
    /// The leader, as far as this replica knows.
    pub leader: Option<ReplicaId>,
    /// The Raft group's members, as of the last membership change that this replica has applied.
    pub members: Arc<Membership>,
    /// The replication progress of each replica. Empty unless this replica is the leader.
    pub progress: Vec<ReplicaProgress>,
}

/// A follower that gets the partition's entries more slowly than they are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GrowingBacklog {
    pub node: NodeId,
    /// The size of the entries that the follower lacks.
    pub bytes: u64,
    /// The growth of `bytes` between the last two measurements.
    pub grown_bytes: u64,
    /// The time between those measurements.
    pub within: Duration,
}

/// The raft actor's options that a topic's settings can change while its replicas run.
#[derive(Debug, Clone, Copy)]
pub struct TopicAppendSettings {
    pub entry_bytes_max: usize,
    pub payload_bytes_max: usize,
    pub durability: Durability,
}

#[derive(Debug)]
pub struct Published {
    view: ArcSwapOption<LogView>,
    high_watermark: watch::Sender<Offset>,
    /// Whether the high watermark has been set. Until then, the high watermark reads as 0 but is really unknown.
    has_high_watermark: AtomicBool,
    /// Whether a recovery since the node started has found a reason why the log may lack acknowledged entries.
    may_lack_entries: AtomicBool,
    // `phase` and `replica` use briefly held locks, because `ArcSwap` is too slow to update. Each store visits one slot
    // per thread, up to the peak thread count, and a node that leads a thousand Raft groups stores values constantly.
    phase: RwLock<Arc<Phase>>,
    term: AtomicU64,
    /// The index of the newest entry that is known to be committed. If the log runs without a raft actor, all its
    /// entries count as committed.
    committed_index: AtomicU64,
    replica: RwLock<Arc<ReplicaView>>,
    growing_backlogs: RwLock<Vec<GrowingBacklog>>,
    is_quiet: AtomicBool,
    flushes: AtomicU64,
    /// Whether the last append went through the node's journal, and so shared its disk sync with other partitions.
    shares_syncs: AtomicBool,
    /// The size from which the next append should go to the log actor instead of the shard's round.
    round_bytes_max: AtomicU64,
    /// The node's watch epoch when `round_bytes_max` was set. A tap or an injected fault begins a new one.
    round_watch_epoch: AtomicU64,
    /// Whether this partition's records may use the reserved disk space.
    uses_reserve: AtomicBool,
    entry_memory: EntryMemory,
    response_memory: MemoryPool,
    /// Records below this offset are no longer needed; 0 if that is not known.
    needed_from: AtomicU64,
    state_bytes: RwLock<Option<u64>>,
    /// The offset below which a client has deleted all records.
    deleted_before: AtomicU64,
    /// On a mirror, the end offset of the source partition. It is 0 on other nodes, and while the offset is unknown.
    source_end: AtomicU64,
    flush_wait: Arc<WaitCell>,
    raft_wait: Arc<WaitCell>,
    journal_wait: OnceLock<Arc<WaitCell>>,
    readers: Arc<Readers>,
    pub(crate) commit_demand: CommitDemand,
    /// Signals that the log has become readable, or that the phase, role, term, leader, members or `deleted_before`
    /// have changed. Appends do not signal it.
    pub(crate) state_changes: Notify,
    history: PublishedHistory,
    tier: OnceLock<Box<TieredReplica>>,
    /// The table state. It is kept when the topic stops being a table, because the topic may become one again.
    table: OnceLock<Arc<Table>>,
    is_table: AtomicBool,
    entry_limits: ArcSwapOption<TopicAppendSettings>,
    space_wait: ArcSwapOption<FreeSpaceWaiter>,
    damage: DamagedFileReporter,
    transactions: PublishedTransactions,
}

impl Default for Published {
    fn default() -> Self {
        Self {
            view: ArcSwapOption::empty(),
            high_watermark: watch::channel(Offset(0)).0,
            has_high_watermark: AtomicBool::new(false),
            may_lack_entries: AtomicBool::new(false),
            phase: RwLock::new(Arc::new(Phase::Recovering { done_bytes: 0, total_bytes: 0 })),
            term: AtomicU64::new(0),
            committed_index: AtomicU64::new(u64::MAX),
            replica: RwLock::default(),
            growing_backlogs: RwLock::default(),
            is_quiet: AtomicBool::new(false),
            flushes: AtomicU64::new(0),
            shares_syncs: AtomicBool::new(false),
            round_bytes_max: AtomicU64::new(0),
            round_watch_epoch: AtomicU64::new(0),
            uses_reserve: AtomicBool::new(false),
            entry_memory: EntryMemory::default(),
            response_memory: MemoryPool::default(),
            needed_from: AtomicU64::new(0),
            state_bytes: RwLock::default(),
            deleted_before: AtomicU64::new(0),
            source_end: AtomicU64::new(0),
            flush_wait: Arc::default(),
            raft_wait: Arc::default(),
            journal_wait: OnceLock::new(),
            readers: Arc::default(),
            commit_demand: CommitDemand::default(),
            state_changes: Notify::new(),
            history: PublishedHistory::default(),
            tier: OnceLock::new(),
            table: OnceLock::new(),
            is_table: AtomicBool::new(false),
            entry_limits: ArcSwapOption::empty(),
            space_wait: ArcSwapOption::empty(),
            damage: DamagedFileReporter::default(),
            transactions: PublishedTransactions::default(),
        }
    }
}

impl Published {
    pub fn new(entry_memory: EntryMemory, response_memory: MemoryPool) -> Self {
        Self { entry_memory, response_memory, ..Self::default() }
    }

    pub(crate) fn response_memory(&self) -> &MemoryPool {
        &self.response_memory
    }

    pub(crate) fn entry_memory(&self) -> &EntryMemory {
        &self.entry_memory
    }

    /// Returns the readers' view of the log, or `None` until the log's first recovery has finished.
    pub fn view(&self) -> Option<Arc<LogView>> {
        self.view.load_full()
    }

    /// Returns the high watermark, which is the offset after the newest committed record.
    pub fn high_watermark(&self) -> Offset {
        *self.high_watermark.borrow()
    }

    /// Whether the high watermark was set since the node started.
    pub fn is_bounded(&self) -> bool {
        self.has_high_watermark.load(Ordering::Acquire)
    }

    pub(crate) fn may_lack_entries(&self) -> bool {
        self.may_lack_entries.load(Ordering::Acquire)
    }

    pub(crate) fn note_recovery(&self, may_lack_entries: bool) {
        self.may_lack_entries.fetch_or(may_lack_entries, Ordering::Release);
    }

    /// Subscribes to the high watermark.
    pub fn watch(&self) -> watch::Receiver<Offset> {
        self.high_watermark.subscribe()
    }

    /// Returns the partition's current phase.
    pub fn phase(&self) -> Arc<Phase> {
        Arc::clone(&self.phase.read())
    }

    /// Whether the log is not open yet because the process has too many files open, or the disk is full.
    pub fn is_unopened(&self) -> bool {
        matches!(*self.phase(), Phase::Unopened { .. })
    }

    pub fn term(&self) -> Term {
        Term(self.term.load(Ordering::Relaxed))
    }

    /// Returns the replica's Raft role, and its view of the leader and the members.
    pub fn replica(&self) -> Arc<ReplicaView> {
        Arc::clone(&self.replica.read())
    }

    /// Returns whether the replica is known not to be the leader. Returns `false` while the replica is still starting.
    pub fn is_follower(&self) -> bool {
        !matches!(self.replica().role, ReplicaRole::Leader | ReplicaRole::Inactive)
    }

    /// The term in which the replica leads; `None` while it does not.
    pub fn leads(&self) -> Option<Term> {
        // Read the role and the term under one lock, because another thread may publish new values in between.
        let replica = self.replica.read();
        (replica.role == ReplicaRole::Leader).then(|| self.term())
    }

    /// Returns whether the replica is the leader and the only member of its Raft group.
    pub fn leads_alone(&self) -> bool {
        let replica = self.replica.read();
        replica.role == ReplicaRole::Leader
            && replica.leader.is_some_and(|me| replica.members.is_alone(me))
    }

    /// Returns whether the Raft group is idle, in which case this replica neither sends nor expects heartbeats.
    pub fn is_quiet(&self) -> bool {
        self.is_quiet.load(Ordering::Relaxed)
    }

    pub fn growing_backlogs(&self) -> Vec<GrowingBacklog> {
        self.growing_backlogs.read().clone()
    }

    pub(crate) fn set_growing_backlogs(&self, backlogs: Vec<GrowingBacklog>) {
        *self.growing_backlogs.write() = backlogs;
    }

    pub(crate) fn set_quiet(&self, is_quiet: bool) {
        self.is_quiet.store(is_quiet, Ordering::Relaxed);
    }

    /// Returns the number of flushes since the node started.
    pub fn flushes(&self) -> u64 {
        self.flushes.load(Ordering::Relaxed)
    }

    /// Returns the offset below which records are no longer needed, and may be removed regardless of the retention
    /// settings. Returns 0 if that is not known.
    pub fn needed_from(&self) -> Offset {
        Offset(self.needed_from.load(Ordering::Relaxed))
    }

    /// Whether the last append used the journal, so that its sync was shared with other partitions.
    pub fn shares_syncs(&self) -> bool {
        self.shares_syncs.load(Ordering::Relaxed)
    }

    /// Returns whether this partition's records may use the reserved disk space. Such a partition keeps accepting
    /// writes when the disk is too full for other partitions.
    pub(crate) fn uses_reserve(&self) -> bool {
        self.uses_reserve.load(Ordering::Relaxed)
    }

    pub fn set_uses_reserve(&self, enabled: bool) {
        self.uses_reserve.store(enabled, Ordering::Relaxed);
    }

    pub(crate) fn set_shares_syncs(&self, enabled: bool) {
        self.shares_syncs.store(enabled, Ordering::Relaxed);
    }

    /// Returns whether an append of `bytes` may skip the log actor, and join the shard's round.
    pub(crate) fn may_join_round(&self, bytes: u64, watch_epoch: u64) -> bool {
        bytes < self.round_bytes_max.load(Ordering::Relaxed)
            && watch_epoch == self.round_watch_epoch.load(Ordering::Relaxed)
    }

    /// Lets appends below `bytes_max` join the shard's rounds, for as long as `watch_epoch` lasts.
    pub(crate) fn allow_rounds(&self, bytes_max: u64, watch_epoch: u64) {
        self.round_bytes_max.store(bytes_max, Ordering::Relaxed);
        self.round_watch_epoch.store(watch_epoch, Ordering::Relaxed);
    }

    /// Sends the next append to the log actor.
    pub(crate) fn leave_rounds(&self) {
        self.round_bytes_max.store(0, Ordering::Relaxed);
    }

    /// Sets the cell in which the log pool records the journal's syncs.
    pub(crate) fn set_journal_wait(&self, cell: &Arc<WaitCell>) {
        self.journal_wait.get_or_init(|| Arc::clone(cell));
    }

    /// Returns what the partition's writes wait for, and since when. A log is still idle while its append waits for the
    /// sync of an earlier round.
    pub fn write_wait(&self) -> (Wait, Duration) {
        let journal_wait = self.journal_wait.get().map(|cell| cell.get());
        match (self.flush_wait.get(), self.raft_wait.get(), journal_wait) {
            ((Wait::Work, _), (Wait::Flush, queued_at), Some((Wait::Sync, since))) => {
                (Wait::Sync, since.max(queued_at))
            }
            (wait, ..) => wait,
        }
    }

    /// Returns the cell that records what the log's disk I/O is currently waiting for.
    pub fn flush_wait(&self) -> &Arc<WaitCell> {
        &self.flush_wait
    }

    /// Returns the reason why the raft actor is waiting before it creates its next entry.
    pub fn raft_wait(&self) -> &Arc<WaitCell> {
        &self.raft_wait
    }

    pub fn readers(&self) -> &Arc<Readers> {
        &self.readers
    }

    /// Returns whether anybody is waiting for the replica's next records.
    pub(crate) fn has_readers(&self) -> bool {
        self.readers.count() > 0 || self.high_watermark.receiver_count() > 0
    }

    pub fn transactions(&self) -> &PublishedTransactions {
        &self.transactions
    }

    /// Returns the published state of the replica's old records: its cold files, and the progress of work on them.
    pub fn history(&self) -> &PublishedHistory {
        &self.history
    }

    /// Returns the sink to which readers of the replica's files report damage.
    pub fn damage(&self) -> &DamagedFileReporter {
        &self.damage
    }

    /// Returns the replica's tiering state, or `None` if its topic is not tiered.
    pub fn tier(&self) -> Option<&TieredReplica> {
        self.tier.get().map(|tier| &**tier)
    }

    /// Enables tiering to the object store for this replica, or updates the settings if tiering is already enabled.
    pub fn set_tier(&self, config: &Arc<ReplicaTieringDeps>) {
        let tier = self.tier.get_or_init(|| Box::new(TieredReplica::new(config)));
        tier.config.store(Arc::clone(config));
    }

    /// Returns the replica's key index state, or `None` if its topic is not a table (a topic that is indexed by key).
    pub fn table(&self) -> Option<&Arc<Table>> {
        if self.is_table.load(Ordering::Acquire) { self.table.get() } else { None }
    }

    /// Marks the replica's topic as a table, and returns its key index state. `create` is called only the first time.
    pub fn begin_table(&self, create: impl FnOnce() -> Arc<Table>) -> Arc<Table> {
        let table = Arc::clone(self.table.get_or_init(create));
        self.is_table.store(true, Ordering::Release);
        table
    }

    /// Records that the replica's topic is no longer a table, that is, no longer indexed by key.
    pub fn end_table(&self) {
        self.is_table.store(false, Ordering::Release);
    }

    /// Returns the limits on new Raft entries from the topic's current settings, or `None` if none were published yet.
    pub(crate) fn entry_limits(&self) -> Option<TopicAppendSettings> {
        self.entry_limits.load().as_deref().copied()
    }

    pub fn set_entry_limits(&self, limits: TopicAppendSettings) {
        self.entry_limits.store(Some(Arc::new(limits)));
    }

    pub(crate) fn set_space_wait(&self, wait: Option<FreeSpaceWaiter>) {
        self.space_wait.store(wait.map(Arc::new));
    }

    /// Returns whether the log is waiting for disk space, and enough space is now known to be free.
    pub(crate) fn has_awaited_space(&self) -> bool {
        self.space_wait.load().as_ref().is_some_and(|wait| wait.is_satisfied())
    }

    /// Returns the offset beyond which compaction must not go.
    pub(crate) fn compactable(&self) -> Offset {
        self.table().map_or(Offset(u64::MAX), |table| table.compactable())
    }

    /// Terminates all readers, including those that wait for the next record.
    pub fn end_readers(&self, gone: Gone) {
        self.readers.end(gone);
        // Wakes waiting readers without moving the high watermark.
        self.high_watermark.send_modify(|_| {});
    }

    /// Publishes whether this replica is left behind, meaning that it is a follower that cannot store new records. When
    /// it becomes so, waiting readers are woken so that they can move to another replica.
    pub(crate) fn set_left_behind(&self, is_left_behind: bool) {
        let was_left_behind = self.readers.set_left_behind(is_left_behind);
        if is_left_behind && !was_left_behind {
            self.high_watermark.send_modify(|_| {});
        }
    }

    pub(crate) fn publish_log_view(&self, view: Arc<LogView>) {
        self.damage.share(view.damage());
        if self.view.swap(Some(view)).is_none() {
            self.high_watermark.send_modify(|_| {});
        }
        self.state_changes.notify_waiters();
        self.readers.changed();
    }

    pub(crate) fn set_phase(&self, phase: Phase) {
        *self.phase.write() = Arc::new(phase);
        self.state_changes.notify_waiters();
        self.readers.changed();
    }

    pub(crate) fn mark_not_serving(&self, reason: &str) {
        self.set_phase(Phase::Down { reason: reason.to_owned() });
    }

    /// Publishes the state of the replica, and its term.
    pub(crate) fn set_replica_view(&self, term: Term, view: ReplicaView) {
        let role = view.role;
        let view = Arc::new(view);
        // Update the term and the role under the same lock, so that `leads` always reads a matching pair.
        let mut replica = self.replica.write();
        let old_term = self.term.swap(term.0, Ordering::Relaxed);
        let old = std::mem::replace(&mut *replica, view);
        let has_other_peers = old.leader != replica.leader || old.members != replica.members;
        drop(replica);
        let has_other_role = (old.role, old_term) != (role, term.0);
        if has_other_role {
            self.readers.changed();
        }
        if has_other_role || has_other_peers {
            self.state_changes.notify_waiters();
        }
    }

    /// Sets the committed index. Must be called before [`Published::commit`].
    pub(crate) fn set_committed_index(&self, index: RaftIndex) {
        self.committed_index.store(index.0, Ordering::Release);
    }

    /// Returns the size of the replica's segments and cold files, or `None` while its log is not open.
    pub fn size_bytes(&self) -> Option<u64> {
        Some(self.view()?.size_bytes() + self.history().view().map_or(0, |cold| cold.size_bytes()))
    }

    pub fn committed_index(&self) -> RaftIndex {
        RaftIndex(self.committed_index.load(Ordering::Acquire))
    }

    /// Advances the high watermark to `upto`. A lower offset is ignored, because committed records stay committed, even
    /// across a restart of the partition.
    pub(crate) fn commit(&self, upto: Offset) {
        let has_moved = self.high_watermark.send_if_modified(|known| {
            let moved = upto > *known;
            *known = upto.max(*known);
            moved
        });
        if !self.is_bounded() {
            self.has_high_watermark.store(true, Ordering::Release);
            // Wake the readers that wait for the recovery, even if the partition is empty.
            self.high_watermark.send_modify(|_| {});
            self.state_changes.notify_waiters();
        }
        if has_moved {
            self.readers.changed();
        }
    }

    /// On a mirror, returns the end offset that the source partition last reported.
    pub fn source_end(&self) -> Option<Offset> {
        Some(Offset(self.source_end.load(Ordering::Relaxed))).filter(|end| *end > Offset(0))
    }

    /// On a mirror, records the source partition's end offset. An offset below the known one is ignored.
    pub fn source_ends(&self, end: Offset) {
        self.source_end.fetch_max(end.0, Ordering::Relaxed);
    }

    /// Returns the memory of the service that keeps its state in this partition, once that state is loaded.
    pub fn state_bytes(&self) -> Option<u64> {
        let is_empty = self.is_bounded() && self.high_watermark() == Offset(0);
        if is_empty { Some(0) } else { *self.state_bytes.read() }
    }

    /// Sets [`Self::state_bytes`]. `None` means that the service is loading its state.
    pub fn set_state_bytes(&self, bytes: Option<u64>) {
        // A service that starts before the log is recovered sees no records, which says nothing about its state.
        if self.high_watermark() > Offset(0) {
            *self.state_bytes.write() = bytes;
        }
    }

    /// Records that the records below `offset` are no longer needed. An offset below the current one is ignored.
    pub(crate) fn advance_needed_from(&self, offset: Offset) {
        self.needed_from.fetch_max(offset.0, Ordering::Relaxed);
    }

    /// Returns the offset below which a client has deleted all records. They cannot be read, but may still be on disk.
    pub fn deleted_before(&self) -> Offset {
        Offset(self.deleted_before.load(Ordering::Relaxed))
    }

    /// Marks the records below `offset` as deleted, which hides them from readers. A later call cannot undo this.
    pub fn delete_before(&self, offset: Offset) {
        if self.deleted_before.fetch_max(offset.0, Ordering::Relaxed) < offset.0 {
            self.state_changes.notify_waiters();
            self.readers.changed();
        }
    }

    pub(crate) fn count_flush(&self) {
        self.flushes.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_high_watermark_never_goes_back_and_wakes_only_when_it_moves() {
        let published = Published::default();
        let mut watch = published.watch();
        published.commit(Offset(5));
        assert!(watch.has_changed().expect("alive"));
        assert_eq!(*watch.borrow_and_update(), Offset(5));
        published.commit(Offset(3));
        assert!(!watch.has_changed().expect("alive"));
        assert_eq!(published.high_watermark(), Offset(5));
    }

    #[test]
    fn each_change_that_a_fetch_could_see_is_marked_and_no_other() {
        use duramen_api::changes::ChangeSet;
        use duramen_model::{Clock, ManualClock};
        let published = Published::default();
        let changes = Arc::<ChangeSet>::default();
        let clock: Arc<dyn Clock> = Arc::<ManualClock>::default();
        let reader = published.readers().open(None, Offset(0), &clock);
        let marks = |change: &dyn Fn()| {
            reader.mark_at_change(&changes, 7);
            change();
            let mut slots = Vec::new();
            changes.take(&mut slots);
            slots == [7]
        };
        let leader = || ReplicaView { role: ReplicaRole::Leader, ..ReplicaView::default() };
        let only_once: [&dyn Fn(); 4] = [
            &|| published.commit(Offset(5)),
            &|| published.delete_before(Offset(2)),
            &|| published.set_replica_view(Term(0), leader()),
            &|| published.set_replica_view(Term(1), leader()),
        ];
        assert!(only_once.into_iter().all(|change| marks(change) && !marks(change)));
        assert!(marks(&|| published.mark_not_serving("restarts")));
        assert!(marks(&|| published.end_readers(Gone::Replaced)));
    }

    #[test]
    fn changes_of_state_are_signalled_but_appends_are_not() {
        use futures_util::FutureExt;
        let published = Published::default();
        let signals = |change: &dyn Fn()| {
            let changed = published.state_changes.notified();
            change();
            changed.now_or_never().is_some()
        };
        let led = || ReplicaView { leader: Some(ReplicaId::FIRST), ..ReplicaView::default() };
        let alone =
            || ReplicaView { members: Arc::new(Membership::lone(ReplicaId::FIRST)), ..led() };
        let only_once: [&dyn Fn(); 5] = [
            &|| published.commit(Offset(0)),
            &|| published.delete_before(Offset(2)),
            &|| published.set_replica_view(Term(0), led()),
            &|| published.set_replica_view(Term(0), alone()),
            &|| published.set_replica_view(Term(1), alone()),
        ];
        assert!(only_once.into_iter().all(|change| signals(change) && !signals(change)));
        assert!(signals(&|| published.set_phase(Phase::Serving)));
        assert!(!signals(&|| published.commit(Offset(5))));
    }
}
