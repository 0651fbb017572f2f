//! Explains why a partition keeps records for longer than its retention says.

use super::wording::blank;
use super::{Explanation, PartitionFacts, Reason};

/// A client's timestamp in the future keeps its segment, and so all later ones.
pub(super) fn held_back(known: &PartitionFacts) -> Option<Explanation> {
    let (offsets, timestamp) = known.future_timestamp.clone()?;
    let (first, end) = (offsets.start, offsets.end);
    Some(Explanation {
        sentence: format!(
            "retention by age stops at offset {first}: a record from there to before {end} has the \
             timestamp {}, which is in the future",
            timestamp.rfc3339()
        ),
        next: "that record and all later ones stay until it is old enough".into(),
        advice: format!(
            "delete the records before offset {end} (kafka-delete-records), or set retention_bytes; \
             the topic setting message.timestamp.after.max.ms rejects such records"
        ),
        ..blank(known.path(), Reason::BadClient)
    })
}
