//! Plans a recovery by applying its first steps to a copy of the controller's state.

use super::report::describe;
use duramen_api::control::ControlError;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_cluster::view::join_names;
use duramen_metadata::cluster::recovery::{
    Consent, Recoveries, RecoveryStep, Survey, SurvivingReplica, needs_recovery,
};
use duramen_metadata::cluster::{Catalogue, NodeState, ReplicaState};
use duramen_model::{Membership, NodeId, Offset, RaftIndex, ReplicaId, Term};
use std::collections::{BTreeMap, BTreeSet};

/// The replicas on the remaining nodes, by Raft group and incarnation.
pub(super) type ReplicaStates = BTreeMap<(u64, u32), pb::ReplicaCheck>;

pub(super) struct RecoveryPlan {
    pub begin: RecoveryStep,
    pub report: pb::RecoveryReport,
}

impl RecoveryPlan {
    /// Returns `None` if the earlier recoveries leave nothing to begin.
    pub fn new(
        catalogue: &Catalogue,
        recoveries: &Recoveries,
        states: &ReplicaStates,
        lost: &BTreeSet<NodeId>,
        consent: Consent,
    ) -> Result<Option<Self>, Refusal> {
        let groups = groups_to_recover(catalogue, states, lost)?;
        if groups.is_empty()
            && lost.iter().all(|node| recoveries.lost.contains_key(node))
            && !recoveries.frozen(catalogue).any(|(_, it)| it.awaits_operator())
        {
            return Ok(None);
        }
        let recovery = recoveries.count.saturating_add(1);
        let begin =
            RecoveryStep::Begin { recovery, lost: lost.clone(), groups: groups.clone(), consent };
        let mut catalogue = catalogue.clone();
        let mut recoveries = recoveries.clone();
        recoveries.apply(&mut catalogue, &begin).map_err(ControlError::Rejected)?;
        for (group, partition) in
            recoveries.partitions.iter_mut().filter(|(group, _)| groups.contains(*group))
        {
            // The running replicas are newer than those that an earlier recovery has set aside.
            let term = partition.new_term(Term(0));
            for (replica, survey) in &mut partition.survivors {
                let state = states.get(&(*group, replica.incarnation()));
                survey.get_or_insert_with(|| {
                    state.map(|it| expected_survey(it, term)).unwrap_or_default()
                });
            }
        }
        let mut report = describe(&catalogue, &recoveries, lost);
        report.is_plan = true;
        for partition in &mut report.partitions {
            if partition.stage() == pb::RecoveryStage::Rebuilding {
                partition.set_stage(pb::RecoveryStage::Planned);
            }
        }
        Ok(Some(Self { begin, report }))
    }

    /// Checks that the operator has accepted every loss of this plan.
    pub fn check_accepted(&self, approved: Option<&pb::RecoveryReport>) -> Result<(), Refusal> {
        let name = |it: &pb::RecoveredPartition| format!("{}/{}", it.topic, it.partition);
        let partitions = &self.report.partitions;
        let blocked = partitions.iter().filter(|it| {
            matches!(it.stage(), pb::RecoveryStage::NoSurvivor | pb::RecoveryStage::Damaged)
        });
        let blocked: Vec<_> = blocked.map(name).collect();
        if !blocked.is_empty() {
            return Err(Refusal::failed_precondition(format!(
                "the best survivor of {} is missing or damaged: set allow_empty or if_damaged",
                join_names(&blocked)
            )));
        }
        let Some(approved) = approved else { return Ok(()) };
        let approved: BTreeSet<_> = approved.partitions.iter().map(name).collect();
        match partitions.iter().map(name).find(|name| !approved.contains(name)) {
            Some(name) => Err(Refusal::failed_precondition(format!(
                "{name} has lost its majority since the plan was made: repeat the command"
            ))),
            None => Ok(()),
        }
    }
}

fn groups_to_recover(
    catalogue: &Catalogue,
    states: &ReplicaStates,
    lost: &BTreeSet<NodeId>,
) -> Result<BTreeSet<u64>, Refusal> {
    let is_lost =
        |node: NodeId| lost.contains(&node) || catalogue.node_state(node) == NodeState::Removed;
    let mut groups = BTreeSet::new();
    for (group, _, _, placement) in catalogue.partitions() {
        let mut survivors = Vec::new();
        let mut starting = None;
        for replica in placement.replicas.iter().filter(|it| !is_lost(it.id.node())) {
            let is_member = replica.state == ReplicaState::Member;
            match states.get(&(group.raw(), replica.id.incarnation())) {
                Some(state) if state.serving && (!is_member || !state.voters.is_empty()) => {
                    survivors.push(surviving_replica(replica.id, state));
                }
                Some(state) if state.quarantined => {}
                None if !is_member => {}
                _ => starting = Some(replica.id.node()),
            }
        }
        if !needs_recovery(placement, &survivors, is_lost) {
            continue;
        }
        if let Some(node) = starting {
            let name = catalogue.name_of(group);
            return Err(Refusal::unavailable(format!(
                "the replica of {name} on {} has not started yet: `duramen explain partition {name}` \
                 at that node shows why",
                catalogue.node_name(node)
            )));
        }
        groups.insert(group.raw());
    }
    Ok(groups)
}

fn surviving_replica(id: ReplicaId, state: &pb::ReplicaCheck) -> SurvivingReplica {
    let ids = |raw: &[u64]| -> BTreeSet<_> {
        raw.iter().copied().filter_map(ReplicaId::from_raw).collect()
    };
    let members =
        Membership { outgoing: ids(&state.outgoing_voters), ..Membership::of(ids(&state.voters)) };
    SurvivingReplica { id, applied: RaftIndex(state.applied_index), members }
}

/// Predicts the survey of a running replica. The real one also compares the last terms, and may find more damage.
fn expected_survey(state: &pb::ReplicaCheck, term: Term) -> Survey {
    let damage = state.damage.first().map(|it| match &*it.file {
        "" => it.reason.clone(),
        _ => format!("offset {} cannot be read: {}", it.offset, it.reason),
    });
    Survey {
        term,
        last_term: term,
        last_index: RaftIndex(state.last_index),
        end: Offset(state.end_offset),
        damage,
    }
}
