//! Rate-limits failed authentication attempts. A burst of failures is allowed, and after that one per second.
//!
//! Each source address has a separate limit for each of a few user names or tokens, and one limit that all further
//! names share. A client with an outdated password therefore slows down only itself. The number of tracked addresses is
//! bounded, but an attacker cannot reset the limit of an address with many failures by filling the table with other
//! addresses.

use duramen_guards::{TokenBucket, TokenBucketOptions};
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

/// The maximum number of source addresses whose failed authentication attempts are tracked.
pub const SOURCES_MAX: usize = 4096;
/// The maximum number of user names or tokens per source address whose failed attempts are limited separately.
const NAMES_MAX: usize = 8;
/// The rate limit on failed authentication attempts: the size of a burst, and the number of attempts regained per
/// second.
const FAILURES: TokenBucketOptions = TokenBucketOptions { capacity: 20, refill_per_second: 1 };
/// The mask for the upper 64 bits of an IPv6 address, which identify one customer's network.
const NETWORK: u128 = !0 << 64;

#[derive(Debug, Default)]
pub struct AuthFailureLimiter {
    failures: HashMap<IpAddr, AuthFailureTokenBuckets>,
    /// The hasher for names and tokens, which are only stored as hashes.
    name_hasher: RandomState,
    evicted: u64,
}

/// The token buckets that limit the failed authentication attempts of one source address.
#[derive(Debug)]
struct AuthFailureTokenBuckets {
    names: Vec<(u64, TokenBucket)>,
    others: TokenBucket,
}

/// Returns the address under which a client is rate-limited. For IPv4, including IPv4-mapped IPv6, this is the IPv4
/// address itself. For IPv6, it is the /64 network.
pub(super) fn source(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & NETWORK).into(),
        v4 => v4,
    }
}

impl AuthFailureTokenBuckets {
    /// Returns the token bucket that limits failed attempts with this name.
    fn bucket_for(&mut self, name: Option<u64>) -> &mut TokenBucket {
        let own = self.names.iter_mut().find(|(known, _)| Some(*known) == name);
        own.map_or(&mut self.others, |(_, bucket)| bucket)
    }

    fn count(&mut self, name: Option<u64>, now: Duration) {
        // A name is only dropped once its token bucket is full again, so that dropping it gives nobody extra attempts.
        self.names.retain_mut(|(_, bucket)| used(bucket, now) > 0.0);
        let new = name.filter(|name| self.names.iter().all(|(known, _)| known != name));
        if let Some(name) = new
            && self.names.len() < NAMES_MAX
        {
            self.names.push((name, TokenBucket::new(FAILURES, now)));
        }
        self.bucket_for(name).allow(now);
    }

    /// Returns how many failed attempts still count against this source address, summed over all its token buckets.
    fn used(&mut self, now: Duration) -> f64 {
        let of_names: f64 = self.names.iter_mut().map(|(_, bucket)| used(bucket, now)).sum();
        of_names + used(&mut self.others, now)
    }
}

fn used(bucket: &mut TokenBucket, now: Duration) -> f64 {
    f64::from(FAILURES.capacity) - bucket.tokens(now)
}

impl AuthFailureLimiter {
    /// Returns how long this address must wait before its next attempt with this name or token, which may be zero.
    pub fn retry_delay(&mut self, address: IpAddr, name: Option<&str>, now: Duration) -> Duration {
        let Some(known) = self.failures.get_mut(&source(address)) else { return Duration::ZERO };
        known.bucket_for(name.map(|name| self.name_hasher.hash_one(name))).wait(now)
    }

    /// Records a failed attempt.
    pub fn record_failure(&mut self, address: IpAddr, name: Option<&str>, now: Duration) {
        let source = source(address);
        let name = name.map(|name| self.name_hasher.hash_one(name));
        if self.failures.len() >= SOURCES_MAX && !self.failures.contains_key(&source) {
            self.make_room(now);
        }
        let none = || AuthFailureTokenBuckets {
            names: Vec::new(),
            others: TokenBucket::new(FAILURES, now),
        };
        self.failures.entry(source).or_insert_with(none).count(name, now);
    }

    /// Makes room for another source address by removing all addresses whose token buckets have refilled. If the table
    /// is still full, removes the address with the fewest recent failures.
    fn make_room(&mut self, now: Duration) {
        self.failures.retain(|_, failures| failures.used(now) > 0.0);
        if self.failures.len() < SOURCES_MAX {
            return;
        }
        let failed = self.failures.iter_mut().map(|(source, it)| (it.used(now), *source));
        if let Some((_, least)) = failed.min_by(|first, other| first.0.total_cmp(&other.0)) {
            self.failures.remove(&least);
            self.evicted += 1;
        }
    }

