//! Tests of commit notices and of skipped heartbeats.

use super::*;
use duramen_model::{CommitNotice, PeerEntry, PeerPayload};

fn propose(raft: &mut PartitionRaft) {
    raft.propose(EntryPayloadPlaceholder { records: 1, bytes: 8 }).expect("it leads");
    settle(raft);
}

/// Has the leader announce its commits, and returns the receiving node and the commit index of each notice.
fn notices(raft: &mut PartitionRaft) -> Vec<(u32, u64)> {
    let mut notices = Vec::new();
    raft.announce_commits(|notice| notices.push((notice.to.node().0, notice.commit.0)));
    notices.sort_unstable();
    notices
}

#[test]
fn each_follower_gets_one_notice_for_no_more_than_it_has() {
    let mut raft = leader_of_three();
    propose(&mut raft);
    assert_eq!(notices(&mut raft), [], "the entry has announced the first commit");
    acknowledge(&mut raft, 2, 2);
    assert_eq!(notices(&mut raft), [(2, 2)]);
    acknowledge(&mut raft, 3, 2);
    assert_eq!(notices(&mut raft), [(3, 2)]);
    assert_eq!(notices(&mut raft), []);
}

#[test]
fn the_notice_to_an_unread_follower_waits_for_two_heartbeat_intervals_or_a_reader() {
    let respond = |raft: &mut PartitionRaft, index, is_unread| {
        let response = message(PeerKind::AppendAnswer, 2, 1, 1);
        raft.receive(&PeerMessage { index: RaftIndex(index), is_unread, ..response }).unwrap();
        settle(raft);
        notices(raft)
    };
    let mut raft = leader_of_three();
    propose(&mut raft);
    assert_eq!(respond(&mut raft, 2, true), []);
    let at_ticks = [(); 5].map(|()| {
        raft.tick_followers(|_| false);
        notices(&mut raft)
    });
    assert_eq!(at_ticks, [vec![], vec![], vec![], vec![(2, 2)], vec![]]);

    propose(&mut raft);
    assert_eq!(respond(&mut raft, 3, true), []);
    assert_eq!(respond(&mut raft, 2, false), [(2, 3)]);
}

#[test]
fn a_request_for_a_notice_claims_only_committed_entries() {
    let mut raft = follower_of_two();
    raft.request_commit_notice();
    assert_eq!(settle(&mut raft), [], "it has nothing to learn");
    let payload = PeerPayload::Internal(Default::default());
    let entry =
        |index| PeerEntry { term: Term(1), index: RaftIndex(index), payload: payload.clone() };
    let append =
        PeerMessage { entries: vec![entry(1), entry(2)], ..message(PeerKind::Append, 2, 1, 1) };
    raft.receive(&PeerMessage { commit: RaftIndex(1), ..append }).expect("fine");
    settle(&mut raft);
    raft.request_commit_notice();
    let sent: Vec<_> = settle(&mut raft).iter().map(|it| (it.kind, it.to, it.index)).collect();
    assert_eq!(sent, [(PeerKind::AppendAnswer, replica(2), RaftIndex(1))]);
}

#[test]
fn only_a_notice_of_the_present_leader_commits_and_it_is_not_answered() {
    let mut raft = follower_of_two();
    let payload = PeerPayload::Internal(Default::default());
    let entries = vec![PeerEntry { term: Term(1), index: RaftIndex(1), payload }];
    raft.receive(&PeerMessage { entries, ..message(PeerKind::Append, 2, 1, 1) }).expect("fine");
    settle(&mut raft);
    let group = GroupId::LOG;
    let from = replica(2);
    let to = replica(1);
    let right = CommitNotice { group, from, to, term: Term(1), commit: RaftIndex(1) };
    for wrong in [
        CommitNotice { from: replica(3), ..right },
        CommitNotice { to: replica(4), ..right },
        CommitNotice { term: Term(2), ..right },
        CommitNotice { commit: RaftIndex(2), ..right },
    ] {
        raft.learn_commit(&wrong);
        assert_eq!(raft.commit(), RaftIndex(0), "{wrong:?}");
    }
    raft.learn_commit(&right);
    assert_eq!((raft.commit(), settle(&mut raft)), (RaftIndex(1), Vec::new()));
}

