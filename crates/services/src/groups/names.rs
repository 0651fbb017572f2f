//! The names under which `duramen tap` shows the coordinator's requests.

use super::GroupCoordinatorRequest;
use duramen_api::groups::GroupRequest;
use duramen_api::groups::assigned::ConsumerGroupRequest;
use duramen_api::groups::share::ShareGroupRequest;
use duramen_api::transactions::TxnOffsetsRequest;

impl GroupCoordinatorRequest {
    /// Returns the request's name and group for `duramen tap`. See
    /// [`Service::describe`](crate::state_machine::Service::describe).
    pub(super) fn describe(&self) -> Option<(&'static str, &str)> {
        Some(match self {
            Self::Group { group, request, .. } => (name_of(request), group),
            Self::Consumer { group, request, .. } => match request {
                ConsumerGroupRequest::Heartbeat(_) => ("ConsumerHeartbeat", group),
                ConsumerGroupRequest::CheckEpoch(_) => ("CheckEpoch", group),
                ConsumerGroupRequest::Describe => ("DescribeGroup", group),
            },
            Self::Share(group, request, _) => match request {
                ShareGroupRequest::Heartbeat(_) => ("ShareHeartbeat", group),
                ShareGroupRequest::Describe => ("DescribeGroup", group),
                ShareGroupRequest::SetStarts(_) => ("CommitPositions", group),
                ShareGroupRequest::Forget(_) => ("DeletePositions", group),
                ShareGroupRequest::DescribeHint => return None,
            },
            Self::Relayed(group, _) => ("ShareDeliveries", group),
            Self::Transactional(group, request, _) => match request {
                TxnOffsetsRequest::Commit { .. } => ("CommitInTransaction", group),
                TxnOffsetsRequest::Mark(_) => ("MarkPositions", group),
                TxnOffsetsRequest::Pending => ("PendingPositions", group),
            },
            Self::Restore(group, _) => ("RestorePositions", group),
            Self::HighestOffset(..) => ("HighestOffset", ""),
            Self::CleanUp => ("CleanUp", ""),
            Self::List | Self::ListPending => return None,
        })
    }
}

fn name_of(request: &GroupRequest) -> &'static str {
    match request {
        GroupRequest::Join(_) => "JoinGroup",
        GroupRequest::Sync(_) => "SyncGroup",
        GroupRequest::Heartbeat(_) => "GroupHeartbeat",
        GroupRequest::Leave(_) => "LeaveGroup",
        GroupRequest::Commit(_) | GroupRequest::Reset(_) | GroupRequest::UndoReset { .. } => {
            "CommitPositions"
        }
        GroupRequest::Fetch(_) => "FetchPositions",
        GroupRequest::Describe => "DescribeGroup",
        GroupRequest::Delete => "DeleteGroup",
        GroupRequest::DeletePositions(_) => "DeletePositions",
    }
}
