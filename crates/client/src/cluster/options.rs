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
    /// The options of the circuit breaker that guards each node. By default, these breakers stay open for a shorter
    /// time than usual, because a node that has just restarted may be the only one that can serve a request.
    pub breaker: BreakerOptions,
    /// The backoff between retries. The policy's `retries_max` is ignored, because retries are limited by deadlines.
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
