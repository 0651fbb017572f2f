//! Finds out how many partitions a topic has.

use super::{ClientError, ClusterClient};
use crate::Refusal;
use duramen_guards::{Classify, ErrorClass};
use std::time::Duration;
use tonic::Code;

impl ClusterClient {
    /// Returns the number of partitions of a topic, or `None` if no node knows it.
    pub async fn partitions(&self, topic: &str) -> Option<u32> {
        if let Some(count) = self.routes().partitions(topic) {
            return Some(count);
        }
        self.refresh(topic).await;
        self.routes().partitions(topic)
    }

    /// Like [`ClusterClient::partitions`], but always refreshes the metadata, because partitions can be added to a
    /// topic.
    pub async fn partitions_now(&self, topic: &str) -> Option<u32> {
        self.refresh(topic).await;
        self.routes().partitions(topic)
    }

    /// Like [`ClusterClient::partitions`], but retries until a node has complete metadata. Returns `None` if the topic
    /// is not visible to this client. To learn why, the caller can send a request to the topic's first partition.
    ///
    /// # Errors
    /// Fails if no node returned complete metadata within `retry_timeout`.
    pub async fn partitions_within(
        &self,
        topic: &str,
        retry_timeout: Duration,
    ) -> Result<Option<u32>, ClientError> {
        if let Some(count) = self.routes().partitions(topic) {
            return Ok(Some(count));
        }
        let since = self.now();
        let mut failures = 0_u32;
        loop {
            let refreshed = self.try_refresh(Some(topic)).await;
            let count = self.routes().partitions(topic);
            let error = match refreshed {
                Ok(false) if count.is_none() => {
                    ClientError::Refused(Refusal::new(Code::Unavailable, "retry a little later"))
                }
                Err(error) if count.is_none() && error.class() == ErrorClass::Retryable => error,
                _ => return Ok(count),
            };
            let left = retry_timeout.saturating_sub(self.now().saturating_sub(since));
            if left.is_zero() {
                return Err(match error {
                    // Report a lost connection as a definite failure, because a metadata request changes nothing.
                    ClientError::Lost { address, source } => {
                        ClientError::Unavailable { address, source }
                    }
                    ClientError::Refused(refusal) => ClientError::Refused(Refusal {
                        message: format!(
                            "no node knows yet how many partitions {topic} has: {}",
                            refusal.message
                        ),
                        ..refusal
                    }),
                    error => error,
                });
            }
            tokio::time::sleep(self.0.options.pauses.pause(failures, 1.0).min(left)).await;
            failures = failures.saturating_add(1);
        }
    }
}
