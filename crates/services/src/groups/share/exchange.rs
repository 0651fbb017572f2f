//! Handles the requests of partition leaders: acknowledging records, locking records, and waiting for records.

use super::ShareGroupState;
use super::deliveries::{DeliveryContext, PartitionDeliveryState};
use super::stored::{self, ShareRecordKind};
use crate::fold::RequestTicket;
use crate::groups::GroupCoordinatorResponse;
use crate::groups::turn::GroupStep;
use duramen_api::groups::share::{
    AckAndAcquireRequest, AckAndAcquireResponse, AckError, AvailableOffsets, PARTITIONS_MAX,
    PartitionAckAndAcquire, PartitionAcquireOutcome, RelayedShareResponse, ShareFetchId,
    ShareOffsetReset, ShareWaitRequest,
};
use duramen_metadata::injected::{InjectedBug, is_injected};
use duramen_model::TopicId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The maximum time that a fetch waits for records.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// A share fetch that waits until records are released, or until the group is below its lock limit again.
#[derive(Debug)]
pub(super) struct PendingShareFetch {
    ticket: RequestTicket,
    pub until: Duration,
    /// The fetch's partitions, with their end offsets.
    ends: BTreeMap<(TopicId, u32), u64>,
}

impl PendingShareFetch {
    fn wake(self, turn: &mut GroupStep) {
        turn.step.answers.push((
            self.ticket,
            GroupCoordinatorResponse::Relayed(Ok(RelayedShareResponse::Woken)),
        ));
    }
}

impl ShareGroupState {
    pub(super) fn acknowledge_and_acquire(
        &mut self,
        asked: AckAndAcquireRequest,
        turn: &mut GroupStep,
    ) -> AckAndAcquireResponse {
        let terms = self.terms;
        let by = Arc::new(asked.by);
        let at = DeliveryContext { terms: &terms, now: turn.now.monotonic };
        // A retried request gets the records that it has already locked, and no more.
        let known =
            asked.partitions.iter().filter_map(|it| self.partitions.get(&(it.topic, it.partition)));
        let is_repeated = { known }.any(|known| !known.locked_by(&by).is_empty());
        let wanted = if is_repeated { 0 } else { u64::from(asked.records_max) };
        let mut left = wanted;
        let mut partitions = Vec::with_capacity(asked.partitions.len());
        for one in asked.partitions {
            // Skip the partition if this step's changes have reached their size limit. The exception is a request to
            // release records that were locked but never sent. Such a release cannot be too large, because all of its
            // locks fitted into one earlier step.
            if turn.is_full() && one.unsent_from.is_none() {
                let acked = (!one.acks.is_empty()).then_some(Err(AckError::TooMany));
                partitions.push(PartitionAcquireOutcome { acked, ..Default::default() });
                continue;
            }
            let key = (one.topic, one.partition);
            let reads = self.members.get(&by.member).is_some_and(|it| it.names.contains(&one.name));
            let offer = if reads { one.offer } else { None };
            let needs_begin = offer.is_some_and(|offer| !self.begin(&one, offer, turn));
            let Some(known) = self.partitions.get_mut(&key) else {
                let acked = (!one.acks.is_empty()).then_some(Err(AckError::NotDelivered));
                partitions.push(PartitionAcquireOutcome {
                    acked,
                    needs_begin,
                    ..Default::default()
                });
                continue;
            };
            known.release(|lock| lock.until <= at.now, at);
            let acked = (!one.acks.is_empty()).then(|| known.acknowledge(&one.acks, &by, at));
            if acked.is_some() && is_injected(InjectedBug::AckBeforeCommit) {
                known.is_changed = false;
            }
            one.holes.iter().for_each(|hole| known.skip_gap(hole));
            one.unsent_from.iter().for_each(|from| known.undo_deliveries(*from, &by));
            if let Some(rest) = one.rest_of_batch.filter(|rest| reads && rest.start == known.next) {
                known.lock_new(rest.end, &by, at);
            }
            if let Some(offer) = offer {
                known.release_earlier_session(offer.term, &by, at);
                known.skip_gap(&(0..offer.start));
                let is_first = left == wanted;
                let readable = offer.readable_from.unwrap_or(0)..offer.end_for(&terms);
                known.acquire(readable, &mut left, is_first, &by, at);
            }
            known.drop_exhausted_and_merge(at);
            known.note_first_deliveries(&by);
            let next_delivery = offer
                .filter(|offer| offer.readable_from.is_some())
                .and_then(|offer| known.next_delivery(offer.end_for(&terms), &terms));
            let acquired = known.locked_by(&by);
            let is_full = known.remaining_capacity(&terms) == 0;
            partitions.push(PartitionAcquireOutcome {
                acked,
                acquired,
                needs_begin,
                is_full,
                next_delivery,
            });
            self.store_deliveries(key, turn);
        }
        AckAndAcquireResponse { terms, partitions }
    }

