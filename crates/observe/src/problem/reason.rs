//! The one table of the reasons for which a component can be in its state.

use crate::alerts::kinds::{self, Kind};

/// Declares the reasons. A row is `Variant = "name" [as GeneralReason] [=> ALERT];`.
macro_rules! reasons {
    ($($(#[$doc:meta])* $reason:ident = $name:literal $(as $general:ident)? $(=> $alert:ident)?;)*) => {
        /// The reason why a component is in its state. The general reasons are ordered from most to least severe.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Reason {
            $($(#[$doc])* $reason,)*
        }

        impl Reason {
            pub const ALL: &[Self] = &[$(Self::$reason),*];

            /// Returns the machine-readable name.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$reason => $name,)*
                }
            }

            /// Returns the reason that `duramen explain` shows for this one, and by which it sorts.
            pub const fn general(self) -> Self {
                match self {
                    $(Self::$reason => [$(Self::$general,)? self][0],)*
                }
            }

            /// Returns the kind of alert that the reason raises. See also [`Problem::alert`](super::Problem::alert).
            pub(super) const fn alert(self) -> Option<&'static Kind> {
                match self {
                    $(Self::$reason => [$(Some(&kinds::$alert),)? None][0],)*
                }
            }
        }
    };
}

reasons! {
    /// Two processes claim to be the same node, because one runs on a copy of the other's data directory.
    DuplicateNode = "duplicate_node" => DUPLICATE_NODE;
    /// The component is out of service until an operator releases it.
    Quarantined = "quarantined" => OUT_OF_SERVICE;
    /// The actor has been handling one message for too long.
    Hung = "hung" => SLOW_REQUESTS;
    /// The Raft group cannot reach a majority of its replicas.
    NoMajority = "no_majority" => NO_MAJORITY;
    /// The component crashed or was stopped, and will start again.
    Restarting = "restarting" => OUT_OF_SERVICE;
    /// The component has stopped.
    Stopped = "stopped" => OUT_OF_SERVICE;
    /// The component is finishing its work before it exits.
    Stopping = "stopping" => NOT_READY;
    /// The node was removed from its cluster.
    Removed = "removed" => NOT_READY;
    /// The disk has no room for writes.
    DiskFull = "disk_full" => DISK_FULL;
    /// The Raft group has had no leader for longer than an election normally takes.
    NoLeader = "no_leader" => NO_LEADER;
    /// The Raft group is electing a leader.
    Electing = "electing" => NO_LEADER;
    /// Flushes to this node's disk are slow.
    SlowFlush = "slow_flush" => SLOW_REQUESTS;
    /// The other replicas are slow to store new entries.
    SlowReplica = "slow_replica" => SLOW_REQUESTS;
    /// A plugin of the partition's topic is not responding.
    PluginUnavailable = "plugin_unavailable" => OUT_OF_SERVICE;
    /// The service that keeps its state in the partition, such as a work queue, repeatedly fails to read or store it.
    ServiceFailing = "service_failing" => DEGRADED;
    /// Requests are rejected until some of the requests in progress complete.
    Overloaded = "overloaded" => OVERLOADED;
    /// The partition is restarting, but must wait for a thread from before the restart that is still using the disk.
    Fenced = "fenced" => SLOW_REQUESTS;
    /// The partition has just started, and is recovering its state from its files.
    Recovering = "recovering" => NOT_READY;
    /// The component has not started yet.
    Starting = "starting" => NOT_READY;
    /// The node is waiting to join a cluster.
    Joining = "joining" => NOT_READY;
    /// The node has not read all of its cluster's catalogue yet.
    CatalogueBehind = "catalogue_behind" => NOT_READY;
    /// The node has no usable access policy, so it rejects requests.
    PolicyUnknown = "policy_unknown" => OUT_OF_SERVICE;
    /// A port has reached its connection limit.
    ConnectionsFull = "connections_full" => CONNECTIONS_FULL;
    /// The node is handing over its replicas in order to leave its cluster.
    Leaving = "leaving" => NOT_READY;
    /// A new replica is catching up.
    CatchingUp = "catching_up" => TOO_FEW_REPLICAS;
    /// One replica of the Raft group is unreachable, but the others continue without it.
    ReplicaMissing = "replica_missing" => TOO_FEW_REPLICAS;
    /// A consumer does not read the records that it requested.
    ConsumerStuck = "consumer_stuck" => BAD_CLIENT;
    /// A client sends invalid requests.
    BadClient = "bad_client" => BAD_CLIENT;
    /// The actor is handling a message.
    Handling = "handling";
    /// The partition is waiting for a flush that is in progress.
    Flushing = "flushing";
    /// The partition is waiting briefly for requests from other producers, in order to flush them together.
    Gathering = "gathering";
    /// The log is removing old segments, preparing blocks or writing a checkpoint.
    Housekeeping = "housekeeping";
    /// The component has nothing to do, and accepts requests.
    Idle = "idle";
    /// This node has no replica of the partition, and another node leads it.
    Elsewhere = "elsewhere";
    /// The component is serving requests.
    Serving = "serving";

    // Special cases of the reasons above.

    /// A client port is not running.
    PortOutOfService = "port_out_of_service" as Quarantined => OUT_OF_SERVICE;
    /// A disk call has been pending for `cluster.disk_stall_after`.
    DiskStalled = "disk_stalled" as SlowFlush => STALLED;
    /// A follower is far behind its leader.
    Behind = "behind" as SlowReplica;
    /// A work queue shard responds so slowly that dequeue requests skip it.
    SlowQueueShard = "slow_queue_shard" as SlowReplica => SLOW_QUEUE_SHARD;
    /// Some of a replica's files are damaged.
    Damaged = "damaged" as ServiceFailing => DAMAGE;
    /// A service cannot read or store its state.
    ServiceDown = "service_down" as ServiceFailing => OUT_OF_SERVICE;
    /// The object store of tiered topics is failing, or lacks an object.
    StoreAway = "store_away" as ServiceFailing => STORE_AWAY;
    /// The node cannot tell which clock is right, so its services wait.
    TimeDisputed = "time_disputed" as ServiceFailing;
    /// The data is from a release before 0.5.0, and some members still run that release.
    Migrating = "migrating" as Starting => NOT_READY;
    /// A replica is reading a large log into memory, for a service or a key index.
    Loading = "loading" as Recovering;
    /// The node has yet to learn the access policy.
    PolicyAwaited = "policy_awaited" as PolicyUnknown => NOT_READY;
    /// A member of the cluster is unreachable.
    NodeLost = "node_lost" as ReplicaMissing => NODE_LOST;
    /// A member of a consumer group is making no progress.
    StuckGroup = "stuck_group" as ConsumerStuck => STUCK_GROUP;
    /// A queue has new dead letters.
    DeadLetters = "dead_letters" as ConsumerStuck => DEAD_LETTERS;
    /// An open transaction has blocked `read_committed` consumers for long.
    OpenTransaction = "open_transaction" as BadClient => OPEN_TRANSACTION;
    /// The node's clock is far from the cluster's time.
    WrongClock = "wrong_clock" as Serving => WRONG_CLOCK;
    /// The disk will be full within a day.
    DiskFilling = "disk_filling" as Serving => DISK_FILLING;
    /// A certificate expires within a day, or has expired.
    CertificateExpiring = "certificate_expiring" as Serving => CERTIFICATE_EXPIRING;
    /// A certificate expires within two weeks.
    CertificateDue = "certificate_due" as Serving => CERTIFICATE_DUE;
    /// The node has not applied its changed TLS files.
    CertificateRejected = "certificate_rejected" as Serving => CERTIFICATE_REJECTED;
    /// The node has no current keys of the identity provider.
    ProviderKeysStale = "provider_keys_stale" as Serving => PROVIDER_KEYS_STALE;
    /// The last backup is too old.
    BackupsStopped = "backups_stopped" as Serving => BACKUPS_STOPPED;
    /// A node has been in maintenance for hours.
    LongMaintenance = "long_maintenance" as Serving => LONG_MAINTENANCE;
    /// All nodes support a newer protocol than the cluster uses.
    UnfinishedUpgrade = "unfinished_upgrade" as Serving => UNFINISHED_UPGRADE;
    /// Clients read far more than usual, or send far more requests.
    HeavyClient = "heavy_client" as Serving => HEAVY_CLIENT;
}

impl Reason {
    /// Returns the code that `duramen explain` shows.
    pub const fn code(self) -> &'static str {
        self.general().name()
    }

    pub const fn raises_alert(self) -> bool {
        self.alert().is_some()
    }

    /// Returns whether the component works. It may still raise an alert that warns of a later failure.
    pub fn is_well(self) -> bool {
        self.general() >= Self::Handling
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique_and_a_general_reason_is_its_own() {
        let names: BTreeSet<_> = Reason::ALL.iter().map(|reason| reason.name()).collect();
        assert_eq!(names.len(), Reason::ALL.len());
        for reason in Reason::ALL {
            assert!(reason.general() <= Reason::Serving, "{reason:?}");
            assert_eq!(reason.general().general(), reason.general(), "{reason:?}");
        }
    }

    #[test]
    fn every_alert_without_a_baseline_has_a_reason() {
        let raised: BTreeSet<_> = Reason::ALL.iter().filter_map(|reason| reason.alert()).collect();
        let others = kinds::ALL.iter().filter(|kind| !raised.contains(*kind));
        let others: Vec<_> = others.map(|kind| kind.name).collect();
        assert_eq!(others, ["slow_disk", "lagging_follower", "flood", "restarts", "errors"]);
    }
}
