//! The inside of a node for front ends: its supervision tree, taps, explanations, and what an operator may do.

pub use super::parts::{
    CurrentMessage, PartKind, PartReport, ShardReport, ShardsReport, TreeReport,
};
pub use super::reason::Reason;

use super::plugins::PluginsApi;
use duramen_model::Disposition;
use duramen_observe::alerts::{Alert, ServiceAlert};
use duramen_observe::{Pattern, Tap, TapFilter, TooManyTaps};
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

// Names in earlier releases.
#[doc(hidden)]
pub use CurrentMessage as InHand;
#[doc(hidden)]
pub use PartKind as PlaceKind;
#[doc(hidden)]
pub use PartReport as PlaceReport;

/// Everything a front end may see of the inside of a node, and do to it. Callable from any thread.
pub trait ObserveApi: fmt::Debug + Send + Sync + 'static {
    /// The parts of the node that match a pattern, or all; parents before their children.
    ///
    /// # Errors
    /// When nothing matches the pattern.
    fn tree(&self, pattern: Option<&Pattern>) -> Result<TreeReport, ObserveError>;

    /// The shard threads, and which actors run on them.
    fn shards(&self) -> ShardsReport {
        ShardsReport::default()
    }

    /// Opens a tap.
    ///
    /// # Errors
    /// When nothing matches its pattern, or the limit of taps is reached.
    fn tap(&self, filter: TapFilter) -> Result<OpenTap, ObserveError>;

    /// Explains why something waits.
    ///
    /// # Errors
    /// When the subject does not exist.
    fn explain(&self, subject: Subject) -> Result<Explanation, ObserveError>;

    /// The active alerts, then those that have ended, the newest first.
    fn alerts(&self) -> Vec<Alert>;

    /// The same for alerts about consumer groups and queues.
    fn service_alerts(&self) -> Vec<ServiceAlert> {
        Vec::new()
    }

    /// The node's disk use and throughput.
    fn usage(&self) -> Usage {
        Usage::default()
    }

    /// The node's plugins.
    fn plugins(&self) -> &dyn PluginsApi;

    /// Acts on a part of the node, given by its path or an unambiguous end
    /// of it. `reason` is logged, and shown while the part is quarantined.
    fn act(&self, action: Action, place: String, reason: String) -> Acting;

    /// The log levels in force.
    ///
    /// # Errors
    /// When the node does not control its logger.
    fn log_levels(&self) -> Result<LogLevels, ObserveError>;

    /// Changes the log levels.
    ///
    /// # Errors
    /// When the specification is invalid, or the node does not control its logger.
    fn set_log_levels(&self, spec: &str) -> Result<LogLevels, ObserveError>;
}

/// The disk use and the throughput of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// `None` before the first measurement, and for a file system without a limit.
    pub disk: Option<DiskUsage>,
    /// A growing count of the records that were appended to users' partitions while this node led them.
    pub appended_records: u64,
    /// Their size as they are stored.
    pub appended_bytes: u64,
}

/// The file system of a node's data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskUsage {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// What an operator may do to a part of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Stop it and start it again, with those that depend on it.
    Restart,
    /// Take its fault domain out of service.
    Quarantine,
    /// Bring its fault domain back into service.
    Release,
}

impl Action {
    /// The name on the command line and in logs.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Restart => "restart",
            Self::Quarantine => "quarantine",
            Self::Release => "release",
        }
    }
}

/// A pending action.
pub type Acting = Pin<Box<dyn Future<Output = Result<Acted, ObserveError>> + Send>>;

/// What an action did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acted {
    /// The full path of the part.
    pub path: String,
    /// The part, and others of its fault domain that are not running, each with its current state.
    pub affected: Vec<(String, &'static str)>,
    /// What happens next.
    pub next: String,
}

/// A tap that was opened.
#[derive(Debug)]
pub struct OpenTap {
    /// Where the messages come out.
    pub tap: Tap,
    /// Doubts about the request, for example unknown names of messages.
    pub warnings: Vec<String>,
}

/// The log levels of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLevels {
    /// The specification in force.
    pub spec: String,
    /// The specification before the change; the same if nothing was changed.
    pub before: String,
    /// Lines dropped since the node started.
    pub dropped: u64,
}

/// Controls which log lines are written.
pub trait LogLevelControl: Send + Sync + 'static {
    /// The specification in force.
    fn spec(&self) -> String;
    /// Puts another specification in force.
    ///
    /// # Errors
    /// Why the specification is invalid.
    fn set_spec(&self, spec: &str) -> Result<(), String>;
    /// Lines dropped since the node started.
    fn dropped(&self) -> u64;
}

/// Explains why parts of a node wait.
pub trait Explainer: Send + Sync + 'static {
    /// The explanation; `None` if the subject does not exist. An actor is given by its full path.
    fn explain(&self, subject: &Subject) -> Option<Explanation>;

    /// The shard threads, and which actors run on them.
    fn shards(&self) -> ShardsReport {
        ShardsReport::default()
    }

    /// The node's disk use and throughput.
    fn usage(&self) -> Usage {
        Usage::default()
    }

    /// What the part at this path looks after, for people, if that is worth knowing.
    fn content(&self, _path: &str) -> Option<String> {
        None
    }
}

/// Why a request about the inside of a node failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ObserveError {
    /// Nothing in the tree has this path.
    #[error("there is no {path} in the tree{}", mean(nearest))]
    UnknownPlace {
        /// The requested path.
        path: String,
        /// A similar path that exists.
        nearest: Option<String>,
    },
    /// Several paths end in this one.
    #[error("{path} is any of {}: give more of the path", candidates.join(", "))]
    AmbiguousPlace {
        /// The requested path.
        path: String,
        /// Those paths.
        candidates: Vec<String>,
    },
    /// The request is invalid.
    #[error("{message}")]
    Invalid {
        /// What is wrong with it.
        message: String,
    },
    /// The action is not possible at present.
    #[error("{message}")]
    NotNow {
        /// Why not.
        message: String,
    },
    /// The limit of taps is reached.
    #[error(transparent)]
    TooManyTaps(#[from] TooManyTaps),
    /// The node runs inside a program that has a logger of its own.
    #[error("this node's log levels are the affair of the program that it runs in")]
    ForeignLogger,
    /// The node has stopped.
    #[error("the node has stopped")]
    Ended,
}

fn mean(nearest: &Option<String>) -> String {
    nearest.as_ref().map(|nearest| format!("; did you mean {nearest}?")).unwrap_or_default()
}

impl ObserveError {
    /// Who must act: always the caller.
    pub fn disposition(&self) -> Disposition {
        Disposition::TellCaller
    }
}

/// What to explain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// The node as a whole.
    Node,
    /// A partition, as `log/0`.
    Partition(String),
    /// An actor, a supervisor or a worker, by its path.
    Actor(String),
}

/// The explanation of a subject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// The path of what is explained.
    pub subject: String,
    /// The reason, from the closed list.
    pub reason: Reason,
    /// What it waits for, in one sentence.
    pub sentence: String,
    /// For how long this has been so.
    pub since: Option<Duration>,
    /// What will happen next.
    pub next: String,
    /// A command or other advice; empty if there is nothing to do.
    pub advice: String,
    /// Further findings, the worst first.
    pub also: Vec<Explanation>,
}
