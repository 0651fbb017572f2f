//! Applies the steps of a recovery. A step that is repeated, or that belongs to an earlier recovery, changes nothing.

use super::{
    BrokenTransaction, Consent, REPORTED_TRANSACTIONS_MAX, Recoveries, RecoveryResult, Source,
    Survey,
};
use crate::cluster::apply::{ids_exhausted, not_now, placement_mut};
use crate::cluster::catalogue::{Catalogue, NodeState, Placement, Replica, ReplicaState};
use crate::cluster::command::{Command, Rejection};
use crate::cluster::restoring::TERM_MAX;
use duramen_model::{Feature, GroupId, NodeId, Offset, ReplicaId, Term};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;

/// A change of [`Recoveries`]. Partitions are identified by [`GroupId::raw`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum RecoveryStep {
    /// Removes the lost nodes, and freezes partitions. Those that are frozen already join this recovery.
    Begin {
        recovery: u32,
        lost: BTreeSet<NodeId>,
        groups: BTreeSet<u64>,
        consent: Consent,
    },
    /// Stores the state of a survivor that has stopped. A second survey counts only if it has found damage.
    Survey {
        group: u64,
        replica: ReplicaId,
        survey: Survey,
    },
    /// Adds transactions to the report of the latest recovery.
    ReportTransactions(Vec<BrokenTransaction>),
    /// Sets or clears the error of the step that a node is retrying.
    ReportFailure {
        node: NodeId,
        error: Option<String>,
    },
    /// Starts a new Raft group on the node that has rebuilt the partition.
    Reopen(RebuiltPartition),
    Finish {
        recovery: u32,
    },
    /// Lets the nodes delete the old replicas.
    Release,
}

/// The first replica of a new Raft group, whose files are complete and synced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RebuiltPartition {
    pub group: u64,
    pub recovery: u32,
    pub node: NodeId,
    pub source: Option<ReplicaId>,
    pub term: Term,
    /// See [`RecoveryResult::gap`].
    pub gap: Range<Offset>,
}

impl RecoveryStep {
    /// Describes the step for the audit log.
    pub(in crate::cluster) fn describe(&self, catalogue: &Catalogue) -> String {
        match self {
            Self::Begin { lost, groups, consent, .. } => {
                let lost: Vec<_> = lost.iter().map(|node| catalogue.node_name(*node)).collect();
                format!(
                    "recover {} partitions without {}; {consent:?}",
                    groups.len(),
                    lost.join(", ")
                )
            }
            Self::Release => "delete the replicas that recoveries have set aside".into(),
            other => format!("recovery: {other:?}"),
        }
    }
}

impl Recoveries {
    /// Checks that all nodes can take part in a recovery.
    ///
    /// # Errors
    /// Fails if the cluster's protocol version is too old.
    pub fn check_protocol(catalogue: &Catalogue) -> Result<(), Rejection> {
        catalogue.check_stores("a recovery", Feature::Recoveries)
    }

    /// Applies a step.
    ///
    /// # Errors
    /// Returns a [`Rejection`], and changes nothing.
    pub fn apply(
        &mut self,
        catalogue: &mut Catalogue,
        step: &RecoveryStep,
    ) -> Result<(), Rejection> {
        match step {
            RecoveryStep::Begin { recovery, lost, groups, consent } => {
                self.check_begin(catalogue, *recovery, lost)?;
                self.begin(catalogue, lost, groups, *consent);
            }
            RecoveryStep::Survey { group, replica, survey } => {
                self.store_survey(*group, *replica, survey)
            }
            RecoveryStep::ReportTransactions(broken) => {
                let reported = self.transactions.entry(self.count).or_default();
                for transaction in broken {
                    if reported.len() < REPORTED_TRANSACTIONS_MAX {
                        reported.insert(transaction.clone());
                    }
                }
            }
            RecoveryStep::ReportFailure { node, error: Some(error) } if self.is_running() => {
                self.failures.insert(*node, error.clone());
            }
            RecoveryStep::ReportFailure { node, .. } => {
                self.failures.remove(node);
            }
            RecoveryStep::Reopen(rebuilt) => self.reopen(catalogue, rebuilt)?,
            RecoveryStep::Finish { recovery } => self.finish(catalogue, *recovery),
            RecoveryStep::Release if self.is_running() => {
                return Err(not_now(
                    "the running recovery needs the old replicas: repeat `duramen cluster recover \
                     --lost NODES` to wait for it",
                ));
            }
            RecoveryStep::Release => {
                self.released.append(&mut self.retained);
                self.transactions.clear();
                self.partitions.values_mut().for_each(|partition| partition.survivors.clear());
            }
        }
        Ok(())
    }

    /// Rejects the commands that would disturb a frozen partition, whose survivors the catalogue does not list.
    pub(in crate::cluster) fn check_command(
        &self,
        catalogue: &Catalogue,
        command: &Command,
    ) -> Result<(), Rejection> {
        let node = match command {
            Command::Remove { node } | Command::Leave { node } => node,
            Command::AddReplica { .. } if command.group().is_some_and(|it| self.is_frozen(it)) => {
                return Err(not_now("the partition is being recovered: wait until it is reopened"));
            }
            _ => return Ok(()),
        };
        let Some(group) = self.partition_needing(catalogue, *node) else { return Ok(()) };
        Err(not_now(format!(
            "the recovery of {} needs {}: wait for it, or give that node up with `duramen cluster \
             recover --lost {}`",
            catalogue.name_of(group),
            catalogue.node_name(*node),
            catalogue.node_argument(*node)
        )))
    }

