//! Per-client quotas, which limit the requests and bytes per second with which a client appends or reads records. The
//! limits come from the node's settings and from per-user quotas. A client is identified by its authenticated subject,
//! or else by its IP address. Usage is counted across all ports of a node.

mod throttled;
mod usage;

pub use throttled::ThrottledClient;
pub use usage::{
    ClientQuotaIdentity, QuotaKind, QuotaLimits, QuotaUsageByClient, QuotaViolation,
    UserByteRateLimit,
};

use super::authenticator::CallerAuthorizer;
use super::floods::HotPartitionThrottles;
use arc_swap::ArcSwap;
use duramen_metadata::cluster::{Flow, UserQuotas};
use duramen_model::{Clock, SystemClock};
use duramen_observe::metrics::catalogue as metric;
use duramen_observe::metrics::{LabeledCounters, Protocol, Snapshot};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use throttled::ThrottledClients;
use tokio::sync::watch;

/// Enforces the client quotas of a node. Clones share their state. While no quota is configured, the overhead for a
/// request is a single branch.
///
/// Other nodes and this process are exempt from quotas, as is a client passed as `None`.
#[derive(Debug, Clone)]
pub struct ClientQuotaEnforcer(Arc<ClientQuotaEnforcerState>);

#[derive(Debug)]
struct ClientQuotaEnforcerState {
    /// Whether any quota is configured, either in the node's settings or for a user.
    is_on: AtomicBool,
    has_settings: bool,
    /// The setting `quota.bytes_per_second`.
    bytes_per_second: Option<u32>,
    users: ArcSwap<UserQuotas>,
    /// Notifies waiting readers when the users' quotas change.
    changes: watch::Sender<()>,
    usage: Mutex<QuotaUsageByClient>,
    throttled: Mutex<ThrottledClients>,
    clock: Arc<dyn Clock>,
    rejected: LabeledCounters,
    floods: HotPartitionThrottles,
}

/// A client that is subject to a quota.
struct QuotaLimitedClient {
    client: ClientQuotaIdentity,
    rate: Option<UserByteRateLimit>,
    protocol: &'static Protocol,
}

impl Default for ClientQuotaEnforcer {
    /// Returns quotas without any limits.
    fn default() -> Self {
        Self::new(QuotaLimits::default(), Arc::new(SystemClock::new()))
    }
}

impl ClientQuotaEnforcer {
    /// Creates quotas with the limits from the settings, and no user quotas yet.
    pub fn new(limits: QuotaLimits, clock: Arc<dyn Clock>) -> Self {
        let has_settings = limits != QuotaLimits::default();
        Self(Arc::new(ClientQuotaEnforcerState {
            is_on: AtomicBool::new(has_settings),
            has_settings,
            bytes_per_second: limits.bytes,
            users: ArcSwap::default(),
            changes: watch::Sender::new(()),
            usage: Mutex::new(QuotaUsageByClient::new(limits)),
            throttled: Mutex::default(),
            clock,
            rejected: LabeledCounters::default(),
            floods: HotPartitionThrottles::default(),
        }))
    }

    /// Applies the users' quotas.
    pub fn set_users(&self, quotas: &UserQuotas) {
        let shared = &*self.0;
        if **shared.users.load() == *quotas {
            return;
        }
        shared.users.store(Arc::new(quotas.clone()));
        shared.is_on.store(shared.has_settings || !quotas.is_empty(), Ordering::Release);
        shared.usage.lock().apply_quota_change(quotas);
        shared.throttled.lock().apply_quota_change(quotas, shared.clock.monotonic());
        shared.changes.send_replace(());
    }

    /// Returns the throttles on partitions that are flooded with traffic. Alerts add and remove these throttles.
    pub fn floods(&self) -> &HotPartitionThrottles {
        &self.0.floods
    }

    /// Admits and counts a request that writes `bytes`, like [`QuotaUsageByClient::admit`].
    ///
    /// # Errors
    /// [`QuotaViolation`].
    pub fn admit_write(
        &self,
        client: Option<&CallerAuthorizer>,
        bytes: impl FnOnce() -> usize,
    ) -> Result<(), QuotaViolation> {
        self.limits_for(client, Flow::Write).map_or(Ok(()), |limited| self.admit(limited, bytes()))
    }

    /// Checks a read request against the client's quota, and counts the request. After the read, the caller must report
    /// the bytes with [`ClientQuotaEnforcer::count_read`].
    ///
    /// # Errors
    /// Returns [`QuotaViolation`] if the client has exceeded its quota.
    pub fn admit_read(&self, client: Option<&CallerAuthorizer>) -> Result<(), QuotaViolation> {
        self.limits_for(client, Flow::Read).map_or(Ok(()), |limited| self.admit(limited, 0))
    }

