//! The handle through which front ends use a partition. The handle validates and admits requests, and serves reads
//! from the state that the partition's actors publish. It stays valid while the actors restart.

mod admission;
mod check;
mod cut;
mod decode;
mod hand_over;
mod isolation;
mod keys;
mod read;
mod rules;
mod stored;
mod tiered;
mod transactions;

pub(crate) use check::invalid;

use super::plugins::PluginQueue;
use super::raft::{
    BatchTransactionInfo, ProposalBody, ProposalPosition, Propose, RaftActor, ReadIndex,
};
use super::tiering::SharedObjectStoreHandle;
use crate::partition::facts::{GroupFacts, OverloadFacts, PartitionFacts};
use crate::partition::published::{Phase, Published, ReplicaView};
use crate::partition::service_failures::ServiceFailureTracker;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use check::{check_batches, check_records, check_request};
use decode::decode;
use duramen_api::append::AppendRequest;
use duramen_api::current_topic::{FreshOrStaleTopicMetadata, FreshlyResolvedTopic};
use duramen_api::keys::{KeyValueRequestError, KeyWriteOutcome, KeyWriteRequest};
use duramen_api::partition::{
    AckSender, Chunk, Isolation, Page, PartitionApi, PartitionState, PartitionStatus, PendingAck,
    ProduceError, ReadError, ReadableEnds, RecordFault,
};
use duramen_api::producers::{Marker, OpenTransaction, ProducerState};
use duramen_api::readers::Reader;
use duramen_api::tiering::TieringStatus;
use duramen_api::wait::until_notified;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_log::batch::{self, BatchBuilder, BatchLimits, Compression, ValidBatches};
use duramen_metadata::cluster::RecordRules;
use duramen_model::{Clock, Durability, LogThrottle, Offset, Record, Term, Timestamp};
use duramen_observe::Instruments;
use duramen_supervision::{ActorRef, State};
use parking_lot::Mutex;
use slog::Logger;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot, watch};

/// The retry delay while a partition is being recovered or restarted.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// The maximum number of a partition's reads that run on the blocking pool at once. Further reads wait.
const COLD_READS_MAX: usize = 4;

/// A handle for producing to and reading from a partition. Cheap to clone.
#[derive(Debug, Clone)]
pub struct PartitionHandle {
    inner: Arc<PartitionHandleInner>,
    /// The reason why this handle is read-only, if it is.
    read_only: Option<Arc<str>>,
    shows_deleted: bool,
}

#[derive(Debug)]
struct PartitionHandleInner {
    raft: ActorRef<RaftActor>,
    published: Arc<Published>,
    clock: Arc<dyn Clock>,
    limits: BatchLimits,
    durability: Durability,
    cold_reads: Arc<Semaphore>,
    rejected_requests: AtomicU64,
    service_failures: ServiceFailureTracker,
    overload: Mutex<OverloadRejectionTracker>,
    /// The times of the first and the last error in the latest series of reads that hit damaged data.
    damage_seen_at: Mutex<Option<(Duration, Duration)>>,
    logger: Logger,
    instruments: Instruments,
    /// The access to the object store, if the node has one.
    store: OnceLock<Arc<SharedObjectStoreHandle>>,
    plugins: OnceLock<Arc<PluginQueue>>,
    /// The constraints that the topic imposes on new records, if it has any.
    rules: ArcSwapOption<RecordRules>,
    expires_by_age: AtomicBool,
}

/// Tracks the latest requests that were rejected due to overload, and counts the rejections that are not logged yet.
#[derive(Debug, Default)]
struct OverloadRejectionTracker {
    streak: Option<OverloadFacts>,
    last_logged: LogThrottle,
    unlogged: u64,
}

