//! The permissions of a client, as the coordinator of a consumer group asks for them. For gRPC and the Kafka port.

use crate::access::{Action, Denied};
use crate::api::groups::{Asker, GroupError, Permissions};
use crate::model::TopicName;
use crate::net::authenticator::AuthContext;
use std::sync::Arc;

/// What goes to the coordinator with each request of this client.
pub fn asker(auth: &AuthContext) -> Asker {
    auth.is_judged().then(|| Arc::new(auth.clone()) as Arc<dyn Permissions>)
}

impl Permissions for AuthContext {
    fn check_consume(&self, topic: Option<&TopicName>) -> Result<(), GroupError> {
        let checked = match topic {
            Some(topic) => self.check(Action::Consume, topic.as_str()),
            None => self.check(Action::Consume, &self.some_object(Action::Consume)),
        };
        checked.map_err(|denied| match denied {
            Denied::NotKnownYet { .. } => GroupError::PolicyUnknown(denied.to_string()),
            // The topic is not named: the client may not know of it. The audit log has it.
            Denied::Forbidden { subject, reason: None, .. } => GroupError::Denied(format!(
                "{subject} not permitted to use this group: that needs consume on all its topics, \
                 or on any topic if it has none; `duramen audit tail` names the topic"
            )),
            denied => GroupError::Denied(denied.to_string()),
        })
    }
}
