//! The rounds that a service's leader has started but not completed, and the policy for starting another.
//!
//! Overlapping rounds saves a request the wait for the previous commit, but makes rounds smaller, and each costs a
//! write on every replica. Rounds therefore overlap only while commits are slow. Time decides only when a round starts.

use crate::state_machine::{KeyValueUpdate, PendingRequestId};
use duramen_api::fast_commits::{FAST_COMMIT_MAX, FAST_COMMIT_MEMORY};
use duramen_api::partition::{Ack, PendingAck, ProduceError};
use duramen_hooks::{coverage_point, knob};
use duramen_model::Offset;
use duramen_observe::Receipt;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of rounds in flight.
const ROUNDS_MAX: usize = 16;
/// The number of rounds that may start without a pause. The others are spread over the duration of a commit, or a busy
/// service would start them all at once and then stall until the first one commits.
const UNPACED_ROUNDS_MAX: usize = 8;
/// The size of the changes in flight, in bytes, at which no further round starts.
const IN_FLIGHT_BYTES_MAX: usize = 1 << 20;

/// A batch of requests that the service has handled.
pub(super) struct Round<A> {
    pub changes: Vec<KeyValueUpdate>,
    /// The size of `changes`.
    pub bytes: usize,
    pub responses: Vec<(PendingRequestId, A)>,
    /// The newest request that the service had received when the round started.
    pub last_request: PendingRequestId,
    /// Identifies a round with changes in the flight recorder.
    pub receipt: Option<Receipt>,
    pub started_at: Instant,
}

/// The event that a round waits for, besides the completion of all earlier rounds.
pub(super) enum RoundWait {
    Commit(PendingAck),
    /// Resolves to the content of [`RoundOutcome::Confirmation`].
    Confirmation(Pin<Box<dyn Future<Output = Option<Offset>> + Send>>),
    Over(RoundOutcome),
}

/// The result of a [`RoundWait`].
pub(super) enum RoundOutcome {
    Commit(Result<Ack, ProduceError>),
    /// The end of the committed records, or `None` if this replica no longer leads.
    Confirmation(Option<Offset>),
    /// The round has no changes, and no response that needs a confirmed leader.
    OnlyHints,
}

impl RoundWait {
    fn advance(&mut self, context: &mut Context<'_>) {
        let polled = match self {
            Self::Commit(ack) => Pin::new(ack).poll(context).map(RoundOutcome::Commit),
            Self::Confirmation(end) => end.as_mut().poll(context).map(RoundOutcome::Confirmation),
            Self::Over(_) => return,
        };
        if let Poll::Ready(outcome) = polled {
            *self = Self::Over(outcome);
        }
    }
}

/// The rounds in flight, oldest first.
pub(super) struct RoundPipeline<A> {
    rounds: VecDeque<(Round<A>, RoundWait)>,
    /// The duration of the last commit, if rounds may overlap.
    ///
    /// They never overlap before the first commit. Until then, the log may have uncommitted rounds from before a restart
    /// of the service. Those could end exactly at the offset that the successor of a rejected round requires.
    slow_commit_time: Option<Duration>,
    last_fast_commit: Option<Instant>,
}

impl<A> RoundPipeline<A> {
    pub fn new() -> Self {
        Self { rounds: VecDeque::new(), slow_commit_time: None, last_fast_commit: None }
    }

    pub fn is_empty(&self) -> bool {
        self.rounds.is_empty()
    }

    pub fn rounds(&self) -> impl Iterator<Item = &Round<A>> {
        self.rounds.iter().map(|(round, _)| round)
    }

    pub fn push(&mut self, round: Round<A>, wait: RoundWait) {
        coverage_point!("services.rounds-overlap", !self.is_empty());
        self.rounds.push_back((round, wait));
    }

    pub fn clear(&mut self) {
        self.rounds.clear();
    }

    /// Returns the time until another round may start, or `None` if a round must complete first.
    pub fn start_delay(&self) -> Option<Duration> {
        let Some((newest, _)) = self.rounds.back() else { return Some(Duration::ZERO) };
        let commit_time = self.slow_commit_time?;
        let bytes: usize = self.rounds().map(|round| round.bytes).sum();
        if self.rounds.len() >= ROUNDS_MAX || bytes >= IN_FLIGHT_BYTES_MAX {
            return None;
        }
        if self.rounds.len() < UNPACED_ROUNDS_MAX {
            return Some(Duration::ZERO);
        }
        let interval = commit_time / (ROUNDS_MAX - UNPACED_ROUNDS_MAX) as u32;
        Some(interval.saturating_sub(newest.started_at.elapsed()))
    }

    /// Records that the round which started at `started_at` is committed.
    pub fn record_commit(&mut self, started_at: Instant) {
        let now = Instant::now();
        let commit_time = now - started_at;
        if commit_time < knob!("services.fast-commit", FAST_COMMIT_MAX, [Duration::ZERO]) {
            self.last_fast_commit = Some(now);
        }
        let is_slow = self.last_fast_commit.is_none_or(|at| now - at > FAST_COMMIT_MEMORY);
        self.slow_commit_time = is_slow.then_some(commit_time);
    }

    /// Removes the oldest round once its wait is over. Never resolves without a round. This function is cancel safe.
    pub async fn pop_oldest(&mut self) -> (Round<A>, RoundOutcome) {
        poll_fn(|context| {
            // A confirmation begins only when it is polled, and must not wait for earlier rounds.
            for (_, wait) in &mut self.rounds {
                wait.advance(context);
            }
            match self.rounds.pop_front_if(|(_, wait)| matches!(wait, RoundWait::Over(_))) {
                Some((round, RoundWait::Over(outcome))) => Poll::Ready((round, outcome)),
                _ => Poll::Pending,
            }
        })
        .await
    }
}
