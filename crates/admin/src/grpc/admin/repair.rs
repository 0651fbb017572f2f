//! Replaces a replica, provided that the partition can continue without it.
//!
//! This module performs only the first step, which is to drop the replica in the catalogue. The Raft group then removes
//! the replica from its voters, and only after that does the replica's node delete the files. Finally, the controller
//! notices that a replica is missing, and adds one with a new id. Every step is recorded in the catalogue, so the
//! repair continues even if a process exits.

use super::AdminService;
use duramen_api::confirmed_catalogue::{ConfirmError, ConfirmedCatalogue};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_frontends::grpc::deadline;
use duramen_metadata::cluster::view::{RemovalRisk, ReplicaCondition, check_removal};
use duramen_metadata::cluster::{Catalogue, Command};
use duramen_model::{GroupId, Membership, NodeId, ReplicaId};
use std::time::Duration;
use tonic::Request;

/// The maximum number of polls while a repair waits for an intact replica to catch up.
const POLLS_MAX: u32 = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The advice given when there is no intact replica to copy from.
const NO_INTACT_REPLICA_ADVICE: &str = "restore the topic from a backup (`duramen backup list URL`, `duramen \
    restore`), or give up the damaged records: docs/runbooks.md, \"A replica is damaged\"";

/// The decision on whether a damaged replica may be dropped so that it can be replaced.
#[derive(Debug, PartialEq, Eq)]
enum ReplicaRepairDecision {
    Drop,
    /// An earlier request has already dropped the replica.
    Dropped,
    /// The repair must wait, because too few of the other replicas are in sync.
    Wait,
    Refuse(String),
}

impl AdminService {
    pub(super) async fn repair(
        &self,
        request: Request<pb::RepairReplicaRequest>,
    ) -> Result<pb::RepairReplicaResponse, Refusal> {
        let (caller, args) = self.split_mutating_request(request)?;
        let group = GroupId::from_raw(args.group);
        let replica = ReplicaId::from_raw(u64::from(args.node) << 32 | u64::from(args.incarnation));
        let (Some(group), Some(replica)) = (group, replica) else {
            return Err(Refusal::invalid("identify the replica as CheckReplicas reports it"));
        };
        let time = deadline::at_most(self.wait_max, &caller.metadata);
        let catalogue = match ConfirmedCatalogue::read_within(&*self.view.control, time).await {
            Ok(catalogue) => catalogue,
            Err(ConfirmError::Failed(error)) => return Err(error.into()),
            Err(ConfirmError::TimedOut) => return Err(Refusal::action_deadline()),
        };
        let name = catalogue.name_of(group);
        let node = catalogue.node_name(replica.node());
        let what = format!("repair {name} on {node}");
        let refusal = match self.decide(&catalogue, group, replica).await? {
            ReplicaRepairDecision::Drop => {
                self.change(&caller, Command::DropReplica { group: group.raw(), replica }).await?;
                caller.auth.audit_admin_action(what, "begun".into());
                return Ok(pb::RepairReplicaResponse {});
            }
            ReplicaRepairDecision::Dropped => return Ok(pb::RepairReplicaResponse {}),
            ReplicaRepairDecision::Wait => Refusal::failed_precondition(
                "the other replicas have not caught up, lack disk space or are in maintenance; `duramen \
                 cluster health` shows which; try again when they are in sync",
            ),
            ReplicaRepairDecision::Refuse(reason) => Refusal::failed_precondition(reason),
        };
        caller.auth.audit_admin_action(what, refusal.message().to_owned());
        Err(refusal)
    }

