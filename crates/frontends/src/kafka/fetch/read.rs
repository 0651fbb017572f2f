//! Reads the partitions of a Kafka fetch that were just added to the fetch, or have changed since they were last read.

use super::listing::{
    FetchPartitionList, FetchPartitionOffsets, FetchPartitionState, FetchReadResult,
    RequestWideFetchParams,
};
use super::request::TopicNameOrId;
use crate::kafka::errors::{Code, OK, read_error_code};
use crate::kafka::leader::{NO_EPOCH, check_leads, confirmed_end};
use crate::kafka::redirect::LeaderRedirects;
use crate::kafka::session::KafkaSession;
use duramen_api::changes::ChangeSet;
use duramen_api::partition::{Isolation, Partition, PartitionApi, ReadError, ReadableEnds};
use duramen_api::producers::Marker;
use duramen_api::readers::{Gone, ReaderWait};
use duramen_metadata::access::Action;
use duramen_model::{Offset, Timestamp};
use duramen_net::response_memory::{ReadReservation, ResponseAccount, ResponseCharge};
use std::sync::Arc;
use std::time::Duration;

/// A fetch stops reading a partition after this many reads that found only aborted batches.
const EMPTY_READS_MAX: u32 = 16;
/// The response counts as full after this many batches were read but did not fit.
const OVERSIZED_READS_MAX: u32 = 4;
/// How long a fetch waits for memory before it responds without records. This is independent of the client's maximum
/// wait, which only applies while there are too few records.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(2);

/// Tracks the size of a `Fetch` response while it is assembled, and decides when the response is ready to be sent.
#[derive(Debug, Default)]
pub struct FetchResponseProgress {
    pub bytes: usize,
    /// How many times a partition has been read for this response.
    pub reads: u64,
    pub redirects: LeaderRedirects,
    /// The size limit of the response, which may be lower than the client's.
    pub bytes_max: usize,
    bytes_min: usize,
    oversized_reads: u32,
    /// Whether to respond without waiting for more records. This is the case after an error or a redirect, or if a
    /// partition already has further records for the next fetch.
    is_urgent: bool,
    /// The memory for the reads in progress. A fetch reserves it only once it has found records.
    reservation: Option<ReadReservation>,
    /// The memory of the records that were read before the fetch began to wait for more.
    held: Option<ResponseCharge>,
    /// Whether the fetch got no memory, and so reads nothing more.
    lacks_memory: bool,
}

impl FetchResponseProgress {
    pub fn new(bytes_min: usize, bytes_max: usize) -> Self {
        Self { bytes_min, bytes_max, ..Self::default() }
    }

    /// Returns whether the response should be sent now instead of waiting for more records.
    pub fn is_ready(&self) -> bool {
        self.is_urgent || self.bytes >= self.bytes_min.min(self.bytes_max)
    }

    /// Gives back all memory but that of the records read so far, before the fetch waits for more.
    pub fn release_unused_memory(&mut self, account: &ResponseAccount) {
        if self.reservation.take().is_some() {
            self.held = (self.bytes > 0).then(|| account.hold(self.bytes));
        }
    }

    /// Reserves memory for the response, and lowers its size limit to match. A fetch that has records does not wait,
    /// because sending them frees memory.
    async fn reserve_memory(&mut self, account: &ResponseAccount) {
        // The reservation covers the records read so far too.
        drop(self.held.take());
        self.reservation = if self.bytes == 0 {
            account.reserve_within(self.bytes_max, MEMORY_WAIT_MAX).await.ok()
        } else {
            account.try_reserve(self.bytes_max)
        };
        match &self.reservation {
            Some(reservation) => {
                self.bytes_max = reservation.bytes_max;
                if account.is_under_pressure() {
                    // Do not hold records back for a fuller response while others may need their memory.
                    self.bytes_min = self.bytes_min.min(1);
                }
            }
            None => self.lacks_memory = true,
        }
    }

    fn remaining_bytes(&self) -> usize {
        if self.oversized_reads < OVERSIZED_READS_MAX {
            self.bytes_max.saturating_sub(self.bytes)
        } else {
            0
        }
    }
}

impl KafkaSession {
    /// Reads the partitions that are marked to be read, each from where its previous read stopped.
    pub(super) async fn read_due(
        &mut self,
        listing: &mut FetchPartitionList,
        progress: &mut FetchResponseProgress,
    ) {
        for slot in listing.take_due() {
            let Some((part, terms, changes)) = listing.partition_mut(slot) else { continue };
            progress.reads += 1;
            let read = self.read_partition(part, changes, slot, terms, progress);
            let Err(mut code) = read.await else { continue };
            if let (Code::UnknownTopicOrPartition, TopicNameOrId::Id(id)) = (code, &part.topic)
                && self.app.name_and_id(*id).is_none()
            {
                code = Code::UnknownTopicId;
            }
            if code != Code::OffsetOutOfRange {
                part.offsets = FetchPartitionOffsets::UNKNOWN;
            }
            // Discard the records read earlier, because the client may have lost its permission for them.
            progress.bytes -= part.read_result.bytes;
            part.read_result =
                FetchReadResult { code: code.code(), ..FetchReadResult::empty(part.params.offset) };
            part.attached = None;
            progress.is_urgent = true;
            if matches!(code, Code::NotLeaderOrFollower | Code::FencedLeaderEpoch)
                && let Some(name) = self.name_of(&part.topic)
                && self.auth.may(Action::Consume, &name)
            {
                let leader = progress.redirects.leader(&self.route, &name, part.params.index);
                part.read_result.leader = Box::pin(leader).await;
            }
        }
    }

