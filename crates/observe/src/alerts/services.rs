//! Alerts for which nothing is learned: each lasts while its condition holds.

use super::{Culprit, ENDED_MAX, kinds};
use duramen_model::Timestamp;
use std::collections::{BTreeMap, VecDeque};

/// A member of a consumer group does not advance.
pub const STUCK_GROUP: &str = kinds::STUCK_GROUP.name;
/// A queue has new dead letters.
pub const DEAD_LETTERS: &str = kinds::DEAD_LETTERS.name;
/// A replica on this node is damaged.
pub const DAMAGE: &str = kinds::DAMAGE.name;
/// Active alerts of one kind.
const ACTIVE_MAX: usize = 100;

/// Something that is wrong now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    /// The name of one of [`kinds::ALL`].
    pub kind: &'static str,
    /// What it is about. There is one alert for each kind and subject.
    pub subject: String,
    /// What was seen. It contains names that clients chose.
    pub sentence: String,
    /// What to do.
    pub advice: String,
    /// What metrics name as its cause. If it is empty, they name this node.
    pub culprits: Vec<Culprit>,
}

/// A condition, for as long as it holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceAlert {
    /// As it was last seen.
    pub condition: Condition,
    /// When the alert was raised.
    pub since: Timestamp,
    /// When it ended.
    pub ended: Option<Timestamp>,
}

/// The conditions of a node.
#[derive(Debug, Clone, Default)]
pub struct ServiceAlerts {
    active: BTreeMap<(&'static str, String), ServiceAlert>,
    /// The newest first.
    ended: VecDeque<ServiceAlert>,
}

impl ServiceAlerts {
    /// Takes all conditions of a round. Returns the alerts that this has raised or ended.
    pub fn update(&mut self, conditions: Vec<Condition>, now: Timestamp) -> Vec<ServiceAlert> {
        let (mut before, mut changed) = (std::mem::take(&mut self.active), Vec::new());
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
            self.ended.push_front(alert);
        }
        self.ended.truncate(ENDED_MAX);
        changed
    }

    /// The active alerts, then the ended ones.
    pub fn list(&self) -> Vec<ServiceAlert> {
        self.active.values().chain(&self.ended).cloned().collect()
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
