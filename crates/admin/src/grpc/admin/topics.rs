//! Builds the topic descriptions in the responses of `duramen.v1.Admin`.

use super::AdminService;
use super::arguments::{AdminCaller, find_topic};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_frontends::grpc::deadline;
use duramen_frontends::refusal::Refusal;
use duramen_metadata::access::Action;
use duramen_model::TopicName;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The maximum time that the response for a new topic waits for its partitions to elect leaders.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(20);
/// The interval between polls for the leaders of a new topic's partitions. A leader counts only while this node has
/// a connection to it, and connections signal no changes.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl AdminService {
    pub(super) async fn describe(&self, name: &TopicName) -> Result<pb::TopicDescription, Refusal> {
        let mut catalogue = self.view.control.catalogue();
        if !catalogue.topics.contains_key(name) {
            catalogue = self.view.catalogue_with(name).await?;
        }
        let topic = find_topic(&catalogue, name)?;
        Ok(self.view.topic(name, topic))
    }

    /// Describes a topic after a committed change, which `verb` names. The result is never the state before the change,
    /// and no error suggests that nothing was changed.
    pub(super) async fn describe_changed(
        &self,
        name: &TopicName,
        verb: &str,
    ) -> Result<pb::TopicDescription, Refusal> {
        if self.view.control.has_applied_own_changes()
            && let Ok(topic) = self.describe(name).await
        {
            return Ok(topic);
        }
        let change = format!("topic {name} was {verb}");
        Err(self.not_applied(&change, &format!("topic describe {name}")))
    }

    /// Describes a topic that the client `caller` has just created. If the client lacks permission to describe the topic,
    /// it cannot poll until the partitions have leaders, so this function waits for the leaders on its behalf.
    pub(super) async fn describe_new(
        &self,
        caller: &AdminCaller,
        name: &TopicName,
    ) -> Result<pb::TopicDescription, Refusal> {
        let mut topic = self.describe_changed(name, "created").await?;
        if caller.auth.may(Action::Describe, name.as_str()) {
            return Ok(topic);
        }
        // Wait for only half of the call's timeout, because creating the topic has already used part of it.
        let until = Instant::now() + deadline::at_most(2 * ELECTION_WAIT_MAX, &caller.metadata) / 2;
        while topic.partitions.iter().any(|partition| partition.leader == 0)
            && Instant::now() < until
        {
            sleep(POLL_INTERVAL).await;
            // Another client may have deleted the topic by now. The creation still succeeded, so ignore the error.
            let Ok(newer) = self.describe(name).await else { break };
            topic = newer;
        }
        Ok(topic)
    }
}
