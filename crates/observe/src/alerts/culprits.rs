//! Exposes the *culprits* of active alerts as metric labels, so that Prometheus alerts can name them. A culprit is the
//! node, topic, group or queue that an alert is about.

use super::kinds::{self, Kind};
use super::{Alerts, Cause};
use crate::metrics::{Snapshot, catalogue};
use crate::problem::ProblemSubject;
use duramen_model::{NodeId, escape};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of nodes, topics, groups or queues per alert kind that get their own metric series.
const NAMED_MAX: usize = 100;
/// The label value that stands for all topics, groups or queues that exceed the limit `NAMED_MAX`.
const OTHERS: &str = "(other)";
/// The alert kinds that affect all partitions on a disk, so naming their topics would not help.
const DISK_WIDE_KINDS: [&Kind; 3] = [&kinds::DISK_FULL, &kinds::STALLED, &kinds::SLOW_REQUESTS];

/// The node, topic, group or queue that an alert is about. An alert about the local node needs no culprit.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Culprit {
    /// A member of the cluster.
    Node(NodeId),
    Topic(String),
    /// A consumer group or a share group.
    Group(String),
    /// A queue, as `NAMESPACE/QUEUE`.
    Queue(String),
}

impl Culprit {
    /// Returns the culprits that a subject names. The controller belongs to no topic.
    fn all_of(subject: &ProblemSubject) -> Vec<Self> {
        let topic_of = |partition: &String| Some(Self::Topic(partition.split_once('/')?.0.into()));
        match subject {
            ProblemSubject::Node(node) => vec![Self::Node(*node)],
            ProblemSubject::Partition(name) => Vec::from_iter(topic_of(name)),
            ProblemSubject::Partitions(names) => names.iter().filter_map(topic_of).collect(),
            ProblemSubject::Group(name) => vec![Self::Group(name.clone())],
            ProblemSubject::Queue(name) => vec![Self::Queue(name.clone())],
            ProblemSubject::Cluster | ProblemSubject::ThisNode | ProblemSubject::Component(_) => {
                Vec::new()
            }
        }
    }

    /// Replaces the name of a topic, group or queue with the placeholder `OTHERS`, to limit the number of series.
    fn into_aggregate(self) -> Self {
        match self {
            Self::Node(_) => self,
            Self::Topic(_) => Self::Topic(OTHERS.into()),
            Self::Group(_) => Self::Group(OTHERS.into()),
            Self::Queue(_) => Self::Queue(OTHERS.into()),
        }
    }
}

impl Alerts {
    /// Adds a metric series to `snapshot` for each node, topic, group or queue that an active alert is about. `own` is
    /// the local node's id, and `names` maps node ids to names.
    pub fn read_culprits(
        &self,
        snapshot: &mut Snapshot,
        own: Option<NodeId>,
        names: &BTreeMap<NodeId, String>,
    ) {
        // Deduplicate the series, because two culprits can have the same labels and Prometheus rejects duplicates.
        let mut series = BTreeSet::new();
        for (kind, culprits) in self.culprits() {
            for (rank, culprit) in culprits.into_iter().enumerate() {
                let culprit =
                    if rank < NAMED_MAX { culprit } else { culprit.map(Culprit::into_aggregate) };
                series.insert((kind, labels(culprit, own, names)));
            }
        }
        for (kind, [node, name, topic, group, queue]) in &series {
            let labels: [&str; 6] = [kind, node, name, topic, group, queue];
            snapshot.number(&catalogue::ALERT_CULPRIT, &labels, 1.0);
        }
    }

