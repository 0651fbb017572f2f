//! The housekeeping actor. It periodically reminds logs to apply retention and write a checkpoint, and warns about
//! consumers that hold a stream without reading. It also maintains the node's ballast file, which reserves disk space
//! that is released when the disk fills up.
//!
//! The actor sends one *round* of reminders per interval. A checkpoint costs several disk syncs, so logs that have
//! grown only a little take turns, a few in each round. The number of syncs then depends on the bytes written, not on
//! the number of partitions. The reminders of a round are spread over the interval, because many simultaneous
//! checkpoints would delay the syncs of client appends.

use super::handle::PartitionHandle;
use super::log::{LogActor, RunRetention};
use super::task::blocking;
use crate::partition::facts::CLIENT_STUCK;
use actix::prelude::*;
use duramen_api::readers::ReaderWait;
use duramen_log::SpaceAccount;
use duramen_model::{Clock, Offset, Term, with_causes};
use duramen_supervision::{ActorEnv, ActorPath, ActorRef, ChildSpec, Restart};
use slog::{Logger, debug, warn};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Returns the housekeeping actor's restart policy: always restart, because it holds no state that matters.
pub fn spec() -> ChildSpec {
    ChildSpec { restart: Restart::Permanent, ..ChildSpec::new("housekeeping") }
}

/// A partition to which the housekeeping actor periodically applies retention and checkpoints.
#[derive(Debug, Clone)]
pub struct HousekeepingTarget {
    /// The log actor, which is periodically told to apply retention and write a checkpoint.
    pub log: ActorRef<LogActor>,
    /// The partition's handle, through which housekeeping detects consumers that have stopped reading.
    pub handle: PartitionHandle,
    /// Whether the partition's records expire by age, so that retention has work even without new writes.
    pub has_age_limit: bool,
    /// Whether the partition exceeds its size limit, so that retention could free space even without new writes.
    pub has_excess: bool,
}

/// Lists the partitions of this node.
pub type ListPartitions = Arc<dyn Fn() -> Vec<HousekeepingTarget> + Send + Sync>;

/// An idle partition that has an age limit, or exceeds its size limit, applies retention once in this many housekeeping
/// rounds. The partitions are staggered, so that they do not all use the same round.
const IDLE_REMINDER_ROUNDS: u64 = 12;
/// A log that has grown by this many bytes is told to write a checkpoint in the next housekeeping round. This bounds
/// the data that crash recovery must read.
const CHECKPOINT_AFTER_BYTES: u64 = 2 << 20;
/// Logs with only small changes take turns to write a checkpoint. At most this many do so in one housekeeping round.
const SMALL_CHANGE_REMINDERS_MAX: usize = 16;
/// The maximum pause between the requests to two consecutive logs in a housekeeping round.
const REMINDER_GAP_MAX: Duration = Duration::from_millis(250);
/// The delay before the ballast file is first checked or created. It keeps that work from slowing down the disk syncs
/// of node startup.
const BALLAST_AFTER: Duration = Duration::from_millis(100);

/// The state that a partition had when its log was last told to run housekeeping.
#[derive(Debug, Clone, Copy, Default)]
struct StateAtLastHousekeeping {
    round: u64,
    flushes: Option<(u64, Term)>,
    bytes: u64,
    /// The number of closed segments.
    closed_segments: usize,
    /// The offset before which records could be removed, because they were deleted or no longer needed.
    needed_from: Offset,
}

pub struct HousekeepingActor {
    env: ActorEnv<Self>,
    partitions: ListPartitions,
    space: Arc<SpaceAccount>,
    /// Whether the last attempt to maintain the ballast file, which reserves disk space, failed. Only the first of
    /// consecutive failures is logged.
    has_space_error: bool,
    interval: Duration,
}

/// The loop that finds the logs with work to do, and reminds them.
struct HousekeepingRounds {
    partitions: ListPartitions,
    space: Arc<SpaceAccount>,
    clock: Arc<dyn Clock>,
    logger: Logger,
    round: u64,
    /// The state of each partition when its log was last told to run housekeeping. This lets the actor skip idle
    /// partitions, whose flush count and term have not changed since.
    last_reminders: BTreeMap<ActorPath, StateAtLastHousekeeping>,
    /// The readers that were logged as stuck, by partition and reader id.
    stuck_readers: BTreeSet<(ActorPath, u64)>,
}

impl fmt::Debug for HousekeepingActor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HousekeepingActor")
    }
}

impl HousekeepingActor {
    pub fn new(
        env: ActorEnv<Self>,
        partitions: ListPartitions,
        space: Arc<SpaceAccount>,
        interval: Duration,
    ) -> Self {
        Self { env, partitions, space, has_space_error: false, interval }
    }

    /// Measures the free disk space and restores the ballast file. Then schedules the next call, one interval later.
    fn maintain_space(&mut self, context: &mut Context<Self>) {
        let space = Arc::clone(&self.space);
        let maintained = blocking(move || space.maintain()).into_actor(self);
        context.spawn(maintained.map(|outcome, actor, context| {
            if let Err(error) = &outcome
                && !actor.has_space_error
            {
                warn!(actor.env.logger(), "the ballast file cannot be maintained";
                    "error" => with_causes(error));
            }
            actor.has_space_error = outcome.is_err();
            context.run_later(actor.interval, Self::maintain_space);
        }));
    }
}

