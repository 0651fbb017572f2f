//! Gives all replicas the same start offset before a topic becomes a table. Each replica applies retention by itself, so
//! some could otherwise keep keys that others have deleted.

use super::{AdminCaller, AdminService};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_frontends::peers::connection_pool::ON_OWN_BEHALF;
use duramen_frontends::refusal::Refusal;
use duramen_metadata::cluster::{Catalogue, Command, Topic, TopicSettings};
use duramen_model::{NodeId, Offset, TopicName};
use futures_util::future::try_join_all;
use pb::log_client::LogClient;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time that a node has to report its start offsets.
const CALL_MAX: Duration = Duration::from_secs(10);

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
        let replicas = topic.partitions.iter().flat_map(|placement| &placement.replicas);
        let nodes: BTreeSet<NodeId> = replicas.map(|replica| replica.id.node()).collect();
        let reports = catalogue.nodes.iter().filter(|(id, _)| nodes.contains(id));
        let reports = reports.map(|(id, node)| async move {
            let request = pb::DescribeRequest { topic: name.to_string() };
            let call = |channel, request| async { LogClient::new(channel).describe(request).await };
            let described = self.links.call_idempotent(&node.rpc_addr, CALL_MAX, ON_OWN_BEHALF, request, call);
            described.await.map_err(|error| {
                Refusal::unavailable(format!(
                    "{name} can become a table only while all its replicas respond, and {} does not \
                     ({}): repeat the command when that node is back",
                    catalogue.node_name(*id),
                    Refusal::from(error)
                ))
            })
        });
        let mut starts = BTreeMap::<u32, BTreeSet<Offset>>::new();
        for replica in try_join_all(reports).await?.into_iter().flat_map(|it| it.partitions) {
            starts.entry(replica.id).or_default().insert(Offset(replica.start_offset));
        }
        let uneven = starts.into_iter().filter(|(_, starts)| starts.len() > 1);
        Ok(uneven.filter_map(|(partition, starts)| Some((partition, *starts.last()?))).collect())
    }
}
