//! Explains node-wide problems, for example that the node has not joined a cluster, lacks the catalogue or the access
//! policy, or has reached a port's connection limit.

use super::{
    Explanation, JobResultWriteFailure, NodeDiagnosticSnapshot, PortConnectionUsage, Reason,
    RemotePartitionInfo,
};
use duramen_actors::partition::group_problem::no_majority_advice;
use duramen_api::control::Joining;
use duramen_api::presence::Duplicate;
use duramen_observe::alerts::kinds::NO_MAJORITY;

/// The path of the actor that bootstraps or joins a cluster, relative to the tree's root.
const FORMATION: &str = "/controller/formation";
/// The maximum number of partitions to list when the work queue cannot append job results to them.
const RESULTS_NAMED_MAX: usize = 5;

/// Returns all problems between this node and its cluster or its clients.
pub(super) fn cluster_problems(facts: &NodeDiagnosticSnapshot) -> Vec<Explanation> {
    let cluster = &facts.cluster;
    let mut found: Vec<Explanation> = joining(facts).into_iter().collect();
    let path = |below: &str| format!("{}{below}", facts.tree.path);
    if cluster.is_removed {
        found.push(removed(facts));
    } else if cluster.is_behind && facts.joining.is_none() {
        found.push(Explanation {
            sentence: "this node has not read all of its cluster's catalogue yet: it may not know \
                       every topic and node"
                .into(),
            next: "it continues as soon as the controller has a leader that it can reach".into(),
            advice: "duramen explain partition controller".into(),
            ..Explanation::blank(&path("/controller/catalogue"), Reason::CatalogueBehind)
        });
    }
    if let Some(progress) = &cluster.leaving {
        found.push(Explanation {
            sentence: format!("this node is leaving its cluster: {progress}"),
            next: "it is removed when all its replicas have moved".into(),
            advice: "if there is no progress: duramen cluster health".into(),
            ..Explanation::blank(&path(""), Reason::Leaving)
        });
    }
    if let Some(reason) = &cluster.policy_problem {
        let advice = if cluster.waits_for_policy && cluster.is_disk_stalled {
            "check the disk, which has stalled and so blocks policy updates: iostat -x 1"
        } else {
            "duramen explain partition controller"
        };
        found.push(Explanation {
            sentence: format!("it does not know the access policy, and rejects requests: {reason}"),
            next: "it continues as soon as it has the policy".into(),
            advice: advice.into(),
            ..Explanation::blank(&path("/access"), Reason::PolicyUnknown)
        });
    }
    found.extend(cluster.loopback_kafka_addr.as_ref().map(|address| Explanation {
        sentence: format!(
            "Kafka clients on other machines cannot reach this node: it serves them at {address}"
        ),
        next: "they use the other nodes, and not the partitions that this one leads".into(),
        advice: "set kafka.addr to an address that they reach, or to none".into(),
        ..Explanation::blank(&path("/frontends/kafka"), Reason::Serving)
    }));
    found.extend(cluster.missing_listeners.iter().map(|(name, nodes)| Explanation {
        sentence: format!("the listener {name} is missing on {}", nodes.join(", ")),
        next: "its clients cannot use the partitions and groups that those nodes lead".into(),
        advice: "give every node the same names in kafka.listeners, and restart it".into(),
        ..Explanation::blank(&path("/frontends/kafka"), Reason::Serving)
    }));
    found.extend(cluster.duplicates.iter().map(|duplicate| Explanation {
        sentence: duplicate.to_string(),
        next: "both can vote as the same node, so acknowledged records can be lost".into(),
        advice: Duplicate::ADVICE.into(),
        ..Explanation::blank(&path("/membership/gossip"), Reason::DuplicateNode)
    }));
    found.extend(facts.ports.iter().filter_map(|port| explain_full_port(port, facts)));
    found.extend(
        cluster
            .result_failures
            .iter()
            .take(RESULTS_NAMED_MAX)
            .map(|one| explain_result_failure(one, facts)),
    );
    found.extend(super::transactions::explain_undelivered_markers(facts));
    let leaderless = cluster
        .remote_partitions
        .iter()
        .filter(|there| there.leader.is_none() || there.lacks_majority);
    found.extend(leaderless.map(|there| explain_remote_partition(there, facts)));
    found
}

/// Explains a node that was removed from its cluster.
pub(super) fn removed(facts: &NodeDiagnosticSnapshot) -> Explanation {
    Explanation {
        sentence: "this node was removed from its cluster, and the state that it shows is stale"
            .into(),
        next: "nothing: a node that was removed does not come back".into(),
        advice: "stop it; to join as a new node, start it with an empty --data-dir".into(),
        ..Explanation::blank(facts.tree.path.as_str(), Reason::Removed)
    }
}

