//! Reports a stalled disk even if no partition has noticed the stall.
//!
//! A partition knows only whether its own writes are waiting. The disk call that hangs may instead be a write of the
//! shared journal or of a Raft vote.

use super::partition;
use super::{Explanation, NodeDiagnosticSnapshot, Reason};
use duramen_observe::problem::STALL_MIN;

/// Returns an explanation if the node's disk has stalled, unless a partition already raises the `stalled` alert for it.
pub(super) fn stalled_disk(facts: &NodeDiagnosticSnapshot) -> Option<Explanation> {
    if !facts.cluster.is_disk_stalled {
        return None;
    }
    let mut findings = facts.partitions.iter().filter_map(|known| partition::disk(known, facts));
    if findings.any(|it| it.reason == Reason::SlowFlush && it.since >= Some(STALL_MIN)) {
        return None;
    }
    Some(Explanation {
        sentence:
            "the disk has stalled: a read, write or sync has been pending for cluster.disk_stall_after"
                .into(),
        next: "other nodes take over leadership where possible, and other requests wait for the \
             disk"
            .into(),
        advice: "check the disk: iostat -x 1".into(),
        ..Explanation::blank(facts.tree.path.as_str(), Reason::DiskStalled)
    })
}
