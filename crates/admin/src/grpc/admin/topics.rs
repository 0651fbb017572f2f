//! Checks a topic's plugins, and builds the topic descriptions in the responses of `duramen.v1.Admin`.

use super::AdminService;
use super::arguments::{AdminCaller, find_topic};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_frontends::grpc::deadline;
use duramen_metadata::access::Action;
use duramen_metadata::cluster::{Topic, TopicSettings, restoring_message};
use duramen_model::{DetailedReason, TopicName};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The maximum time that the response for a new topic waits for its partitions to elect leaders.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(20);
/// The interval between polls for the leaders of a new topic's partitions. A leader counts only while this node has
/// a connection to it, and connections signal no changes.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl AdminService {
    /// Rejects `changes` if they make the topic depend on a plugin that this node does not declare, since it would then
    /// take no records.
    pub(super) fn check_plugins(
        &self,
        changes: &TopicSettings,
        present: Option<&Topic>,
    ) -> Result<(), Refusal> {
        let key = "plugin_unavailable";
        if !changes.0.contains_key(key) && !changes.0.contains_key("plugins") {
            return Ok(());
        }
        let before = present.map(|topic| topic.settings.clone()).unwrap_or_default();
        let after = before.changed(changes, self.view.control.catalogue().protocol);
        let handling = after.0.get(key);
        let named = after.0.get("plugins").into_iter().flat_map(|names| names.split(','));
        let missing = named.map(str::trim).find(|it| !it.is_empty() && !self.plugins.contains(*it));
        match missing {
            Some(name) if handling.is_none_or(|it| it != "skip") => Err(Refusal::invalid(format!(
                "this node has no plugin {name:?}, so the topic would reject all records: declare \
                 it on every node first, or set {key}=skip"
            ))),
            _ => Ok(()),
        }
    }

    pub(super) async fn describe(&self, name: &TopicName) -> Result<pb::TopicDescription, Refusal> {
        let mut catalogue = self.view.control.catalogue();
        if !catalogue.topics.contains_key(name) {
            catalogue = self.view.catalogue_with(name).await?;
        }
        if !catalogue.topics.contains_key(name)
            && let Some(hidden) = self.view.control.catalogue_with_hidden().topics.get(name)
            && let Some(origin) = hidden.settings.restoring()
        {
            return Err(Refusal::not_found(restoring_message(name, origin))
                .with_detailed_reason(DetailedReason::UnknownTopic));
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
        if caller.auth.may(Action::Describe, name.as_str()) {
            return self.describe_changed(name, "created").await;
        }
        self.describe_led(caller, name, "created").await
    }

    /// Like [`AdminService::describe_changed`], but waits for a while until all partitions have leaders.
    pub(super) async fn describe_led(
        &self,
        caller: &AdminCaller,
        name: &TopicName,
        verb: &str,
    ) -> Result<pb::TopicDescription, Refusal> {
        let mut topic = self.describe_changed(name, verb).await?;
        // Wait for only half of the call's timeout, because the change has already used part of it.
        let until = Instant::now() + deadline::at_most(2 * ELECTION_WAIT_MAX, &caller.metadata) / 2;
        while topic.partitions.iter().any(|partition| partition.leader == 0)
            && Instant::now() < until
        {
            sleep(POLL_INTERVAL).await;
            // Another client may have deleted the topic by now. The change still succeeded, so ignore the error.
            let Ok(newer) = self.describe(name).await else { break };
            topic = newer;
        }
        Ok(topic)
    }
}
