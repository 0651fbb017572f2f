//! Reads that survive the loss of a replica by resuming at the next offset on another replica.
//!
//! The start position of a read is resolved only once. The log end, a timestamp and "the last N" are converted to an
//! offset before the first replica is read, so a failover never changes where the read starts.

use super::ClusterClient;
use super::newest_end::ReplicaEnd;
use crate::fetch::{self, ResolvedStartOffset};
use crate::{
    Chunk, Chunks, Client, ClientError, Consistency, FetchFilter, FetchOptions, Position, Refusal,
    Target,
};
use duramen_guards::{Classify, ErrorClass, chance_of_machine};
use duramen_model::{Chance, DetailedReason, Offset, batch};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tonic::Code;

/// The maximum time for a replica to start its response.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of the liveness probe that is sent to a replica that has not started its response within `OPEN_TIMEOUT`.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum time spent requesting the latest log end, which only a leader knows. After this time, the client uses
/// the log end of any one replica instead.
const LATEST_OFFSET_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum time to retry an out-of-range read when another replica has already shown that the offset exists.
const LAG_MAX: Duration = Duration::from_secs(5);
/// A replica whose stream stayed open for this long counts as healthy, even if it sent no record.
const HEALTHY_STREAM_AGE_MIN: Duration = Duration::from_secs(1);
/// The maximum number of retries after an error that may be caused by a replica's stale state.
const STALE_ERROR_RETRIES_MAX: u32 = 3;

/// The chunks of a read that continues on another replica when one is lost.
/// No offset is returned twice, and none is skipped.
#[derive(Debug)]
pub struct ClusterChunks {
    cluster: ClusterClient,
    target: Target,
    /// The fetch options. Their start position is replaced by an offset as soon as that offset is known.
    options: FetchOptions,
    /// The topic id, or 0 if it is not known yet.
    topic_id: u32,
    /// Whether the first request goes to the leader, which alone knows the log's bounds for certain. That holds for a
    /// read whose start depends on the newest records, and for a mere lookup of an offset.
    starts_at_leader: bool,
    /// Whether a replica has confirmed that the next offset to read exists.
    is_located: bool,
    /// The latest result of counting the last N records, while that count needs further requests.
    unfinished_count: Option<ResolvedStartOffset>,
    selection: FetchFilter,
    /// The partition's end when the read began. A replica that has not reached it would start or end the read too early.
    required_end: Option<ReplicaEnd>,
    /// Whether the read was opened successfully at least once.
    has_begun: bool,
    /// The maximum time to keep retrying without a response.
    retry_timeout: Duration,
    chunks: Option<(String, Chunks)>,
    next: Option<Offset>,
    /// Records read so far, counted in whole batches.
    read: u64,
    /// The number of consecutive attempts that returned no chunk.
    failed_attempts: u32,
    /// The time of the first of the attempts that `failed_attempts` counts.
    failing_since: Duration,
    /// The latest object store error that a replica has returned during the current series of failed attempts. If the
    /// read gives up, it reports this error, which is more informative than an error about an unreachable node.
    store_error: Option<Refusal>,
    /// The round-robin counter that selects the next follower. Each read has its own, so that it tries every follower.
    next_follower: usize,
    /// The time at which the current replica began to respond.
    opened_at: Duration,
    rng: Chance,
}

impl ClusterChunks {
    pub(super) async fn open(
        cluster: ClusterClient,
        target: &Target,
        options: FetchOptions,
        retry_timeout: Duration,
        selection: FetchFilter,
        needs_leader: bool,
    ) -> Result<Self, ClientError> {
        let mut opened = Self { selection, ..Self::new(cluster, target, options, retry_timeout) };
        opened.learn_replicas().await;
        // Even a partition's only replica may be outdated, if its node's disk was rolled back.
        let has_peers = opened.cluster.routes().addresses().len() > 1;
        if needs_leader && !options.follow && has_peers {
            opened.required_end = loop {
                match opened.confirmed_end().await {
                    Ok(end) => break Some(end),
                    Err(error) => opened.on_failure(error).await?,
                }
            };
            opened.failed_attempts = 0;
        }
        opened.locate().await?;
        if opened.options.follow {
            opened.required_end = None;
        } else if opened.required_end.is_none() && opened.may_be_stale() {
            opened.required_end = opened.cluster.newest_end(target, retry_timeout / 2).await;
        }
        opened.ensure_open().await?;
        opened.has_begun = true;
        Ok(opened)
    }

