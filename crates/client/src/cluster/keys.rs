//! Reads and writes records by key, and retries them across leader changes. Each write carries a sequence number, so a
//! retried write is stored only once, and its precondition does not fail because of its own first attempt.

use super::fetch::unresponsive_node_error;
use super::stamp::sequence_after;
use super::{AppendTargetNode, ClusterClient};
use crate::wire::pb::duramen::v1 as pb;
use crate::{ClientError, Refusal, Target};
use bytes::Bytes;
use duramen_guards::{Classify, ErrorClass, chance_of_machine};
use duramen_model::{Offset, Record, Timestamp, partition_of_key};
use std::time::Duration;

/// The time after which a write without a response is retried. It exceeds the 5 s for which a node may delay a write
/// while waiting for the key index or for an open transaction.
const WRITE_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(7);
/// The maximum time that a stale read is retried after a rejection. A stale read must not wait for a majority, so the
/// limit is just long enough to reach another replica.
const STALE_RETRY_MAX: Duration = Duration::from_secs(2);

/// A client for reading and writing a topic by key. Clones share the connections.
#[derive(Debug, Clone)]
pub struct TopicKeys {
    cluster: ClusterClient,
    topic: String,
    retry_timeout: Duration,
}

/// The newest record of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The record, which has both a key and a value.
    pub record: Record,
    /// The record's partition.
    pub partition: u32,
    /// The record's offset.
    pub offset: Offset,
    /// The version that identifies this record in a [`Condition`].
    pub version: String,
    /// Other partitions that have a record with the key. Always empty for a table (a topic indexed by key).
    pub other_partitions: Vec<u32>,
}

/// The precondition of a write. All variants except `Always` require a table (a topic indexed by key).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// Write unconditionally.
    Always,
    /// Write only if the key does not exist.
    Absent,
    /// Write only if the key exists.
    Present,
    /// Write only if the key has this version.
    Version(String),
}

/// The outcome of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "the condition may not have held"]
pub enum Written {
    /// The record was stored.
    Stored {
        /// The key's new version; `None` if it was deleted.
        version: Option<String>,
        /// The record's partition.
        partition: u32,
        /// The record's offset.
        offset: Offset,
    },
    /// The condition does not hold, and nothing was stored.
    Conflict {
        /// The key's current version, or `None` if the key does not exist.
        current: Option<String>,
    },
}

/// The retry limits of one read or write by key, which apply within the call's overall timeout.
#[derive(Debug, Clone, Copy)]
struct RetryLimits {
    /// The timeout of a single attempt.
    attempt_timeout: Duration,
    /// The maximum time to retry after the first rejection.
    rejection_retry_timeout: Duration,
}

impl Entry {
    /// Returns the record's value.
    pub fn value(&self) -> &[u8] {
        self.record.value.as_deref().unwrap_or_default()
    }

    fn of(state: pb::KeyState) -> Option<Self> {
        let pb::KeyState { found, record, partition, version, other_partitions } = state;
        if !found {
            return None;
        }
        let record = record?;
        let offset = Offset(record.offset);
        let record = crate::wire::convert::record_from_duramen(record, Timestamp(0));
        Some(Self { record, partition, offset, version, other_partitions })
    }
}

impl ClusterClient {
    /// Returns a client that reads and writes the keys of a topic. Each call is retried for up to `retry_timeout`.
    pub fn keys(&self, topic: &str, retry_timeout: Duration) -> TopicKeys {
        TopicKeys { cluster: self.clone(), topic: topic.into(), retry_timeout }
    }
}

