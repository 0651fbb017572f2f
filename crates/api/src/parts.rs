//! Reports on the components of a node's supervision tree: supervisors, actors, and the workers of an actor. A report
//! combines a component's status in the tree with the message counters of its flight recorder. Workers are not in the
//! tree, so they have only the counters.

use duramen_model::Timestamp;
use std::collections::HashMap;
use std::time::Duration;

/// The state of a whole node at one moment.
#[derive(Debug, Clone, PartialEq)]
pub struct TreeReport {
    /// The time at which the report was made.
    pub time: Timestamp,
    /// The components. Parents come before their children, and children are in start order.
    pub places: Vec<PartReport>,
    /// The number of open taps, which are live subscriptions to actors' messages, as made by `duramen tap`.
    pub taps: usize,
    /// Messages that were dropped because the queue of a tap was full, since the node started.
    pub tap_dropped: u64,
    /// Log lines dropped, since the node started.
    pub log_dropped: u64,
}

/// The kind of a component.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartKind {
    /// A component that supervises children.
    Supervisor,
    /// A component that handles messages.
    Actor,
    /// A thread of an actor, which starts and stops with the actor.
    Worker,
}

impl PartKind {
    /// Returns the name used in API responses.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Supervisor => "supervisor",
            Self::Actor => "actor",
            Self::Worker => "worker",
        }
    }
}

/// The message that an actor is currently handling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CurrentMessage {
    /// The message's name.
    pub message: &'static str,
    /// The message's id.
    pub id: u64,
    /// The time for which the handler has been running.
    pub since: Duration,
}

/// The status and message counters of one supervisor, actor or worker at one moment.
#[derive(Debug, Clone, PartialEq)]
pub struct PartReport {
    /// The component's path in the supervision tree.
    pub path: String,
    /// The kind of component.
    pub kind: PartKind,
    /// The component's state, in one word.
    pub state: &'static str,
    /// The reason for the component's quarantine, and the time at which it began.
    pub quarantine: Option<(String, Timestamp)>,
    /// The minimum time until the component starts again, if it is restarting.
    pub again_in: Option<Duration>,
    /// The number of the component's current incarnation, which increases with each start.
    pub generation: u64,
    /// The number of restarts.
    pub restarts: u64,
    /// The uptime of the current incarnation.
    pub uptime: Option<Duration>,
    /// The number of messages waiting in the mailbox.
    pub mailbox: u64,
    /// The number of admitted requests that have no response yet.
    pub in_flight: u64,
    /// Messages refused since the node started.
    pub refused: u64,
    /// Messages handled since the node started.
    pub handled: u64,
    /// Messages handled in the last full second.
    pub per_second: u64,
    /// The name and handling time of the slowest message in the last one to two minutes.
    pub slowest: Option<(&'static str, Duration)>,
    /// The message that is being handled.
    pub handling: Option<CurrentMessage>,
    /// A description of how the previous incarnation exited.
    pub last_exit: Option<String>,
    /// A human-readable description of the resources that the component manages.
    pub content: Option<String>,
}

/// The shard threads of a node at one moment.
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
pub struct ShardsReport {
    /// The report on each shard thread, indexed by shard number.
    pub each: Vec<ShardReport>,
    /// Maps each actor's path to the number of the shard thread that runs the actor.
    pub actors: HashMap<String, u32>,
}

/// The load on one shard thread.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
#[non_exhaustive]
pub struct ShardReport {
    /// The CPU time of the shard's current thread. `None` if it has no thread, or if the operating system does not
    /// report the time.
    pub busy: Option<Duration>,
    /// The number of gRPC and Kafka connections on the shard.
    pub connections: usize,
    /// The number of partition replicas on the shard.
    pub partitions: usize,
    /// How long the shard thread has been unresponsive. It is set only once a new connection has revealed the problem.
    pub silent_for: Option<Duration>,
}
