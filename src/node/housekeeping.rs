//! Starts the housekeeping actor, and provides it with the list of logs to maintain.

use duramen_actors::housekeeping::{self, HousekeepingActor, HousekeepingTarget};
use duramen_hooks::knob;
use duramen_log::SpaceAccount;
use duramen_runtime::clustering::ClusterComponentStarter;
use duramen_runtime::replicas::LocalReplicaRegistry;
use duramen_supervision::{ActorThread, Supervisor};
use std::sync::Arc;
use std::time::Duration;

/// The interval between retention and checkpoint runs.
const INTERVAL: Duration = Duration::from_secs(5);

/// Starts regular housekeeping for the logs of all partitions and of the controller.
pub(crate) fn spawn(
    root: &Supervisor,
    partitions: LocalReplicaRegistry,
    home: Option<Arc<ClusterComponentStarter>>,
    space: Arc<SpaceAccount>,
) {
    let watched: housekeeping::ListPartitions = Arc::new(move || {
        let all = partitions.all();
        let controller = home.as_ref().and_then(|home| home.group());
        let started = all.iter().filter_map(|(_, _, local)| local.started());
        let watched = started.chain(&controller).map(|partition| HousekeepingTarget {
            log: partition.log.clone(),
            handle: partition.handle.clone(),
            has_age_limit: {
                let options = &partition.plan.config().options;
                options.retention_age_max.is_some() || options.segment_age_max.is_some()
            },
            has_excess: partition.plan.excess().is_some_and(|excess| {
                let has_closed = excess.size_bytes > excess.open_bytes;
                excess.closes_for_store || has_closed && excess.kept_file_bytes.is_none()
            }),
        });
        watched.collect()
    });
    let interval =
        knob!("housekeeping.interval", INTERVAL, [Duration::from_secs(1), Duration::from_secs(2)]);
    let _ = root.child(housekeeping::spec(), ActorThread::Control, move |_, env| {
        HousekeepingActor::new(env, Arc::clone(&watched), Arc::clone(&space), interval)
    });
}
