//! `ShareFetch` and `ShareAcknowledge`.
//!
//! ```text
//! ┌─▶ send acknowledgements and end offsets to the coordinator, which locks offsets for this member
//! │     ├─ some locked ─▶ read them ─▶ report offsets that had no record or did not fit ─▶ respond
//! └─────┴─ none locked ─▶ wait for a partition, for the object store, or for the coordinator
//! ```
//!
//! Locking a record counts as a delivery attempt, and the member must acknowledge the record before the lock expires. A
//! fetch therefore waits for records and for its quota before it locks records, and afterwards only briefly for memory.
//! It also releases the lock of every record that it does not send.
//!
//! Any node accepts acknowledgements, because the group's coordinator keeps the locks, not the partition's leader.

use super::fetch_partition::{
    ShareFetchPartitionState, SharePartitionRequestFlags, read_rejection,
};
use super::read::{ResponseSizeBudget, ShareFetchReadResult};
use super::request::{ShareFetchLimits, ShareFetchOrAckRequest, TopicIdPartition};
use super::response::{self, ShareResponseTopLevelFields};
use super::sessions::{CLOSING_EPOCH, OPENING_EPOCH, ValidatedShareRequest};
use super::stored;
use crate::kafka::errors::{Code, KafkaError, denial_error_code, read_error_code};
use crate::kafka::fields::FatalRequestError;
use crate::kafka::frame::{KafkaRequest, ResponseFrame};
use crate::kafka::leader::{NO_EPOCH, check_leads};
use crate::kafka::redirect::LeaderRedirects;
use crate::kafka::session::KafkaSession;
use bytes::Bytes;
use duramen_api::groups::share::{
    AckAndAcquireRequest, AckError, AcquiredRecordRange, LeaderReportedOffsets,
    PartitionAckAndAcquireRequest, PartitionAcquireOutcome, RelayError, RelayedShareRequest,
    RelayedShareResponse, ShareGroupConfig, ShareOffsetReset, WaitForRecordsRequest,
};
use duramen_api::partition::{Isolation, Partition, PartitionApi, ReadError};
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_metadata::access::Action;
use duramen_metadata::cluster::Flow;
use duramen_model::{NodeId, Offset, Timestamp, TopicId, TopicName};
use duramen_net::response_memory::ResponseCharge;
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use kafka_protocol::messages::ApiKey;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The maximum size of a `ShareFetch` response, in bytes. A single larger batch is still sent.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// The maximum number of round trips to the share coordinator after a fetch's wait has elapsed. Extra round trips are
/// needed to skip offsets without records, and to find the start of a group that begins at a timestamp.
const EXTRA_ROUND_TRIPS_MAX: u32 = 4;
/// The timeout for reading locked records is the lock duration divided by this number. If the read takes longer, the
/// fetch releases the locks.
const READ_TIMEOUT_DIVISOR: u32 = 3;
/// The timeout for looking up a share group's start offsets by timestamp is the lock duration divided by this number.
/// The timeout applies only while the fetch already holds locks on records of other partitions.
const SEARCH_TIMEOUT_DIVISOR: u32 = 10;
/// The longest time that a share fetch waits when its client is over quota. It is short because acknowledgements on the
/// same connection queue behind the fetch.
const QUOTA_WAIT_MAX: Duration = Duration::from_millis(250);
/// How long a fetch with locked records waits for the memory to read them, before it releases the locks.
const MEMORY_WAIT_MAX: Duration = Duration::from_millis(500);
/// The longest throttle time that a response reports. It is short because some clients delay their acknowledgements
/// while they are throttled.
const THROTTLE_MAX: Duration = Duration::from_millis(100);

/// The state of a `ShareFetch` or `ShareAcknowledge` request in progress.
struct ShareFetchState<'r> {
    group: &'r str,
    session_request: ValidatedShareRequest,
    partitions: Vec<ShareFetchPartitionState>,
    /// The group's settings, as last reported by the coordinator.
    group_config: ShareGroupConfig,
    is_client_gone: bool,
}

