//! Checks Raft's safety properties at every commit, vote and election, before retention or a snapshot can erase the
//! evidence. `duramen_hooks::raft_events` has the events.
//!
//! Replicas report only the votes that they send and the entries that they apply, both of which must be durable. A
//! power cut, even during the cluster's founding, therefore needs no exception. Nor does a topic that is recreated or
//! restored, or a replica that is repaired, because each gets a new id or a new founder.

use crate::{replica_state, story};
use duramen_hooks::raft_events::{self, RaftEvent, ReplicaLogState};
use duramen_model::{GroupId, NodeId, RaftIndex, ReplicaId, Term};
use duramen_sim::{Machine, elapsed, unobserved};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

const SAME_ENTRIES: &str = "replicas commit the same entry at each index";
const WRITTEN_ENTRIES: &str = "a replica commits only entries that it has written";
const ONE_LEADER: &str = "a term has at most one leader";
const ONE_VOTE: &str = "a replica votes once in a term";
const DURABLE_VOTE: &str = "a restarted replica has the term of its last vote";
const DURABLE_ENTRIES: &str = "a restarted replica has the entries that it has applied";
const COMPLETE_LEADER: &str = "a leader has all entries that were committed in earlier terms";

/// From this machine on, each node is a cluster of its own, such as a restored backup. These nodes are not checked:
/// they reuse the main cluster's ids, and have no peer to disagree with.
pub const FIRST_STANDALONE_MACHINE: usize = 10;

/// The history of each group, by its id and its founder.
static GROUPS: Mutex<BTreeMap<(GroupId, ReplicaId), GroupHistory>> = Mutex::new(BTreeMap::new());

/// A bit for each machine that runs on a wrong disk, and so breaks the rules by definition.
static IGNORED: AtomicU32 = AtomicU32::new(0);

/// Stops checking the replicas on a machine.
pub fn ignore(machine: usize) {
    IGNORED.fetch_or(1 << machine, Ordering::Relaxed);
}

pub fn is_unchecked(machine: usize) -> bool {
    machine >= FIRST_STANDALONE_MACHINE || IGNORED.load(Ordering::Relaxed) & 1 << machine != 0
}

pub fn install() {
    raft_events::observe(on_event);
    replica_state::install();
}

/// Forgets all groups, because the next node founds a new cluster that reuses their ids.
pub fn forget_cluster() {
    unobserved(|| GROUPS.lock().unwrap().clear());
    replica_state::forget_cluster();
}

/// Returns whether a durability level below `fsync` may have cost the group committed entries.
pub fn may_have_lost_entries(group: GroupId, founder: ReplicaId) -> bool {
    unobserved(|| {
        GROUPS
            .lock()
            .unwrap()
            .get(&(group, founder))
            .is_some_and(|history| history.may_have_lost_entries)
    })
}

/// Returns the terms whose leader was replaced although it had not handed over.
pub fn deposed_leaders() -> BTreeSet<(GroupId, Term)> {
    unobserved(|| {
        let mut deposed = BTreeSet::new();
        for ((group, _), history) in GROUPS.lock().unwrap().iter() {
            let ended = history.leaders.keys().rev().skip(1);
            let unplanned = ended.filter(|term| !history.handed_over.contains(*term));
            deposed.extend(unplanned.map(|term| (*group, *term)));
        }
        deposed
    })
}

/// The committed entries that one replica has written.
pub struct CommittedPrefix {
    pub founder: ReplicaId,
    /// The last of these entries.
    pub index: RaftIndex,
    /// When the group first committed a later entry.
    pub next_commit_at: Option<Duration>,
    /// Whether the replica has another entry at the index of a later committed one.
    pub has_diverged: bool,
}

/// Returns `None` for a replica that has never started. The result holds only if no write has failed or was lost.
pub fn committed_prefix(group: GroupId, replica: ReplicaId) -> Option<CommittedPrefix> {
    unobserved(|| {
        let groups = GROUPS.lock().unwrap();
        let ((_, founder), history) = groups
            .iter()
            .find(|((id, _), history)| *id == group && history.replicas.contains_key(&replica))?;
        let mut index = RaftIndex(0);
        let mut has_diverged = false;
        for (written, terms) in &history.replicas[&replica].written {
            let Some(committed) = history.committed.get(written) else { continue };
            has_diverged = terms.keys().next_back() != Some(&committed.term);
            if !has_diverged {
                index = *written;
            }
        }
        let next_commit_at = history.commit_times.range(index.next()..).map(|(_, at)| *at).min();
        Some(CommittedPrefix { founder: *founder, index, next_commit_at, has_diverged })
    })
}

