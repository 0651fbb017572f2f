//! The leader of each Raft group, as far as this node knows. Local replicas report on their own groups. For other
//! groups, the node relies on reports from the nodes that lead them.

use super::conditions::NodeConditions;
use super::names::Names;
use duramen_model::{Clock, GroupId, Membership, ReplicaId, SystemClock, Term};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;

// Aliases that keep the type names of earlier releases working.
#[doc(hidden)]
pub use ElectionPermit as Standing;
#[doc(hidden)]
pub use KnownLeader as Known;

/// The maximum number of this node's replicas that may stand for election at once. A thousand concurrent elections
/// would slow each other down until all of them time out and restart.
const STANDING_MAX: usize = 32;

/// The time after the start of an election during which a response waits for the winner, in order to name the new
/// leader.
pub const ELECTION_WAIT_MAX: Duration = Duration::from_secs(1);

/// The table of known leaders. It is shared, and callable from any thread.
#[derive(Debug)]
pub struct Leadership {
    known: Mutex<BTreeMap<GroupId, KnownLeader>>,
    /// The groups whose replicas have no contact with a leader, with the monotonic time at which they lost it. Lock
    /// order: after `known`.
    leaderless: Mutex<BTreeMap<GroupId, Duration>>,
    /// The groups whose term has increased without a leader, with the time of the increase. Locked after `known`.
    elections: Mutex<BTreeMap<GroupId, Duration>>,
    clock: Arc<dyn Clock>,
    /// A counter that increases at each change of the table, to wake subscribers.
    changes: watch::Sender<u64>,
    standing: Arc<AtomicUsize>,
    /// The monotonic time in milliseconds until which the node counts as starved of CPU, because one of its timers
    /// fired late.
    starved_until_ms: AtomicU64,
    names: Names,
    conditions: NodeConditions,
}

/// A permit to stand for election, which is released when dropped.
#[derive(Debug)]
pub struct ElectionPermit(Arc<AtomicUsize>);