impl HousekeepingRounds {
    async fn run(mut self, interval: Duration) {
        let mut begun_at = Instant::now();
        loop {
            sleep_until(begun_at + interval).await;
            begun_at = Instant::now();
            // With thousands of partitions, a scan would delay the other actors on the control thread.
            let scanning = blocking(move || {
                let partitions = (self.partitions)();
                self.watch_readers(&partitions);
                let due = self.due(&partitions);
                (self, due)
            });
            let due;
            (self, due) = scanning.await;
            // The reminders are spaced out, but fit into one interval.
            let apart = (interval / (due.len() as u32 + 1)).min(REMINDER_GAP_MAX);
            let mut next = Instant::now();
            for (log, state) in due {
                self.send_reminder(&log, state);
                next += apart;
                sleep_until(next).await;
            }
        }
    }

    /// Returns the logs that should apply retention and write a checkpoint in this round, with their current state.
    fn due(
        &mut self,
        partitions: &[HousekeepingTarget],
    ) -> Vec<(ActorRef<LogActor>, StateAtLastHousekeeping)> {
        self.round += 1;
        // When disk space is short, logs must not wait for their turn to free some. A full disk accepts no writes, so
        // they would never become due by growing.
        let is_short = self.space.is_short();
        let known = std::mem::take(&mut self.last_reminders);
        let mut due = Vec::new();
        let mut changed = Vec::new();
        for (round, partition) in (self.round..).zip(partitions) {
            let HousekeepingTarget { log, handle, has_age_limit, has_excess } = partition;
            let published = handle.published();
            let view = published.view();
            let cold = published.history();
            let unneeded = published.needed_from().max(published.deleted_before());
            let now = StateAtLastHousekeeping {
                needed_from: unneeded,
                round: self.round,
                flushes: Some((published.flushes(), published.term())),
                bytes: view.as_ref().map_or(0, |view| view.size_bytes()),
                closed_segments: view.as_ref().map_or(0, |view| view.segments().saturating_sub(1)),
            };
            let before = known.get(log.path()).copied().unwrap_or_default();
            self.last_reminders.insert(log.path().clone(), before);
            let has_records =
                view.as_ref().is_some_and(|it| !it.is_empty()) || cold.view().is_some();
            let is_turn = (*has_age_limit || *has_excess)
                && (is_short
                    || round.is_multiple_of(IDLE_REMINDER_ROUNDS)
                    || cold.state().awaits_time());
            let is_due = (is_turn || cold.state().needs_periodic_housekeeping()) && has_records
                || published.transactions().needs_housekeeping();
            let is_changed = before.flushes != now.flushes;
            let has_unneeded = view.as_ref().is_some_and(|view| unneeded > view.start());
            // The replica may have restarted, or been replaced by another one with the same name.
            let may_be_new = before
                .flushes
                .zip(now.flushes)
                .is_none_or(|(before, now)| now.0 < before.0 || now.1 != before.1);
            let has_work = now.closed_segments != before.closed_segments
                || may_be_new && (now.closed_segments > 0 || cold.view().is_some())
                || now.bytes >= before.bytes + CHECKPOINT_AFTER_BYTES
                || has_unneeded;
            // A request to delete records changes only the catalogue, so the log's flush count does not reveal it.
            let has_deleted = has_unneeded && (is_short || now.needed_from != before.needed_from);
            if is_due || has_deleted || is_changed && has_work {
                due.push((log.clone(), now));
            } else if is_changed {
                changed.push((before.round, log, now));
            }
        }
        changed.sort_by_key(|(last_round, ..)| *last_round);
        due.extend(
            changed
                .into_iter()
                .take(SMALL_CHANGE_REMINDERS_MAX)
                .map(|(_, log, now)| (log.clone(), now)),
        );
        due
    }

    fn send_reminder(&mut self, log: &ActorRef<LogActor>, now: StateAtLastHousekeeping) {
        match log.tell(RunRetention) {
            Ok(()) => _ = self.last_reminders.insert(log.path().clone(), now),
            Err(refused) => {
                debug!(self.logger, "housekeeping skipped a log"; "refused" => %refused);
            }
        }
    }

    fn watch_readers(&mut self, partitions: &[HousekeepingTarget]) {
        let now = self.clock.monotonic();
        let mut stuck = BTreeSet::new();
        for HousekeepingTarget { log, handle, .. } in partitions {
            for reader in handle.published().readers().list() {
                let waited = now.saturating_sub(reader.since);
                if reader.wait != ReaderWait::Client || waited < CLIENT_STUCK {
                    continue;
                }
                let key = (log.path().clone(), reader.number);
                if !self.stuck_readers.contains(&key) {
                    let peer = reader.peer.map_or("in this process".into(), |p| p.to_string());
                    warn!(self.logger, "a consumer is not reading"; "peer" => peer,
                        "log" => %log.path(), "next_offset" => reader.next.0,
                        "waited_ms" => waited.as_millis() as u64);
                }
                stuck.insert(key);
            }
        }
        // Forget the readers that have resumed, so that they are logged again if they get stuck again.
        self.stuck_readers = stuck;
    }
}

impl Actor for HousekeepingActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        context.run_later(BALLAST_AFTER, Self::maintain_space);
        let rounds = HousekeepingRounds {
            partitions: Arc::clone(&self.partitions),
            space: Arc::clone(&self.space),
            clock: self.env.clock().clone(),
            logger: self.env.logger().clone(),
            round: 0,
            last_reminders: BTreeMap::new(),
            stuck_readers: BTreeSet::new(),
        };
        context.spawn(rounds.run(self.interval).into_actor(self));
    }
}