fn on_event(group: GroupId, replica: ReplicaId, log: ReplicaLogState<'_>, event: RaftEvent) {
    let node = Machine::current().number();
    if is_unchecked(node) {
        return;
    }
    // The kernel cannot switch threads in here, so no thread is killed while it holds the lock.
    let result = unobserved(|| {
        let mut groups = GROUPS.lock().unwrap();
        let history = groups.entry((group, log.founder)).or_default();
        if let RaftEvent::Committed { index } = event {
            history.commit_times.entry(index).or_insert_with(elapsed);
        }
        history.record(replica, log, event)
    });
    if let Err(Violation { rule, detail }) = result {
        story::broken(rule, format_args!("n{node}, replica {replica} of {group}: {detail}"));
    }
}

pub struct Violation {
    pub rule: &'static str,
    pub detail: String,
}

#[derive(Default)]
struct GroupHistory {
    committed: BTreeMap<RaftIndex, CommittedEntry>,
    /// When each commit index was first reported. Clients get their acknowledgements after that.
    commit_times: BTreeMap<RaftIndex, Duration>,
    leaders: BTreeMap<Term, ReplicaId>,
    /// The terms whose leader has transferred leadership.
    handed_over: BTreeSet<Term>,
    replicas: BTreeMap<ReplicaId, ReplicaHistory>,
    /// Whether a replica has restarted after storing entries at a durability level below `fsync`. The manual allows
    /// committed entries to be lost then, so only votes and the number of leaders are still checked.
    may_have_lost_entries: bool,
}

#[derive(Default)]
struct ReplicaHistory {
    /// The checksums of all entries that the replica has passed to its log, including replaced ones.
    written: BTreeMap<RaftIndex, BTreeMap<Term, u32>>,
    votes: BTreeMap<Term, ReplicaId>,
    /// The newest committed entry that was checked since the replica last started.
    checked_index: RaftIndex,
    /// The newest entry that the replica has both written and applied.
    applied_index: RaftIndex,
    has_skipped_sync: bool,
}

impl ReplicaHistory {
    /// Finds a missing sync after the power cut of one node, although the other replicas would make up for the loss.
    fn check_recovered(&self, log: ReplicaLogState<'_>) -> Result<(), Violation> {
        if let Some(voted_in) = self.votes.keys().next_back().filter(|term| **term > log.term) {
            let detail = format!("it voted in term {voted_in}, and starts in {}", log.term);
            return Err(Violation { rule: DURABLE_VOTE, detail });
        }
        let index = self.applied_index;
        if !self.has_skipped_sync && index >= log.first_index && (log.term_at)(index).is_none() {
            return Err(Violation {
                rule: DURABLE_ENTRIES,
                detail: format!("entry {index} is gone"),
            });
        }
        Ok(())
    }
}

#[derive(Debug, Clone, Copy)]
struct CommittedEntry {
    term: Term,
    /// `None` for an entry that the replica knows only from a snapshot or from restored files.
    checksum: Option<u32>,
    /// The current term of the replica that reported the commit. The entry was committed in this term or earlier.
    reported_in: Term,
}

impl CommittedEntry {
    fn conflicts_with(&self, other: &Self) -> bool {
        self.term != other.term
            || self.checksum.zip(other.checksum).is_some_and(|(ours, theirs)| ours != theirs)
    }
}

