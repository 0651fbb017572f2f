//! Determines why a partition's Raft group cannot commit. Errors, readiness and `duramen explain` all give this reason.

use super::facts::GroupFacts;
use duramen_api::observe::{Explanation, Reason};
use duramen_api::partition::ReplicaRole;
use duramen_model::{NodeId, is_majority};
use duramen_observe::alerts::kinds::NO_MAJORITY;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time after which an election counts as blocked. An election usually takes a second or two.
const ELECTION_BLOCKED_AFTER: Duration = Duration::from_secs(5);

/// Explains why a Raft group currently cannot commit. Returns `None` if it can commit, or if the cause lies in the
/// local replica's state rather than in the group.
pub fn group_problem(
    subject: &str,
    role: ReplicaRole,
    leader: Option<NodeId>,
    group: &GroupFacts,
    name_of: &dyn Fn(NodeId) -> String,
    now: Duration,
) -> Option<Explanation> {
    if role == ReplicaRole::Inactive || group.voters.is_empty() {
        return None;
    }
    let has_majority =
        has_majority(&group.voters) && (group.outgoing.is_empty() || has_majority(&group.outgoing));
    let is_reached =
        |node: &NodeId| group.voters.get(node).is_none_or(|is_reachable| *is_reachable);
    let is_led = match role {
        ReplicaRole::Leader => has_majority,
        _ => leader.as_ref().is_some_and(is_reached),
    };
    if is_led {
        return None;
    }
    let since = group.leaderless.map(|since| now.saturating_sub(since));
    let all = match group.voters.len() {
        1 => "1 replica".to_owned(),
        count => format!("{count} replicas"),
    };
    if !has_majority {
        let members = || group.voters.iter().chain(&group.outgoing);
        let mut missing: Vec<_> = members().filter(|(_, is_reachable)| !**is_reachable).collect();
        missing.sort_unstable();
        missing.dedup();
        let names: Vec<_> = missing.iter().map(|(node, _)| name_of(**node)).collect();
        return Some(Explanation {
            sentence: format!(
                "it has no majority, so nothing can be stored: of its {all} {} cannot be reached \
                 from here: {}",
                missing.len(),
                names.join(", ")
            ),
            since,
            next: "it resumes as soon as a majority is reachable".into(),
            advice: no_majority_advice(),
            ..Explanation::blank(subject, Reason::NoMajority)
        });
    }
    let lost = leader.map(|leader| format!(" ({} is lost)", name_of(leader))).unwrap_or_default();
    Some(match since {
        Some(since) if since >= ELECTION_BLOCKED_AFTER => Explanation {
            sentence: format!(
                "it has no leader{lost}, although a majority of its {all} can be reached from here"
            ),
            since: Some(since),
            next: "its replicas keep trying to elect one".into(),
            advice: "run the same command against the other nodes, as their replicas may be \
                 quarantined; `duramen cluster status` shows where they are"
                .into(),
            ..Explanation::blank(subject, Reason::NoLeader)
        },
        since => Explanation {
            sentence: format!("it has no leader{lost}; its {all} elect one"),
            since,
            next: "there is one within a second or two, and clients try again by themselves".into(),
            ..Explanation::blank(subject, Reason::Electing)
        },
    })
}

pub fn no_majority_advice() -> String {
    format!(
        "start the missing nodes, or fix the network between them and this one; `duramen cluster \
         status` shows all nodes; if they were removed or their disks are gone, `duramen cluster \
         recover --lost NODES --dry-run` shows what can be saved; see {}",
        NO_MAJORITY.runbook
    )
}

fn has_majority(voters: &BTreeMap<NodeId, bool>) -> bool {
    let is_reachable = voters.values().filter(|is_reachable| **is_reachable).count();
    is_majority(is_reachable, voters.len())
}
