//! Keeps a stream's requests in order after a rejection. Requests that the client sent before it learned of the rejection
//! must not overtake the rejected one, so they are rejected too.

use duramen_cluster::refusal::Refusal;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of partitions that may be paused on one produce stream. Partitions of nonexistent topics count
/// too.
const PAUSES_MAX: usize = 1024;

/// How long a leader keeps rejecting a client's forwarded requests after a permanent error. The forwarding node takes
/// over as soon as it gets the error.
const FORWARDED_STOP: Duration = Duration::from_secs(30);

/// The requests of a stream that must stay in order: those for one partition, which the number identifies. The number
/// may be a hash, because a collision only causes a needless rejection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Lane {
    /// Requests on a client's own stream.
    Client(u64),
    /// Requests that another node forwards from one client's stream.
    ForwardedStream(u64),
    /// Requests that another node forwards from unrelated clients. One's permanent error must not affect the others.
    ForwardedCalls(u64),
}

/// The lanes that are paused on one produce stream after a rejection.
#[derive(Debug, Default)]
pub struct PartitionsInProduceBackoff(HashMap<Lane, PartitionProduceBackoff>);

#[derive(Debug)]
struct PartitionProduceBackoff {
    refusal: Refusal,
    /// The time at which the client may retry. `None` until the rejection has been sent to it, and for good after a
    /// permanent error on a client's own stream.
    until: Option<Instant>,
}

impl PartitionProduceBackoff {
    fn is_expired(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now >= until)
    }
}

/// The error when a produce stream has reached its limit on paused partitions. The stream must end, because later
/// requests could otherwise overtake a rejected one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooManyPartitionsInBackoff;

impl From<TooManyPartitionsInBackoff> for Refusal {
    fn from(_: TooManyPartitionsInBackoff) -> Self {
        Self::too_many_paused(PAUSES_MAX)
    }
}

impl PartitionsInProduceBackoff {
    /// Returns `true` if no partition is paused on this stream.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// If the partition identified by `lane` is paused, returns the error with which to reject its requests.
    pub fn rejection_for(&mut self, lane: Lane, now: Instant) -> Option<Refusal> {
        let pause = self.0.get(&lane)?;
        if !pause.is_expired(now) {
            return Some(pause.refusal.clone());
        }
        self.0.remove(&lane);
        None
    }

    /// Pauses the partition of a rejected request, so that the requests which the client sent before learning of the
    /// rejection are rejected too.
    ///
    /// # Errors
    /// Returns [`TooManyPartitionsInBackoff`] if the limit on paused lanes has been reached.
    pub fn begin(
        &mut self,
        lane: Lane,
        refusal: &Refusal,
        now: Instant,
    ) -> Result<(), TooManyPartitionsInBackoff> {
        let refusal = match (refusal.retry_after(), lane) {
            _ if self.0.contains_key(&lane) => return Ok(()),
            (Some(_), _) => refusal.clone(),
            (None, Lane::ForwardedCalls(_)) => return Ok(()),
            (None, _) => Refusal::failed_precondition(format!(
                "this request was not stored, because an earlier one for the partition failed: open \
                 a new stream to continue. The earlier error was: {}",
                refusal.message()
            )),
        };
        self.insert(lane, PartitionProduceBackoff { refusal, until: None }, now)
    }

    /// Records that a rejection was sent to the client. The first rejection sent for a paused partition starts the
    /// retry delay, after which the pause ends.
    ///
    /// # Errors
    /// Returns [`TooManyPartitionsInBackoff`] if the limit on paused lanes has been reached.
    pub fn record_rejection_sent(
        &mut self,
        lane: Lane,
        refusal: &Refusal,
        now: Instant,
    ) -> Result<(), TooManyPartitionsInBackoff> {
        self.begin(lane, refusal, now)?;
        if let Some(pause) = self.0.get_mut(&lane) {
            let stop = matches!(lane, Lane::ForwardedStream(_)).then_some(FORWARDED_STOP);
            let length = pause.refusal.retry_after().or(stop);
            pause.until = pause.until.or(length.map(|length| now + length));
        }
        Ok(())
    }

    fn insert(
        &mut self,
        lane: Lane,
        pause: PartitionProduceBackoff,
        now: Instant,
    ) -> Result<(), TooManyPartitionsInBackoff> {
        if self.0.len() >= PAUSES_MAX {
            self.0.retain(|_, pause| !pause.is_expired(now));
        }
        if self.0.len() >= PAUSES_MAX {
            return Err(TooManyPartitionsInBackoff);
        }
        self.0.insert(lane, pause);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_api::partition::ProduceError;

    fn for_now() -> Refusal {
        let refusal = Refusal::from(ProduceError::Overloaded {
            message: "full".into(),
            retry_after: Duration::from_millis(100),
        });
        assert_eq!(refusal.retry_after(), Some(Duration::from_millis(100)));
        refusal
    }

    #[test]
    fn nothing_overtakes_what_was_refused_before_the_client_could_know() {
        let mut pauses = PartitionsInProduceBackoff::default();
        let no = for_now();
        let start = Instant::now();
        let at = |milliseconds: u64| start + Duration::from_millis(milliseconds);
        pauses.begin(Lane::Client(7), &no, start).unwrap();
        assert_eq!(
            pauses.rejection_for(Lane::Client(7), at(60_000)),
            Some(no.clone()),
            "the client has no answer yet"
        );
        assert_eq!(pauses.rejection_for(Lane::Client(8), at(60_000)), None, "another lane goes on");
        pauses.record_rejection_sent(Lane::Client(7), &no, at(60_000)).unwrap();
        pauses.record_rejection_sent(Lane::Client(7), &no, at(60_050)).unwrap();
        assert_eq!(pauses.rejection_for(Lane::Client(7), at(60_099)), Some(no.clone()));
        assert_eq!(pauses.rejection_for(Lane::Client(7), at(60_100)), None, "it may come back");
        assert!(pauses.is_empty());
    }

    #[test]
    fn a_permanent_error_stops_the_stream_of_its_own_client_only() {
        let mut pauses = PartitionsInProduceBackoff::default();
        let now = Instant::now();
        let lanes = [Lane::Client(7), Lane::ForwardedStream(7), Lane::ForwardedCalls(7)];
        for lane in lanes {
            pauses.record_rejection_sent(lane, &Refusal::invalid("never"), now).unwrap();
        }
        let mut paused = |at| lanes.map(|lane| pauses.rejection_for(lane, at).is_some());
        assert_eq!(paused(now), [true, true, false]);
        assert_eq!(paused(now + FORWARDED_STOP), [true, false, false]);
    }

    #[test]
    fn the_lanes_of_a_client_are_limited_and_old_ones_are_dropped() {
        let mut pauses = PartitionsInProduceBackoff::default();
        let no = for_now();
        let now = Instant::now();
        let max = PAUSES_MAX as u64;
        assert!(
            (0..max).all(|lane| pauses.record_rejection_sent(Lane::Client(lane), &no, now).is_ok())
        );
        assert_eq!(
            pauses.record_rejection_sent(Lane::Client(max), &no, now),
            Err(TooManyPartitionsInBackoff)
        );
        assert_eq!(pauses.begin(Lane::Client(max), &no, now), Err(TooManyPartitionsInBackoff));
        assert_eq!(
            pauses.begin(Lane::Client(0), &no, now),
            Ok(()),
            "one that is known takes no room"
        );
        pauses.begin(Lane::Client(max), &no, now + Duration::from_millis(100)).unwrap();
        assert_eq!(pauses.0.len(), 1);
    }
}
