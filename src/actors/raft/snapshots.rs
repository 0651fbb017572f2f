//! Handles the cold files that a Raft snapshot lists. These immutable files hold the records before the log's start, so
//! a follower may accept a snapshot only when it has copied them.

use super::RaftActor;
use crate::log::history::HistoryEvent;
use bytes::{Buf, BufMut, Bytes};
use duramen_api::partition::ReplicaProgress;
use duramen_history::{ColdFileCopySource, Event};
use duramen_log::cold::ColdList;
use duramen_log::producers::{ProducerTable, read_snapshot_state};
use duramen_model::{Offset, PeerMessage, PeerSnapshot};
use std::sync::Arc;

/// The magic bytes that start the state of a Raft snapshot with cold files. They are followed by the length of the file
/// list (u32), the list, its CRC-32C, and the ordinary snapshot state. Nodes that do not support cold files reject this
/// format.
const WITH_COLD_FILES: &[u8; 4] = b"DCST";

/// The decoded payload of a Raft snapshot: the log's start offset, the producer table, and the list of cold files that
/// hold the records before that offset.
pub(crate) type SnapshotState = (Offset, ProducerTable, ColdList);

impl RaftActor {
    /// Adds the list of cold files to a snapshot's state. `log_start` must have been read before this call. That order
    /// guarantees that the files reach `log_start`, because the log drops records only after the list includes them.
    pub(super) fn with_cold_files(&self, state: Bytes, log_start: Offset) -> Bytes {
        match self.plan.published.history().view() {
            Some(view) if view.end() >= log_start => encode(view.list(), &state),
            _ => state,
        }
    }

    /// Returns whether this snapshot may be passed to the Raft state machine. Returns `false` if this replica must
    /// first copy the snapshot's cold files.
    pub(super) fn admits_snapshot(
        &self,
        message: &PeerMessage,
        snapshot: &PeerSnapshot,
    ) -> Result<bool, String> {
        let (_, _, list) = decode(snapshot.state.clone())?;
        if list.is_empty() {
            return Ok(true);
        }
        let Some(raft) = &self.raft else { return Ok(true) };
        // The state machine responds to an outdated or already covered snapshot without installing it, so its cold
        // files are not needed.
        if message.term < raft.term()
            || snapshot.index < raft.commit()
            || raft.terms().term(snapshot.index) == Some(snapshot.term)
        {
            return Ok(true);
        }
        let is_copied = self.plan.published.history().state().has_copied(&list);
        let source = ColdFileCopySource { node: message.from.node(), group: self.plan.group, list };
        self.send_to_log(HistoryEvent(Event::Offered(Arc::new(source))));
        Ok(is_copied)
    }

    /// Records the followers' progress, so that housekeeping knows which records they still need.
    pub(super) fn note_followers(&mut self, progress: &[ReplicaProgress]) {
        let others = progress.iter().filter(|one| one.replica != self.plan.me);
        let mut others = others.map(|one| (one, self.plan.peers.reaches(one.replica.node())));
        self.followers.update_progress(&mut others, self.env.clock().monotonic());
    }
}

/// Encodes the payload of a Raft snapshot that has cold files: a format tag, the list of cold files with its length and
/// checksum, and then `state`, the log's already encoded snapshot state.
pub fn encode(list: &ColdList, state: &[u8]) -> Bytes {
    let list = list.encode();
    let mut bytes = WITH_COLD_FILES.to_vec();
    bytes.put_u32(list.len() as u32);
    bytes.put_slice(&list);
    bytes.put_u32(crc32c::crc32c(&list));
    bytes.put_slice(state);
    bytes.into()
}

/// Decodes the payload of a Raft snapshot that a peer has sent, with or without a list of cold files.
pub fn decode(mut state: Bytes) -> Result<SnapshotState, String> {
    let mut list = ColdList::default();
    if state.starts_with(WITH_COLD_FILES) {
        state.advance(WITH_COLD_FILES.len());
        list =
            take_list(&mut state).map_err(|reason| format!("the list of cold files: {reason}"))?;
    }
    let (offset, producers) = read_snapshot_state(state).map_err(|error| error.to_string())?;
    if !list.is_empty() && list.end < offset {
        return Err("the cold files end before the log starts".into());
    }
    Ok((offset, producers, list))
}

fn take_list(state: &mut Bytes) -> Result<ColdList, &'static str> {
    let length = state.try_get_u32().ok().map(|length| length as usize);
    let list =
        state.split_to(length.filter(|length| *length <= state.len()).ok_or("it is truncated")?);
    if state.try_get_u32() != Ok(crc32c::crc32c(&list)) {
        return Err("its checksum is wrong");
    }
    ColdList::decode(&list)
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_log::producers::snapshot_state;
    use duramen_model::Chance;

    #[test]
    fn a_state_is_read_back_and_no_damaged_one_is_accepted() {
        let mut list = ColdList::default();
        list.end = Offset(9);
        list.compacted = Offset(9);
        let state =
            |start| encode(&list, &snapshot_state(Offset(start), &ProducerTable::default()));
        assert_eq!(decode(state(9)), Ok((Offset(9), ProducerTable::default(), list.clone())));
        assert!(decode(state(10)).is_err(), "offset 9 would be missing");
        assert!(read_snapshot_state(state(9)).is_err(), "older nodes must not accept it");
        for seed in 0..500 {
            let mut chance = Chance::new(seed);
            let mut bytes = state(9).to_vec();
            let at = chance.below(bytes.len() as u64) as usize;
            match chance.below(2) {
                0 => bytes[at] ^= 1 << chance.below(8),
                _ => bytes.truncate(at),
            }
            assert!(decode(bytes.into()).is_err(), "seed {seed}");
        }
    }
}
