//! The delivery state of a share group in one partition. A record is *settled* once it is accepted, rejected or
//! dropped. Only unsettled records are tracked, so a record that stays locked or is redelivered repeatedly neither
//! blocks the others nor makes the state grow.
//!
//! ```text
//!                  lock              accept, reject
//!  never delivered ────▶ locked ──────────────────────▶ settled
//!                         │  ▲                             ▲
//!    release, lock ends,  ▼  │ lock                        │ at the limit of deliveries: dropped
//!    session ends        waiting ──────────────────────────┘
//! ```

use duramen_api::groups::share::{
    AckError, AcquiredRecordRange, ShareAckKind, ShareAcknowledgement, ShareFetchId,
    ShareGroupConfig, ShareOffsetRange,
};
use duramen_hooks::coverage_point;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::TopicName;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of ranges of recently dropped records that a share group remembers for each partition.
pub(super) const LAST_DROPPED_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PartitionDeliveryState {
    pub topic: TopicName,
    /// The first offset that was never delivered.
    pub next: u64,
    /// The highest Raft term in which a leader of the partition has reported its available offsets.
    pub term: u64,
    /// The unsettled records before `next`, in offset order.
    pub in_flight: Vec<InFlightOffsetRange>,
    pub redelivered: u64,
    pub dropped: u64,
    pub last_dropped: Vec<ShareOffsetRange>,
    /// The time at which a record was last dropped, on the monotonic clock. It is not stored in the log.
    pub dropped_at: Option<Duration>,
    /// The time of the last activity in this partition, on the monotonic clock. It is not stored in the log.
    pub active_at: Duration,
    /// Whether any persistent field has changed since this state was last written to the log.
    pub is_changed: bool,
}

/// A range of consecutive unsettled records that have the same delivery count and the same lock, if any.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct InFlightOffsetRange {
    pub offsets: ShareOffsetRange,
    pub delivery_count: u16,
    pub lock: Option<AcquisitionLock>,
    /// The number of records in the range's first delivery. It is not persisted, so a new coordinator does not know it.
    pub first_delivery_len: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AcquisitionLock {
    pub by: Arc<ShareFetchId>,
    /// The time at which the lock was acquired. This time is not persisted, so after a failover the new coordinator
    /// restarts every lock with its full duration.
    pub since: Duration,
    pub until: Duration,
}

/// The group's settings and the current time.
#[derive(Debug, Clone, Copy)]
pub(super) struct ShareGroupConfigAndTime<'t> {
    pub config: &'t ShareGroupConfig,
    pub now: Duration,
}

impl ShareGroupConfigAndTime<'_> {
    fn lock(self, by: &Arc<ShareFetchId>) -> Option<AcquisitionLock> {
        Some(AcquisitionLock {
            by: Arc::clone(by),
            since: self.now,
            until: self.now + self.config.lock,
        })
    }
}

impl InFlightOffsetRange {
    pub fn new(offsets: ShareOffsetRange, count: u16, lock: Option<AcquisitionLock>) -> Self {
        Self { offsets, delivery_count: count, lock, first_delivery_len: None }
    }

    fn len(&self) -> u64 {
        self.offsets.end - self.offsets.start
    }

    fn is_of_request(&self, by: &ShareFetchId) -> bool {
        self.lock.as_ref().is_some_and(|lock| *lock.by == *by)
    }

    /// Limits how many of this range's records one fetch may take, in order to isolate a poison record. Returns `None`
    /// if the range has not been delivered often enough to suspect one.
    ///
    /// As in Kafka, the limit starts at half the size of the first delivery and halves with each further attempt. The
    /// last attempt delivers a single record.
    fn suspect_max(&self, config: &ShareGroupConfig) -> Option<u64> {
        let attempts = self.delivery_count.checked_sub(config.deliveries_max.div_ceil(2).max(2))?;
        let is_last = self.delivery_count + 1 >= config.deliveries_max;
        let first_len = self.first_delivery_len.unwrap_or_else(|| self.len());
        Some(if is_last { 1 } else { (first_len >> (attempts + 1)).max(1) })
    }
}

