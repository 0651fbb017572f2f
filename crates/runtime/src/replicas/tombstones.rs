//! The task that tells each compacted replica which tombstones it may remove, based on how far the other replicas have
//! compacted.

use super::partition::RunningReplica;
use super::topics::NodeTopicService;
use crate::replicas::group_health::name_of;
use crate::tree::task;
use duramen_actors::log::history::NodeHistoryState;
use duramen_actors::task::TracedTaskStep;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::storage::compaction::CompactionApi;
use duramen_history::{Event, TombstoneExpiryOffsetLimit};
use duramen_metadata::cluster::{Catalogue, Topic};
use duramen_model::{NodeId, Offset, TopicName};
use duramen_supervision::Supervisor;
use futures_util::StreamExt;
use std::sync::Arc;
use std::time::Duration;

/// How long the replicas' requests for a tombstone expiry limit are collected, so that one call to each other node
/// covers all partitions of a topic.
const BATCHING_DELAY: Duration = Duration::from_millis(20);
/// The maximum number of topics whose compaction progress is requested from other nodes at the same time.
const TOPICS_MAX: usize = 8;

/// Spawns the task that coordinates the expiry of tombstones between replicas, as a child of `root`.
pub fn spawn(
    root: &Supervisor,
    topics: NodeTopicService,
    compaction: Arc<dyn CompactionApi>,
    history: Arc<NodeHistoryState>,
) {
    task::spawn(root, "tombstones", move || {
        run(topics.clone(), Arc::clone(&compaction), Arc::clone(&history))
    });
}

/// Returns the offset below which this replica no longer needs the other replicas to keep their tombstones. The replica
/// reports this offset to them.
pub(super) fn due_before(replica: &RunningReplica) -> Offset {
    let retention = replica.plan.config().rules.tombstone_retention;
    let now = replica.plan.clock.wall();
    let store = replica.handle.published().history().store();
    store.map_or(Offset(0), |store| store.view().list().tombstones_due_before(retention, now))
}

async fn run(
    topics: NodeTopicService,
    compaction: Arc<dyn CompactionApi>,
    history: Arc<NodeHistoryState>,
) {
    let mut catalogues = topics.control().watch();
    loop {
        let catalogue = catalogues.borrow_and_update().clone();
        let is_current = catalogue.has_loaded();
        let compacted = catalogue.topics.compacted().filter(|_| is_current);
        futures_util::stream::iter(compacted)
            .for_each_concurrent(TOPICS_MAX, |(name, topic)| {
                send_expiry_limits(&topics, &*compaction, &catalogue, name, topic)
            })
            .await;
        tokio::select! {
            changed = catalogues.changed() => if changed.is_err() { return },
            () = history.expiry_limit_requested.notified() => {}
        }
        tokio::time::sleep(BATCHING_DELAY).await;
    }
}

/// Tells the local replicas of a topic up to which offset they may remove tombstones, if they have requested that.
async fn send_expiry_limits(
    topics: &NodeTopicService,
    compaction: &dyn CompactionApi,
    catalogue: &Catalogue,
    name: &TopicName,
    topic: &Topic,
) {
    let mut requesters = Vec::new();
    for (number, local) in topics.partitions.of_topic(name.as_str()) {
        let placement = topic.partitions.get(number as usize);
        let (Some(placement), Some(started)) = (placement, local.started()) else { continue };
        let replicas: Vec<_> = placement.replicas.iter().map(|replica| replica.id).collect();
        // Skip a local replica that the catalogue does not list for this partition. It belongs to an earlier topic of
        // the same name, or has been moved away from this node.
        if replicas.contains(&local.plan.replica_id) {
            let history = started.handle.published().history();
            let state = history.state();
            if state.expiry().replicas() != replicas {
                history.send_event(Event::ReplicasAre(replicas.clone()));
            }
            requesters.extend(
                state.expiry().is_awaiting_response().then(|| (number, started.clone(), replicas)),
            );
        }
    }
    if requesters.is_empty() {
        return;
    }
    let step = TracedTaskStep::begin("AskReplicas", || format!("AskReplicas({name})"));
    let reports = compaction.cluster_status(name, topic, false).await;
    step.end(true);
    for (number, replica, replicas) in requesters {
        let first = reports.partition_point(|one| one.partition < number);
        let same = reports[first..].iter().take_while(|one| one.partition == number);
        let others = same.filter(|one| one.node != replica.plan.me.node().0);
        let limit = limit_after_undelete(topic, &replica)
            .unwrap_or_else(|| strictest_limit(catalogue, others));
        // The response may be lost if the log actor is down. The actor then repeats its request after it restarts.
        replica.handle.published().history().send_event(Event::ExpiryAllowed(limit, replicas));
    }
}

