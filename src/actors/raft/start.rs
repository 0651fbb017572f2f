//! Builds the Raft state machine from the state on disk, at startup and after the log has rejected an append.

use super::tail::{CacheOrLogEntrySizeLookup, RecentRaftEntryCache};
use super::writes::BufferedRaftStorageWrites;
use super::{RaftActor, RaftPlan};
use duramen_api::conditions::NodeImpairment;
use duramen_hooks::raft_events::RaftEvent;
use duramen_model::RaftIndex;
use duramen_raft::{PartitionRaft, RaftConfig, RaftError, RecoveredRaftState, Role};
use slog::{Drain, Level, LevelFilter, Logger, o};
use std::rc::Rc;

impl RaftActor {
    /// Rebuilds the Raft state machine from the state that is known to be on disk, as a restart would.
    pub(super) fn rebuild_raft(&mut self) -> Result<(), RaftError> {
        let terms = self.raft.take().map(|raft| raft.terms());
        let mut terms = self.resets.take_restored().or(terms).unwrap_or_default();
        terms.truncate_after(self.last_persisted);
        self.needs_rebuild = false;
        self.writes = BufferedRaftStorageWrites::default();
        self.staged_payloads.clear();
        *self.tail.borrow_mut() =
            RecentRaftEntryCache::new(self.plan.options.tail_bytes_max, self.last_persisted);
        // Raise the saved commit index, which is only a lower bound, to the applied index. Retention may have removed
        // applied entries. If Raft considered those uncommitted, it could send neither them nor a snapshot to a peer.
        let mut hard_state = self.hard_state.clone();
        if let Some(state) = &mut hard_state {
            state.commit = state.commit.max(self.applied.min(self.last_persisted));
        }
        self.start_raft(RecoveredRaftState { hard_state, terms })
    }

    pub(super) fn start_raft(&mut self, recovered: RecoveredRaftState) -> Result<(), RaftError> {
        let RaftPlan { group, me, founders, options, .. } = &*self.plan;
        let view = self.view.clone().expect("the log is recovered before its replica starts");
        let config = RaftConfig {
            group: *group,
            me: *me,
            election_ticks: options.election_ticks,
            heartbeat_ticks: options.heartbeat_ticks,
            message_bytes_max: options.message_bytes_max,
            inflight_max: options.inflight_max,
            seed: options.seed ^ group.raw() ^ me.raw().rotate_left(17) ^ self.env.generation(),
        };
        let sizes = Rc::new(CacheOrLogEntrySizeLookup::new(Rc::clone(&self.tail), view));
        let logger = raft_logger(self.env.logger());
        // The first of a new group's initial voters stands for election at once. Otherwise each new group would have no
        // leader for a whole election timeout.
        let is_new = recovered.hard_state.is_none() && recovered.terms.last() == RaftIndex(0);
        let is_healthy =
            self.plan.live.conditions.of(me.node()).impairment() == NodeImpairment::None;
        let begins = is_new && is_healthy && founders.first() == Some(me);
        let mut raft = PartitionRaft::start(config, founders, recovered, sizes, &logger)?;
        let commit = raft.commit();
        self.plan.live.leaders.starts_at(*group, raft.term());
        if raft.membership().is_alone(*me) {
            raft.campaign()?;
        }
        // The Raft library ignores a campaign while a committed membership change is unapplied, so the campaign is
        // repeated at the next tick.
        if raft.role() != Role::Leader && (begins || raft.membership().is_alone(*me)) {
            raft.campaign_at_next_tick();
        }
        self.raft = Some(raft);
        self.published_role.are_members_current = false;
        self.report_event(RaftEvent::Started { commit });
        self.drive();
        Ok(())
    }
}

/// Returns a logger that hides the Raft engine's info messages unless debug logging is on. The engine logs each step of
/// an election, which matters only when something is wrong.
fn raft_logger(logger: &Logger) -> Logger {
    let wanted = if logger.is_debug_enabled() { Level::Debug } else { Level::Warning };
    Logger::root(LevelFilter::new(logger.clone(), wanted).ignore_res(), o!())
}