impl Drop for ElectionPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The known leadership state of one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownLeader {
    /// The highest known term.
    pub term: Term,
    /// The leader in that term, if known.
    pub leader: Option<ReplicaId>,
    /// Set if the leader is a replica of this node: the group's members as that replica has applied them.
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
        let (known, leaderless, elections, standing, starved_until_ms, names) = Default::default();
        let changes = watch::channel(0).0;
        let conditions = NodeConditions::default();
        Self {
            known,
            leaderless,
            elections,
            clock,
            changes,
            standing,
            starved_until_ms,
            names,
            conditions,
        }
    }

    /// The conditions of the nodes, which decide where leaders should be.
    #[doc(hidden)]
    pub fn conditions(&self) -> &NodeConditions {
        &self.conditions
    }

    /// The names of the nodes that lead and follow.
    #[doc(hidden)]
    pub fn names(&self) -> &Names {
        &self.names
    }

    /// Records whether a group has a leader and, if not, the time since which it has had none.
    fn set_has_leader(&self, group: GroupId, is_led: bool) {
        let mut leaderless = self.leaderless.lock();
        if is_led {
            leaderless.remove(&group);
        } else {
            leaderless.entry(group).or_insert_with(|| self.clock.monotonic());
        }
    }

    /// Returns the monotonic time since which a group has had no known leader, or `None` if it has a leader or is
    /// unknown.
    pub fn leaderless_since(&self, group: GroupId) -> Option<Duration> {
        self.leaderless.lock().get(&group).copied()
    }

    /// Waits for the group's next leader, if its election began less than [`ELECTION_WAIT_MAX`] ago. A group without a
    /// majority holds no election, because the term only increases after a successful pre-vote.
    pub async fn until_elected(&self, group: GroupId) {
        let Some(since) = self.elections.lock().get(&group).copied() else { return };
        let left = (since + ELECTION_WAIT_MAX).saturating_sub(self.clock.monotonic());
        let mut changes = self.changes();
        let elected = changes.wait_for(|_| self.of(group).is_none_or(|it| it.leader.is_some()));
        if !left.is_zero() {
            drop(tokio::time::timeout(left, elected).await);
        }
    }

    /// Records that a timer of this node fired late. For the duration `time`, the node may also be late in handling
    /// other nodes' messages.
    pub fn note_starved(&self, time: Duration) {
        let until = self.clock.monotonic() + time;
        self.starved_until_ms.fetch_max(until.as_millis() as u64, Ordering::Relaxed);
    }

    /// Returns whether a timer of this node recently fired late; see [`Leadership::note_starved`].
    pub fn is_starved(&self) -> bool {
        (self.clock.monotonic().as_millis() as u64) < self.starved_until_ms.load(Ordering::Relaxed)
    }

    fn lock_leaders(&self) -> MutexGuard<'_, BTreeMap<GroupId, KnownLeader>> {
        self.known.lock()
    }

    /// Returns a permit for a local replica to stand for election, or `None` while too many replicas hold one. The
    /// controller's replica always gets a permit, because all other groups depend on the controller.
    pub fn stand(&self, group: GroupId) -> Option<ElectionPermit> {
        let before = self.standing.fetch_add(1, Ordering::AcqRel);
        let standing = ElectionPermit(Arc::clone(&self.standing));
        (before < STANDING_MAX || group == GroupId::CONTROLLER).then_some(standing)
    }

    /// Records the leader of a group. Ignores reports from older terms, and reports without a leader if the leader of
    /// that term is already known.
    pub fn learn(&self, group: GroupId, term: Term, leader: Option<ReplicaId>) {
        self.put(group, KnownLeader { term, leader, led_here: None });
        // A replica that has lost contact with its leader counts as leaderless, although requests are still sent to
        // that leader.
        if self.of(group).is_none_or(|known| known.term <= term) {
            self.set_has_leader(group, leader.is_some());
        }
    }

    /// Records that a replica of this node leads the group, with these members.
    pub fn leads_here(&self, group: GroupId, term: Term, me: ReplicaId, members: Arc<Membership>) {
        self.put(group, KnownLeader { term, leader: Some(me), led_here: Some(members) });
        self.set_has_leader(group, true);
    }

    fn put(&self, group: GroupId, new: KnownLeader) {
        let mut known = self.lock_leaders();
        let is_news = known.get(&group).is_none_or(|old| {
            let says_more = new.leader.is_some() || old.leader.is_none();
            new.term > old.term || new.term == old.term && says_more && new != *old
        });
        if is_news {
            if new.leader.is_some() {
                self.elections.lock().remove(&group);
            } else if known.get(&group).is_some_and(|old| old.term < new.term) {
                self.elections.lock().insert(group, self.clock.monotonic());
            }
            known.insert(group, new);
            drop(known);
            self.changes.send_modify(|count| *count += 1);
        }
    }

    /// Records that the replica of this node stepped down or stopped. If it was the known leader, there is none now.
    pub fn leads_no_more(&self, group: GroupId, me: ReplicaId) {
        let mut known = self.lock_leaders();
        let led = |known: &&mut KnownLeader| known.leader == Some(me);
        let Some(entry) = known.get_mut(&group).filter(led) else {
            return;
        };
        entry.leader = None;
        entry.led_here = None;
        self.set_has_leader(group, false);
        drop(known);
        self.changes.send_modify(|count| *count += 1);
    }

    /// Records that the local replica is starting from the term on its disk. If the table has a higher term without a
    /// leader, the replica entered that term but failed to persist it, so no other replica has heard of it. That term
    /// is discarded, because reports of the real leader would otherwise be ignored as outdated.
    pub fn starts_at(&self, group: GroupId, term: Term) {
        if let Some(known) =
            self.lock_leaders().get_mut(&group).filter(|known| known.leader.is_none())
        {
            known.term = known.term.min(term);
        }
    }

    /// Removes a group that no longer exists from the table.
    pub fn forget(&self, group: GroupId) {
        self.lock_leaders().remove(&group);
        self.elections.lock().remove(&group);
        self.set_has_leader(group, true);
    }

    /// Returns the known leadership state of a group.
    pub fn of(&self, group: GroupId) -> Option<KnownLeader> {
        self.lock_leaders().get(&group).cloned()
    }

    /// All groups that replicas of this node lead, in ascending order.
    pub fn led_here(&self) -> Vec<(GroupId, KnownLeader)> {
        let known = self.lock_leaders();
        let here = known.iter().filter(|(_, known)| known.led_here.is_some());
        here.map(|(group, known)| (*group, known.clone())).collect()
    }

    /// Subscribes to a counter that increases with each change.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::{ManualClock, NodeId};

    #[test]
    fn so_many_stand_for_election_at_a_time_and_the_controller_always_may() {
        let table = Leadership::default();
        let mut standing: Vec<_> = (0..STANDING_MAX).map(|_| table.stand(GroupId::LOG)).collect();
        assert!(standing.iter().all(Option::is_some));
        assert!(table.stand(GroupId::LOG).is_none());
        assert!(table.stand(GroupId::CONTROLLER).is_some());
        standing.pop();
        assert!(table.stand(GroupId::LOG).is_some(), "a refused one takes no place");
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
