//! How the replicas of a node reach the task `tiering`: by its cache, and by a queue of requests.

use crate::actors::log::LogActor;
use crate::history::Event;
use crate::history::runner::HistoryEvent;
use crate::partition::published::Published;
use crate::tiering::{Cache, StoreAnswer, StoreRequest};
use duramen_supervision::InstanceAddr;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// Uploads at a time.
const UPLOADS_MAX: usize = 2;
/// Partitions whose objects are listed or deleted at a time, beside those.
const UPKEEP_MAX: usize = 8;

/// One for each node with a store.
#[derive(Debug)]
pub(crate) struct StoreAccess {
    pub cache: Cache,
    upkeep: Arc<Semaphore>,
    uploads: Arc<Semaphore>,
    /// Each has room in one of the two, which bounds this.
    orders: Mutex<VecDeque<(StoreRequest, Order)>>,
    ordered: Notify,
}

impl Default for StoreAccess {
    fn default() -> Self {
        Self {
            cache: Cache::default(),
            upkeep: Arc::new(Semaphore::new(UPKEEP_MAX)),
            uploads: Arc::new(Semaphore::new(UPLOADS_MAX)),
            orders: Mutex::default(),
            ordered: Notify::new(),
        }
    }
}

impl StoreAccess {
    /// Waits for room for a replica's turn. Replicas get it in the order in which they ask.
    pub fn room(
        &self,
        may_upload: bool,
    ) -> impl Future<Output = Option<OwnedSemaphorePermit>> + use<> {
        let room = Arc::clone(if may_upload { &self.uploads } else { &self.upkeep });
        async { room.acquire_owned().await.ok() }
    }

    pub fn order(&self, request: StoreRequest, order: Order) {
        self.orders.lock().push_back((request, order));
        self.ordered.notify_one();
    }

    pub(super) async fn next_order(&self) -> (StoreRequest, Order) {
        loop {
            if let Some(next) = self.orders.lock().pop_front() {
                return next;
            }
            self.ordered.notified().await;
        }
    }
}

/// Who waits for the answer to a request. If it is dropped, as when the task restarts, it answers by itself.
#[derive(Debug)]
pub(crate) struct Order {
    /// Weak, because the replica holds the queue.
    published: Weak<Published>,
    to: InstanceAddr<LogActor>,
    is_over: Arc<AtomicBool>,
    answer: StoreAnswer,
    _room: Vec<Arc<OwnedSemaphorePermit>>,
}

impl Order {
    pub fn new(
        published: &Arc<Published>,
        to: InstanceAddr<LogActor>,
        is_over: Arc<AtomicBool>,
        room: Vec<Arc<OwnedSemaphorePermit>>,
    ) -> Self {
        let (published, answer) = (Arc::downgrade(published), StoreAnswer::Unanswered);
        Self { published, to, is_over, answer, _room: room }
    }

    /// The replica, unless the actor that asked has ended.
    pub(super) fn replica(&self) -> Option<Arc<Published>> {
        self.published.upgrade().filter(|_| !self.is_over.load(Ordering::SeqCst))
    }

    pub(super) fn answer(mut self, answer: StoreAnswer) {
        self.answer = answer;
    }
}

impl Drop for Order {
    fn drop(&mut self) {
        let answer = std::mem::replace(&mut self.answer, StoreAnswer::Unanswered);
        self.to.complete(HistoryEvent(Event::Store(answer)));
    }
}
