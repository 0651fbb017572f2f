//! The view of a node's internals that front ends get: its supervision tree, taps, explanations and operator actions.

pub use super::parts::{
    CurrentMessage, PartKind, PartReport, ShardReport, ShardsReport, TreeReport,
};
pub use duramen_observe::problem::Reason;

use super::plugins::PluginsApi;
use duramen_model::Disposition;
use duramen_observe::alerts::{Alert, ServiceAlert};
use duramen_observe::{Pattern, Tap, TapFilter, TooManyTaps};
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

/// The interface through which front ends inspect and control a node's internals. Callable from any thread.
pub trait ObserveApi: fmt::Debug + Send + Sync + 'static {
    /// Reports on the components that match `pattern`, or on all components. Parents come before their children.
    ///
    /// # Errors
    /// Fails if no component matches the pattern.
    fn tree(&self, pattern: Option<&Pattern>) -> Result<TreeReport, ObserveError>;

    /// The shard threads, and which actors run on them.
    fn shards(&self) -> ShardsReport {
        ShardsReport::default()
    }

    /// Opens a tap, which streams a copy of the actor messages that match `filter`.
    ///
    /// # Errors
    /// Fails if no component matches the filter's pattern, or if too many taps are open.
    fn tap(&self, filter: TapFilter) -> Result<OpenTap, ObserveError>;

    /// Explains what a node, partition or actor is waiting for.
    ///
    /// # Errors
    /// Fails if the subject does not exist.
    fn explain(&self, subject: Subject) -> Result<Explanation, ObserveError>;

    /// Returns the active alerts, followed by the resolved alerts, newest first.
    fn alerts(&self) -> Vec<Alert>;

    /// Like `alerts`, but returns the alerts about consumer groups and queues.
    fn service_alerts(&self) -> Vec<ServiceAlert> {
        Vec::new()
    }

    /// The node's disk use and throughput.
    fn usage(&self) -> Usage {
        Usage::default()
    }

    /// The node's plugins.
    fn plugins(&self) -> &dyn PluginsApi;

    /// Applies an action to a component, identified by its path or by an unambiguous suffix of the path. `reason` is
    /// logged, and is shown while the component is quarantined.
    fn act(&self, action: Action, place: String, reason: String) -> Acting;

    /// Returns the current log levels.
    ///
    /// # Errors
    /// Fails if the node is embedded in an application that supplies its own logger.
    fn log_levels(&self) -> Result<LogLevels, ObserveError>;

    /// Changes the log levels.
    ///
    /// # Errors
    /// Fails if the specification is invalid, or if the embedding application supplies its own logger.
    fn set_log_levels(&self, spec: &str) -> Result<LogLevels, ObserveError>;
}

/// The disk use and the throughput of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// The disk's size and free space. `None` before the first measurement, or if the file system has no size limit.
    pub disk: Option<DiskUsage>,
    /// The cumulative number of records appended to user partitions while this node led them.
    pub appended_records: u64,
    /// The stored size of the records that `appended_records` counts, in bytes.
    pub appended_bytes: u64,
}

/// The space usage of the file system that holds a node's data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskUsage {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// An action that an operator can apply to a component.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Restarts the component and the components that depend on it.
    Restart,
    /// Takes the component out of service, along with the actors that restart together with it (its fault domain).
    Quarantine,
    /// Lifts the quarantine of the component and of the actors that restart together with it.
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

/// A future for the result of an operator's action on a component.
pub type Acting = Pin<Box<dyn Future<Output = Result<Acted, ObserveError>> + Send>>;

/// The result of an operator's action on a component, such as a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acted {
    /// The full path of the component.
    pub path: String,
    /// The affected components, each with its current state. The list has the target of the action, and every component
    /// in the same fault domain that is not running.
    pub affected: Vec<(String, &'static str)>,
    /// A description of what happens next.
    pub next: String,
}

/// A newly opened tap on actor messages, with warnings about its filter.
#[derive(Debug)]
pub struct OpenTap {
    /// The tap that delivers the messages.
    pub tap: Tap,
    /// Warnings about the tap's filter, for example that it names an unknown message type.
    pub warnings: Vec<String>,
}

