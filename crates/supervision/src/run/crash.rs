//! Assembles crash reports from the supervision tree and the actors' message histories, and passes the reports to the
//! `CrashSink`.

use super::*;
use crate::instance::ActorStatsAtExit;
use duramen_observe::{
    CrashEvent, CrashReason, CrashReport, Frames, InHand, Outcome, REPORT_EXITS_MAX,
    REPORT_RECORDERS_MAX, RecorderDump,
};

impl SupervisionTree {
    /// Adds an exit to the history of an actor or supervisor.
    pub(super) fn remember_exit(&mut self, id: u64, generation: u64, reason: &ExitReason) {
        let (at, at_ns) = self.current_timestamps();
        let Some(node) = self.nodes.get_mut(id) else { return };
        if node.exits.len() >= REPORT_EXITS_MAX {
            node.exits.pop_front();
        }
        node.exits.push_back(PastExit {
            at,
            at_ns,
            path: node.slot_state.path.to_string(),
            generation,
            kind: reason.kind(),
            text: CrashReason::new(reason.kind(), reason).text,
        });
    }

    /// Creates a crash report if the exit was a crash. An actor that exited only because another actor blocked their
    /// shared thread gets no report.
    pub(super) fn report_exit(
        &self,
        id: u64,
        generation: u64,
        reason: &ExitReason,
        last: Option<ActorStatsAtExit>,
    ) {
        if !reason.is_crash() || *reason == ExitReason::Abandoned {
            return;
        }
        let crash_reason = || {
            let mut crash_reason = CrashReason::new(reason.kind(), reason);
            if let ExitReason::Panic { location, backtrace, .. } = reason {
                crash_reason.location = (!location.is_empty()).then(|| location.clone());
                crash_reason.backtrace = backtrace.clone().map(Frames::new);
            }
            crash_reason
        };
        self.report(id, generation, CrashEvent::Exit, crash_reason, last);
    }

    /// Reports the quarantine of a fault domain: one component, or several that depend on one another.
    pub(super) fn report_quarantine(&self, id: u64, reason: &str) {
        let Some(node) = self.nodes.get(id) else { return };
        let generation = node.slot_state.lifecycle().generation;
        let crash_reason = || CrashReason::new("quarantined", &reason);
        self.report(id, generation, CrashEvent::Quarantine, crash_reason, None);
    }

    fn report(
        &self,
        id: u64,
        generation: u64,
        event: CrashEvent,
        reason: impl FnOnce() -> CrashReason,
        last: Option<ActorStatsAtExit>,
    ) {
        let Some(sink) = &self.shared.environment.crashes else { return };
        let Some(node) = self.nodes.get(id) else { return };
        let slot_state = &node.slot_state;
        let Some(suppressed) = sink.admit(slot_state.path.as_str(), event, self.now()) else {
            return;
        };
        let (at, at_ns) = self.current_timestamps();
        let last = last.unwrap_or_else(|| ActorStatsAtExit {
            reading: slot_state.recorder().reading(),
            in_flight: slot_state.in_flight(),
        });
        let (recorders, recorders_left_out) = self.recorders_around(id, at, at_ns);
        let report = CrashReport {
            at,
            at_ns,
            path: slot_state.path.to_string(),
            event,
            generation,
            reason: reason(),
            suppressed,
            restarts: slot_state.lifecycle().restarts,
            mailbox: last.reading.mailbox,
            in_flight: last.in_flight as u64,
            in_hand: message_in_progress(&last, recorders.first(), instance_since_ns(node)),
            exits: self.exits_below(id),
            recorders,
            recorders_left_out,
        };
        sink.take_of_shard(report, slot_state.shard.get().copied());
    }

    fn current_timestamps(&self) -> (Timestamp, u64) {
        let at_ns = u64::try_from(self.now().as_nanos()).unwrap_or(u64::MAX);
        (self.shared.environment.clock.wall(), at_ns)
    }

    /// Collects recent message histories for a crash report. Those of `id` and its descendants come first, followed by
    /// those of the siblings in its fault domain. Also returns the number of histories that were omitted.
    fn recorders_around(&self, id: u64, at: Timestamp, at_ns: u64) -> (Vec<RecorderDump>, usize) {
        let Some(node) = self.nodes.get(id) else { return (Vec::new(), 0) };
        let own = &node.slot_state.path;
        let above = node.parent.and_then(|parent| self.nodes.get(parent));
        let domain = above.filter(|above| match &above.kind {
            TreeNodeKind::Supervisor { policy, .. } => policy.is_one_domain(),
            TreeNodeKind::Actor { .. } => false,
        });
        let widest = domain.map_or(own, |above| &above.slot_state.path);
        let recorders = self.shared.environment.hub.recorders_within(widest.as_str());
        let mut near: Vec<_> = recorders
            .into_iter()
            .filter_map(|recorder| {
                let path = ActorPath::from(&**recorder.path_text());
                let distance = match path {
                    path if path == *own => 0,
                    path if path.is_within(own) => 1,
                    path if domain.is_some_and(|above| path.is_within(&above.slot_state.path)) => 2,
                    _ => return None,
                };
                Some((distance, recorder))
            })
            .filter(|(distance, recorder)| *distance == 0 || recorder.reading().handled > 0)
            .collect();
        near.sort_by_key(|(distance, _)| *distance);
        let left_out = near.len().saturating_sub(REPORT_RECORDERS_MAX);
        near.truncate(REPORT_RECORDERS_MAX);
        let dump = |(_, recorder): (i32, Arc<duramen_observe::Recorder>)| {
            RecorderDump::of(&recorder, at, at_ns)
        };
        (near.into_iter().map(dump).collect(), left_out)
    }

    /// Returns the most recent exits of `id` and its descendants, oldest first.
    fn exits_below(&self, id: u64) -> Vec<PastExit> {
        let mut exits = Vec::new();
        let mut pending = vec![id];
        while let Some(node) = pending.pop().and_then(|id| self.nodes.get(id)) {
            exits.extend(node.exits.iter().cloned());
            if let TreeNodeKind::Supervisor { policy, .. } = &node.kind {
                pending.extend(policy.children());
            }
        }
        exits.sort_by_key(|exit| exit.at_ns);
        exits.drain(..exits.len().saturating_sub(REPORT_EXITS_MAX));
        exits
    }
}

/// Returns the earliest time at which the exited instance can have started, which is when its predecessor exited.
fn instance_since_ns(node: &TreeNode) -> u64 {
    node.exits.iter().rev().nth(1).map_or(0, |exit| exit.at_ns)
}

/// Returns the message whose handler is running or has just panicked. Recorders outlive instances, so messages of
/// earlier instances are ignored.
fn message_in_progress(
    last: &ActorStatsAtExit,
    own: Option<&RecorderDump>,
    since_ns: u64,
) -> Option<InHand> {
    if let Some((message, id, since_ns)) = last.reading.handling {
        return Some(InHand { message, id: id.0, since_ns });
    }
    let newest = own?.entries.last()?;
    let is_its = newest.outcome == Outcome::Panicked && newest.taken_ns >= since_ns;
    is_its.then_some(InHand { message: newest.message, id: newest.id.0, since_ns: newest.taken_ns })
}