impl PartitionHandle {
    /// Creates a handle to the partition whose raft actor is `raft`.
    pub fn new(
        raft: ActorRef<RaftActor>,
        published: Arc<Published>,
        clock: Arc<dyn Clock>,
        limits: BatchLimits,
        durability: Durability,
        logger: Logger,
        instruments: Instruments,
    ) -> Self {
        let cold_reads = Arc::new(Semaphore::new(COLD_READS_MAX));
        let refused = AtomicU64::new(0);
        let overload = Mutex::default();
        let inner = Arc::new(PartitionHandleInner {
            raft,
            published,
            clock,
            limits,
            durability,
            cold_reads,
            rejected_requests: refused,
            service_failures: ServiceFailureTracker::default(),
            overload,
            damage_seen_at: Mutex::default(),
            logger,
            instruments,
            store: OnceLock::new(),
            plugins: OnceLock::new(),
            rules: ArcSwapOption::empty(),
            expires_by_age: AtomicBool::new(false),
        });
        Self { inner, read_only: None, shows_deleted: false }
    }

    /// Returns a read-only handle to the same partition. `reason` tells producers where to append instead.
    #[must_use]
    pub fn read_only(self, reason: Arc<str>) -> Self {
        Self { read_only: Some(reason), ..self }
    }

    /// Like [`PartitionApi::propose_batches`], for batches that another cluster has already validated and stored. Only
    /// checks for damage from the transfer. This node's size limits do not apply.
    ///
    /// # Errors
    /// Fails in the same cases as `propose_batches`.
    pub fn copy_batches(&self, raw: Bytes) -> Result<PendingAck, ProduceError> {
        let bytes = raw.len();
        let whole = batch::receive(raw, &BatchLimits::STORED).map_err(invalid)?;
        self.propose(ProposalBody::Copied(whole), bytes)
    }

    /// Like [`PartitionApi::propose_records`], but takes one large record and compresses it with Zstd.
    ///
    /// # Errors
    /// Fails in the same cases as `propose_records`.
    pub(crate) fn propose_compressed(&self, record: &Record) -> Result<PendingAck, ProduceError> {
        let builder = BatchBuilder::new().with_limits(self.inner.limits);
        let mut builder = builder.with_compression(Compression::Zstd);
        builder.push(record).map_err(invalid)?;
        let batch = builder.finish().expect("it holds a record");
        let bytes = batch.len_bytes();
        self.propose(ProposalBody::Batches(batch), bytes)
    }

    /// Routes all later appends through this plugin queue. A partition gets at most one.
    pub fn pass_through(&self, plugins: Arc<PluginQueue>) {
        self.inner.plugins.get_or_init(|| plugins);
    }

    /// Returns the plugin queue that appends go through. The queue stays in use after the topic's plugins are removed,
    /// so that new appends cannot overtake those that are still queued.
    pub fn plugin_queue(&self) -> Option<&PluginQueue> {
        self.inner.plugins.get().map(|queue| &**queue)
    }

    fn has_plugins(&self) -> bool {
        self.plugin_queue().is_some_and(PluginQueue::has_plugins)
    }

    /// Returns the number of requests refused since the replica was started.
    pub fn refused(&self) -> u64 {
        self.inner.rejected_requests.load(Ordering::Relaxed)
    }

    /// Returns how often the raft actor has restarted since the replica was started.
    pub fn restarts(&self) -> u64 {
        self.inner.raft.restarts()
    }

    pub fn is_thread_hung(&self) -> bool {
        self.inner.raft.is_thread_hung()
    }

    pub fn published(&self) -> &Arc<Published> {
        &self.inner.published
    }

    fn propose_decoded(&self, mut records: Vec<Record>) -> Result<PendingAck, ProduceError> {
        let bytes = self.prepare_records(&mut records)?;
        self.propose(ProposalBody::Records(records), bytes)
    }

    /// Fills in missing timestamps, checks the records against the limits, and returns their size in bytes.
    fn prepare_records(&self, records: &mut [Record]) -> Result<usize, ProduceError> {
        let mut now = None;
        for record in records.iter_mut().filter(|record| record.timestamp == Timestamp(0)) {
            record.timestamp = *now.get_or_insert_with(|| self.inner.clock.wall());
        }
        check_records(&self.inner.limits, records)
    }

