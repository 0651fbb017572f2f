//! The leader of each group, as far as this node knows. Its own replicas report their
//! groups; for other groups it relies on the reports of the nodes that lead them.

use super::conditions::NodeConditions;
use super::names::Names;
use duramen_model::{Clock, GroupId, Membership, ReplicaId, SystemClock, Term};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;

// Names in earlier releases.
#[doc(hidden)]
pub use ElectionPermit as Standing;
#[doc(hidden)]
pub use KnownLeader as Known;

/// How many replicas of this node may stand for election at a time. A thousand at
/// once would slow each other down until every election times out and starts again.
const STANDING_MAX: usize = 32;

/// For how long after the beginning of an election an answer waits for the winner, so that it can name it.
pub const ELECTION_WAIT_MAX: Duration = Duration::from_secs(1);

/// Shared; callable from any thread.
#[derive(Debug)]
pub struct Leadership {
    known: Mutex<BTreeMap<GroupId, KnownLeader>>,
    /// Groups whose replicas hear no leader, and since when (monotonic time). Locked after `known`.
    leaderless: Mutex<BTreeMap<GroupId, Duration>>,
    /// Groups whose term has risen without a leader, and since when. Locked after `known`.
    elections: Mutex<BTreeMap<GroupId, Duration>>,
    clock: Arc<dyn Clock>,
    /// Counts changes.
    changes: watch::Sender<u64>,
    standing: Arc<AtomicUsize>,
    /// Until when the node counts as starved (monotonic time, in milliseconds).
    starved_until_ms: AtomicU64,
    names: Names,
    conditions: NodeConditions,
}

/// Permission to stand for election, until it is dropped.
#[derive(Debug)]
pub struct ElectionPermit(Arc<AtomicUsize>);

impl Drop for ElectionPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

/// What is known of one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownLeader {
    /// The newest term heard of.
    pub term: Term,
    /// Its leader; `None` if none is known.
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
    /// For a node that knows no group yet.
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

    /// Remembers since when a group has no leader.
    fn is_led(&self, group: GroupId, is_led: bool) {
        let mut leaderless = self.leaderless.lock();
        if is_led {
            leaderless.remove(&group);
        } else {
            leaderless.entry(group).or_insert_with(|| self.clock.monotonic());
        }
    }

    /// Since when a group has had no known leader (monotonic time); `None` if it has one, or is not known at all.
    pub fn leaderless_since(&self, group: GroupId) -> Option<Duration> {
        self.leaderless.lock().get(&group).copied()
    }

    /// Waits for the group's next leader, if its election began less than [`ELECTION_WAIT_MAX`] ago. A group without a
    /// majority has none: only a pre-vote raises the term.
    pub async fn until_elected(&self, group: GroupId) {
        let Some(since) = self.elections.lock().get(&group).copied() else { return };
        let left = (since + ELECTION_WAIT_MAX).saturating_sub(self.clock.monotonic());
        let mut changes = self.changes();
        let elected = changes.wait_for(|_| self.of(group).is_none_or(|it| it.leader.is_some()));
        if !left.is_zero() {
            drop(tokio::time::timeout(left, elected).await);
        }
    }

    /// Records that a timer of this node was late: for `time`, it may also be late with other nodes' messages.
    pub fn note_starved(&self, time: Duration) {
        let until = self.clock.monotonic() + time;
        self.starved_until_ms.fetch_max(until.as_millis() as u64, Ordering::Relaxed);
    }

    /// See [`Leadership::note_starved`].
    pub fn is_starved(&self) -> bool {
        (self.clock.monotonic().as_millis() as u64) < self.starved_until_ms.load(Ordering::Relaxed)
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<GroupId, KnownLeader>> {
        self.known.lock()
    }

    /// Permission for a replica of this node to stand for election; `None` while too many do.
    /// The controller's replica always gets it, because all other groups need the controller.
    pub fn stand(&self, group: GroupId) -> Option<ElectionPermit> {
        let before = self.standing.fetch_add(1, Ordering::AcqRel);
        let standing = ElectionPermit(Arc::clone(&self.standing));
        (before < STANDING_MAX || group == GroupId::CONTROLLER).then_some(standing)
    }

    /// Records the leader of a group. Reports of older terms are ignored. So
    /// is a report without a leader, if the leader of that term is known.
    pub fn learn(&self, group: GroupId, term: Term, leader: Option<ReplicaId>) {
        self.put(group, KnownLeader { term, leader, led_here: None });
        // Without contact to its leader a replica is leaderless, though requests are still sent to that leader.
        if self.of(group).is_none_or(|known| known.term <= term) {
            self.is_led(group, leader.is_some());
        }
    }

    /// Records that a replica of this node leads the group, with these members.
    pub fn leads_here(&self, group: GroupId, term: Term, me: ReplicaId, members: Arc<Membership>) {
        self.put(group, KnownLeader { term, leader: Some(me), led_here: Some(members) });
        self.is_led(group, true);
    }

    fn put(&self, group: GroupId, new: KnownLeader) {
        let mut known = self.known();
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
        let mut known = self.known();
        let led = |known: &&mut KnownLeader| known.leader == Some(me);
        let Some(entry) = known.get_mut(&group).filter(led) else {
            return;
        };
        (entry.leader, entry.led_here) = (None, None);
        self.is_led(group, false);
        drop(known);
        self.changes.send_modify(|count| *count += 1);
    }

    /// Records that the replica of this node starts from what its disk has. A later term without a leader is one that it
    /// could not write: no other replica has heard of it, and it would hide their leader.
    pub fn starts_at(&self, group: GroupId, term: Term) {
        if let Some(known) = self.known().get_mut(&group).filter(|known| known.leader.is_none()) {
            known.term = known.term.min(term);
        }
    }

    /// Forgets a group that is gone.
    pub fn forget(&self, group: GroupId) {
        self.known().remove(&group);
        self.elections.lock().remove(&group);
        self.is_led(group, true);
    }

    /// What is known of a group.
    pub fn of(&self, group: GroupId) -> Option<KnownLeader> {
        self.known().get(&group).cloned()
    }

    /// All groups that replicas of this node lead, in ascending order.
    pub fn led_here(&self) -> Vec<(GroupId, KnownLeader)> {
        let known = self.known();
        let here = known.iter().filter(|(_, known)| known.led_here.is_some());
        here.map(|(group, known)| (*group, known.clone())).collect()
    }

    /// Signals each change, by a number that grows.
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
        let (one, two) = (ReplicaId::new(NodeId(1), 1), ReplicaId::new(NodeId(2), 2));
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
        let (table, one) = (Leadership::default(), ReplicaId::new(NodeId(1), 1));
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
        // The leader is not heard for a while, but stays known within its term.
        table.learn(GroupId::LOG, Term(4), None);
        assert_eq!(table.leaderless_since(GroupId::LOG), Some(clock.monotonic()));
        assert_eq!(table.of(GroupId::LOG).and_then(|known| known.leader), Some(one));
        table.learn(GroupId::LOG, Term(4), Some(one));
        assert_eq!(table.leaderless_since(GroupId::LOG), None);
    }
}