impl GroupHistory {
    fn record(
        &mut self,
        replica: ReplicaId,
        log: ReplicaLogState<'_>,
        event: RaftEvent,
    ) -> Result<(), Violation> {
        let history = self.replicas.entry(replica).or_default();
        match event {
            RaftEvent::Started { commit } => {
                history.check_recovered(log)?;
                history.checked_index = RaftIndex(0);
                self.may_have_lost_entries |= history.has_skipped_sync;
                self.check_commit(replica, log, commit)?;
            }
            // An only voter leads before its term is durable, so after a crash it may reuse both index and term.
            RaftEvent::Writing { index, term, checksum } => {
                history.written.entry(index).or_default().insert(term, checksum);
            }
            RaftEvent::StoredWithoutSync => history.has_skipped_sync = true,
            RaftEvent::Committed { index } => self.check_commit(replica, log, index)?,
            RaftEvent::Voted { term, candidate } => {
                let earlier = *history.votes.entry(term).or_insert(candidate);
                if earlier != candidate {
                    let detail = format!("it voted for {earlier} and {candidate} in term {term}");
                    return Err(Violation { rule: ONE_VOTE, detail });
                }
            }
            RaftEvent::Elected => self.check_leader(replica, log)?,
            RaftEvent::HandedOver { term } => {
                self.handed_over.insert(term);
            }
        }
        Ok(())
    }

    fn check_commit(
        &mut self,
        replica: ReplicaId,
        log: ReplicaLogState<'_>,
        commit: RaftIndex,
    ) -> Result<(), Violation> {
        if self.may_have_lost_entries {
            return Ok(());
        }
        let history = self.replicas.entry(replica).or_default();
        // The entry just before the log's start is included, because it is the last entry of a snapshot.
        let first = (history.checked_index.0 + 1).max(log.first_index.0 - 1);
        history.checked_index = history.checked_index.max(commit);
        for index in (first..=commit.0).map(RaftIndex) {
            let Some(term) = (log.term_at)(index) else { continue };
            let written = history.written.get(&index);
            let checksum = written.and_then(|by_term| by_term.get(&term)).copied();
            if index >= log.first_index && written.is_some() && checksum.is_none() {
                let detail = format!("entry {index} has term {term}, but it wrote {written:?}");
                return Err(Violation { rule: WRITTEN_ENTRIES, detail });
            }
            if index >= log.first_index && checksum.is_some() {
                history.applied_index = history.applied_index.max(index);
            }
            let entry = CommittedEntry { term, checksum, reported_in: log.term };
            let known = self.committed.entry(index).or_insert(entry);
            if known.conflicts_with(&entry) {
                let detail = format!("entry {index} is {entry:?}, but was {known:?}");
                return Err(Violation { rule: SAME_ENTRIES, detail });
            }
            known.checksum = known.checksum.or(checksum);
        }
        Ok(())
    }

    fn check_leader(
        &mut self,
        replica: ReplicaId,
        log: ReplicaLogState<'_>,
    ) -> Result<(), Violation> {
        let term = log.term;
        let earlier = *self.leaders.entry(term).or_insert(replica);
        if earlier != replica {
            let detail = format!("it leads in term {term}, and so did {earlier}");
            return Err(Violation { rule: ONE_LEADER, detail });
        }
        if self.may_have_lost_entries {
            return Ok(());
        }
        // Delayed votes can elect a leader whose term is already over. It need not have the commits of later terms.
        for (index, entry) in self.committed.range(log.first_index..) {
            let found = (log.term_at)(*index);
            if entry.reported_in < term && found != Some(entry.term) {
                let detail = format!("in term {term}, entry {index} is {found:?}, not {entry:?}");
                return Err(Violation { rule: COMPLETE_LEADER, detail });
            }
        }
        Ok(())
    }
}

/// Shows with small histories that every check can fail, and that what Raft allows passes.
pub fn prove() {
    prove_commits();
    prove_elections();
}