    /// Reads one partition, and subscribes to its next change.
    async fn read_partition(
        &mut self,
        part: &mut FetchPartitionState,
        changes: &Arc<ChangeSet>,
        slot: u32,
        terms: &RequestWideFetchParams,
        progress: &mut FetchResponseProgress,
    ) -> Result<(), Code> {
        if part.read_result.code != OK || part.read_result.preferred_read_replica.is_some() {
            return Ok(());
        }
        let index = part.params.index;
        let epoch = part.params.epoch;
        let (name, number) = match (&part.attached, &part.topic) {
            (Some((name, _)), _) | (None, TopicNameOrId::Name(name)) => (Arc::clone(name), None),
            (None, TopicNameOrId::Id(id)) => self
                .app
                .name_and_id(*id)
                .map(|(name, n)| (name, Some(n)))
                .ok_or(Code::UnknownTopicId)?,
        };
        if let (Some(rack), false, 0) = (&terms.rack, terms.is_same_rack, part.read_result.bytes)
            && let Some(nearer) = self.preferred_read_replica(&name, index, epoch, rack)
        {
            redirect_to_replica(nearer, part, progress);
            return Ok(());
        }
        let here = self.local_replica(&name, index)?;
        // Compare the topic ids, because the local replica may belong to an earlier or a later topic with the same
        // name. An id of 0 means that the replica's topic id is unknown.
        let number_here = || self.app.topics.topic_id(&name, index.cast_unsigned());
        if number.is_some_and(|number| ![0, number].contains(&number_here())) {
            return Err(Code::NotLeaderOrFollower);
        }
        if part.attached.is_none() {
            let reader = here.reader(Some(self.peer), part.read_result.next);
            part.attached = reader.map(|reader| (Arc::clone(&name), reader));
        }
        if let Some((_, reader)) = &part.attached {
            // Subscribe before reading the replica's state, so that any later change wakes the request.
            reader.mark_at_change(changes, slot);
            reader.gone().map_or(Ok(()), |gone| Err(gone_error_code(gone, &part.topic)))?;
        }
        let is_follower_read = terms.rack.is_some() && here.is_follower();
        let known_leader = if is_follower_read && !terms.is_same_rack {
            self.known_leader(&name, index, epoch)
        } else {
            None
        };
        if is_follower_read && (terms.is_same_rack || known_leader.is_some()) {
            self.check_follower(&here, &name, index).await?
        } else {
            check_leads(&here, epoch)?
        }
        let from = part.read_result.next;
        let mut is_confirmed = false;
        while let Err(code) =
            read_batches(&here, part, terms.isolation, &self.responses, progress).await
        {
            if code != Code::OffsetOutOfRange || is_confirmed {
                return Err(code);
            }
            if let (Some(leader), 0) = (known_leader, part.read_result.bytes) {
                // Only the leader may reset a consumer, and no error would make this one go there.
                redirect_to_replica(leader, part, progress);
                return Ok(());
            }
            // Confirm leadership before reporting that the offset is out of range. That error makes consumers reset
            // their offset, although the offset may be valid on a newer leader. The earlier leadership check is not
            // enough, because the replica may since have stepped down and truncated its log on another thread.
            let confirmed = confirmed_end(&here, self.app.limits.request_deadline).await;
            confirmed.map_err(|_| Code::NotLeaderOrFollower)?;
            is_confirmed = true;
        }
        if part.read_result.batches.is_empty() && part.read_result.next > from {
            skip_hole(part, progress);
        }
        if part.read_result.batches.is_empty() && !here.is_follower() && here.leads().is_none() {
            // The replica's actors are down. If the partition has other replicas, new records go to one of them, so
            // redirect the consumer instead of letting it wait here.
            confirmed_end(&here, Duration::ZERO).await.map_err(|_| Code::NotLeaderOrFollower)?;
        }
        if let Some((_, reader)) = &part.attached {
            let wait =
                if part.read_result.has_more { ReaderWait::Node } else { ReaderWait::Records };
            reader.waits(wait, part.read_result.next);
        }
        Ok(())
    }
}

