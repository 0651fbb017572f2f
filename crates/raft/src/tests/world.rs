//! A simulated Raft group. Its disks are slow and lose unflushed writes in a crash, and its network loses, duplicates
//! and reorders messages. A checker verifies Raft's invariants across all replicas. One seed determines the whole run.

use super::disk::{SimulatedRaftDisk, SimulatedRaftWrite};
use super::*;
use bytes::Bytes;
use duramen_model::{Chance, CommitNotice, PeerEntry, PeerPayload};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A bug that is injected on purpose, to test that the checker detects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedRaftBug {
    None,
    /// Writes are reported as durable before they are.
    EarlyReports,
    /// A replica does not persist its vote, and so forgets it in a crash.
    ForgottenVotes,
    /// Each replica starts with a different list of initial voters.
    OwnFounders,
}

struct SimulatedRaftReplica {
    raft: Option<PartitionRaft>,
    disk: SimulatedRaftDisk,
    queue: VecDeque<SimulatedRaftWrite>,
    payloads: BTreeMap<(u64, u64), PeerPayload>,
    proposed: BTreeMap<u64, PeerPayload>,
    applied: u64,
    starts: u64,
    /// The highest term in any message that the replica has sent, not counting pre-votes.
    highest_sent_term: u64,
    reads: BTreeMap<u64, u64>,
}

pub struct SimulatedRaftGroup {
    random: Chance,
    bug: InjectedRaftBug,
    nodes: BTreeMap<ReplicaId, SimulatedRaftReplica>,
    net: Vec<PeerMessage>,
    notices: Vec<CommitNotice>,
    cut: BTreeSet<(ReplicaId, ReplicaId)>,
    pub loss_percent: u64,
    values: u64,
    wanted: Vec<ReplicaId>,
    /// The voters that the group begins with.
    founders: Vec<ReplicaId>,
    /// The leader that the checker has seen in each term.
    leaders: BTreeMap<u64, ReplicaId>,
    /// The candidate that each replica has voted for in each term.
    votes: BTreeMap<(ReplicaId, u64), ReplicaId>,
    /// The term and payload of each committed entry, by index.
    committed: BTreeMap<u64, (u64, Vec<u8>)>,
    pub counts: RaftEventCounts,
}

/// Counts events, so that a test can check that its simulation really had elections, commits and faults.
#[derive(Debug, Default, Clone, Copy)]
pub struct RaftEventCounts {
    pub leaders: u64,
    pub committed: u64,
    pub crashes: u64,
    pub installs: u64,
    pub memberships: u64,
    pub joint: u64,
    pub reads: u64,
}

fn shown(payload: &PeerPayload) -> Vec<u8> {
    match payload {
        PeerPayload::Data(groups) => groups.concat(),
        PeerPayload::Internal(bytes) => [&[0xff], &bytes[..]].concat(),
        PeerPayload::Stored => panic!("a log holds payloads"),
    }
}

