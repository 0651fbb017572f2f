//! Starts integrity checks of replica files, and collects the results from their nodes.

use super::AdminService;
use super::arguments::{find_topic, topic_name};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_cluster::storage::integrity::CheckScope;
use duramen_metadata::cluster::overrides::PlacementOverrides;
use duramen_metadata::cluster::{Catalogue, ReplicaState};
use duramen_model::{GroupId, NodeId, ReplicaId};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use tonic::Request;

/// The name that a client passes instead of a topic name to check the controller's log. If a topic has this name, the
/// topic is checked instead.
const CONTROLLER: &str = "controller";

impl AdminService {
    pub(super) async fn check(
        &self,
        request: Request<pb::CheckReplicasRequest>,
    ) -> Result<pb::ReplicaChecks, Refusal> {
        let (caller, args) = self.split_mutating_request(request)?;
        let catalogue = match topic_name(&args.topic) {
            Ok(name) if args.topic != CONTROLLER => self.view.catalogue_with(&name).await?,
            _ => self.view.whole_catalogue().await?,
        };
        let groups = groups_of(&catalogue, &args.topic, args.partition)?;
        let node = match args.node {
            none if none.is_empty() => None,
            node => Some(self.member(node, None).await?.0),
        };
        let scope = CheckScope::of_request(args.start, args.tiered);
        let starts = |at: NodeId| scope.filter(|_| node.is_none_or(|node| node == at));
        let replicas = self.checks_of(&catalogue, groups, &starts).await?;
        if args.start {
            let topic = if args.topic.is_empty() { "all topics" } else { &args.topic };
            caller
                .auth
                .audit_admin_action(format!("check the files of {topic}"), "requested".into());
        }
        Ok(pb::ReplicaChecks { replicas, node: node.map_or(0, |node| node.0) })
    }

    /// Returns the integrity check results of all replicas of the Raft groups `groups`, ordered by topic and partition.
    /// Also starts a new check on each node for which `starts` returns a scope.
    pub(super) async fn checks_of(
        &self,
        catalogue: &Catalogue,
        groups: RangeInclusive<u64>,
        starts: &(dyn Fn(NodeId) -> Option<CheckScope> + Sync),
    ) -> Result<Vec<pb::ReplicaCheck>, Refusal> {
        let integrity = self.integrity.as_ref();
        let integrity = integrity.ok_or_else(|| {
            Refusal::failed_precondition("this node does not run integrity checks")
        })?;
        let overrides = self.view.live.image.now().overrides.clone();
        let mut all = replica_check_rows(catalogue, &overrides, &groups);
        let nodes: BTreeSet<u32> = all.iter().map(|row| row.node).collect();
        let ask = |node: &u32| {
            integrity.node_status(NodeId(*node), groups.clone(), starts(NodeId(*node)))
        };
        let responses = join_all(nodes.iter().map(ask)).await;
        let responses: BTreeMap<_, _> = nodes.into_iter().zip(responses).collect();
        for row in &mut all {
            let found = responses[&row.node].as_ref().map(|there| {
                let at = there.binary_search_by_key(&row.group, |it| it.group).ok()?;
                Some(&there[at]).filter(|it| it.incarnation == row.incarnation)
            });
            match found {
                Ok(Some(found)) => {
                    let pb::ReplicaCheck { name, state, replicas_wanted, .. } = std::mem::take(row);
                    *row = pb::ReplicaCheck { name, state, replicas_wanted, ..found.clone() };
                }
                Ok(None) => row.error = "the node has not started this replica yet".into(),
                Err(reason) => row.error.clone_from(reason),
            }
        }
        Ok(all)
    }
}

/// Returns the range of Raft group ids to check for the requested topic and partition. If the request names neither,
/// the range covers all Raft groups.
fn groups_of(
    catalogue: &Catalogue,
    topic: &str,
    partition: Option<u32>,
) -> Result<RangeInclusive<u64>, Refusal> {
    if topic.is_empty() && partition.is_none() {
        return Ok(0..=u64::MAX);
    }
    if topic == CONTROLLER && partition.is_none() && !catalogue.topics.contains_key(topic) {
        return Ok(GroupId::CONTROLLER.raw()..=GroupId::CONTROLLER.raw());
    }
    let name = topic_name(topic)?;
    let topic = find_topic(catalogue, &name)?;
    let raw = |partition| GroupId::partition_of(topic.id, partition).raw();
    match partition {
        None => Ok(raw(0)..=raw(u32::MAX)),
        Some(index) if (index as usize) < topic.partitions.len() => Ok(raw(index)..=raw(index)),
        Some(_) => Err(Refusal::not_found(format!(
            "topic {name} has {} partitions",
            topic.partitions.len()
        ))),
    }
}

/// Returns one result row for each replica of the Raft groups `groups`. The rows contain only what the catalogue knows
/// about the replicas, and no check results yet.
fn replica_check_rows(
    catalogue: &Catalogue,
    overrides: &PlacementOverrides,
    groups: &RangeInclusive<u64>,
) -> Vec<pb::ReplicaCheck> {
    let row = |group: GroupId, name: &str, id: ReplicaId, state: &str| pb::ReplicaCheck {
        name: name.into(),
        group: group.raw(),
        node: id.node().0,
        incarnation: id.incarnation(),
        state: state.into(),
        ..Default::default()
    };
    let mut all = Vec::new();
    if groups.contains(&GroupId::CONTROLLER.raw()) {
        let members = catalogue.controller.voters.iter().chain(&catalogue.controller.learners);
        all.extend(members.map(|id| row(GroupId::CONTROLLER, CONTROLLER, *id, "member")));
    }
    let goals = catalogue.replica_goals();
    for (group, name, topic, placement) in catalogue.partitions() {
        if !groups.contains(&group.raw()) {
            continue;
        }
        let Some((_, number)) = group.partition() else { continue };
        let name = format!("{name}/{number}");
        let replicas_wanted = goals.of_partition(group, topic, overrides) as u32;
        for replica in &placement.replicas {
            let state = match replica.state {
                ReplicaState::Joining => "joining",
                ReplicaState::Member => "member",
                ReplicaState::Leaving => "leaving",
            };
            all.push(pb::ReplicaCheck { replicas_wanted, ..row(group, &name, replica.id, state) });
        }
    }
    all
}
