//! The clients that quotas have slowed down lately, for metrics and explanations. Pure: times are those of one clock.

use super::usage::{OverQuota, Quota, QuotaClient};
use duramen_metadata::cluster::UserQuotas;
use duramen_observe::metrics::Snapshot;
use duramen_observe::metrics::catalogue as of;
use std::collections::BTreeMap;
use std::time::Duration;

/// Pairs of a client and a quota that are named.
const NAMED_MAX: usize = 100;
/// The label under which the others are summed.
const OTHERS: &str = "(other)";
/// For how long after its last pause a client counts as slowed down …
const RECENT: Duration = Duration::from_secs(10);
/// … and keeps its series.
const KEPT: Duration = Duration::from_secs(600);

/// A client that is being slowed down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlowedClient {
    pub client: QuotaClient,
    pub quota: Quota,
    /// The quota's limit.
    pub per_second: u64,
    /// For how long that has been so.
    pub lasts: Duration,
}

#[derive(Debug, Default)]
pub(super) struct SlowedClients {
    named: BTreeMap<(QuotaClient, Quota), Slowed>,
    others: BTreeMap<Quota, u64>,
}

#[derive(Debug, Default)]
struct Slowed {
    requests: u64,
    per_second: u64,
    since: Duration,
    /// It counts as slowed down until then.
    until: Duration,
}

impl SlowedClients {
    /// Counts a request that was rejected or delayed.
    pub fn note(&mut self, client: QuotaClient, over: OverQuota, now: Duration) {
        let key = (client, over.quota);
        if self.named.len() >= NAMED_MAX && !self.named.contains_key(&key) {
            let idle = self.named.iter().filter(|(_, slowed)| slowed.until <= now);
            let Some(oldest) = idle.min_by_key(|(_, slowed)| slowed.until) else {
                *self.others.entry(over.quota).or_default() += 1;
                return;
            };
            let oldest = oldest.0.clone();
            self.named.remove(&oldest);
        }
        let slowed = self.named.entry(key).or_default();
        if slowed.until <= now {
            slowed.since = now;
        }
        (slowed.per_second, slowed.until) = (over.per_second, now + over.retry_after + RECENT);
        slowed.requests += 1;
    }

    /// Clients whose rate has changed are no longer slowed down by the old one.
    pub fn keep_to(&mut self, quotas: &UserQuotas, now: Duration) {
        for ((client, quota), slowed) in &mut self.named {
            let Some(flow) = quota.flow() else { continue };
            if client.rate(quotas, flow).is_none_or(|rate| rate.per_second != slowed.per_second) {
                slowed.until = slowed.until.min(now);
            }
        }
    }

    /// Those that have been slowed down longest come first.
    pub fn list(&self, now: Duration) -> Vec<SlowedClient> {
        let recent = self.named.iter().filter(|(_, slowed)| slowed.until > now);
        let mut all: Vec<_> = recent
            .map(|((client, quota), slowed)| SlowedClient {
                client: client.clone(),
                quota: *quota,
                per_second: slowed.per_second,
                lasts: now.saturating_sub(slowed.since),
            })
            .collect();
        all.sort_by_key(|one| std::cmp::Reverse(one.lasts));
        all
    }

    pub fn read(&mut self, snapshot: &mut Snapshot, now: Duration) {
        self.named.retain(|_, slowed| slowed.until + KEPT > now);
        // A subject may be named like an address, and a series must not appear twice.
        let mut series: BTreeMap<(String, Quota), u64> = BTreeMap::new();
        for ((client, quota), slowed) in &self.named {
            *series.entry((client.to_string(), *quota)).or_default() += slowed.requests;
        }
        for quota in Quota::ALL {
            let requests = self.others.get(&quota).copied().unwrap_or_default();
            *series.entry((OTHERS.into(), quota)).or_default() += requests;
        }
        for ((client, quota), requests) in series {
            snapshot.number(&of::QUOTA_THROTTLED, &[&client, quota.name()], requests as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const OVER: OverQuota =
        OverQuota { quota: Quota::WriteBytes, per_second: 5, retry_after: SECOND };

    fn client(name: &str) -> QuotaClient {
        QuotaClient::Subject(name.into())
    }

    fn metrics(slowed: &mut SlowedClients, now: Duration) -> String {
        let mut snapshot = Snapshot::default();
        slowed.read(&mut snapshot, now);
        snapshot.text()
    }

    #[test]
    fn a_client_is_listed_while_it_is_slowed_down_and_its_rate_stays() {
        let mut slowed = SlowedClients::default();
        slowed.note(client("ada"), OVER, SECOND);
        slowed.note(client("ada"), OVER, 3 * SECOND);
        assert_eq!(slowed.list(4 * SECOND)[0].lasts, 3 * SECOND);
        assert_eq!(slowed.list(4 * SECOND + RECENT), []);
        let mut quotas = UserQuotas::default();
        quotas.default.write = Some(5);
        slowed.keep_to(&quotas, 4 * SECOND);
        assert_eq!(slowed.list(4 * SECOND).len(), 1);
        slowed.keep_to(&UserQuotas::default(), 4 * SECOND);
        assert_eq!(slowed.list(4 * SECOND), []);
        let series = r#"duramen_quota_throttled_total{client="ada",quota="write_bytes"} 2"#;
        assert!(metrics(&mut slowed, 5 * SECOND).contains(series));
        assert!(!metrics(&mut slowed, 4 * SECOND + KEPT).contains("ada"));
    }

    #[test]
    fn further_clients_are_summed_until_a_named_one_is_idle() {
        let mut slowed = SlowedClients::default();
        for number in 0..NAMED_MAX + 3 {
            slowed.note(client(&number.to_string()), OVER, SECOND);
        }
        let series = r#"{client="(other)",quota="write_bytes"} 3"#;
        assert!(metrics(&mut slowed, SECOND).contains(series));
        let later = 2 * SECOND + RECENT;
        slowed.note(client("late"), OVER, later);
        assert_eq!(slowed.list(later)[0].client, client("late"));
        assert_eq!(slowed.named.len(), NAMED_MAX);
    }
}
