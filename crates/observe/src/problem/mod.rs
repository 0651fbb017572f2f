//! What can be wrong with a node or its cluster. Code that detects something reports a [`Problem`]. Alerts, the cluster's
//! health and the readiness probe are views of problems, and `duramen explain` gives the same [`Reason`]s.

mod reason;

pub use reason::Reason;

use crate::alerts::kinds::{Kind, SLOW_REQUESTS, STALLED};
use duramen_model::NodeId;
use std::fmt;
use std::time::Duration;

/// The minimum wait at which a request counts as stalled. Clients with default timeouts give up soon after.
pub const STALL_MIN: Duration = Duration::from_secs(10);

/// Something that is wrong now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub reason: Reason,
    pub subject: ProblemSubject,
    /// The time for which the problem has lasted, if known.
    pub since: Option<Duration>,
    /// A description for people, which no code interprets. It may contain names that clients chose.
    pub sentence: String,
    /// The recommended action.
    pub advice: String,
}

/// The thing that has a problem.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemSubject {
    Cluster,
    ThisNode,
    /// A member of the cluster.
    Node(NodeId),
    /// A Raft group, such as `orders/0` or `controller`.
    Partition(String),
    /// All the Raft groups that raise one kind of alert. They share it, because one cause usually affects many.
    Partitions(Vec<String>),
    /// An actor or supervisor, by its path.
    Component(String),
    /// A consumer group or a share group.
    Group(String),
    /// A queue, as `NAMESPACE/QUEUE`.
    Queue(String),
}

impl Problem {
    /// Creates a problem without advice.
    pub fn new(reason: Reason, subject: ProblemSubject, sentence: impl Into<String>) -> Self {
        Self { reason, subject, since: None, sentence: sentence.into(), advice: String::new() }
    }

    #[must_use]
    pub fn advice(self, advice: impl Into<String>) -> Self {
        Self { advice: advice.into(), ..self }
    }

    /// Returns the kind of alert that the problem raises, if any.
    pub fn alert(&self) -> Option<&'static Kind> {
        let is_stalled = |kind: &Kind| *kind == SLOW_REQUESTS && self.since >= Some(STALL_MIN);
        self.reason.alert().map(|kind| if is_stalled(kind) { &STALLED } else { kind })
    }
}

/// Formats the subject as alerts name it.
impl fmt::Display for ProblemSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("cluster"),
            Self::ThisNode => f.write_str("node"),
            Self::Node(node) => write!(f, "node {node}"),
            Self::Partition(name) | Self::Component(name) => f.write_str(name),
            Self::Partitions(_) => f.write_str("partitions"),
            Self::Group(name) => write!(f, "group/{name}"),
            Self::Queue(name) => write!(f, "queue/{name}"),
        }
    }
}
