//! Handles `DequeueStream`, which dequeues repeatedly for as long as the worker has credit, the number of further
//! messages that it has agreed to receive.

use super::{QueueRouter, WorkQueueCallerIdentity};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_metadata::access::Action;
use duramen_net::response_memory::ResponseAccount;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

/// The pause after an empty dequeue. It prevents a busy loop, because a leader that is shutting down responds without
/// waiting.
const RETRY_DELAY: Duration = Duration::from_millis(20);

type DequeueResponseSender = mpsc::Sender<Result<pb::DequeueResponse, Status>>;

impl QueueRouter {
    /// Serves a stream until the worker disconnects, is rejected, or can receive nothing more.
    pub async fn dequeue_stream(
        self,
        requests: Streaming<pb::DequeueStreamRequest>,
        client: WorkQueueCallerIdentity,
        account: ResponseAccount,
        responses: DequeueResponseSender,
    ) {
        let ended = tokio::select! {
            biased;
            () = responses.closed() => return,
            ended = self.deliver(requests, client, &account, &responses) => ended,
            () = self.drain.clone().begun() => Err(Refusal::draining().into()),
        };
        if let Err(status) = ended {
            // A failed send is ignored, because it only means that the worker has disconnected.
            let _ = responses.send(Err(status)).await;
        }
    }

    async fn deliver(
        &self,
        mut requests: Streaming<pb::DequeueStreamRequest>,
        mut client: WorkQueueCallerIdentity,
        account: &ResponseAccount,
        responses: &DequeueResponseSender,
    ) -> Result<(), Status> {
        let Some(first) = requests.message().await? else { return Ok(()) };
        let pb::DequeueStreamRequest { namespace, queue, lease_ms, mut credit } = first;
        let request = pb::DequeueRequest {
            namespace,
            queue,
            lease_ms,
            limit: 0,
            wait_ms: u64::MAX,
            ..Default::default()
        };
        let mut watching = client.clone();
        let mut is_open = true;
        self.find(&request.namespace, Action::Consume, &mut watching).await?;
        while is_open || credit > 0 {
            let limit = credit;
            let request = pb::DequeueRequest { limit, ..request.clone() };
            let mut sending = pin!(self.send_next(&request, &mut client, account, responses));
            // Keep polling the same dequeue when the worker grants more credit. Cancelling it could strand messages
            // that it has already leased.
            credit -= loop {
                tokio::select! {
                    biased;
                    () = watching.permissions.wait_for_change() => {
                        self.find(&request.namespace, Action::Consume, &mut watching).await?;
                    }
                    sent = &mut sending, if limit > 0 => break sent?.min(limit),
                    more = requests.message(), if is_open => {
                        match more? {
                            Some(more) => credit = credit.saturating_add(more.credit),
                            None => is_open = false,
                        }
                        if limit == 0 {
                            break 0;
                        }
                    }
                }
            };
        }
        Ok(())
    }

    /// Dequeues once, and returns the number of messages sent. After a retriable error, such as a leader change or an
    /// exceeded quota, it pauses and returns 0.
    async fn send_next(
        &self,
        request: &pb::DequeueRequest,
        client: &mut WorkQueueCallerIdentity,
        account: &ResponseAccount,
        responses: &DequeueResponseSender,
    ) -> Result<u32, Status> {
        // Lease nothing until there is room to send the response.
        let room =
            responses.reserve().await.map_err(|_| Status::cancelled("the worker is gone"))?;
        if account.wait_for_room(self.wait_max).await.is_err() {
            return Ok(0);
        }
        let pause = match self.dequeue(request.clone(), client).await {
            Ok(response) if response.messages.is_empty() => RETRY_DELAY,
            Ok(response) => {
                let sent = response.messages.len() as u32;
                room.send(Ok(response));
                return Ok(sent);
            }
            Err(refusal) => refusal.retry_after().ok_or(refusal)?,
        };
        tokio::time::sleep(pause).await;
        Ok(0)
    }
}
