//! Alerts that need no learned baseline. Each is active while its problem lasts.

use super::RESOLVED_MAX;
use super::kinds::Kind;
use crate::problem::Problem;
use duramen_model::Timestamp;
use std::collections::{BTreeMap, VecDeque};

/// The maximum number of active alerts of one kind.
const ACTIVE_MAX: usize = 100;

/// An alert that is active while its problem lasts. There is one for each kind and subject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceAlert {
    pub kind: &'static Kind,
    /// The problem as it was last observed.
    pub problem: Problem,
    /// The time at which the alert was raised.
    pub since: Timestamp,
    /// The time at which the alert was resolved, or `None` while it is active.
    pub ended: Option<Timestamp>,
}

/// A node's alerts for problems.
#[derive(Debug, Clone, Default)]
pub struct ServiceAlerts {
    active: BTreeMap<(&'static str, String), ServiceAlert>,
    /// The resolved alerts, newest first.
    resolved: VecDeque<ServiceAlert>,
}

impl ServiceAlerts {
    /// Updates the alerts from all current problems. Returns the alerts that were raised or resolved as a result.
    pub fn update(&mut self, problems: Vec<Problem>, now: Timestamp) -> Vec<ServiceAlert> {
        let mut before = std::mem::take(&mut self.active);
        let mut changed = Vec::new();
        for problem in problems {
            let Some(kind) = problem.alert().filter(|kind| self.count(kind.name) < ACTIVE_MAX)
            else {
                continue;
            };
            let key = (kind.name, problem.subject.to_string());
            let since = before.remove(&key).map(|known| known.since);
            let alert = ServiceAlert { kind, problem, since: since.unwrap_or(now), ended: None };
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

    pub(super) fn active(&self) -> impl Iterator<Item = &ServiceAlert> {
        self.active.values()
    }

    pub(super) fn count(&self, kind: &str) -> usize {
        self.active.keys().filter(|(known, _)| *known == kind).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::{ProblemSubject, Reason};

    #[test]
    fn an_alert_is_raised_once_and_ends_with_its_problem() {
        let problem = |group: usize| {
            Problem::new(Reason::StuckGroup, ProblemSubject::Group(group.to_string()), "")
        };
        let mut alerts = ServiceAlerts::default();
        let mut round = |count, now| {
            let changed = alerts.update((0..count).map(problem).collect(), Timestamp(now));
            changed.iter().map(|one| (one.since.0, one.ended.map(|at| at.0))).collect::<Vec<_>>()
        };
        assert_eq!(round(1, 1), [(1, None)]);
        assert_eq!(round(1, 2), []);
        assert_eq!(round(0, 3), [(1, Some(3))]);
        assert_eq!(round(500, 4).len(), ACTIVE_MAX);
    }
}