    fn propose_raw(
        &self,
        raw: Bytes,
        as_body: fn(ValidBatches) -> ProposalBody,
    ) -> Result<PendingAck, ProduceError> {
        let batches = check_batches(&self.inner.limits, raw)?;
        let bytes = batches.len_bytes();
        self.propose(as_body(batches), bytes)
    }

    pub(crate) fn propose(
        &self,
        body: ProposalBody,
        bytes: usize,
    ) -> Result<PendingAck, ProduceError> {
        let inner = &*self.inner;
        self.check_writable()?;
        if let Some(plugins) = inner.plugins.get()
            && !matches!(body, ProposalBody::Marker(_))
        {
            let thread = inner.raft.watch_thread();
            let pushed = plugins.push(body, bytes).unwrap_or_else(|| {
                // The plugin actor is not running. A partition's actors stop together, so try to get admitted by the
                // raft actor, whose error tells the producer why.
                drop(self.admit(bytes)?);
                let message = "the partition is starting; nothing was stored".into();
                Err(ProduceError::Restarting { message, retry_after: RETRY_AFTER })
            });
            return Ok(pushed?.watching(thread));
        }
        self.propose_to_raft(body, bytes, None)
    }

    fn ack_channel(&self) -> (AckSender, PendingAck) {
        let (reply, pending) = PendingAck::channel();
        (reply, pending.watching(self.inner.raft.watch_thread()))
    }

    fn propose_to_raft(
        &self,
        body: ProposalBody,
        bytes: usize,
        position: Option<ProposalPosition>,
    ) -> Result<PendingAck, ProduceError> {
        let body = self.apply_record_rules(body)?;
        let mut permit = self.admit(bytes)?;
        if let ProposalBody::Records(records) = &body {
            // Small records take several times their encoded size.
            permit.memory.resize(bytes + size_of_val(records.as_slice()));
        }
        let (reply, pending) = self.ack_channel();
        self.send_proposal(Propose { body, bytes, answer: reply, permit, position })?;
        Ok(pending)
    }

    /// Proposes the plugins' output for a request, if it is within the limits. Otherwise the error is both returned and
    /// sent to the producer.
    pub(crate) fn propose_transformed(
        &self,
        body: ProposalBody,
        reply: AckSender,
    ) -> Result<(), ProduceError> {
        let (bytes, raw) = match &body {
            ProposalBody::Records(records) => {
                (check_records(&self.inner.limits, records), Bytes::new())
            }
            ProposalBody::Copied(all) => (Ok(all.len_bytes()), Bytes::new()),
            ProposalBody::Batches(all)
            | ProposalBody::Resumed(all)
            | ProposalBody::Transactional(all, _)
            | ProposalBody::Marker(all) => {
                let bytes = all.len_bytes();
                (check_request(&self.inner.limits, bytes).map(|()| bytes), all.bytes().clone())
            }
        };
        match bytes
            .and_then(|bytes| Ok((self.apply_record_rules(body)?, bytes, self.admit(bytes)?)))
        {
            Ok((body, bytes, permit)) => {
                self.send_proposal(Propose { body, bytes, answer: reply, permit, position: None })
            }
            Err(error) => {
                let is_invalid = matches!(
                    error,
                    ProduceError::Invalid { .. } | ProduceError::InvalidTimestamp { .. }
                );
                let faults =
                    if is_invalid { self.find_invalid_records(&raw, true) } else { Vec::new() };
                reply.reject(error.clone(), faults);
                Err(error)
            }
        }
    }

    /// Returns the partition's state, with the reason if the partition is not serving.
    pub fn state(&self) -> (PartitionState, String) {
        let PartitionHandleInner { raft, published, .. } = &*self.inner;
        match raft.state() {
            State::Quarantined { reason, .. } => (PartitionState::Quarantined, reason),
            State::Stopping | State::Stopped => (PartitionState::Stopped, String::new()),
            State::Restarting { .. } => {
                let reason = match &*published.phase() {
                    Phase::Down { reason } => reason.clone(),
                    _ => String::new(),
                };
                (PartitionState::Restarting, reason)
            }
            State::Starting => (PartitionState::Recovering, "its actors are starting".into()),
            State::Running => match &*published.phase() {
                Phase::Serving => (PartitionState::Serving, String::new()),
                Phase::Full { reason } => (PartitionState::Serving, reason.clone()),
                Phase::Down { reason } => (PartitionState::Restarting, reason.clone()),
                Phase::Unopened { reason } => (PartitionState::Recovering, reason.clone()),
                Phase::Recovering { done_bytes, total_bytes } => (
                    PartitionState::Recovering,
                    format!("{done_bytes} of {total_bytes} bytes read"),
                ),
            },
        }
    }

