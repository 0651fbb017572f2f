//! Shows a running node's problems as `cluster health` does, with one line for each cause.

use crate::diagnosis::condition::lag::LAG_MAX;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::view::join_names;
use duramen_model::NodeId;
use duramen_observe::problem::{Problem, ProblemSubject, Reason};
use std::collections::{BTreeMap, BTreeSet};

/// The causes of `pb::NodeProblem`, in the order in which they are shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    DiskFull,
    DiskStalled,
    Damaged,
    Quarantined,
    NotRunning,
    Behind,
    Loading,
    Ports,
    Actors,
    TimeDisputed,
    PolicyBroken,
}

impl Cause {
    fn of(problem: &Problem) -> Option<Self> {
        Some(match (problem.reason, &problem.subject) {
            (Reason::DiskFull, _) => Self::DiskFull,
            (Reason::DiskStalled, _) => Self::DiskStalled,
            (Reason::Damaged, _) => Self::Damaged,
            (Reason::Quarantined, ProblemSubject::Partition(_)) => Self::Quarantined,
            (Reason::Quarantined, _) => Self::Actors,
            (Reason::Recovering | Reason::Restarting | Reason::Stopped, _) => Self::NotRunning,
            (Reason::Behind, _) => Self::Behind,
            (Reason::Loading, _) => Self::Loading,
            (Reason::PortOutOfService, _) => Self::Ports,
            (Reason::TimeDisputed, _) => Self::TimeDisputed,
            (Reason::PolicyUnknown, _) => Self::PolicyBroken,
            _ => return None,
        })
    }

    /// Returns the cause's code, and the text that follows the node's name.
    fn describe(self, subjects: &[String]) -> (&'static str, String) {
        let has = |what: &str| format!("has {what} ({})", join_names(subjects));
        match self {
            Self::DiskFull => ("disk_full", "has a full disk, and stores no records".into()),
            Self::DiskStalled => {
                let what = "has a stalled disk or too many open files, and stores nothing";
                ("disk_stalled", what.into())
            }
            Self::Damaged => ("damaged", has("damaged replicas")),
            Self::Quarantined => ("quarantined", has("quarantined replicas")),
            Self::NotRunning => ("not_running", has("replicas that are starting or stopped")),
            Self::Behind => {
                let what = format!("replicas that are more than {} s behind", LAG_MAX.as_secs());
                (Reason::Behind.name(), has(&what))
            }
            Self::Loading => ("loading", has("replicas that are loading their state into memory")),
            Self::Ports => ("port_out_of_service", has("client ports out of service")),
            Self::Actors => ("actor_out_of_service", has("actors out of service")),
            Self::TimeDisputed => {
                let what = "serves no groups, transactions or queues until the nodes' clocks agree";
                ("time_disputed", what.into())
            }
            Self::PolicyBroken => ("policy_broken", "cannot use its access policy".into()),
        }
    }
}

/// Groups the problems of the node with this id and name by their causes.
pub(super) fn by_cause(node: NodeId, name: &str, problems: &[Problem]) -> Vec<pb::NodeProblem> {
    // Report only root causes. Damage explains a quarantine, and a full or stalled disk explains replicas that do not
    // start or keep up.
    let damaged = problems.iter().filter(|problem| problem.reason == Reason::Damaged);
    let damaged: BTreeSet<_> = damaged.map(|problem| &problem.subject).collect();
    let is_of_disk = |cause| matches!(cause, Cause::DiskFull | Cause::DiskStalled);
    let has_failed_disk = problems.iter().filter_map(Cause::of).any(is_of_disk);
    let mut subjects = BTreeMap::<Cause, Vec<String>>::new();
    for problem in problems {
        match Cause::of(problem) {
            Some(Cause::Quarantined) if damaged.contains(&problem.subject) => {}
            Some(Cause::NotRunning | Cause::Behind) if has_failed_disk => {}
            Some(cause) => subjects.entry(cause).or_default().push(problem.subject.to_string()),
            None => {}
        }
    }
    let line = |(cause, subjects): (Cause, Vec<String>)| {
        let (code, what) = cause.describe(&subjects);
        let is_of_replicas = (Cause::Damaged..=Cause::Behind).contains(&cause);
        let advice = match cause {
            Cause::Loading => "this takes a few seconds for each million records",
            _ => "`duramen explain node` at that node says more",
        };
        pb::NodeProblem {
            node: node.0,
            cause: code.into(),
            sentence: format!("{name} {what}: {advice}"),
            replicas: if is_of_replicas { subjects } else { Vec::new() },
            all_replicas: is_of_disk(cause),
        }
    };
    subjects.into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the causes for a node whose 1,000 replicas each have a problem for each reason.
    fn causes(reasons: &[Reason]) -> Vec<String> {
        let replica = |number| ProblemSubject::Partition(format!("orders/{number}"));
        let of_all =
            |reason| (0..1000).map(move |number| Problem::new(reason, replica(number), ""));
        let problems: Vec<_> = reasons.iter().copied().flat_map(of_all).collect();
        by_cause(NodeId(3), "n3", &problems).into_iter().map(|problem| problem.cause).collect()
    }

    #[test]
    fn a_cause_is_listed_once_and_without_its_effects() {
        assert_eq!(causes(&[Reason::DiskFull, Reason::Recovering]), ["disk_full"]);
        assert_eq!(causes(&[Reason::Damaged, Reason::Quarantined]), ["damaged"]);
        assert_eq!(causes(&[Reason::Behind]), ["behind"]);
        assert!(causes(&[]).is_empty());
    }
}
