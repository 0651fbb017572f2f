//! Counts rejected requests, by protocol and reason, and by the permission that was missing.

use duramen_metadata::access::{Action, Denied};
use duramen_observe::metrics::catalogue as of;
use duramen_observe::metrics::{Counter, LabeledCounters, Protocol, Snapshot};

const REASONS: [&str; 6] =
    ["unauthenticated", "forbidden", "only_node", "not_node", "too_often", "not_known_yet"];

#[derive(Debug, Default)]
pub struct Denials {
    rejected: LabeledCounters,
    /// The number of policies and token keys that could not be used.
    pub unusable_files: Counter,
}

fn reason(denied: &Denied) -> &'static str {
    REASONS[match denied {
        Denied::Unauthenticated(_) => 0,
        Denied::Forbidden { .. } => 1,
        Denied::OnlyNode => 2,
        Denied::NotNode { .. } => 3,
        Denied::TooOften { .. } => 4,
        Denied::NotKnownYet { .. } => 5,
    }]
}

impl Denials {
    /// Counts a rejected request.
    pub fn denied(&self, protocol: &Protocol, denied: &Denied) {
        self.rejected.increment(&of::DENIED, protocol, reason(denied));
        if let Denied::Forbidden { action, .. } = denied {
            self.rejected.increment(&of::FORBIDDEN, protocol, action.name());
        }
    }

    /// Counts an invalid token or a wrong password.
    pub fn failed_token(&self, protocol: &Protocol) {
        self.rejected.increment(&of::FAILED_TOKENS, protocol, "");
    }

    /// Adds these counters to a snapshot.
    pub fn read(&self, snapshot: &mut Snapshot, protocols: &[&'static Protocol]) {
        self.rejected.read(snapshot, &of::DENIED, protocols, &REASONS);
        self.rejected.read(snapshot, &of::FORBIDDEN, protocols, &Action::ALL.map(Action::name));
        self.rejected.read(snapshot, &of::FAILED_TOKENS, protocols, &[""]);
        snapshot.counter(&of::UNUSABLE_FILES, &[], &self.unusable_files);
    }
}
