//! The permissions of a client, as the coordinator of a consumer group asks for them. For gRPC and the Kafka port.

use crate::net::authenticator::AuthContext;
use duramen_model::TopicName;
use duramen_state::access::{Action, Denied};
use duramen_state::api::groups::{CallerPermissions, GroupError, Permissions};
use std::sync::Arc;

/// What goes to the coordinator with each request of this client.
pub fn asker(auth: &AuthContext) -> CallerPermissions {
    auth.is_judged().then(|| Arc::new(auth.clone()) as Arc<dyn Permissions>)
}

impl Permissions for AuthContext {
    fn name(&self) -> &str {
        AuthContext::name(self)
    }

    fn may_consume(&self, topic: &TopicName) -> Result<bool, GroupError> {
        self.permits(&[Action::Consume], topic.as_str()).map_err(group_error)
    }

    fn check_consume(&self, topic: Option<&TopicName>) -> Result<(), GroupError> {
        let checked = match topic {
            Some(topic) => self.check(Action::Consume, topic.as_str()),
            None => self.check(Action::Consume, &self.some_object(Action::Consume)),
        };
        checked.map_err(group_error)
    }
}

fn group_error(denied: Denied) -> GroupError {
    match denied {
        Denied::NotKnownYet { .. } => GroupError::PolicyUnknown(denied.to_string()),
        // The topic is not named: the client may not know of it. The audit log has it.
        Denied::Forbidden { subject, reason: None, .. } => GroupError::Denied(format!(
            "{subject} not permitted to consume a topic that this request to the group concerns; \
             `duramen audit tail` names it"
        )),
        denied => GroupError::Denied(denied.to_string()),
    }
}