impl PartitionDeliveryState {
    pub fn new(topic: TopicName, next: u64, now: Duration) -> Self {
        Self {
            topic,
            next,
            term: 0,
            in_flight: Vec::new(),
            redelivered: 0,
            dropped: 0,
            last_dropped: Vec::new(),
            dropped_at: None,
            active_at: now,
            is_changed: true,
        }
    }

    /// Returns the number of further records that may be in flight before the group's lock limit is reached.
    pub fn remaining_capacity(&self, config: &ShareGroupConfig) -> u64 {
        u64::from(config.locks_max)
            .saturating_sub(self.in_flight.iter().map(InFlightOffsetRange::len).sum())
    }

    /// Returns whether a fetch would get a record from a partition that ends at `end`.
    pub fn has_records(&self, end: u64, config: &ShareGroupConfig) -> bool {
        self.next_delivery(end, config).is_some()
    }

    /// Returns the first offset that a fetch would get from a partition that ends at `end`.
    pub fn next_delivery(&self, end: u64, config: &ShareGroupConfig) -> Option<u64> {
        let first = match self.in_flight.iter().find(|run| run.lock.is_none()) {
            Some(waiting) => waiting.offsets.start,
            None if self.remaining_capacity(config) > 0 => self.next,
            None => return None,
        };
        (first < end).then_some(first)
    }

    /// Returns the earliest time at which an acquisition lock expires, or `None` if no record is locked.
    pub fn next_due(&self) -> Option<Duration> {
        self.in_flight.iter().filter_map(|run| Some(run.lock.as_ref()?.until)).min()
    }

    /// Splits the in-flight range that contains `offset`, if any, so that a range begins there. Returns the index of
    /// the first range at or after `offset`.
    fn split(&mut self, offset: u64) -> usize {
        let index = self.in_flight.partition_point(|run| run.offsets.end <= offset);
        let Some(run) = self.in_flight.get_mut(index).filter(|run| run.offsets.start < offset)
        else {
            return index;
        };
        let rest = InFlightOffsetRange { offsets: offset..run.offsets.end, ..run.clone() };
        run.offsets.end = offset;
        self.in_flight.insert(index + 1, rest);
        index + 1
    }

    /// Splits in-flight ranges at the bounds of `offsets`, and returns the indexes of the ranges within those bounds.
    fn isolate(&mut self, offsets: &ShareOffsetRange) -> std::ops::Range<usize> {
        self.split(offsets.start)..self.split(offsets.end.max(offsets.start))
    }

    fn remove(&mut self, offsets: &ShareOffsetRange) {
        let indexes = self.isolate(offsets);
        self.is_changed |= self.in_flight.drain(indexes).len() > 0;
    }

    /// Drops waiting records that have reached the delivery limit, and merges adjacent ranges with equal state.
    pub fn drop_exhausted_and_merge(&mut self, at: ShareGroupConfigAndTime<'_>) {
        let is_spent = |run: &mut InFlightOffsetRange| {
            run.lock.is_none() && run.delivery_count >= at.config.deliveries_max
        };
        for run in self.in_flight.extract_if(.., is_spent) {
            coverage_point!("shares.delivery-limit-reached");
            self.dropped += run.len();
            self.dropped_at = Some(at.now);
            self.is_changed = true;
            match self.last_dropped.last_mut() {
                Some(last) if last.end == run.offsets.start => last.end = run.offsets.end,
                _ => self.last_dropped.push(run.offsets),
            }
        }
        self.last_dropped.drain(..self.last_dropped.len().saturating_sub(LAST_DROPPED_MAX));
        self.in_flight.dedup_by(|run, before| {
            let joins = before.offsets.end == run.offsets.start
                && (before.delivery_count, &before.lock) == (run.delivery_count, &run.lock);
            if joins {
                before.offsets.end = run.offsets.end;
                before.first_delivery_len = before.first_delivery_len.max(run.first_delivery_len);
            }
            joins
        });
    }

    /// Releases the locks for which `is_ended` returns true.
    pub fn release(
        &mut self,
        is_ended: impl Fn(&AcquisitionLock) -> bool,
        at: ShareGroupConfigAndTime<'_>,
    ) {
        for run in &mut self.in_flight {
            self.is_changed |= run.lock.take_if(|lock| is_ended(lock)).is_some();
        }
        self.drop_exhausted_and_merge(at);
    }

