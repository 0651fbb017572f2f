//! Tracks the clients that quotas have throttled recently, for metrics and `explain`. This module is pure: all times
//! are passed in, and come from one clock.

use super::identity::ClientQuotaIdentity;
use super::usage::{QuotaKind, QuotaViolation};
use duramen_metadata::cluster::Quotas;
use duramen_observe::metrics::Snapshot;
use duramen_observe::metrics::catalogue as metric;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of client and quota pairs that are tracked individually.
const TRACKED_MAX: usize = 100;
/// The metric label for the sum of all throttled clients that are not tracked individually.
const OTHERS: &str = "(other)";
/// How long a client is still reported as throttled after a quota last made it wait.
const RECENT: Duration = Duration::from_secs(10);
/// How long a client keeps its metric series after it has stopped counting as throttled.
const SERIES_RETENTION: Duration = Duration::from_secs(600);

/// A client that is being throttled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ThrottledClient {
    pub client: ClientQuotaIdentity,
    pub quota: QuotaKind,
    /// The quota's limit.
    pub per_second: u64,
    /// How long the client has been throttled.
    pub throttled_for: Duration,
}

#[derive(Debug, Default)]
pub(super) struct ThrottledClients {
    by_client: BTreeMap<(ClientQuotaIdentity, QuotaKind), ThrottleStats>,
    others: BTreeMap<QuotaKind, u64>,
}

#[derive(Debug, Default)]
struct ThrottleStats {
    requests: u64,
    per_second: u64,
    since: Duration,
    /// The time until which the client counts as throttled.
    until: Duration,
}

impl ThrottledClients {
    /// Records that a client's request was rejected or delayed because the client exceeded a quota.
    pub fn record(&mut self, client: ClientQuotaIdentity, over: QuotaViolation, now: Duration) {
        let key = (client, over.quota);
        if self.by_client.len() >= TRACKED_MAX && !self.by_client.contains_key(&key) {
            let idle = self.by_client.iter().filter(|(_, slowed)| slowed.until <= now);
            let Some(oldest) = idle.min_by_key(|(_, slowed)| slowed.until) else {
                *self.others.entry(over.quota).or_default() += 1;
                return;
            };
            let oldest = oldest.0.clone();
            self.by_client.remove(&oldest);
        }
        let slowed = self.by_client.entry(key).or_default();
        if slowed.until <= now {
            slowed.since = now;
        }
        slowed.per_second = over.per_second;
        slowed.until = now + over.retry_after + RECENT;
        slowed.requests += 1;
    }

    /// Stops counting clients as throttled if the rate that throttled them has changed.
    pub fn apply_quota_change(&mut self, quotas: &Quotas, now: Duration) {
        for ((client, quota), slowed) in &mut self.by_client {
            let Some(flow) = quota.flow() else { continue };
            if client.own_rate(quotas, flow) != Some(slowed.per_second) {
                slowed.until = slowed.until.min(now);
            }
        }
    }

    /// Returns the throttled clients, longest throttled first.
    pub fn list(&self, now: Duration) -> Vec<ThrottledClient> {
        let recent = self.by_client.iter().filter(|(_, slowed)| slowed.until > now);
        let mut all: Vec<_> = recent
            .map(|((client, quota), slowed)| ThrottledClient {
                client: client.clone(),
                quota: *quota,
                per_second: slowed.per_second,
                throttled_for: now.saturating_sub(slowed.since),
            })
            .collect();
        all.sort_by_key(|entry| std::cmp::Reverse(entry.throttled_for));
        all
    }

    pub fn collect_metrics(&mut self, snapshot: &mut Snapshot, now: Duration) {
        self.by_client.retain(|_, slowed| slowed.until + SERIES_RETENTION > now);
        // Sum the counts by label, because a user's name may equal another client's IP address, and a metric series
        // must not appear twice.
        let mut series: BTreeMap<(String, QuotaKind), u64> = BTreeMap::new();
        for ((client, quota), slowed) in &self.by_client {
            *series.entry((client.to_string(), *quota)).or_default() += slowed.requests;
        }
        for quota in QuotaKind::ALL {
            let requests = self.others.get(&quota).copied().unwrap_or_default();
            *series.entry((OTHERS.into(), quota)).or_default() += requests;
        }
        for ((client, quota), requests) in series {
            snapshot.number(&metric::QUOTA_THROTTLED, &[&client, quota.name()], requests as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::cluster::{QuotaChange, QuotaOwner, RateChange, RateChanges};

    const SECOND: Duration = Duration::from_secs(1);
    const OVER: QuotaViolation =
        QuotaViolation { quota: QuotaKind::WriteBytes, per_second: 5, retry_after: SECOND };

    fn client(name: &str) -> ClientQuotaIdentity {
        ClientQuotaIdentity::Subject(name.into())
    }

    fn metrics(slowed: &mut ThrottledClients, now: Duration) -> String {
        let mut snapshot = Snapshot::default();
        slowed.collect_metrics(&mut snapshot, now);
        snapshot.text()
    }

    #[test]
    fn a_client_is_listed_while_it_is_slowed_down_and_its_rate_stays() {
        let mut slowed = ThrottledClients::default();
        slowed.record(client("ada"), OVER, SECOND);
        slowed.record(client("ada"), OVER, 3 * SECOND);
        assert_eq!(slowed.list(4 * SECOND)[0].throttled_for, 3 * SECOND);
        assert_eq!(slowed.list(4 * SECOND + RECENT), []);
        let mut quotas = Quotas::default();
        let rates = Some(RateChanges { write: RateChange::Set(5), ..RateChanges::default() });
        quotas.apply(&QuotaChange { owner: QuotaOwner::user(None), rates }).unwrap();
        slowed.apply_quota_change(&quotas, 4 * SECOND);
        assert_eq!(slowed.list(4 * SECOND).len(), 1);
        slowed.apply_quota_change(&Quotas::default(), 4 * SECOND);
        assert_eq!(slowed.list(4 * SECOND), []);
        let series = r#"duramen_quota_throttled_total{client="ada",quota="write_bytes"} 2"#;
        assert!(metrics(&mut slowed, 5 * SECOND).contains(series));
        assert!(!metrics(&mut slowed, 4 * SECOND + SERIES_RETENTION).contains("ada"));
    }

    #[test]
    fn further_clients_are_summed_until_a_named_one_is_idle() {
        let mut slowed = ThrottledClients::default();
        for number in 0..TRACKED_MAX + 3 {
            slowed.record(client(&number.to_string()), OVER, SECOND);
        }
        let series = r#"{client="(other)",quota="write_bytes"} 3"#;
        assert!(metrics(&mut slowed, SECOND).contains(series));
        let later = 2 * SECOND + RECENT;
        slowed.record(client("late"), OVER, later);
        assert_eq!(slowed.list(later)[0].client, client("late"));
        assert_eq!(slowed.by_client.len(), TRACKED_MAX);
    }
}
