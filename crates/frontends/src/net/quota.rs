//! Quotas: how many requests for records, and how many bytes of records, each client may have in a second. A client
//! is the subject that it authenticated as, else its IP address. All ports of a node count together.

use super::authenticator::AuthContext;
use super::floods::Floods;
use super::sources::source;
use duramen_guards::{SlidingWindow, TokenBucket, TokenBucketOptions};
use duramen_model::Clock;
use duramen_observe::metrics::catalogue as of;
use duramen_observe::metrics::{Protocol, Snapshot, Tally};
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Clients that are remembered. If there are more, those that were idle longest are forgotten.
const CLIENTS_MAX: usize = 4096;
const SECOND: Duration = Duration::from_secs(1);

/// What each client may have in a second; `None`: any number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QuotaLimits {
    /// Requests that append or read records.
    pub requests: Option<u32>,
    /// Bytes of records, appended and read.
    pub bytes: Option<u32>,
}

/// One of the two quotas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quota {
    /// `quota.requests_per_second`.
    Requests,
    /// `quota.bytes_per_second`.
    Bytes,
}

impl Quota {
    /// The name in settings, errors and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Bytes => "bytes",
        }
    }
}

impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A request was rejected before anything was done, because its client is over a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this client is over its quota of {per_second} {quota} per second (quota.{quota}_per_second); nothing was done: \
     try again in {retry_after:?}"
)]
pub struct OverQuota {
    /// The quota.
    pub quota: Quota,
    /// Its limit.
    pub per_second: u32,
    /// When the same request can succeed, in whole milliseconds.
    pub retry_after: Duration,
}

/// How quotas identify a client.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum QuotaClient {
    /// By the name that it has proved.
    Subject(Arc<str>),
    /// By its address; see [`QuotaClient::at`].
    Address(IpAddr),
}

impl QuotaClient {
    /// An anonymous client: an address of IPv4, or a network of IPv6.
    pub fn at(address: IpAddr) -> Self {
        Self::Address(source(address))
    }
}

impl fmt::Display for QuotaClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Subject(name) => name.fmt(f),
            Self::Address(address) => address.fmt(f),
        }
    }
}

/// What clients have used of their quotas. Pure: times are those of one clock.
#[derive(Debug)]
pub struct QuotaUsage {
    limits: QuotaLimits,
    clients: HashMap<QuotaClient, Used>,
    swept_at: Duration,
}

#[derive(Debug)]
struct Used {
    requests: Option<SlidingWindow>,
    bytes: Option<TokenBucket>,
    /// From then on the client has its whole quota again.
    until: Duration,
}

impl Used {
    fn new(limits: QuotaLimits, now: Duration) -> Self {
        let bucket = |bytes| TokenBucketOptions { capacity: bytes, refill_per_second: bytes };
        Self {
            requests: limits.requests.map(|requests| SlidingWindow::new(requests as usize, SECOND)),
            bytes: limits.bytes.map(|bytes| TokenBucket::new(bucket(bytes), now)),
            until: now,
        }
    }

    /// Counts requests and bytes, also over the quota. Returns how long the client must pause to keep it.
    fn add(&mut self, requests: u32, bytes: u64, now: Duration) -> Duration {
        let mut pause = Duration::ZERO;
        if let Some(window) = &mut self.requests {
            pause = (0..requests).map(|_| window.reserve(now)).max().unwrap_or_default();
        }
        if let Some(bucket) = &mut self.bytes {
            bucket.take(bytes, now);
            pause = pause.max(bucket.wait_for(0, now));
        }
        self.until = self.until.max(now + pause + SECOND);
        pause
    }
}

impl QuotaUsage {
    /// Nothing is used yet.
    pub fn new(limits: QuotaLimits) -> Self {
        Self { limits, clients: HashMap::new(), swept_at: Duration::ZERO }
    }

