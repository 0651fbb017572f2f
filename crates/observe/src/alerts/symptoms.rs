//! Turns the problems that `cluster health` and `explain node` report into alert conditions. A problem must persist for
//! a while first, so that a brief election or restart raises no alert.

use super::kinds::Kind;
use super::{AlertSubject, Condition};
use duramen_model::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time that a symptom must be absent before its alert is resolved.
const RESOLVE_AFTER: Duration = Duration::from_secs(15);
/// The subject of an alert that covers all partitions with one kind of symptom.
const PARTITIONS: &str = "partitions";

/// The partition, node or other object that a symptom is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// A partition, such as `orders/0` or `controller`. All partitions with the same kind of symptom share one alert,
    /// because one cause usually affects many of them.
    Partition(String),
    /// A member of the cluster.
    Node(NodeId),
    /// Any other subject, which gets its own alert.
    Other(String),
}

impl Part {
    fn culprit(&self) -> Option<AlertSubject> {
        match self {
            Self::Partition(name) => AlertSubject::topic_of(name),
            Self::Node(node) => Some(AlertSubject::Node(*node)),
            Self::Other(_) => None,
        }
    }
}

/// A problem that was observed in one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Symptom {
    pub kind: &'static Kind,
    pub part: Part,
    /// A description of the problem, which names its subject.
    pub sentence: String,
    /// The recommended action.
    pub advice: String,
}

#[derive(Debug)]
struct TrackedSymptom {
    symptom: Symptom,
    first: Duration,
    last: Duration,
}

impl TrackedSymptom {
    fn has_lasted(&self) -> bool {
        self.last.saturating_sub(self.first) >= self.symptom.kind.after
    }
}

/// The current symptoms of a node, each with the time at which it was first seen.
#[derive(Debug, Default)]
pub struct AlertSymptomTracker(BTreeMap<(&'static str, Part), TrackedSymptom>);

impl AlertSymptomTracker {
    /// Records all symptoms of one check. If two have the same kind and subject, the text of the later one is kept.
    pub fn observe(&mut self, symptoms: Vec<Symptom>, now: Duration) {
        for symptom in symptoms {
            let key = (symptom.kind.name, symptom.part.clone());
            let first = self.0.get(&key).map_or(now, |seen| seen.first);
            self.0.insert(key, TrackedSymptom { symptom, first, last: now });
        }
        self.0.retain(|_, seen| {
            seen.last == now || seen.has_lasted() && now.saturating_sub(seen.last) < RESOLVE_AFTER
        });
    }

    /// Returns alert conditions for the symptoms that have persisted for the delay that their alert kind requires.
    pub fn conditions(&self) -> Vec<Condition> {
        let lasting = self.0.values().filter(|seen| seen.has_lasted()).map(|seen| &seen.symptom);
        let lasting: Vec<&Symptom> = lasting.collect();
        let share = |a: &&Symptom, b: &&Symptom| {
            a.kind == b.kind
                && matches!((&a.part, &b.part), (Part::Partition(_), Part::Partition(_)))
        };
        let condition = |same: &[&Symptom]| {
            let Symptom { kind, part, mut sentence, advice } = same[0].clone();
            if same.len() > 1 {
                sentence += &format!("; {} partitions are affected", same.len());
            }
            let subject = match part {
                Part::Partition(_) => PARTITIONS.into(),
                Part::Node(node) => format!("node {node}"),
                Part::Other(subject) => subject,
            };
            let mut culprits: Vec<_> = same.iter().filter_map(|one| one.part.culprit()).collect();
            culprits.dedup();
            Condition { kind: kind.name, subject, sentence, advice, culprits }
        };
        lasting.chunk_by(share).map(condition).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alerts::kinds::NO_LEADER;

    fn leaderless(partition: &u32) -> Symptom {
        let name = format!("orders/{partition}");
        let sentence = name.clone();
        let advice = String::new();
        Symptom { kind: &NO_LEADER, part: Part::Partition(name), sentence, advice }
    }

    /// Simulates health checks ten seconds apart, and returns the alert text after each. Each element of `checks` lists
    /// the partitions that have no leader in one check.
    fn play(checks: &[&[u32]]) -> Vec<String> {
        let mut symptoms = AlertSymptomTracker::default();
        let look = |(number, partitions): (u64, &&[u32])| {
            let found = partitions.iter().map(leaderless).collect();
            symptoms.observe(found, Duration::from_secs(10 * number));
            symptoms.conditions().into_iter().map(|one| one.sentence).collect::<String>()
        };
        (0..).zip(checks).map(look).collect()
    }

    #[test]
    fn a_symptom_must_be_there_at_every_look_and_in_the_same_part() {
        assert_eq!(play(&[&[0], &[], &[0], &[0], &[1], &[2], &[0]]).concat(), "");
    }

    #[test]
    fn an_alert_outlives_one_look_without_its_symptom() {
        let raised = play(&[&[0], &[0], &[0], &[], &[0], &[], &[]]);
        assert_eq!(raised, ["", "", "orders/0", "orders/0", "orders/0", "orders/0", ""]);
    }

    #[test]
    fn partitions_share_one_alert() {
        let raised = play(&[&[0, 1], &[0, 1, 2], &[0, 1, 1, 2]]);
        assert_eq!(raised[2], "orders/0; 2 partitions are affected");
    }
}
