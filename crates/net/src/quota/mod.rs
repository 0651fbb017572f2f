//! Per-client quotas, which limit requests and bytes per second. The limits come from the node's settings and from the
//! cluster's quotas. A client is identified by its authenticated subject, or else by its IP address, and by its client id
//! if its quota names one. Usage is counted across all ports of a node.

mod account;
mod identity;
mod throttled;
mod usage;

pub use account::ClientAccount;
pub use identity::ClientQuotaIdentity;
pub use throttled::ThrottledClient;
pub use usage::{AppliedRate, QuotaKind, QuotaLimits, QuotaUsageByClient, QuotaViolation};

use super::authenticator::CallerAuthorizer;
use super::clients::ClientRegistry;
use super::floods::HotPartitionThrottles;
use arc_swap::ArcSwap;
use duramen_metadata::cluster::{Flow, Quotas};
use duramen_model::{Clock, SystemClock};
use duramen_observe::metrics::catalogue as metric;
use duramen_observe::metrics::{LabeledCounters, Protocol, Snapshot};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use throttled::ThrottledClients;
use tokio::sync::watch;

/// Enforces the client quotas of a node. Clones share their state. It also meters each client's traffic,
/// since the same calls report it.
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
    users: ArcSwap<Quotas>,
    /// Notifies waiting readers when the users' quotas change.
    changes: watch::Sender<()>,
    usage: Mutex<QuotaUsageByClient>,
    throttled: Mutex<ThrottledClients>,
    clock: Arc<dyn Clock>,
    rejected: LabeledCounters,
    floods: HotPartitionThrottles,
    clients: ClientRegistry,
}

/// A client that is subject to a quota.
struct QuotaLimitedClient<'c> {
    client: ClientQuotaIdentity,
    account: Option<&'c ClientAccount>,
    rate: Option<AppliedRate>,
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
            clients: ClientRegistry::new(Arc::clone(&clock)),
            clock,
            rejected: LabeledCounters::default(),
            floods: HotPartitionThrottles::default(),
        }))
    }

    /// Applies the users' quotas.
    pub fn set_users(&self, quotas: &Quotas) {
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

    /// Returns the node's clients and their traffic.
    pub fn clients(&self) -> &ClientRegistry {
        &self.0.clients
    }

    /// Admits and counts a request that writes `bytes` to `topic`, like [`QuotaUsageByClient::admit`].
    ///
    /// # Errors
    /// [`QuotaViolation`].
    pub fn admit_write(
        &self,
        client: Option<&CallerAuthorizer>,
        topic: &str,
        bytes: usize,
    ) -> Result<(), QuotaViolation> {
        self.limits_for(client, Flow::Write)
            .map_or(Ok(()), |limited| self.admit(&limited, bytes))?;
        if let Some(account) = client.and_then(CallerAuthorizer::account) {
            account.record_written(topic, bytes);
        }
        Ok(())
    }

    /// Checks a read request against the client's quota, and counts the request. After the read, the caller must report
    /// the bytes with [`ClientQuotaEnforcer::count_read`].
    ///
    /// # Errors
    /// Returns [`QuotaViolation`] if the client has exceeded its quota.
    pub fn admit_read(&self, client: Option<&CallerAuthorizer>) -> Result<(), QuotaViolation> {
        self.limits_for(client, Flow::Read).map_or(Ok(()), |limited| self.admit(&limited, 0))
    }

    /// Counts bytes that were read. If they exceed the quota, the client's next request has to wait.
    pub fn count_read(&self, client: Option<&CallerAuthorizer>, topic: &str, bytes: usize) {
        if let Some(account) = client.and_then(CallerAuthorizer::account) {
            account.record_read(topic, bytes);
        }
        if let Some(QuotaLimitedClient { client, rate, .. }) = self.limits_for(client, Flow::Read) {
            let now = self.0.clock.monotonic();
            self.0.usage.lock().throttle(client, rate.as_ref(), 0, bytes as u64, now);
        }
    }

    /// Counts requests and bytes without ever rejecting them. Returns how long the caller must delay the client.
    pub fn throttle(
        &self,
        client: Option<&CallerAuthorizer>,
        flow: Flow,
        requests: u32,
        bytes: usize,
    ) -> Duration {
        let Some(limited) = self.limits_for(client, flow) else { return Duration::ZERO };
        let (client, rate) = (limited.client.clone(), limited.rate.as_ref());
        let now = self.0.clock.monotonic();
        let over = self.0.usage.lock().throttle(client, rate, requests, bytes as u64, now);
        self.record_delay(&limited, over, now)
    }

    /// Waits until the client may continue reading. A change of its quota can end the wait early.
    pub async fn until_readable(&self, client: Option<&CallerAuthorizer>) {
        let mut changes = self.0.changes.subscribe();
        while let Some(QuotaLimitedClient { client, rate, .. }) =
            self.limits_for(client, Flow::Read)
        {
            let over =
                self.0.usage.lock().throttle(client, rate.as_ref(), 0, 0, self.0.clock.monotonic());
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
        self.0.clients.collect_metrics(snapshot);
    }

    /// Returns the limits that apply to a client, if any. It takes no lock, so that clients without a quota never wait
    /// for those with one.
    #[inline]
    fn limits_for<'c>(
        &self,
        client: Option<&'c CallerAuthorizer>,
        flow: Flow,
    ) -> Option<QuotaLimitedClient<'c>> {
        if !self.0.is_on.load(Ordering::Acquire) {
            return None;
        }
        let account = client?.account();
        let (client, protocol) = client?.quota_client()?;
        let rate = client.rate(account.map(ClientAccount::client_id), &self.0.users.load(), flow);
        let is_limited = self.0.has_settings || rate.is_some();
        is_limited.then_some(QuotaLimitedClient { client, account, rate, protocol })
    }

    fn admit(&self, limited: &QuotaLimitedClient<'_>, bytes: usize) -> Result<(), QuotaViolation> {
        let (client, rate) = (limited.client.clone(), limited.rate.as_ref());
        let now = self.0.clock.monotonic();
        let admitted = self.0.usage.lock().admit(client, rate, bytes as u64, now);
        admitted.inspect_err(|over| self.record_rejection(limited, *over, now))
    }

    fn record_rejection(
        &self,
        limited: &QuotaLimitedClient<'_>,
        over: QuotaViolation,
        now: Duration,
    ) {
        self.0.rejected.increment(&metric::QUOTA_REJECTED, limited.protocol, over.quota.name());
        self.record_delay(limited, Some(over), now);
    }

    /// Records that a client is over a quota, if it is, and returns how long it must pause.
    fn record_delay(
        &self,
        limited: &QuotaLimitedClient<'_>,
        over: Option<QuotaViolation>,
        now: Duration,
    ) -> Duration {
        let Some(over) = over else { return Duration::ZERO };
        let rate = limited.rate.as_ref().filter(|_| over.quota.flow().is_some());
        let holder = rate.map_or(&limited.client, |rate| &rate.holder);
        self.0.throttled.lock().record(holder.clone(), over, now);
        if let Some(account) = limited.account {
            account.record_throttled();
        }
        over.retry_after
    }
}
