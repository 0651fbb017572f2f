//! Events of Raft replicas, with which the simulation checks Raft's safety properties while a cluster runs.
//!
//! Without the feature `injected-bugs`, which only tests enable, [`report`] does nothing.

use duramen_model::{GroupId, RaftIndex, ReplicaId, Term};

/// A replica's Raft state at the moment of an event.
#[derive(Clone, Copy)]
pub struct ReplicaLogState<'a> {
    /// The first of the group's initial voters. A restore that loses a node may found a group again, with the same id
    /// but a new founder and an unrelated log.
    pub founder: ReplicaId,
    /// The replica's current term.
    pub term: Term,
    /// The index of the log's oldest entry, or of its next entry if it is empty.
    pub first_index: RaftIndex,
    /// Returns the term of an entry, or `None` if the replica does not know it. The term of the entry just before
    /// `first_index` is usually still known.
    pub term_at: &'a dyn Fn(RaftIndex) -> Option<Term>,
}

/// A step of one replica that matters for Raft's safety.
#[derive(Debug, Clone, Copy)]
pub enum RaftEvent {
    /// The replica has built its state machine from its disk, and considers the entries up to `commit` committed.
    Started { commit: RaftIndex },
    /// The replica passes an entry to its log. The write may still fail.
    Writing { index: RaftIndex, term: Term, checksum: u32 },
    /// The replica counts entries as stored although they are not synced, as durability levels below `fsync` allow.
    StoredWithoutSync,
    /// The replica applies the entries up to `index`, or accepts a snapshot that ends there.
    Committed { index: RaftIndex },
    /// The replica sends its vote. A candidate votes for itself by requesting the votes of others.
    Voted { term: Term, candidate: ReplicaId },
    /// The replica leads in its current term. This may be reported more than once in a term.
    Elected,
    /// The leader of `term` tells its successor to start an election.
    HandedOver { term: Term },
}

/// Receives the events of all replicas in this process, each on its replica's thread.
#[cfg(feature = "injected-bugs")]
pub type RaftObserver = fn(GroupId, ReplicaId, ReplicaLogState<'_>, RaftEvent);

#[cfg(feature = "injected-bugs")]
static OBSERVER: std::sync::OnceLock<RaftObserver> = std::sync::OnceLock::new();

/// Calls `observer` for every event from now on.
///
/// # Panics
/// Panics if the process already has an observer.
#[cfg(feature = "injected-bugs")]
pub fn observe(observer: RaftObserver) {
    assert!(OBSERVER.set(observer).is_ok(), "a process can have only one Raft observer");
}

/// Returns whether the process has an observer. Check this before computing an event.
#[cfg(feature = "injected-bugs")]
pub fn is_observed() -> bool {
    OBSERVER.get().is_some()
}

/// Always returns `false`, because this build cannot have an observer.
#[cfg(not(feature = "injected-bugs"))]
#[inline]
pub const fn is_observed() -> bool {
    false
}

/// Passes an event to the observer, if there is one.
#[cfg(feature = "injected-bugs")]
pub fn report(group: GroupId, replica: ReplicaId, log: ReplicaLogState<'_>, event: RaftEvent) {
    if let Some(observer) = OBSERVER.get() {
        observer(group, replica, log, event);
    }
}

/// Does nothing, because this build cannot have an observer.
#[cfg(not(feature = "injected-bugs"))]
pub const fn report(_: GroupId, _: ReplicaId, _: ReplicaLogState<'_>, _: RaftEvent) {}
