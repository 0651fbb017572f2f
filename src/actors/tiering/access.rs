//! The tiering resources that a node's replicas share: the reference to the actor, the concurrency limits, and the
//! cache.

use super::activities::ActiveStoreRequests;
use super::{TieringActor, UPLOADS_MAX};
use crate::tiering::TieredObjectCache;
use duramen_supervision::ActorRef;
use std::sync::{Arc, OnceLock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of replicas that list or delete objects concurrently. Uploading replicas have a separate limit.
const MAINTENANCE_MAX: usize = 8;

/// Access to the object store. There is one per node with a store, and it outlives restarts of the tiering actor.
#[derive(Debug)]
pub(crate) struct SharedObjectStoreHandle {
    pub cache: TieredObjectCache,
    pub activities: ActiveStoreRequests,
    /// The tiering actor. It needs the registry of partitions, so this field is set after the partitions are built,
    /// though before any actor runs.
    actor: OnceLock<ActorRef<TieringActor>>,
    maintenance: Arc<Semaphore>,
    uploads: Arc<Semaphore>,
}

impl Default for SharedObjectStoreHandle {
    fn default() -> Self {
        Self {
            cache: TieredObjectCache::default(),
            activities: ActiveStoreRequests::default(),
            actor: OnceLock::new(),
            maintenance: Arc::new(Semaphore::new(MAINTENANCE_MAX)),
            uploads: Arc::new(Semaphore::new(UPLOADS_MAX)),
        }
    }
}

impl SharedObjectStoreHandle {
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