    /// Counts bytes that were read. If they exceed the quota, the client's next request has to wait.
    pub fn count_read(&self, client: Option<&CallerAuthorizer>, bytes: impl FnOnce() -> usize) {
        if let Some(QuotaLimitedClient { client, rate, .. }) = self.limits_for(client, Flow::Read) {
            let bytes = bytes() as u64;
            let now = self.0.clock.monotonic();
            self.0.usage.lock().throttle(client, rate, 0, bytes, now);
        }
    }

    /// Counts requests and bytes without ever rejecting them. Returns how long the caller must delay the client.
    pub fn throttle(
        &self,
        client: Option<&CallerAuthorizer>,
        flow: Flow,
        requests: u32,
        bytes: impl FnOnce() -> usize,
    ) -> Duration {
        let Some(QuotaLimitedClient { client, rate, .. }) = self.limits_for(client, flow) else {
            return Duration::ZERO;
        };
        let bytes = bytes() as u64;
        let now = self.0.clock.monotonic();
        let over = self.0.usage.lock().throttle(client.clone(), rate, requests, bytes, now);
        over.map_or(Duration::ZERO, |over| {
            self.0.throttled.lock().record(client, over, now);
            over.retry_after
        })
    }

    /// Waits until the client may continue reading. A change of its quota can end the wait early.
    pub async fn until_readable(&self, client: Option<&CallerAuthorizer>) {
        let mut changes = self.0.changes.subscribe();
        while let Some(QuotaLimitedClient { client, rate, .. }) =
            self.limits_for(client, Flow::Read)
        {
            let over = self.0.usage.lock().throttle(client, rate, 0, 0, self.0.clock.monotonic());
            let Some(over) = over else { return };
            if tokio::time::timeout(over.retry_after, changes.changed()).await.is_err() {
                return;
            }
        }
    }

    /// Returns the maximum size of a response: the requested size `requested`, capped at the bytes that the client may read
    /// in one second. The lower of its user's quota and the quota in the node's settings applies.
    pub fn response_bytes_max(&self, client: &CallerAuthorizer, requested: usize) -> usize {
        let Some(limited) = self.limits_for(Some(client), Flow::Read) else { return requested };
        let rates =
            [limited.rate.map(|rate| rate.per_second), self.0.bytes_per_second.map(u64::from)];
        let lowest = rates.into_iter().flatten().min().and_then(|rate| usize::try_from(rate).ok());
        lowest.map_or(requested, |rate| requested.min(rate))
    }

    /// Returns the clients that are currently throttled.
    pub fn throttled_clients(&self) -> Vec<ThrottledClient> {
        self.0.throttled.lock().list(self.0.clock.monotonic())
    }

    /// Adds the quotas' metrics to a snapshot.
    pub fn collect_metrics(&self, snapshot: &mut Snapshot, protocols: &[&'static Protocol]) {
        let quotas = QuotaKind::ALL.map(QuotaKind::name);
        self.0.rejected.read(snapshot, &metric::QUOTA_REJECTED, protocols, &quotas);
        self.0.throttled.lock().collect_metrics(snapshot, self.0.clock.monotonic());
    }

    /// Returns the limits that apply to a client, if any. It takes no lock, so that clients without a quota never wait
    /// for those with one.
    #[inline]
    fn limits_for(
        &self,
        client: Option<&CallerAuthorizer>,
        flow: Flow,
    ) -> Option<QuotaLimitedClient> {
        if !self.0.is_on.load(Ordering::Acquire) {
            return None;
        }
        let (client, protocol) = client?.quota_client()?;
        let rate = client.rate(&self.0.users.load(), flow);
        (self.0.has_settings || rate.is_some()).then_some(QuotaLimitedClient {
            client,
            rate,
            protocol,
        })
    }

    fn admit(&self, limited: QuotaLimitedClient, bytes: usize) -> Result<(), QuotaViolation> {
        let QuotaLimitedClient { client, rate, protocol } = limited;
        let now = self.0.clock.monotonic();
        let admitted = self.0.usage.lock().admit(client.clone(), rate, bytes as u64, now);
        admitted.inspect_err(|over| {
            self.0.rejected.increment(&metric::QUOTA_REJECTED, protocol, over.quota.name());
            self.0.throttled.lock().record(client, *over, now);
        })
    }
}