/// A partition that this node leads, with the available offsets that it reports to the share coordinator.
pub struct LocallyLedSharePartition {
    pub state_index: usize,
    pub replica: Partition,
    pub available: LeaderReportedOffsets,
    changes: watch::Receiver<Offset>,
    /// The first offset on this node's disk, if earlier records are in the object store.
    pub disk_start: Option<u64>,
    /// An offset that could not be loaded from the object store, and the reason.
    pub load_failure: Option<(u64, ReadError)>,
}

fn rejection_for_code(code: Code) -> KafkaError {
    (code, code.to_string())
}

/// Handles a `ShareFetch` or `ShareAcknowledge` request.
pub async fn handle_share_request(
    session: &mut KafkaSession,
    request: KafkaRequest,
) -> Result<Option<ResponseFrame>, FatalRequestError> {
    let is_fetch = request.key == ApiKey::ShareFetch as i16;
    let args = ShareFetchOrAckRequest::read(request.message(true)?, request.version, is_fetch)?;
    let (outcome, lock, mut parts) = match session.serve_share(args).await {
        Ok((terms, parts)) => (Ok(()), terms.lock, parts),
        Err(refusal) => (Err(refusal), Default::default(), Vec::new()),
    };
    let has_records = parts.iter().any(|part| !part.batches.is_empty());
    let mut redirects =
        if has_records { LeaderRedirects::without_wait() } else { LeaderRedirects::default() };
    for part in &mut parts {
        if matches!(part.fetch_result, Err((Code::NotLeaderOrFollower, _)))
            && let Some(name) = session.app.name(part.topic_partition.0)
            && session.auth.may(Action::Consume, &name)
        {
            part.leader = redirects.leader(&session.route, &name, part.topic_partition.1).await;
        }
    }
    let throttle = if is_fetch { session.shares.quota_pause() } else { Duration::ZERO };
    let throttle_ms = throttle.min(THROTTLE_MAX).as_millis() as i32;
    let head = ShareResponseTopLevelFields { is_fetch, throttle_ms, outcome, lock, redirects };
    Ok(Some(response::write(&request, &head, parts)))
}

impl KafkaSession {
    async fn serve_share(
        &mut self,
        mut request: ShareFetchOrAckRequest,
    ) -> Result<(ShareGroupConfig, Vec<ShareFetchPartitionState>), KafkaError> {
        self.check_group(Action::Consume, &request.group)?;
        let limits =
            request.limits.filter(|it| it.records_max > 0 && request.epoch != CLOSING_EPOCH);
        if request.renews && limits.is_some() {
            return Err((
                Code::InvalidRequest,
                "a fetch that renews locks must not request records".into(),
            ));
        }
        let node = self.app.control.node();
        let now = self.app.late_end_txn.clock.wall();
        let principal = self.auth.caller().subject.clone();
        let session_request =
            self.shares.begin_request(principal, &request, node.unwrap_or(NodeId(0)), now)?;
        let parts = self.share_partition_states(&mut request, &session_request);
        let mut fetch = ShareFetchState {
            group: &request.group,
            session_request,
            partitions: parts,
            group_config: ShareGroupConfig::default(),
            is_client_gone: false,
        };
        self.release_unsent().await;
        match limits {
            Some(limits) => self.fetch_within_quota(&mut fetch, limits).await,
            None => _ = self.sync_with_coordinator(&mut fetch, 0).await,
        }
        let ShareFetchState { session_request, partitions: mut parts, group_config: terms, .. } =
            fetch;
        let unsent: Vec<_> = parts.iter().filter_map(ShareFetchPartitionState::unsent).collect();
        if !unsent.is_empty() {
            let exchange = AckAndAcquireRequest {
                by: session_request.fetch_id.clone(),
                records_max: 0,
                partitions: unsent,
            };
            self.shares.keep_unsent(request.group.clone(), exchange);
        }
        if request.epoch == CLOSING_EPOCH {
            // Ignore a failure to close the share session, because its record locks expire anyway.
            let _ = self
                .relay(&request.group, RelayedShareRequest::Close(session_request.fetch_id))
                .await;
        }
        let has_news = |it: &ShareFetchPartitionState| {
            it.fetch_result.is_err() || it.ack_result.is_some() || !it.batches.is_empty()
        };
        parts.retain(|part| request.epoch == OPENING_EPOCH || has_news(part));
        Ok((terms, parts))
    }

