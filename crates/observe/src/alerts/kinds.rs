//! The kinds of alerts, each with its severity and its runbook. `deploy/prometheus/rules.yaml` has a rule for each.

use std::time::Duration;

/// The urgency of an alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The alert needs immediate attention, because clients are affected or soon will be.
    Page,
    /// The alert can wait for working hours.
    Warning,
}

impl Severity {
    /// Returns the name that is used in API responses and Prometheus rules.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Page => "page",
            Self::Warning => "warning",
        }
    }
}

/// A kind of alert.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Kind {
    /// The name that is used in API responses and metrics.
    pub name: &'static str,
    pub severity: Severity,
    /// The link to the runbook in the manual.
    pub runbook: &'static str,
    /// The time for which a [`Problem`](crate::problem::Problem) must persist before the alert fires. It is zero if the code
    /// that detects this kind of problem applies its own delay.
    pub after: Duration,
}

impl Kind {
    /// Looks up a kind by name.
    pub fn named(name: &str) -> Option<&'static Self> {
        ALL.iter().copied().find(|kind| kind.name == name)
    }

    /// Returns whether the metric `duramen_alerts` counts this kind. Operators are paged based on that metric, so it
    /// generally excludes warnings. Four kinds of warning remain, because it counted them before alerts had severities.
    pub(super) fn is_in_alerts_metric(&self) -> bool {
        self.severity == Severity::Page
            || [&LAGGING_FOLLOWER, &FLOOD, &RESTARTS, &DEAD_LETTERS].contains(&self)
    }
}

macro_rules! kinds {
    ($(#[$doc:meta] $constant:ident = $name:literal, $severity:ident, $runbook:literal, $after_seconds:literal;)*) => {
        $(#[$doc] pub const $constant: Kind = Kind {
            name: $name,
            severity: Severity::$severity,
            runbook: concat!("docs/runbooks.md#", $runbook),
            after: Duration::from_secs($after_seconds),
        };)*
        /// All kinds.
        pub const ALL: &[&Kind] = &[$(&$constant),*];
    };
}

kinds! {
    /// A flush takes far longer than usual.
    SLOW_DISK = "slow_disk", Page, "a-disk-is-slow", 0;
    /// Follower replicas on another node are lagging behind their leaders.
    LAGGING_FOLLOWER = "lagging_follower", Warning, "a-node-is-lost", 0;
    /// A partition receives far more records or bytes than usual.
    FLOOD = "flood", Warning, "a-client-is-noisy", 0;
    /// A partition has restarted.
    RESTARTS = "restarts", Warning, "a-part-is-out-of-service", 0;
    /// A partition rejects or fails far more requests than usual.
    ERRORS = "errors", Page, "a-part-is-out-of-service", 0;
    /// A member of a consumer group is making no progress.
    STUCK_GROUP = "stuck_group", Page, "a-group-is-stuck", 0;
    /// A replica is damaged.
    DAMAGE = "damage", Page, "a-replica-is-damaged", 0;
    /// A queue has new dead letters.
    DEAD_LETTERS = "dead_letters", Warning, "dead-letters-arrive", 0;
    /// Too few replicas of a partition are reachable to form a majority.
    NO_MAJORITY = "no_majority", Page, "a-majority-is-lost", 20;
    /// A partition has no leader.
    NO_LEADER = "no_leader", Page, "a-partition-has-no-leader", 20;
    /// Requests wait for an unresponsive disk, replica or thread.
    STALLED = "stalled", Page, "a-disk-is-slow", 10;
    /// An actor is quarantined, has stopped or keeps failing.
    OUT_OF_SERVICE = "out_of_service", Page, "a-part-is-out-of-service", 20;
    /// A disk is full.
    DISK_FULL = "disk_full", Page, "a-disk-is-full", 10;
    /// A disk will be full within a day.
    DISK_FILLING = "disk_filling", Page, "a-disk-is-full", 300;
    /// The object store of tiered topics is failing, or lacks an object.
    STORE_AWAY = "store_away", Page, "the-store-is-away", 300;
    /// A certificate expires within a day, or has expired.
    CERTIFICATE_EXPIRING = "certificate_expiring", Page, "a-certificate-ends", 10;
    /// A port has reached its connection limit.
    CONNECTIONS_FULL = "connections_full", Page, "a-client-is-noisy", 60;
    /// Two processes run as the same node.
    DUPLICATE_NODE = "duplicate_node", Page, "a-node-runs-twice", 20;
    /// A member of the cluster is unreachable.
    NODE_LOST = "node_lost", Warning, "a-node-is-lost", 60;
    /// A partition has fewer working replicas than it should.
    TOO_FEW_REPLICAS = "too_few_replicas", Warning, "a-node-is-lost", 300;
    /// A certificate expires within two weeks.
    CERTIFICATE_DUE = "certificate_due", Warning, "a-certificate-ends", 10;
    /// A node has not applied its changed certificate, CAs or revocation lists.
    CERTIFICATE_REJECTED = "certificate_rejected", Warning, "a-certificate-is-rejected", 10;
    /// A node has no keys of the identity provider, or has not been able to refresh them for 15 minutes.
    PROVIDER_KEYS_STALE = "provider_keys_stale", Warning, "provider-keys-are-stale", 20;
    /// An open transaction has blocked `read_committed` consumers for more than a minute.
    OPEN_TRANSACTION = "open_transaction", Warning, "a-transaction-holds-readers-back", 20;
    /// The last backup is older than alerts.backup_age_max.
    BACKUPS_STOPPED = "backups_stopped", Warning, "backups-have-stopped", 10;
    /// A node is still starting, joining or leaving, or was removed.
    NOT_READY = "not_ready", Warning, "a-node-is-lost", 300;
    /// Background work is failing, such as compaction or the indexing of a table's keys.
    DEGRADED = "degraded", Warning, "a-part-is-out-of-service", 60;
    /// A node's clock is far from the cluster's time.
    WRONG_CLOCK = "wrong_clock", Warning, "a-clock-is-wrong", 20;
    /// A node has been in maintenance for hours.
    LONG_MAINTENANCE = "long_maintenance", Warning, "a-maintenance-was-forgotten", 10;
    /// All nodes have run a newer version for a day, and `finish-upgrade` has not been run.
    UNFINISHED_UPGRADE = "unfinished_upgrade", Warning, "an-upgrade-is-unfinished", 86_400;
    /// A work queue shard responds so slowly that dequeue requests skip it.
    SLOW_QUEUE_SHARD = "slow_queue_shard", Warning, "a-queue-shard-is-slow", 60;
    /// Disk flushes or responses from replicas keep taking longer than 100 ms.
    SLOW_REQUESTS = "slow_requests", Warning, "a-disk-is-slow", 300;
    /// Requests are rejected or delayed because of load.
    OVERLOADED = "overloaded", Warning, "a-client-is-noisy", 300;
    /// Clients read far more from a node than usual, or send it far more requests.
    HEAVY_CLIENT = "heavy_client", Warning, "a-client-is-noisy", 0;
    /// A client sends invalid requests or timestamps, or does not read its responses.
    BAD_CLIENT = "bad_client", Warning, "a-client-is-noisy", 300;
}
