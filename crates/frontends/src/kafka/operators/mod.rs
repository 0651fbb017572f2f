//! The requests of operators' tools, and the permissions on the cluster that they need.

mod elections;
mod log_dirs;
mod node_configs;
mod partitions;
mod quorum;
mod quotas;
mod reassignments;

pub use elections::elect_leaders;
pub use log_dirs::describe_log_dirs;
pub use partitions::describe_topic_partitions;
pub use quorum::describe_quorum;
pub use quotas::{alter_quotas, describe_quotas};
pub use reassignments::{alter_reassignments, list_reassignments};

use super::admin::KafkaError;
use super::errors::{Code, of_control};
use super::session::Session;
use duramen_api::control::ControlError;
use duramen_metadata::access::{ANYONE, Action, Denied};

/// Why the cluster was not changed.
pub fn refused(error: &ControlError) -> KafkaError {
    let code = match of_control(error) {
        Code::TopicAuthorizationFailed => Code::ClusterAuthorizationFailed,
        code => code,
    };
    (code, error.to_string())
}

impl Session {
    fn check_cluster(&self, action: Action) -> Result<(), KafkaError> {
        self.auth.check(action, ANYONE).map_err(|denied| match denied {
            Denied::NotKnownYet { .. } => (Code::NotController, denied.to_string()),
            denied => (Code::ClusterAuthorizationFailed, denied.to_string()),
        })
    }

    /// Checks that the client may see the state of the cluster. As in Kafka, one that may change it may.
    pub(super) fn may_describe_cluster(&self) -> Result<(), KafkaError> {
        if self.auth.may(Action::Admin, ANYONE) {
            return Ok(());
        }
        self.check_cluster(Action::Describe)
    }

    /// Checks that the client may change the cluster. Without access control the same clients may as change topics.
    pub(super) fn may_administer(&self) -> Result<(), KafkaError> {
        if self.is_stranger() {
            let message =
                "the cluster can be changed from the node's own machine, or with a certificate";
            return Err((Code::ClusterAuthorizationFailed, message.into()));
        }
        self.check_cluster(Action::Admin)
    }

    /// Waits until this node has applied every change that any node has acknowledged.
    pub(super) async fn until_confirmed(&self) -> Result<(), KafkaError> {
        let time = self.app.limits.request_deadline;
        match tokio::time::timeout(time, self.app.control.confirm()).await {
            Ok(confirmed) => confirmed.map_err(|error| refused(&error)),
            Err(_) => {
                let message = "the controller does not answer: see `duramen cluster status`";
                Err((Code::RequestTimedOut, message.into()))
            }
        }
    }
}