/// Keeps all tombstones for their whole retention after an undelete, because nobody could read them before it.
fn limit_after_undelete(
    topic: &Topic,
    replica: &RunningReplica,
) -> Option<TombstoneExpiryOffsetLimit> {
    let elapsed_ms = replica.plan.clock.wall().0.saturating_sub(topic.undeleted_at?.0);
    let retention = replica.plan.config().rules.tombstone_retention;
    (Duration::from_millis(elapsed_ms.max(0).unsigned_abs()) < retention).then(|| {
        TombstoneExpiryOffsetLimit::not_yet(
            "the topic was undeleted less than delete.retention.ms ago",
        )
    })
}

/// Returns the strictest limit on tombstone expiry that the other replicas report. If a replica has not reported its
/// progress, no tombstone may expire.
fn strictest_limit<'r>(
    catalogue: &Catalogue,
    others: impl Iterator<Item = &'r pb::ReplicaCompaction>,
) -> TombstoneExpiryOffsetLimit {
    let limits = others.map(|other| {
        let node = name_of(catalogue, NodeId(other.node));
        match other.compaction.as_ref().map(|status| status.tombstones_due_before) {
            Some(Some(offset)) => TombstoneExpiryOffsetLimit {
                kept_from: Offset(offset),
                reason: format!(
                    "the replica on {node} still has the older records, or had them less than \
                     delete.retention.ms ago"
                ),
            },
            Some(None) => TombstoneExpiryOffsetLimit::not_yet(format!(
                "{node} runs an older version, which does not report what it has removed"
            )),
            None if other.error.is_empty() => TombstoneExpiryOffsetLimit::not_yet(format!(
                "the replica on {node} does not compact yet"
            )),
            None => TombstoneExpiryOffsetLimit::not_yet(format!(
                "{node} is unreachable or not ready: {}",
                other.error
            )),
        }
    });
    let strictest = limits.min_by_key(|limit| limit.kept_from);
    strictest.unwrap_or(TombstoneExpiryOffsetLimit {
        kept_from: Offset(u64::MAX),
        reason: String::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_strictest_replica_decides_and_an_absent_or_old_one_allows_nothing() {
        let report = |node, status: Option<Option<u64>>, error: &str| pb::ReplicaCompaction {
            partition: 0,
            node,
            compaction: status
                .map(|due| pb::Compaction { tombstones_due_before: due, ..Default::default() }),
            error: error.into(),
        };
        assert_eq!(strictest_limit(&Catalogue::default(), [].iter()).kept_from, Offset(u64::MAX));
        for (other, kept_from, words) in [
            (report(3, Some(Some(7)), ""), 7, "node 3 still has the older records"),
            (report(3, Some(None), ""), 0, "node 3 runs an older version"),
            (report(3, None, ""), 0, "node 3 does not compact yet"),
            (report(3, None, "no answer"), 0, "node 3 is unreachable or not ready: no answer"),
        ] {
            let found = strictest_limit(
                &Catalogue::default(),
                [report(2, Some(Some(9)), ""), other].iter(),
            );
            assert_eq!(found.kept_from, Offset(kept_from));
            assert!(found.reason.contains(words), "{}", found.reason);
        }
    }
}
