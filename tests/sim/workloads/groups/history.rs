//! The assignments and commits that the members of one group have seen, and the rules that they must keep.

use super::member::Protocol;
use crate::workloads::{CheckResult, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub const ONE_OWNER: &str = "a partition has one owner";
const EPOCHS_RISE: &str = "the epochs of a group never go back";
const COMMIT_STAYS: &str = "an acknowledged offset commit stays";
const ONLY_COMMITTED: &str = "a group has only the offsets that its members have committed";

/// The partitions that a member has received for one epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Assignment {
    pub member: String,
    pub instance: Option<String>,
    /// In the classic protocol, the generation.
    pub epoch: i32,
    pub partitions: BTreeSet<usize>,
    pub requested_at: Duration,
    pub received_at: Duration,
}

impl Assignment {
    fn conflicts_with(&self, other: &Self) -> bool {
        self.member != other.member && !self.partitions.is_disjoint(&other.partitions)
    }
}

#[derive(Default)]
pub struct PartitionCommits {
    pub sent: BTreeSet<i64>,
    /// The offsets of commits that may arrive at any later time.
    pub in_flight: BTreeSet<i64>,
    /// Each with the time of its response.
    pub acknowledged: Vec<(Duration, i64)>,
}

#[derive(Default)]
pub struct GroupHistory {
    assignments: Vec<Assignment>,
    commits: BTreeMap<usize, PartitionCommits>,
}

impl GroupHistory {
    pub fn commits(&mut self, partition: usize) -> &mut PartitionCommits {
        self.commits.entry(partition).or_default()
    }

    pub fn assigned(&mut self, protocol: Protocol, new: &Assignment) -> CheckResult {
        // In a mixed group, an epoch is a member's own at one time and a generation at another.
        for old in self.assignments.iter().filter(|_| protocol != Protocol::Mixed) {
            let detail = || format!("{new:?}, after {old:?}");
            if protocol == Protocol::Consumer {
                // Each member counts its own epochs.
                ensure(old.member != new.member || old.epoch < new.epoch, EPOCHS_RISE, detail)?;
            } else if old.epoch == new.epoch {
                let is_replacement = old.instance.is_some() && old.instance == new.instance;
                ensure(is_replacement || !old.conflicts_with(new), ONE_OWNER, detail)?;
            } else if old.received_at < new.requested_at {
                ensure(old.epoch < new.epoch, EPOCHS_RISE, detail)?;
            }
        }
        self.assignments.push(new.clone());
        Ok(())
    }

    /// Returns a later assignment that has given one of these partitions to another member.
    pub fn successor_of(&self, old: &Assignment) -> Option<Assignment> {
        let mut later = self.assignments.iter().filter(|new| new.requested_at > old.received_at);
        later.find(|new| new.conflicts_with(old)).cloned()
    }

    /// Returns the assignments that have a successor, newest first.
    pub fn outdated(&self) -> impl Iterator<Item = &Assignment> {
        self.assignments.iter().rev().filter(|old| self.successor_of(old).is_some())
    }

    /// Checks a committed offset that a request has found which began at `since`.
    pub fn check_offset(&mut self, partition: usize, found: i64, since: Duration) -> CheckResult {
        let PartitionCommits { sent, in_flight, acknowledged } = self.commits(partition);
        let due =
            acknowledged.iter().rfind(|(at, _)| *at < since).map_or(-1, |(_, offset)| *offset);
        let detail = || format!("partition {partition} is at {found}, after {due}");
        ensure(found == -1 || sent.contains(&found), ONLY_COMMITTED, detail)?;
        ensure(found >= due || in_flight.contains(&found), COMMIT_STAYS, detail)
    }
}

/// Shows that each rule can fail.
pub fn prove() {
    use Protocol::{Classic, Consumer};
    let rule = |result: CheckResult| result.err().map(|(rule, _)| rule);
    let assignment = |member: &str, epoch, second| Assignment {
        member: member.into(),
        instance: None,
        epoch,
        partitions: [0].into(),
        requested_at: Duration::from_secs(second),
        received_at: Duration::from_secs(second),
    };
    let mut history = GroupHistory::default();
    history.assigned(Classic, &assignment("a", 2, 1)).unwrap();
    assert_eq!(rule(history.assigned(Classic, &assignment("b", 2, 2))), Some(ONE_OWNER));
    assert_eq!(rule(history.assigned(Classic, &assignment("b", 1, 2))), Some(EPOCHS_RISE));
    assert_eq!(rule(history.assigned(Consumer, &assignment("a", 2, 2))), Some(EPOCHS_RISE));
    history.assigned(Classic, &assignment("b", 3, 2)).unwrap();
    assert_eq!(Vec::from_iter(history.outdated()), [&assignment("a", 2, 1)]);
    history.commits(0).sent.extend([4, 5]);
    history.commits(0).acknowledged.push((Duration::ZERO, 5));
    assert_eq!(rule(history.check_offset(0, 4, Duration::MAX)), Some(COMMIT_STAYS));
    assert_eq!(rule(history.check_offset(0, 6, Duration::MAX)), Some(ONLY_COMMITTED));
}
