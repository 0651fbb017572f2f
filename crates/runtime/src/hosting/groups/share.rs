//! Routes requests to the coordinators of share groups, on this node or on another.

use super::{LeadershipCheckMode, LocalGroupCoordinators, SharedGroupCoordinatorsState};
use duramen_api::groups::share::{
    RelayError, RelayedShareRequest, RelayedShareResponse, ShareGroupError, ShareGroupRequest,
    ShareGroupResponse,
};
use duramen_api::groups::{CallerPermissions, GroupError};
use duramen_cluster::peers::router::Route;
use duramen_metadata::access::{Action, Named};
use duramen_model::GroupId;
use duramen_services::groups::GroupCoordinatorRequest;
use futures_util::future::try_join_all;

impl LocalGroupCoordinators {
    pub(super) async fn handle_share_request(
        self,
        group: String,
        request: ShareGroupRequest,
        by: CallerPermissions,
    ) -> Result<ShareGroupResponse, ShareGroupError> {
        let (action, confirmation) = match request {
            ShareGroupRequest::Describe => (Action::Describe, LeadershipCheckMode::Needed),
            ShareGroupRequest::DescribeHint => (Action::Describe, LeadershipCheckMode::Skipped),
            ShareGroupRequest::Forget(_) => (Action::Delete, LeadershipCheckMode::Needed),
            _ => (Action::Consume, LeadershipCheckMode::Needed),
        };
        by.iter().try_for_each(|by| by.check_named(action, Named::Group, &group))?;
        let coordinator = self.host_of(&group)?;
        confirmation.call(&coordinator, GroupCoordinatorRequest::Share(group, request, by)).await?
    }

    pub(super) async fn relay_request(
        self,
        group: String,
        request: RelayedShareRequest,
    ) -> Result<RelayedShareResponse, RelayError> {
        if request == RelayedShareRequest::Configured(None) {
            return self.list_configured_groups().await;
        }
        self.relay_along(self.route(&group), group, request).await
    }

    async fn relay_along(
        &self,
        route: Route,
        group: String,
        request: RelayedShareRequest,
    ) -> Result<RelayedShareResponse, RelayError> {
        let SharedGroupCoordinatorsState { topics, links, .. } = &*self.0;
        match route {
            Route::Here => self.clone().handle_relayed_locally(group, request).await,
            Route::Remote(leader) => {
                topics.client_for_node(leader.node, links).send_share_request(group, &request).await
            }
            Route::NoLeader => Err(self.permanent_error().unwrap_or(GroupError::Loading).into()),
        }
    }

    /// Asks all coordinators for the names of the groups that have their own settings.
    async fn list_configured_groups(&self) -> Result<RelayedShareResponse, RelayError> {
        let catalogue = self.0.topics.control().catalogue();
        let mut requests = Vec::new();
        if let Some((_, topic)) = self.topic(&catalogue) {
            requests.extend((0..topic.partitions.len() as u32).map(|partition| {
                let route =
                    self.0.topics.groups.view.route(GroupId::partition_of(topic.id, partition));
                let request = RelayedShareRequest::Configured(Some(partition));
                self.relay_along(route, String::new(), request)
            }));
        }
        let mut all = Vec::new();
        for response in try_join_all(requests).await? {
            let RelayedShareResponse::Names(names) = response else {
                return Err(RelayError::Unavailable);
            };
            all.extend(names);
        }
        all.sort_unstable();
        Ok(RelayedShareResponse::Names(all))
    }

    pub(super) async fn handle_relayed_locally(
        self,
        group: String,
        request: RelayedShareRequest,
    ) -> Result<RelayedShareResponse, RelayError> {
        let coordinator = match request {
            RelayedShareRequest::Configured(Some(partition)) => {
                let catalogue = self.0.topics.control().catalogue();
                let host =
                    self.topic(&catalogue).and_then(|(_, it)| self.0.hosts.get(it.id, partition));
                host.ok_or(RelayError::Unavailable)?
            }
            _ => self.host_of(&group)?,
        };
        let response = coordinator.call(GroupCoordinatorRequest::Relayed(group, request)).await;
        response.unwrap_or(Err(RelayError::Unavailable))
    }
}
