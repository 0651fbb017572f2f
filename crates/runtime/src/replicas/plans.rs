//! Converts between a replica's `ReplicaStartSpec`, its record in the data directory, and its entry in the catalogue.

use super::partition::ReplicaStartSpec;
use duramen_metadata::cluster::{Catalogue, Hosted, ReplicaState, TopicSettings};
use duramen_ops::data_dir::ReplicaRecord;

/// Builds the specification for restarting a replica from its record in `replicas.json`.
pub(super) fn plan_of(known: &ReplicaRecord) -> ReplicaStartSpec {
    ReplicaStartSpec {
        group: known.group,
        topic_partition: Some((known.topic.clone(), known.partition)),
        replica_id: known.replica,
        initial_voters: known.founders.clone(),
        settings: TopicSettings(known.settings.clone()),
        rebuilt_by: None,
    }
}

pub(super) fn record_of(plan: &ReplicaStartSpec) -> Option<ReplicaRecord> {
    let (topic, partition) = plan.topic_partition.clone()?;
    Some(ReplicaRecord {
        group: plan.group,
        topic,
        partition,
        replica: plan.replica_id,
        founders: plan.initial_voters.clone(),
        settings: plan.settings.0.clone(),
    })
}

/// Builds the specification of a replica that is new on this node, and may be the result of a recovery.
pub(super) fn plan_of_new(hosted: &Hosted<'_>, catalogue: &Catalogue) -> ReplicaStartSpec {
    let result = catalogue
        .recoveries
        .results(hosted.group)
        .iter()
        .find(|it| it.founder == hosted.replica.id);
    ReplicaStartSpec { rebuilt_by: result.map(|it| it.recovery), ..plan_from(hosted, catalogue) }
}

pub(crate) fn plan_from(hosted: &Hosted<'_>, catalogue: &Catalogue) -> ReplicaStartSpec {
    let id = hosted.replica.id;
    let topic = catalogue.topics.get(hosted.topic);
    let founders = match topic.and_then(|topic| topic.partitions.get(hosted.partition as usize)) {
        Some(placement) if !placement.founders.is_empty() => placement.founders.clone(),
        // The catalogue lists no initial voters for the cluster's first partition. The replica with the lowest
        // incarnation then bootstraps the Raft group alone, and the other replicas join it.
        Some(placement) if hosted.replica.state == ReplicaState::Member => {
            let mut others = placement.replicas.iter();
            let is_first = others.all(|other| other.id.incarnation() >= id.incarnation());
            if is_first { vec![id] } else { Vec::new() }
        }
        _ => Vec::new(),
    };
    ReplicaStartSpec {
        group: hosted.group,
        topic_partition: Some((hosted.topic.clone(), hosted.partition)),
        replica_id: id,
        initial_voters: founders,
        settings: hosted.replica_settings(catalogue.protocol),
        rebuilt_by: None,
    }
}
