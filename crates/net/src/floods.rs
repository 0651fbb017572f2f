//! Tracks flooded partitions, which receive far more data than usual. This module counts what each client sends to
//! them, and can throttle one client per partition. While no partition is flooded, a request costs one atomic load.

use super::authenticator::CallerAuthorizer;
use super::quota::ClientQuotaIdentity;
use arc_swap::ArcSwap;
use duramen_guards::{TokenBucket, TokenBucketOptions};
use duramen_model::Clock;
use duramen_observe::alerts::PartitionName;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of clients tracked per flooded partition. The limit is unlikely to hide the client that causes
/// the flood, because that client sends so often that it is among the first to be counted.
const CLIENTS_MAX: usize = 1024;

/// The partitions of a node that are flooded, meaning that they receive far more data than usual.
#[derive(Debug, Default)]
pub struct HotPartitionThrottles(ArcSwap<Vec<Arc<HotPartitionThrottle>>>);

/// Tracks how much each client sends to one flooded partition, and which client is throttled.
#[derive(Debug)]
pub struct HotPartitionThrottle {
    partition: PartitionName,
    clock: Arc<dyn Clock>,
    since: Duration,
    clients: Mutex<ProducedBytesByClient>,
}

#[derive(Debug, Default)]
struct ProducedBytesByClient {
    /// The bytes that each client has sent. Requests that other nodes forward are summed under the key `None`.
    bytes: HashMap<Option<ClientQuotaIdentity>, u64>,
    throttled: Option<(ClientQuotaIdentity, TokenBucket)>,
}

impl HotPartitionThrottles {
    /// Returns the per-client counters of a partition, or `None` if the partition is not flooded.
    pub fn find(&self, topic: &str, partition: u32) -> Option<Arc<HotPartitionThrottle>> {
        let is_it = |(name, number): &PartitionName| *number == partition && name.as_str() == topic;
        self.0.load().iter().find(|flood| is_it(&flood.partition)).cloned()
    }

    /// Like [`HotPartitionThrottles::find`], but creates the counters if the partition has none. New counters only take effect once
    /// they are passed to [`Self::set`].
    pub fn find_or_create(
        &self,
        partition: &PartitionName,
        clock: &Arc<dyn Clock>,
    ) -> Arc<HotPartitionThrottle> {
        self.find(partition.0.as_str(), partition.1).unwrap_or_else(|| {
            let partition = partition.clone();
            let since = clock.monotonic();
            Arc::new(HotPartitionThrottle {
                partition,
                clock: Arc::clone(clock),
                since,
                clients: Mutex::default(),
            })
        })
    }

    /// Replaces the set of flooded partitions.
    pub fn set(&self, floods: Vec<Arc<HotPartitionThrottle>>) {
        self.0.store(Arc::new(floods));
    }
}

impl HotPartitionThrottle {
    /// Adds a request's bytes to its client's usage. Returns how long the client must then pause, which is zero unless
    /// the client is being throttled.
    pub fn count(&self, client: &CallerAuthorizer, bytes: usize) -> Duration {
        let client = client.quota_client().map(|(client, _)| client);
        let now = self.clock.monotonic();
        let ProducedBytesByClient { bytes: counted, throttled } = &mut *self.clients();
        match throttled {
            Some((slowed, bucket)) if client.as_ref() == Some(slowed) => {
                bucket.take(bytes as u64, now);
                return bucket.wait_for(0, now);
            }
            _ if counted.len() < CLIENTS_MAX || counted.contains_key(&client) => {
                *counted.entry(client).or_default() += bytes as u64;
            }
            _ => {}
        }
        Duration::ZERO
    }

    /// Admits a request and counts its bytes, unless its client is throttled and must still pause.
    ///
    /// # Errors
    /// Returns the remaining pause if the client is throttled.
    pub fn admit(&self, client: &CallerAuthorizer, bytes: usize) -> Result<(), Duration> {
        let pause = self.count(client, 0);
        if !pause.is_zero() {
            return Err(pause);
        }
        self.count(client, bytes.max(1));
        Ok(())
    }

    /// Returns the client that has sent more than all others together, if any, with its rate in bytes per second.
    pub fn busiest(&self) -> Option<(ClientQuotaIdentity, f32)> {
        let clients = self.clients();
        let all: u64 = clients.bytes.values().sum();
        let (client, bytes) = clients.bytes.iter().find(|(_, bytes)| **bytes > all / 2)?;
        let seconds = self.clock.monotonic().saturating_sub(self.since).as_secs_f32();
        Some((client.clone()?, *bytes as f32 / seconds))
    }

    /// Limits the rate at which a client may write to this partition, for as long as the partition is flooded.
    pub fn throttle(&self, client: ClientQuotaIdentity, bytes_per_second: u32) {
        let options =
            TokenBucketOptions { capacity: bytes_per_second, refill_per_second: bytes_per_second };
        self.clients().throttled =
            Some((client, TokenBucket::new(options, self.clock.monotonic())));
    }

    fn clients(&self) -> MutexGuard<'_, ProducedBytesByClient> {
        self.clients.lock()
    }
}