    /// Returns the replica's view of its Raft group. A replica that is not serving has no role and knows no leader. What
    /// it last published cannot say so, because its actor may have crashed or hung.
    fn current_view(&self) -> Arc<ReplicaView> {
        let is_serving = self.state().0 == PartitionState::Serving;
        if is_serving { self.inner.published.replica() } else { Arc::default() }
    }

    /// Resolves once `condition` holds. It is checked at each change of the partition's state, and at the other changes
    /// that `Published::state_changes` signals.
    pub async fn wait_until(&self, condition: impl Fn() -> bool) {
        let PartitionHandleInner { raft, published, .. } = &*self.inner;
        tokio::select! {
            () = until_notified(&published.state_changes, &condition) => {}
            () = until_notified(raft.state_changes(), &condition) => {}
        }
    }

    /// Collects the data from which `duramen explain` diagnoses the partition's state.
    pub fn facts(&self) -> PartitionFacts {
        let PartitionHandleInner { raft, published, overload, .. } = &*self.inner;
        PartitionFacts {
            raft: raft.path().to_string(),
            group: GroupFacts::default(), // filled in by code that knows which nodes are reachable
            status: self.describe(),
            is_full: matches!(&*published.phase(), Phase::Full { .. }),
            flush: published.write_wait(),
            entry: published.raft_wait().get(),
            readers: published.readers().list(),
            service_failures: self.inner.service_failures.current(self.inner.clock.monotonic()),
            in_flight: raft.in_flight(),
            in_flight_max: raft.admission().messages_max,
            overload: overload.lock().streak,
            plugins: self.inner.plugins.get().and_then(|plugins| plugins.recent_failure()),
            compaction: self.compaction(),
            key_index: published.table().map(|table| table.status()),
            tiering: self.tiering(),
            future_timestamp: self.future_timestamp(),
            oldest_transaction: self.transactions_to_report().first().copied(),
            in_flight_bytes: raft.in_flight_bytes(),
            in_flight_bytes_max: raft.admission().bytes_max,
        }
    }
}

#[deny(clippy::missing_trait_methods)]
impl PartitionApi for PartitionHandle {
    fn propose_append(&self, request: AppendRequest) -> Result<PendingAck, ProduceError> {
        self.check_memory(|| match &request {
            AppendRequest::Records(records) => records.iter().map(Record::len_bytes).sum(),
            AppendRequest::Batches(raw)
            | AppendRequest::Resumed(raw)
            | AppendRequest::Transactional { raw, .. } => raw.len(),
        })?;
        match request {
            AppendRequest::Records(records) => self.propose_decoded(records),
            AppendRequest::Batches(raw) => self.propose_raw(raw, ProposalBody::Batches),
            AppendRequest::Resumed(raw) => self.propose_raw(raw, ProposalBody::Resumed),
            AppendRequest::Transactional { raw, transaction_number: number, may_resume } => {
                self.propose_claimed(raw, BatchTransactionInfo { number, may_resume })
            }
        }
    }

    fn propose_records(&self, records: Vec<Record>) -> Result<PendingAck, ProduceError> {
        self.propose_append(AppendRequest::Records(records))
    }

    fn propose_in_term(
        &self,
        mut records: Vec<Record>,
        term: Term,
        base_offset: Offset,
    ) -> Result<PendingAck, ProduceError> {
        let bytes = self.prepare_records(&mut records)?;
        self.check_writable()?;
        let position = ProposalPosition { term, base_offset };
        self.propose_to_raft(ProposalBody::Records(records), bytes, Some(position))
    }