impl SimulatedRaftGroup {
    /// Creates a Raft group of `nodes` replicas, of which the first `founders` are the initial voters. Some replicas
    /// start only later.
    pub fn new(seed: u64, nodes: u32, founders: u32, bug: InjectedRaftBug) -> Self {
        let wanted: Vec<ReplicaId> = (1..=nodes).map(replica).collect();
        let node = || SimulatedRaftReplica {
            raft: None,
            disk: SimulatedRaftDisk::default(),
            queue: VecDeque::new(),
            payloads: BTreeMap::new(),
            proposed: BTreeMap::new(),
            applied: 0,
            starts: 0,
            highest_sent_term: 0,
            reads: BTreeMap::new(),
        };
        let mut world = Self {
            random: Chance::new(seed),
            bug,
            nodes: wanted.iter().map(|id| (*id, node())).collect(),
            net: Vec::new(),
            notices: Vec::new(),
            cut: BTreeSet::new(),
            loss_percent: 2,
            values: 0,
            wanted: wanted.clone(),
            founders: (1..=founders).map(replica).collect(),
            leaders: BTreeMap::new(),
            votes: BTreeMap::new(),
            committed: BTreeMap::new(),
            counts: RaftEventCounts::default(),
        };
        for id in wanted {
            if world.below(4) > 0 {
                world.start(id);
            }
        }
        world
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    fn any(&mut self) -> ReplicaId {
        let ids: Vec<ReplicaId> = self.nodes.keys().copied().collect();
        ids[self.below(ids.len() as u64) as usize]
    }

    fn node(&mut self, id: ReplicaId) -> &mut SimulatedRaftReplica {
        self.nodes.get_mut(&id).expect("a node of this world")
    }

    fn start(&mut self, id: ReplicaId) {
        let founders = self.founders.clone();
        let bug = self.bug;
        let node = self.node(id);
        if node.raft.is_some() {
            return;
        }
        node.starts += 1;
        let founders = match bug {
            InjectedRaftBug::OwnFounders if node.disk.hard.is_none() => vec![id],
            _ if founders.len() == 1 && id != founders[0] => Vec::new(), // founder is in the log
            _ => founders,
        };
        let terms = node.disk.terms();
        let recovered = RecoveredRaftState { hard_state: node.disk.hard.clone(), terms };
        let config = RaftConfig { seed: id.raw() ^ node.starts << 17, me: id, ..config(1) };
        let raft = PartitionRaft::start(
            config,
            &founders,
            recovered,
            Rc::new(FakeEntrySizeLookup),
            &silent(),
        );
        let raft = raft.expect("what was written can be started from");
        assert!(
            raft.term().0 >= node.highest_sent_term,
            "{id} forgot term {}: {raft:?}",
            node.highest_sent_term
        );
        node.payloads.clear();
        for (index, (term, payload)) in (node.disk.before.0 + 1..).zip(&node.disk.log) {
            node.payloads.insert((index, *term), payload.clone());
        }
        node.applied = node.disk.before.0;
        node.raft = Some(raft);
        self.carry_out(id);
    }

    /// Crashes a replica. Its disk keeps all completed writes, and a random prefix of the queued writes.
    fn crash(&mut self, id: ReplicaId) {
        let bug = self.bug;
        let some = self.below(self.nodes[&id].queue.len() as u64 + 1);
        let node = self.node(id);
        let flushed: Vec<SimulatedRaftWrite> = node.queue.drain(..).take(some as usize).collect();
        flushed.into_iter().for_each(|write| {
            node.disk.write(write, bug);
        });
        node.raft = None;
        node.proposed = BTreeMap::new();
        node.reads.clear();
        self.counts.crashes += 1;
    }

    /// Completes up to `count` of a replica's queued disk writes.
    fn flush(&mut self, id: ReplicaId, count: usize) {
        let bug = self.bug;
        for _ in 0..count {
            let node = self.node(id);
            let Some(write) = node.queue.pop_front() else { break };
            if let Some(number) = node.disk.write(write, bug)
                && let Some(raft) = &mut node.raft
            {
                raft.persisted(number);
                self.carry_out(id);
            }
        }
    }

    fn carry_out(&mut self, id: ReplicaId) {
        while let Some(effects) = self.node(id).raft.as_mut().and_then(PartitionRaft::step) {
            let early = self.bug == InjectedRaftBug::EarlyReports;
            let node = self.node(id);
            let writes = effects.hard_state.is_some()
                || effects.install.is_some()
                || !effects.entries.is_empty();
            node.queue.extend(effects.hard_state.map(SimulatedRaftWrite::Hard));
            if let Some(start) = effects.install {
                node.applied = start.index.0;
                node.queue.push_back(SimulatedRaftWrite::Start(start));
                self.counts.installs += 1;
            }
            let node = self.nodes.get_mut(&id).expect("a node");
            for RaftEntryToAppend { term, index, content } in effects.entries {
                let payload = match content {
                    RaftEntryContent::Internal(bytes) => PeerPayload::Internal(bytes),
                    RaftEntryContent::Data(_) => match node.proposed.remove(&index.0) {
                        Some(payload) => payload,
                        None => node.payloads[&(index.0, term.0)].clone(),
                    },
                };
                node.payloads.insert((index.0, term.0), payload.clone());
                node.queue.push_back(SimulatedRaftWrite::Entry(index, term, payload));
            }
            if writes {
                node.queue.push_back(SimulatedRaftWrite::Done(effects.number));
                if early {
                    node.raft.as_mut().expect("runs").persisted(effects.number);
                }
            }
            for read in effects.reads {
                let asked = node.reads.remove(&read.read);
                assert!(asked.is_none_or(|seen| read.index.0 >= seen), "a stale read at {id}");
                self.counts.reads += 1;
            }
            if effects.membership_changed {
                self.counts.memberships += 1;
                let joint = node.raft.as_ref().is_some_and(|raft| raft.membership().is_joint());
                self.counts.joint += u64::from(joint);
            }
            if let Some(index) = effects.committed {
                self.apply(id, index.0);
            }
            effects.messages.into_iter().for_each(|message| self.send(id, message));
            self.check_leader(id);
        }
    }

    /// Applies a replica's entries up to the index `upto`. Checks that each entry is on that replica's disk, and that
    /// all replicas apply the same entries in the same order.
    fn apply(&mut self, id: ReplicaId, upto: u64) {
        let node = self.nodes.get_mut(&id).expect("a node");
        assert!(upto > node.applied, "{id} applies {upto} again after {}", node.applied);
        for index in node.applied + 1..=upto {
            let Some((term, payload)) = node.disk.entry(index) else {
                assert!(self.bug != InjectedRaftBug::None, "{id} applies {index} off its disk");
                panic!("caught: applied before it was durable");
            };
            let entry = (*term, shown(payload));
            let known = self.committed.entry(index).or_insert_with(|| entry.clone());
            assert_eq!(*known, entry, "{id} applies something else at {index}");
        }
        node.applied = upto;
        self.counts.committed = self.committed.len() as u64;
    }

    /// Checks that a term has only one leader, which has all committed entries.
    fn check_leader(&mut self, id: ReplicaId) {
        let node = &self.nodes[&id];
        let Some(raft) = node.raft.as_ref().filter(|raft| raft.role() == Role::Leader) else {
            return;
        };
        let term = raft.term().0;
        match self.leaders.insert(term, id) {
            Some(other) => assert_eq!(other, id, "two leaders in term {term}"),
            None => {
                self.counts.leaders += 1;
                let terms = raft.terms();
                let kept = self.committed.range(terms.first().0..);
                for (index, (was, _)) in kept {
                    let has = terms.term(RaftIndex(*index));
                    assert_eq!(has, Some(Term(*was)), "leader {id} of {term} lost {index}");
                }
            }
        }
    }

    fn send(&mut self, from: ReplicaId, mut message: PeerMessage) {
        let node = self.nodes.get_mut(&from).expect("a node");
        if !matches!(message.kind, PeerKind::PreVote | PeerKind::PreVoteAnswer) {
            node.highest_sent_term = node.highest_sent_term.max(message.term.0);
        }
        if message.kind == PeerKind::VoteAnswer && !message.reject {
            let before = self.votes.insert((from, message.term.0), message.to);
            let same = before.is_none_or(|to| to == message.to);
            assert!(same, "{from} voted twice in {}", message.term);
        }
        for PeerEntry { index, term, payload } in &mut message.entries {
            let kept = node.payloads.get(&(index.0, term.0));
            *payload = kept.expect("what is sent was proposed or received").clone();
        }
        if let Some(snapshot) = &mut message.snapshot {
            snapshot.state = Bytes::copy_from_slice(&snapshot.index.0.to_be_bytes());
        }
        let lost = self.below(100) < self.loss_percent;
        if lost || self.cut.contains(&(from, message.to)) || self.net.len() > 2000 {
            if self.below(4) == 0
                && let Some(raft) = &mut self.node(from).raft
            {
                raft.report_unreachable(message.to);
            }
            return;
        }
        self.net.push(message);
    }

    fn deliver(&mut self, at: usize, twice: bool) {
        let message = if twice { self.net[at].clone() } else { self.net.swap_remove(at) };
        let to = message.to;
        if self.cut.contains(&(message.from, to)) {
            return;
        }
        let node = self.node(to);
        let Some(raft) = &mut node.raft else { return };
        for PeerEntry { index, term, payload } in &message.entries {
            node.payloads.insert((index.0, term.0), payload.clone());
        }
        match raft.receive(&message) {
            Ok(())
            | Err(RaftError::Peer {
                fault: InvalidPeerMessage::NotMember | InvalidPeerMessage::Unsolicited,
                ..
            }) => {}
            Err(error) => panic!("{to} refuses {message:?}: {error}"),
        }
        self.carry_out(to);
    }

    fn propose(&mut self, id: ReplicaId) {
        self.values += 1;
        let value = Bytes::copy_from_slice(&self.values.to_be_bytes());
        let node = self.node(id);
        let Some(raft) = &mut node.raft else { return };
        if let Ok(index) = raft.propose(EntryPayloadPlaceholder { records: 1, bytes: 8 }) {
            let payload = PeerPayload::Data(vec![value]);
            node.payloads.insert((index.0, raft.term().0), payload.clone());
            node.proposed.insert(index.0, payload);
        } else {
            assert!(node.proposed.is_empty() || raft.role() == Role::Leader);
        }
        self.carry_out(id);
    }

    fn read(&mut self, id: ReplicaId) {
        let newest = self.committed.last_key_value().map_or(0, |(index, _)| *index);
        self.values += 1;
        let number = self.values;
        let node = self.node(id);
        let Some(raft) = &mut node.raft else { return };
        node.reads.insert(number, newest);
        raft.read_index(number);
        self.carry_out(id);
    }

    fn reconcile(&mut self, id: ReplicaId) {
        let wanted = self.wanted.clone();
        let node = self.node(id);
        let Some(raft) = node.raft.as_mut().filter(|raft| raft.role() == Role::Leader) else {
            return;
        };
        let members = raft.membership().clone();
        match reconcile(id, &members, &raft.progress(), raft.last(), &wanted, &[]) {
            Some(MembershipReconcileAction::Change(change)) => drop(raft.change(&change)),
            Some(MembershipReconcileAction::Transfer(to)) => raft.transfer(to),
            None => {}
        }
        self.carry_out(id);
    }

    fn compact(&mut self, id: ReplicaId) {
        let by = self.below(20);
        let node = self.node(id);
        let begins = |write: &SimulatedRaftWrite| matches!(write, SimulatedRaftWrite::Start(_));
        let Some(raft) = &mut node.raft else { return };
        let upto = node.applied.saturating_sub(by);
        if upto <= node.disk.before.0 || node.queue.iter().any(begins) {
            return;
        }
        raft.compact(RaftIndex(upto + 1));
        while node.disk.before.0 < upto {
            let (term, _) = node.disk.log.pop_front().expect("applied is on the disk");
            node.disk.before = (node.disk.before.0 + 1, term);
        }
    }

    fn tick(&mut self, id: ReplicaId) {
        let is_starved = self.loss_percent > 0 && self.below(2) == 0;
        if let Some(raft) = &mut self.node(id).raft {
            if is_starved { raft.tick_starved() } else { raft.tick() }
        }
        self.carry_out(id);
    }

    /// Makes replica `id` announce its commit index if it is the leader. Then delivers one random commit notice, which
    /// may be stale or a duplicate.
    fn announce(&mut self, id: ReplicaId) {
        if let Some(raft) = &mut self.nodes.get_mut(&id).expect("a node").raft {
            raft.announce_commits(|notice| self.notices.push(notice));
        }
        let back = if self.below(2) == 0 { 0 } else { self.below(self.notices.len() as u64 + 1) };
        let Some(notice) = self.notices.iter().nth_back(back as usize).copied() else { return };
        self.node(notice.to).raft.iter_mut().for_each(|raft| raft.learn_commit(&notice));
        self.carry_out(notice.to);
    }

    /// Performs one random action.
    pub fn act(&mut self) {
        let id = self.any();
        match self.below(1000) {
            0..=329 => self.tick(id),
            330..=349 => self.announce(id),
            350..=749 if !self.net.is_empty() => {
                let at = self.below(self.net.len() as u64) as usize;
                let twice = self.below(20) == 0;
                self.deliver(at, twice);
            }
            750..=869 => {
                let count = self.below(6) as usize;
                self.flush(id, count);
            }
            870..=919 => self.propose(id),
            920..=934 => self.read(id),
            935..=954 => self.reconcile(id),
            955..=964 => self.compact(id),
            965..=969 => self.crash(id),
            970..=984 => self.start(id),
            985..=987 => {
                let other = self.any();
                self.cut.extend([(id, other), (other, id)]);
            }
            988..=992 => self.cut.clear(),
            993..=994 => {
                let alone = id;
                let others: Vec<ReplicaId> = self.nodes.keys().copied().collect();
                self.cut.extend(others.iter().flat_map(|o| [(alone, *o), (*o, alone)]));
            }
            995..=996 => {
                let to = self.any();
                if let Some(raft) = &mut self.node(id).raft {
                    raft.transfer(to);
                }
                self.carry_out(id);
            }
            997..=998 => {
                let ids: Vec<ReplicaId> = self.nodes.keys().copied().collect();
                let mask = self.below(1 << ids.len());
                let some = ids.iter().enumerate().filter(|(at, _)| mask >> at & 1 == 1);
                let some: Vec<ReplicaId> = some.map(|(_, id)| *id).collect();
                self.wanted = if some.is_empty() { ids } else { some };
            }
            _ => {
                let ahead = self.below(4) as usize;
                let at_once = self.below(2) == 0;
                let mut order: Vec<ReplicaId> = self.nodes.keys().copied().collect();
                order.rotate_left(ahead);
                match &mut self.node(id).raft {
                    Some(raft) if ahead == 3 => raft.campaign().expect("the engine accepts it"),
                    Some(raft) => raft.suspect_leader(order, at_once),
                    None => {}
                }
                self.carry_out(id);
            }
        }
    }

    /// Crashes the leader, and returns the number of ticks until another replica is elected. The leader proposes `late`
    /// entries just before it crashes. If `is_noticed` is set, the other replicas suspect the dead leader at once.
    pub fn lose_leader(&mut self, is_noticed: bool, late: usize) -> usize {
        let leads = |node: &&ReplicaId| {
            self.nodes[*node].raft.as_ref().is_some_and(|raft| raft.role() == Role::Leader)
        };
        let dead = *self.nodes.keys().find(leads).expect("a group at rest has a leader");
        (0..late).for_each(|_| self.propose(dead));
        self.crash(dead);
        let left: Vec<ReplicaId> = self.nodes.keys().copied().filter(|id| *id != dead).collect();
        if is_noticed {
            for id in &left {
                self.node(*id).raft.as_mut().expect("runs").suspect_leader(left.clone(), true);
                self.carry_out(*id);
            }
        }
        for ticks in 0..100 {
            for _ in 0..4 {
                (0..self.net.len()).for_each(|_| self.deliver(0, false));
                left.iter().for_each(|id| self.flush(*id, usize::MAX));
            }
            let leads = |id: &ReplicaId| {
                self.nodes[id].raft.as_ref().is_some_and(|raft| raft.role() == Role::Leader)
            };
            if left.iter().any(leads) {
                return ticks;
            }
            left.iter().for_each(|id| self.tick(*id));
        }
        panic!("nobody leads after 100 ticks");
    }

    /// Clears all faults, and checks that the Raft group converges, with every replica as a member and with no
    /// committed entry lost.
    pub fn heal(&mut self) {
        self.loss_percent = 0;
        self.cut = BTreeSet::new();
        let ids: Vec<ReplicaId> = self.nodes.keys().copied().collect();
        self.wanted.clone_from(&ids);
        for round in 0..3000 {
            for id in &ids {
                self.start(*id);
                self.tick(*id);
                while !self.net.is_empty() {
                    self.deliver(0, false);
                }
                self.flush(*id, usize::MAX);
                if round % 5 == 0 {
                    self.reconcile(*id);
                }
            }
            if round > 20 && self.is_at_rest() {
                return self.check_rest();
            }
        }
        let shown: Vec<_> = self
            .nodes
            .values()
            .map(|n| {
                (
                    &n.raft,
                    n.raft
                        .as_ref()
                        .map(|r| (r.commit(), r.last(), r.membership().clone(), r.progress())),
                )
            })
            .collect();
        panic!("the group does not come to rest: {shown:#?}");
    }

    fn is_at_rest(&self) -> bool {
        let leads =
            |node: &&SimulatedRaftReplica| node.raft.as_ref().is_some_and(PartitionRaft::is_idle);
        let Some(leader) = self.nodes.values().find(leads).and_then(|node| node.raft.as_ref())
        else {
            return false;
        };
        let all: BTreeSet<ReplicaId> = self.nodes.keys().copied().collect();
        leader.membership().voters == all
            && self
                .nodes
                .values()
                .all(|n| n.raft.as_ref().map(|r| r.commit()) == Some(leader.last()))
    }

    fn check_rest(&self) {
        for (id, node) in &self.nodes {
            for (index, (term, payload)) in self.committed.range(node.disk.before.0 + 1..) {
                let kept = node.disk.entry(*index).map(|(term, held)| (*term, shown(held)));
                assert_eq!(kept, Some((*term, payload.clone())), "{id} lost {index}");
            }
        }
    }
}
