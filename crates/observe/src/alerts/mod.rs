//! A node's alerts. Some are sustained deviations from a partition's learned baseline, and others are conditions that
//! are always a problem. The module is pure: the node passes in its measurements and the time. Start reading at
//! `Alerts`.
//!
//! ```text
//! ReplicaCounterSample ─▶ PartitionBaselines (a RollingBaseline for each quantity) ─▶ Finding ─▶ Alerts (one for each Cause)
//! Problem ─▶ LastingProblems ─▶ ServiceAlerts (one for each kind and subject)
//! ```

mod culprits;
pub mod kinds;
mod lasting;
mod partition;
mod planned_stops;
mod services;
mod signal;
mod space;
#[cfg(test)]
mod tests;
mod wording;

pub use lasting::LastingProblems;
pub use partition::{ReplicaCounterSample, ReplicaMetricBaselines};
pub use planned_stops::AnnouncedNodeShutdowns;
pub use services::{ServiceAlert, ServiceAlerts};
pub use signal::{Departure, Quantity, RollingBaseline};
pub use space::FreeDiskSpaceHistory;

use super::metrics::{Snapshot, catalogue};
use duramen_model::{NodeId, Timestamp, TopicName};
use std::collections::{BTreeMap, VecDeque};

/// The maximum number of resolved alerts that are kept.
const RESOLVED_MAX: usize = 100;

/// A topic and one of its partitions.
pub type PartitionName = (TopicName, u32);

/// The cause of an alert. One cause can affect many partitions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// This node's disk is slow.
    SlowDisk,
    /// The followers on the given node are lagging behind their leaders.
    LaggingFollower(NodeId),
    /// A partition receives far more records or bytes than usual.
    Flood(PartitionName),
    /// A partition has restarted.
    Restarts(PartitionName),
    /// A partition rejects or fails requests, and none of the other causes explains the errors.
    Errors(PartitionName),
}

impl Cause {
    /// Returns the name of the alert kind, as used in API responses and metrics.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::SlowDisk => kinds::SLOW_DISK.name,
            Self::LaggingFollower(_) => kinds::LAGGING_FOLLOWER.name,
            Self::Flood(_) => kinds::FLOOD.name,
            Self::Restarts(_) => kinds::RESTARTS.name,
            Self::Errors(_) => kinds::ERRORS.name,
        }
    }
}

/// A deviation of one partition's measurement from its learned baseline.
#[derive(Debug, Clone, PartialEq)]
pub struct Finding {
    /// The cause that the deviation indicates.
    pub cause: Cause,
    pub partition: PartitionName,
    /// The measured value and its baseline.
    pub departure: Departure,
}

/// An alert that groups all baseline deviations with the same cause. It stays active while any of them lasts.
#[derive(Debug, Clone, PartialEq)]
pub struct Alert {
    /// The deviation that is farthest beyond its threshold.
    pub worst: Finding,
    /// The number of affected partitions.
    pub partitions: usize,
    /// The time at which the alert was raised.
    pub since: Timestamp,
    /// The time at which the alert was resolved.
    pub ended: Option<Timestamp>,
    /// The human-readable name of the client or follower that causes the alert, if known.
    pub client: Option<String>,
    /// A description of what the node did automatically in response to the alert, or an empty string if nothing.
    pub reaction: String,
}

/// The alerts of a node.
#[derive(Debug, Clone, Default)]
pub struct Alerts {
    /// The active alerts, by cause.
    pub active: BTreeMap<Cause, Alert>,
    /// The resolved alerts, newest first.
    resolved: VecDeque<Alert>,
    /// The alerts for conditions that are always a problem, as opposed to deviations from a learned baseline.
    pub services: ServiceAlerts,
}

impl Alerts {
    /// Updates the alerts from all findings of one measurement round. Returns the alerts that were raised or resolved
    /// as a result.
    pub fn update(&mut self, mut findings: Vec<Finding>, now: Timestamp) -> Vec<Alert> {
        let excess = |finding: &Finding| finding.departure.value / finding.departure.threshold;
        findings.sort_by(|a, b| a.cause.cmp(&b.cause).then(excess(b).total_cmp(&excess(a))));
        let mut before = std::mem::take(&mut self.active);
        let mut changed = Vec::new();
        for same in findings.chunk_by(|a, b| a.cause == b.cause) {
            let worst = same[0].clone();
            let partitions = same.len();
            let alert = match before.remove(&worst.cause) {
                Some(known) => Alert { worst, partitions, ..known },
                None => {
                    let reaction = String::new();
                    let raised = Alert {
                        worst,
                        partitions,
                        since: now,
                        ended: None,
                        client: None,
                        reaction,
                    };
                    changed.push(raised.clone());
                    raised
                }
            };
            self.active.insert(alert.worst.cause.clone(), alert);
        }
        for mut alert in before.into_values() {
            alert.ended = Some(now);
            changed.push(alert.clone());
            self.resolved.push_front(alert);
        }
        self.resolved.truncate(RESOLVED_MAX);
        changed
    }

    /// Returns the active alerts, followed by the resolved ones.
    pub fn list(&self) -> Vec<Alert> {
        self.active.values().chain(&self.resolved).cloned().collect()
    }

    /// Adds the number of active alerts of each kind to a metrics snapshot.
    pub fn read(&self, snapshot: &mut Snapshot) {
        for kind in kinds::ALL {
            let learned = self.active.keys().filter(|cause| cause.kind() == kind.name).count();
            let count = (learned + self.services.count(kind.name)) as f64;
            if kind.is_in_alerts_metric() {
                snapshot.number(&catalogue::ALERTS, &[kind.name], count);
            }
            if kind.severity == kinds::Severity::Warning {
                snapshot.number(&catalogue::WARNINGS, &[kind.name], count);
            }
        }
    }
}
