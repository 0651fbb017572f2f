//! Gives all replicas the same start offset before a topic becomes a table. Each replica applies retention by itself, so
//! some could otherwise keep keys that others have deleted.

use super::{AdminCaller, AdminService};
use duramen_cluster::refusal::Refusal;
use duramen_metadata::cluster::{Catalogue, Command, Topic, TopicSettings};
use duramen_model::{Offset, TopicName};
use std::collections::{BTreeMap, BTreeSet};

impl AdminService {
    /// Does nothing unless `changes` turn the topic into a table.
    pub(super) async fn prepare_table(
        &self,
        caller: &AdminCaller,
        name: &TopicName,
        changes: &TopicSettings,
    ) -> Result<(), Refusal> {
        let catalogue = self.view.control.catalogue();
        let Some(topic) = catalogue.topics.get(name).filter(|it| !it.settings.is_table()) else {
            return Ok(());
        };
        let after = topic.settings.changed(changes, catalogue.protocol);
        let is_valid = after.check_together(Some(&topic.settings), catalogue.protocol).is_ok();
        let is_replicated = topic.partitions.iter().any(|it| it.replicas.len() > 1);
        if !after.is_table() || !is_valid || !is_replicated {
            return Ok(());
        }
        // Ask once before anything changes, so that a node that is down leaves the topic as it is.
        let mut before = self.uneven_starts(&catalogue, name, topic).await?;
        if topic.settings.has_retention() {
            let mut settings = changes.clone();
            settings.0.remove("key_index");
            let (name, partitions, replication_factor) = (name.clone(), None, None);
            self.change(
                caller,
                Command::AlterTopic { name, partitions, replication_factor, settings },
            )
            .await?;
        }
        before.extend(self.uneven_starts(&catalogue, name, topic).await?);
        if !before.is_empty() {
            // The client needs no permission to delete, because retention has given these records up already.
            let deletion = Command::DeleteRecordsById { name: name.clone(), id: topic.id, before };
            self.view.control.change_for(None, deletion).await?;
        }
        Ok(())
    }

    /// Returns the highest start offset of each partition whose replicas start at different offsets.
    async fn uneven_starts(
        &self,
        catalogue: &Catalogue,
        name: &TopicName,
        topic: &Topic,
    ) -> Result<BTreeMap<u32, Offset>, Refusal> {
        let mut starts = BTreeMap::<u32, BTreeSet<Offset>>::new();
        for (node, replicas) in self.replica_extents(name, topic).await {
            let replicas = replicas.map_err(|error| {
                Refusal::unavailable(format!(
                    "{name} can become a table only while all its replicas respond, and {} does not \
                     ({error}): repeat the command when that node is back",
                    catalogue.node_name(node)
                ))
            })?;
            for replica in replicas {
                starts.entry(replica.partition).or_default().insert(Offset(replica.start));
            }
        }
        let uneven = starts.into_iter().filter(|(_, starts)| starts.len() > 1);
        Ok(uneven.filter_map(|(partition, starts)| Some((partition, *starts.last()?))).collect())
    }
}
