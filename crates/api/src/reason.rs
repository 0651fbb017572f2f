//! The closed list of reasons that explanations give.

/// Why a part of a node is in its present state. Ordered by severity, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    /// A node runs twice, once on a copy of its data directory.
    DuplicateNode,
    /// It is out of service until an operator releases it.
    Quarantined,
    /// It has been handling one message for too long.
    Hung,
    /// Too few of its replicas can be reached.
    NoMajority,
    /// It crashed or was stopped, and will start again.
    Restarting,
    /// It has ended.
    Stopped,
    Stopping,
    /// The node was removed from its cluster.
    Removed,
    /// The disk has no room for writes.
    DiskFull,
    /// It has had no leader for longer than an election takes.
    NoLeader,
    /// Its replicas elect a leader.
    Electing,
    /// The disk is slow to store what was written.
    SlowFlush,
    /// The other replicas are slow to store what was written.
    SlowReplica,
    /// A plugin of its topic does not answer.
    PluginUnavailable,
    /// The service on it, such as a queue, keeps failing to read or store its state.
    ServiceFailing,
    /// It rejects requests until some of those in progress are answered.
    Overloaded,
    /// A thread from before its restart still uses the disk.
    Fenced,
    /// It reads its files after a start.
    Recovering,
    /// It has not started yet.
    Starting,
    /// It waits to join a cluster.
    Joining,
    /// The node has not read all of its cluster's catalogue yet.
    CatalogueBehind,
    /// The node has no usable access policy, so it rejects requests.
    PolicyUnknown,
    /// A port has reached its connection limit.
    ConnectionsFull,
    /// The node hands over its replicas, to leave its cluster.
    Leaving,
    /// A new replica is catching up.
    CatchingUp,
    /// One of its replicas cannot be reached; the others go on.
    ReplicaMissing,
    /// A consumer does not read the records that it requested.
    ConsumerStuck,
    /// A client sends invalid requests.
    BadClient,
    /// It handles a message.
    Handling,
    /// It waits for a flush that is under way.
    Flushing,
    /// It waits a moment for requests of other producers, to flush them together.
    Gathering,
    /// It removes old segments, prepares blocks or writes a checkpoint.
    Housekeeping,
    /// It has nothing to do, and accepts requests.
    Idle,
    /// This node has no replica of it; another node leads it.
    Elsewhere,
    /// It serves requests.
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

    /// The code by which programs identify it.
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

    /// Whether all is well, so that nobody needs to act.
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
