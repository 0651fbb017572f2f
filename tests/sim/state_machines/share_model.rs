//! A model of a share group's deliveries in one partition. Unlike the product, it tracks each record separately.

use duramen_api::groups::share::{
    LeaderReportedOffsets, PartitionAckAndAcquireRequest, ShareAckKind, ShareAcknowledgement,
    ShareFetchId, ShareGroupConfig,
};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

#[derive(Clone)]
pub struct Lock {
    pub by: ShareFetchId,
    pub until: Duration,
}

pub struct UnsettledRecord {
    pub deliveries: u16,
    pub lock: Option<Lock>,
}

impl UnsettledRecord {
    pub fn holder(&self) -> Option<&ShareFetchId> {
        self.lock.as_ref().map(|lock| &lock.by)
    }
}

pub struct PartitionModel {
    /// The first offset that was never delivered.
    pub next: u64,
    pub records: BTreeMap<u64, UnsettledRecord>,
    config: ShareGroupConfig,
    term: u64,
}

impl PartitionModel {
    pub fn new(next: u64, config: ShareGroupConfig) -> Self {
        Self { next, records: BTreeMap::new(), config, term: 0 }
    }

    /// Returns the offsets and delivery counts of the records that a fetch has locked.
    pub fn locked_by(&self, by: &ShareFetchId) -> Vec<(u64, u16)> {
        let locked = self.records.iter().filter(|(_, record)| record.holder() == Some(by));
        locked.map(|(offset, record)| (*offset, record.deliveries)).collect()
    }

    pub fn can_deliver(&self, end: u64) -> bool {
        self.records.range(..end).any(|(_, record)| record.lock.is_none())
            || self.next < end && self.has_room()
    }

    fn has_room(&self) -> bool {
        self.records.len() < self.config.locks_max as usize
    }

    pub fn restart_locks(&mut self, now: Duration) {
        for lock in self.records.values_mut().filter_map(|record| record.lock.as_mut()) {
            lock.until = now + self.config.lock;
        }
    }

    /// Releases the matching locks, and drops their records if these have reached the delivery limit.
    pub fn release(&mut self, is_released: impl Fn(u64, &Lock) -> bool) {
        self.records.retain(|offset, record| {
            record.lock.take_if(|lock| is_released(*offset, lock));
            record.lock.is_some() || record.deliveries < self.config.deliveries_max
        });
    }

    /// Applies all acknowledgements or none, and returns whether it did. `new` is the lock that the request would get.
    pub fn acknowledge(&mut self, acks: &[ShareAcknowledgement], new: &Lock) -> bool {
        if !acks.iter().all(|ack| self.may_acknowledge(ack, &new.by)) {
            return false;
        }
        for ShareAcknowledgement(offsets, kind) in acks {
            match kind {
                ShareAckKind::Release => self.release(|offset, _| offsets.contains(&offset)),
                ShareAckKind::Renew => {
                    for (_, record) in self.records.range_mut(offsets.clone()) {
                        record.lock.as_mut().unwrap().until = new.until;
                    }
                }
                _ => self.settle(offsets),
            }
        }
        true
    }

    fn may_acknowledge(&self, ack: &ShareAcknowledgement, by: &ShareFetchId) -> bool {
        let ShareAcknowledgement(offsets, kind) = ack;
        let start = self.records.keys().next().copied().unwrap_or(self.next);
        let is_valid = |offset: u64| match self.records.get(&offset) {
            Some(record) => {
                record.holder().is_some_and(|it| it.member == by.member && it.stamp < by.stamp)
            }
            None => offset < start || offset < self.next && *kind == ShareAckKind::Gap,
        };
        offsets.clone().all(is_valid) && (*kind != ShareAckKind::Renew || self.config.may_renew)
    }

    fn settle(&mut self, offsets: &Range<u64>) {
        self.records.retain(|offset, _| !offsets.contains(offset));
        if offsets.contains(&self.next) {
            self.next = offsets.end;
        }
    }

    /// Applies what the partition's leader reports after it has read the locked records.
    pub fn apply_read(
        &mut self,
        report: &PartitionAckAndAcquireRequest,
        new: &Lock,
        is_member: bool,
    ) {
        report.holes.iter().for_each(|hole| self.settle(hole));
        for (_, record) in self.records.range_mut(report.unsent_from.unwrap_or(u64::MAX)..) {
            if record.lock.take_if(|lock| lock.by == new.by).is_some() {
                record.deliveries -= 1;
            }
        }
        if let Some(rest) = &report.rest_of_batch
            && rest.start == self.next
            && is_member
        {
            self.lock_new(rest.end, new);
        }
    }

    /// Locks up to `wanted` records. Records that have failed often get a fetch of their own. The size of such a fetch
    /// is a heuristic, so the model accepts the product's choice, `granted`.
    pub fn acquire(
        &mut self,
        offer: LeaderReportedOffsets,
        new: &Lock,
        wanted: usize,
        granted: usize,
    ) {
        if offer.term >= self.term {
            self.term = offer.term;
            self.release(|_, Lock { by, .. }| {
                by.member == new.by.member
                    && by.session != new.by.session
                    && by.stamp < new.by.stamp
            });
        }
        self.settle(&(0..offer.start));

        let from = offer.readable_from.unwrap_or(0);
        let end = if self.config.reads_committed { offer.stable } else { offer.end };
        let limit = self.config.deliveries_max;
        let is_suspect = |deliveries: u16| deliveries >= limit.div_ceil(2).max(2);
        let readable = self.records.range_mut(from.min(end)..end).map(|(_, record)| record);
        let mut free: Vec<_> = readable.filter(|record| record.lock.is_none()).collect();
        let isolated = free.first().map(|first| first.deliveries).filter(|it| is_suspect(*it));
        if let Some(deliveries) = isolated {
            free.retain(|record| record.deliveries == deliveries);
            free.truncate(if deliveries + 1 == limit { 1 } else { granted.max(1) });
        } else {
            free.retain(|record| !is_suspect(record.deliveries));
        }
        free.truncate(wanted);
        let left = (wanted - free.len()) as u64;
        for record in free {
            record.deliveries += 1;
            record.lock = Some(new.clone());
        }
        if isolated.is_none() && self.next >= from {
            self.lock_new(end.min(self.next + left), new);
        }
    }

    fn lock_new(&mut self, end: u64, new: &Lock) {
        let last = self.records.values().next_back().and_then(|last| last.lock.as_ref());
        let lock = last.filter(|last| last.by == new.by).unwrap_or(new).clone();
        while self.next < end && self.has_room() {
            let record = UnsettledRecord { deliveries: 1, lock: Some(lock.clone()) };
            self.records.insert(self.next, record);
            self.next += 1;
        }
    }
}
