//! `duramen.v1.Placement`: moves and maintenance. The gRPC port checks the caller's permission before it calls these
//! handlers.

mod maintenance;
mod moves;

use super::AdminService;
use super::arguments::AdminCaller;
use super::hidden_topics::HiddenTopics;
use crate::users;
use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_frontends::grpc::{GrpcResult, deadline};
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::overrides::PlacementChange;
use duramen_net::authenticator::CallerAuthorizer;
use tonic::{Request, Response};

impl AdminService {
    /// Waits until this node has applied every change that was acknowledged before the call.
    async fn confirm_placement(&self) -> Result<ConfirmedCatalogue, Refusal> {
        ConfirmedCatalogue::read(&*self.view.control).await.map_err(|_| {
            Refusal::unavailable(
                "the controller has not confirmed that this node is up to date: retry the request",
            )
        })
    }

    /// Changes the overrides, and records the caller in the audit log. `command` displays the result.
    async fn change_placement(
        &self,
        caller: &AdminCaller,
        change: PlacementChange,
        command: &str,
    ) -> Result<(), Refusal> {
        let time = deadline::at_most(self.wait_max, &caller.metadata);
        let change = OptionChange::Placement(change);
        users::change_option(&*self.view.control, &caller.auth, change, time).await?;
        if !self.view.control.has_applied_own_changes() {
            return Err(self.not_applied("the change was stored", command));
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl pb::placement_server::Placement for AdminService {
    async fn move_partition(
        &self,
        request: Request<pb::MovePartitionRequest>,
    ) -> GrpcResult<pb::PartitionMove> {
        let (caller, args) = self.split_mutating_request(request)?;
        Ok(Response::new(moves::start(self, &caller, args).await?))
    }

    async fn cancel_move(
        &self,
        request: Request<pb::PartitionRequest>,
    ) -> GrpcResult<pb::PartitionMove> {
        let (caller, args) = self.split_mutating_request(request)?;
        let cancel = |group| PlacementChange::CancelMove { group };
        Ok(Response::new(moves::change(self, &caller, args, cancel).await?))
    }

    async fn release_partition(
        &self,
        request: Request<pb::PartitionRequest>,
    ) -> GrpcResult<pb::PartitionMove> {
        let (caller, args) = self.split_mutating_request(request)?;
        let release = |group| PlacementChange::Release { group };
        Ok(Response::new(moves::change(self, &caller, args, release).await?))
    }

    async fn list_moves(
        &self,
        request: Request<pb::ListMovesRequest>,
    ) -> GrpcResult<pb::ListMovesResponse> {
        self.confirm_placement().await?;
        let auth = CallerAuthorizer::of(request.extensions());
        let catalogue = self.view.control.catalogue_with_hidden();
        let hidden = HiddenTopics::of(&catalogue, &auth).map_err(Refusal::from)?;
        let mut moves = moves::describe(self, None).await;
        for pb::PartitionMove { topic, blocked, .. } in &mut moves {
            hidden.hide_in(topic);
            hidden.hide_in(blocked);
        }
        Ok(Response::new(pb::ListMovesResponse { moves }))
    }

    async fn cancel_leave(
        &self,
        request: Request<pb::CancelLeaveRequest>,
    ) -> GrpcResult<pb::NodeActionResponse> {
        let (caller, args) = self.split_mutating_request(request)?;
        let (node, name) = self.member(args.node, self.view.control.node()).await?;
        self.change_placement(&caller, PlacementChange::CancelLeave { node }, "node list").await?;
        let message = format!("{name} stays in the cluster, and accepts replicas");
        Ok(Response::new(pb::NodeActionResponse { node: node.0, message, warnings: Vec::new() }))
    }

    async fn set_maintenance(
        &self,
        request: Request<pb::SetMaintenanceRequest>,
    ) -> GrpcResult<pb::NodeMaintenance> {
        let (caller, args) = self.split_mutating_request(request)?;
        let (node, _) = self.member(args.node, None).await?;
        let change = if args.on {
            maintenance::checked_start(self, &caller, node, args.force).await?
        } else {
            PlacementChange::EndMaintenance { node }
        };
        self.change_placement(&caller, change, "node list").await?;
        Ok(Response::new(maintenance::describe(self, node).await))
    }

    async fn describe_maintenance(
        &self,
        request: Request<pb::DescribeMaintenanceRequest>,
    ) -> GrpcResult<pb::NodeMaintenance> {
        self.confirm_placement().await?;
        let (node, _) = self.member(request.into_inner().node, None).await?;
        Ok(Response::new(maintenance::describe(self, node).await))
    }
}
