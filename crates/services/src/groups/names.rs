//! The names under which `duramen tap` shows the coordinator's requests.

use super::GroupCoordinatorRequest;
use duramen_api::groups::GroupRequest;
use duramen_api::groups::assigned::ConsumerRequest;
use duramen_api::groups::share::ShareRequest;
use duramen_api::transactions::TxnOffsetsRequest;

impl GroupCoordinatorRequest {
    /// Returns the request's name and group for `duramen tap`. See
    /// [`Service::describe`](crate::state_machine::Service::describe).
    pub(super) fn describe(&self) -> Option<(&'static str, &str)> {
        Some(match self {
            Self::Group { group, request, .. } => (name_of(request), group),
            Self::Consumer { group, request, .. } => match request {
                ConsumerRequest::Heartbeat(_) => ("ConsumerHeartbeat", group),
                ConsumerRequest::CheckEpoch(_) => ("CheckEpoch", group),
                ConsumerRequest::Describe => ("DescribeGroup", group),
            },
            Self::Share(group, request, _) => match request {
                ShareRequest::Heartbeat(_) => ("ShareHeartbeat", group),
                ShareRequest::Describe => ("DescribeGroup", group),
                ShareRequest::SetStarts(_) => ("CommitPositions", group),
                ShareRequest::Forget(_) => ("DeletePositions", group),
                ShareRequest::DescribeHint => return None,
            },
            Self::Relayed(group, _) => ("ShareDeliveries", group),
            Self::Transactional(group, request, _) => match request {
                TxnOffsetsRequest::Commit { .. } => ("CommitInTransaction", group),
                TxnOffsetsRequest::Mark(_) => ("MarkPositions", group),
                TxnOffsetsRequest::Pending => ("PendingPositions", group),
            },
            Self::Restore(group, _) => ("RestorePositions", group),
            Self::CleanUp => ("CleanUp", ""),
            Self::List => return None,
        })
    }
}

fn name_of(request: &GroupRequest) -> &'static str {
    match request {
        GroupRequest::Join(_) => "JoinGroup",
        GroupRequest::Sync(_) => "SyncGroup",
        GroupRequest::Heartbeat(_) => "GroupHeartbeat",
        GroupRequest::Leave(_) => "LeaveGroup",
        GroupRequest::Commit(_) => "CommitPositions",
        GroupRequest::Fetch(_) => "FetchPositions",
        GroupRequest::Describe => "DescribeGroup",
        GroupRequest::Delete => "DeleteGroup",
        GroupRequest::DeletePositions(_) => "DeletePositions",
    }
}
