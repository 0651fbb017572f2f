//! The check that guards every removal of a replica, except for deleting a topic, `node remove --force` and recovery.
//!
//! The planner, `partition repair` and `node remove` run it before they change the catalogue. Their view is always a
//! little old, so the partition's leader runs it again just before it proposes the membership change.

use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::{ReplicaId, majority};

/// What one replica can do for its Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaCondition {
    pub id: ReplicaId,
    pub is_voter: bool,
    /// Whether the replica is known to respond, so that it can vote and be read. Its disk may be full.
    pub is_running: bool,
    /// Whether the replica is known to be able to store records.
    pub can_store: bool,
    /// Whether a check or a read has found damage in the replica's files.
    pub is_damaged: bool,
    /// Whether the replica holds everything that was committed a moment ago.
    pub is_complete: bool,
}

impl ReplicaCondition {
    /// Returns whether all of the partition's records can be read from this replica.
    pub fn has_intact_copy(&self) -> bool {
        self.is_running && self.is_complete && !self.is_damaged
    }

    /// Returns whether the replica is a voter that has all records, and acknowledges new ones.
    pub fn is_in_sync(&self) -> bool {
        self.is_voter && self.can_store && self.has_intact_copy()
    }
}

/// The reason why replicas must not be removed now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RemovalRisk {
    #[error("no majority of the remaining replicas is running")]
    NoMajority,
    #[error("no remaining replica has an intact and complete copy")]
    NoIntactCopy,
    #[error("no majority of the remaining replicas can store new records")]
    NoWritableMajority,
}

/// Checks that a Raft group with these `replicas` can do without those in `removed`.
///
/// # Errors
/// Fails unless an intact, complete copy and a majority that can write remain. A group that full disks have already
/// stopped needs only a running majority, because removing replicas is a way to free space. That does not apply to
/// removing a healthy replica, which frees no space where it is needed.
pub fn check_removal(
    replicas: &[ReplicaCondition],
    removed: &[ReplicaId],
) -> Result<(), RemovalRisk> {
    let voters = || replicas.iter().filter(|replica| replica.is_voter);
    let remaining = || voters().filter(|voter| !removed.contains(&voter.id));
    // A learner has acknowledged nothing, and holds only what it could read from a voter.
    if remaining().count() == voters().count() {
        return Ok(());
    }
    if !is_majority(remaining(), |voter| voter.is_running) {
        return Err(RemovalRisk::NoMajority);
    }
    let keeps_copy = remaining().any(ReplicaCondition::has_intact_copy)
        || is_injected(InjectedBug::DropIntactReplicas);
    if !keeps_copy {
        return Err(RemovalRisk::NoIntactCopy);
    }
    let can_write =
        |voter: &ReplicaCondition| voter.is_running && voter.can_store && voter.is_complete;
    let removes_healthy = voters().any(|voter| removed.contains(&voter.id) && voter.is_in_sync());
    let must_write = removes_healthy || is_majority(voters(), |voter| voter.can_store);
    if must_write && !is_majority(remaining(), can_write) {
        return Err(RemovalRisk::NoWritableMajority);
    }
    Ok(())
}

fn is_majority<'r>(
    voters: impl Iterator<Item = &'r ReplicaCondition> + Clone,
    counts: impl Fn(&ReplicaCondition) -> bool,
) -> bool {
    voters.clone().filter(|voter| counts(voter)).count() >= majority(voters.count())
}

#[cfg(test)]
mod tests {
    use super::RemovalRisk::{NoIntactCopy, NoMajority, NoWritableMajority};
    use super::*;
    use duramen_model::NodeId;

    fn replica((node, state): (u32, &str)) -> ReplicaCondition {
        ReplicaCondition {
            id: ReplicaId::new(NodeId(node), node),
            is_voter: state != "learner",
            is_running: state != "down",
            can_store: !["down", "full"].contains(&state),
            is_damaged: state == "damaged",
            is_complete: state != "lagging",
        }
    }

    #[test]
    fn an_intact_copy_and_a_writable_majority_must_remain() {
        for (removed, remaining, expected) in [
            ("well", "", Err(NoMajority)),
            ("well", "learner", Err(NoMajority)),
            ("well", "well", Ok(())),
            ("well", "down", Err(NoMajority)),
            ("well", "full", Err(NoWritableMajority)),
            ("well", "full full", Err(NoWritableMajority)),
            ("well", "damaged", Err(NoIntactCopy)),
            ("well", "lagging", Err(NoIntactCopy)),
            ("well", "damaged learner", Err(NoIntactCopy)),
            ("well", "well down", Err(NoMajority)),
            ("well", "well full", Err(NoWritableMajority)),
            ("well", "well lagging", Err(NoWritableMajority)),
            ("well", "well damaged", Ok(())),
            ("well", "well well down", Ok(())),
            ("well", "damaged damaged down", Err(NoIntactCopy)),
            ("down", "damaged damaged", Err(NoIntactCopy)),
            ("down", "well full", Ok(())),
            ("damaged", "damaged", Err(NoIntactCopy)),
            ("damaged", "well", Ok(())),
            ("damaged", "full", Ok(())),
            ("full", "well full", Ok(())),
            ("full", "full full", Ok(())),
            ("learner", "damaged down", Ok(())),
        ] {
            let states = std::iter::once(removed).chain(remaining.split_whitespace());
            let replicas: Vec<_> = (1..).zip(states).map(replica).collect();
            assert_eq!(
                check_removal(&replicas, &[replicas[0].id]),
                expected,
                "{removed}; {remaining}"
            );
        }
    }
}