    /// Admits and counts a request of so many bytes, or rejects it. A request of more bytes than
    /// the quota is admitted when nothing is used; the client then waits until it is paid off.
    ///
    /// # Errors
    /// [`OverQuota`].
    pub fn admit(
        &mut self,
        client: QuotaClient,
        bytes: u64,
        now: Duration,
    ) -> Result<(), OverQuota> {
        let limits = self.limits;
        let used = self.used(client, now);
        let requests_wait = used.requests.as_mut().map(|window| window.wait(now));
        let bytes_wait = used.bytes.as_mut().map(|bucket| bucket.wait_for(bytes, now));
        for (quota, limit, wait) in [
            (Quota::Requests, limits.requests, requests_wait),
            (Quota::Bytes, limits.bytes, bytes_wait),
        ] {
            if let (Some(per_second), Some(wait)) = (limit, wait.filter(|wait| !wait.is_zero())) {
                let millis = wait.as_nanos().div_ceil(1_000_000);
                let retry_after = Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX));
                return Err(OverQuota { quota, per_second, retry_after });
            }
        }
        used.add(1, bytes, now);
        Ok(())
    }

    /// Counts requests and bytes, and never rejects them. Returns how long the client must pause to keep its quota.
    pub fn throttle(
        &mut self,
        client: QuotaClient,
        requests: u32,
        bytes: u64,
        now: Duration,
    ) -> Duration {
        self.used(client, now).add(requests, bytes, now)
    }

    fn used(&mut self, client: QuotaClient, now: Duration) -> &mut Used {
        // Once a second, so that idle clients take no memory.
        if now >= self.swept_at + SECOND {
            self.clients.retain(|_, used| used.until > now);
            self.swept_at = now;
        }
        if self.clients.len() >= CLIENTS_MAX && !self.clients.contains_key(&client) {
            // A quarter at once, because each search looks at all of them.
            let mut ends: Vec<Duration> = self.clients.values().map(|used| used.until).collect();
            let oldest = *ends.select_nth_unstable(CLIENTS_MAX / 4).1;
            self.clients.retain(|_, used| used.until > oldest);
        }
        let limits = self.limits;
        self.clients.entry(client).or_insert_with(|| Used::new(limits, now))
    }
}

/// The quotas of a node. Clones are the same quotas. The default has no limits; then a request costs one branch.
#[derive(Debug, Clone, Default)]
pub struct Quotas(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// `None`: there are no limits.
    usage: Option<SharedUsage>,
    rejected: Tally,
    floods: Floods,
}

#[derive(Debug)]
struct SharedUsage {
    usage: Mutex<QuotaUsage>,
    clock: Arc<dyn Clock>,
}

impl SharedUsage {
    fn lock(&self) -> MutexGuard<'_, QuotaUsage> {
        self.usage.lock()
    }
}

impl Quotas {
    /// Quotas with these limits.
    pub fn new(limits: QuotaLimits, clock: Arc<dyn Clock>) -> Self {
        let is_on = limits != QuotaLimits::default();
        let usage = Mutex::new(QuotaUsage::new(limits));
        let usage = is_on.then_some(SharedUsage { usage, clock });
        Self(Arc::new(Shared { usage, ..Shared::default() }))
    }

    /// The limits for single partitions, which come and go with alerts.
    pub fn floods(&self) -> &Floods {
        &self.0.floods
    }

    /// As [`QuotaUsage::admit`]. Other nodes and this process have no quota, nor has `None`.
    ///
    /// # Errors
    /// [`OverQuota`].
    pub fn admit(
        &self,
        client: Option<&AuthContext>,
        bytes: impl FnOnce() -> usize,
    ) -> Result<(), OverQuota> {
        let Some(shared) = &self.0.usage else { return Ok(()) };
        let Some((client, protocol)) = client.and_then(AuthContext::quota_client) else {
            return Ok(());
        };
        let (bytes, now) = (bytes() as u64, shared.clock.monotonic());
        let admitted = shared.lock().admit(client, bytes, now);
        if let Err(over) = &admitted {
            self.0.rejected.one(&of::QUOTA_REJECTED, protocol, over.quota.name());
        }
        admitted
    }

    /// As [`QuotaUsage::throttle`]. Other nodes and this process have no quota, nor has `None`.
    pub fn throttle(
        &self,
        client: Option<&AuthContext>,
        requests: u32,
        bytes: impl FnOnce() -> usize,
    ) -> Duration {
        let Some(shared) = &self.0.usage else { return Duration::ZERO };
        let Some((client, _)) = client.and_then(AuthContext::quota_client) else {
            return Duration::ZERO;
        };
        let (bytes, now) = (bytes() as u64, shared.clock.monotonic());
        shared.lock().throttle(client, requests, bytes, now)
    }

