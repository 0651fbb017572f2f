//! Collects everything but entries for the next frames to a peer: heartbeats, votes, responses, commit notices, calls
//! and reports. All of it is batched, so one frame can carry the heartbeats of many Raft groups.

use super::entry_queue::{FrameDraft, carries_entries};
use super::link::PeerLink;
use super::outbox::Outbox;
use super::reports::SentReports;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::{commit_to_pb, heartbeat_to_pb, message_to_pb, wire_bytes};
use duramen_model::{NodeHeartbeat, PeerKind, PeerMessage};
use std::collections::VecDeque;

#[derive(Default)]
pub(super) struct ControlQueue {
    messages: VecDeque<PeerMessage>,
    heartbeat: Option<NodeHeartbeat>,
    calls: Vec<pb::FrameCall>,
    pub reports: SentReports,
    /// Whether this node's condition, or the set of Raft groups that it leads, may have changed since the last report.
    pub is_report_due: bool,
    /// Whether commit notices may not wait for other messages any longer.
    pub are_commits_due: bool,
}

impl ControlQueue {
    pub fn is_due(&self) -> bool {
        !self.messages.is_empty()
            || self.heartbeat.is_some()
            || !self.calls.is_empty()
            || self.is_report_due
            || self.are_commits_due
    }

    /// Returns whether nothing is waiting but the responses to entries, and commit notices. Neither is lost for long if
    /// it travels with entries, because the next heartbeat makes up for it.
    pub fn may_join_entries(&self) -> bool {
        !self.is_report_due
            && self.heartbeat.is_none()
            && self.calls.is_empty()
            && self.messages.iter().all(|it| it.kind == PeerKind::AppendAnswer)
    }

    /// Takes the outbox's messages, unless earlier ones are still unsent. A full outbox can then drop heartbeats.
    pub fn refill(&mut self, outbox: &Outbox) {
        if let Some(newest) = outbox.take_heartbeat() {
            self.heartbeat = Some(newest);
        }
        self.calls.append(&mut outbox.take_calls());
        if !self.messages.is_empty() {
            return;
        }
        for outgoing in outbox.take() {
            // Entries arrive here if they have passed through the replicator's mailbox.
            if carries_entries(outgoing.message.kind) {
                outbox.gone(1, wire_bytes(&outgoing.message));
                outbox.push_entries(outgoing);
            } else {
                self.messages.push_back(outgoing.message);
            }
        }
    }

    /// Adds the reports, the calls, the commit notices, and as many messages as fit.
    pub fn fill(&mut self, link: &PeerLink, draft: &mut FrameDraft) {
        let frame = &mut draft.frame;
        if std::mem::take(&mut self.is_report_due) {
            self.reports.add_changes(&link.parts.live, frame);
        }
        frame.heartbeat = self.heartbeat.take().map(heartbeat_to_pb);
        frame.calls = std::mem::take(&mut self.calls);
        frame.messages.reserve(self.messages.len());
        let mut count = 0;
        let mut bytes = 0;
        while bytes <= link.parts.options.frame_bytes
            && let Some(message) = self.messages.pop_front()
        {
            count += 1;
            bytes += wire_bytes(&message);
            let group = message.group;
            match message_to_pb(message) {
                Ok(message) => frame.messages.push(message),
                Err(error) => draft.dropped.push((group, error)),
            }
        }
        link.outbox.gone(count, bytes);
        self.are_commits_due = false;
        let commits = link.outbox.take_commits().into_values();
        frame.commits.extend(commits.map(commit_to_pb));
    }
}
