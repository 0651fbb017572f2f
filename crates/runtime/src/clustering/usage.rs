//! Measures the size and activity of the cluster's partitions, so that rebalancing can choose the partitions that are
//! least disruptive to move.

use duramen_api::cluster_observer::ClusterObserver;
use duramen_api::control::ControlApi;
use duramen_api::end_offsets::{EndOffsetsApi, PartitionOffsetBounds};
use duramen_api::groups::TopicPartition;
use duramen_api::live::LiveCluster;
use duramen_metadata::cluster::Usage;
use duramen_model::{Clock, GroupId, Offset};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// A partition counts as idle if its newest record is older than this many milliseconds.
const IDLE_AFTER_MS: i64 = 60_000;

/// Measures the size and activity of partitions. The controller owns the meter, so the meter uses weak references to
/// avoid a reference cycle.
#[derive(Debug, Clone)]
pub struct PartitionUsageMeter {
    pub control: Weak<dyn ControlApi>,
    pub end_offsets: Weak<dyn EndOffsetsApi>,
    pub live: Arc<LiveCluster>,
    pub clock: Arc<dyn Clock>,
}

impl PartitionUsageMeter {
    /// Measures each partition, by asking its leader for the end offset and the timestamp of the newest record. Returns
    /// `None` while the node is stopping.
    pub async fn measure(&self) -> Option<BTreeMap<GroupId, Usage>> {
        let catalogue = self.control.upgrade()?.catalogue();
        let ends = self.end_offsets.upgrade()?;
        let places = catalogue.partitions().filter_map(|(group, topic, ..)| {
            Some((group, TopicPartition { topic: topic.clone(), partition: group.partition()?.1 }))
        });
        let places: Vec<_> = places.collect();
        let extents = ends.extents(places.iter().map(|(_, at)| (at.clone(), None)).collect()).await;
        let newest = places.iter().zip(&extents).map(|((_, at), extent)| {
            let filled = extent.filter(|extent| records(extent) > 0);
            (at.clone(), filled.map(|extent| Offset(extent.end.0 - 1)))
        });
        let newest: Vec<_> = newest.collect();
        let timed = ends.extents(newest).await;
        let observer = ClusterObserver {
            catalogue: &catalogue,
            me: self.control.upgrade()?.node(),
            gossip: Arc::default(),
            connections: None,
            reports: &self.live.conditions,
        };
        let snapshot = observer.snapshot();
        let idle_before = self.clock.wall().0.saturating_sub(IDLE_AFTER_MS);
        let all = places.iter().zip(extents).zip(timed);
        let usage = all.filter_map(|(((group, at), extent), timed)| {
            let records = records(&extent?);
            let is_old = timed.and_then(|it| it.time).is_some_and(|time| time.0 < idle_before);
            let placement =
                catalogue.topics.get(&at.topic)?.partitions.get(at.partition as usize)?;
            // A partition of unknown size is the last to move.
            let bytes = snapshot.partition_bytes(*group, placement).unwrap_or(u64::MAX);
            Some((*group, Usage { bytes, is_idle: records == 0 || is_old }))
        });
        Some(usage.collect())
    }
}

fn records(extent: &PartitionOffsetBounds) -> u64 {
    extent.end.0.saturating_sub(extent.start.map_or(0, |start| start.0))
}
