//! The interface through which a node reads and changes the cluster's catalogue, whichever node leads the controller.

use super::partition::PartitionStatus;
use bytes::Bytes;
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::{
    Catalogue, Command, NodeReport, OnBehalf, Outcome, QuotaChange, Rejection, UserChange, Users,
};
use duramen_model::{Disposition, NodeId};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A pending response from the controller.
pub type Answering<T> = Pin<Box<dyn Future<Output = Result<T, ControlError>> + Send>>;

/// Resolves once the cluster has been bootstrapped and this node's catalogue has caught up, so that it lists all topics
/// and nodes. Never resolves if the node stops first.
pub async fn until_complete(control: &dyn ControlApi) {
    until_catalogue(control, |_| control.has_loaded()).await;
}

/// Resolves once the catalogue satisfies `condition`, or never if the node stops first. `condition` is called whenever
/// the catalogue changes or becomes current.
pub async fn until_catalogue(control: &dyn ControlApi, condition: impl Fn(&Catalogue) -> bool) {
    let mut catalogues = control.watch();
    loop {
        // Release the channel's lock first, because `condition` may read the catalogue from `control`.
        let catalogue = catalogues.borrow_and_update().clone();
        if condition(&catalogue) {
            return;
        }
        drop(catalogue);
        if catalogues.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// The interface through which a node reads and changes the catalogue. Callable from any thread.
///
/// The defaults of `is_current`, `confirm` and `has_applied_own_changes` suit only a catalogue that is not replicated.
pub trait ControlApi: Send + Sync + fmt::Debug {
    /// The catalogue as this node has applied it, without the topics that are being restored.
    fn catalogue(&self) -> Arc<Catalogue>;

    /// Subscribes to changes of the catalogue. The receiver is also notified when the catalogue becomes current, when
    /// the node gets its id, and when it starts or stops joining.
    fn watch(&self) -> watch::Receiver<Arc<Catalogue>>;

    /// Returns the catalogue including the topics that are being restored, for the components that place and run
    /// replicas.
    fn catalogue_with_restoring(&self) -> Arc<Catalogue> {
        self.catalogue()
    }

    /// Subscribes to changes of the catalogue that includes the topics being restored.
    fn watch_with_restoring(&self) -> watch::Receiver<Arc<Catalogue>> {
        self.watch()
    }

    /// Returns whether this node's catalogue includes every change that was committed before the node started. It may
    /// still lack any later change.
    fn is_current(&self) -> bool {
        true
    }

    /// Returns whether the cluster exists, and this node has caught up with its catalogue once since it started. That
    /// stays true on an isolated node, so it is no substitute for a `ConfirmedCatalogue`.
    fn has_loaded(&self) -> bool {
        self.is_current() && self.catalogue().is_founded()
    }

    /// Resolves once this node has applied everything that was committed before the call. Sends a request to the
    /// controller's leader, which confirms its leadership with a majority. The caller must apply a timeout.
    fn confirm(&self) -> Answering<()> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Returns the status of the attempt to join a cluster, or `None` if this node is not joining.
    fn joining(&self) -> Option<Joining> {
        None
    }

    /// Returns this node's id, or `None` until it is a member.
    fn node(&self) -> Option<NodeId>;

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

    /// Returns this node's copy of the users. [`ControlApi::watch`] also notifies its receivers when the users change.
    fn users(&self) -> Arc<Users> {
        Arc::default()
    }

    /// Changes a user through the controller's leader. `by` has the same meaning as in [`ControlApi::change_for`].
    fn change_users(&self, _by: Option<OnBehalf>, _change: UserChange) -> Answering<Outcome> {
        let message = "this node belongs to no cluster, and stores no users".into();
        Box::pin(std::future::ready(Err(ControlError::Invalid { message })))
    }

    /// Changes a quota through the controller's leader. `by` has the same meaning as in `change_for`. The new quota can
    /// be read with [`ControlApi::users`].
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

    /// Returns whether a recovery has given this node up. [`ControlApi::watch`] notifies its receivers of that.
    fn is_given_up(&self) -> bool {
        false
    }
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
