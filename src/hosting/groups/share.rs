//! Routes requests to the coordinators of share groups, on this node or on another.

use super::{LeadershipCheckMode, LocalGroupCoordinators, SharedGroupCoordinatorsState};
use duramen_api::groups::share::{
    RelayError, RelayedShareRequest, RelayedShareResponse, ShareGroupError, ShareGroupRequest,
    ShareGroupResponse,
};
use duramen_api::groups::{CallerPermissions, GroupError, GroupsApi};
use duramen_api::topics::TopicsApi;
use duramen_metadata::access::{Action, Named};
use duramen_model::NodeId;
use duramen_services::groups::{GroupCoordinatorRequest, GroupCoordinatorResponse};
use duramen_services::host::ServiceUnavailable;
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
        match confirmation
            .send_request(&coordinator, GroupCoordinatorRequest::Share(group, request, by))
            .await
        {
            Ok(GroupCoordinatorResponse::Share(response)) => response,
            Ok(_) | Err(ServiceUnavailable::NotLeader | ServiceUnavailable::Interrupted) => {
                Err(GroupError::NotCoordinator.into())
            }
            Err(ServiceUnavailable::Busy) => Err(GroupError::Loading.into()),
        }
    }

    pub(super) async fn relay_request(
        self,
        group: String,
        request: RelayedShareRequest,
    ) -> Result<RelayedShareResponse, RelayError> {
        if request == RelayedShareRequest::Configured(None) {
            return self.list_configured_groups().await;
        }
        let coordinator = self.coordinator(&group);
        self.relay_to_node(coordinator, group, request).await
    }

    async fn relay_to_node(
        &self,
        node: Option<NodeId>,
        group: String,
        request: RelayedShareRequest,
    ) -> Result<RelayedShareResponse, RelayError> {
        let SharedGroupCoordinatorsState { topics, links, .. } = &*self.0;
        let node = node.ok_or_else(|| self.permanent_error().unwrap_or(GroupError::Loading))?;
        if topics.control().node() == Some(node) {
            return self.clone().handle_relayed_locally(group, request).await;
        }
        topics.client_for_node(node, links).send_share_request(group, &request).await
    }

    /// Asks all coordinators for the names of the groups that have their own settings.
    async fn list_configured_groups(&self) -> Result<RelayedShareResponse, RelayError> {
        let catalogue = self.0.topics.control().catalogue();
        let partitions = self.topic(&catalogue).into_iter().flat_map(|(name, topic)| {
            (0..topic.partitions.len() as u32).map(move |partition| (name, partition))
        });
        let requests: Vec<_> = partitions
            .map(|(name, partition)| {
                let leader =
                    self.0.topics.leader(name.as_str(), partition).map(|leader| leader.node);
                self.relay_to_node(
                    leader,
                    String::new(),
                    RelayedShareRequest::Configured(Some(partition)),
                )
            })
            .collect();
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
        match coordinator.request(GroupCoordinatorRequest::Relayed(group, request)).await {
            Ok(GroupCoordinatorResponse::Relayed(response)) => response,
            _ => Err(RelayError::Unavailable),
        }
    }
}
