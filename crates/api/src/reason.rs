//! The fixed set of reasons that `duramen explain` can give for the state of a component.

/// The reason why a component is in its current state, ordered from most to least severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    /// Two processes claim to be the same node, because one runs on a copy of the other's data directory.
    DuplicateNode,
    /// The component is out of service until an operator releases it.
    Quarantined,
    /// The actor has been handling one message for too long.
    Hung,
    /// The Raft group cannot reach a majority of its replicas.
    NoMajority,
    /// The component crashed or was stopped, and will start again.
    Restarting,
    /// The component has stopped.
    Stopped,
    Stopping,
    /// The node was removed from its cluster.
    Removed,
    /// The disk has no room for writes.
    DiskFull,
    /// The Raft group has had no leader for longer than an election normally takes.
    NoLeader,
    /// The Raft group is electing a leader.
    Electing,
    /// Flushes to this node's disk are slow.
    SlowFlush,
    /// The other replicas are slow to store new entries.
    SlowReplica,
    /// A plugin of the partition's topic is not responding.
    PluginUnavailable,
    /// The service that keeps its state in the partition, such as a work queue, repeatedly fails to read or store it.
    ServiceFailing,
    /// Requests are rejected until some of the requests in progress complete.
    Overloaded,
    /// The partition is restarting, but must wait for a thread from before the restart that is still using the disk.
    Fenced,
    /// The partition has just started, and is recovering its state from its files.
    Recovering,
    /// The component has not started yet.
    Starting,
    /// The node is waiting to join a cluster.
    Joining,
    /// The node has not read all of its cluster's catalogue yet.
    CatalogueBehind,
    /// The node has no usable access policy, so it rejects requests.
    PolicyUnknown,
    /// A port has reached its connection limit.
    ConnectionsFull,
    /// The node is handing over its replicas in order to leave its cluster.
    Leaving,
    /// A new replica is catching up.
    CatchingUp,
    /// One replica of the Raft group is unreachable, but the others continue without it.
    ReplicaMissing,
    /// A consumer does not read the records that it requested.
    ConsumerStuck,
    /// A client sends invalid requests.
    BadClient,
    /// The actor is handling a message.
    Handling,
    /// The partition is waiting for a flush that is in progress.
    Flushing,
    /// The partition is waiting briefly for requests from other producers, in order to flush them together.
    Gathering,
    /// The log is removing old segments, preparing blocks or writing a checkpoint.
    Housekeeping,
    /// The component has nothing to do, and accepts requests.
    Idle,
    /// This node has no replica of the partition, and another node leads it.
    Elsewhere,
    /// The component is serving requests.
    Serving,
}

impl Reason {
    /// All reasons, the worst first.
    pub const ALL: [Self; 35] = [
        Self::DuplicateNode,
        Self::Quarantined,
        Self::Hung,
        Self::NoMajority,
        Self::Restarting,
        Self::Stopped,
        Self::Stopping,
        Self::Removed,
        Self::DiskFull,
        Self::NoLeader,
        Self::Electing,
        Self::SlowFlush,
        Self::SlowReplica,
        Self::PluginUnavailable,
        Self::ServiceFailing,
        Self::Overloaded,
        Self::Fenced,
        Self::Recovering,
        Self::Starting,
        Self::Joining,
        Self::CatalogueBehind,
        Self::PolicyUnknown,
        Self::ConnectionsFull,
        Self::Leaving,
        Self::CatchingUp,
        Self::ReplicaMissing,
        Self::ConsumerStuck,
        Self::BadClient,
        Self::Handling,
        Self::Flushing,
        Self::Gathering,
        Self::Housekeeping,
        Self::Idle,
        Self::Elsewhere,
        Self::Serving,
    ];

    /// Returns the machine-readable code of the reason.
    pub const fn code(self) -> &'static str {
        match self {
            Self::DuplicateNode => "duplicate_node",
            Self::Quarantined => "quarantined",
            Self::Hung => "hung",
            Self::NoMajority => "no_majority",
            Self::Restarting => "restarting",
            Self::Stopped => "stopped",
            Self::Stopping => "stopping",
            Self::Removed => "removed",
            Self::DiskFull => "disk_full",
            Self::NoLeader => "no_leader",
            Self::Electing => "electing",
            Self::SlowFlush => "slow_flush",
            Self::SlowReplica => "slow_replica",
            Self::PluginUnavailable => "plugin_unavailable",
            Self::ServiceFailing => "service_failing",
            Self::Overloaded => "overloaded",
            Self::Fenced => "fenced",
            Self::Recovering => "recovering",
            Self::Starting => "starting",
            Self::Joining => "joining",
            Self::CatalogueBehind => "catalogue_behind",
            Self::PolicyUnknown => "policy_unknown",
            Self::ConnectionsFull => "connections_full",
            Self::Leaving => "leaving",
            Self::CatchingUp => "catching_up",
            Self::ReplicaMissing => "replica_missing",
            Self::ConsumerStuck => "consumer_stuck",
            Self::BadClient => "bad_client",
            Self::Handling => "handling",
            Self::Flushing => "flushing",
            Self::Gathering => "gathering",
            Self::Housekeeping => "housekeeping",
            Self::Idle => "idle",
            Self::Elsewhere => "elsewhere",
            Self::Serving => "serving",
        }
    }

    /// Returns whether the state is healthy and needs no operator action.
    pub const fn is_well(self) -> bool {
        matches!(
            self,
            Self::Handling
                | Self::Flushing
                | Self::Gathering
                | Self::Housekeeping
                | Self::Idle
                | Self::Elsewhere
                | Self::Serving
        )
    }
}
