//! Builds the command that deletes a topic, so that a request that arrives late spares a newer topic of the same name.

use duramen_api::control::{ControlApi, ControlError};
use duramen_metadata::cluster::Command;
use duramen_model::{Feature, Timestamp, TopicId, TopicName};
use std::time::Duration;

/// Returns the command that deletes the topic which this node knows as `name`.
///
/// The round trip to the controller's leader also gives the port time to notice that the client has given up, which
/// cancels the request.
pub(crate) async fn command(
    control: &dyn ControlApi,
    name: TopicName,
    time: Duration,
) -> Result<Command, ControlError> {
    let id_now = || control.catalogue_with_hidden().topics.get(&name).map(|topic| topic.id);
    let known = id_now();
    crate::users::confirm_catalogue(control, time).await?;
    if !control.catalogue().supports(Feature::DeleteTopicById) {
        return Ok(Command::DeleteTopic { name });
    }
    // No topic has the id 0, so the controller says that there is none.
    let id = known.or_else(id_now).unwrap_or(TopicId(0));
    Ok(Command::DeleteTopicById { name, id, at: Timestamp::default() })
}