    /// Resolves a start position, such as the log end or a timestamp, to the offset that it currently denotes.
    pub(super) async fn offset_of(
        cluster: ClusterClient,
        target: &Target,
        position: Position,
        retry_timeout: Duration,
    ) -> Result<Offset, ClientError> {
        let options = FetchOptions {
            position,
            chunk_bytes_max: 0,
            records_max: None,
            follow: false,
            consistency: Consistency::Committed,
        };
        let mut chunks =
            Self { starts_at_leader: true, ..Self::new(cluster, target, options, retry_timeout) };
        match chunks.locate().await? {
            Some(offset) => Ok(offset),
            None => Ok(chunks.locate_as(position, Consistency::Committed).await?.offset),
        }
    }

    fn new(
        cluster: ClusterClient,
        target: &Target,
        options: FetchOptions,
        retry_timeout: Duration,
    ) -> Self {
        let since = cluster.now();
        let turn = cluster.0.next_replica.fetch_add(1, Ordering::Relaxed);
        Self {
            cluster,
            target: target.clone(),
            options,
            topic_id: 0,
            starts_at_leader: !matches!(options.position, Position::Start | Position::Offset(_)),
            is_located: false,
            unfinished_count: None,
            selection: FetchFilter::default(),
            required_end: None,
            has_begun: false,
            retry_timeout,
            chunks: None,
            next: None,
            read: 0,
            failed_attempts: 0,
            failing_since: since,
            store_error: None,
            next_follower: turn,
            opened_at: since,
            rng: chance_of_machine(),
        }
    }

    /// Returns the offset at which the read began, or `None` if it began at the log start. The first chunk may contain
    /// earlier records.
    pub fn first(&self) -> Option<Offset> {
        match self.options.position {
            Position::Offset(offset) => Some(offset),
            _ => None,
        }
    }

    /// Resolves a relative start position, such as the log end or a timestamp, to a fixed offset, and returns that
    /// offset. Returns `None` if the position needs no resolving. For a read that follows the log, this method also
    /// fetches the topic id, so that the read can detect if the topic is recreated.
    async fn locate(&mut self) -> Result<Option<Offset>, ClientError> {
        let position = self.options.position;
        if let Position::Start | Position::Offset(_) = position {
            if self.options.follow {
                // Only the topic id is needed here. Resolving the log end is a cheap way to get it, because that
                // request returns immediately and transfers no records.
                let located = self.locate_as(Position::End, self.options.consistency).await?;
                self.topic_id = located.topic_id;
            }
            return Ok(None);
        }
        let mut located = match self.locate_newest(position).await {
            Some(located) => located,
            None => {
                if self.may_be_stale() && self.required_end.is_none() {
                    let time_max = self.retry_timeout / 2;
                    self.required_end = self.cluster.highest_end(&self.target, time_max).await;
                }
                self.locate_as(position, self.options.consistency).await?
            }
        };
        while located.remaining_count.is_some() {
            self.unfinished_count = Some(located);
            located = self.locate_as(position, Consistency::Committed).await?;
        }
        self.unfinished_count = None;
        self.topic_id = located.topic_id;
        self.options.position = Position::Offset(located.offset);
        self.is_located = true;
        Ok(Some(located.offset))
    }

