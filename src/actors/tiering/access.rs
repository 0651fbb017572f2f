//! The tiering resources that a node's replicas share: the reference to the actor, the concurrency limits, and the
//! cache.

use super::activities::ActiveStoreRequests;
use super::cache::TieredObjectCache;
use super::{TieringActor, UPLOADS_MAX};
use duramen_model::memory::{MemoryBudget, MemoryCharge, MemoryPool};
use duramen_supervision::ActorRef;
use std::sync::{Arc, OnceLock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of replicas that list or delete objects concurrently. Uploading replicas have a separate limit.
const MAINTENANCE_MAX: usize = 8;

/// Access to the object store. There is one per node with a store, and it outlives restarts of the tiering actor.
#[derive(Debug)]
pub struct SharedObjectStoreHandle {
    pub cache: TieredObjectCache,
    pub activities: ActiveStoreRequests,
    /// The tiering actor. It needs the registry of partitions, so this field is set after the partitions are built,
    /// though before any actor runs.
    actor: OnceLock<ActorRef<TieringActor>>,
    maintenance: Arc<Semaphore>,
    uploads: Arc<Semaphore>,
    upload_memory: MemoryPool,
}

impl SharedObjectStoreHandle {
    pub fn new(memory: &MemoryBudget) -> Self {
        Self {
            cache: TieredObjectCache::new(&memory.caches),
            upload_memory: memory.maintenance.clone(),
            activities: ActiveStoreRequests::default(),
            actor: OnceLock::new(),
            maintenance: Arc::new(Semaphore::new(MAINTENANCE_MAX)),
            uploads: Arc::new(Semaphore::new(UPLOADS_MAX)),
        }
    }

    /// Reserves the memory in which an upload builds its object: `wanted_bytes`, or less on a small node. Uploads leave
    /// half of their pool to compaction.
    pub fn reserve_upload(&self, wanted_bytes: usize) -> MemoryCharge {
        let share_bytes = self.upload_memory.bytes_max() / 2 / UPLOADS_MAX;
        self.upload_memory.charge(wanted_bytes.min(share_bytes))
    }

    pub fn connect(&self, actor: ActorRef<TieringActor>) {
        self.actor.get_or_init(|| actor);
    }

    pub fn actor(&self) -> Option<&ActorRef<TieringActor>> {
        self.actor.get()
    }

    /// Waits for a permit that lets a replica make a series of store requests. Permits are granted in FIFO order.
    pub fn acquire_permit(
        &self,
        may_upload: bool,
    ) -> impl Future<Output = Option<OwnedSemaphorePermit>> + use<> {
        let room = Arc::clone(if may_upload { &self.uploads } else { &self.maintenance });
        async { room.acquire_owned().await.ok() }
    }
}