    /// Returns the culprits of the active alerts, by alert kind. A culprit of `None` stands for this node.
    fn culprits(&self) -> BTreeMap<&'static str, BTreeSet<Option<Culprit>>> {
        let mut by_kind: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for cause in self.active.keys() {
            let culprit = match cause {
                Cause::SlowDisk => None,
                Cause::LaggingFollower(node) => Some(Culprit::Node(*node)),
                Cause::Flood((topic, _))
                | Cause::Restarts((topic, _))
                | Cause::Errors((topic, _)) => Some(Culprit::Topic(topic.to_string())),
            };
            by_kind.entry(cause.kind()).or_default().insert(culprit);
        }
        for alert in self.services.active() {
            let culprits = by_kind.entry(alert.kind.name).or_default();
            let named = Culprit::all_of(&alert.problem.subject);
            if DISK_WIDE_KINDS.contains(&alert.kind) || named.is_empty() {
                culprits.insert(None);
            } else {
                culprits.extend(named.into_iter().map(Some));
            }
        }
        by_kind
    }
}

/// Returns the values of the labels `node`, `name`, `topic`, `group` and `queue`.
fn labels(
    culprit: Option<Culprit>,
    own: Option<NodeId>,
    names: &BTreeMap<NodeId, String>,
) -> [String; 5] {
    let mut node = own;
    let [mut topic, mut group, mut queue] = <[String; 3]>::default();
    match culprit {
        None => {}
        Some(Culprit::Node(other)) => node = Some(other),
        Some(Culprit::Topic(name)) => topic = name,
        Some(Culprit::Group(name)) => group = name,
        Some(Culprit::Queue(name)) => queue = escape::one_line(&name).into_owned(),
    }
    let name = node.and_then(|node| names.get(&node)).cloned().unwrap_or_default();
    [node.map(|node| node.label()).unwrap_or_default(), name, topic, group, queue]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alerts::LastingProblems;
    use crate::problem::{Problem, Reason};
    use duramen_model::Timestamp;
    use std::time::Duration;

    /// Returns the labels of all series on a node named `alder`, after the given problems have persisted long enough to
    /// raise alerts.
    fn series(found: Vec<(Reason, ProblemSubject)>) -> Vec<String> {
        let problem = |(reason, subject)| Problem::new(reason, subject, "");
        let found: Vec<Problem> = found.into_iter().map(problem).collect();
        let mut problems = LastingProblems::default();
        problems.observe(found.clone(), Duration::ZERO);
        problems.observe(found, Duration::from_secs(600));
        let mut alerts = Alerts::default();
        alerts.services.update(problems.list(), Timestamp(0));
        let names = [(NodeId(1), "alder".into()), (NodeId(2), "cedar".into())].into();
        let mut snapshot = Snapshot::default();
        alerts.read_culprits(&mut snapshot, Some(NodeId(1)), &names);
        let samples = snapshot.families().flat_map(|(_, samples)| samples);
        samples.map(|sample| sample.labels.join(",")).collect()
    }

    fn partition(name: &str) -> ProblemSubject {
        ProblemSubject::Partition(name.into())
    }

    #[test]
    fn series_name_the_lost_node_the_topics_without_a_leader_and_the_node_with_a_full_disk() {
        let found = series(vec![
            (Reason::NodeLost, ProblemSubject::Node(NodeId(2))),
            (Reason::NoLeader, partition("orders/0")),
            (Reason::NoLeader, partition("orders/1")),
            (Reason::NoLeader, partition("prices/0")),
            (Reason::NoMajority, partition("controller")),
            (Reason::DiskFull, partition("orders/0")),
            (Reason::DiskFull, partition("prices/0")),
        ]);
        let expected = [
            "disk_full,n1,alder,,,",
            "no_leader,n1,alder,orders,,",
            "no_leader,n1,alder,prices,,",
            "no_majority,n1,alder,,,",
            "node_lost,n2,cedar,,,",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn culprits_beyond_the_limit_share_one_series() {
        let leaderless = |number| (Reason::NoLeader, partition(&format!("t{number}/0")));
        let found = series((0..3 * NAMED_MAX).map(leaderless).collect());
        assert_eq!(found.len(), NAMED_MAX + 1);
        assert_eq!(found[0], "no_leader,n1,alder,(other),,");
    }
}