    /// Ends the share sessions that this connection has opened, so that other members can acquire their locked records
    /// at once.
    pub(in crate::kafka) async fn end_share_sessions(&mut self) {
        self.release_unsent().await;
        let ended = self.shares.end().into_iter();
        let closed =
            ended.map(async |(group, by)| self.relay(&group, RelayedShareRequest::Close(by)).await);
        closed.collect::<FuturesUnordered<_>>().count().await;
    }

    /// Releases records that earlier fetches may have locked but never sent to the client. Such locks remain when a
    /// fetch loses contact with the share coordinator.
    async fn release_unsent(&mut self) {
        while let Some((group, exchange)) = self.shares.unsent().front() {
            let relayed =
                self.app.groups.relay(group, RelayedShareRequest::Exchange(exchange.clone()));
            if relayed.await == Err(RelayError::Unavailable) {
                return;
            }
            self.shares.forget_oldest_unsent();
        }
    }

    /// Waits for the end of any quota pause, and then fetches records. If the pause exceeds `QUOTA_WAIT_MAX`, waits
    /// that long and fetches nothing. Only the acquisition of records is throttled: pausing the whole connection, as
    /// for other requests, would hold acknowledgements back until their locks expire.
    async fn fetch_within_quota(
        &mut self,
        fetch: &mut ShareFetchState<'_>,
        limits: ShareFetchLimits,
    ) {
        let pause = self.shares.quota_pause();
        if !pause.is_zero() {
            let resumes_at = Instant::now() + pause.min(QUOTA_WAIT_MAX);
            self.sync_with_coordinator(fetch, 0).await;
            sleep_until(resumes_at).await;
            if pause > QUOTA_WAIT_MAX {
                return;
            }
        }
        let bytes_max = self.app.quotas.response_bytes_max(&self.auth, limits.bytes_max);
        self.acquire_and_read(fetch, ShareFetchLimits { bytes_max, ..limits }).await;
        let offsets = fetch
            .partitions
            .iter()
            .filter_map(|part| Some((part.topic_partition, part.next_delivery?)));
        fetch.session_request.cursor.next_deliveries = offsets.collect();
        self.shares.save_cursor(&fetch.session_request);
        let mut bytes = 0;
        for part in fetch.partitions.iter().filter(|part| !part.batches.is_empty()) {
            let read = part.batches.iter().map(Bytes::len).sum();
            if let Some(account) = self.auth.account() {
                account
                    .record_read(&self.app.name(part.topic_partition.0).unwrap_or_default(), read);
            }
            bytes += read;
        }
        let pause = self.app.quotas.throttle(Some(&self.auth), Flow::Read, 1, bytes);
        self.shares.pause_for_quota(pause.min(self.app.limits.request_deadline));
    }

    /// Creates the state for each partition of a request: those in its share session, and those for which it has
    /// acknowledgements.
    fn share_partition_states(
        &mut self,
        request: &mut ShareFetchOrAckRequest,
        session_request: &ValidatedShareRequest,
    ) -> Vec<ShareFetchPartitionState> {
        let mut acks = BTreeMap::new();
        for (place, own) in request.partitions.drain(..) {
            let twice = Err("a partition's acknowledgements appear twice in the request");
            if own.as_ref().map_or(true, |own| !own.is_empty()) {
                acks.entry(place).and_modify(|known| *known = twice).or_insert(own);
            }
        }
        let mut all: Vec<_> =
            session_request.partitions.iter().map(|at| (*at, true, acks.remove(at))).collect();
        all.extend(acks.into_iter().map(|(place, acks)| (place, false, Some(acks))));
        let parts = all.into_iter().map(|(place, is_fetched, acks)| {
            let mut found = self.new_partition_exchange(place).map_err(rejection_for_code);
            let acked = match (acks, &mut found) {
                (None, _) => None,
                (Some(_), Err(refused)) => Some(Err(refused.clone())),
                (Some(Err(rule)), _) => Some(Err((Code::InvalidRequest, rule.into()))),
                (Some(Ok(acks)), Ok(pending)) => {
                    pending.acks = acks;
                    None
                }
            };
            let fetched = match &found {
                Err(error) if is_fetched => Err(error.clone()),
                _ => Ok(()),
            };
            ShareFetchPartitionState {
                topic_partition: place,
                fetch_result: fetched,
                ack_result: acked,
                batches: Vec::new(),
                acquired: Vec::new(),
                leader: None,
                pending: found.ok(),
                is_fetched,
                initial_offset: None,
                next_delivery: session_request.cursor.next_deliveries.get(&place).copied(),
                may_hold_unsent: false,
            }
        });
        parts.collect()
    }