    /// Resolves a start position to an offset with a linearizable read, which sees all records acknowledged so far.
    /// The response also gives `required_end`. Returns `None` if no node can resolve the position in time.
    async fn locate_newest(&mut self, position: Position) -> Option<ResolvedStartOffset> {
        let time = LATEST_OFFSET_TIMEOUT.min(self.retry_timeout / 2);
        let pauses = self.cluster.0.options.pauses;
        let located = async {
            loop {
                let error = match self.request_offset(position, Consistency::Linearizable).await {
                    Ok(response) => return Some(response),
                    Err(error) => error,
                };
                let may_retry = error.class() == ErrorClass::Retryable
                    || error.code() == Some(Code::FailedPrecondition);
                if !may_retry {
                    return None;
                }
                self.failed_attempts += 1;
                tokio::time::sleep(pauses.pause(self.failed_attempts, self.rng.fraction())).await;
            }
        };
        let response = tokio::time::timeout(time, located).await.ok().flatten();
        self.failed_attempts = 0;
        let (address, located) = response?;
        self.required_end = self.may_be_stale().then(|| ReplicaEnd::new(&address, located));
        Some(located)
    }

    /// Returns the end of the readable records at a replica that has caught up with the partition's leader.
    async fn confirmed_end(&mut self) -> Result<ReplicaEnd, ClientError> {
        let mut client = self.replica_with_all_records().await?;
        let address = client.address().to_owned();
        let confirming = fetch::confirm_complete(&mut client, &self.target);
        let confirmed = match tokio::time::timeout(OPEN_TIMEOUT, confirming).await {
            Ok(confirmed) => confirmed,
            Err(_) => Err(self.no_response_error(client.clone(), Consistency::Linearizable).await),
        };
        self.record_node_outcome(&address, confirmed)?;
        let located = self.request_offset_at(client, Position::End, Consistency::Committed).await?;
        Ok(ReplicaEnd::new(&address, located))
    }

    /// Resolves a start position to an offset on any reachable replica.
    async fn locate_as(
        &mut self,
        position: Position,
        consistency: Consistency,
    ) -> Result<ResolvedStartOffset, ClientError> {
        loop {
            match self.request_offset(position, consistency).await {
                Ok((_, located)) => {
                    self.failed_attempts = 0;
                    return Ok(located);
                }
                Err(error) => self.on_failure(error).await?,
            }
        }
    }

    /// Asks one replica to resolve a position. Returns its address and its response.
    async fn request_offset(
        &mut self,
        position: Position,
        consistency: Consistency,
    ) -> Result<(String, ResolvedStartOffset), ClientError> {
        let client = self.replica_with_all_records().await?;
        let address = client.address().to_owned();
        Ok((address, self.request_offset_at(client, position, consistency).await?))
    }

    async fn request_offset_at(
        &self,
        mut client: Client,
        position: Position,
        consistency: Consistency,
    ) -> Result<ResolvedStartOffset, ClientError> {
        let address = client.address().to_owned();
        let lookup =
            fetch::locate(&mut client, &self.target, position, consistency, self.unfinished_count);
        let result = match tokio::time::timeout(OPEN_TIMEOUT, lookup).await {
            Ok(result) => result,
            Err(_) => Err(self.no_response_error(client, consistency).await),
        };
        self.record_node_outcome(&address, result)
    }

    /// Builds the error for a replica that has not started its response in time. For a linearizable read, the replica
    /// is probed first to see whether it is alive, because even a healthy replica may have to delay such a read.
    async fn no_response_error(&self, mut client: Client, consistency: Consistency) -> ClientError {
        let address = client.address().to_owned();
        let probe =
            fetch::locate(&mut client, &self.target, Position::End, Consistency::Committed, None);
        if consistency != Consistency::Linearizable
            || !matches!(tokio::time::timeout(PROBE_TIMEOUT, probe).await, Ok(Ok(_)))
        {
            self.cluster.record_timeout(&address);
            return unresponsive_node_error(&address);
        }
        retriable_error(
            "the linearizable read waits for an open transaction (`duramen transaction list` shows it), or \
             for the leader: retry, or accept a stale read",
        )
    }

