//! Alerts that need no learned baseline. Each is active while its condition holds.

use super::{AlertSubject, RESOLVED_MAX, kinds};
use duramen_model::Timestamp;
use std::collections::{BTreeMap, VecDeque};

/// The name of the alert for a consumer group member that is making no progress.
pub const STUCK_GROUP: &str = kinds::STUCK_GROUP.name;
/// The name of the alert for a queue with new dead letters.
pub const DEAD_LETTERS: &str = kinds::DEAD_LETTERS.name;
/// The name of the alert for a damaged replica on this node.
pub const DAMAGE: &str = kinds::DAMAGE.name;
/// The maximum number of active alerts of one kind.
const ACTIVE_MAX: usize = 100;

/// A current problem, which keeps an alert active for as long as it lasts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    /// The kind of alert to raise, as the name of one of [`kinds::ALL`].
    pub kind: &'static str,
    /// The name of the thing that has the problem. There is one alert for each kind and subject.
    pub subject: String,
    /// A description of the problem. It may contain names that clients chose.
    pub sentence: String,
    /// The recommended action.
    pub advice: String,
    /// The nodes, topics, groups or queues that the alert is about, for use as metric labels. An empty list means that
    /// the alert is about the local node.
    pub culprits: Vec<AlertSubject>,
}

/// An alert that is active while its condition holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceAlert {
    /// The condition as it was last observed.
    pub condition: Condition,
    /// The time at which the alert was raised.
    pub since: Timestamp,
    /// The time at which the alert was resolved, or `None` while it is active.
    pub ended: Option<Timestamp>,
}

/// The condition-based alerts of a node.
#[derive(Debug, Clone, Default)]
pub struct ServiceAlerts {
    active: BTreeMap<(&'static str, String), ServiceAlert>,
    /// The resolved alerts, newest first.
    resolved: VecDeque<ServiceAlert>,
}

impl ServiceAlerts {
    /// Updates the alerts from all conditions that currently hold. Returns the alerts that were raised or resolved as a
    /// result.
    pub fn update(&mut self, conditions: Vec<Condition>, now: Timestamp) -> Vec<ServiceAlert> {
        let mut before = std::mem::take(&mut self.active);
        let mut changed = Vec::new();
        for condition in conditions {
            if self.count(condition.kind) == ACTIVE_MAX {
                continue;
            }
            let key = (condition.kind, condition.subject.clone());
            let since = before.remove(&key).map(|known| known.since);
            let alert = ServiceAlert { condition, since: since.unwrap_or(now), ended: None };
            changed.extend(since.is_none().then(|| alert.clone()));
            self.active.insert(key, alert);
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
    pub fn list(&self) -> Vec<ServiceAlert> {
        self.active.values().chain(&self.resolved).cloned().collect()
    }

    /// The conditions of the active alerts.
    pub(super) fn conditions(&self) -> impl Iterator<Item = &Condition> {
        self.active.values().map(|alert| &alert.condition)
    }

    pub(super) fn count(&self, kind: &str) -> usize {
        self.active.keys().filter(|(known, _)| *known == kind).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alert_is_raised_once_and_ends_with_its_condition() {
        let condition = |subject: usize| Condition {
            kind: STUCK_GROUP,
            subject: subject.to_string(),
            sentence: String::new(),
            advice: String::new(),
            culprits: Vec::new(),
        };
        let mut alerts = ServiceAlerts::default();
        let mut round = |count, now| {
            let changed = alerts.update((0..count).map(condition).collect(), Timestamp(now));
            changed.iter().map(|one| (one.since.0, one.ended.map(|at| at.0))).collect::<Vec<_>>()
        };
        assert_eq!(round(1, 1), [(1, None)]);
        assert_eq!(round(1, 2), []);
        assert_eq!(round(0, 3), [(1, Some(3))]);
        assert_eq!(round(500, 4).len(), ACTIVE_MAX);
    }
}