    /// Releases the locks that a member still holds from an earlier share session. The coordinator has to do this
    /// because a failed partition leader cannot close its sessions, and clients do not acknowledge those records at the
    /// new leader.
    pub fn release_earlier_session(
        &mut self,
        term: u64,
        by: &ShareFetchId,
        at: ShareGroupConfigAndTime<'_>,
    ) {
        if term >= self.term {
            self.is_changed |= std::mem::replace(&mut self.term, term) < term;
            let is_earlier = |it: &ShareFetchId| it.session != by.session && it.stamp < by.stamp;
            self.release(|lock| lock.by.member == by.member && is_earlier(&lock.by), at);
        }
    }

    /// Applies all of these acknowledgements, or none. As in Kafka, offsets before the first unsettled one are ignored.
    pub fn acknowledge(
        &mut self,
        acks: &[ShareAcknowledgement],
        by: &ShareFetchId,
        at: ShareGroupConfigAndTime<'_>,
    ) -> Result<(), AckError> {
        acks.iter().try_for_each(|ack| self.check(ack, by, at.config))?;
        for ShareAcknowledgement(offsets, kind) in acks {
            let indexes = self.isolate(offsets);
            let locks = self.in_flight[indexes].iter_mut().map(|run| &mut run.lock);
            match kind {
                ShareAckKind::Release => {
                    locks.for_each(|lock| self.is_changed |= lock.take().is_some());
                    continue;
                }
                ShareAckKind::Renew => {
                    locks.flatten().for_each(|lock| lock.until = at.now + at.config.lock)
                }
                ShareAckKind::Gap | ShareAckKind::Accept | ShareAckKind::Reject => {
                    self.remove(offsets)
                }
            }
            self.active_at = at.now;
        }
        self.drop_exhausted_and_merge(at);
        Ok(())
    }

    fn check(
        &self,
        ShareAcknowledgement(offsets, kind): &ShareAcknowledgement,
        by: &ShareFetchId,
        config: &ShareGroupConfig,
    ) -> Result<(), AckError> {
        if *kind == ShareAckKind::Renew && !config.may_renew {
            return Err(AckError::MayNotRenew);
        }
        if offsets.end > self.next {
            return Err(AckError::NotDelivered);
        }
        let start = self.in_flight.first().map_or(self.next, |first| first.offsets.start);
        // A client may report a gap that the node has already detected and settled.
        let mut covered = offsets.start.max(start);
        let may_be_settled = *kind == ShareAckKind::Gap;
        let first = self.in_flight.partition_point(|run| run.offsets.end <= offsets.start);
        for run in self.in_flight[first..].iter().take_while(|run| run.offsets.start < offsets.end)
        {
            let holder = run.lock.as_ref().map(|lock| &*lock.by);
            let is_foreign = holder.is_some_and(|it| it.member != by.member);
            coverage_point!("shares.ack-for-foreign-lock", is_foreign);
            let is_accepted_member = !is_foreign || is_injected(InjectedBug::AckForeignLock);
            let is_own = is_accepted_member && holder.is_some_and(|it| it.stamp < by.stamp);
            if !is_own || run.offsets.start > covered && !may_be_settled {
                return Err(AckError::NotLocked);
            }
            covered = run.offsets.end;
        }
        if covered >= offsets.end || may_be_settled { Ok(()) } else { Err(AckError::NotLocked) }
    }

    /// Skips a range of offsets that has no records, regardless of its length.
    pub fn skip_gap(&mut self, hole: &ShareOffsetRange) {
        self.remove(hole);
        if hole.contains(&self.next) {
            self.next = hole.end;
            self.is_changed = true;
        }
    }