    fn check_begin(
        &self,
        catalogue: &Catalogue,
        recovery: u32,
        lost: &BTreeSet<NodeId>,
    ) -> Result<(), Rejection> {
        if Some(recovery) != self.count.checked_add(1) {
            return Err(not_now(
                "another recovery has begun since the plan was made: repeat the command",
            ));
        }
        if !lost.iter().all(|node| catalogue.nodes.contains_key(node)) {
            return Err(Rejection::invalid("a lost node is unknown"));
        }
        if catalogue.active_nodes().all(|(node, _)| lost.contains(&node)) {
            return Err(not_now(
                "no remaining node accepts replicas: start another one with --join first",
            ));
        }
        Ok(())
    }

    fn begin(
        &mut self,
        catalogue: &mut Catalogue,
        lost: &BTreeSet<NodeId>,
        groups: &BTreeSet<u64>,
        consent: Consent,
    ) {
        self.count += 1;
        self.failures.clear();
        for node in lost {
            catalogue.mark_removed(*node);
            self.lost.entry(*node).or_insert(self.count);
        }
        for group in groups {
            // The topic may have been deleted since the plan was made.
            if let Ok((_, mut placement)) = placement_mut(&mut catalogue.topics, *group) {
                self.freeze(*group, &mut placement);
            }
        }
        let survives =
            |replica: &ReplicaId| catalogue.node_state(replica.node()) != NodeState::Removed;
        self.retained.retain(survives);
        self.released.retain(survives);
        for partition in self.partitions.values_mut().filter(|it| it.is_frozen()) {
            // The source may change, so the new number invalidates replicas rebuilt under the old one.
            partition.recovery = self.count;
            partition.survivors.retain(|replica, _| survives(replica));
            partition.consent.allows_empty |= consent.allows_empty;
            partition.consent.if_damaged = consent.if_damaged.or(partition.consent.if_damaged);
        }
        // A leaving node without listed replicas would drop out of the controller's group, and never take its steps.
        let frozen = self.partitions.values().filter(|it| it.is_frozen());
        for survivor in frozen.flat_map(|partition| partition.survivors.keys()) {
            catalogue
                .nodes
                .entry(survivor.node())
                .and_modify(|node| node.state = NodeState::Active);
        }
    }

    fn freeze(&mut self, group: u64, placement: &mut Placement) {
        let partition = self.partitions.entry(group).or_default();
        if partition.results.is_empty() {
            partition.original_term = placement.term;
        }
        // The survivors of an unfinished recovery remain candidates, because its result may not have been copied yet.
        if partition.recovery <= self.finished {
            partition.survivors.clear();
        }
        partition.recovery = self.count;
        partition.consent = Consent::default();
        placement.founders.clear();
        for replica in std::mem::take(&mut placement.replicas) {
            partition.survivors.insert(replica.id, None);
            self.retained.insert(replica.id);
        }
    }

    fn store_survey(&mut self, group: u64, replica: ReplicaId, survey: &Survey) {
        if let Some(partition) = self.partitions.get_mut(&group).filter(|it| it.is_frozen())
            && let Some(stored) = partition.survivors.get_mut(&replica)
            && stored.as_ref().is_none_or(|it| it.damage.is_none() && survey.damage.is_some())
        {
            *stored = Some(survey.clone());
            partition.surveyed_end = partition.surveyed_end.max(survey.end);
        }
    }

    fn reopen(
        &mut self,
        catalogue: &mut Catalogue,
        rebuilt: &RebuiltPartition,
    ) -> Result<(), Rejection> {
        let RebuiltPartition { group, recovery, node, source, term, gap } = rebuilt.clone();
        let partition = self.partitions.get_mut(&group);
        let Some(partition) = partition.filter(|it| it.is_frozen() && it.recovery == recovery)
        else {
            return Ok(());
        };
        if partition.source() != source.map_or(Source::Empty, Source::Survivor)
            || catalogue.node_state(node) == NodeState::Removed
        {
            return Err(not_now("the partition is no longer to be rebuilt from this source"));
        }
        if term.0 > TERM_MAX {
            return Err(not_now("the partition has run out of leader epochs: delete its topic"));
        }
        let incarnation = catalogue.last_incarnation.checked_add(1).ok_or_else(ids_exhausted)?;
        let founder = ReplicaId::new(node, incarnation);
        let (_, mut placement) = placement_mut(&mut catalogue.topics, group)?;
        placement.replicas = vec![Replica { id: founder, state: ReplicaState::Member }];
        placement.founders = vec![founder];
        placement.term = term;
        catalogue.last_incarnation = incarnation;
        partition.results.push(RecoveryResult { recovery, source, founder, gap });
        Ok(())
    }

    fn finish(&mut self, catalogue: &Catalogue, recovery: u32) {
        if recovery != self.count || self.frozen(catalogue).next().is_some() {
            return;
        }
        self.finished = recovery;
        self.failures.clear();
        self.partitions.retain(|group, _| {
            GroupId::from_raw(*group).is_some_and(|group| catalogue.placement(group).is_some())
        });
    }
}