#[test]
fn a_heartbeat_is_left_out_only_while_entries_are_sent_and_acknowledged() {
    let beats = |raft: &mut PartitionRaft| {
        (0..2).for_each(|_| raft.tick());
        let mut nodes: Vec<_> = settle(raft).iter().map(|beat| beat.to.node().0).collect();
        nodes.sort_unstable();
        nodes
    };
    let mut raft = leader_of_three();
    beats(&mut raft);
    propose(&mut raft);
    acknowledge(&mut raft, 2, 2);
    assert_eq!(beats(&mut raft), [3], "its entry may be lost");
    acknowledge(&mut raft, 3, 2);
    assert_eq!(beats(&mut raft), [2, 3], "they were sent nothing");
}

#[test]
fn a_follower_that_counts_as_inactive_gets_its_heartbeat() {
    let mut raft = leader_of_three();
    for tick in 1..=20 {
        propose(&mut raft);
        [2, 3].into_iter().for_each(|node| drop(acknowledge(&mut raft, node, tick + 1)));
        raft.tick();
        assert_eq!(settle(&mut raft).len(), if tick % 10 == 0 { 2 } else { 0 }, "tick {tick}");
    }
}

#[test]
fn entries_are_not_resent_while_they_wait_for_the_link() {
    let respond = |raft: &mut PartitionRaft| {
        raft.receive(&message(PeerKind::HeartbeatAnswer, 2, 1, 1)).expect("fine");
        kinds(&settle(raft))
    };
    let mut raft = leader_of_three();
    raft.report_unreachable(replica(2));
    propose(&mut raft);
    assert_eq!(raft.tick_followers(|to| to == replica(2)), [replica(2)]);
    assert!(respond(&mut raft).is_empty());
    raft.tick_followers(|_| false);
    assert_eq!(respond(&mut raft), [PeerKind::Append], "now it may be lost");
}

/// Proposes an entry, and returns the nodes to which the leader sends it at once.
fn receivers_of_proposal(raft: &mut PartitionRaft) -> Vec<u32> {
    raft.propose(EntryPayloadPlaceholder { records: 1, bytes: 8 }).expect("it leads");
    let mut nodes: Vec<_> = settle(raft).iter().map(|append| append.to.node().0).collect();
    nodes.sort_unstable();
    nodes
}

#[test]
fn appends_in_flight_are_limited_by_their_size() {
    let mut raft = leader_of_three();
    // Three entries fill a message, so the last of these begins the sixteenth.
    for _ in 0..46 {
        assert_eq!(receivers_of_proposal(&mut raft), [2, 3]);
    }
    assert!(receivers_of_proposal(&mut raft).is_empty());
    assert_eq!(kinds(&acknowledge(&mut raft, 2, 47)), [PeerKind::Append]);
}

#[test]
fn small_appends_in_flight_are_limited_by_their_number() {
    let mut raft = leader_of_three();
    // This lifts only the limit on their size, because the Raft library has already read its configuration.
    raft.config.inflight_max = 1_000;
    let sent = (0..600).filter(|_| !receivers_of_proposal(&mut raft).is_empty()).count();
    assert_eq!(sent, 512);
}

#[test]
fn a_follower_that_lags_or_has_a_backlog_gets_no_additional_appends() {
    let mut raft = leader_of_three();
    (0..20).for_each(|_| propose(&mut raft));
    acknowledge(&mut raft, 2, 2);
    assert_eq!(receivers_of_proposal(&mut raft), [2]);
    raft.tick_followers(|_| true);
    assert!(receivers_of_proposal(&mut raft).is_empty());
}
