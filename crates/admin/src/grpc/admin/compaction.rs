//! Starts compaction runs on all replicas of a topic, and reports their status.

use super::AdminService;
use super::arguments::find_topic;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_metadata::cluster::Topic;
use duramen_model::TopicName;

impl AdminService {
    /// Returns the compaction status of all replicas of a topic. With `start`, first requests a compaction run on each
    /// replica.
    pub(super) async fn compaction_of(
        &self,
        name: &TopicName,
        start: bool,
    ) -> Result<pb::TopicCompaction, Refusal> {
        let catalogue = self.view.catalogue_with(name).await?;
        let topic = find_topic(&catalogue, name)?;
        if start {
            check_supports_compaction(name, topic)?;
        }
        let compaction = self.compaction.as_ref();
        let compaction =
            compaction.ok_or_else(|| Refusal::failed_precondition("this node does not compact"))?;
        Ok(pb::TopicCompaction { replicas: compaction.cluster_status(name, topic, start).await })
    }
}

fn check_supports_compaction(name: &TopicName, topic: &Topic) -> Result<(), Refusal> {
    if topic.settings.asks_compaction() || topic.settings.record_bytes().is_some() {
        return Ok(());
    }
    if topic.internal().is_some() {
        return Err(Refusal::failed_precondition(format!(
            "{name} is an internal topic, which cannot be compacted: the nodes manage its size"
        )));
    }
    let cleanup = if topic.settings.only_reports_compact() {
        topic.settings.compacting_cleanup()
    } else {
        "compact"
    };
    Err(Refusal::failed_precondition(format!(
        "the topic {name} is not compacted; to keep only the newest record of each key: duramen \
         topic alter {name} --set cleanup={cleanup}"
    )))
}
