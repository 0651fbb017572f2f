//! The task `tiering`, which makes all requests of a node to its object store. It has a thread of its own, and exists
//! only on a node with a store.

mod deleted;
mod loads;
mod marker;
mod steps;

use super::Registry;
use super::partition::{Partition, PartitionContext, PartitionPlan};
use crate::actors::log::Compactor;
use crate::actors::published::Published;
use crate::actors::tier::{Cache, Due, Tier};
use crate::api::control::ControlApi;
use crate::api::partition::PartitionApi;
use crate::cluster::{LOCAL_RETENTION, LOCAL_RETENTION_BYTES};
use crate::log::LogOptions;
use crate::log::tier::Retention;
use crate::model::{Clock, with_causes};
use crate::node::task;
use crate::supervision::{ActorThread, Shard, Supervisor};
use duramen_store::{Store, StoreError};
use futures_util::future::{BoxFuture, join_all};
use slog::Logger;
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;
use steps::Work;

/// The size at which an object ends, unless segments are smaller. An upload holds its object in memory.
const OBJECT_BYTES_MAX: u64 = 32 << 20;
/// Uploads at a time.
const UPLOADS_MAX: usize = 2;
/// Partitions whose objects are listed or deleted at a time, beside those.
const UPKEEP_MAX: usize = 8;
/// How often the replicas are looked at while none has work.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a listing or an upload may take.
const LONG_REQUEST_MAX: Duration = Duration::from_secs(300);
/// How long any other request may take.
const REQUEST_MAX: Duration = Duration::from_secs(30);

/// Makes a replica tiered if its topic is. The limits in `options` then become the local ones.
pub(super) fn prepare(
    wanted: &PartitionPlan,
    options: &mut LogOptions,
    context: &PartitionContext,
    published: &Published,
) {
    if !wanted.settings.is_tiered() {
        return;
    }
    let (age_max, bytes_max) = (options.retention_age_max, options.retention_bytes_max);
    let local_age = wanted.settings.duration(LOCAL_RETENTION);
    options.retention_age_max = age_max.into_iter().chain(local_age).min();
    let local_bytes = wanted.settings.bytes(LOCAL_RETENTION_BYTES);
    options.retention_bytes_max = bytes_max.into_iter().chain(local_bytes).min();
    let object_bytes = options.segment_bytes_max.min(OBJECT_BYTES_MAX);
    let (retention, cache) = (Retention { age_max, bytes_max }, context.objects.clone());
    published.set_tier(Tier::new(wanted.group, retention, object_bytes, cache));
}

#[derive(Debug, Clone)]
pub(crate) struct Tiering {
    pub store: Store,
    pub is_directory: bool,
    pub candidate: Arc<marker::Candidate>,
    pub cache: Arc<Cache>,
    pub partitions: Registry,
    pub control: Arc<dyn ControlApi>,
    pub compactor: Arc<Compactor>,
    pub clock: Arc<dyn Clock>,
    pub logger: Logger,
}

impl Tiering {
    pub fn spawn(self, root: &Supervisor) {
        let thread = ActorThread::Shard(Shard::new("duramen-tiering"));
        task::spawn_on(root, "tiering", thread, move || self.clone().run());
    }

    async fn run(self) {
        let mut catalogues = self.control.watch();
        let founded = catalogues.wait_for(|catalogue| catalogue.is_founded()).await;
        let Ok(cluster) = founded.map(|catalogue| catalogue.cluster_id.clone()) else { return };
        self.until_marker_is_known().await;
        tokio::join!(
            self.try_store(&cluster),
            self.tend(&cluster, false, UPKEEP_MAX),
            self.tend(&cluster, true, UPLOADS_MAX),
            self.serve_loads(&cluster),
            self.remove_deleted_topics(&cluster),
        );
    }

    fn due(&self, replica: &Partition) -> Due {
        let published = replica.handle.published();
        let due = |tier: &Tier| tier.due(published, replica.handle.leads(), self.clock.wall());
        published.tier().map(due).unwrap_or_default()
    }

    /// Gives each replica with work one turn, `width` at a time, and then begins again.
    async fn tend(&self, cluster: &str, uploads: bool, width: usize) {
        let queue = RefCell::new(Vec::new());
        let has_more = Cell::new(false);
        let refill = || {
            let all = self.partitions.all().into_iter().map(|(_, _, local)| local);
            *queue.borrow_mut() = Vec::from_iter(all.filter(|local| {
                let due = local.started().map(|replica| self.due(replica)).unwrap_or_default();
                if uploads { due.uploads.is_some() } else { due.has_upkeep() }
            }));
        };
        // The first worker that finds the queue empty refills it, so a slow partition holds up only one of them.
        let refilled_at = Cell::new(None::<tokio::time::Instant>);
        let worker = || async {
            loop {
                let is_stale = refilled_at.get().is_none_or(|at| at.elapsed() >= LOOK_INTERVAL);
                if queue.borrow().is_empty() && (has_more.take() || is_stale) {
                    refilled_at.set(Some(tokio::time::Instant::now()));
                    refill();
                }
                let next = queue.borrow_mut().pop();
                match next.as_ref().and_then(|local| Work::new(self, cluster, local)) {
                    Some(work) => {
                        let has_uploaded = work.take_turn(uploads).await;
                        has_more.set(has_more.get() || has_uploaded);
                    }
                    None => tokio::time::sleep(LOOK_INTERVAL).await,
                }
            }
        };
        join_all((0..width).map(|_| worker())).await;
    }
}

/// Makes a request to the store. The error is the end of a sentence for people.
async fn request<T>(
    time: Duration,
    request: BoxFuture<'_, Result<T, StoreError>>,
) -> Result<T, String> {
    match tokio::time::timeout(time, request).await {
        Ok(answer) => {
            answer.map_err(|no| format!("a request to the store failed: {}", with_causes(&no)))
        }
        Err(_) => Err(format!("the store did not answer within {} s", time.as_secs())),
    }
}
