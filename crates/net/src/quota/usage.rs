//! Tracks each client's quota usage. This module is pure: all times are passed in, and come from one clock.

use super::identity::ClientQuotaIdentity;
use duramen_guards::{SlidingWindow, TokenBucket, TokenBucketOptions};
use duramen_metadata::cluster::{Flow, Quotas};
use std::collections::HashMap;
use std::time::Duration;

/// The maximum number of tracked clients. Beyond it, those that have been idle longest are forgotten.
const CLIENTS_MAX: usize = 4096;
const SECOND: Duration = Duration::from_secs(1);
/// How long a client must be nearly idle before its debt, the bytes that it used beyond its quota, is forgiven. It may
/// use up to one second's quota in that time. Kafka's quota window of 11 s has the same effect.
///
/// A client that honours throttle times gains nothing from this, because the responses to the requests that caused the
/// debt already reported the full throttle time.
const DEBT_EXPIRY: Duration = Duration::from_secs(15);

/// The per-second limits for each client, from the node's settings. `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QuotaLimits {
    /// The maximum number of requests per second that append or read records.
    pub requests: Option<u32>,
    /// The maximum number of record bytes per second, counting appends and reads together.
    pub bytes: Option<u32>,
}

/// A rate from the cluster's quotas, as it applies to one client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedRate {
    pub flow: Flow,
    /// The bytes or requests per second, at least 1.
    pub per_second: u64,
    /// The clients that share the rate.
    pub holder: ClientQuotaIdentity,
}

/// A kind of quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuotaKind {
    /// The request rate from the setting `quota.requests_per_second`.
    Requests,
    /// The byte rate from the setting `quota.bytes_per_second`.
    Bytes,
    /// A user's write rate, set with `duramen quota set --write-bytes`.
    WriteBytes,
    /// A user's read rate, set with `duramen quota set --read-bytes`.
    ReadBytes,
    /// A user's request rate, set with `duramen quota set --requests`.
    UserRequests,
}

impl QuotaKind {
    pub const ALL: [Self; 5] =
        [Self::Requests, Self::Bytes, Self::WriteBytes, Self::ReadBytes, Self::UserRequests];

    const fn of(flow: Flow) -> Self {
        match flow {
            Flow::Write => Self::WriteBytes,
            Flow::Read => Self::ReadBytes,
            Flow::Requests => Self::UserRequests,
        }
    }

    /// Returns the quota's metric label.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Bytes => "bytes",
            Self::WriteBytes => "write_bytes",
            Self::ReadBytes => "read_bytes",
            Self::UserRequests => "user_requests",
        }
    }

    /// Returns what a quota of the cluster limits, or `None` for a quota from the node's settings.
    pub const fn flow(self) -> Option<Flow> {
        match self {
            Self::Requests | Self::Bytes => None,
            Self::WriteBytes => Some(Flow::Write),
            Self::ReadBytes => Some(Flow::Read),
            Self::UserRequests => Some(Flow::Requests),
        }
    }

    /// Returns the text that follows the limit in human-readable messages: its unit, and where it is configured.
    pub const fn unit(self) -> &'static str {
        match self {
            Self::Requests => "requests per second (quota.requests_per_second)",
            Self::Bytes => "bytes per second (quota.bytes_per_second)",
            Self::WriteBytes => "bytes per second for writing (duramen quota list)",
            Self::ReadBytes => "bytes per second for reading (duramen quota list)",
            Self::UserRequests => "requests per second (duramen quota list)",
        }
    }
}

/// Describes a quota that a client has exceeded. As an error, it means that the request was rejected before anything
/// was done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this client is over its quota of {per_second} {}; nothing was done: try again in \
     {retry_after:?}",
    .quota.unit()
)]
pub struct QuotaViolation {
    /// The quota that was exceeded.
    pub quota: QuotaKind,
    /// The quota's limit.
    pub per_second: u64,
    /// The delay after which the same request can succeed, rounded up to whole milliseconds.
    pub retry_after: Duration,
}