    /// Adds the quotas' metrics to a snapshot.
    pub fn read(&self, snapshot: &mut Snapshot, protocols: &[&'static Protocol]) {
        let quotas = [Quota::Requests.name(), Quota::Bytes.name()];
        self.0.rejected.read(snapshot, &of::QUOTA_REJECTED, protocols, &quotas);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn usage(requests: u32, bytes: u32) -> QuotaUsage {
        let some = |limit| (limit > 0).then_some(limit);
        QuotaUsage::new(QuotaLimits { requests: some(requests), bytes: some(bytes) })
    }

    fn client(number: u32) -> QuotaClient {
        QuotaClient::at(std::net::Ipv4Addr::from_bits(number).into())
    }

    #[test]
    fn a_client_over_its_request_quota_gets_a_retry_time_and_others_are_not_affected() {
        let mut usage = usage(2, 0);
        assert_eq!(usage.admit(client(1), 10, ms(0)), Ok(()));
        assert_eq!(usage.admit(client(1), 10, ms(300)), Ok(()));
        let over = usage.admit(client(1), 10, ms(400)).unwrap_err();
        assert_eq!((over.quota, over.retry_after), (Quota::Requests, ms(600)));
        let text = "this client is over its quota of 2 requests per second \
            (quota.requests_per_second); nothing was done: try again in 600ms";
        assert_eq!(over.to_string(), text);
        assert_eq!(usage.admit(client(2), 10, ms(400)), Ok(()));
        let again = ms(400) + over.retry_after;
        assert_eq!(usage.admit(client(1), 10, again), Ok(()));
        assert!(usage.admit(client(1), 10, again).is_err(), "the second one was 700 ms ago");
    }

    #[test]
    fn a_request_larger_than_the_quota_is_admitted_once_and_paid_off() {
        let mut usage = usage(0, 1000);
        assert_eq!(usage.admit(client(1), 3000, ms(0)), Ok(()));
        let over = usage.admit(client(1), 100, ms(0)).unwrap_err();
        assert_eq!((over.quota, over.retry_after), (Quota::Bytes, ms(2100)));
        let over = usage.admit(client(1), 3000, ms(2100)).unwrap_err();
        assert_eq!(over.retry_after, ms(900), "it needs the whole quota");
        assert_eq!(usage.admit(client(1), 100, ms(2100)), Ok(()));
    }

    #[test]
    fn a_throttled_client_is_never_rejected_and_keeps_its_quota_by_pausing() {
        let mut usage = usage(10, 1000);
        let mut now = Duration::ZERO;
        for _ in 0..100 {
            now += usage.throttle(client(1), 1, 50, now);
        }
        assert_eq!(now, ms(9000), "ten requests a second, the first ten at once");
        now += ms(1000);
        assert_eq!(usage.throttle(client(1), 1, 5000, now), ms(4000));
        assert_eq!(usage.throttle(client(1), 0, 0, now + ms(3999)), ms(1));
        assert_eq!(usage.throttle(client(1), 0, 0, now + ms(4000)), ms(0));
    }

    #[test]
    fn clients_are_forgotten_when_their_quota_is_whole_or_there_are_too_many() {
        let mut usage = usage(1, 1000);
        usage.admit(client(0), 500_000, ms(1)).unwrap();
        for number in 1..CLIENTS_MAX as u32 + 1 {
            usage.admit(client(number), 1, ms(1) + Duration::from_nanos(number.into())).unwrap();
        }
        assert!((CLIENTS_MAX / 2..CLIENTS_MAX).contains(&usage.clients.len()));
        let newest = client(CLIENTS_MAX as u32);
        assert!(usage.admit(newest, 1, ms(2)).is_err(), "the newest are remembered");
        assert!(usage.admit(client(1), 1, ms(2)).is_ok(), "the oldest are not");
        assert!(usage.admit(client(0), 1, ms(2000)).is_err(), "it still pays off");
        assert_eq!(usage.clients.len(), 1, "all others have their whole quota again");
    }
}
