//! Lets the controller's leader purge deleted topics, and log why.

use crate::task::blocking_if_large;
use duramen_metadata::cluster::planner::due_purges;
use duramen_metadata::cluster::view::ClusterSnapshot;
use duramen_metadata::cluster::{Catalogue, Command, EarlyPurge, PurgeCause};
use duramen_model::Clock;
use slog::{Logger, info, warn};
use std::sync::Arc;
use std::time::Duration;

/// The shortest time between two searches for purges, each of which reads all nodes' reports.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of purges that the controller proposes at once.
const PURGES_MAX: usize = 256;

#[derive(Default)]
pub(super) struct PurgeSchedule {
    /// The monotonic time of the next search.
    due_at: Duration,
    /// The early purges of the previous round's catalogue, or `None` before the first round.
    known: Option<Vec<u64>>,
}

impl PurgeSchedule {
    /// Returns the purges to propose. `now` is the monotonic time.
    pub async fn due(
        &mut self,
        catalogue: &Arc<Catalogue>,
        snapshot: &ClusterSnapshot,
        clock: &dyn Clock,
        now: Duration,
        logger: &Logger,
    ) -> Vec<Command> {
        if now < self.due_at || catalogue.deleted_topics().next().is_none() {
            return Vec::new();
        }
        self.due_at = now + SEARCH_INTERVAL;
        let wall = clock.is_confirmed().then(|| clock.wall());
        let inputs = (Arc::clone(catalogue), snapshot.clone());
        let search = move || due_purges(&inputs.0, &inputs.1, wall);
        let mut purges = blocking_if_large(catalogue.partition_count(), search).await;
        purges.truncate(PURGES_MAX);
        for purge in &purges {
            if let Command::PurgeDeleted { number, cause: PurgeCause::GraceEnded } = purge
                && let Some(topic) = catalogue.topics.by_deletion(*number)
                && let Some(deletion) = &topic.deletion
            {
                info!(logger, "purging a deleted topic, because its grace period has ended";
                    "topic" => deletion.name.as_str(), "id" => topic.id.0);
            }
        }
        purges
    }

    /// Warns of the early purges since the previous call. Some of them are side effects of clients' commands.
    pub fn log_early_purges(&mut self, catalogue: &Catalogue, leads: bool, logger: &Logger) {
        let purges = &catalogue.deletions.early_purges;
        let known = self.known.replace(purges.iter().map(|it| it.deletion.number).collect());
        let Some(known) = known.filter(|_| leads) else { return };
        for EarlyPurge { topic, deletion, cause } in purges {
            if !known.contains(&deletion.number) {
                warn!(logger, "a deleted topic was purged before the end of its grace period";
                    "topic" => deletion.name.as_str(), "id" => topic.0,
                    "reason" => catalogue.describe_purge_cause(*cause));
            }
        }
    }
}