    fn new_partition_exchange(
        &mut self,
        (id, index): TopicIdPartition,
    ) -> Result<PartitionAckAndAcquireRequest, Code> {
        let (name, number) = self.app.name_and_id(id).ok_or(Code::UnknownTopicId)?;
        self.permissions
            .check(Action::Consume, &name)
            .map_err(|denied| denial_error_code(&denied))?;
        let unknown = Code::UnknownTopicOrPartition;
        let name = TopicName::new(&name).map_err(|_| unknown)?;
        Ok(PartitionAckAndAcquireRequest::new(
            name,
            TopicId(number),
            index.try_into().map_err(|_| unknown)?,
        ))
    }

    /// Sends each partition's pending acknowledgements to the share coordinator, along with the offset bounds within
    /// which the coordinator may lock records. Returns the outcome for each partition that had something to send.
    async fn sync_with_coordinator(
        &self,
        fetch: &mut ShareFetchState<'_>,
        records_max: u32,
    ) -> BTreeMap<usize, PartitionAcquireOutcome> {
        let mut sent_partitions = Vec::new();
        let mut partitions = Vec::new();
        for (index, part) in fetch.partitions.iter_mut().enumerate() {
            let Some(pending) = &mut part.pending else { continue };
            let nothing = PartitionAckAndAcquireRequest::new(
                pending.name.clone(),
                pending.topic,
                pending.partition,
            );
            if *pending != nothing {
                sent_partitions.push(index);
                partitions.push(std::mem::replace(pending, nothing));
            }
        }
        if partitions.is_empty() {
            return BTreeMap::new();
        }
        let contents: Vec<_> = partitions.iter().map(SharePartitionRequestFlags::of).collect();
        let request = AckAndAcquireRequest {
            by: fetch.session_request.fetch_id.clone(),
            records_max,
            partitions,
        };
        let (response, is_repeated) =
            self.relay(fetch.group, RelayedShareRequest::Exchange(request)).await;
        let Ok(RelayedShareResponse::Exchanged(exchanged)) = response else {
            let error = response.err().unwrap_or(RelayError::Unavailable);
            for (index, contents) in sent_partitions.into_iter().zip(contents) {
                fetch.partitions[index].fail(&error, contents);
            }
            return BTreeMap::new();
        };
        fetch.group_config = exchanged.terms;
        let outcomes = sent_partitions.into_iter().zip(exchanged.partitions);
        let noted = outcomes.inspect(|(index, outcome)| {
            if let Some(acked) = outcome.acked {
                fetch.partitions[*index].ack_result =
                    Some(acked.map_err(|it| ack_rejection(it, is_repeated)));
            }
        });
        noted.collect()
    }

