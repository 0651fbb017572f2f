//! Handles the requests of partition leaders: acknowledging records, locking records, and waiting for records.

use super::super::topics::Disposal;
use super::ShareGroupState;
use super::deliveries::{PartitionDeliveryState, ShareGroupConfigAndTime};
use super::stored::{self, ShareGroupStateKey};
use crate::groups::GroupCoordinatorResponse;
use crate::groups::step::GroupEventInputsAndEffects;
use crate::state_machine::PendingRequestId;
use duramen_api::groups::share::{
    AckAndAcquireRequest, AckAndAcquireResponse, AckError, LeaderReportedOffsets, PARTITIONS_MAX,
    PartitionAckAndAcquireRequest, PartitionAcquireOutcome, RelayedShareResponse, ShareFetchId,
    ShareOffsetReset, WaitForRecordsRequest,
};
use duramen_hooks::coverage_point;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::TopicId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The maximum time that a fetch waits for records.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// A share fetch that waits until records are released, or until the group is below its lock limit again.
#[derive(Debug)]
pub(super) struct PendingShareFetch {
    ticket: PendingRequestId,
    pub until: Duration,
    /// The fetch's partitions, with their end offsets.
    ends: BTreeMap<(TopicId, u32), u64>,
}

impl PendingShareFetch {
    fn wake(self, step: &mut GroupEventInputsAndEffects) {
        step.output.responses.push((
            self.ticket,
            GroupCoordinatorResponse::Relayed(Ok(RelayedShareResponse::Woken)),
        ));
    }
}

impl ShareGroupState {
    pub(super) fn acknowledge_and_acquire(
        &mut self,
        request: AckAndAcquireRequest,
        step: &mut GroupEventInputsAndEffects,
    ) -> AckAndAcquireResponse {
        let config = self.config;
        let by = Arc::new(request.by);
        let at = ShareGroupConfigAndTime { config: &config, now: step.now.monotonic };
        // A retried request gets the records that it has already locked, and no more.
        let known = request
            .partitions
            .iter()
            .filter_map(|it| self.partitions.get(&(it.topic, it.partition)));
        let is_repeated = { known }.any(|known| !known.locked_by(&by).is_empty());
        coverage_point!("shares.acquire-repeated", is_repeated && request.records_max > 0);
        let wanted = if is_repeated { 0 } else { u64::from(request.records_max) };
        let mut left = wanted;
        let mut partitions = Vec::with_capacity(request.partitions.len());
        for partition_request in request.partitions {
            // Skip the partition if this step's changes have reached their size limit. The exception is a request to
            // release records that were locked but never sent. Such a release cannot be too large, because all of its
            // locks fitted into one earlier step.
            if step.is_full() && partition_request.unsent_from.is_none() {
                let acked = (!partition_request.acks.is_empty()).then_some(Err(AckError::TooMany));
                partitions.push(PartitionAcquireOutcome { acked, ..Default::default() });
                continue;
            }
            let key = (partition_request.topic, partition_request.partition);
            let reads = self
                .members
                .get(&by.member)
                .is_some_and(|it| it.names.contains(&partition_request.name));
            let offer = if reads { partition_request.offer } else { None };
            let needs_begin =
                offer.is_some_and(|offer| !self.begin(&partition_request, offer, step));
            let known = self.partitions.get_mut(&key);
            let Some(known) = known.filter(|it| it.topic == partition_request.name) else {
                let acked =
                    (!partition_request.acks.is_empty()).then_some(Err(AckError::NotDelivered));
                partitions.push(PartitionAcquireOutcome {
                    acked,
                    needs_begin,
                    ..Default::default()
                });
                continue;
            };
            known.release(|lock| lock.until <= at.now, at);
            let acked = (!partition_request.acks.is_empty())
                .then(|| known.acknowledge(&partition_request.acks, &by, at));
            if acked.is_some() && is_injected(InjectedBug::AckBeforeCommit) {
                known.is_changed = false;
            }
            partition_request.holes.iter().for_each(|hole| known.skip_gap(hole));
            partition_request.unsent_from.iter().for_each(|from| known.undo_deliveries(*from, &by));
            if let Some(rest) =
                partition_request.rest_of_batch.filter(|rest| reads && rest.start == known.next)
            {
                known.lock_new(rest.end, &by, at);
            }
            if let Some(offer) = offer {
                known.release_earlier_session(offer.term, &by, at);
                known.skip_gap(&(0..offer.start));
                let is_first = left == wanted;
                let readable = offer.readable_from.unwrap_or(0)..offer.end_for(&config);
                known.acquire(readable, &mut left, is_first, &by, at);
            }
            known.drop_exhausted_and_merge(at);
            known.note_first_deliveries(&by);
            let next_delivery = offer
                .filter(|offer| offer.readable_from.is_some())
                .and_then(|offer| known.next_delivery(offer.end_for(&config), &config));
            let acquired = known.locked_by(&by);
            let is_full = known.remaining_capacity(&config) == 0;
            partitions.push(PartitionAcquireOutcome {
                acked,
                acquired,
                needs_begin,
                is_full,
                next_delivery,
            });
            self.store_deliveries(key, step);
        }
        AckAndAcquireResponse { terms: config, partitions }
    }

