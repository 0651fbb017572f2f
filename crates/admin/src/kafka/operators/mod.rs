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

use duramen_api::confirmed_catalogue::{ConfirmError, ConfirmedCatalogue};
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

/// Returns a catalogue with every change that any node acknowledged before the call.
pub async fn confirm_catalogue(session: &KafkaSession) -> Result<ConfirmedCatalogue, KafkaError> {
    let time = session.app.limits.request_deadline;
    match ConfirmedCatalogue::read_within(&*session.app.control, time).await {
        Ok(catalogue) => Ok(catalogue),
        Err(ConfirmError::Failed(error)) => Err(cluster_error_to_kafka(&error)),
        Err(ConfirmError::TimedOut) => {
            let message = "the controller does not respond: see `duramen cluster status`";
            Err((Code::RequestTimedOut, message.into()))
        }
    }
}
