//! Lets the replicas of one shard work in *rounds* while their logs use the journal.
//!
//! A leader with proposals waits for the next round. When that starts, each leader builds one entry, and the appends of
//! all replicas go to the log pool together. One round is in flight at a time, and whatever arrives meanwhile forms the
//! next. A follower's append starts a round at once, and proposals alone may wait briefly for more.

use super::RaftActor;
use crate::log::{Append, RoundAppends, RoundInFlight, RoundTimer, RoundWriter, timer_now};
use crate::partition::gather::{GatherOptions, RoundDemand, RoundGathering};
use duramen_supervision::{HeldMessage, HostState};
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

/// Each proposal holds a clone until it has its response, so the reference count says how many are outstanding.
pub(super) type OutstandingToken = Rc<()>;

#[derive(Debug, Default)]
pub struct ShardRounds {
    /// For each leader that waits, the message that makes it build its entry.
    pumps: Vec<HeldMessage<RaftActor>>,
    demand: RoundDemand,
    outstanding: OutstandingToken,
    /// Set once a leader has joined.
    gathering: Option<(RoundGathering, RoundTimer)>,
    alarm_at: Option<Instant>,
    stage: RoundStage,
    appends: RoundAppends,
    /// Wakes the host's task when a replica joins or appends. It is set only while no round is under way.
    waker: Option<Waker>,
}

#[derive(Debug, Default)]
enum RoundStage {
    /// There is no work, or the leaders wait for more proposals.
    #[default]
    Collecting,
    /// The leaders build their entries.
    Building,
    InFlight(RoundInFlight),
}

impl ShardRounds {
    pub(super) fn outstanding_token(&self) -> OutstandingToken {
        Rc::clone(&self.outstanding)
    }

    /// Returns whether a leader that joins now has to wait for another round's sync.
    pub(super) fn is_busy(&self) -> bool {
        !matches!(self.stage, RoundStage::Collecting)
    }

    /// Holds a leader's `pump` until the next round starts.
    pub(super) fn join(
        &mut self,
        pump: HeldMessage<RaftActor>,
        writer: &RoundWriter,
        options: GatherOptions,
    ) {
        self.gathering.get_or_insert_with(|| (RoundGathering::new(options), writer.timer()));
        writer.announce();
        self.pumps.push(pump);
        self.wake();
    }

    /// Counts proposals of a leader that has joined the next round.
    pub(super) fn count_proposals(&mut self, count: usize, bytes: usize) {
        self.demand.pending += count;
        self.demand.pending_bytes += bytes;
    }

    pub(super) fn append(&mut self, writer: &RoundWriter, append: Append, now: Duration) {
        self.appends.push(writer, append, now);
        self.wake();
    }

    /// Needed if a replica's timer is the caller, and not one of its handlers.
    fn wake(&mut self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    fn submit(&mut self, waker: &Waker) {
        self.stage =
            self.appends.submit(waker).map_or(RoundStage::Collecting, RoundStage::InFlight);
    }

    /// Returns whether the next round should start. If leaders have to wait, `waker` is woken when their time is up.
    fn is_due(&mut self, waker: &Waker) -> bool {
        let Some((gathering, timer)) = &mut self.gathering else { return !self.appends.is_empty() };
        if !self.appends.is_empty() {
            gathering.interrupt();
            return true;
        }
        if self.pumps.is_empty() {
            return false;
        }
        let outstanding = Rc::strong_count(&self.outstanding) - 1;
        let demand = RoundDemand { outstanding, ..self.demand };
        let Some(until) = gathering.wait_until(demand, timer_now()) else { return true };
        if self.alarm_at.replace(until) != Some(until) {
            timer.wake_at(until, waker);
        }
        false
    }
}

impl HostState<RaftActor> for ShardRounds {
    fn poll(&mut self, cx: &mut Context<'_>, released: &mut VecDeque<HeldMessage<RaftActor>>) {
        if matches!(&self.stage, RoundStage::InFlight(round) if round.has_ended()) {
            self.stage = RoundStage::Collecting;
        }
        self.waker = None;
        if matches!(self.stage, RoundStage::Building) {
            self.submit(cx.waker());
        }
        if self.is_busy() {
            return;
        }
        if !self.is_due(cx.waker()) {
            self.waker = Some(cx.waker().clone());
        } else if self.pumps.is_empty() {
            self.submit(cx.waker());
        } else {
            released.extend(self.pumps.drain(..));
            self.demand = RoundDemand::default();
            self.stage = RoundStage::Building;
        }
    }
}
