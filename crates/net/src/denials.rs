//! Counts rejected requests, by protocol and reason, and by the permission that was missing.

use duramen_metadata::access::{Action, Denied};
use duramen_observe::metrics::catalogue as metric;
use duramen_observe::metrics::{Counter, LabeledCounters, Protocol, Snapshot};

const REASONS: [&str; 6] =
    ["unauthenticated", "forbidden", "only_node", "not_node", "too_often", "not_known_yet"];

#[derive(Debug, Default)]
pub struct AuthDenialCounters {
    rejected: LabeledCounters,
    /// Counts how often the node has loaded an access policy or token keys that it could not use.
    pub unusable_files: Counter,
}

fn reason(denied: &Denied) -> &'static str {
    REASONS[match denied {
        Denied::Unauthenticated { .. } => 0,
        Denied::Forbidden { .. } => 1,
        Denied::OnlyNode => 2,
        Denied::NotNode { .. } => 3,
        Denied::TooOften { .. } => 4,
        Denied::NotKnownYet { .. } => 5,
    }]
}

impl AuthDenialCounters {
    /// Counts a rejected request.
    pub fn record_denial(&self, protocol: &Protocol, denied: &Denied) {
        self.rejected.increment(&metric::DENIED, protocol, reason(denied));
        if let Denied::Forbidden { action, .. } = denied {
            self.rejected.increment(&metric::FORBIDDEN, protocol, action.name());
        }
    }

    /// Counts an invalid token or a wrong password.
    pub fn record_failed_authentication(&self, protocol: &Protocol) {
        self.rejected.increment(&metric::FAILED_TOKENS, protocol, "");
    }

    /// Adds these counters to a snapshot.
    pub fn collect_metrics(&self, snapshot: &mut Snapshot, protocols: &[&'static Protocol]) {
        self.rejected.read(snapshot, &metric::DENIED, protocols, &REASONS);
        self.rejected.read(snapshot, &metric::FORBIDDEN, protocols, &Action::ALL.map(Action::name));
        self.rejected.read(snapshot, &metric::FAILED_TOKENS, protocols, &[""]);
        snapshot.counter(&metric::UNUSABLE_FILES, &[], &self.unusable_files);
    }
}