    fn propose_batches(&self, raw: Bytes) -> Result<PendingAck, ProduceError> {
        self.propose_append(AppendRequest::Batches(raw))
    }

    fn propose_resumed(&self, raw: Bytes) -> Result<PendingAck, ProduceError> {
        self.propose_append(AppendRequest::Resumed(raw))
    }

    fn propose_transactional(
        &self,
        raw: Bytes,
        number: Option<u32>,
        may_resume: bool,
    ) -> Result<PendingAck, ProduceError> {
        self.propose_append(AppendRequest::Transactional {
            raw,
            transaction_number: number,
            may_resume,
        })
    }

    fn propose_marker(&self, marker: Marker) -> Result<PendingAck, ProduceError> {
        self.end_transaction(marker)
    }

    fn has_open_transaction(&self, producer_id: i64, epoch: i16) -> bool {
        self.is_open(producer_id, epoch)
    }

    fn follows_log(&self) -> bool {
        self.current_view().leader.is_some()
    }

    fn transactions_to_report(&self) -> Vec<OpenTransaction> {
        if self.follows_log() { self.list_open() } else { Vec::new() }
    }

    fn open_transactions(&self) -> Vec<OpenTransaction> {
        self.list_open()
    }

    async fn producers(&self) -> Result<Vec<ProducerState>, ReadError> {
        self.list_producers().await
    }

    fn readable(&self) -> Result<(), ReadError> {
        self.view().map(|_| ())
    }

    fn start_offset(&self) -> Offset {
        self.inner.published.view().map_or(Offset(0), |view| self.start_in(&view))
    }

    fn known_start(&self) -> Result<Offset, ReadError> {
        self.start_if_known()
    }

    fn tiering(&self) -> Option<TieringStatus> {
        self.inner.published.tiering()
    }

    fn may_have_holes(&self) -> bool {
        !self.is_plain(&self.inner.published.settled())
    }

    fn disk_start(&self) -> Option<Offset> {
        self.inner.published.tier().filter(|_| !is_injected(InjectedBug::LockBeforeLoad))?;
        Some(self.local_start(&*self.inner.published.view()?))
    }

    fn high_watermark(&self) -> Offset {
        self.inner.published.high_watermark()
    }

    fn written_end(&self) -> Offset {
        self.inner.published.view().map_or(Offset(0), |view| view.next_offset())
    }

    fn watch(&self) -> watch::Receiver<Offset> {
        let changes = self.inner.published.watch();
        self.note_reader();
        changes
    }

    fn stable_offset(&self) -> Offset {
        self.ends().stable
    }

    fn ends(&self) -> ReadableEnds {
        let published = &self.inner.published;
        let bounds = published.settled();
        // A client may have deleted the first records of an open transaction.
        let stable = bounds.stable.max(published.deleted_before().min(bounds.high_watermark));
        ReadableEnds { high_watermark: bounds.high_watermark, stable }
    }

    async fn read_batches(&self, from: Offset, max_bytes: usize) -> Result<Chunk, ReadError> {
        self.read_visible(from, max_bytes, Isolation::Committed).await
    }

    async fn read_isolated(
        &self,
        from: Offset,
        max_bytes: usize,
        isolation: Isolation,
    ) -> Result<Chunk, ReadError> {
        self.read_visible(from, max_bytes, isolation).await
    }

    async fn read_or_load(
        &self,
        from: Offset,
        max_bytes: usize,
        isolation: Isolation,
    ) -> Result<Option<Chunk>, ReadError> {
        if !is_injected(InjectedBug::LockBeforeLoad) && self.must_load(from)? {
            return Ok(None);
        }
        self.read_visible(from, max_bytes, isolation).await.map(Some)
    }

    async fn read_records(
        &self,
        from: Offset,
        max_records: usize,
        max_bytes: usize,
    ) -> Result<Vec<(Offset, Record)>, ReadError> {
        self.next_records(from, max_records, max_bytes).await
    }

    async fn read_page(
        &self,
        from: Offset,
        max_records: usize,
        max_bytes: usize,
    ) -> Result<Page, ReadError> {
        let chunk = self.read_batches(from, max_bytes).await?;
        decode(chunk, from, max_records, max_bytes)
    }

