//! Recognises a node that has failed repeatedly while it led, so that leadership returns to it later.
//!
//! librdkafka doubles its reconnect backoff with each attempt, and a successful one does not reset it. After a second
//! failure, it would leave the node's partitions waiting for seconds. A graceful stop does not count as a failure,
//! because the node hands over leadership first.

use duramen_model::{NodeId, Term};
use std::time::Duration;

/// The default of librdkafka's `reconnect.backoff.max.ms`.
const CLIENT_BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Two losses within this time count as repeated. It covers a restart, the delay, and the reset of the client's backoff.
const REPEAT_WINDOW: Duration = Duration::from_secs(60);
/// The number of terms for which a loss matters: that of the failover, and one more in case the vote splits.
const FAILOVER_TERMS: u64 = 2;

/// The last time that a follower lost the connection to its leader.
#[derive(Debug, Default)]
pub struct LeaderLosses(Option<LeaderLoss>);

#[derive(Debug, Clone, Copy)]
struct LeaderLoss {
    node: NodeId,
    term: Term,
    at: Duration,
    delay_ticks: u64,
}

impl LeaderLosses {
    /// Records the loss of the leader of `term`. `tick` is the length of a tick.
    pub fn record(&mut self, node: NodeId, term: Term, now: Duration, tick: Duration) {
        let earlier = self.0.filter(|loss| loss.node == node && now <= loss.at + REPEAT_WINDOW);
        let delay_ticks = match earlier {
            Some(loss) if loss.term == term => return,
            Some(_) => (CLIENT_BACKOFF_MAX.as_nanos() / tick.as_nanos()) as u64,
            None => 0,
        };
        self.0 = Some(LeaderLoss { node, term, at: now, delay_ticks });
    }

    /// Returns how long the leader of `term` must wait at least before it returns leadership to `node`.
    pub(super) fn delay_ticks(&self, node: NodeId, term: Term) -> u64 {
        let loss =
            self.0.filter(|loss| loss.node == node && term.0 <= loss.term.0 + FAILOVER_TERMS);
        loss.map_or(0, |loss| loss.delay_ticks)
    }
}