impl TopicKeys {
    /// Returns the newest committed record of a key, or `None` if the key does not exist. The read sees all writes that
    /// were acknowledged before it.
    ///
    /// # Errors
    /// Fails if the read was refused, or no node could serve it in time.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Entry>, ClientError> {
        Ok(self.get_many(vec![key.into()], None, false).await?.pop().flatten())
    }

    /// Like [`TopicKeys::get`], but reads up to [`crate::KEYS_MAX`] keys. If `partition` is set, only that partition is
    /// searched. If `is_stale` is true, a replica responds without consulting the others, so the data may be out of
    /// date.
    ///
    /// # Errors
    /// Fails if the read was refused, or no node could serve it in time.
    pub async fn get_many(
        &self,
        keys: Vec<Bytes>,
        partition: Option<u32>,
        is_stale: bool,
    ) -> Result<Vec<Option<Entry>>, ClientError> {
        let Some(first) = keys.first() else { return Ok(Vec::new()) };
        let mut target = if is_stale {
            // Any node can serve a read, so do not wait for metadata if the partition count is still unknown.
            self.target_among(self.cluster.partitions(&self.topic).await, first)
        } else {
            self.target_of(first).await?
        };
        target.partition = partition.unwrap_or(target.partition);
        let request =
            pb::GetKeysRequest { topic: self.topic.clone(), keys, partition, stale: is_stale };
        let get = |to: AppendTargetNode| {
            let request = request.clone();
            async move { to.client.keys().get_keys(request).await }
        };
        let rejections_max = if is_stale { STALE_RETRY_MAX } else { self.retry_timeout };
        let limits = RetryLimits {
            attempt_timeout: self.retry_timeout,
            rejection_retry_timeout: rejections_max,
        };
        let response = self.retry(&target, limits, get, &mut false).await?;
        Ok(response.keys.into_iter().map(Entry::of).collect())
    }

    /// Sets the value of a key.
    ///
    /// # Errors
    /// Fails if the write was not acknowledged. The value may still have been stored, unless
    /// [`ClientError::is_definite`] returns true.
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        condition: Condition,
    ) -> Result<Written, ClientError> {
        self.write(key.into(), Some(value.into()), condition).await
    }

    /// Deletes a key by appending a tombstone.
    ///
    /// # Errors
    /// Fails like [`TopicKeys::put`].
    pub async fn delete(
        &self,
        key: impl Into<Bytes>,
        condition: Condition,
    ) -> Result<Written, ClientError> {
        self.write(key.into(), None, condition).await
    }

    async fn write(
        &self,
        key: Bytes,
        value: Option<Bytes>,
        condition: Condition,
    ) -> Result<Written, ClientError> {
        use pb::put_key_request::Condition::{IfAbsent, IfVersion};
        let target = self.target_of(&key).await?;
        let writers = &self.cluster.0.idle_key_producers;
        let idle = writers.lock().get_mut(&target).and_then(Vec::pop);
        let (id, sequence) =
            idle.unwrap_or_else(|| ((chance_of_machine().next_u64() >> 1) as i64, 0));
        let request = pb::PutKeyRequest {
            topic: self.topic.clone(),
            record: Some(pb::Record { key: Some(key), value, ..Default::default() }),
            condition: match condition {
                Condition::Always => None,
                Condition::Absent => Some(IfAbsent(true)),
                Condition::Present => Some(IfAbsent(false)),
                Condition::Version(version) => Some(IfVersion(version)),
            },
            producer_id: Some(id),
            sequence,
            no_forward: false,
        };
        let put = |to: AppendTargetNode| {
            let request = pb::PutKeyRequest { no_forward: to.no_forward, ..request.clone() };
            async move { to.client.keys().put_key(request).await }
        };
        let mut is_unknown = false;
        let limits = RetryLimits {
            attempt_timeout: WRITE_ATTEMPT_TIMEOUT,
            rejection_retry_timeout: self.retry_timeout,
        };
        let response = match self.retry(&target, limits, put, &mut is_unknown).await {
            Err(error) if is_unknown => return Err(self.unknown(error)),
            response => response?,
        };
        // Keep the producer id for later writes only if this write's outcome is certain. An attempt that got no
        // response may still reach the leader, so its sequence number must not be reused for another write.
        if response.partition == target.partition && (response.stored || !is_unknown) {
            let next = sequence_after(sequence, response.stored.into());
            writers.lock().entry(target).or_default().push((id, next));
        }
        let version = Some(response.version).filter(|version| !version.is_empty());
        Ok(if response.stored {
            Written::Stored {
                version,
                partition: response.partition,
                offset: Offset(response.offset),
            }
        } else {
            Written::Conflict { current: version }
        })
    }

    fn unknown(&self, last: ClientError) -> ClientError {
        match last {
            ClientError::Refused(refusal) => {
                let message =
                    format!("an earlier attempt may be stored; then: {}", refusal.message);
                let code = tonic::Code::Unknown;
                ClientError::Refused(Refusal { code, message, definite: false, ..refusal })
            }
            last => {
                let source = Some(Box::new(last) as _);
                ClientError::Deadline { after: self.retry_timeout, definite: false, source }
            }
        }
    }

    async fn target_of(&self, key: &[u8]) -> Result<Target, ClientError> {
        let count = self.cluster.partitions_within(&self.topic, self.retry_timeout).await?;
        Ok(self.target_among(count, key))
    }

    fn target_among(&self, partitions: Option<u32>, key: &[u8]) -> Target {
        let partition = partition_of_key(key, partitions.unwrap_or(1).max(1));
        Target { topic: self.topic.clone(), partition }
    }

    /// Sends a request to the partition's leader, and retries until it succeeds or the timeout expires, in which case
    /// the last error is returned. Sets `is_unknown` once an attempt may have taken effect.
    async fn retry<A, F: Future<Output = Result<A, ClientError>>>(
        &self,
        target: &Target,
        limits: RetryLimits,
        call: impl Fn(AppendTargetNode) -> F,
        is_unknown: &mut bool,
    ) -> Result<A, ClientError> {
        let cluster = &self.cluster;
        let mut rng = None;
        let since = cluster.now();
        let left = || self.retry_timeout.saturating_sub(cluster.now().saturating_sub(since));
        let mut failures = 0;
        let mut first_rejection = None;
        let mut last_error = None;
        loop {
            let error = match cluster.destination_of(target).await {
                Ok(to) => {
                    let address = to.client.address().to_owned();
                    let time = limits.attempt_timeout.min(left());
                    match (tokio::time::timeout(time, call(to)).await, last_error.take()) {
                        (Ok(Ok(response)), _) => return Ok(response),
                        (Ok(Err(error)), _) => error,
                        // The call's time has run out, so this node is not to blame.
                        (Err(_), Some(error)) if time < limits.attempt_timeout => {
                            *is_unknown = true;
                            return Err(error);
                        }
                        (Err(_), _) => unresponsive_node_error(&address),
                    }
                }
                Err(error) => error,
            };
            *is_unknown |= !error.is_definite();
            if let Some(error) = cluster.fatal_error_after(&error, *is_unknown) {
                return Err(error);
            }
            let is_unanswered =
                matches!(&error, ClientError::Refused(it) if it.is_outcome_unknown());
            if error.class() != ErrorClass::Retryable && !is_unanswered {
                return Err(error);
            }
            if matches!(error, ClientError::Refused(_)) {
                let first_rejection = *first_rejection.get_or_insert_with(|| cluster.now());
                if cluster.now().saturating_sub(first_rejection) >= limits.rejection_retry_timeout {
                    return Err(error);
                }
            }
            if self.update_routes_after(&error, target) && failures == 0 {
                failures += 1;
                continue;
            }
            let fraction = rng.get_or_insert_with(chance_of_machine).fraction();
            let pause = cluster.0.options.pauses.pause(failures, fraction);
            let pause = pause.max(error.retry_after().unwrap_or_default());
            if pause >= left() {
                return Err(error);
            }
            last_error = Some(error);
            tokio::time::sleep(pause).await;
            failures += 1;
        }
    }

    /// Updates the cached partition leaders after an error. Returns whether the error names a new leader.
    fn update_routes_after(&self, error: &ClientError, target: &Target) -> bool {
        if let ClientError::Refused(Refusal { leader: Some(leader), .. }) = error {
            return self.cluster.record_leader(target, leader);
        }
        self.cluster.drop_connection_after(error);
        self.cluster.forget_leader(target);
        false
    }
}