    /// Returns the next chunk, or `None` at the end of a read that does not follow the log. This method is cancel safe.
    ///
    /// # Errors
    /// Fails if the read was refused permanently, or no replica responded within the read's `retry_timeout`.
    pub async fn next(&mut self) -> Result<Option<Chunk>, ClientError> {
        loop {
            self.ensure_open().await?;
            let Some((_, chunks)) = &mut self.chunks else { continue };
            // Only a read that follows the log may wait indefinitely.
            let received = if self.options.follow {
                chunks.next().await
            } else {
                let within = tokio::time::timeout(self.retry_timeout, chunks.next()).await;
                within.unwrap_or_else(|_| Err(unresponsive_node_error("")))
            };
            self.topic_id = chunks.topic_id();
            match received {
                Ok(Some(chunk)) => {
                    if let Some(chunk) = self.skip_delivered_records(chunk)? {
                        return Ok(Some(chunk));
                    }
                }
                Ok(None) if !self.options.follow => return Ok(None),
                // A read that follows the log never completes by itself, so the replica must be shutting down.
                Ok(None) => {
                    let address = self.drop_replica();
                    let source = "the node closed a read that follows the log".into();
                    self.on_failure(ClientError::Lost { address, source }).await?;
                }
                // A stream that stayed open only because the replica was waiting for its object store does not show
                // that the replica is healthy, so that time must not count towards `HEALTHY_STREAM_AGE_MIN`.
                Err(error) if error.waits_for_store() => {
                    self.chunks = None;
                    self.on_failure(error).await?;
                }
                Err(error) => {
                    self.drop_replica();
                    self.on_failure(error).await?;
                }
            }
        }
    }

    fn drop_replica(&mut self) -> String {
        let address = self.chunks.take().map(|(address, _)| address).unwrap_or_default();
        self.cluster.drop_connection(&address);
        if self.cluster.now().saturating_sub(self.opened_at) >= HEALTHY_STREAM_AGE_MIN {
            // The stream stayed open for a while, so the replica was healthy and merely had no new records.
            self.failed_attempts = 0;
        }
        address
    }

    /// Removes the records that were already received from another replica. Returns `None` if nothing is left of the
    /// chunk.
    fn skip_delivered_records(&mut self, mut chunk: Chunk) -> Result<Option<Chunk>, ClientError> {
        if let Some(next) = self.next {
            if chunk.next <= next {
                return Ok(None);
            }
            if chunk.base < next {
                chunk = chunk.starting_at(next)?;
            }
            if chunk.base != next {
                let what = format!("received records from offset {}, expected {next}", chunk.base);
                return Err(ClientError::Protocol { what });
            }
        }
        self.next = Some(chunk.next);
        self.is_located = true;
        if self.options.records_max.is_some() {
            let batches = batch::batches(&chunk.batches).flatten();
            self.read += batches.map(|(header, _)| u64::from(header.record_count)).sum::<u64>();
        }
        self.failed_attempts = 0;
        Ok(Some(chunk))
    }

    async fn ensure_open(&mut self) -> Result<(), ClientError> {
        while self.chunks.is_none() {
            let mut options = self.options;
            if let Some(next) = self.next {
                options.position = Position::Offset(next);
            }
            options.records_max = options.records_max.map(|most| most.saturating_sub(self.read));
            if self.next.is_some() && options.records_max == Some(0) {
                // All requested records have been read. Request one record anyway, because a limit of zero means
                // unlimited.
                options.records_max = Some(1);
            }
            match self.try_open(options).await {
                Ok((address, chunks)) => {
                    self.chunks = Some((address, chunks));
                    self.opened_at = self.cluster.now();
                }
                Err(error) => self.on_failure(error).await?,
            }
        }
        Ok(())
    }

    async fn try_open(&mut self, options: FetchOptions) -> Result<(String, Chunks), ClientError> {
        let mut client = self.replica_with_all_records().await?;
        let address = client.address().to_owned();
        let opening =
            fetch::open(&mut client, &self.target, options, self.topic_id, &self.selection);
        let opened = match tokio::time::timeout(OPEN_TIMEOUT, opening).await {
            Ok(opened) => opened,
            Err(_) => Err(self.no_response_error(client, options.consistency).await),
        };
        let chunks = self.record_node_outcome(&address, opened)?;
        Ok((address, chunks))
    }