    /// Undoes the deliveries of the fetch `by` at or after the offset `from`. The records are unlocked, and the attempt
    /// no longer counts towards their delivery limit.
    pub fn undo_deliveries(&mut self, from: u64, by: &ShareFetchId) {
        let first = self.split(from);
        for run in self.in_flight[first..].iter_mut().filter(|run| run.is_of_request(by)) {
            coverage_point!("shares.delivery-undone");
            run.delivery_count = run.delivery_count.saturating_sub(1);
            run.lock = None;
            self.is_changed = true;
            if run.delivery_count > 0 {
                self.redelivered = self.redelivered.saturating_sub(run.len());
            }
        }
    }

    /// Remembers the length of each range that the fetch `by` delivers for the first time. `suspect_max` needs that
    /// length to limit redeliveries.
    pub fn note_first_deliveries(&mut self, by: &ShareFetchId) {
        for run in
            self.in_flight.iter_mut().filter(|run| run.delivery_count == 1 && run.is_of_request(by))
        {
            run.first_delivery_len = Some(run.len());
        }
    }

    /// Returns the ranges of records that the fetch `by` has locked.
    pub fn locked_by(&self, by: &ShareFetchId) -> Vec<AcquiredRecordRange> {
        let own = self.in_flight.iter().filter(|run| run.is_of_request(by));
        own.map(|run| AcquiredRecordRange(run.offsets.clone(), run.delivery_count)).collect()
    }

    /// Locks at most `left` records within `readable`, oldest first, and subtracts their number from `left`.
    ///
    /// Records whose delivery has failed repeatedly must not share a fetch with other records. They are therefore
    /// locked only if `is_first` says that the fetch has no records yet.
    pub fn acquire(
        &mut self,
        readable: ShareOffsetRange,
        left: &mut u64,
        mut is_first: bool,
        by: &Arc<ShareFetchId>,
        at: ShareGroupConfigAndTime<'_>,
    ) {
        let end = readable.end;
        if self.in_flight.is_empty() && self.next >= end {
            self.active_at = at.now;
        }
        let mut index = self.in_flight.partition_point(|run| run.offsets.start < readable.start);
        while *left > 0
            && let Some(run) = self.in_flight.get(index).filter(|run| run.offsets.start < end)
        {
            let start = run.offsets.start;
            let suspect_max = run.suspect_max(at.config);
            if run.lock.is_none() && (is_first || suspect_max.is_none()) {
                let taken = run.len().min(end - start).min(*left).min(suspect_max.unwrap_or(*left));
                coverage_point!("shares.suspect-records-isolated", suspect_max.is_some());
                self.split(start + taken);
                let run = &mut self.in_flight[index];
                self.redelivered += if run.delivery_count > 0 { taken } else { 0 };
                run.delivery_count += 1;
                run.lock = at.lock(by);
                self.is_changed = true;
                *left = suspect_max.map_or(*left - taken, |_| 0);
                is_first = false;
            }
            index += 1;
        }
        if self.next >= readable.start {
            *left -= self.lock_new(end.min(self.next.saturating_add(*left)), by, at);
        }
    }

    /// Locks never-delivered records below the offset `end` for the fetch `by`, as many as the group's lock limit
    /// allows. Returns the number of records that it locked.
    pub fn lock_new(
        &mut self,
        end: u64,
        by: &Arc<ShareFetchId>,
        at: ShareGroupConfigAndTime<'_>,
    ) -> u64 {
        let taken = end.saturating_sub(self.next).min(self.remaining_capacity(at.config));
        if taken > 0 {
            let offsets = self.next..self.next + taken;
            self.next = offsets.end;
            self.is_changed = true;
            let own = self.in_flight.last().filter(|last| last.is_of_request(by));
            let lock = own.map_or_else(|| at.lock(by), |last| last.lock.clone());
            self.in_flight.push(InFlightOffsetRange::new(offsets, 1, lock));
        }
        taken
    }

    /// Adjusts the state to a restored partition that ends at `end`, in a cluster where the group has no members.
    pub fn restore(&mut self, end: u64) {
        self.remove(&(end..u64::MAX));
        self.last_dropped.retain(|offsets| offsets.end <= end);
        self.next = self.next.min(end);
        self.term = 0;
        for run in &mut self.in_flight {
            // The restore interrupted this delivery, so it must not count as the last attempt.
            run.delivery_count =
                run.delivery_count.saturating_sub(run.lock.take().is_some().into());
        }
    }
}
