//! Keeps the planned absence of a node from raising alerts, and raises one for a maintenance that was forgotten.

use duramen_metadata::cluster::Catalogue;
use duramen_metadata::cluster::view::{ClusterSnapshot, StopImpact};
use duramen_model::{GroupId, Timestamp};
use duramen_observe::alerts::kinds::{NO_LEADER, NO_MAJORITY, TOO_FEW_REPLICAS};
use duramen_observe::problem::{Problem, ProblemSubject, Reason};
use std::collections::BTreeMap;

/// The time after which a maintenance counts as forgotten.
const MAINTENANCE_HOURS_MAX: u64 = 4;

/// Removes the problems that maintenance explains, and adds one for each maintenance that has lasted too long.
pub(super) fn adjust_problems(
    problems: &mut Vec<Problem>,
    catalogue: &Catalogue,
    snapshot: &ClusterSnapshot,
    now: Timestamp,
) {
    let nodes = snapshot.overrides().maintenance();
    if nodes.is_empty() {
        return;
    }
    let impacts = planned_absences(catalogue, snapshot);
    let is_forced = nodes.values().any(|maintenance| maintenance.is_forced);
    let is_expected = |problem: &Problem| match &problem.subject {
        ProblemSubject::Node(node) => {
            problem.reason == Reason::NodeLost && nodes.contains_key(node)
        }
        ProblemSubject::Partition(name) => match impacts.get(name) {
            Some(StopImpact::KeepsMajority) => problem.alert() == Some(&TOO_FEW_REPLICAS),
            Some(StopImpact::TooFewVoters) => {
                is_forced
                    && [&TOO_FEW_REPLICAS, &NO_MAJORITY, &NO_LEADER]
                        .map(Some)
                        .contains(&problem.alert())
            }
            Some(StopImpact::LosesMajority) | None => false,
        },
        _ => false,
    };
    problems.retain(|problem| !is_expected(problem));
    let forgotten =
        nodes.iter().filter(|(_, it)| it.age(now).as_secs() >= MAINTENANCE_HOURS_MAX * 3_600);
    problems.extend(forgotten.map(|(node, _)| Problem {
        reason: Reason::LongMaintenance,
        since: None,
        subject: ProblemSubject::Node(*node),
        sentence: format!(
            "{} has been in maintenance for more than {MAINTENANCE_HOURS_MAX} hours",
            catalogue.node_name(*node)
        ),
        advice: format!("duramen node maintenance {} off", catalogue.node_argument(*node)),
    }));
}

/// Returns the Raft groups, by name, that lack only voters in maintenance.
fn planned_absences(
    catalogue: &Catalogue,
    snapshot: &ClusterSnapshot,
) -> BTreeMap<String, StopImpact> {
    let partitions = catalogue.partitions().filter_map(|(group, topic, _, placement)| {
        let impact = snapshot.impact_of_planned_absence(&placement.voters().collect::<Vec<_>>())?;
        let (_, number) = group.partition()?;
        Some((format!("{topic}/{number}"), impact))
    });
    let controller = snapshot.impact_of_planned_absence(&catalogue.controller.voters);
    partitions
        .chain(controller.map(|impact| (catalogue.name_of(GroupId::CONTROLLER), impact)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::cluster::view::{NodeSelfReportedHealth, NodeView, Reachability};
    use duramen_model::{NodeId, ReplicaId};
    use std::sync::Arc;

    /// Returns the kinds that remain for a controller with these voters, of which node 1 is in maintenance.
    fn kinds_after(voters: &[Reachability], hours: i64) -> Vec<&'static str> {
        let mut catalogue = Catalogue::default();
        let views = (1..).zip(voters).map(|(number, reachability)| {
            catalogue.controller.voters.push(ReplicaId::new(NodeId(number), 1));
            let condition = Arc::new(NodeSelfReportedHealth {
                is_in_maintenance: number == 1,
                ..Default::default()
            });
            (
                NodeId(number),
                NodeView { reachability: *reachability, condition, ..Default::default() },
            )
        });
        let stored = r#"{"pins": {}, "maintenance": {"1": {"since_ms": 0, "is_forced": true}}}"#;
        let overrides = Arc::new(serde_json::from_str(stored).unwrap());
        let snapshot = views.collect::<ClusterSnapshot>().with_overrides(overrides);
        let problem = |reason, subject| Problem::new(reason, subject, "");
        let mut problems = vec![
            problem(Reason::NodeLost, ProblemSubject::Node(NodeId(1))),
            problem(Reason::ReplicaMissing, ProblemSubject::Partition("controller".into())),
            problem(Reason::NoLeader, ProblemSubject::Partition("controller".into())),
        ];
        adjust_problems(&mut problems, &catalogue, &snapshot, Timestamp(hours * 3_600_000));
        problems.iter().map(|problem| problem.alert().unwrap().name).collect()
    }

    #[test]
    fn only_the_planned_absence_is_silenced_and_a_long_one_is_reported() {
        use Reachability::{Down, Reachable};
        assert_eq!(kinds_after(&[Down, Reachable, Reachable], 3), ["no_leader"]);
        assert_eq!(kinds_after(&[Down, Down, Reachable], 3), ["too_few_replicas", "no_leader"]);
        assert_eq!(kinds_after(&[Down, Reachable], 4), ["long_maintenance"]);
    }
}
