//! The Kafka requests that cluster administration tools send.

mod elections;
mod features;
mod log_dirs;
mod node_configs;
mod quorum;
mod quotas;
mod reassignments;
mod throttles;

pub use elections::elect_leaders;
pub use features::update_features;
pub use log_dirs::describe_log_dirs;
pub use node_configs::configs_of_node;
pub use quorum::describe_quorum;
pub use quotas::{alter_quotas, describe_quotas};
pub use reassignments::{alter_reassignments, list_reassignments};
pub use throttles::alter_node;

use duramen_api::control::ControlError;
use duramen_frontends::kafka::admin::{Code, KafkaError, KafkaSession, control_error_code};

/// Converts the failure of a cluster-level operation to a Kafka error.
pub fn cluster_error_to_kafka(error: &ControlError) -> KafkaError {
    let code = match control_error_code(error) {
        Code::TopicAuthorizationFailed => Code::ClusterAuthorizationFailed,
        code => code,
    };
    (code, error.to_string())
}

/// Waits until this node has applied every catalogue change that any node acknowledged before the call.
pub async fn until_confirmed(session: &KafkaSession) -> Result<(), KafkaError> {
    let time = session.app.limits.request_deadline;
    match tokio::time::timeout(time, session.app.control.confirm()).await {
        Ok(confirmed) => confirmed.map_err(|error| cluster_error_to_kafka(&error)),
        Err(_) => {
            let message = "the controller does not respond: see `duramen cluster status`";
            Err((Code::RequestTimedOut, message.into()))
        }
    }
}
