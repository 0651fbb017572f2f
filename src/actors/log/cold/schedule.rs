//! Decides at each housekeeping whether a replica needs a pass, and notes why it gets none.

use super::expiry::ExpiryLimit;
use super::pass::PassTask;
use super::session::Turn;
use super::state::Request;
use crate::actors::log::open_log::OpenLog;
use crate::api::compaction::CompactionState as State;
use crate::log::LogError;
use crate::log::compact::{Backlog, Mode, Verdict, Wait};
use crate::model::{NodeId, Offset};
use std::sync::Arc;
use std::time::Duration;

/// An idle replica with a time below this in its settings is looked at in every round of housekeeping.
const SHORT: Duration = Duration::from_secs(600);

/// What to do about a replica's closed segments.
enum Decision {
    /// A pass up to this offset; `true` if it is the one that a client asked for.
    Pass(Offset, bool),
    Wait(State, String),
}

impl OpenLog {
    /// Queues a pass if one is due.
    ///
    /// # Errors
    /// The log cannot go on.
    pub(in crate::actors::log) fn schedule_pass(&mut self) -> Result<(), LogError> {
        let session = Arc::clone(&self.cold);
        let state = session.state();
        let work = session.work.lock();
        let (is_busy, retry_at) = (work.pass != Turn::None || work.source.is_some(), work.retry_at);
        drop(work);
        if is_busy || !self.take_request()? && session.now() < retry_at {
            return Ok(());
        }
        let Some((kept_from, held)) = self.tombstones_kept() else {
            // The answer starts another housekeeping.
            state.remind_each_round(true);
            return Ok(());
        };
        // Taken before the log is read: it then knows how all transactions below its stable offset ended.
        let settled = self.plan.published.settled();
        let decided = self.decide(settled.stable, settled.high_watermark, kept_from);
        let (until, is_requested) = match decided {
            Ok(Decision::Pass(until, is_requested)) => (until, is_requested),
            Ok(Decision::Wait(waits, reason)) => {
                let is_soon = matches!(waits, State::Follower | State::Transaction | State::Queued);
                state.remind_each_round(is_soon || self.has_short_times());
                let (waits, reason) = with_held_tombstones(waits, reason, held);
                state.notes().enter(waits, reason);
                self.end_request();
                return Ok(());
            }
            Err(error) if self.log.is_poisoned() => return Err(error),
            Err(error) => {
                self.give_up(&error);
                return Ok(());
            }
        };
        let mut work = session.work.lock();
        (work.pass, work.is_pass_stale, work.retry_at) = (Turn::Queued, false, Duration::ZERO);
        drop(work);
        state.notes().enter(State::Queued, "a pass waits for those of other partitions".into());
        self.end_request();
        let (log, aborted) = (self.log.view(), settled.aborted.clone());
        let task = PassTask {
            session: Arc::clone(&session),
            log,
            until,
            kept_from,
            aborted,
            is_requested,
        };
        if let Err(source) = session.plan().compactor.submit(task) {
            session.work.lock().pass = Turn::None;
            let file = self.plan.directory.display().to_string();
            self.give_up(&LogError::WriteFailed { action: "start of a thread", file, source });
        }
        Ok(())
    }

    /// The offset from which on tombstones stay, and the reason if that holds back all that are old enough here.
    /// `None` while the other replicas are asked.
    fn tombstones_kept(&self) -> Option<(Offset, Option<String>)> {
        let (plan, view) = (self.cold.plan(), self.cold.store.view());
        let retention = plan.rules.tombstone_retention;
        let due = view.list().oldest_due(retention, self.plan.clock.wall());
        let Some(due) = due.filter(|_| plan.rules.mode == Mode::ByKey) else {
            return Some((Offset(0), None));
        };
        let mut expiry = self.cold.state().expiry();
        let limit = expiry.take(retention, self.cold.now());
        if expiry.is_asked() {
            plan.compactor.expiry_asked.notify_one();
        }
        let ExpiryLimit { kept_from, reason } = limit?;
        Some((kept_from, (kept_from < due).then_some(reason)))
    }