    /// Returns whether a replica that is behind could serve this read. A replica that is quarantined, cut off or
    /// catching up can lack any number of records.
    fn may_be_stale(&self) -> bool {
        self.options.consistency == Consistency::Committed
            && self.cluster.routes().replicas(&self.target).len() > 1
    }

    /// Like [`Self::replica`], but fails for a replica that has not reached `required_end`.
    async fn replica_with_all_records(&mut self) -> Result<Client, ClientError> {
        let client = self.replica().await?;
        let Some(required) = &self.required_end else { return Ok(client) };
        if self.has_reached(&client, required).await? {
            return Ok(client);
        }
        // A busy partition's followers are often a little behind, which is no reason for a pause.
        let leader = self.cluster.routes().leader(&self.target);
        if let Some(leader) = leader.filter(|_| self.failed_attempts == 0) {
            let client = self.cluster.node(&leader).await?;
            if self.has_reached(&client, required).await? {
                return Ok(client);
            }
        }
        Err(retriable_error(format!(
            "the partition had reached offset {} when the read began, but the replicas that respond are behind: \
             `duramen cluster health` shows the node that is missing; read again when it is back",
            required.offset
        )))
    }

    async fn has_reached(
        &self,
        replica: &Client,
        required: &ReplicaEnd,
    ) -> Result<bool, ClientError> {
        // After a failure, the replica that gave the end may have restarted without its records.
        let is_first_attempt = !self.has_begun && self.failed_attempts == 0;
        if is_first_attempt && replica.address() == required.address {
            return Ok(true);
        }
        let located =
            self.request_offset_at(replica.clone(), Position::End, Consistency::Committed).await?;
        // A topic that was created again has a higher id, and other offsets.
        Ok(located.end >= required.offset || located.topic_id > required.topic_id)
    }

    /// Looks up the partition's replicas, if they are unknown or the last attempt failed.
    async fn learn_replicas(&mut self) {
        if self.cluster.routes().replicas(&self.target).is_empty() || self.failed_attempts > 0 {
            self.cluster.refresh(&self.target.topic).await;
        }
    }

    /// Chooses a replica to read from, and connects to it. The followers are tried in turn, and then the leader. A read
    /// with `starts_at_leader` goes straight to the leader.
    async fn replica(&mut self) -> Result<Client, ClientError> {
        self.learn_replicas().await;
        let mut replicas = self.cluster.routes().replicas(&self.target);
        let leader = self.cluster.routes().leader(&self.target);
        if self.failed_attempts == 0 && leader.is_some() {
            let is_leader = |address: &String| Some(address) == leader.as_ref();
            replicas.retain(|it| is_leader(it) || !self.cluster.has_timed_out_recently(it));
        }
        let followers = replicas.len() - usize::from(leader.is_some() && !replicas.is_empty());
        let wants_leader = self.starts_at_leader && self.next.is_none();
        let is_leaders_turn = wants_leader || self.failed_attempts as usize >= followers;
        match (leader, replicas.get(self.next_follower % followers.max(1))) {
            (Some(leader), _) if is_leaders_turn && self.failed_attempts.is_multiple_of(2) => {
                self.cluster.node(&leader).await
            }
            (_, Some(follower)) => {
                self.next_follower = self.next_follower.wrapping_add(1);
                self.cluster.node(follower).await
            }
            (_, None) => self.cluster.any().await,
        }
    }

    /// Updates the client's state for the node at `address` according to a response, which shows whether the node
    /// accepted this client or the connection was lost. Returns the response unchanged.
    fn record_node_outcome<T>(
        &self,
        address: &str,
        response: Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        match &response {
            Ok(_) | Err(ClientError::Refused(_)) => self.cluster.record_accepted(address),
            Err(error) => self.cluster.drop_connection_after(error),
        }
        response
    }

