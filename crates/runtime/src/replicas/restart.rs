//! Stops a replica for a change to its files, and starts it again.

use super::{Partitions, ReconcileError, SharedLocalReplicasState};
use crate::tree::task::blocking;
use duramen_model::TopicName;
use std::path::Path;
use std::sync::Arc;

impl Partitions {
    /// Calls the blocking function `change` with a replica's directory while its log is closed. Returns `None` if this
    /// node has no such replica. If this call fails or is cancelled, the replica may stay stopped until the next call.
    pub(crate) async fn while_stopped<T: Send + 'static>(
        &self,
        topic: &TopicName,
        partition: u32,
        change: impl FnOnce(&Path) -> T + Send + 'static,
    ) -> Result<Option<T>, ReconcileError> {
        let lock = Arc::clone(&self.0.seen_incarnation).lock_owned().await;
        let Some(local) = self.0.registry.local(topic.as_str(), partition) else { return Ok(None) };
        let entry = (topic.clone(), partition, local);
        self.remove_one(&entry).await?;
        let (topic, _, local) = entry;
        let partitions = self.clone();
        let restarted = blocking(move || {
            let SharedLocalReplicasState { context, registry, .. } = &*partitions.0;
            let changed = change(&local.plan.directory(&context.settings));
            let restarted = partitions.recover_listed(local.plan.clone());
            registry.put(vec![(topic, partition, restarted)]);
            // The thread holds the lock, because it keeps running if the caller is restarted.
            drop(lock);
            changed
        });
        Ok(Some(restarted.await))
    }

    /// Returns whether [`Partitions::while_stopped`] has stopped a replica, and not started it again.
    pub(crate) fn is_left_stopped(&self, topic: &str, partition: u32) -> bool {
        let local = self.0.registry.local(topic, partition);
        let groups = &self.0.context.groups;
        local.is_some_and(|local| {
            local.started().is_some() && groups.get(local.plan.group).is_none()
        })
    }
}