    /// Creates the group's delivery state for a partition, unless it exists already. Returns false if choosing the
    /// start offset requires [`LeaderReportedOffsets::begin`] and the request does not include it.
    fn begin(
        &mut self,
        partition_request: &PartitionAckAndAcquireRequest,
        offer: LeaderReportedOffsets,
        step: &GroupEventInputsAndEffects,
    ) -> bool {
        let key = (partition_request.topic, partition_request.partition);
        // A topic that was undeleted under another name starts afresh.
        let name = &partition_request.name;
        if self.partitions.get(&key).is_some_and(|known| known.topic == *name)
            || self.partitions.len() >= PARTITIONS_MAX
            || matches!(step.disposal_of(key.0, name), Disposal::Park | Disposal::Remove)
        {
            return true;
        }
        let next = match (self.config.begin, offer.begin) {
            (ShareOffsetReset::Latest, _) => offer.end,
            (ShareOffsetReset::Earliest, _) => offer.start,
            (ShareOffsetReset::Ago(_), Some(found)) => found,
            (ShareOffsetReset::Ago(_), None) => return false,
        };
        self.partitions.insert(
            key,
            PartitionDeliveryState::new(partition_request.name.clone(), next, step.now.monotonic),
        );
        true
    }

    /// Persists a partition's delivery state if it has changed, and wakes the waiting fetches that can get records now.
    pub(super) fn store_deliveries(
        &mut self,
        key: (TopicId, u32),
        step: &mut GroupEventInputsAndEffects,
    ) {
        let Some(known) = self.partitions.get_mut(&key).filter(|known| known.is_changed) else {
            return;
        };
        known.is_changed = false;
        let part = ShareGroupStateKey::Deliveries(key.0, key.1);
        step.change(stored::key(&self.id, part), Some(stored::encode_deliveries(known)));
        let is_due = |_: &_, waiter: &mut PendingShareFetch| {
            waiter.ends.get(&key).is_some_and(|end| known.has_records(*end, &self.config))
        };
        self.waiters.extract_if(.., is_due).for_each(|(_, waiter)| waiter.wake(step));
    }

    /// Responds as soon as records are available, or when the wait times out. A new wait replaces the session's earlier
    /// one, whose caller is no longer waiting.
    pub(super) fn wait(
        &mut self,
        ticket: PendingRequestId,
        wait: WaitForRecordsRequest,
        step: &mut GroupEventInputsAndEffects,
    ) {
        let WaitForRecordsRequest { by, partitions, at_most } = wait;
        let names = self.members.get(&by.member).map(|member| &member.names);
        let ends = partitions.into_iter().map(|(topic, partition, end)| ((topic, partition), end));
        let reads = |known: &&PartitionDeliveryState| {
            names.is_some_and(|names| names.contains(&known.topic))
        };
        let ends = ends.filter(|(key, _)| self.partitions.get(key).filter(reads).is_some());
        let until = step.now.monotonic + at_most.min(WAIT_MAX);
        let waiter = PendingShareFetch { ticket, until, ends: ends.collect() };
        if waiter.ends.iter().any(|(key, end)| self.partitions[key].has_records(*end, &self.config))
        {
            waiter.wake(step);
        } else if let Some(earlier) = self.waiters.insert(by.session, waiter) {
            earlier.wake(step);
        }
    }

    /// Releases the record locks that a share session holds when the session closes.
    pub(super) fn close(&mut self, by: &ShareFetchId, step: &mut GroupEventInputsAndEffects) {
        let runs = self.partitions.values_mut().flat_map(|known| &mut known.in_flight);
        runs.filter_map(|run| run.lock.as_mut())
            .filter(|lock| lock.by.session == by.session && lock.by.member == by.member)
            .for_each(|lock| lock.until = step.now.monotonic);
        self.expire(step);
    }

    /// Releases expired locks, and responds to waiting fetches that have timed out. If this step reaches its size
    /// limit, a later tick does the remaining work.
    pub(super) fn expire(&mut self, step: &mut GroupEventInputsAndEffects) {
        let config = self.config;
        let now = step.now.monotonic;
        let due =
            self.partitions.iter().filter(|(_, it)| it.next_due().is_some_and(|at| at <= now));
        for key in due.map(|(key, _)| *key).collect::<Vec<_>>() {
            if step.is_full() {
                break;
            }
            let Some(known) = self.partitions.get_mut(&key) else {
                break;
            };
            known.release(
                |lock| lock.until <= now,
                ShareGroupConfigAndTime { config: &config, now },
            );
            self.store_deliveries(key, step);
        }
        let over = self.waiters.extract_if(.., |_, waiter| waiter.until <= now);
        over.for_each(|(_, waiter)| waiter.wake(step));
    }
}