    /// Sleeps before the next retry, or returns the error if the read must not be retried.
    async fn on_failure(&mut self, error: ClientError) -> Result<(), ClientError> {
        if self.failed_attempts == 0 {
            self.failing_since = self.cluster.now();
            self.store_error = None;
        }
        if let ClientError::Refused(refusal) = &error
            && error.waits_for_store()
        {
            self.store_error = Some(refusal.clone());
        }
        self.failed_attempts = self.failed_attempts.saturating_add(1);
        let waited = self.cluster.now().saturating_sub(self.failing_since);
        let has_others = self.cluster.routes().replicas(&self.target).len() > 1;
        let may_retry = match &error {
            ClientError::Refused(refusal) => self.is_retriable(refusal, has_others, waited),
            // Retry if there is another replica. With a single replica, only an established read that follows the log
            // waits for the node to come back, and all other reads fail immediately.
            ClientError::Unavailable { .. } | ClientError::Lost { .. } => {
                has_others || self.is_following()
            }
            error => error.class() == ErrorClass::Retryable,
        };
        if let Some(error) = self.cluster.fatal_error_after(&error, false) {
            return Err(error);
        }
        if let Some(refusal) =
            self.store_error.take_if(|_| may_retry && waited >= self.retry_timeout)
        {
            // Reset the counter, so that a caller who retries gets the full timeout again.
            self.failed_attempts = 0;
            return Err(ClientError::Refused(refusal));
        }
        if !may_retry || waited >= self.retry_timeout {
            return Err(self.with_deletion(error));
        }
        if let ClientError::Refused(Refusal { leader: Some(leader), .. }) = &error {
            self.cluster.record_leader(&self.target, leader);
        }
        let retry_after = error.retry_after().unwrap_or_default();
        let pause = self.cluster.0.options.pauses;
        let pause = pause.pause(self.failed_attempts - 1, self.rng.fraction()).max(retry_after);
        tokio::time::sleep(pause.min(self.retry_timeout.saturating_sub(waited))).await;
        Ok(())
    }

    /// Returns whether this is an open read that follows the log. Such a read continues when a node stops or restarts.
    fn is_following(&self) -> bool {
        self.has_begun && self.options.follow
    }

    fn is_retriable(&self, refusal: &Refusal, has_others: bool, waited: Duration) -> bool {
        let may_be_stale = self.failed_attempts <= STALE_ERROR_RETRIES_MAX;
        match refusal.code {
            // Another replica had these records, so the responding replica is lagging behind.
            Code::OutOfRange if self.is_located => waited < LAG_MAX,
            // Retry, because the responding follower may be lagging or new. Only the leader's response is final.
            Code::OutOfRange => has_others && may_be_stale,
            // This replica's data is damaged, but another replica's copy may be intact.
            Code::DataLoss => has_others && may_be_stale,
            Code::NotFound => (has_others || self.has_begun) && may_be_stale,
            // The client is over its quota, or the node is busy.
            Code::ResourceExhausted => refusal.retry_after.is_some(),
            Code::Unavailable => has_others || refusal.retry_after.is_some() || self.is_following(),
            // The replica has moved to another node. The retry looks up its new location.
            Code::FailedPrecondition => may_be_stale,
            _ => refusal.leader.is_some(),
        }
    }

    /// Rewords a `NotFound` error to say that the topic was deleted, if the topic existed when the read began.
    fn with_deletion(&self, error: ClientError) -> ClientError {
        match error {
            ClientError::Refused(refusal) if self.has_begun && refusal.code == Code::NotFound => {
                let message = format!("{} was deleted while it was read", self.target.topic);
                let detailed_reason = Some(DetailedReason::TopicDeleted);
                ClientError::Refused(Refusal { message, detailed_reason, ..refusal })
            }
            error => error,
        }
    }
}

/// Returns the error for a read that may be repeated at once.
fn retriable_error(message: impl Into<String>) -> ClientError {
    let retry_after = Some(Duration::ZERO);
    ClientError::Refused(Refusal { retry_after, ..Refusal::new(Code::Unavailable, message) })
}

/// Returns the error for a node that is connected but does not respond.
pub(super) fn unresponsive_node_error(address: &str) -> ClientError {
    ClientError::Lost { address: address.into(), source: "the node does not respond".into() }
}