fn prove_commits() {
    let write =
        |term, checksum| RaftEvent::Writing { index: RaftIndex(2), term: Term(term), checksum };
    let commit = RaftEvent::Committed { index: RaftIndex(2) };
    let start = RaftEvent::Started { commit: RaftIndex(2) };
    let leader = ExampleReplica { node: 1, term: 2, first_index: 1, terms: &[1, 2] };
    let follower = ExampleReplica { node: 2, ..leader };
    let diverged = ExampleReplica { terms: &[1, 1], ..follower };
    let after_commit = |events: &[(ExampleReplica, RaftEvent)]| {
        let mut history = vec![(leader, write(2, 7)), (leader, commit)];
        history.extend_from_slice(events);
        first_broken_rule(&history)
    };
    assert_eq!(
        after_commit(&[(diverged, write(1, 8)), (follower, write(2, 7)), (follower, commit)]),
        None
    );
    assert_eq!(after_commit(&[(diverged, commit)]), Some(SAME_ENTRIES));
    assert_eq!(after_commit(&[(follower, write(2, 8)), (follower, commit)]), Some(SAME_ENTRIES));
    assert_eq!(after_commit(&[(diverged, write(1, 8)), (follower, commit)]), Some(WRITTEN_ENTRIES));

    let with_snapshot = |replica: ExampleReplica| ExampleReplica { first_index: 3, ..replica };
    assert_eq!(after_commit(&[(diverged, write(1, 8)), (with_snapshot(follower), commit)]), None);
    assert_eq!(after_commit(&[(with_snapshot(diverged), commit)]), Some(SAME_ENTRIES));

    assert_eq!(after_commit(&[(leader, start)]), None);
    assert_eq!(after_commit(&[(leader, write(2, 8)), (leader, start)]), Some(SAME_ENTRIES));

    let shortened = ExampleReplica { terms: &[1], ..leader };
    assert_eq!(after_commit(&[(shortened, start)]), Some(DURABLE_ENTRIES));

    let unsynced = (leader, RaftEvent::StoredWithoutSync);
    assert_eq!(after_commit(&[unsynced, (diverged, commit)]), Some(SAME_ENTRIES));
    assert_eq!(after_commit(&[unsynced, (leader, start), (diverged, commit)]), None);
}

fn prove_elections() {
    let first = ExampleReplica { node: 1, term: 3, first_index: 1, terms: &[1, 3] };
    let vote =
        |term, node| (first, RaftEvent::Voted { term: Term(term), candidate: replica_on(node) });
    let restart = (first, RaftEvent::Started { commit: RaftIndex(0) });
    assert_eq!(first_broken_rule(&[vote(2, 2), vote(2, 2), vote(3, 1)]), None);
    assert_eq!(first_broken_rule(&[vote(2, 2), restart, vote(2, 1)]), Some(ONE_VOTE));
    assert_eq!(first_broken_rule(&[vote(4, 2), restart]), Some(DURABLE_VOTE));

    let elect = |next: ExampleReplica| {
        let commit = RaftEvent::Committed { index: RaftIndex(2) };
        first_broken_rule(&[
            (first, RaftEvent::Elected),
            (first, commit),
            (next, RaftEvent::Elected),
        ])
    };
    let second = ExampleReplica { node: 2, term: 4, ..first };
    assert_eq!(elect(first), None);
    assert_eq!(elect(second), None);
    assert_eq!(elect(ExampleReplica { first_index: 3, ..second }), None);
    assert_eq!(elect(ExampleReplica { term: 2, terms: &[1], ..second }), None);
    assert_eq!(elect(ExampleReplica { term: 3, ..second }), Some(ONE_LEADER));
    assert_eq!(elect(ExampleReplica { terms: &[1], ..second }), Some(COMPLETE_LEADER));
    assert_eq!(elect(ExampleReplica { terms: &[1, 4], ..second }), Some(COMPLETE_LEADER));
}

#[derive(Clone, Copy)]
struct ExampleReplica {
    node: u32,
    term: u64,
    first_index: u64,
    /// The terms of the entries from index 1 on, including those that the log has dropped.
    terms: &'static [u64],
}

fn replica_on(node: u32) -> ReplicaId {
    ReplicaId::new(NodeId(node), 1)
}

fn first_broken_rule(events: &[(ExampleReplica, RaftEvent)]) -> Option<&'static str> {
    let mut group = GroupHistory::default();
    for &(replica, event) in events {
        let first_index = RaftIndex(replica.first_index);
        let term_at = |index: RaftIndex| {
            let term = *replica.terms.get(index.0 as usize - 1)?;
            (index.next() >= first_index).then_some(Term(term))
        };
        let log = ReplicaLogState {
            founder: ReplicaId::FIRST,
            term: Term(replica.term),
            first_index,
            term_at: &term_at,
        };
        if let Err(violation) = group.record(replica_on(replica.node), log, event) {
            return Some(violation.rule);
        }
    }
    None
}
