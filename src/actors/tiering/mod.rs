//! The tiering actor. It makes all requests of a node to its object store, on a thread of its own, and exists only on a
//! node with a store. [`duramen_history::objects`] decides which requests a replica needs.
//!
//! Every `CallStore` completes exactly once for its replica: with a response, or with an error if the actor crashes or
//! its thread is abandoned. The replica's state machine then decides when to retry.

mod access;
mod activities;
pub(super) mod cache;
mod context;
mod deleted;
mod loads;
mod requests;
mod store_marker;
mod store_token;

pub use access::SharedObjectStoreHandle;
pub use context::TieringActorDeps;
pub use store_token::StoreTokenFile;

use super::task::{self, TracedTaskStep, with_recorder};
use crate::partition::published::Published;
use actix::prelude::*;
use duramen_history::tiering::{ObjectStoreRequest, ObjectStoreResponse};
use duramen_observe::Mail;
use duramen_supervision::{ActorEnv, Admission, ChildSpec, Reply, receives};
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{OnceCell, Semaphore};

/// The maximum number of store requests in progress. Each replica has at most one, and only while it holds a store
/// permit.
const REQUESTS_MAX: usize = 1 << 16;
/// The limit for concurrent uploads, each of which holds its object in memory.
const UPLOADS_MAX: usize = 2;

/// Returns the tiering actor's restart policy, which always restarts it. Replicas retry the requests that were lost.
pub fn spec(shutdown_grace: Duration) -> ChildSpec {
    ChildSpec {
        admission: Admission { messages_max: REQUESTS_MAX, bytes_max: usize::MAX },
        mailbox_len_max: REQUESTS_MAX,
        ..task::spec("tiering", shutdown_grace)
    }
}

/// A replica's request to the object store. Taps and metrics label it with the kind of request, such as `Upload`.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct CallStore {
    pub request: ObjectStoreRequest,
    pub replica: Arc<Published>,
    pub reply: Reply<ObjectStoreResponse>,
}

impl Mail for CallStore {
    const NAME: &'static str = "CallStore";

    fn name(&self) -> &'static str {
        self.request.name()
    }
}

impl fmt::Debug for CallStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let partition = self.replica.tier().map_or("", |tier| &tier.name);
        write!(f, "{:?} for {partition}", self.request)
    }
}

pub struct TieringActor {
    env: ActorEnv<Self>,
    state: Rc<TieringActorState>,
}

/// The state shared by the actor's futures. It is created anew when the actor restarts.
struct TieringActorState {
    tiering: TieringActorDeps,
    /// The cluster id, which is set once store requests may be made. An inner `None` means that the node is stopping.
    cluster_id: OnceCell<Option<String>>,
    /// Limits concurrent uploads. The replicas' store permits are not enough for this, because a log actor that stops
    /// releases its permit while its upload may still be running.
    uploads: Semaphore,
}

impl TieringActor {
    pub fn new(env: ActorEnv<Self>, tiering: TieringActorDeps) -> Self {
        // Clear the list of active requests, because a thread that hung before the restart may have left entries in it.
        tiering.access.activities.clear();
        let state = TieringActorState {
            tiering,
            cluster_id: OnceCell::new(),
            uploads: Semaphore::new(UPLOADS_MAX),
        };
        Self { env, state: Rc::new(state) }
    }
}

impl TieringActorState {
    async fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.get_or_init(|| self.tiering.wait_for_cluster()).await.as_deref()
    }

    async fn run_background_work(&self) {
        if let Some(cluster_id) = self.cluster_id().await {
            self.tiering.run_background_work(cluster_id).await;
        }
    }

    async fn execute(
        &self,
        request: ObjectStoreRequest,
        replica: &Arc<Published>,
    ) -> ObjectStoreResponse {
        let Some(cluster_id) = self.cluster_id().await else {
            return ObjectStoreResponse::Unanswered;
        };
        let _upload_permit = match &request {
            ObjectStoreRequest::Upload(_) => self.uploads.acquire().await.ok(),
            _ => None,
        };
        self.tiering.execute(cluster_id, request, replica).await
    }
}

impl Actor for TieringActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        let state = Rc::clone(&self.state);
        let work = async move { state.run_background_work().await };
        let work = with_recorder(Arc::clone(self.env.recorder()), work).into_actor(self);
        context.spawn(work.map(|(), _, context: &mut Context<Self>| context.stop()));
    }
}

receives!(TieringActor: CallStore);

impl Handler<CallStore> for TieringActor {
    type Result = ();

    fn handle(&mut self, message: CallStore, context: &mut Self::Context) {
        let description = format!("{message:?}");
        let CallStore { request, replica, reply } = message;
        let step = TracedTaskStep::of_current_message(self.env.recorder());
        let state = Rc::clone(&self.state);
        let work = async move {
            let activity = state.tiering.access.activities.begin(description);
            let mut execution = pin!(state.execute(request, &replica));
            // The request is polled only while its replica awaits the reply. A replica stops waiting before it sends
            // its next request, so an abandoned request makes no further call to the store, even if a hung thread wakes
            // up again.
            let response = poll_fn(|task_context| {
                if reply.is_awaited() {
                    execution.as_mut().poll(task_context)
                } else {
                    Poll::Ready(ObjectStoreResponse::Unanswered)
                }
            })
            .await;
            drop(activity);
            step.end(!matches!(response, ObjectStoreResponse::Failed(_)));
            reply.send(response);
        };
        context.spawn(work.into_actor(self));
    }
}
