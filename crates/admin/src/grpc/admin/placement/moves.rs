//! Starts, changes and describes the moves of partitions.

use crate::grpc::admin::AdminService;
use crate::grpc::admin::arguments::{AdminCaller, find_partition, topic_name};
use duramen_api::blocking::blocking;
use duramen_api::control::ControlError;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_metadata::cluster::Topic;
use duramen_metadata::cluster::overrides::{PinState, PlacementChange};
use duramen_metadata::cluster::planner::PlannerInputs;
use duramen_metadata::cluster::view::ClusterSnapshot;
use duramen_metadata::cluster::{Catalogue, Placement, ReplicaState, check_replication};
use duramen_model::{GroupId, NodeId};
use std::collections::BTreeMap;

pub(super) async fn start(
    admin: &AdminService,
    caller: &AdminCaller,
    pb::MovePartitionRequest { topic, partition, to, force }: pb::MovePartitionRequest,
) -> Result<pb::PartitionMove, Refusal> {
    check_replication(u32::try_from(to.len()).unwrap_or(u32::MAX))
        .map_err(ControlError::Rejected)?;
    let mut target = Vec::new();
    for node in to {
        target.push(admin.member(node, None).await?.0);
    }
    if !force {
        let name = topic_name(&topic)?;
        let catalogue = admin.view.catalogue_with(&name).await?;
        let (_, placement) = find_partition(&catalogue, &name, partition)?;
        check_keeps_tolerance(&catalogue, &catalogue.topics[&name], placement, &target)?;
    }
    let request = pb::PartitionRequest { topic, partition };
    change(admin, caller, request, |group| PlacementChange::Move { group, target }).await
}

/// Rejects a move that would leave a partition with fewer replicas than it has and should have, or in fewer zones.
fn check_keeps_tolerance(
    catalogue: &Catalogue,
    topic: &Topic,
    placement: &Placement,
    target: &[NodeId],
) -> Result<(), Refusal> {
    let members: Vec<_> = placement.nodes_in(ReplicaState::Member).collect();
    let factor = topic.replication_factor as usize;
    let counts = [
        ("replicas", members.len(), target.len()),
        ("zones", catalogue.zone_count(&members), catalogue.zone_count(target)),
    ];
    match counts.into_iter().find(|(_, has, gets)| *gets < factor.min(*has)) {
        None => Ok(()),
        Some((what, has, gets)) => Err(Refusal::failed_precondition(format!(
            "the partition would go from {has} {what} to {gets}: name all of its nodes with --to, \
             not only the new ones, or pass --force"
        ))),
    }
}

/// Makes the change that `change_of` builds from the partition's raw group id, and describes the result.
pub(super) async fn change(
    admin: &AdminService,
    caller: &AdminCaller,
    request: pb::PartitionRequest,
    change_of: impl FnOnce(u64) -> PlacementChange + Send,
) -> Result<pb::PartitionMove, Refusal> {
    let name = topic_name(&request.topic)?;
    let catalogue = admin.view.catalogue_with(&name).await?;
    let (group, _) = find_partition(&catalogue, &name, request.partition)?;
    admin.change_placement(caller, change_of(group.raw()), "partition moves").await?;
    let described = describe(admin, Some(group)).await.pop();
    described.ok_or_else(|| Refusal::not_found(format!("the topic {name} has just been deleted")))
}

/// Describes one partition, or all that are moving or pinned.
pub(super) async fn describe(
    admin: &AdminService,
    only: Option<GroupId>,
) -> Vec<pb::PartitionMove> {
    let catalogue = admin.view.control.catalogue();
    let inputs =
        PlannerInputs { snapshot: admin.view.snapshot(&catalogue), ..PlannerInputs::default() };
    let describing = blocking(move || {
        let overrides = inputs.snapshot.overrides();
        let listed = catalogue.partitions().filter(|(group, .., placement)| match only {
            Some(only) => only == *group,
            None => {
                overrides.pin(*group).is_some()
                    || overrides.pending_move(&catalogue, *group, placement).is_some()
            }
        });
        let mut blocked = BTreeMap::from_iter(inputs.blocked_partitions(&catalogue));
        let moves = listed.map(|(group, name, _, placement)| pb::PartitionMove {
            topic: name.to_string(),
            blocked: blocked.remove(&group).unwrap_or_default(),
            ..progress_of(&catalogue, &inputs.snapshot, group, placement)
        });
        moves.collect::<Vec<_>>()
    });
    describing.await
}

fn progress_of(
    catalogue: &Catalogue,
    snapshot: &ClusterSnapshot,
    group: GroupId,
    placement: &Placement,
) -> pb::PartitionMove {
    let names = |nodes: &[NodeId]| -> Vec<String> {
        nodes.iter().filter_map(|node| Some(catalogue.nodes.get(node)?.name.clone())).collect()
    };
    let pin = snapshot.overrides().pin(group);
    let pending = snapshot.overrides().pending_move(catalogue, group, placement);
    let state = match pin.map(|pin| &pin.state) {
        Some(PinState::Moving { .. }) => "moving",
        Some(PinState::Cancelling { .. }) => "cancelling",
        Some(PinState::Reached) if pending.is_some() => "repairing",
        Some(PinState::Reached) => "pinned",
        None if pending.is_some() => "automatic",
        None => "unpinned",
    };
    let pending = pending.unwrap_or_default();
    let progress = snapshot.copy_progress(group, placement, &pending.adding);
    let remaining = progress.and_then(|it| it.remaining);
    let mut members: Vec<_> = placement.nodes_in(ReplicaState::Member).collect();
    if let Some(pin) = pin {
        pin.sort_nodes(&mut members);
    }
    pb::PartitionMove {
        partition: group.partition().map_or(0, |(_, number)| number),
        state: state.into(),
        target: pin.map(|pin| names(&pin.target)).unwrap_or_default(),
        nodes: names(&members),
        zones: catalogue.zone_count(&members) as u32,
        target_zones: pin.map_or(0, |pin| catalogue.zone_count(&pin.target) as u32),
        adding: names(&pending.adding),
        removing: names(&pending.removing),
        copied_bytes: progress.map_or(0, |it| it.copied_bytes),
        total_bytes: progress.map(|it| it.total_bytes),
        remaining_ms: remaining.and_then(|time| u64::try_from(time.as_millis()).ok()),
        ..pb::PartitionMove::default()
    }
}
