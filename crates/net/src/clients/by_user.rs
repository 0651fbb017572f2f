//! The metrics of each user's traffic, with a bounded number of series.

use super::meter::Traffic;
use duramen_metadata::cluster::ANONYMOUS_USER;
use duramen_observe::metrics::{Snapshot, catalogue as metric};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of users with series of their own.
pub(super) const USERS_MAX: usize = 100;
/// How long an idle user keeps its series.
const SERIES_RETENTION: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct TrafficByUser(BTreeMap<String, UserTotal>);

#[derive(Debug, Default)]
struct UserTotal {
    traffic: Traffic<u64>,
    active_at: Duration,
}

impl TrafficByUser {
    pub fn add(&mut self, user: Option<&str>, traffic: Traffic<u64>, now: Duration) {
        if traffic == Traffic::default() {
            return;
        }
        let user = user.unwrap_or(ANONYMOUS_USER);
        let has_series = self.0.contains_key(user) || self.0.len() < USERS_MAX;
        let total = self.0.entry(if has_series { user } else { super::OTHERS }.into()).or_default();
        total.traffic += traffic;
        total.active_at = now;
    }

    pub fn forget_idle(&mut self, now: Duration) {
        self.0.retain(|_, total| total.active_at + SERIES_RETENTION > now);
    }

    pub fn collect_metrics(&self, snapshot: &mut Snapshot) {
        for (user, UserTotal { traffic, .. }) in &self.0 {
            snapshot.number(&metric::USER_BYTES, &[user, "write"], traffic.written as f64);
            snapshot.number(&metric::USER_BYTES, &[user, "read"], traffic.read as f64);
            snapshot.number(&metric::USER_REQUESTS, &[user], traffic.requests as f64);
            snapshot.number(&metric::USER_ERRORS, &[user], traffic.errors as f64);
        }
    }
}
