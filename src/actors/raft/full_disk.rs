//! The behaviour of a replica whose disk is full. It leaves leadership to replicas with free space. If the disks of all
//! replicas are full, one of them must still lead so that space can be freed. Retention removes only what is known to
//! be committed, and only a leader accepts `DeleteRecords`.

use super::RaftActor;
use super::RaftContext;
use duramen_api::partition::ProduceError;
use duramen_log::batch;
use duramen_model::{PeerEntry, PeerKind, PeerMessage, PeerPayload, ReplicaId};
use duramen_raft::Role;

/// The factor by which a replica's election timeout is extended while its disk is full, so that other replicas win.
const ELECTION_SLOWDOWN: u64 = 4;

impl RaftActor {
    /// Whether the current tick is passed to the Raft state machine. A non-leader with a full disk ticks more slowly,
    /// so that other replicas win elections.
    pub(super) fn ticks_with_full_disk(&self) -> bool {
        if self.disk_full_reason.is_none() {
            return true;
        }
        let leads = self.is_published_leader();
        !self.needs_rebuild && (leads || self.ticks.is_multiple_of(ELECTION_SLOWDOWN))
    }

    /// Lets a group's only replica add members although its disk is full, so that the partition can move away. That
    /// needs a state machine without the rejected entries. If the reserve is full too, this repeats once per election
    /// timeout. Such a replica ticks only while members are to be added.
    pub(super) fn rebuild_to_add_members(&mut self, context: &mut RaftContext) {
        if self.needs_rebuild && self.ticks.is_multiple_of(self.plan.options.election_ticks as u64)
        {
            let result = self.rebuild_raft();
            self.finish_handling(result, context);
        }
    }

    /// Responds to the appends that were accepted before the followers reported their full disks. They cannot commit
    /// until space is freed, and a forwarded one would hold up the responses for other partitions on its stream.
    pub(super) fn respond_if_majority_is_full(&mut self) {
        let Some(reason) = self.full_majority_reason() else { return };
        let message = format!("{reason}; the records may be stored once there is space");
        self.proposals.release_waiting_clients(&ProduceError::Unknown { message });
        let outcomes =
            self.proposals.reject_pending_records(&ProduceError::DiskFull { message: reason });
        self.record_outcomes(outcomes);
    }

    /// Returns an error message if this replica leads but cannot commit, because too many followers have a full disk.
    /// Such followers drop the entries that they cannot store, so without this error producers would just time out.
    pub(super) fn full_majority_reason(&self) -> Option<String> {
        let conditions = &self.plan.live.conditions;
        if !conditions.is_any_disk_full() || self.plan.published.uses_reserve() {
            return None;
        }
        let raft = self.raft.as_ref().filter(|raft| raft.role() == Role::Leader)?;
        let members = raft.membership();
        let has_room =
            |voter: ReplicaId| voter == self.plan.me || !conditions.of(voter.node()).is_disk_full;
        if members.has_majority(has_room) {
            return None;
        }
        let full = members.voters.union(&members.outgoing).filter(|voter| !has_room(**voter));
        let names: Vec<_> = full.map(|voter| self.plan.name_of(voter.node())).collect();
        Some(format!(
            "disk full on {}, so no majority of the replicas can store records; free some space \
             there, no restart is needed",
            names.join(" and ")
        ))
    }
}

/// Filters a peer's Raft message for a replica whose disk is full. Of its entries, only transaction markers and those
/// that a new leader needs in order to commit are kept. The leader resends the rest later. Returns `None` if the whole
/// message must be dropped.
pub(super) fn admit_while_full(mut message: PeerMessage) -> Option<PeerMessage> {
    if message.entries.is_empty() {
        return (message.kind != PeerKind::TimeoutNow).then_some(message);
    }
    let is_needed = |entry: &&PeerEntry| entry.term < message.term || !has_client_records(entry);
    let count = message.entries.iter().take_while(is_needed).count();
    message.entries.truncate(count);
    let is_committed = message.entries.last()?.index <= message.commit;
    // The other replicas have committed these entries without this replica, so it can wait for free space before
    // storing them.
    if is_committed && message.entries.iter().any(has_client_records) {
        return None;
    }
    Some(message)
}

fn has_client_records(entry: &PeerEntry) -> bool {
    let PeerPayload::Data(groups) = &entry.payload else { return false };
    let mut batches = groups.iter().flat_map(batch::batches);
    !batches.all(|found| found.is_ok_and(|(header, _)| header.is_control()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use duramen_model::{GroupId, NodeId, RaftIndex, ReplicaId, Term};

    fn message(kind: PeerKind) -> PeerMessage {
        let from = ReplicaId::new(NodeId(1), 1);
        let to = ReplicaId::new(NodeId(2), 2);
        PeerMessage::new(GroupId::LOG, kind, from, to, Term(2))
    }

    /// Returns how many entries are accepted from a leader of term 2. Each entry is given as its term and whether it
    /// has records.
    fn taken(entries: &[(u64, bool)], commit: u64) -> Option<usize> {
        let entries = (1..).zip(entries).map(|(index, (term, has_records))| {
            let payload = if *has_records {
                PeerPayload::Data(vec![Bytes::from_static(b"records")])
            } else {
                PeerPayload::Internal(Bytes::new())
            };
            PeerEntry { term: Term(*term), index: RaftIndex(index), payload }
        });
        let commit = RaftIndex(commit);
        let append =
            PeerMessage { entries: entries.collect(), commit, ..message(PeerKind::Append) };
        admit_while_full(append).map(|admitted| admitted.entries.len())
    }

    #[test]
    fn a_full_replica_takes_only_what_a_new_leader_needs_to_commit() {
        assert_eq!(taken(&[(2, true)], 0), None);
        assert_eq!(taken(&[(2, false)], 1), Some(1));
        assert_eq!(taken(&[(1, true), (2, false), (2, true)], 0), Some(2));
        assert_eq!(taken(&[(1, true), (2, false), (2, true)], 2), None);
        assert!(admit_while_full(message(PeerKind::Heartbeat)).is_some());
        assert!(admit_while_full(message(PeerKind::TimeoutNow)).is_none());
    }
}
