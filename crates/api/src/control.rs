//! The interface to the controller: how a node reads and changes the cluster's catalogue, whichever node leads it.

use super::partition::PartitionStatus;
use bytes::Bytes;
use duramen_metadata::cluster::{
    Catalogue, Command, NodeReport, OnBehalf, Outcome, QuotaChange, Rejection, UserChange, Users,
};
use duramen_model::{Disposition, NodeId};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

// The name in earlier releases.
#[doc(hidden)]
pub use NodeJoinRequest as JoinAsked;

/// A pending answer.
pub type Answering<T> = Pin<Box<dyn Future<Output = Result<T, ControlError>> + Send>>;

/// Resolves once the catalogue is current and belongs to a founded cluster, so that it lists all topics and nodes.
/// Never resolves if the node stops first.
pub async fn until_complete(control: &dyn ControlApi) {
    until_catalogue(control, |catalogue| control.is_current() && catalogue.is_founded()).await;
}

/// Resolves once `condition` holds. It is checked whenever the catalogue changes or becomes current, and must not
/// read the catalogue from `control`. Never resolves if the node stops first.
pub async fn until_catalogue(control: &dyn ControlApi, condition: impl Fn(&Catalogue) -> bool) {
    let mut catalogues = control.watch();
    let has_stopped = catalogues.wait_for(|catalogue| condition(catalogue)).await.is_err();
    if has_stopped {
        std::future::pending::<()>().await;
    }
}

/// Everything that a node may do with the catalogue. Callable from any thread.
pub trait ControlApi: Send + Sync + fmt::Debug {
    /// The catalogue as this node has applied it, without the topics that are being restored.
    fn catalogue(&self) -> Arc<Catalogue>;

    /// Follows the catalogue as it changes. The receiver is also notified when the catalogue becomes current.
    fn watch(&self) -> watch::Receiver<Arc<Catalogue>>;

    /// The catalogue with those topics, for the parts that place and run replicas.
    fn catalogue_with_restoring(&self) -> Arc<Catalogue> {
        self.catalogue()
    }

    /// Follows that one.
    fn watch_with_restoring(&self) -> watch::Receiver<Arc<Catalogue>> {
        self.watch()
    }

    /// Whether the catalogue is at least as new as the start of this node. If so,
    /// what is missing from it does not exist, or was created only just now.
    fn is_current(&self) -> bool {
        true
    }

    /// Resolves once this node has applied all that was committed when this was called. Asks the controller's
    /// leader, which confirms with a majority that it still leads. The caller limits the time.
    fn confirm(&self) -> Answering<()> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// How the attempt to join a cluster is going; `None` if this node is not joining.
    fn joining(&self) -> Option<Joining> {
        None
    }

    /// This node's number; `None` until it is a member.
    fn node(&self) -> Option<NodeId>;

    /// The node that leads the controller, as far as this one knows.
    fn leader(&self) -> Option<NodeId>;

    /// The status of this node's replica of the controller's group; `None` until it has one.
    fn status(&self) -> Option<PartitionStatus> {
        None
    }

    /// Changes the catalogue on this node's own behalf, at whichever node leads the controller.
    /// Resolves once this node has applied the command too, or some seconds after it was committed.
    fn change(&self, command: Command) -> Answering<Outcome> {
        self.change_for(None, command)
    }

    /// The same on behalf of a client, whose permission is checked again when the command is applied.
    fn change_for(&self, by: Option<OnBehalf>, command: Command) -> Answering<Outcome>;

    /// The users as this node has applied them. [`ControlApi::watch`] also reports their changes.
    fn users(&self) -> Arc<Users> {
        Arc::default()
    }

    /// Changes a user, as [`ControlApi::change_for`] changes the catalogue.
    fn change_users(&self, _by: Option<OnBehalf>, _change: UserChange) -> Answering<Outcome> {
        let message = "this node belongs to no cluster, and stores no users".into();
        Box::pin(std::future::ready(Err(ControlError::Invalid { message })))
    }

    /// Changes a quota in the same way. [`ControlApi::users`] has the result.
    fn change_quota(&self, _by: Option<OnBehalf>, _change: QuotaChange) -> Answering<Outcome> {
        let message = "this node belongs to no cluster, and stores no quotas".into();
        Box::pin(std::future::ready(Err(ControlError::Invalid { message })))
    }

    /// Carries out an encoded command from another node, if this
    /// node leads the controller. It is never forwarded again.
    fn change_here(&self, command: Bytes) -> Answering<Answered<Bytes>>;

    /// Lets a new node join the cluster, if this node leads the controller.
    fn join_here(&self, asked: NodeJoinRequest) -> Answering<Answered<Joined>>;

    /// A member reports that this node was removed, and the catalogue shows it from now on. The record
    /// of the removal may never arrive here, as a removed node is sent no more records. Removal is
    /// final, so the word of one member is enough. Does nothing for a node that belongs to no group.
    fn told_of_removal(&self) {}
}

/// An answer, or where to get it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answered<T> {
    /// The answer.
    Here(T),
    /// This node does not lead the controller: ask at this address.
    AskAt(String),
}

/// The request of a node that wants to join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeJoinRequest {
    /// What the node says of itself.
    pub node: NodeReport,
    /// The cluster that its data directory belongs to; empty if none yet.
    pub cluster_id: String,
}

/// The answer to a node that has become a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joined {
    pub cluster_id: String,
    /// The node's number from now on.
    pub node: NodeId,
    /// The members: number, uuid, address.
    pub members: Vec<(NodeId, String, String)>,
}

/// A node's attempt to join a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joining {
    /// The addresses that it asks; empty if it knows none.
    pub asks: Vec<String>,
    /// When the attempt began (monotonic time).
    pub since: Duration,
    /// The last answer.
    pub answer: String,
}

/// Why the controller did not carry out a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    /// The catalogue rejected the command; nothing was changed.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The controller accepts no commands now, for example without a leader; nothing was changed.
    #[error("{message}")]
    Unavailable {
        /// What is missing, and what to look at.
        message: String,
        /// When to try again.
        retry_after: Duration,
    },
    /// It is not known whether the change was made.
    #[error("{message}")]
    Unknown {
        /// What happened.
        message: String,
    },
    /// The request is malformed.
    #[error("{message}")]
    Invalid {
        /// What is wrong with it.
        message: String,
    },
}

impl ControlError {
    /// Who must act: always the caller.
    pub fn disposition(&self) -> Disposition {
        Disposition::TellCaller
    }
}