    async fn read_keys(
        &self,
        keys: &[Bytes],
        topic: FreshOrStaleTopicMetadata,
        turns: &tokio::sync::Semaphore,
    ) -> Result<Vec<Option<(Offset, Record)>>, KeyValueRequestError> {
        self.newest_of(keys, matches!(topic, FreshOrStaleTopicMetadata::Stale(_)), turns).await
    }

    async fn write_key(
        &self,
        write: KeyWriteRequest,
        _: FreshlyResolvedTopic,
    ) -> Result<KeyWriteOutcome, KeyValueRequestError> {
        self.write(write).await
    }

    async fn find_time(&self, at: Timestamp) -> Result<Offset, ReadError> {
        self.find_stored(at).await
    }

    fn reader(&self, peer: Option<SocketAddr>, next: Offset) -> Option<Reader> {
        let reader = self.inner.published.readers().open(peer, next, &self.inner.clock);
        self.note_reader();
        Some(reader)
    }

    async fn until_deferred_commits_arrive(&self) {
        self.wait_for_commit_notice().await;
    }

    async fn read_index(&self) -> Result<Offset, ReadError> {
        self.readable()?;
        self.note_reader();
        if self.inner.published.leads_alone() {
            return Ok(self.high_watermark());
        }
        let unavailable = |message| ReadError::unavailable(message, RETRY_AFTER);
        let (reply, response) = oneshot::channel();
        let thread = self.inner.raft.watch_thread();
        self.inner
            .raft
            .tell(ReadIndex { answer: reply })
            .map_err(|refused| unavailable(refused.to_string()))?;
        thread.receive(response).await.unwrap_or_else(|| {
            Err(unavailable("the partition stopped before it confirmed the read index".into()))
        })
    }

    fn is_follower(&self) -> bool {
        self.inner.published.is_follower()
    }

    fn faults_in(&self, raw: &Bytes) -> Vec<RecordFault> {
        // If the topic has plugins, its rules apply to the plugins' output, not to these input records.
        self.find_invalid_records(raw, !self.has_plugins())
    }

    fn sets_timestamps(&self) -> bool {
        self.rules().is_some_and(|rules| rules.is_append_time)
    }

    fn leads(&self) -> Option<Term> {
        // The published role stays set after the raft actor has stopped, so also check that the actor is running.
        let term = self.inner.published.leads()?;
        (self.inner.raft.state() == State::Running).then_some(term)
    }

    fn service_failed(&self, reason: Option<&str>) {
        let PartitionHandleInner { service_failures, clock, logger, .. } = &*self.inner;
        match reason {
            Some(reason) => service_failures.add(reason, clock.monotonic(), logger),
            None => service_failures.clear(),
        }
    }

    fn release_before(&self, offset: Offset) {
        self.inner.published.advance_needed_from(offset);
    }

    fn describe(&self) -> PartitionStatus {
        let PartitionHandleInner { raft, published, .. } = &*self.inner;
        let view = published.view();
        let replica = self.current_view();
        let (state, reason) = self.state();
        PartitionStatus {
            state,
            reason,
            start: view.as_ref().map_or(Offset(0), |view| self.start_in(view)),
            high_watermark: published.high_watermark(),
            size_bytes: published.size_bytes().unwrap_or(0),
            segments: view
                .as_ref()
                .map_or(0, |view| u32::try_from(view.segments()).unwrap_or(u32::MAX)),
            term: published.term(),
            durability: published.entry_limits().map_or(self.inner.durability, |it| it.durability),
            flushes: published.flushes(),
            refused: self.refused(),
            restarts: u32::try_from(raft.restarts()).unwrap_or(u32::MAX),
            role: replica.role,
            leader: replica.leader,
            replicas: replica.progress.clone(),
            // On a mirror, the source's reported end offset may be stale. The source has every record that this
            // replica has, so its end offset is at least the local high watermark.
            source_end: published.source_end().map(|end| end.max(published.high_watermark())),
        }
    }
}