    /// Locks and reads records for a share fetch. If none are available, waits and tries again until the response is
    /// due.
    async fn acquire_and_read(
        &mut self,
        fetch: &mut ShareFetchState<'_>,
        limits: ShareFetchLimits,
    ) {
        let until = Instant::now() + limits.wait.min(self.app.limits.request_deadline);
        let mut late = 0;
        loop {
            let leaders = self.offers(fetch).await;
            let outcomes = self.sync_with_coordinator(fetch, limits.records_max).await;
            note_next_deliveries(&mut fetch.partitions, &leaders, &outcomes);
            let has_locked = outcomes.values().any(|outcome| !outcome.acquired.is_empty());
            let search_max = fetch.group_config.lock / SEARCH_TIMEOUT_DIVISOR;
            let search = self.find_start_offsets(fetch, &leaders, &outcomes);
            let has_begun = if has_locked {
                // Put a timeout on the search for start offsets, because the locks already held could expire while it
                // waits for the object store. The downloads continue, so a later fetch can complete the search.
                timeout(search_max, search).await.unwrap_or(false)
            } else {
                search.await
            };
            let skipped_hole = self.read_locked(fetch, &leaders, &outcomes, limits).await;
            if fetch.is_client_gone {
                return;
            }
            let is_ready = |part: &ShareFetchPartitionState| {
                part.fetch_result.is_err() || !part.batches.is_empty()
            };
            late += u32::from(Instant::now() >= until);
            if fetch.partitions.iter().any(is_ready)
                || late > EXTRA_ROUND_TRIPS_MAX
                || leaders.is_empty()
            {
                return;
            }
            // If this request has locked records and released them again, it returns instead of locking them a second
            // time. It still waits first, so that the client does not retry in a tight loop.
            if !(has_begun || skipped_hole)
                && (late > 0
                    || !self.wait_for_share_records(fetch, leaders, &outcomes, until).await
                    || has_locked)
            {
                return;
            }
            if !self.shares.is_open(&fetch.session_request)
                || self.check_group(Action::Consume, fetch.group).is_err()
            {
                return;
            }
        }
    }

    /// Prepares the available offsets of each partition that this node leads, to be sent with the next request to the
    /// share coordinator.
    async fn offers(&mut self, fetch: &mut ShareFetchState<'_>) -> Vec<LocallyLedSharePartition> {
        let mut leaders = Vec::new();
        for (index, part) in fetch.partitions.iter_mut().enumerate().filter(|(_, it)| it.is_fetched)
        {
            let Some(pending) = &part.pending else { continue };
            match self.offer(pending, index, part.initial_offset) {
                Ok(leader) => leaders.push(leader),
                Err(code) => part.fetch_result = Err(rejection_for_code(code)),
            }
        }
        stored::offer_loaded(&mut leaders, &fetch.partitions).await;
        for leader in &leaders {
            if let Some(pending) = &mut fetch.partitions[leader.state_index].pending {
                pending.offer = Some(leader.available);
            }
        }
        leaders
    }

    fn offer(
        &mut self,
        of: &PartitionAckAndAcquireRequest,
        part: usize,
        begin: Option<u64>,
    ) -> Result<LocallyLedSharePartition, Code> {
        let here = self.local_replica(of.name.as_str(), of.partition.cast_signed())?;
        check_leads(&here, NO_EPOCH)?;
        // Compare the topic ids, because the replica may belong to an earlier or a later topic with the same name.
        let number = self.app.topics.topic_id(of.name.as_str(), of.partition);
        if number != of.topic.0 {
            return Err(Code::NotLeaderOrFollower);
        }
        let term = here.leads().ok_or(Code::NotLeaderOrFollower)?.0;
        // Subscribe before reading the offsets, so that any later change wakes the request.
        let mut changes = here.watch();
        changes.mark_unchanged();
        let start = here.known_start().map_err(|error| read_error_code(&error))?.0;
        let stable = here.stable_offset().0;
        let end = here.high_watermark().0;
        let disk_start = here.disk_start().map(|at| at.0).filter(|at| *at > start);
        let offer =
            LeaderReportedOffsets { term, start, stable, end, begin, readable_from: disk_start };
        Ok(LocallyLedSharePartition {
            state_index: part,
            replica: here,
            available: offer,
            changes,
            disk_start,
            load_failure: None,
        })
    }

