//! Describes the progress and the losses of a recovery.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::Catalogue;
use duramen_metadata::cluster::recovery::{
    OFFSET_MARGIN, PartitionRecovery, REPORTED_TRANSACTIONS_MAX, Recoveries, Source,
};
use duramen_model::{NodeId, ReplicaId};
use std::collections::BTreeSet;

/// Describes the running recovery, and all recoveries since the first of the `lost` nodes was given up.
pub(super) fn describe(
    catalogue: &Catalogue,
    recoveries: &Recoveries,
    lost: &BTreeSet<NodeId>,
) -> pb::RecoveryReport {
    let numbers: Vec<_> =
        lost.iter().filter_map(|node| recoveries.lost.get(node).copied()).collect();
    let first = numbers.iter().copied().fold(recoveries.finished.saturating_add(1), u32::min);
    let partitions = catalogue.partitions().filter_map(|(group, name, topic, _)| {
        let state = recoveries.partitions.get(&group.raw()).filter(|it| it.recovery >= first)?;
        Some(pb::RecoveredPartition {
            topic: name.to_string(),
            partition: group.partition()?.1,
            service: topic.internal().unwrap_or_default().into(),
            ..describe_state(catalogue, state)
        })
    });
    let failures = recoveries
        .failures
        .iter()
        .map(|(node, error)| format!("{}: {error}", catalogue.node_name(*node)));
    let broken: BTreeSet<_> =
        recoveries.transactions.range(first..).flat_map(|(_, all)| all).collect();
    let transactions_truncated = broken.len() >= REPORTED_TRANSACTIONS_MAX;
    let transactions =
        broken.into_iter().take(REPORTED_TRANSACTIONS_MAX).map(|it| pb::BrokenTransaction {
            producer_id: it.producer_id,
            transactional_id: it.transactional_id.clone(),
            partition: it.partition.clone(),
        });
    pb::RecoveryReport {
        partitions: partitions.collect(),
        offset_margin: OFFSET_MARGIN,
        transactions: transactions.collect(),
        transactions_truncated,
        failures: failures.collect(),
        is_plan: false,
        finished: numbers.len() == lost.len() && !recoveries.is_running(),
        lost: lost
            .iter()
            .filter_map(|node| Some(catalogue.nodes.get(node)?.uuid.clone()))
            .collect(),
    }
}

fn describe_state(catalogue: &Catalogue, state: &PartitionRecovery) -> pb::RecoveredPartition {
    let node_name = |replica: ReplicaId| {
        catalogue.nodes.get(&replica.node()).map(|node| node.name.clone()).unwrap_or_default()
    };
    let result = state.result();
    let (stage, survivor) = match (result, state.source()) {
        (Some(result), _) => (pb::RecoveryStage::Reopened, result.source),
        (None, Source::Survivor(replica)) => (pb::RecoveryStage::Rebuilding, Some(replica)),
        (None, Source::Empty) => (pb::RecoveryStage::Rebuilding, None),
        (None, Source::AwaitsSurveys) => (pb::RecoveryStage::Surveying, None),
        (None, Source::AwaitsDamagePolicy) => (pb::RecoveryStage::Damaged, None),
        (None, Source::AwaitsConsentToEmpty) => (pb::RecoveryStage::NoSurvivor, None),
    };
    let surveyed_end = survivor.and_then(|replica| state.survey_of(replica)).map(|it| it.end);
    let candidates = state.surveys().map(|(replica, survey)| pb::RecoveryCandidate {
        node: node_name(replica),
        end_offset: survey.end.0,
        damage: survey.damage.clone().unwrap_or_default(),
    });
    pb::RecoveredPartition {
        stage: stage.into(),
        survivor: survivor.map(node_name).unwrap_or_default(),
        end_offset: result.map(|it| it.gap.start).or(surveyed_end).unwrap_or_default().0,
        first_new_offset: result.map(|it| it.gap.end.0),
        candidates: candidates.collect(),
        ..Default::default()
    }
}