    async fn decide(
        &self,
        confirmed: &ConfirmedCatalogue,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<ReplicaRepairDecision, Refusal> {
        if group == GroupId::CONTROLLER {
            let node = confirmed.node_argument(replica.node());
            return Ok(ReplicaRepairDecision::Refuse(controller_advice(&node)));
        }
        // An intact replica only has to reach the high watermark seen at the first poll. Under load a follower is
        // always slightly behind, so it might never reach the latest high watermark.
        let mut committed = None;
        for _ in 0..POLLS_MAX {
            let catalogue = self.view.control.catalogue();
            let all = self.checks_of(&catalogue, group.raw()..=group.raw(), &|_| None).await?;
            let highest = all.iter().map(|check| check.high_watermark).max().unwrap_or(0);
            let snapshot = self.view.snapshot(&catalogue);
            let can_store = |id: ReplicaId| {
                let node = snapshot.node(id.node());
                node.condition.has_writable_disk() && !node.is_in_maintenance()
            };
            let decided =
                decision(&catalogue, &all, replica, *committed.get_or_insert(highest), &can_store);
            match decided {
                ReplicaRepairDecision::Wait => tokio::time::sleep(POLL_INTERVAL).await,
                decided => return Ok(decided),
            }
        }
        Ok(ReplicaRepairDecision::Wait)
    }
}

fn controller_advice(node: &str) -> String {
    format!(
        "a replica of the controller's log is replaced only with its node: start a new node with \
         --join, then run `duramen node leave {node}`; a single node needs a backup (`duramen \
         restore`)"
    )
}

/// Decides whether a partition with the replicas `all` can drop `replica` without losing records below `committed`.
fn decision(
    catalogue: &Catalogue,
    all: &[pb::ReplicaCheck],
    replica: ReplicaId,
    committed: u64,
    can_store: &dyn Fn(ReplicaId) -> bool,
) -> ReplicaRepairDecision {
    let is_it = |check: &&pb::ReplicaCheck| {
        (check.node, check.incarnation) == (replica.node().0, replica.incarnation())
    };
    let Some(target) = all.iter().find(is_it).filter(|check| check.state != "leaving") else {
        return ReplicaRepairDecision::Dropped;
    };
    let others: Vec<_> = all.iter().filter(|check| !is_it(check)).collect();
    if others.is_empty() {
        return ReplicaRepairDecision::Refuse(format!(
            "it is the only replica; {NO_INTACT_REPLICA_ADVICE}"
        ));
    }
    if let Some(other) = others.iter().find(|check| check.state != "member") {
        let node = catalogue.node_name(NodeId(other.node));
        let state = &other.state;
        return ReplicaRepairDecision::Refuse(format!(
            "the replica on {node} is still {state}; try again later"
        ));
    }
    if !target.error.is_empty() {
        return ReplicaRepairDecision::Refuse(format!(
            "{}; start that node, or replace it with `duramen node replace {}`",
            target.error,
            catalogue.node_argument(replica.node())
        ));
    }
    let condition = |check: &pb::ReplicaCheck| {
        let id = ReplicaId::new(NodeId(check.node), check.incarnation);
        ReplicaCondition {
            id,
            is_voter: check.state == "member",
            is_running: check.serving,
            can_store: check.serving && can_store(id),
            is_damaged: !check.damage.is_empty(),
            is_complete: check.high_watermark >= committed,
        }
    };
    let replicas: Vec<_> = all.iter().map(condition).collect();
    let risk = check_removal(&replicas, &[replica]).err();
    // The current voters must also be able to commit the removal.
    let voters = Membership::of(replicas.iter().filter(|it| it.is_voter).map(|it| it.id));
    let can_commit =
        voters.has_majority(|id| replicas.iter().any(|it| it.id == id && it.is_running));
    if !can_commit || risk == Some(RemovalRisk::NoMajority) {
        let down = all
            .iter()
            .filter(|check| !check.serving)
            .map(|check| catalogue.node_name(NodeId(check.node)));
        return ReplicaRepairDecision::Refuse(format!(
            "the other replicas are not a live majority (not in service: {}); bring them back \
             first; if they are gone for good: docs/runbooks.md, \"A majority is lost\"",
            down.collect::<Vec<_>>().join(", ")
        ));
    }
    if !others.iter().any(|check| check.serving && check.damage.is_empty()) {
        return ReplicaRepairDecision::Refuse(format!(
            "all other replicas that are in service are damaged too; {NO_INTACT_REPLICA_ADVICE}"
        ));
    }
    risk.map_or(ReplicaRepairDecision::Drop, |_| ReplicaRepairDecision::Wait)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the decision on repairing the first of `replicas`. Each letter of `replicas` is the initial of one
    /// replica's state: intact, damaged, quarantined, unreachable, behind, joining or leaving.
    fn decide(replicas: &str) -> ReplicaRepairDecision {
        let replica = |(node, letter): (u32, char)| pb::ReplicaCheck {
            node,
            incarnation: node,
            state: match letter {
                'j' => "joining",
                'l' => "leaving",
                _ => "member",
            }
            .into(),
            serving: !"qu".contains(letter),
            error: if letter == 'u' { "no answer" } else { "" }.into(),
            high_watermark: if letter == 'b' { 8 } else { 9 },
            damage: vec![pb::DamagedFile::default(); usize::from("dq".contains(letter))],
            ..Default::default()
        };
        let all: Vec<_> = (1..).zip(replicas.chars()).map(replica).collect();
        decision(&Catalogue::default(), &all, ReplicaId::new(NodeId(1), 1), 9, &|_| true)
    }

    #[test]
    fn a_replica_is_dropped_only_if_a_majority_and_an_intact_copy_stay() {
        for replicas in ["dii", "qii", "ddi", "di", "qiiiu", "jii"] {
            assert_eq!(decide(replicas), ReplicaRepairDecision::Drop, "{replicas}");
        }
        for (replicas, reason) in [
            ("d", "only replica; restore"),
            ("diu", "majority (not in service: node 3)"),
            ("diq", "majority"),
            ("qi", "majority"),
            ("diiuu", "majority"),
            ("ddd", "damaged too"),
            ("dij", "node 3 is still joining"),
            ("dil", "node 3 is still leaving"),
            ("uii", "duramen node replace 1"),
        ] {
            let decided = decide(replicas);
            assert!(
                matches!(&decided, ReplicaRepairDecision::Refuse(it) if it.contains(reason)),
                "{replicas}: {decided:?}"
            );
        }
        assert_eq!(decide("ddb"), ReplicaRepairDecision::Wait);
        assert_eq!(decide("dbi"), ReplicaRepairDecision::Wait, "writes would need the one behind");
        assert_eq!(decide("lii"), ReplicaRepairDecision::Dropped);
        assert_eq!(decide(""), ReplicaRepairDecision::Dropped);
    }
}