    /// Closes the open segment for a new request. Returns whether a request waits for its pass.
    fn take_request(&mut self) -> Result<bool, LogError> {
        let session = Arc::clone(&self.cold);
        let mut notes = session.state().notes();
        match notes.request {
            Request::None => return Ok(false),
            // Its pass may have failed. The status says so, and stays.
            Request::Passed if notes.status.state.is_trouble() => {
                notes.request = Request::None;
                return Ok(false);
            }
            Request::Passed => return Ok(false),
            Request::Upto(_) => return Ok(true),
            Request::New => {}
        }
        notes.request = Request::Upto(self.log.next_offset());
        drop(notes);
        session.state().expiry().forget_answer();
        match self.log.close_segment() {
            Ok(()) => Ok(true),
            Err(error) if error.is_disk_full() => {
                self.give_up(&error);
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Ends a client's request whose pass has ended.
    fn end_request(&self) {
        let mut notes = self.cold.state().notes();
        if notes.request == Request::Passed {
            notes.request = Request::None;
        }
    }

    fn give_up(&self, error: &LogError) {
        self.cold.failed("the pass", error);
        self.cold.state().notes().request = Request::None;
    }

    fn decide(
        &mut self,
        stable: Offset,
        committed: Offset,
        kept_from: Offset,
    ) -> Result<Decision, LogError> {
        let session = Arc::clone(&self.cold);
        let (plan, log, now) = (session.plan(), self.log.view(), self.plan.clock.wall());
        // Aborted transactions are counted until the log has released their records.
        let is_released = || session.store.view().end() <= log.start();
        if !(plan.has_passes() || self.plan.published.wants_purge() && is_released()) {
            return Ok(Decision::Wait(State::Off, "the topic is not compacted".into()));
        }
        if !plan.compactor.peers().is_some_and(|peers| peers.is_current()) {
            let reason = "passes wait until the node has caught up with its cluster's catalogue";
            return Ok(Decision::Wait(State::Queued, reason.into()));
        }
        let notes = session.state().notes();
        let (request, follower) = (notes.request, notes.last_follower(&log, session.now()));
        drop(notes);
        // What a follower lacks stays in the log. While it copies the cold files, they stay too.
        let needed = follower.map_or(committed, |(_, end)| end.unwrap_or(Offset(0)));
        let (cold, bound) = (session.store.view(), stable.min(needed).max(log.start()));
        let due = cold.list().oldest_due(plan.rules.tombstone_retention, now);
        let measure = || {
            let backlog = Backlog::measure(&log, &cold, &plan.rules, bound, now)?;
            let may_expire = due.is_some_and(|due| due <= kept_from);
            let tombstones_since = backlog.tombstones_since.filter(|_| may_expire);
            Ok::<_, LogError>(Backlog { tombstones_since, ..backlog })
        };
        let mut backlog = measure()?;
        let verdict = backlog.verdict(&plan.rules, now);
        let is_open = matches!(verdict, Verdict::Wait(Wait::OpenSegment { .. }));
        if verdict == Verdict::CloseSegment || is_open && !plan.has_passes() {
            self.log.close_segment()?;
            backlog = measure()?;
        }
        let mut notes = session.state().notes();
        notes.status.dirty_bytes =
            backlog.dirty_bytes + backlog.young_bytes + backlog.unstable_bytes;
        notes.status.open_bytes = backlog.open_bytes;
        drop(notes);
        if let Some((node, None)) = follower {
            return Ok(waits_for(node, "copies the cold files, or is about to"));
        }
        let held_by = follower.filter(|_| needed < stable).map(|(node, _)| node);
        // The end of the log may have been truncated since the request.
        if matches!(request, Request::Upto(end) if end.min(log.next_offset()) <= committed.min(needed))
        {
            return Ok(Decision::Pass(backlog.until, true));
        }
        Ok(match (backlog.verdict(&plan.rules, now), held_by) {
            (Verdict::Due, _) if session.now() < session.work.lock().pause_until => Decision::Wait(
                State::Queued,
                "a pass changed nothing; the next follows soon".into(),
            ),
            (Verdict::Due, _) => Decision::Pass(backlog.until, false),
            (_, Some(node)) if backlog.unstable_bytes > 0 => {
                waits_for(node, "still needs records of closed segments")
            }
            (Verdict::Wait(wait), _) => Decision::Wait(state_of(&wait), wait.to_string()),
            (Verdict::CloseSegment, _) => {
                Decision::Wait(State::OpenSegment, "the open segment is about to be closed".into())
            }
        })
    }

    /// Whether time alone may soon make a pass due.
    fn has_short_times(&self) -> bool {
        let plan = self.cold.plan();
        let rules = &plan.rules;
        let lag_min = Some(rules.lag_min).filter(|lag| !lag.is_zero());
        let (tombstones, segments) = (rules.tombstone_retention, self.plan.options.segment_age_max);
        let times = [lag_min, rules.lag_max, Some(tombstones), segments, rules.retention_age_max];
        plan.has_passes() && times.into_iter().flatten().any(|time| time < SHORT)
    }
}

/// Adds to why there is no pass why tombstones stay, if other replicas hold them back.
fn with_held_tombstones(waits: State, reason: String, held: Option<String>) -> (State, String) {
    match (waits, held) {
        (_, None) => (waits, reason),
        (State::Clean, Some(held)) => {
            (State::Tombstones, format!("tombstones stay because {held}"))
        }
        (_, Some(held)) => (waits, format!("{reason}; tombstones stay because {held}")),
    }
}

fn waits_for(node: NodeId, why: &str) -> Decision {
    let reason = format!("passes wait for the follower on node {node}, which {why}");
    Decision::Wait(State::Follower, reason)
}

const fn state_of(wait: &Wait) -> State {
    match wait {
        Wait::NothingNew => State::Clean,
        Wait::OpenSegment { .. } => State::OpenSegment,
        Wait::OpenTransaction { .. } => State::Transaction,
        Wait::TooYoung { .. } => State::MinLag,
        Wait::BelowRatio { .. } => State::DirtyRatio,
    }
}
