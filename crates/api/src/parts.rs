//! Reports on the parts of a node, which make up its supervision tree:
//! supervisors, actors, and the workers of an actor. A report joins a part's status
//! in the tree with the counters of its recorder. Workers have only a recorder.

use duramen_model::Timestamp;
use std::collections::HashMap;
use std::time::Duration;

/// The state of a whole node at one moment.
#[derive(Debug, Clone, PartialEq)]
pub struct TreeReport {
    /// When the report was made.
    pub time: Timestamp,
    /// Parents before their children, children in the order of their start.
    pub places: Vec<PartReport>,
    /// Taps open now.
    pub taps: usize,
    /// Messages that were dropped because the queue of a tap was full, since the node started.
    pub tap_dropped: u64,
    /// Log lines dropped, since the node started.
    pub log_dropped: u64,
}

/// What kind of part a report is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartKind {
    /// Has children.
    Supervisor,
    /// Does the work.
    Actor,
    /// A thread of an actor; it starts and ends with the actor.
    Worker,
}

impl PartKind {
    /// The name in answers.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Supervisor => "supervisor",
            Self::Actor => "actor",
            Self::Worker => "worker",
        }
    }
}

/// A message that is being handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CurrentMessage {
    /// Its name.
    pub message: &'static str,
    /// Its number.
    pub id: u64,
    /// How long its handler has been running.
    pub since: Duration,
}

/// The state of one part at one moment.
#[derive(Debug, Clone, PartialEq)]
pub struct PartReport {
    /// Its path in the supervision tree.
    pub path: String,
    /// Its kind.
    pub kind: PartKind,
    /// Its state, in one word.
    pub state: &'static str,
    /// Why it is quarantined, and since when.
    pub quarantine: Option<(String, Timestamp)>,
    /// If it is restarting: the shortest time until it starts again.
    pub again_in: Option<Duration>,
    /// The number of its current run.
    pub generation: u64,
    /// How often it was restarted.
    pub restarts: u64,
    /// How long the current run has lasted.
    pub uptime: Option<Duration>,
    /// Messages waiting in its mailbox.
    pub mailbox: u64,
    /// Admitted requests that are not yet answered.
    pub in_flight: u64,
    /// Messages refused since the node started.
    pub refused: u64,
    /// Messages handled since the node started.
    pub handled: u64,
    /// Messages handled in the last full second.
    pub per_second: u64,
    /// The slowest message of the last minute or two.
    pub slowest: Option<(&'static str, Duration)>,
    /// The message that is being handled.
    pub handling: Option<CurrentMessage>,
    /// How its last run ended.
    pub last_exit: Option<String>,
    /// What it looks after, for people.
    pub content: Option<String>,
}

/// The shard threads of a node at one moment.
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
pub struct ShardsReport {
    /// Each shard, by number.
    pub each: Vec<ShardReport>,
    /// The number of the shard that each actor runs on, by path.
    pub actors: HashMap<String, u32>,
}

/// The load of one shard.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
#[non_exhaustive]
pub struct ShardReport {
    /// The CPU time of its present thread; `None` if it has none, or the system does not tell.
    pub busy: Option<Duration>,
    /// Its gRPC and Kafka connections.
    pub connections: usize,
    /// Its replicas of partitions.
    pub partitions: usize,
    /// How long it has not answered, if a new connection has found it so.
    pub silent_for: Option<Duration>,
}