fn explain_result_failure(
    JobResultWriteFailure { partition, error, failing_for: lasts }: &JobResultWriteFailure,
    facts: &NodeDiagnosticSnapshot,
) -> Explanation {
    Explanation {
        sentence: format!("results of the work queue cannot be appended to {partition}: {error}"),
        since: Some(*lasts),
        next:
            "they wait, and are sent again every second; when too many wait, workers cannot finish \
               messages with results"
                .into(),
        advice: format!("duramen explain partition {partition}"),
        ..Explanation::blank(&format!("{}/queues", facts.tree.path), Reason::ServiceFailing)
    }
}

fn explain_full_port(
    port: &PortConnectionUsage,
    facts: &NodeDiagnosticSnapshot,
) -> Option<Explanation> {
    let PortConnectionUsage { name, connections, connections_max } = port;
    (connections >= connections_max).then(|| Explanation {
        sentence: format!("it has {connections} connections, which is its limit"),
        next: "each new connection closes an old one, or is refused".into(),
        advice: format!("let clients keep and share connections; or raise {name}.connections_max"),
        ..Explanation::blank(
            &format!(
                "{}/frontends/{}",
                facts.tree.path,
                if *name == "rpc" { "grpc" } else { name }
            ),
            Reason::ConnectionsFull,
        )
    })
}

/// Explains a partition that this node has no replica of.
pub(super) fn explain_remote_partition(
    there: &RemotePartitionInfo,
    facts: &NodeDiagnosticSnapshot,
) -> Explanation {
    let cluster = &facts.cluster;
    let path = format!("{}/partitions/{}", facts.tree.path, there.name);
    let nodes: Vec<_> = there.nodes.iter().map(|node| cluster.name_of(*node)).collect();
    if there.lacks_majority {
        return Explanation {
            sentence: format!(
                "no majority of its replicas can be reached from here; they are on {}",
                nodes.join(", ")
            ),
            next: "it resumes as soon as a majority is reachable".into(),
            advice: no_majority_advice(),
            ..Explanation::blank(&path, Reason::NoMajority)
        };
    }
    match there.leader {
        Some(leader) => {
            let leader = cluster.name_of(leader);
            Explanation {
                sentence: format!("this node has no replica of it: {leader} leads it"),
                next: "requests are forwarded to its leader".into(),
                advice: format!(
                    "query the leader: duramen explain partition {} --addr ADDRESS",
                    there.name
                ),
                ..Explanation::blank(&path, Reason::Elsewhere)
            }
        }
        None => Explanation {
            sentence: format!(
                "this node knows no reachable leader; its replicas are on {}",
                nodes.join(", ")
            ),
            next: "requests are refused until a leader is known; clients try again".into(),
            advice: "check that those nodes are running: duramen cluster status".into(),
            ..Explanation::blank(&path, Reason::NoLeader)
        },
    }
}

/// Explains a node that has not joined a cluster yet.
pub(super) fn joining(facts: &NodeDiagnosticSnapshot) -> Option<Explanation> {
    let Joining { asks, since, answer: response, is_name_taken } = facts.joining.as_ref()?;
    let (attempts, advice) = match &asks[..] {
        [] => (
            "it knows no node that it could contact".to_owned(),
            "give --join the gossip addresses of members, and check that they can be reached from \
             here by TCP and UDP"
                .to_owned(),
        ),
        // The catalogue rejects a name in the same way whether or not its owner is already being replaced.
        [first, ..] if *is_name_taken => (
            format!("it is contacting {}", asks.join(", ")),
            format!(
                "if you have already run `duramen node replace`, the name becomes free when the \
                 old node's replicas have moved: `duramen node list --addr {first}` shows those \
                 that remain; a partition without a majority cannot move, see {}",
                NO_MAJORITY.runbook
            ),
        ),
        [first, ..] => (
            format!("it is contacting {}", asks.join(", ")),
            format!("check the cluster's state: duramen cluster status --addr {first}"),
        ),
    };
    Some(Explanation {
        sentence: format!("it waits to join a cluster: {attempts}; the last response: {response}"),
        since: Some(facts.now.saturating_sub(*since)),
        next: "it retries within a second, and when gossip reports a change".into(),
        advice,
        ..Explanation::blank(&format!("{}{FORMATION}", facts.tree.path), Reason::Joining)
    })
}

/// Explains why a node that has recovered does not regain leaderships yet.
pub(super) fn probation(facts: &NodeDiagnosticSnapshot) -> Option<Explanation> {
    (facts.cluster.is_on_probation && !facts.cluster.is_removed).then(|| Explanation {
        sentence: "this node is on probation after a disk stall, a Kafka listener failure or \
                   undelivered records, so healthy nodes do not transfer leadership to it"
            .into(),
        next: "it leads again once it has stayed healthy for the probation period".into(),
        advice: "wait; the log line \"this node has recovered\" gives the period's length".into(),
        ..Explanation::blank(&format!("{}/condition", facts.tree.path), Reason::Serving)
    })
}