    /// Returns the number of source addresses whose failed authentication attempts are tracked.
    pub fn tracked_count(&self) -> usize {
        self.failures.len()
    }

    /// Returns the number of source addresses that were evicted because too many were being tracked.
    pub fn evicted_count(&self) -> u64 {
        self.evicted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn fail(sources: &mut AuthFailureLimiter, address: &str, times: u32) {
        for _ in 0..times {
            sources.record_failure(address.parse().unwrap(), None, NOW);
        }
    }

    fn is_heard(sources: &mut AuthFailureLimiter, address: &str) -> bool {
        sources.retry_delay(address.parse().unwrap(), None, NOW).is_zero()
    }

    #[test]
    fn a_network_of_ipv6_is_one_source_and_an_address_of_ipv4_is() {
        let mut sources = AuthFailureLimiter::default();
        for host in 0..FAILURES.capacity {
            assert!(is_heard(&mut sources, "2001:db8:0:1::ffff"));
            fail(&mut sources, &format!("2001:db8:0:1:{host:x}::1"), 1);
        }
        assert!(!is_heard(&mut sources, "2001:db8:0:1:dead:beef::"));
        assert!(is_heard(&mut sources, "2001:db8:0:2::1"), "another network");
        fail(&mut sources, "192.0.2.1", FAILURES.capacity);
        assert!(
            !is_heard(&mut sources, "::ffff:192.0.2.1"),
            "the same, as a socket of IPv6 has it"
        );
        assert!(is_heard(&mut sources, "192.0.2.2") && is_heard(&mut sources, "::ffff:192.0.2.2"));
        assert_eq!(sources.tracked_count(), 2);
        let later =
            sources.retry_delay("192.0.2.1".parse().unwrap(), None, NOW + Duration::from_secs(1));
        assert!(later.is_zero(), "one comes back each second");
    }

    /// Makes one failing authentication attempt for each name, and returns how many of them the limiter admits.
    fn heard(
        sources: &mut AuthFailureLimiter,
        names: impl Iterator<Item = usize>,
        now: Duration,
    ) -> usize {
        let address = IpAddr::from([192, 0, 2, 1]);
        let is_heard = |name: &String| {
            let is_heard = sources.retry_delay(address, Some(name), now).is_zero();
            if is_heard {
                sources.record_failure(address, Some(name), now);
            }
            is_heard
        };
        names.map(|name| name.to_string()).filter(is_heard).count()
    }

    #[test]
    fn a_few_names_fail_alone_and_all_further_ones_together() {
        let sources = &mut AuthFailureLimiter::default();
        let allowance = FAILURES.capacity as usize;
        for name in 0..NAMES_MAX {
            assert_eq!(heard(sources, std::iter::repeat_n(name, 100), NOW), allowance);
            assert!(is_heard(sources, "192.0.2.1"), "others at the address are not slowed");
        }
        assert_eq!(heard(sources, 100..1000, NOW), allowance);
        for second in 1..60 {
            let now = NOW + Duration::from_secs(second);
            assert_eq!(heard(sources, (0..50).cycle().take(500), now), NAMES_MAX + 1);
        }
        let later = NOW + Duration::from_secs(100);
        assert_eq!(heard(sources, std::iter::repeat_n(777, 100), later), allowance);
        assert!(
            sources.retry_delay([192, 0, 2, 1].into(), None, later).is_zero(),
            "places come free"
        );
    }

    #[test]
    fn the_table_is_bounded_and_filling_it_does_not_clear_a_source() {
        let mut sources = AuthFailureLimiter::default();
        fail(&mut sources, "192.0.2.1", FAILURES.capacity);
        for i in 0..2 * SOURCES_MAX {
            fail(&mut sources, &format!("10.{}.{}.{}", i >> 16, (i >> 8) & 255, i & 255), 1);
        }
        assert_eq!(sources.tracked_count(), SOURCES_MAX);
        assert_eq!(sources.evicted_count() as usize, SOURCES_MAX + 1);
        assert!(!is_heard(&mut sources, "192.0.2.1"));
        // Two seconds later, the token buckets of the other addresses have refilled, so those addresses are removed.
        let later = NOW + Duration::from_secs(2);
        sources.record_failure("192.0.2.99".parse().unwrap(), None, later);
        assert_eq!(sources.tracked_count(), 2);
    }
}
