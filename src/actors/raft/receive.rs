//! Checks the messages of peers, and passes them to the state machine.

use super::RaftActor;
use super::full_disk::admit_while_full;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_log::EntryPayload;
use duramen_log::batch::{self, BatchLimits};
use duramen_model::{PeerKind, PeerMessage, PeerPayload};
use slog::warn;

impl RaftActor {
    /// Handles a Raft message from a peer. An invalid message has no effect.
    pub(super) fn receive(&mut self, message: PeerMessage) {
        self.check_for_lost_entries(&message);
        if self.plan.rollback.is_set() {
            return;
        }
        if message.kind == PeerKind::Quiesce {
            return self.quiesce(&message);
        }
        self.was_read |= message.kind == PeerKind::ReadIndex;
        // A late response to the last heartbeat must not wake a leader that has quiesced (stopped ticking).
        if message.kind != PeerKind::HeartbeatAnswer {
            self.wake();
        }
        let admitted =
            if self.disk_full_reason.is_some() { admit_while_full(message) } else { Some(message) };
        let Some(message) = admitted else { return };
        if self.is_disk_stalled() && self.ignores_while_stalled(&message) {
            return;
        }
        if !message.entries.is_empty() && self.lacks_memory_for(&message) {
            // The leader sends the entries again.
            return self.plan.published.entry_memory().pool.count_shortage();
        }
        match message.snapshot.as_ref().map(|snapshot| self.admits_snapshot(&message, snapshot)) {
            Some(Ok(true)) | None => {}
            Some(Ok(false)) => return, // the leader sends the snapshot again
            Some(Err(reason)) => return self.log_unusable(&message, &reason),
        }
        if let Err(reason) = self.stage(&message) {
            return self.log_unusable(&message, &reason);
        }
        let Some(raft) = &mut self.raft else { return };
        if message.snapshot.is_some() {
            self.resets.offer(raft.terms());
        }
        match raft.receive(&message) {
            Ok(()) => {
                self.record_contact(&message);
                self.drive();
                if self.policy.promotions.on_message(&message) {
                    self.reconcile();
                    self.drive();
                }
            }
            Err(error) => self.log_unusable(&message, &error.to_string()),
        }
        self.staged_payloads.clear();
    }

    /// Returns whether to ignore this message while the disk is stalled.
    ///
    /// Further entries are ignored so that they do not pile up in memory behind a hung write. The leader resends them.
    /// `TimeoutNow` is ignored because, as a candidate, this replica could do nothing until its vote was written.
    fn ignores_while_stalled(&self, message: &PeerMessage) -> bool {
        message.kind == PeerKind::TimeoutNow
            || !message.entries.is_empty() && !self.writes.is_empty()
    }

    /// Returns whether the node must write the entries that it has before it takes those of `message`.
    fn lacks_memory_for(&self, message: &PeerMessage) -> bool {
        let own_bytes = if self.writes.is_empty() { 0 } else { self.tail.borrow().bytes() };
        let new_bytes: u64 = message.entries.iter().map(|entry| entry.payload.len_bytes()).sum();
        !self.plan.published.entry_memory().admits_entries(own_bytes as usize, new_bytes as usize)
    }

    fn log_unusable(&self, message: &PeerMessage, reason: &str) {
        warn!(self.env.logger(), "a peer's message cannot be used"; "message" => ?message,
            "reason" => reason);
    }

    /// Validates the payloads of a message's entries, and keeps them until the state machine asks to persist them.
    fn stage(&mut self, message: &PeerMessage) -> Result<(), String> {
        // The leader has admitted these records by its own limits, which may be higher than this node's.
        let limits = if is_injected(InjectedBug::FollowerAppliesLimits) {
            self.plan.options.limits
        } else {
            BatchLimits::STORED
        };
        self.staged_payloads.clear();
        for entry in &message.entries {
            let PeerPayload::Data(groups) = &entry.payload else { continue };
            let checked = groups.iter().map(|g| batch::receive(g.clone(), &limits));
            let groups = checked.collect::<Result<Vec<_>, _>>().map_err(|e| e.to_string())?;
            self.staged_payloads.push(entry.index, entry.term, EntryPayload::Data(groups));
        }
        Ok(())
    }
}
