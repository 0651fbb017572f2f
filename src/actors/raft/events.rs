//! Reports a replica's writes, commits, votes and elections to the simulation, which checks that replicas agree.
//! Outside the simulation, these functions do nothing.

use super::RaftActor;
use crate::inspection::{ReplicaStateEvent, inspector};
use duramen_hooks::raft_events::{self, RaftEvent, ReplicaLogState};
use duramen_log::{Entry, EntryPayload};
use duramen_model::{PeerKind, PeerMessage, RaftIndex, ReplicaId, Term};

impl RaftActor {
    pub(super) fn report_event(&self, event: RaftEvent) {
        if !raft_events::is_observed() {
            return;
        }
        let Some(raft) = &self.raft else { return };
        let terms = raft.terms();
        // Term 0 stands for an unknown term.
        let term_at = |index: RaftIndex| terms.term(index).filter(|term| *term != Term(0));
        let log = ReplicaLogState {
            founder: self.founder(),
            term: raft.term(),
            first_index: terms.first(),
            term_at: &term_at,
        };
        raft_events::report(self.plan.group, self.plan.me, log, event);
    }

    pub(super) fn report_state(&self, event: ReplicaStateEvent<'_>) {
        if let Some(inspector) = inspector() {
            inspector.inspect_replica(self.plan.group, self.founder(), self.plan.me, event);
        }
    }

    /// Reports the high watermark and the producer table, after entries have been applied.
    pub(super) fn report_applied(&self) {
        let (Some(_), Some(view)) = (inspector(), &self.view) else { return };
        // Until a snapshot is installed, the log does not match the rest of the state.
        let is_resetting = self.resets.is_pending();
        let index = self.applied;
        let end = if is_resetting || view.has_suspect_index() { None } else { view.end_of(index) };
        let high_watermark = self.plan.published.high_watermark();
        self.report_state(ReplicaStateEvent::Published { index, end, high_watermark });
        if !is_resetting {
            let producers = self.sequences.committed();
            self.report_state(ReplicaStateEvent::ProducersUpdated {
                producers,
                log_start: view.start(),
            });
        }
    }

    fn founder(&self) -> ReplicaId {
        // Replicas that join the controller or the first topic are not told the founder.
        self.plan.founders.first().copied().unwrap_or(ReplicaId::FIRST)
    }

    pub(super) fn report_writes(&self, entries: &[Entry]) {
        if !raft_events::is_observed() {
            return;
        }
        for entry in entries {
            let checksum = checksum(&entry.payload);
            self.report_event(RaftEvent::Writing {
                index: entry.index,
                term: entry.term,
                checksum,
            });
        }
    }

    /// Reports the vote or the leadership transfer that an outgoing message carries, if any.
    pub(super) fn report_vote(&self, message: &PeerMessage) {
        let candidate = match message.kind {
            PeerKind::Vote => message.from,
            PeerKind::VoteAnswer if !message.reject => message.to,
            PeerKind::TimeoutNow => {
                return self.report_event(RaftEvent::HandedOver { term: message.term });
            }
            _ => return,
        };
        self.report_event(RaftEvent::Voted { term: message.term, candidate });
    }
}

/// Returns a checksum that is the same whether the payload came from the leader's memory or from its log. The batches'
/// own checksums have that property, because they exclude the offset and the leader epoch, which the log fills in.
fn checksum(payload: &EntryPayload) -> u32 {
    match payload {
        EntryPayload::Internal(bytes) => crc32c::crc32c(bytes),
        EntryPayload::Data(groups) => {
            let batches = groups.iter().flat_map(|group| group.batches());
            batches
                .fold(0, |sum, (header, _)| crc32c::crc32c_append(sum, &header.crc.to_be_bytes()))
        }
    }
}
