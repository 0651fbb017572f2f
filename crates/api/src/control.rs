//! The interface through which a node reads and changes the cluster's catalogue, whichever node leads the controller.

use super::image::{ClusterImage, ImageChannel, ImageReceiver};
use super::partition::PartitionStatus;
use bytes::Bytes;
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::{
    Catalogue, Command, NodeReport, OnBehalf, Outcome, QuotaChange, Rejection, UserChange,
};
use duramen_model::{Disposition, NodeId};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// A pending response from the controller.
pub type Answering<T> = Pin<Box<dyn Future<Output = Result<T, ControlError>> + Send>>;

/// Resolves once the cluster has been bootstrapped and this node's catalogue has caught up, so that it lists all topics
/// and nodes. Never resolves if the node stops first.
pub async fn until_complete(control: &dyn ControlApi) {
    until_catalogue(control, ClusterImage::has_loaded).await;
}

/// Resolves once the image satisfies `condition`, or never if the node stops first.
pub async fn until_catalogue(control: &dyn ControlApi, condition: impl Fn(&ClusterImage) -> bool) {
    let mut images = control.watch();
    loop {
        // Release the channel's lock first, because `condition` may read the image from `control`.
        let image = images.borrow_and_update().clone();
        if condition(&image) {
            return;
        }
        drop(image);
        if images.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// The interface through which a node reads and changes the catalogue. Callable from any thread.
///
/// The defaults of `confirm` and `has_applied_own_changes` suit only a catalogue that is not replicated.
pub trait ControlApi: Send + Sync + fmt::Debug {
    /// Returns the channel in which this node's image is published.
    fn images(&self) -> &ImageChannel;

    fn image(&self) -> Arc<ClusterImage> {
        self.images().now()
    }

    fn watch(&self) -> ImageReceiver {
        self.images().watch()
    }

    /// Returns [`ClusterImage::catalogue`], for a caller that needs nothing else of the image.
    fn catalogue(&self) -> Arc<Catalogue> {
        Arc::clone(self.image().catalogue())
    }

    /// Returns [`ClusterImage::with_hidden`], likewise.
    fn catalogue_with_hidden(&self) -> Arc<Catalogue> {
        Arc::clone(self.image().with_hidden())
    }

    /// Resolves once this node has applied everything that was committed before the call. Sends a request to the
    /// controller's leader, which confirms its leadership with a majority. The caller must apply a timeout.
    fn confirm(&self) -> Answering<()> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Returns this node's id, or `None` until it is a member.
    fn node(&self) -> Option<NodeId> {
        self.image().node
    }

    /// Returns the controller's leader, as far as this node knows.
    fn leader(&self) -> Option<NodeId>;

    /// Returns the status of this node's replica in the controller's Raft group, or `None` if it has no replica yet.
    fn status(&self) -> Option<PartitionStatus> {
        None
    }

    /// Sends a catalogue change to the controller's leader, on this node's own behalf. Resolves once this node has
    /// applied the command too. If this node lags behind, the future resolves anyway a few seconds after the commit.
    fn change(&self, command: Command) -> Answering<Outcome> {
        self.change_for(None, command)
    }

    /// Like `change`, but on behalf of a client, whose permission is checked again when the command is applied.
    fn change_for(&self, by: Option<OnBehalf>, command: Command) -> Answering<Outcome>;

    /// Returns whether this node has applied all of its changes that have resolved. If not, its catalogue must not be
    /// presented as the result of such a change.
    fn has_applied_own_changes(&self) -> bool {
        true
    }

    /// Changes a user through the controller's leader. `by` has the same meaning as in [`ControlApi::change_for`].
    fn change_users(&self, _by: Option<OnBehalf>, _change: UserChange) -> Answering<Outcome> {
        let message = "this node belongs to no cluster, and stores no users".into();
        Box::pin(std::future::ready(Err(ControlError::Invalid { message })))
    }

    /// Changes a quota through the controller's leader. `by` has the same meaning as in `change_for`.
    fn change_quota(&self, _by: Option<OnBehalf>, _change: QuotaChange) -> Answering<Outcome> {
        let message = "this node belongs to no cluster, and stores no quotas".into();
        Box::pin(std::future::ready(Err(ControlError::Invalid { message })))
    }

    /// Changes an option of the cluster, like [`ControlApi::change_quota`].
    fn change_option(&self, _by: Option<OnBehalf>, _change: OptionChange) -> Answering<Outcome> {
        let message = "this node belongs to no cluster, and stores no options of one".into();
        Box::pin(std::future::ready(Err(ControlError::Invalid { message })))
    }

    /// Executes an encoded command that another node has forwarded, provided that this node leads the controller. The
    /// command is never forwarded a second time.
    fn change_here(&self, command: Bytes) -> Answering<Answered<Bytes>>;

    /// Lets a new node join the cluster, if this node leads the controller.
    fn join_here(&self, request: NodeJoinRequest) -> Answering<Answered<Joined>>;

    /// Marks this node as removed in its own catalogue, after a member reported the removal. The removal record itself
    /// may never arrive, because a removed node receives no more records. Removal is final, so one member's report is
    /// enough. Does nothing if this node's catalogue does not list the node as a member.
    fn told_of_removal(&self) {}

    /// Records a member's report that a recovery has given this node up.
    fn mark_given_up(&self) {}
}

/// A response, or a redirect to the controller's leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answered<T> {
    /// This node handled the request itself, with this result.
    Here(T),
    /// This node does not lead the controller. The caller should retry at the given address.
    AskAt(String),
}

/// A node's request to join the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeJoinRequest {
    /// The joining node's description of itself.
    pub node: NodeReport,
    /// The cluster that the node's data directory belongs to, or an empty string if there is none yet.
    pub cluster_id: String,
}

/// The response to a successful join request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joined {
    pub cluster_id: String,
    /// The id assigned to the node.
    pub node: NodeId,
    pub members: Vec<KnownMember>,
}

/// A member of the cluster that a node has joined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownMember {
    pub node: NodeId,
    pub uuid: String,
    pub rpc_addr: String,
    /// The name that the member's certificate must have.
    pub name: String,
}

/// A node's attempt to join a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joining {
    /// The addresses to which the node sends join requests. Empty if it knows none.
    pub asks: Vec<String>,
    /// The monotonic time at which the attempt began.
    pub since: Duration,
    /// The most recent response to a join request.
    pub answer: String,
    /// Whether the last response was that a member already has this node's name.
    pub is_name_taken: bool,
}

/// The reason why the controller did not execute a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    /// The catalogue rejected the command; nothing was changed.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The controller cannot accept commands at the moment, for example because it has no leader. Nothing was changed.
    #[error("{message}")]
    Unavailable {
        /// A message that tells the user why the controller is unavailable, and what to check.
        message: String,
        /// The delay before the caller should retry.
        retry_after: Duration,
    },
    /// It is not known whether the change was made.
    #[error("{message}")]
    Unknown {
        /// A description of why the outcome is unknown.
        message: String,
    },
    /// The request is malformed.
    #[error("{message}")]
    Invalid {
        /// A description of what is wrong with the request.
        message: String,
    },
}

impl ControlError {
    /// Returns who must handle the error, which is always the caller.
    pub fn disposition(&self) -> Disposition {
        Disposition::TellCaller
    }
}