impl QuotaViolation {
    /// Creates the error for a client that must pause for `wait`, rounded up to whole milliseconds. Returns `None` if
    /// `wait` is zero.
    fn of(quota: QuotaKind, per_second: u64, wait: Duration) -> Option<Self> {
        let millis = u64::try_from(wait.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        (millis > 0).then(|| Self { quota, per_second, retry_after: Duration::from_millis(millis) })
    }
}

/// The quota usage of all clients.
#[derive(Debug)]
pub struct QuotaUsageByClient {
    limits: QuotaLimits,
    clients: HashMap<ClientQuotaIdentity, ClientQuotaUsage>,
    swept_at: Duration,
}

#[derive(Debug)]
struct ClientQuotaUsage {
    /// The sliding window that counts the client's recent requests, and the limit in requests per second.
    requests: Option<(SlidingWindow, u64)>,
    bytes: Option<RateBucket>,
    /// The buckets for the cluster's quotas, in the order of [`Flow::ALL`].
    flows: [Option<RateBucket>; 3],
    /// The time at which the client's quota will be fully replenished. This entry can be removed after that.
    until: Duration,
}

/// A token bucket that enforces a rate of bytes, or of requests that count as one byte each. It holds one second's worth.
#[derive(Debug)]
struct RateBucket {
    quota: QuotaKind,
    per_second: u64,
    /// The number of bytes per token. It exceeds 1 only for rates that are too large for a token bucket.
    token_bytes: u64,
    tokens: TokenBucket,
    /// The start of the client's current quiet period, in which it has used at most one second's worth of its quota in
    /// total.
    quiet_since: Duration,
    /// The bytes used since `quiet_since`.
    quiet_bytes: u64,
}

impl RateBucket {
    fn new(quota: QuotaKind, per_second: u64, now: Duration) -> Self {
        let token_bytes = (per_second >> u32::BITS) + 1;
        let tokens = u32::try_from(per_second / token_bytes).unwrap_or(u32::MAX);
        let options = TokenBucketOptions { capacity: tokens, refill_per_second: tokens };
        let tokens = TokenBucket::new(options, now);
        Self { quota, per_second, token_bytes, tokens, quiet_since: now, quiet_bytes: 0 }
    }

    fn forget_old_debt(&mut self, now: Duration) {
        if now >= self.quiet_since + DEBT_EXPIRY {
            *self = Self::new(self.quota, self.per_second, now);
        }
    }

    fn note_activity(&mut self, bytes: u64, now: Duration) {
        self.quiet_bytes = self.quiet_bytes.saturating_add(bytes);
        if self.quiet_bytes > self.per_second {
            self.quiet_since = now;
            self.quiet_bytes = 0;
        }
    }

    /// Returns an error if a request of `bytes` exceeds the quota.
    ///
    /// Even a rejected request counts as activity. A client that keeps retrying would otherwise appear idle, so its
    /// excess usage would be forgiven and its next request would be admitted regardless of size.
    fn check(&mut self, bytes: u64, now: Duration) -> Option<QuotaViolation> {
        let over = self.wait_for(bytes, now)?;
        self.note_activity(bytes, now);
        Some(over)
    }

    fn wait_for(&mut self, bytes: u64, now: Duration) -> Option<QuotaViolation> {
        self.forget_old_debt(now);
        let wait = self.tokens.wait_for(bytes.div_ceil(self.token_bytes), now);
        QuotaViolation::of(self.quota, self.per_second, wait)
    }

    fn take(&mut self, bytes: u64, now: Duration) -> Option<QuotaViolation> {
        self.forget_old_debt(now);
        self.note_activity(bytes, now);
        self.tokens.take(bytes.div_ceil(self.token_bytes), now);
        self.wait_for(0, now)
    }
}

impl ClientQuotaUsage {
    fn new(limits: QuotaLimits, now: Duration) -> Self {
        Self {
            requests: limits
                .requests
                .map(|max| (SlidingWindow::new(max as usize, SECOND), max.into())),
            bytes: limits.bytes.map(|bytes| RateBucket::new(QuotaKind::Bytes, bytes.into(), now)),
            flows: Default::default(),
            until: now,
        }
    }

    /// Counts requests and bytes against the node's settings. Returns the limit for which the client must wait longest.
    fn add(&mut self, requests: u32, bytes: u64, now: Duration) -> Option<QuotaViolation> {
        let of_requests = self.requests.as_mut().and_then(|(window, max)| {
            let wait = (0..requests).map(|_| window.reserve(now)).max()?;
            QuotaViolation::of(QuotaKind::Requests, *max, wait)
        });
        let of_bytes = self.bytes.as_mut().and_then(|bucket| bucket.take(bytes, now));
        self.keep_during(longest([of_requests, of_bytes]), now)
    }

