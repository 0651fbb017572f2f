//! Explains why a compacted partition does not shrink.

use super::{Explanation, NodeDiagnosticSnapshot, PartitionFacts, Reason};
use duramen_api::compaction::CompactionState as State;
use duramen_supervision::State as ActorState;

/// Explains what compaction is doing or waiting for. The result is marked as a problem only if an operator must act.
pub(super) fn compaction(
    partition_facts: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> Option<Explanation> {
    let status = partition_facts.compaction.as_ref()?;
    let topic = partition_facts.name().rsplit_once('/').map_or("TOPIC", |(topic, _)| topic);
    let compact = format!("`duramen topic compact {topic}` starts a compaction run now");
    let compactor = facts.tree.path.child("compactor");
    let is_quarantined = facts
        .tree
        .find(&compactor)
        .is_some_and(|actor| matches!(actor.state, ActorState::Quarantined { .. }));
    let (reason, next, advice) = match status.state {
        State::DiskFull => (
            Reason::DiskFull,
            "the partition does not shrink until there is free space",
            format!("free some space; {compact}"),
        ),
        State::Damaged => (
            Reason::ServiceFailing,
            "damaged records are not served",
            format!(
                "`duramen partition check {}` shows which replica is damaged",
                partition_facts.name()
            ),
        ),
        State::Failed if is_quarantined => (
            Reason::ServiceFailing,
            "nothing is compacted on this node until the compactor is released",
            format!("fix the cause, then run `duramen actor release {compactor}`"),
        ),
        State::Failed => (Reason::ServiceFailing, "it is tried again", compact),
        State::OpenSegment | State::DirtyRatio => {
            (Reason::Housekeeping, "compaction runs when more records have been appended", compact)
        }
        State::Tombstones => (
            Reason::Housekeeping,
            "they expire delete.retention.ms after every replica has removed the older records",
            format!("with all nodes up and upgraded, {compact}"),
        ),
        _ => (Reason::Housekeeping, "compaction continues by itself", String::new()),
    };
    let sentence = format!("compaction: {}", status.reason);
    Some(Explanation {
        sentence,
        next: next.into(),
        advice,
        ..Explanation::blank(partition_facts.path(), reason)
    })
}