    /// Looks up the start offsets of a share group that is configured to start at a timestamp. Returns whether any
    /// partition needed a lookup.
    async fn find_start_offsets(
        &self,
        fetch: &mut ShareFetchState<'_>,
        leaders: &[LocallyLedSharePartition],
        outcomes: &BTreeMap<usize, PartitionAcquireOutcome>,
    ) -> bool {
        let ShareOffsetReset::Ago(ago) = fetch.group_config.begin else { return false };
        let ago = i64::try_from(ago.as_millis()).unwrap_or(i64::MAX);
        let at = Timestamp(self.app.late_end_txn.clock.wall().0.saturating_sub(ago).max(0));
        let mut is_needed = false;
        for leader in leaders
            .iter()
            .filter(|it| outcomes.get(&it.state_index).is_some_and(|it| it.needs_begin))
        {
            match leader.replica.find_time(at).await {
                Ok(Offset(found)) => {
                    let part = &mut fetch.partitions[leader.state_index];
                    part.initial_offset = Some(found);
                    // The coordinator must learn the start offset even if the request now completes with records of
                    // other partitions.
                    if let Some(pending) = &mut part.pending {
                        pending.offer = Some(LeaderReportedOffsets {
                            begin: part.initial_offset,
                            ..leader.available
                        });
                    }
                }
                Err(error) => {
                    fetch.partitions[leader.state_index].fetch_result = Err(read_rejection(&error))
                }
            }
            is_needed = true;
        }
        is_needed
    }

    /// Reads the locked records, and tells the coordinator which ones are not delivered. Returns whether any offsets
    /// without a record were skipped.
    async fn read_locked(
        &self,
        fetch: &mut ShareFetchState<'_>,
        leaders: &[LocallyLedSharePartition],
        outcomes: &BTreeMap<usize, PartitionAcquireOutcome>,
        limits: ShareFetchLimits,
    ) -> bool {
        let isolation = if fetch.group_config.reads_committed {
            Isolation::CommittedWithMarkers
        } else {
            Isolation::Everything
        };
        let mut all_locked = Vec::new();
        for leader in leaders {
            if let Some(outcome) =
                outcomes.get(&leader.state_index).filter(|it| !it.acquired.is_empty())
            {
                all_locked.push((leader, outcome.acquired.as_slice()));
            }
        }
        let Some((first, _)) = all_locked.first() else { return false };
        fetch.session_request.cursor.last_served =
            Some(fetch.partitions[first.state_index].topic_partition);
        let mut reading = pin!(self.read_within_memory(&all_locked, isolation, limits.bytes_max));
        let mut read_max = fetch.group_config.lock / READ_TIMEOUT_DIVISOR;
        if is_injected(InjectedBug::LockBeforeLoad) {
            read_max = self.app.limits.request_deadline;
        }
        let in_time = timeout(read_max, &mut reading).await.ok();
        fetch.is_client_gone = self.shares.closed_signal().notified().now_or_never().is_some();
        let is_sent = in_time.is_some() && !fetch.is_client_gone;
        if !is_sent {
            for (leader, _) in &all_locked {
                if let Some(pending) = &mut fetch.partitions[leader.state_index].pending {
                    pending.unsent_from = Some(0);
                }
            }
            self.sync_with_coordinator(fetch, 0).await;
        }
        let (mut all_found, _memory) = match in_time {
            Some(read) => read,
            // Wait for the read even though it has timed out. If fetches abandoned their reads, each would leave one
            // more thread blocked on a stalled disk.
            None => reading.await,
        };
        let has_holes = all_found.iter().any(|found| !found.holes.is_empty());
        for ((leader, locked), found) in all_locked.iter().zip(&mut all_found) {
            let may_take_rest = is_sent && !limits.is_strict;
            fetch.partitions[leader.state_index].note_read(found, locked, may_take_rest);
        }
        let later = self.sync_with_coordinator(fetch, 0).await;
        if is_sent {
            for ((leader, locked), found) in all_locked.iter().zip(all_found) {
                fetch.partitions[leader.state_index].deliver(
                    found,
                    locked,
                    later.get(&leader.state_index),
                );
            }
        }
        has_holes
    }

