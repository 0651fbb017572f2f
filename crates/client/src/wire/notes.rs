//! Advisory notes for the operator, about conditions that do not make a cluster unhealthy. The notes are derived from
//! the other fields of a cluster status.

use super::pb::duramen::v1 as pb;
use duramen_model::AUDIT_TOPIC;
use std::collections::BTreeMap;

/// The name of the controller's replica in a list of partitions.
pub const CONTROLLER_REPLICA: &str = "controller";

/// The maximum number of further partitions that are named, after the first, when several have the same problem.
const PARTITIONS_NAMED_MAX: usize = 5;

/// The maximum number of topics that a note lists.
const TOPICS_NAMED_MAX: usize = 20;

/// Returns the advisory notes for a cluster status.
pub fn notes(status: &pb::ClusterStatus) -> Vec<String> {
    let topics = status.topics.iter().map(|it| (it.name.as_str(), it.replication_factor));
    let notes = [mixed_versions(status), too_few_nodes(status), two_replicas_warning(topics)];
    notes.into_iter().flatten().collect()
}

/// Formats the sentence that reports a partition's problem, such as `partition orders/0 has no leader`.
pub fn partition_problem(partition: &str, problem: &str) -> String {
    format!("partition {partition} has {problem}")
}

/// Returns one sentence for a problem that at least one partition has.
pub fn shared_problem(mut partitions: Vec<String>, problem: &str) -> String {
    // List users' topics first, because users know them better than the internal ones.
    partitions.sort_by_key(|name| name.starts_with('_'));
    let Some((first, others)) = partitions.split_first() else { return String::new() };
    let line = partition_problem(first, problem);
    if others.is_empty() {
        return line;
    }
    let named = others[..others.len().min(PARTITIONS_NAMED_MAX)].join(", ");
    let more = if others.len() > PARTITIONS_NAMED_MAX { ", ..." } else { "" };
    format!("{line}; the same is true of {} more ({named}{more})", others.len())
}

/// Whether a topic belongs to one of the cluster's own services.
pub fn is_internal(topic: &pb::TopicDescription) -> bool {
    topic.settings.as_ref().is_some_and(|settings| settings.values.contains_key("internal"))
}

/// Returns a warning if any topic has a replication factor of two. In Kafka such a topic survives the loss of a broker.
/// In duramen it becomes unavailable, because a partition needs a majority of its replicas. `topics` yields each
/// topic's name and replication factor.
pub fn two_replicas_warning<'t>(
    topics: impl IntoIterator<Item = (&'t str, u32)>,
) -> Option<String> {
    let with_two = topics.into_iter().filter(|(_, replication_factor)| *replication_factor == 2);
    let names: Vec<&str> = with_two.map(|(name, _)| name).collect();
    let (subject, argument) = match names[..] {
        [] => return None,
        [name] => (format!("the topic {name} has"), name),
        _ if names.len() <= TOPICS_NAMED_MAX => {
            (format!("the topics {} have", names.join(", ")), "NAME")
        }
        _ => {
            let first = names[..TOPICS_NAMED_MAX].join(", ");
            (format!("the topics {first} and {} more have", names.len() - TOPICS_NAMED_MAX), "NAME")
        }
    };
    Some(format!(
        "{subject} two replicas. A partition needs a majority, so it stops when either of its nodes \
         is down; to survive that: `duramen topic alter {argument} --replication-factor 3`"
    ))
}

fn mixed_versions(status: &pb::ClusterStatus) -> Option<String> {
    let mut versions: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in status.nodes.iter().filter(|node| node.state != "removed") {
        versions.entry(&node.version).or_default().push(&node.name);
    }
    let mix = versions.iter().map(|(version, nodes)| format!("{version} ({})", nodes.join(", ")));
    let mix: Vec<_> = mix.collect();
    (mix.len() > 1).then(|| format!("the nodes run different versions: {}", mix.join(", ")))
}

fn too_few_nodes(status: &pb::ClusterStatus) -> Option<String> {
    let nodes = status.nodes.iter().filter(|node| node.state == "active").count();
    let wanted = most_replicated_topic(status)?.replication_factor as usize;
    (nodes < wanted).then(|| {
        format!(
            "partitions have only {nodes} of {wanted} replicas, because the cluster has no more \
             nodes: start others with --join; `duramen cluster health --exit-when-healthy --nodes \
             {wanted}` waits for them"
        )
    })
}

/// Describes the replicas that users' topics would lack without the `leaving` nodes, if too few nodes would remain.
pub fn replica_shortage(status: &pb::ClusterStatus, leaving: &[u32]) -> Option<String> {
    let active = status.nodes.iter().filter(|node| node.state == "active");
    let remaining = active.filter(|node| !leaving.contains(&node.id)).count();
    let pb::TopicDescription { name, replication_factor, .. } = most_replicated_topic(status)?;
    (remaining < *replication_factor as usize).then(|| {
        format!(
            "the remaining nodes can hold only {remaining} of the {replication_factor} replicas of \
             the topic {name}"
        )
    })
}

/// Returns the user's topic with the highest replication factor.
fn most_replicated_topic(status: &pb::ClusterStatus) -> Option<&pb::TopicDescription> {
    // Skip internal topics, because the schema registry's topic requests a replica on every possible node. Skip the
    // audit log too, because the cluster raises its replication factor automatically and never lowers it.
    let of_users =
        status.topics.iter().filter(|topic| !is_internal(topic) && topic.name != AUDIT_TOPIC);
    of_users.max_by_key(|topic| topic.replication_factor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audit_log_does_not_ask_for_more_nodes() {
        for (name, has_note) in [("orders", true), (AUDIT_TOPIC, false)] {
            let node = pb::NodeStatus { state: "active".into(), ..Default::default() };
            let topic = pb::TopicDescription {
                name: name.into(),
                replication_factor: 7,
                ..Default::default()
            };
            let status = pb::ClusterStatus {
                nodes: vec![node; 5],
                topics: vec![topic],
                ..Default::default()
            };
            assert_eq!(too_few_nodes(&status).is_some(), has_note, "{name}");
        }
    }

    #[test]
    fn partitions_with_the_same_trouble_share_a_line() {
        let mut names = vec!["_audit/0".to_owned()];
        names.extend((0..1000).map(|number| format!("a/{number}")));
        let expected = "partition a/0 has no leader; the same is true of 1000 more (a/1, a/2, a/3, a/4, a/5, ...)";
        assert_eq!(shared_problem(names, "no leader"), expected);
        let single = shared_problem(vec!["b/0".into()], "2 of 3 replicas");
        assert_eq!(single, "partition b/0 has 2 of 3 replicas");
    }
}
