//! A connection to the work queue, which moves to another node after a failure.

use crate::cluster::{ANSWER_MAX, Cluster, connect};
use crate::rights::client_options;
use crate::story::PendingOperation;
use duramen_client::{ClientError, Queue};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Code;

const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);

pub struct QueueClient<'a> {
    cluster: &'a Cluster,
    connection: Option<Queue>,
    retry_pause: Duration,
    waiting: PendingOperation,
}

impl<'a> QueueClient<'a> {
    pub fn new(cluster: &'a Cluster) -> Self {
        let waiting = PendingOperation::new("a request to the work queue".into());
        Self { cluster, connection: None, retry_pause: RETRY_PAUSE_MIN, waiting }
    }

    /// Sends a request once. Returns `None` if it has failed, in which case it may still take effect at any time.
    pub async fn send<T>(
        &mut self,
        call: impl AsyncFnOnce(Queue) -> Result<T, ClientError>,
    ) -> Option<T> {
        let attempt = async {
            let queue = match self.connection.take() {
                Some(queue) => queue,
                None => connect(self.cluster.any_node(), client_options()).await?.queue(),
            };
            let response = call(queue.clone()).await.map_err(|error| error.to_string())?;
            Ok::<_, String>((queue, response))
        };
        let outcome = timeout(ANSWER_MAX, attempt).await;
        match outcome.unwrap_or(Err("no response".into())) {
            Ok((queue, response)) => {
                self.connection = Some(queue);
                self.retry_pause = RETRY_PAUSE_MIN;
                Some(response)
            }
            Err(error) => {
                self.waiting.note(error);
                sleep(self.retry_pause).await;
                self.retry_pause = RETRY_PAUSE_MAX.min(self.retry_pause * 3 / 2);
                None
            }
        }
    }
}

/// Turns a refusal that is due to a job's state into `None`, so that it counts as a response.
pub fn unless_refused<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(ClientError::Refused(refusal))
            if refusal.code == Code::NotFound
                || refusal.message.contains("is not a dead letter")
                || refusal.message.contains("wait until the lease expires") =>
        {
            Ok(None)
        }
        result => result.map(Some),
    }
}
