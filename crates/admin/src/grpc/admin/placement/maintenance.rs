//! Decides whether a node may enter maintenance, and whether it may be stopped.

use crate::grpc::admin::AdminService;
use crate::grpc::admin::arguments::AdminCaller;
use duramen_api::blocking::blocking;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_cluster::view::{ClusterView, join_names};
use duramen_metadata::cluster::overrides::{NodeMaintenance, PlacementChange};
use duramen_metadata::cluster::view::StopImpact;
use duramen_model::{Clock, NodeId};
use std::collections::BTreeSet;

/// The names of the Raft groups that stopping a node would disturb.
#[derive(Default)]
struct AffectedGroups {
    /// The groups that can continue, but are not known to have another leader yet.
    without_successor: Vec<String>,
    too_small: Vec<String>,
    losing_majority: Vec<String>,
    /// The nodes in maintenance that were counted as stopped.
    counted: BTreeSet<NodeId>,
}

impl AffectedGroups {
    async fn find(admin: &AdminService, node: NodeId) -> Self {
        let view = admin.view.clone();
        blocking(move || Self::of(&view, node)).await
    }

    fn of(view: &ClusterView, node: NodeId) -> Self {
        let catalogue = view.control.catalogue();
        let snapshot = view.snapshot(&catalogue);
        let counted = snapshot.members().filter(|(_, it)| it.is_in_maintenance()).map(|(id, _)| id);
        let mut groups = Self { counted: counted.collect(), ..Self::default() };
        for (group, impact) in snapshot.impacts_of_stopping(&catalogue, node) {
            let has_successor = view.leader(group).node.is_some_and(|leader| leader != node);
            let names = match impact {
                StopImpact::KeepsMajority if has_successor => continue,
                StopImpact::KeepsMajority => &mut groups.without_successor,
                StopImpact::TooFewVoters => &mut groups.too_small,
                StopImpact::LosesMajority => &mut groups.losing_majority,
            };
            names.push(catalogue.name_of(group));
        }
        groups
    }

    /// Describes the outage that the operator has not accepted, if there would be one.
    fn unaccepted_outage(&self, is_forced: bool) -> Option<String> {
        if !self.losing_majority.is_empty() {
            return Some(format!(
                "these Raft groups would lose their majority, because other replicas are down, behind or in \
                 maintenance: {}; `duramen cluster health` shows which",
                join_names(&self.losing_majority)
            ));
        }
        (!is_forced && !self.too_small.is_empty()).then(|| {
            format!(
                "these Raft groups would be unavailable, because they have fewer than three replicas: {}; add \
                 replicas, or accept the outage with --force",
                join_names(&self.too_small)
            )
        })
    }
}

/// Returns the change that starts the maintenance of `node`, if stopping that node would cost no majority.
pub(super) async fn checked_start(
    admin: &AdminService,
    caller: &AdminCaller,
    node: NodeId,
    is_forced: bool,
) -> Result<PlacementChange, Refusal> {
    let catalogue = admin.confirm_placement().await?;
    let groups = AffectedGroups::find(admin, node).await;
    let outage = groups.unaccepted_outage(is_forced);
    let others: Vec<_> = groups.counted.iter().copied().filter(|other| *other != node).collect();
    let since_ms = admin.view.live.time.wall().0;
    let maintenance = NodeMaintenance { since_ms, is_forced };
    let change = PlacementChange::StartMaintenance { node, maintenance, counted: groups.counted };
    let Some(outage) = outage else { return Ok(change) };
    let mut message = format!("without {}, {outage}", catalogue.node_name(node));
    if !others.is_empty() {
        let names: Vec<_> = others.into_iter().map(|other| catalogue.node_name(other)).collect();
        message += &format!("; already in maintenance: {}", join_names(&names));
    }
    caller.auth.audit_admin_action(change.describe(&catalogue), message.clone());
    Err(Refusal::failed_precondition(message))
}

pub(super) async fn describe(admin: &AdminService, node: NodeId) -> pb::NodeMaintenance {
    let name = admin.view.control.catalogue().node_argument(node);
    let off = pb::NodeMaintenance { node: node.0, name, ..pb::NodeMaintenance::default() };
    let overrides = admin.view.live.image.now().overrides.clone();
    let Some(maintenance) = overrides.maintenance().get(&node) else { return off };
    let groups = AffectedGroups::find(admin, node).await;
    let handover = (!groups.without_successor.is_empty())
        .then(|| format!("no other node leads {} yet", join_names(&groups.without_successor)));
    let waiting_for = groups.unaccepted_outage(maintenance.is_forced).or(handover);
    pb::NodeMaintenance {
        on: true,
        may_stop: waiting_for.is_none(),
        waiting_for: waiting_for.unwrap_or_default(),
        outages: if maintenance.is_forced { groups.too_small } else { Vec::new() },
        ..off
    }
}
