//! The leader of each Raft group, as far as this node knows. Local replicas report on their own groups. For other
//! groups, the node relies on reports from the nodes that lead them.

use duramen_model::{Clock, GroupId, Membership, NodeId, ReplicaId, SystemClock, Term};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// The maximum number of this node's replicas that may stand for election at once. A thousand concurrent elections
/// would slow each other down until all of them time out and restart.
const CONCURRENT_ELECTIONS_MAX: usize = 32;
/// The maximum number of planned leadership transfers that a node has in progress. Each writes votes on all replicas, and
/// more would occupy all threads of the log pool.
pub const CONCURRENT_TRANSFERS_MAX: usize = 16;

/// How long a response may be delayed so that it can name a newly elected leader. The time is counted from the start of
/// the election.
pub const ELECTION_WAIT_MAX: Duration = Duration::from_secs(1);

/// This node's table of the known leader of each Raft group. It is shared, and can be used from any thread.
#[derive(Debug)]
pub struct Leadership {
    known: Mutex<BTreeMap<GroupId, KnownLeader>>,
    /// The Raft groups that have no contact with a leader, each with the monotonic time at which contact was lost. Code
    /// that needs both locks must lock `known` first.
    leaderless: Mutex<BTreeMap<GroupId, Duration>>,
    /// The Raft groups whose new term has no leader yet, each with the time at which the term increased. Code that
    /// needs both locks must lock `known` first.
    elections: Mutex<BTreeMap<GroupId, Duration>>,
    /// The Raft groups whose local leader has applied a membership that a crash could still undo. Code that needs both
    /// locks must lock `known` first.
    unsaved_members: Mutex<BTreeSet<GroupId>>,
    /// The latest term in which each Raft group is known to have had a leader. Code that needs both locks must lock
    /// `known` first.
    led_terms: Mutex<BTreeMap<GroupId, Term>>,
    /// The order in which this node has gained the leaderships that it holds. Code that needs both locks must lock
    /// `known` first.
    gained: Mutex<GainedLeaderships>,
    clock: Arc<dyn Clock>,
    /// A counter that increases whenever the table of known leaders changes, in order to wake subscribers.
    changes: watch::Sender<u64>,
    election_permits_in_use: Arc<AtomicUsize>,
    /// As many permits again are reserved for partitions that are in use, which therefore do not wait behind idle ones.
    reserved_permits_in_use: Arc<AtomicUsize>,
    transfer_turns: Arc<Semaphore>,
    /// The monotonic time, in milliseconds, until which this node is considered starved of CPU. It is extended whenever
    /// one of the node's timers fires late.
    starved_until_ms: AtomicU64,
    /// Whether a leader has found since the last check that its entries do not reach the other nodes.
    has_undelivered_entries: AtomicBool,
}

/// A node's current leaderships, numbered in the order in which it gained them.
#[derive(Debug, Default)]
struct GainedLeaderships {
    next_number: u64,
    groups: BTreeMap<u64, GroupId>,
    numbers: BTreeMap<GroupId, u64>,
}

impl GainedLeaderships {
    fn add(&mut self, group: GroupId) {
        self.remove(group);
        self.groups.insert(self.next_number, group);
        self.numbers.insert(group, self.next_number);
        self.next_number += 1;
    }

    fn remove(&mut self, group: GroupId) {
        if let Some(number) = self.numbers.remove(&group) {
            self.groups.remove(&number);
        }
    }
}

/// How far a caller of [`Leadership::gained_since`] has read. The default has read nothing.
#[derive(Debug, Default)]
pub struct LeadershipCursor(u64);

/// A permit to stand for election, which is released when dropped.
#[derive(Debug)]
pub struct ElectionPermit(Arc<AtomicUsize>);

impl Drop for ElectionPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

/// What this node knows about the leader of one Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownLeader {
    /// The highest known term.
    pub term: Term,
    /// The leader in that term, if known.
    pub leader: Option<ReplicaId>,
    /// The Raft group's membership, as applied by the leader. It is set only if the leader is on this node.
    pub led_here: Option<Arc<Membership>>,
}

impl Default for Leadership {
    fn default() -> Self {
        Self::new(Arc::new(SystemClock::new()))
    }
}

