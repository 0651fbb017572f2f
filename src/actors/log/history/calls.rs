//! The log actor's requests to the compactor and to the tiering actor. Each completes with exactly one outcome, even if
//! the other actor crashes or is quarantined.

use super::compaction_run::CompactionRunTask;
use crate::compactor::{CompactorActor, QueuePass};
use crate::partition::published::Published;
use crate::tiering::{CallStore, TieringActor};
use duramen_history::tiering::{ObjectStoreRequest, ObjectStoreResponse};
use duramen_history::{CompactionFailure, CompactionRunOutcome};
use duramen_observe::Mail;
use duramen_supervision::{ActorRef, AskError, Receives, Refused, Reply};
use std::sync::Arc;

/// Asks the compactor to execute a compaction run, once the controller has confirmed the topic's settings.
pub(super) async fn run_compaction(
    compactor: ActorRef<CompactorActor>,
    task: CompactionRunTask,
) -> CompactionRunOutcome {
    if !task.session.node().confirm_settings().await
        || task.session.worker.plan.config().rules != task.rules
    {
        return CompactionRunOutcome::Dropped;
    }
    match call(compactor, |reply| QueuePass { task, reply }).await {
        Ok(outcome) => outcome,
        // The compactor is out of service. Fail instead of waiting for it, because a queued run blocks retention.
        Err(AskError::Refused(refused)) if refused.retry_after().is_none() => {
            CompactionRunOutcome::Rejected(CompactionFailure::failed(format!(
                "the compactor is out of service: {refused}"
            )))
        }
        // The compactor dropped the run before starting it. A run that has started always sends a reply.
        Err(_) => CompactionRunOutcome::Dropped,
    }
}

/// Has the tiering actor send a request to the object store, and waits for the outcome.
pub(super) async fn call_store(
    tiering: ActorRef<TieringActor>,
    request: ObjectStoreRequest,
    replica: Arc<Published>,
) -> ObjectStoreResponse {
    match call(tiering, |reply| CallStore { request, replica, reply }).await {
        Ok(response) => response,
        Err(AskError::Refused(refused @ Refused::Quarantined { .. })) => {
            ObjectStoreResponse::Failed(format!("no request reaches the store: {refused}"))
        }
        Err(_) => ObjectStoreResponse::Unanswered,
    }
}

/// Sends a request once `actor` is running and has mailbox space, and waits for the response. There is no timeout,
/// because a replica must not start new work while its earlier work may still be running.
async fn call<A, M, R>(
    actor: ActorRef<A>,
    make_message: impl FnOnce(Reply<R>) -> M,
) -> Result<R, AskError>
where
    A: Receives<M>,
    M: Mail,
{
    let (reply, pending) = loop {
        match actor.open(0) {
            Ok(channel) => break channel,
            Err(refused) => match refused.retry_after() {
                Some(pause) => tokio::time::sleep(pause).await,
                None => return Err(refused.into()),
            },
        }
    };
    actor.tell(make_message(reply))?;
    pending.await
}