    /// Creates the group's delivery state for a partition, unless it exists already. Returns false if choosing the
    /// start offset requires [`AvailableOffsets::begin`] and the request does not include it.
    fn begin(
        &mut self,
        one: &PartitionAckAndAcquire,
        offer: AvailableOffsets,
        turn: &GroupStep,
    ) -> bool {
        let key = (one.topic, one.partition);
        if self.partitions.contains_key(&key)
            || self.partitions.len() >= PARTITIONS_MAX
            || super::is_deleted(one.topic, &one.name, turn)
        {
            return true;
        }
        let next = match (self.terms.begin, offer.begin) {
            (ShareOffsetReset::Latest, _) => offer.end,
            (ShareOffsetReset::Earliest, _) => offer.start,
            (ShareOffsetReset::Ago(_), Some(found)) => found,
            (ShareOffsetReset::Ago(_), None) => return false,
        };
        self.partitions
            .insert(key, PartitionDeliveryState::new(one.name.clone(), next, turn.now.monotonic));
        true
    }

    /// Stores a partition's deliveries if they have changed, and wakes the fetches that can get records now.
    pub(super) fn store_deliveries(&mut self, key: (TopicId, u32), turn: &mut GroupStep) {
        let Some(known) = self.partitions.get_mut(&key).filter(|known| known.is_changed) else {
            return;
        };
        known.is_changed = false;
        let part = ShareRecordKind::Deliveries(key.0, key.1);
        turn.change(stored::key(&self.id, part), Some(stored::encode_deliveries(known)));
        let is_due = |_: &_, waiter: &mut PendingShareFetch| {
            waiter.ends.get(&key).is_some_and(|end| known.has_records(*end, &self.terms))
        };
        self.waiters.extract_if(.., is_due).for_each(|(_, waiter)| waiter.wake(turn));
    }

    /// Responds as soon as records are available, or when the wait times out. A new wait replaces the session's earlier
    /// one, whose caller is no longer waiting.
    pub(super) fn wait(
        &mut self,
        ticket: RequestTicket,
        wait: ShareWaitRequest,
        turn: &mut GroupStep,
    ) {
        let ShareWaitRequest { by, partitions, at_most } = wait;
        let names = self.members.get(&by.member).map(|member| &member.names);
        let ends = partitions.into_iter().map(|(topic, partition, end)| ((topic, partition), end));
        let reads = |known: &&PartitionDeliveryState| {
            names.is_some_and(|names| names.contains(&known.topic))
        };
        let ends = ends.filter(|(key, _)| self.partitions.get(key).filter(reads).is_some());
        let until = turn.now.monotonic + at_most.min(WAIT_MAX);
        let waiter = PendingShareFetch { ticket, until, ends: ends.collect() };
        if waiter.ends.iter().any(|(key, end)| self.partitions[key].has_records(*end, &self.terms))
        {
            waiter.wake(turn);
        } else if let Some(earlier) = self.waiters.insert(by.session, waiter) {
            earlier.wake(turn);
        }
    }

    /// Releases the record locks that a share session holds when the session closes.
    pub(super) fn close(&mut self, by: &ShareFetchId, turn: &mut GroupStep) {
        let runs = self.partitions.values_mut().flat_map(|known| &mut known.runs);
        runs.filter_map(|run| run.lock.as_mut())
            .filter(|lock| lock.by.session == by.session && lock.by.member == by.member)
            .for_each(|lock| lock.until = turn.now.monotonic);
        self.expire(turn);
    }

    /// Releases expired locks, and responds to waiting fetches that have timed out. If this step reaches its size
    /// limit, a later tick does the remaining work.
    pub(super) fn expire(&mut self, turn: &mut GroupStep) {
        let terms = self.terms;
        let now = turn.now.monotonic;
        let due =
            self.partitions.iter().filter(|(_, it)| it.next_due().is_some_and(|at| at <= now));
        for key in due.map(|(key, _)| *key).collect::<Vec<_>>() {
            if turn.is_full() {
                break;
            }
            let Some(known) = self.partitions.get_mut(&key) else {
                break;
            };
            known.release(|lock| lock.until <= now, DeliveryContext { terms: &terms, now });
            self.store_deliveries(key, turn);
        }
        let over = self.waiters.extract_if(.., |_, waiter| waiter.until <= now);
        over.for_each(|(_, waiter)| waiter.wake(turn));
    }
}