    /// Keeps this entry until the pause has ended, and the quota is whole again.
    fn keep_during(
        &mut self,
        over: Option<QuotaViolation>,
        now: Duration,
    ) -> Option<QuotaViolation> {
        let pause = over.map_or(Duration::ZERO, |over| over.retry_after);
        self.until = self.until.max(now + pause + SECOND);
        over
    }

    /// Returns the bucket for a rate. If the rate has changed, the client gets a new bucket.
    fn bucket(&mut self, rate: &AppliedRate, now: Duration) -> &mut RateBucket {
        let bucket = &mut self.flows[rate.flow as usize];
        bucket.take_if(|old| old.per_second != rate.per_second);
        let new = || RateBucket::new(QuotaKind::of(rate.flow), rate.per_second, now);
        bucket.get_or_insert_with(new)
    }
}

fn longest(violations: [Option<QuotaViolation>; 2]) -> Option<QuotaViolation> {
    violations.into_iter().flatten().max_by_key(|over| over.retry_after)
}

impl QuotaUsageByClient {
    /// Creates a tracker with no usage.
    pub fn new(limits: QuotaLimits) -> Self {
        Self { limits, clients: HashMap::new(), swept_at: Duration::ZERO }
    }

    /// Admits and counts a request of `bytes`, or rejects it. A request that exceeds a whole second's quota is admitted
    /// if the client has its full quota available. Later requests are then rejected until the excess is paid off.
    ///
    /// # Errors
    /// [`QuotaViolation`].
    pub fn admit(
        &mut self,
        client: ClientQuotaIdentity,
        rate: Option<&AppliedRate>,
        bytes: u64,
        now: Duration,
    ) -> Result<(), QuotaViolation> {
        let used = self.usage_of(client.clone(), now);
        let requests = used.requests.as_mut();
        let over = requests
            .and_then(|(window, max)| {
                QuotaViolation::of(QuotaKind::Requests, *max, window.wait(now))
            })
            .or_else(|| used.bytes.as_mut()?.check(bytes, now))
            .or_else(|| self.check_rate(rate?, bytes, now));
        if let Some(over) = over {
            return Err(over);
        }
        self.throttle(client, rate, 1, bytes, now);
        Ok(())
    }

    /// Returns the violation if `amount` more would exceed a rate of the cluster's quotas.
    pub fn check_rate(
        &mut self,
        rate: &AppliedRate,
        amount: u64,
        now: Duration,
    ) -> Option<QuotaViolation> {
        self.usage_of(rate.holder.clone(), now).bucket(rate, now).check(amount, now)
    }

    /// Counts `amount` against a rate of the cluster's quotas. Returns the violation if that exceeds the rate.
    pub fn take_rate(
        &mut self,
        rate: &AppliedRate,
        amount: u64,
        now: Duration,
    ) -> Option<QuotaViolation> {
        let used = self.usage_of(rate.holder.clone(), now);
        let over = used.bucket(rate, now).take(amount, now);
        used.keep_during(over, now)
    }

    /// Counts requests and bytes, and never rejects them. If the client is now over a quota, returns that quota and how
    /// long the client must pause.
    pub fn throttle(
        &mut self,
        client: ClientQuotaIdentity,
        rate: Option<&AppliedRate>,
        requests: u32,
        bytes: u64,
        now: Duration,
    ) -> Option<QuotaViolation> {
        let of_settings = self.usage_of(client, now).add(requests, bytes, now);
        longest([of_settings, rate.and_then(|rate| self.take_rate(rate, bytes, now))])
    }

    /// Discards usage that was counted against rates that no longer apply.
    pub fn apply_quota_change(&mut self, quotas: &Quotas) {
        for (client, used) in &mut self.clients {
            for (bucket, flow) in used.flows.iter_mut().zip(Flow::ALL) {
                let rate = client.own_rate(quotas, flow);
                bucket.take_if(|old| Some(old.per_second) != rate);
            }
        }
    }