    /// Reads as many of the locked records as fit into the response and into the node's memory. Also returns the charge
    /// for that memory.
    async fn read_within_memory(
        &self,
        all_locked: &[(&LocallyLedSharePartition, &[AcquiredRecordRange])],
        isolation: Isolation,
        bytes_max: usize,
    ) -> (Vec<ShareFetchReadResult>, Option<ResponseCharge>) {
        let wanted = bytes_max.min(RESPONSE_BYTES_MAX);
        let Ok(reservation) = self.responses.reserve_within(wanted, MEMORY_WAIT_MAX).await else {
            let unread = all_locked.iter().map(|(_, locked)| ShareFetchReadResult::unread(locked));
            return (unread.collect(), None);
        };
        let mut room = ResponseSizeBudget { used: 0, max: reservation.bytes_max };
        let mut all = Vec::with_capacity(all_locked.len());
        for (leader, locked) in all_locked {
            all.push(
                ShareFetchReadResult::read(&leader.replica, locked, isolation, &mut room).await,
            );
        }
        (all, Some(self.responses.hold(room.used)))
    }

    /// Waits until the share coordinator may have new records to lock. Returns `false` if the response must be sent
    /// now.
    async fn wait_for_share_records(
        &mut self,
        fetch: &ShareFetchState<'_>,
        leaders: Vec<LocallyLedSharePartition>,
        outcomes: &BTreeMap<usize, PartitionAcquireOutcome>,
        until: Instant,
    ) -> bool {
        // Leave out partitions whose next records are still in the object store, because the coordinator would end the
        // wait at once for them.
        let readable =
            leaders.iter().filter(|leader| leader.stored_offset(&fetch.partitions).is_none());
        let partitions = readable.filter_map(|leader| {
            let of = fetch.partitions[leader.state_index].pending.as_ref()?;
            Some((of.topic, of.partition, leader.available.end_for(&fetch.group_config)))
        });
        let by = fetch.session_request.fetch_id.clone();
        let at_most = until.saturating_duration_since(Instant::now());
        let wait = RelayedShareRequest::Wait(WaitForRecordsRequest {
            by,
            partitions: partitions.collect(),
            at_most,
        });
        let coordinator_wait = self.app.groups.relay(fetch.group, wait);
        let released = async {
            if coordinator_wait.await.is_err() {
                sleep(super::RETRY_PAUSE).await;
            }
        };
        // Do not watch a partition that has reached its lock limit, because its new records cannot be acquired.
        let mut watched: Vec<_> = leaders
            .iter()
            .filter(|leader| {
                outcomes.get(&leader.state_index).is_none_or(|outcome| !outcome.is_full)
            })
            .map(|leader| leader.changes.clone())
            .collect();
        let mut changes: FuturesUnordered<_> = watched.iter_mut().map(|it| it.changed()).collect();
        let has_changes = !changes.is_empty();
        tokio::select! {
            biased;
            () = sleep_until(until) => false,
            () = self.shares.closed_signal().notified() => false,
            () = self.app.drain.clone().begun() => false,
            changed = changes.next(), if has_changes => matches!(changed, Some(Ok(()))),
            () = stored::wait_for_any_load(&leaders, &fetch.partitions) => true,
            () = released => true,
        }
    }
}

/// Records the offset of the group's next delivery in each partition that this node leads, and fails the partitions
/// where that offset cannot be loaded from the object store.
fn note_next_deliveries(
    parts: &mut [ShareFetchPartitionState],
    leaders: &[LocallyLedSharePartition],
    outcomes: &BTreeMap<usize, PartitionAcquireOutcome>,
) {
    for leader in leaders {
        let Some(outcome) = outcomes.get(&leader.state_index) else { continue };
        let part = &mut parts[leader.state_index];
        part.next_delivery = outcome.next_delivery;
        if let Some((offset, error)) = &leader.load_failure
            && outcome.next_delivery == Some(*offset)
            && outcome.acquired.is_empty()
        {
            part.fetch_result = Err(read_rejection(error));
        }
    }
}

fn ack_rejection(error: AckError, is_repeated: bool) -> KafkaError {
    match error {
        AckError::NotLocked if is_repeated => {
            let reason =
                "the coordinator has failed meanwhile; the acknowledgements may have been stored";
            (Code::RequestTimedOut, reason.into())
        }
        AckError::NotLocked | AckError::MayNotRenew => {
            (Code::InvalidRecordState, error.to_string())
        }
        AckError::NotDelivered => (Code::InvalidRequest, error.to_string()),
        AckError::TooMany => (Code::RequestTimedOut, error.to_string()),
    }
}
