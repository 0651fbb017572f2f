//! The options of a [`ClusterClient`](super::ClusterClient).

use crate::ClientOptions;
use duramen_guards::{BreakerOptions, BreakerState, RetryPolicy};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Options for a client of a cluster.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// The options for the connection to each node.
    pub client: ClientOptions,
    /// The options of each node's circuit breaker. The breaker stays open for a shorter time than a default breaker,
    /// because a restarted node may be the only node that can serve a request.
    pub breaker: BreakerOptions,
    /// The backoff between retries. Deadlines limit the number of retries; `retries_max` is ignored.
    pub pauses: RetryPolicy,
    /// Called when a node's circuit breaker changes its state. Default: no callback.
    pub told: Option<BreakerListener>,
}

/// A callback for a node's circuit breaker: it gets the node's address, the old state and the new one.
#[derive(Clone)]
pub struct BreakerListener(pub(super) Arc<OnBreakerChange>);

type OnBreakerChange = dyn Fn(&str, BreakerState, BreakerState) + Send + Sync;

impl BreakerListener {
    /// Creates a listener from a callback.
    pub fn by(listener: impl Fn(&str, BreakerState, BreakerState) + Send + Sync + 'static) -> Self {
        Self(Arc::new(listener))
    }
}

impl fmt::Debug for BreakerListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BreakerListener")
    }
}

impl Default for ClusterOptions {
    fn default() -> Self {
        let millis = Duration::from_millis;
        Self {
            client: ClientOptions { connect_timeout: millis(1000), ..ClientOptions::default() },
            breaker: BreakerOptions { open_for: millis(500), ..BreakerOptions::default() },
            pauses: RetryPolicy {
                initial: millis(25),
                // The backoff grows slowly, so that a new leader is found quickly even after a long election.
                factor: 1.5,
                pause_max: millis(250),
                ..RetryPolicy::default()
            },
            told: None,
        }
    }
}