    fn usage_of(&mut self, client: ClientQuotaIdentity, now: Duration) -> &mut ClientQuotaUsage {
        // Once a second, forget the clients whose quota is fully replenished, so that idle clients take no memory.
        if now >= self.swept_at + SECOND {
            self.clients.retain(|_, used| used.until > now);
            self.swept_at = now;
        }
        if self.clients.len() >= CLIENTS_MAX && !self.clients.contains_key(&client) {
            // Evict a quarter of the clients at once, because finding the longest idle ones takes a scan of all
            // clients.
            let mut ends: Vec<Duration> = self.clients.values().map(|used| used.until).collect();
            let oldest = *ends.select_nth_unstable(CLIENTS_MAX / 4).1;
            self.clients.retain(|_, used| used.until > oldest);
        }
        let limits = self.limits;
        self.clients.entry(client).or_insert_with(|| ClientQuotaUsage::new(limits, now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn usage(requests: u32, bytes: u32) -> QuotaUsageByClient {
        let some = |limit| (limit > 0).then_some(limit);
        QuotaUsageByClient::new(QuotaLimits { requests: some(requests), bytes: some(bytes) })
    }

    fn client(number: u32) -> ClientQuotaIdentity {
        ClientQuotaIdentity::at(std::net::Ipv4Addr::from_bits(number).into())
    }

    fn pause(over: Option<QuotaViolation>) -> Duration {
        over.map_or(Duration::ZERO, |over| over.retry_after)
    }

    fn rate(number: u32, flow: Flow, per_second: u64) -> AppliedRate {
        AppliedRate { flow, per_second, holder: client(number) }
    }

    #[test]
    fn a_rate_for_writing_slows_neither_reading_nor_another_client() {
        let mut usage = usage(0, 0);
        let write = |number| rate(number, Flow::Write, 1000);
        let read = |number| rate(number, Flow::Read, 10);
        assert_eq!(usage.admit(client(1), Some(&write(1)), 3000, ms(0)), Ok(()));
        let over = usage.admit(client(1), Some(&write(1)), 100, ms(0)).unwrap_err();
        let text = "this client is over its quota of 1000 bytes per second for writing \
            (duramen quota list); nothing was done: try again in 2.1s";
        assert_eq!(over.to_string(), text);
        assert_eq!(usage.admit(client(1), None, 0, ms(0)), Ok(()));
        assert_eq!(usage.admit(client(1), Some(&read(1)), 0, ms(0)), Ok(()));
        assert_eq!(usage.admit(client(2), Some(&write(2)), 1000, ms(0)), Ok(()));
        let over = usage.throttle(client(1), Some(&read(1)), 0, 100, ms(0)).unwrap();
        assert_eq!((over.quota, over.retry_after), (QuotaKind::ReadBytes, ms(9000)));
        assert_eq!(usage.admit(client(1), Some(&write(1)), 100, ms(2100)), Ok(()));
    }

    #[test]
    fn both_the_setting_and_the_users_rate_hold_and_a_rejection_counts_for_neither() {
        let mut usage = usage(0, 1000);
        let write = |number| rate(number, Flow::Write, 100);
        assert_eq!(usage.admit(client(1), Some(&write(1)), 100, ms(0)), Ok(()));
        let over = usage.admit(client(1), Some(&write(1)), 900, ms(0)).unwrap_err();
        assert_eq!(over.quota, QuotaKind::WriteBytes);
        assert_eq!(usage.throttle(client(1), None, 0, 900, ms(0)), None);
        let over = usage.admit(client(1), Some(&rate(1, Flow::Write, 5000)), 1, ms(0)).unwrap_err();
        assert_eq!(over.quota, QuotaKind::Bytes);
    }

    #[test]
    fn a_changed_rate_holds_at_once_however_large_it_is() {
        let mut usage = usage(0, 0);
        let slow = |number| rate(number, Flow::Write, 1);
        assert_eq!(pause(usage.throttle(client(1), Some(&slow(1)), 1, 1001, ms(0))), ms(1_000_000));
        usage.apply_quota_change(&Quotas::default());
        assert_eq!(
            usage.admit(client(1), Some(&slow(1)), 1001, ms(0)),
            Ok(()),
            "deleted and set again"
        );
        let fast = |number| rate(number, Flow::Write, 6 << 30);
        assert_eq!(pause(usage.throttle(client(1), Some(&fast(1)), 1, 18 << 30, ms(0))), ms(2000));
        assert_eq!(
            usage.throttle(client(1), Some(&rate(1, Flow::Write, u64::MAX)), 1, 1 << 40, ms(0)),
            None
        );
    }

    #[test]
    fn a_client_over_its_request_quota_gets_a_retry_time_and_others_are_not_affected() {
        let mut usage = usage(2, 0);
        assert_eq!(usage.admit(client(1), None, 10, ms(0)), Ok(()));
        assert_eq!(usage.admit(client(1), None, 10, ms(300)), Ok(()));
        let over = usage.admit(client(1), None, 10, ms(400)).unwrap_err();
        assert_eq!((over.quota, over.retry_after), (QuotaKind::Requests, ms(600)));
        let text = "this client is over its quota of 2 requests per second \
            (quota.requests_per_second); nothing was done: try again in 600ms";
        assert_eq!(over.to_string(), text);
        assert_eq!(usage.admit(client(2), None, 10, ms(400)), Ok(()));
        let again = ms(400) + over.retry_after;
        assert_eq!(usage.admit(client(1), None, 10, again), Ok(()));
        assert!(usage.admit(client(1), None, 10, again).is_err(), "the second one was 700 ms ago");
    }

    #[test]
    fn a_request_larger_than_the_quota_is_admitted_once_and_paid_off() {
        let mut usage = usage(0, 1000);
        assert_eq!(usage.admit(client(1), None, 3000, ms(0)), Ok(()));
        let over = usage.admit(client(1), None, 100, ms(0)).unwrap_err();
        assert_eq!((over.quota, over.retry_after), (QuotaKind::Bytes, ms(2100)));
        let over = usage.admit(client(1), None, 3000, ms(2100)).unwrap_err();
        assert_eq!(over.retry_after, ms(900), "it needs the whole quota");
        assert_eq!(usage.admit(client(1), None, 100, ms(2100)), Ok(()));
    }

    #[test]
    fn a_throttled_client_is_never_rejected_and_keeps_its_quota_by_pausing() {
        let mut usage = usage(10, 1000);
        let mut now = Duration::ZERO;
        for _ in 0..100 {
            now += pause(usage.throttle(client(1), None, 1, 50, now));
        }
        assert_eq!(now, ms(9000), "ten requests a second, the first ten at once");
        now += ms(1000);
        assert_eq!(pause(usage.throttle(client(1), None, 1, 5000, now)), ms(4000));
        assert_eq!(pause(usage.throttle(client(1), None, 0, 0, now + ms(3999))), ms(1));
        assert_eq!(pause(usage.throttle(client(1), None, 0, 0, now + ms(4000))), ms(0));
    }

    #[test]
    fn a_debt_is_forgotten_once_the_client_is_quiet_but_not_while_it_keeps_sending() {
        let mut usage = usage(0, 0);
        let write = |number| rate(number, Flow::Write, 1000);
        for number in [1, 2, 3] {
            assert_eq!(
                pause(usage.throttle(client(number), Some(&write(number)), 1, 271_000, ms(0))),
                ms(270_000)
            );
        }
        for second in 1..15 {
            assert!(usage.throttle(client(1), Some(&write(1)), 1, 10, ms(1000 * second)).is_some());
            assert!(usage.admit(client(1), Some(&write(1)), 10, ms(1000 * second)).is_err());
            assert!(usage.admit(client(3), Some(&write(3)), 5000, ms(1000 * second)).is_err());
            usage.throttle(client(2), Some(&write(2)), 1, 1000, ms(1000 * second));
        }
        assert_eq!(usage.admit(client(1), Some(&write(1)), 1000, ms(15_000)), Ok(()));
        assert!(usage.admit(client(3), Some(&write(3)), 5000, ms(15_000)).is_err());
        assert_eq!(
            pause(usage.throttle(client(2), Some(&write(2)), 1, 1000, ms(15_000))),
            ms(270_000)
        );
    }

    #[test]
    fn clients_are_forgotten_when_their_quota_is_whole_or_there_are_too_many() {
        let mut usage = usage(1, 1000);
        usage.admit(client(0), None, 500_000, ms(1)).unwrap();
        for number in 1..CLIENTS_MAX as u32 + 1 {
            usage
                .admit(client(number), None, 1, ms(1) + Duration::from_nanos(number.into()))
                .unwrap();
        }
        assert!((CLIENTS_MAX / 2..CLIENTS_MAX).contains(&usage.clients.len()));
        let newest = client(CLIENTS_MAX as u32);
        assert!(usage.admit(newest, None, 1, ms(2)).is_err(), "the newest are remembered");
        assert!(usage.admit(client(1), None, 1, ms(2)).is_ok(), "the oldest are not");
        assert!(usage.admit(client(0), None, 1, ms(2000)).is_err(), "it still pays off");
        assert_eq!(usage.clients.len(), 1, "all others have their whole quota again");
    }
}