/// The log levels of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLevels {
    /// The current log level specification.
    pub spec: String,
    /// The log level specification before this request. It equals `spec` if the request changed nothing.
    pub before: String,
    /// The number of log lines dropped since the node started.
    pub dropped: u64,
}

/// Controls which log lines are written.
pub trait LogLevelControl: Send + Sync + 'static {
    /// Returns the current log level specification.
    fn spec(&self) -> String;
    /// Replaces the current specification.
    ///
    /// # Errors
    /// Returns a message that says why the specification is invalid.
    fn set_spec(&self, spec: &str) -> Result<(), String>;
    /// Returns the number of log lines dropped since the node started.
    fn dropped(&self) -> u64;
}

/// Explains why a node's components are waiting.
pub trait WaitReasonExplainer: Send + Sync + 'static {
    /// Returns the explanation for a subject, or `None` if the subject does not exist. An actor is given by its full
    /// path.
    fn explain(&self, subject: &Subject) -> Option<Explanation>;

    /// The shard threads, and which actors run on them.
    fn shards(&self) -> ShardsReport {
        ShardsReport::default()
    }

    /// The node's disk use and throughput.
    fn usage(&self) -> Usage {
        Usage::default()
    }

    /// Returns a human-readable description of the resources that the component at this path manages, if there is
    /// anything to report.
    fn describe_resources(&self, _path: &str) -> Option<String> {
        None
    }
}

/// The reason why a request to inspect or control a node failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ObserveError {
    /// No component of the supervision tree has this path.
    #[error("there is no {path} in the tree{}", did_you_mean(nearest))]
    UnknownPlace {
        /// The requested path.
        path: String,
        /// An existing path that resembles the requested one, to suggest to the user.
        nearest: Option<String>,
    },
    /// The requested path is ambiguous, because the paths of several components end with it.
    #[error("{path} matches {}: give more of the path", candidates.join(", "))]
    AmbiguousPlace {
        /// The requested path.
        path: String,
        /// The matching paths.
        candidates: Vec<String>,
    },
    /// The request is invalid.
    #[error("{message}")]
    Invalid {
        /// A description of what is wrong with the request.
        message: String,
    },
    /// The action is not possible at present.
    #[error("{message}")]
    NotNow {
        /// A description of why the action is not possible.
        message: String,
    },
    /// The maximum number of taps (live streams of actor messages) is already open.
    #[error(transparent)]
    TooManyTaps(#[from] TooManyTaps),
    /// The log levels cannot be read or changed, because the application that embeds the node supplies the logger.
    #[error("this node's log levels are controlled by the application that embeds it")]
    ForeignLogger,
    /// The node has stopped.
    #[error("the node has stopped")]
    Ended,
}

fn did_you_mean(nearest: &Option<String>) -> String {
    nearest.as_ref().map(|nearest| format!("; did you mean {nearest}?")).unwrap_or_default()
}

impl ObserveError {
    /// Returns who must handle the error, which is always the caller.
    pub fn disposition(&self) -> Disposition {
        Disposition::TellCaller
    }
}

/// The part of a node that `duramen explain` is asked about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// The node as a whole.
    Node,
    /// A partition, written as `TOPIC/INDEX`, for example `log/0`.
    Partition(String),
    /// An actor, a supervisor or a worker, by its path.
    Actor(String),
}

/// Explains what a node, partition or actor is waiting for, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// The path of the node, partition or actor that is being explained.
    pub subject: String,
    /// The machine-readable reason.
    pub reason: Reason,
    /// One sentence that says what the subject is waiting for.
    pub sentence: String,
    /// The time for which the subject has been in this state.
    pub since: Option<Duration>,
    /// A description of what will happen next.
    pub next: String,
    /// A command or other advice; empty if there is nothing to do.
    pub advice: String,
    /// Further diagnoses, most serious first.
    pub also: Vec<Explanation>,
}

impl Explanation {
    /// Returns an explanation with empty texts, for the caller to fill in.
    pub fn blank(subject: &str, reason: Reason) -> Self {
        Self {
            subject: subject.to_owned(),
            reason,
            sentence: String::new(),
            since: None,
            next: String::new(),
            advice: String::new(),
            also: Vec::new(),
        }
    }
}
