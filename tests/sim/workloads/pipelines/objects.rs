//! Checks a tiered partition's objects in the store. This also notices a wrong deletion while the replicas still have
//! the records on their disks or in their caches.

use super::features::now_ms;
use super::{Partition, Pipelines};
use crate::story;
use duramen_sim::elapsed;
use std::ops::Range;

/// What the names of a partition's objects say.
#[derive(Debug, Default)]
struct StoredOffsets {
    start: i64,
    /// The offsets of each object that ends after `start`, sorted by their first offset.
    objects: Vec<Range<i64>>,
}

impl Pipelines {
    /// Waits until the leader has applied retention and all deletions to the store, and checks the remaining objects.
    pub(super) async fn check_objects(&self, partition: &Partition, topic_prefix: &str) {
        let prefix = format!("{topic_prefix}/{}", partition.index);
        let clock_ms = now_ms();
        let attempt = async || {
            let stored = self.list_objects(&prefix).await?;
            // The oldest object may stay even if it is partly expired, or takes the partition over its limit.
            let after_oldest = stored.objects.first().map_or(stored.start, |oldest| oldest.end);
            let is_removal_due = stored.start < partition.deleted_by(elapsed())
                || partition.model.borrow().is_retention_due(after_oldest, clock_ms);
            if is_removal_due && !self.has_backups() {
                Err(format!("{prefix} has {stored:?}"))
            } else {
                Ok(stored)
            }
        };
        let stored = self.cluster.retry("old objects are deleted", attempt).await;

        let mut model = partition.model.borrow_mut();
        if let Err(violation) = model.observe_start(stored.start, self.latest_clock_ms()) {
            story::broken(violation.rule, format!("{prefix}: {}", violation.detail));
        }
        let mut covered = stored.start.max(model.deletion_requested);
        for object in &stored.objects {
            if object.start > covered {
                story::broken("no needed object is deleted", format!("{prefix} has {stored:?}"));
            }
            covered = covered.max(object.end);
        }
    }

    async fn list_objects(&self, prefix: &str) -> Result<StoredOffsets, String> {
        let objects = self.cluster.tier.0.list(prefix).await.map_err(|error| error.to_string())?;
        let mut stored = StoredOffsets::default();
        for object in &objects {
            let name = object.key.rsplit('/').next().unwrap();
            match name.split('-').collect::<Vec<_>>()[..] {
                ["start", start] => stored.start = stored.start.max(start.parse().unwrap()),
                [base, end, _, _] => {
                    stored.objects.push(base.parse().unwrap()..end.parse().unwrap())
                }
                _ => {
                    story::broken("the store agrees with the nodes", format!("{prefix} has {name}"))
                }
            }
        }
        stored.objects.retain(|object| object.end > stored.start);
        stored.objects.sort_by_key(|object| object.start);
        Ok(stored)
    }
}
