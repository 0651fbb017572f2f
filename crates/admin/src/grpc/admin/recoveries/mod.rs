//! `duramen.v1.Recoveries`: plans and begins a recovery in place, which the nodes then carry out by themselves.

mod plan;
mod report;

use super::AdminService;
use super::arguments::AdminCaller;
use crate::users;
use duramen_api::blocking::blocking;
use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_api::control::ControlError;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_frontends::grpc::{GrpcResult, deadline};
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::recovery::{Consent, DamagePolicy, Recoveries, RecoveryStep};
use duramen_metadata::cluster::{CLUSTER_NODES_MAX, Catalogue, NodeState};
use duramen_model::{GroupId, NodeId};
use futures_util::future::join_all;
use plan::{RecoveryPlan, ReplicaStates};
use std::collections::BTreeSet;
use tonic::{Request, Response};

/// Serves `duramen.v1.Recoveries`.
#[derive(Debug, Clone)]
pub struct RecoveriesService(pub AdminService);

impl RecoveriesService {
    /// Brings this node's catalogue up to date, and looks the named nodes up in it.
    async fn lost_nodes(&self, names: &[String]) -> Result<BTreeSet<NodeId>, Refusal> {
        if !(1..=CLUSTER_NODES_MAX).contains(&names.len()) {
            return Err(Refusal::invalid(format!("name 1 to {CLUSTER_NODES_MAX} lost nodes")));
        }
        self.confirm().await?;
        let mut lost = BTreeSet::new();
        for name in names {
            lost.insert(self.0.member(name.clone(), None).await?.0);
        }
        Ok(lost)
    }

    async fn confirm(&self) -> Result<ConfirmedCatalogue, Refusal> {
        let Ok(catalogue) = ConfirmedCatalogue::read(&*self.0.view.control).await else {
            return Err(Refusal::unavailable(
                "the controller has no leader with a majority; if that majority is lost for good, \
                 stop all nodes and use `duramen recover`",
            ));
        };
        Recoveries::check_protocol(&catalogue).map_err(ControlError::Rejected)?;
        Ok(catalogue)
    }

    /// Queries the replicas of all members. Fails unless exactly the lost ones are silent.
    async fn query_members(
        &self,
        catalogue: &Catalogue,
        lost: &BTreeSet<NodeId>,
    ) -> Result<ReplicaStates, Refusal> {
        let Some(integrity) = &self.0.integrity else {
            return Err(Refusal::failed_precondition("this node cannot query replicas"));
        };
        let members = catalogue.nodes.iter().filter(|(_, node)| node.state != NodeState::Removed);
        let members: Vec<_> = members.map(|(id, _)| *id).collect();
        let queries: Vec<_> =
            members.iter().map(|node| integrity.node_status(*node, 0..=u64::MAX, None)).collect();
        let responses = join_all(queries).await;
        let alive = self.0.view.alive(catalogue);
        let mut states = ReplicaStates::new();
        for (node, response) in members.into_iter().zip(responses) {
            let name = catalogue.node_name(node);
            let response = response.and_then(|replicas| {
                if replicas.iter().any(|it| it.node != node.0) {
                    return Err(format!("another node has taken the address of {name}"));
                }
                Ok(replicas)
            });
            if lost.contains(&node) {
                if response.is_ok() {
                    return Err(Refusal::failed_precondition(format!(
                        "{name} responds, so it is not lost: leave it out, or stop it for good"
                    )));
                }
                if alive.contains(&node) {
                    return Err(Refusal::unavailable(format!(
                        "{name} does not respond here, but other nodes may still reach it"
                    )));
                }
                continue;
            }
            let needed = |problem: String| {
                Refusal::unavailable(format!(
                    "{problem}; a recovery needs all remaining nodes: bring it back, or add it to --lost"
                ))
            };
            let replicas = response.map_err(needed)?;
            if !replicas.iter().any(|it| it.group == GroupId::CONTROLLER.raw() && it.serving) {
                return Err(needed(format!("{name} does not follow the controller")));
            }
            states.extend(replicas.into_iter().map(|it| ((it.group, it.incarnation), it)));
        }
        Ok(states)
    }

    async fn store(&self, caller: &AdminCaller, step: RecoveryStep) -> Result<(), Refusal> {
        let time = deadline::at_most(self.0.wait_max, &caller.metadata);
        let change = OptionChange::Recovery(step);
        Ok(users::change_option(&*self.0.view.control, &caller.auth, change, time).await?)
    }

    async fn progress(&self, lost: BTreeSet<NodeId>) -> GrpcResult<pb::RecoveryReport> {
        let catalogue = self.0.view.control.catalogue();
        let report =
            blocking(move || report::describe(&catalogue, &catalogue.recoveries, &lost)).await;
        Ok(Response::new(report))
    }
}

#[tonic::async_trait]
impl pb::recoveries_server::Recoveries for RecoveriesService {
    async fn recover(
        &self,
        request: Request<pb::RecoverRequest>,
    ) -> GrpcResult<pb::RecoveryReport> {
        let (caller, args) = self.0.split_mutating_request(request)?;
        let if_damaged = match args.if_damaged() {
            pb::IfDamaged::Refuse => None,
            pb::IfDamaged::Salvage => Some(DamagePolicy::Salvage),
            pb::IfDamaged::Skip => Some(DamagePolicy::Skip),
        };
        let consent = Consent { allows_empty: args.allow_empty, if_damaged };
        let lost = self.lost_nodes(&args.lost).await?;
        let catalogue = self.0.view.control.catalogue();
        let states = self.query_members(&catalogue, &lost).await?;
        let named = lost.clone();
        let planning = blocking(move || {
            RecoveryPlan::new(&catalogue, &catalogue.recoveries, &states, &named, consent)
        });
        if let Some(plan) = planning.await? {
            if args.dry_run {
                return Ok(Response::new(plan.report));
            }
            plan.check_accepted(args.approved.as_ref())?;
            self.store(&caller, plan.begin).await?;
        }
        self.progress(lost).await
    }

    async fn describe_recovery(
        &self,
        request: Request<pb::DescribeRecoveryRequest>,
    ) -> GrpcResult<pb::RecoveryReport> {
        let lost = self.lost_nodes(&request.into_inner().lost).await?;
        self.progress(lost).await
    }

    async fn release_retained(
        &self,
        request: Request<pb::ReleaseRetainedRequest>,
    ) -> GrpcResult<pb::ReleaseRetainedResponse> {
        let (caller, _) = self.0.split_mutating_request(request)?;
        let replicas = self.confirm().await?.recoveries.retained.len() as u32;
        self.store(&caller, RecoveryStep::Release).await?;
        Ok(Response::new(pb::ReleaseRetainedResponse { replicas }))
    }
}
