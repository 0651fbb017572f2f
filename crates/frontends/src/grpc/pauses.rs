//! Keeps a stream's requests in order after a retriable rejection. Requests that the client sent before it learned of
//! the rejection must not overtake the rejected one, so they are rejected with the same error.

use crate::refusal::Refusal;
use std::collections::HashMap;
use tokio::time::Instant;

/// The maximum number of partitions that may be paused on one produce stream. Partitions of nonexistent topics count
/// too.
const PAUSES_MAX: usize = 1024;

/// The partitions that are paused on one produce stream after a retriable rejection. The key, called a lane, identifies
/// the partition.
#[derive(Debug, Default)]
pub struct PartitionsInProduceBackoff(HashMap<u64, PartitionProduceBackoff>);

#[derive(Debug)]
struct PartitionProduceBackoff {
    refusal: Refusal,
    /// The time at which the client may retry. `None` until the rejection has been sent to it.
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
    pub fn rejection_for(&mut self, lane: u64, now: Instant) -> Option<Refusal> {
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
        lane: u64,
        refusal: &Refusal,
        now: Instant,
    ) -> Result<(), TooManyPartitionsInBackoff> {
        if refusal.retry_after().is_none() || self.0.contains_key(&lane) {
            return Ok(());
        }
        self.insert(lane, PartitionProduceBackoff { refusal: refusal.clone(), until: None }, now)
    }

    /// Records that a rejection was sent to the client. The first rejection sent for a paused partition starts the
    /// retry delay, after which the pause ends.
    ///
    /// # Errors
    /// Returns [`TooManyPartitionsInBackoff`] if the limit on paused lanes has been reached.
    pub fn record_rejection_sent(
        &mut self,
        lane: u64,
        refusal: &Refusal,
        now: Instant,
    ) -> Result<(), TooManyPartitionsInBackoff> {
        let Some(after) = refusal.retry_after() else { return Ok(()) };
        let until = Some(now + after);
        match self.0.get_mut(&lane) {
            Some(pause) => pause.until = pause.until.or(until),
            None => {
                self.insert(lane, PartitionProduceBackoff { refusal: refusal.clone(), until }, now)?
            }
        }
        Ok(())
    }

    fn insert(
        &mut self,
        lane: u64,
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
    use std::time::Duration;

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
        pauses.begin(7, &no, start).unwrap();
        assert_eq!(
            pauses.rejection_for(7, at(60_000)),
            Some(no.clone()),
            "the client has no answer yet"
        );
        assert_eq!(pauses.rejection_for(8, at(60_000)), None, "another lane goes on");
        pauses.record_rejection_sent(7, &no, at(60_000)).unwrap();
        pauses.record_rejection_sent(7, &no, at(60_050)).unwrap();
        assert_eq!(pauses.rejection_for(7, at(60_099)), Some(no.clone()));
        assert_eq!(pauses.rejection_for(7, at(60_100)), None, "it may come back");
        // A non-retriable rejection does not pause the partition.
        pauses.record_rejection_sent(7, &Refusal::invalid("never"), at(60_100)).unwrap();
        assert_eq!(pauses.rejection_for(7, at(60_100)), None);
        assert!(pauses.is_empty());
    }

    #[test]
    fn the_lanes_of_a_client_are_limited_and_old_ones_are_dropped() {
        let mut pauses = PartitionsInProduceBackoff::default();
        let no = for_now();
        let now = Instant::now();
        let max = PAUSES_MAX as u64;
        assert!((0..max).all(|lane| pauses.record_rejection_sent(lane, &no, now).is_ok()));
        assert_eq!(pauses.record_rejection_sent(max, &no, now), Err(TooManyPartitionsInBackoff));
        assert_eq!(pauses.begin(max, &no, now), Err(TooManyPartitionsInBackoff));
        assert_eq!(pauses.begin(0, &no, now), Ok(()), "one that is known takes no room");
        pauses.begin(max, &no, now + Duration::from_millis(100)).unwrap();
        assert_eq!(pauses.0.len(), 1);
    }
}
