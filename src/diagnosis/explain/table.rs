//! Explains a missing key index, which makes reads of a table topic slow and causes conditional writes to be rejected.

use super::{Explanation, PartitionFacts, Reason};
use duramen_actors::partition::table::IndexState;

const BEHAVIOUR_WITHOUT_INDEX: &str = "appends continue; reads by key search the records, and conditional \
     writes are rejected while this replica leads";

/// Returns an explanation if the key index of a table topic's replica is not ready. The result is marked as a problem
/// only if an operator must act.
pub(super) fn explain_missing_index(partition_facts: &PartitionFacts) -> Option<Explanation> {
    let status =
        partition_facts.key_index.as_ref().filter(|status| status.state != IndexState::Ready)?;
    let (reason, (sentence, advice)) = match status.state.trouble() {
        Some(trouble) => (Reason::ServiceFailing, trouble),
        None => {
            let at = status.end;
            let end = partition_facts.status.high_watermark;
            (
                Reason::Housekeeping,
                (
                    format!("the index of its keys is being built: at offset {at} of {end}"),
                    String::new(),
                ),
            )
        }
    };
    Some(Explanation {
        sentence,
        next: BEHAVIOUR_WITHOUT_INDEX.into(),
        advice,
        ..Explanation::blank(partition_facts.path(), reason)
    })
}