impl Leadership {
    /// Creates an empty table.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            known: Mutex::default(),
            leaderless: Mutex::default(),
            elections: Mutex::default(),
            unsaved_members: Mutex::default(),
            led_terms: Mutex::default(),
            gained: Mutex::default(),
            clock,
            changes: watch::channel(0).0,
            election_permits_in_use: Arc::default(),
            reserved_permits_in_use: Arc::default(),
            transfer_turns: Arc::new(Semaphore::new(CONCURRENT_TRANSFERS_MAX)),
            starved_until_ms: AtomicU64::default(),
            has_undelivered_entries: AtomicBool::new(false),
        }
    }

    /// Records whether a Raft group has a leader. If the group has just lost its leader, also records the current time.
    fn set_has_leader(&self, group: GroupId, is_led: bool) {
        let mut leaderless = self.leaderless.lock();
        if is_led {
            leaderless.remove(&group);
        } else {
            leaderless.entry(group).or_insert_with(|| self.clock.monotonic());
        }
    }

    /// Returns the monotonic time since which a Raft group has had no known leader. Returns `None` if the group has a
    /// leader, or if this node knows nothing about the group.
    pub fn leaderless_since(&self, group: GroupId) -> Option<Duration> {
        self.leaderless.lock().get(&group).copied()
    }

    /// Waits until a Raft group's ongoing election has a winner, but for at most [`ELECTION_WAIT_MAX`] after the
    /// election began. A group that lacks a majority causes no wait, because its pre-votes fail and no election begins.
    pub async fn until_elected(&self, group: GroupId) {
        let Some(since) = self.elections.lock().get(&group).copied() else { return };
        let left = (since + ELECTION_WAIT_MAX).saturating_sub(self.clock.monotonic());
        let mut changes = self.changes();
        let elected = changes.wait_for(|_| self.of(group).is_none_or(|it| it.leader.is_some()));
        if !left.is_zero() {
            drop(tokio::time::timeout(left, elected).await);
        }
    }

    /// Marks this node as starved of CPU for the duration `time`, because one of its timers has fired late. A starved
    /// node may also be late in handling the messages of other nodes.
    pub fn note_starved(&self, time: Duration) {
        let until = self.clock.monotonic() + time;
        self.starved_until_ms.fetch_max(until.as_millis() as u64, Ordering::Relaxed);
    }

    /// Returns whether a timer of this node recently fired late; see [`Leadership::note_starved`].
    pub fn is_starved(&self) -> bool {
        (self.clock.monotonic().as_millis() as u64) < self.starved_until_ms.load(Ordering::Relaxed)
    }

    /// Records that a leader has resigned, because its entries do not reach the other nodes.
    pub fn note_undelivered_entries(&self) {
        self.has_undelivered_entries.store(true, Ordering::Relaxed);
    }

    /// Returns whether [`Leadership::note_undelivered_entries`] was called since the last call of this method.
    pub fn take_undelivered_entries(&self) -> bool {
        self.has_undelivered_entries.swap(false, Ordering::Relaxed)
    }

    fn lock_leaders(&self) -> MutexGuard<'_, BTreeMap<GroupId, KnownLeader>> {
        self.known.lock()
    }

    /// Returns a permit for a local replica to stand for election, or `None` while too many replicas hold one. The
    /// controller's replica always gets a permit, because all other groups depend on the controller.
    pub fn stand(&self, group: GroupId, is_in_use: bool) -> Option<ElectionPermit> {
        let take = |in_use: &Arc<AtomicUsize>| {
            let before = in_use.fetch_add(1, Ordering::AcqRel);
            let permit = ElectionPermit(Arc::clone(in_use));
            (before < CONCURRENT_ELECTIONS_MAX || group == GroupId::CONTROLLER).then_some(permit)
        };
        let reserved = || if is_in_use { take(&self.reserved_permits_in_use) } else { None };
        take(&self.election_permits_in_use).or_else(reserved)
    }

    /// Returns the queue in which this node's leaders wait before a planned transfer.
    pub fn transfer_turns(&self) -> Arc<Semaphore> {
        Arc::clone(&self.transfer_turns)
    }

    /// Records a report about the leader of a Raft group. A report from an older term is ignored. A report without a
    /// leader does not replace a leader that is already known for the same term.
    pub fn learn(&self, group: GroupId, term: Term, leader: Option<ReplicaId>) {
        self.put(group, KnownLeader { term, leader, led_here: None }, false);
        // Mark the group as leaderless if the replica has lost contact with its leader. The table still lists that
        // leader, so requests continue to go there.
        if self.of(group).is_none_or(|known| known.term <= term) {
            self.set_has_leader(group, leader.is_some());
        }
    }

    /// Records that the local replica `me` leads the Raft group, whose current membership is `members`.
    pub fn leads_here(&self, group: GroupId, term: Term, me: ReplicaId, members: Arc<Membership>) {
        self.publish_local_leader(group, term, me, members, false);
    }

    /// Like [`Leadership::leads_here`], but also records, in the same step, whether a crash could still undo `members`.
    pub fn publish_local_leader(
        &self,
        group: GroupId,
        term: Term,
        me: ReplicaId,
        members: Arc<Membership>,
        has_unsaved_members: bool,
    ) {
        let new = KnownLeader { term, leader: Some(me), led_here: Some(members) };
        self.put(group, new, has_unsaved_members);
        self.set_has_leader(group, true);
    }

    fn put(&self, group: GroupId, new: KnownLeader, has_unsaved_members: bool) {
        let mut known = self.lock_leaders();
        let is_news = known.get(&group).is_none_or(|old| {
            let says_more = new.leader.is_some() || old.leader.is_none();
            new.term > old.term || new.term == old.term && says_more && new != *old
        });
        if is_news {
            if new.leader.is_some() {
                self.led_terms.lock().insert(group, new.term);
                self.elections.lock().remove(&group);
            } else if known.get(&group).is_some_and(|old| old.term < new.term) {
                self.elections.lock().insert(group, self.clock.monotonic());
            }
            if has_unsaved_members {
                self.unsaved_members.lock().insert(group);
            } else {
                self.unsaved_members.lock().remove(&group);
            }
            let is_unchanged = |old: &KnownLeader| {
                old.led_here.is_some() && (old.term, old.leader) == (new.term, new.leader)
            };
            if new.led_here.is_none() {
                self.gained.lock().remove(group);
            } else if !known.get(&group).is_some_and(is_unchanged) {
                self.gained.lock().add(group);
            }
            known.insert(group, new);
            drop(known);
            self.changes.send_modify(|count| *count += 1);
        }
    }

    /// Records that the local replica `me` has stepped down or stopped. If the table lists `me` as the Raft group's
    /// leader, the leader is cleared.
    pub fn leads_no_more(&self, group: GroupId, me: ReplicaId) {
        self.clear_leader_if(group, |leader| leader == me);
    }

    /// Records another node's report that it does not lead the Raft group.
    pub fn learn_withdrawal(&self, group: GroupId, node: NodeId) {
        self.clear_leader_if(group, |leader| leader.node() == node);
    }

    fn clear_leader_if(&self, group: GroupId, has_stopped: impl Fn(ReplicaId) -> bool) {
        let mut known = self.lock_leaders();
        let led = |known: &&mut KnownLeader| known.leader.is_some_and(&has_stopped);
        let Some(entry) = known.get_mut(&group).filter(led) else {
            return;
        };
        entry.leader = None;
        entry.led_here = None;
        self.gained.lock().remove(group);
        self.set_has_leader(group, false);
        drop(known);
        self.changes.send_modify(|count| *count += 1);
    }

    /// Records that the local replica is starting with `term`, which it has read from disk.
    ///
    /// If the table has a higher term without a leader, it is lowered to `term`. The replica must have entered that
    /// higher term without persisting it, so no other replica has heard of it. If the table kept the higher term, it
    /// would ignore reports about the real leader as outdated.
    pub fn starts_at(&self, group: GroupId, term: Term) {
        if let Some(known) =
            self.lock_leaders().get_mut(&group).filter(|known| known.leader.is_none())
        {
            known.term = known.term.min(term);
        }
    }

    /// Discards the leadership state of a Raft group that no longer exists.
    pub fn forget(&self, group: GroupId) {
        self.lock_leaders().remove(&group);
        self.gained.lock().remove(group);
        self.led_terms.lock().remove(&group);
        self.unsaved_members.lock().remove(&group);
        self.elections.lock().remove(&group);
        self.set_has_leader(group, true);
    }

    /// Returns what this node knows about the leader of a Raft group.
    pub fn of(&self, group: GroupId) -> Option<KnownLeader> {
        self.lock_leaders().get(&group).cloned()
    }

    /// Returns the latest term in which a Raft group is known to have had a leader, or 0. Unlike the term of an
    /// election, which may never become durable, it cannot exceed the term of the next leader.
    pub fn last_led_term(&self, group: GroupId) -> Term {
        self.led_terms.lock().get(&group).copied().unwrap_or_default()
    }

    /// Returns all Raft groups that this node leads, in ascending order of group id.
    pub fn led_here(&self) -> Vec<(GroupId, KnownLeader)> {
        let known = self.lock_leaders();
        let here = known.iter().filter(|(_, known)| known.led_here.is_some());
        here.map(|(group, known)| (*group, known.clone())).collect()
    }

    /// Returns the leaderships that this node has gained since `cursor` and still holds, and advances the cursor.
    pub fn gained_since(&self, cursor: &mut LeadershipCursor) -> Vec<(GroupId, Term, ReplicaId)> {
        let known = self.lock_leaders();
        let gained = self.gained.lock();
        let groups = gained.groups.range(std::mem::replace(&mut cursor.0, gained.next_number)..);
        let leaderships = groups.filter_map(|(_, group)| {
            let known = known.get(group)?;
            Some((*group, known.term, known.leader?))
        });
        leaderships.collect()
    }

    /// Records that the membership which the local leader published last would now survive a crash.
    pub fn note_members_saved(&self, group: GroupId) {
        if self.unsaved_members.lock().remove(&group) {
            self.changes.send_modify(|count| *count += 1);
        }
    }

    /// Returns the term and the members of a Raft group that this node leads, unless a crash could still undo them.
    pub fn saved_members(&self, group: GroupId) -> Option<(Term, Arc<Membership>)> {
        let known = self.lock_leaders();
        let KnownLeader { term, led_here, .. } = known.get(&group)?;
        let members = led_here.clone().filter(|_| !self.unsaved_members.lock().contains(&group))?;
        Some((*term, members))
    }

    /// Subscribes to leadership changes. The watched value is a counter that increases with each change.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::{ManualClock, NodeId};

    #[test]
    fn a_cursor_sees_each_gained_leadership_once_and_none_that_has_ended() {
        let table = Leadership::default();
        let log = GroupId::LOG;
        let controller = GroupId::CONTROLLER;
        let me = ReplicaId::FIRST;
        let cursor = &mut LeadershipCursor::default();
        table.leads_here(log, Term(1), me, Arc::default());
        assert_eq!(table.gained_since(cursor), [(log, Term(1), me)]);
        let members = Membership { voters: [me].into(), ..Membership::default() };
        table.leads_here(log, Term(1), me, Arc::new(members));
        table.leads_here(controller, Term(1), me, Arc::default());
        table.learn(controller, Term(2), Some(ReplicaId::new(NodeId(2), 1)));
        assert_eq!(table.gained_since(cursor), []);
        table.leads_here(log, Term(2), me, Arc::default());
        assert_eq!(table.gained_since(cursor), [(log, Term(2), me)]);
        assert_eq!(table.gained_since(&mut LeadershipCursor::default()), [(log, Term(2), me)]);
        table.leads_no_more(log, me);
        assert_eq!(table.gained_since(&mut LeadershipCursor::default()), []);
        table.leads_here(log, Term(2), me, Arc::default());
        assert_eq!(table.gained_since(cursor), [(log, Term(2), me)]);
    }

    #[test]
    fn so_many_stand_for_election_at_a_time_and_the_controller_always_may() {
        let table = Leadership::default();
        let mut standing: Vec<_> =
            (0..CONCURRENT_ELECTIONS_MAX).map(|_| table.stand(GroupId::LOG, false)).collect();
        assert!(standing.iter().all(Option::is_some));
        assert!(table.stand(GroupId::LOG, false).is_none());
        let in_use: Vec<_> = std::iter::from_fn(|| table.stand(GroupId::LOG, true)).collect();
        assert_eq!(in_use.len(), CONCURRENT_ELECTIONS_MAX, "idle partitions hold up no other");
        assert!(table.stand(GroupId::CONTROLLER, false).is_some());
        standing.pop();
        assert!(table.stand(GroupId::LOG, false).is_some(), "a refused one takes no place");
    }

    #[test]
    fn the_newest_term_wins_and_a_known_leader_is_not_forgotten_within_it() {
        let table = Leadership::default();
        let changes = table.changes();
        let one = ReplicaId::new(NodeId(1), 1);
        let two = ReplicaId::new(NodeId(2), 2);
        table.learn(GroupId::LOG, Term(3), Some(one));
        table.learn(GroupId::LOG, Term(2), Some(two));
        table.learn(GroupId::LOG, Term(3), None);
        assert_eq!(table.of(GroupId::LOG).and_then(|known| known.leader), Some(one));
        assert_eq!(*changes.borrow(), 1, "old news wakes nobody");
        table.leads_here(GroupId::LOG, Term(4), two, Arc::new(Membership::lone(two)));
        assert_eq!(table.led_here().len(), 1);
        table.leads_no_more(GroupId::LOG, two);
        assert_eq!(table.of(GroupId::LOG).and_then(|known| known.leader), None);
        assert!(table.led_here().is_empty());
    }

    #[test]
    fn members_never_count_as_saved_because_other_members_are() {
        let table = Leadership::default();
        let me = ReplicaId::FIRST;
        table.publish_local_leader(GroupId::LOG, Term(2), me, Arc::default(), true);
        table.publish_local_leader(
            GroupId::LOG,
            Term(1),
            me,
            Arc::new(Membership::lone(me)),
            false,
        );
        assert!(table.saved_members(GroupId::LOG).is_none());
        table.note_members_saved(GroupId::LOG);
        assert_eq!(table.saved_members(GroupId::LOG).unwrap().0, Term(2));
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_election_is_waited_for_and_not_for_long() {
        let table = Leadership::new(Arc::new(ManualClock::default()));
        let one = ReplicaId::new(NodeId(1), 1);
        let waited = async |meanwhile: &dyn Fn()| {
            let began = tokio::time::Instant::now();
            tokio::join!(table.until_elected(GroupId::LOG), async { meanwhile() });
            began.elapsed()
        };
        table.learn(GroupId::LOG, Term(1), Some(one));
        table.leads_no_more(GroupId::LOG, one);
        assert_eq!(waited(&|| {}).await, Duration::ZERO, "it has lost its majority");
        table.learn(GroupId::LOG, Term(2), None);
        assert!((1..=1_001).contains(&waited(&|| {}).await.as_millis()));
        assert_eq!(waited(&|| table.learn(GroupId::LOG, Term(2), Some(one))).await, Duration::ZERO);
    }

    #[test]
    fn a_term_that_was_not_written_does_not_hide_the_leader() {
        let table = Leadership::default();
        let one = ReplicaId::new(NodeId(1), 1);
        table.learn(GroupId::LOG, Term(2), None);
        table.starts_at(GroupId::LOG, Term(1));
        table.learn(GroupId::LOG, Term(1), Some(one));
        table.starts_at(GroupId::LOG, Term(0));
        let known = table.of(GroupId::LOG).unwrap();
        assert_eq!((known.term, known.leader), (Term(1), Some(one)));
    }

    #[test]
    fn it_is_known_since_when_a_group_has_no_leader() {
        let clock = Arc::new(ManualClock::default());
        let table = Leadership::new(Arc::clone(&clock) as Arc<dyn Clock>);
        let one = ReplicaId::new(NodeId(1), 1);
        assert_eq!(table.leaderless_since(GroupId::LOG), None, "nothing was heard of it");
        table.learn(GroupId::LOG, Term(3), Some(one));
        assert_eq!(table.leaderless_since(GroupId::LOG), None);
        clock.advance(Duration::from_secs(1));
        let lost_at = clock.monotonic();
        table.leads_no_more(GroupId::LOG, one);
        clock.advance(Duration::from_secs(1));
        table.learn(GroupId::LOG, Term(4), None);
        assert_eq!(
            table.leaderless_since(GroupId::LOG),
            Some(lost_at),
            "another term is no leader"
        );
        table.learn(GroupId::LOG, Term(4), Some(one));
        assert_eq!(table.leaderless_since(GroupId::LOG), None);
        // Contact with the leader is lost, but the table keeps that leader until the term changes.
        table.learn(GroupId::LOG, Term(4), None);
        assert_eq!(table.leaderless_since(GroupId::LOG), Some(clock.monotonic()));
        assert_eq!(table.of(GroupId::LOG).and_then(|known| known.leader), Some(one));
        table.learn(GroupId::LOG, Term(4), Some(one));
        assert_eq!(table.leaderless_since(GroupId::LOG), None);
    }
}