/// Responds at once with `broker` as the partition's preferred read replica.
fn redirect_to_replica(
    broker: i32,
    part: &mut FetchPartitionState,
    progress: &mut FetchResponseProgress,
) {
    part.read_result.preferred_read_replica = Some(broker);
    part.offsets = FetchPartitionOffsets::UNKNOWN;
    part.attached = None;
    progress.is_urgent = true;
}

fn gone_error_code(gone: Gone, topic: &TopicNameOrId) -> Code {
    match (gone, topic) {
        (Gone::Deleted, TopicNameOrId::Name(_)) => Code::UnknownTopicOrPartition,
        (Gone::Deleted, TopicNameOrId::Id(_)) => Code::UnknownTopicId,
        (Gone::Replaced, _) => Code::NotLeaderOrFollower,
    }
}

/// Reads a partition until its byte limit is reached, the response is full, or there are no more records.
async fn read_batches(
    replica: &Partition,
    FetchPartitionState { params: wanted, offsets: ends, read_result: found, .. }: &mut FetchPartitionState,
    isolation: Isolation,
    account: &ResponseAccount,
    progress: &mut FetchResponseProgress,
) -> Result<(), Code> {
    let mut empty_reads = 0;
    let mut last_bytes = 0;
    found.has_more = false;
    loop {
        let ReadableEnds { high_watermark: written, stable } = replica.ends();
        let start = replica.start_offset().0 as i64;
        *ends = FetchPartitionOffsets {
            high_watermark: written.0 as i64,
            stable: stable.0 as i64,
            start,
        };
        if found.next > replica.written_end() {
            return Err(Code::OffsetOutOfRange);
        }
        // An offset beyond the high watermark is not an error, because a new leader may not yet know what was
        // committed.
        if found.next >= if isolation == Isolation::Everything { written } else { stable } {
            return Ok(());
        }
        if progress.lacks_memory {
            break;
        }
        if progress.reservation.is_none() {
            progress.reserve_memory(account).await;
            // The partition may have changed during the wait.
            continue;
        }
        // As in Kafka, the first batch of a response may exceed the size limit, so that the consumer always makes
        // progress.
        let is_first = progress.bytes == 0;
        let room = progress.remaining_bytes().min(wanted.bytes_max.saturating_sub(found.bytes));
        // If the previous read returned more bytes than there is still room for, assume that it stopped at its size
        // limit. Stop here, to avoid reading the next batch only to find that it does not fit.
        if !is_first && (room == 0 || room < last_bytes) || empty_reads == EMPTY_READS_MAX {
            break;
        }
        let chunk = match replica.read_or_load(found.next, room, isolation).await {
            Err(ReadError::OutOfRange { .. }) if found.bytes > 0 => return Ok(()),
            read => read.map_err(|error| read_error_code(&error))?,
        };
        let Some(chunk) = chunk else {
            // The records are being loaded in the background. The completed load counts as a change of the partition,
            // and wakes the request.
            found.has_more = true;
            return Ok(());
        };
        if chunk.batches.is_empty() && chunk.next > found.next {
            found.next = chunk.next;
            empty_reads += 1;
            continue;
        }
        if chunk.records == 0 {
            return Ok(());
        }
        if chunk.batches.len() > room && !is_first {
            progress.oversized_reads += u32::from(chunk.batches.len() > progress.remaining_bytes());
            break;
        }
        last_bytes = chunk.batches.len();
        progress.bytes += last_bytes;
        found.bytes += last_bytes;
        found.next = chunk.next;
        found.batches.push(chunk.batches);
    }
    let own_room = wanted.bytes_max.saturating_sub(found.bytes);
    let lacks_room = found.bytes == 0 || progress.remaining_bytes() < own_room;
    found.is_cut_short = lacks_room && progress.bytes > found.bytes;
    found.has_more = true;
    progress.is_urgent = true;
    Ok(())
}

/// Advances the client's position to `found.next` when there is no batch to send before that offset.
///
/// The function sends a made-up transaction marker, because every client skips a marker. A response without batches
/// would not advance the position, and KafkaJS does not skip an empty batch.
fn skip_hole(
    FetchPartitionState { params: wanted, read_result: found, .. }: &mut FetchPartitionState,
    progress: &mut FetchResponseProgress,
) {
    let marker = Marker { producer_id: 0, epoch: 0, number: 1, is_commit: true };
    let Some(batch) = marker.to_batch(Timestamp(0)) else { return };
    // Omit the leader epoch, because clients would adopt it as the epoch of their position.
    let batch = batch.stamped(Offset(found.next.0 - 1), NO_EPOCH.cast_unsigned()).into_bytes();
    if progress.bytes > 0 && batch.len() > progress.remaining_bytes().min(wanted.bytes_max) {
        found.has_more = true;
        progress.is_urgent = true;
        return;
    }
    progress.bytes += batch.len();
    found.bytes = batch.len();
    found.batches.push(batch);
}
