//! Removes the tiered objects of deleted topics. The controller's leader does so a week after first finding them.

use super::context::{LONG_REQUEST_TIMEOUT, REQUEST_TIMEOUT, TieringActorDeps, request};
use crate::task::TracedTaskStep;
use bytes::Bytes;
use duramen_metadata::cluster::Catalogue;
use duramen_model::{Clock, Timestamp, TopicId};
use duramen_store::Store;
use slog::{info, warn};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The time for which the objects of a deleted topic are kept.
const GRACE_PERIOD_MS: i64 = 7 * 24 * 60 * 60 * 1000;
/// The interval at which the store is searched for objects of deleted topics.
const SEARCH_INTERVAL: Duration = Duration::from_secs(3600);
/// The interval at which a node checks whether it is the controller's leader. Only that node removes the objects of
/// deleted topics.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

impl TieringActorDeps {
    pub(super) async fn remove_deleted_topics(&self, cluster: &str) {
        let mut due = Instant::now();
        loop {
            sleep(POLL_INTERVAL).await;
            let leads = self.control.node().is_some_and(|me| self.control.leader() == Some(me));
            let may_delete = leads && self.clock.is_confirmed() && !self.backup_holds.is_held();
            if !may_delete || Instant::now() < due {
                continue;
            }
            due = Instant::now() + SEARCH_INTERVAL;
            let swept = async {
                self.check_store(cluster).await?;
                sweep(
                    &self.store,
                    cluster,
                    &self.control.catalogue_with_hidden(),
                    self.clock.wall(),
                )
                .await
            };
            let step = TracedTaskStep::named("SweepDeletedTopics");
            let swept = swept.await;
            step.end(swept.is_ok());
            match swept {
                Ok(0) => {}
                Ok(topics) => {
                    info!(self.logger, "removed the objects of deleted topics"; "topics" => topics);
                }
                Err(error) => {
                    warn!(self.logger, "cannot clean up deleted topics"; "error" => error)
                }
            }
        }
    }
}

/// Deletes the objects of topics that were deleted long enough ago, and returns the number of such topics. A stale
/// catalogue is safe, because topic ids are never reused.
async fn sweep(
    store: &Store,
    cluster: &str,
    catalogue: &Catalogue,
    now: Timestamp,
) -> Result<u32, String> {
    let mut removed = 0;
    for prefix in request(LONG_REQUEST_TIMEOUT, Box::pin(store.list_prefixes(cluster))).await? {
        let Some(number) = last_number::<u32>(&prefix) else { continue };
        if !catalogue.is_purged(TopicId(number)) {
            continue;
        }
        let topic = format!("{cluster}/{number}");
        let marks = format!("{cluster}/{number}/deleted");
        let marked = request(REQUEST_TIMEOUT, Box::pin(store.list(&marks))).await?;
        let since = marked.iter().filter_map(|mark| last_number::<i64>(&mark.key)).max();
        if since.is_some_and(|since| now.0.saturating_sub(since) < GRACE_PERIOD_MS) {
            continue;
        }
        let objects = request(LONG_REQUEST_TIMEOUT, Box::pin(store.list(&topic))).await?;
        if since.is_some() {
            // The object that marks the topic as deleted sorts after the partitions' objects, so it is removed last.
            for object in &objects {
                request(REQUEST_TIMEOUT, Box::pin(store.delete(&object.key))).await?;
            }
            removed += 1;
        } else if !objects.is_empty() {
            let mark = format!("{marks}/{}", now.0);
            request(REQUEST_TIMEOUT, Box::pin(store.put(&mark, Bytes::new()))).await?;
        }
    }
    Ok(removed)
}

fn last_number<N: std::str::FromStr>(key: &str) -> Option<N> {
    key.trim_end_matches('/').rsplit('/').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::cluster::{Topic, TopicSettings};
    use duramen_model::TopicName;

    #[tokio::test]
    async fn only_the_objects_of_a_deleted_topic_go_and_only_after_a_week() {
        let (store, _) = Store::in_memory();
        let all = ["c/1/0/a", "c/1/1/a", "c/10/0/a", "c/11/0/a", "other/1/0/a"];
        for key in all {
            store.put(key, Bytes::new()).await.unwrap();
        }
        let live = Topic {
            id: TopicId(10),
            replication_factor: 1,
            settings: TopicSettings::default(),
            partitions: Vec::new(),
            resized: None,
            deletion: None,
            undeleted_at: None,
        };
        let topics = [(TopicName::new("t").unwrap(), live)].into_iter().collect();
        let catalogue = Catalogue { last_topic: 10, topics, ..Catalogue::default() };
        for (now, removed) in
            [(5, 0), (GRACE_PERIOD_MS + 4, 0), (GRACE_PERIOD_MS + 5, 1), (9 * GRACE_PERIOD_MS, 0)]
        {
            assert_eq!(sweep(&store, "c", &catalogue, Timestamp(now)).await, Ok(removed));
        }
        let left = store.list("").await.unwrap();
        assert_eq!(left.iter().map(|object| &*object.key).collect::<Vec<_>>(), all[2..]);
    }
}
