//! Decides when a follower copies the cold files that its leader's snapshot lists. The raft actor ignores the snapshot
//! until all these files have been copied, and the leader keeps resending it.

use super::{CompactionFailure, HistoryCommand, HistoryInputs, HistoryStateMachine};
use duramen_api::compaction::CompactionState;
use duramen_log::cold::ColdList;
use duramen_model::{GroupId, NodeId};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The time after which cold files copied for a snapshot are removed if the leader has stopped sending that snapshot.
const STALE_COPY_TIMEOUT: Duration = Duration::from_secs(60);

/// Identifies the cold files to copy, and the replica on another node that has them.
#[derive(PartialEq, Eq)]
pub struct ColdFileCopySource {
    pub node: NodeId,
    pub group: GroupId,
    pub list: ColdList,
}

impl ColdFileCopySource {
    /// A special read position that tells the sender that a cold file arrived damaged, so that it checks its own copy.
    pub const ARRIVED_DAMAGED: u64 = u64::MAX;
}

impl fmt::Debug for ColdFileCopySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} cold files of node {}", self.list.files.len(), self.node)
    }
}

#[derive(Debug)]
pub enum ColdFileCopyOutcome {
    /// All cold files of this source have been copied to this replica and synced to disk.
    Copied(Arc<ColdFileCopySource>),
    Cancelled,
    /// The other node did not send a part of a file, for the given reason.
    Unsent(String),
    Failed(CompactionFailure),
}

#[derive(Debug, Clone)]
pub(super) struct PendingColdFileCopy {
    source: Arc<ColdFileCopySource>,
    pub is_copied: bool,
    /// The last time that the leader sent a snapshot that lists these cold files.
    offered_at: Duration,
}

impl HistoryStateMachine {
    /// Returns whether all cold files in `list`, which comes from a Raft snapshot, have been copied to this replica.
    pub fn has_copied(&self, list: &ColdList) -> bool {
        self.pending_copy.as_ref().is_some_and(|it| it.is_copied && it.source.list == *list)
    }

    pub fn is_copying(&self) -> bool {
        self.is_copying
    }

    pub(super) fn on_snapshot_offered(
        &mut self,
        source: Arc<ColdFileCopySource>,
        inputs: &HistoryInputs<'_>,
        out: &mut Vec<HistoryCommand>,
    ) {
        let is_copied = self.has_copied(&source.list);
        let is_known = self.pending_copy.as_ref().is_some_and(|wanted| wanted.source == source);
        let wanted = Some(PendingColdFileCopy {
            source: Arc::clone(&source),
            is_copied,
            offered_at: inputs.now,
        });
        if is_known {
            self.pending_copy = wanted;
        } else {
            self.set_pending_copy(wanted, out)
        }
        self.wants_reminder = true;
        // Do not start copying while a cancelled compaction run or copy of cold files is still finishing. The leader
        // resends its snapshot, which triggers another attempt.
        if is_copied || self.is_copying || self.compaction.is_some() || inputs.now < self.retry_at {
            return;
        }
        self.is_copying = true;
        let reason = format!(
            "the replica copies the cold files of {}",
            inputs.image.now().node_name(source.node)
        );
        self.enter_state(CompactionState::Copying, reason);
        out.push(HistoryCommand::Copy(source));
    }

    /// Sets the cold files that are to be copied. Cancels all work on the current cold files, because their list is
    /// about to be replaced.
    pub(super) fn set_pending_copy(
        &mut self,
        wanted: Option<PendingColdFileCopy>,
        out: &mut Vec<HistoryCommand>,
    ) {
        self.pending_copy = wanted;
        self.cancel_compaction(out);
        out.extend(self.is_copying.then_some(HistoryCommand::Cancel));
    }

    pub(super) fn on_copy_ended(
        &mut self,
        outcome: ColdFileCopyOutcome,
        inputs: &HistoryInputs<'_>,
    ) {
        self.is_copying = false;
        match (outcome, &mut self.pending_copy) {
            (ColdFileCopyOutcome::Failed(trouble), _) => self.record_failure(trouble, inputs.now),
            (ColdFileCopyOutcome::Copied(source), Some(wanted)) => {
                wanted.is_copied = wanted.source.list == source.list;
            }
            (ColdFileCopyOutcome::Unsent(why), Some(PendingColdFileCopy { source, .. })) => {
                let reason = format!(
                    "the copy of cold files waits for {}: {why}",
                    inputs.image.now().node_name(source.node)
                );
                self.enter_state(CompactionState::Copying, reason);
            }
            _ => {}
        }
    }

    /// Abandons the cold files copied for a snapshot that is no longer being sent, for example because a new leader can
    /// send log entries instead. Returns whether the caller should remove those files.
    pub(super) fn forget_stale_copies(&mut self, now: Duration) -> bool {
        let is_quiet = !self.is_copying && self.compaction.is_none();
        let is_stale =
            |it: &mut PendingColdFileCopy| now.saturating_sub(it.offered_at) >= STALE_COPY_TIMEOUT;
        self.pending_copy.take_if(|wanted| is_quiet && is_stale(wanted)).is_some()
    }
}
