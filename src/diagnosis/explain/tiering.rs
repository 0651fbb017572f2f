//! Explains why the old records of a tiered partition cannot be read, or are not being moved to the object store.

use super::{Explanation, NodeDiagnosticSnapshot, PartitionFacts, Reason};
use duramen_api::tiering::TieringState as State;
use duramen_supervision::State as ActorState;

const OUTAGE_IMPACT: &str = "appends and reads of local records continue, and no local record is removed; \
                         readers of older ones are told to try again";

/// Returns an explanation for a tiered partition if the node's tiering actor is quarantined. This affects even a
/// replica with no tiering work of its own, because reads of old records also need that actor.
pub(super) fn explain_quarantined(
    known: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> Option<Explanation> {
    known.tiering.as_ref()?;
    let path = facts.tree.path.child("tiering");
    let actor = facts.tree.children.iter().find(|child| child.path == path)?;
    let ActorState::Quarantined { reason, .. } = &actor.state else { return None };
    Some(Explanation {
        sentence: format!("tiering: {path} is quarantined: {reason}"),
        next: OUTAGE_IMPACT.into(),
        advice: format!("fix the cause, then run `duramen actor release {path}`"),
        ..Explanation::blank(known.path(), Reason::ServiceFailing)
    })
}

/// Explains a partition's tiering status. The status is reported as normal housekeeping unless an operator must act.
pub(super) fn explain_tiering(known: &PartitionFacts) -> Option<Explanation> {
    let status = known.tiering.as_ref()?;
    let (next, advice) = match status.state {
        State::NoStore => {
            (OUTAGE_IMPACT, "give it the store.url of the others, and start it again")
        }
        State::Failing => {
            (OUTAGE_IMPACT, "check the store, and this node's settings in section store")
        }
        State::Damaged => (
            "reads of these records fail; while an object is missing, no local record is removed",
            "put the object back, or delete the records up to the end of the damage",
        ),
        _ => ("tiering continues by itself", ""),
    };
    let is_trouble = status.state.is_trouble();
    let reason = if is_trouble { Reason::StoreAway } else { Reason::Housekeeping };
    let sentence = format!("tiering: {}", status.reason);
    let next = next.into();
    Some(Explanation {
        sentence,
        next,
        advice: advice.into(),
        ..Explanation::blank(known.path(), reason)
    })
}
