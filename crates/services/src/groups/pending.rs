//! Offsets that producers commit within transactions. They are stored as *pending*, in one record per group and
//! producer, until the transaction marker arrives. After that, the record keeps the ended transaction's number for a
//! while, so that a delayed offset commit is rejected instead of creating pending offsets that no marker will resolve.
//!
//! As in Kafka, the offset that was sent last wins, regardless of when its transaction commits. So an offset that takes
//! effect removes the earlier pending offsets of its partition. The order of the records cannot decide this, because
//! old records are appended again.

use super::committed_offsets::CommittedOffsetEntry;
use super::group::ConsumerGroupWithOffsets;
use super::permission::check_consume_all;
use super::step::GroupEventInputsAndEffects;
use super::{GroupCoordinatorState, stored};
use crate::replay_check::assert_restored;
use bytes::{Buf, BufMut, Bytes};
use duramen_api::groups::{
    CallerPermissions, CommitGroupOffsetsRequest, GROUP_ID_BYTES_MAX, GroupError, GroupRequest,
    GroupResponse, TopicPartition,
};
use duramen_api::transactions::{PendingOffsetsOwner, TxnOffsetsRequest};
use duramen_model::batch::Marker;
use duramen_model::{Timestamp, TopicName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The first byte of the key of a record with pending transactional offsets.
pub(super) const KIND: u8 = 3;
const VERSION: u8 = 1;
/// The maximum number of pending-offset records in one partition of the internal topic. Beyond that, commits from new
/// producers are rejected.
const RECORDS_MAX: usize = 200_000;
/// The time for which the transaction number of a producer's last marker is kept, in milliseconds.
const ENDED_KEPT_MS: i64 = 60 * 60 * 1_000;
/// The interval between scans that remove the expired entries of ended transactions.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// The maximum number of expired entries of ended transactions that one step removes.
const EXPIRED_MAX: usize = 1_000;

/// A consumer group's id, and the id of a transactional producer that commits offsets for that group.
type GroupProducerKey = (String, i64);
type OffsetsByPartition = BTreeMap<TopicPartition, CommittedOffsetEntry>;

/// The transactional offset commits of all groups on one partition of the internal topic. A pair of group and producer
/// is never in both `open` and `ended`.
#[derive(Debug, Default)]
pub(super) struct PendingTransactionOffsets {
    /// The transaction number and the pending offsets of each open transaction.
    open: BTreeMap<GroupProducerKey, (u32, OffsetsByPartition)>,
    /// The transaction number and arrival time of each producer's last marker.
    ended: BTreeMap<GroupProducerKey, (u32, Timestamp)>,
    /// The monotonic time of the next expiry scan.
    expiry_due: Duration,
}

impl PendingTransactionOffsets {
    /// Applies a committed record of pending offsets. Returns `false` if the record is of another kind or unreadable.
    pub fn apply(&mut self, key: &[u8], value: Option<&[u8]>) -> bool {
        let Some(key) = read_key(key) else { return false };
        self.open.remove(&key);
        self.ended.remove(&key);
        value.is_none_or(|value| self.read(key, value).is_some())
    }

    fn read(&mut self, key: GroupProducerKey, value: &[u8]) -> Option<()> {
        let ([VERSION, is_open @ (0 | 1)], mut rest) = value.split_first_chunk()? else {
            return None;
        };
        let number = rest.try_get_u32().ok()?;
        if *is_open == 0 {
            let at = Timestamp(i64::from_be_bytes(rest.try_into().ok()?));
            self.ended.insert(key, (number, at));
            return Some(());
        }
        let mut offsets = OffsetsByPartition::new();
        while !rest.is_empty() {
            let partition = rest.try_get_u32().ok()?;
            let topic = TopicName::new(std::str::from_utf8(field(&mut rest)?).ok()?).ok()?;
            let committed = stored::read_offset(field(&mut rest)?).ok()?;
            offsets.insert(TopicPartition { topic, partition }, committed);
        }
        self.open.insert(key, (number, offsets));
        Some(())
    }

    /// Returns the encoded value for `key`, if it is the key of a pending-offset record.
    pub fn encoded(&self, key: &[u8]) -> Option<Bytes> {
        self.value(&read_key(key)?)
    }

    fn value(&self, key: &GroupProducerKey) -> Option<Bytes> {
        if let Some((number, at)) = self.ended.get(key) {
            let value = [&[VERSION, 0][..], &number.to_be_bytes(), &at.0.to_be_bytes()];
            return Some(value.concat().into());
        }
        let (number, offsets) = self.open.get(key)?;
        let mut value = vec![VERSION, 1];
        value.put_u32(*number);
        for (at, committed) in offsets {
            value.put_u32(at.partition);
            for field in [at.topic.as_str().as_bytes(), &stored::encode_offset(committed)] {
                value.put_u32(field.len() as u32);
                value.put_slice(field);
            }
        }
        Some(value.into())
    }

    fn store(&self, key: &GroupProducerKey, step: &mut GroupEventInputsAndEffects) {
        let group = key.0.as_bytes();
        let producer = key.1.to_be_bytes();
        step.change([&[KIND][..], &producer, group].concat().into(), self.value(key));
    }

    /// Returns whether a commit or abort marker has already ended the producer's transaction with this number.
    fn has_ended(&self, key: &GroupProducerKey, number: u32) -> bool {
        self.ended.get(key).is_some_and(|(last, _)| number <= *last)
            || self.open.get(key).is_some_and(|(open, _)| number < *open)
    }

    /// Returns the pending offsets of each open transaction in this group.
    fn open_in(&self, id: &str) -> impl Iterator<Item = &OffsetsByPartition> {
        let open = self.open.range((id.into(), i64::MIN)..=(id.into(), i64::MAX));
        open.map(|(_, (_, offsets))| offsets)
    }

    /// Returns a time that orders new pending offsets after the group's others, even if the clock has not advanced.
    fn next_timestamp(&self, id: &str, now: Timestamp) -> Timestamp {
        let entries = self.open_in(id).flat_map(BTreeMap::values);
        entries.map(|entry| Timestamp(entry.committed_at.0.saturating_add(1))).fold(now, Ord::max)
    }

    /// Returns the partitions for which open transactions have pending offsets in this group.
    fn partitions(&self, id: &str) -> Vec<TopicPartition> {
        self.open_in(id).flat_map(BTreeMap::keys).cloned().collect()
    }

    /// Returns the pending offsets of all groups in one partition.
    pub fn offsets_in(&self, at: &TopicPartition) -> Vec<&CommittedOffsetEntry> {
        self.open.values().filter_map(|(_, offsets)| offsets.get(at)).collect()
    }

    /// Returns the open transactions of all groups.
    pub fn owners(&self) -> Vec<PendingOffsetsOwner> {
        let owners =
            self.open.iter().map(|((group, producer_id), (number, _))| PendingOffsetsOwner {
                group: group.clone(),
                producer_id: *producer_id,
                transaction_number: *number,
            });
        owners.collect()
    }

    /// Returns whether an open transaction has pending offsets in this group.
    pub fn has(&self, id: &str) -> bool {
        !self.open.is_empty() && self.open_in(id).any(|offsets| !offsets.is_empty())
    }

    /// Deletes a group together with its pending transactional offsets. If those offsets stayed, committing their
    /// transaction would recreate the group.
    pub fn delete_group(
        &mut self,
        group: &mut ConsumerGroupWithOffsets,
        by: &CallerPermissions,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<GroupResponse, GroupError> {
        let held = self.partitions(&group.id);
        if let Some(client) = by {
            check_consume_all(held.iter().map(|at| &at.topic), &**client)?;
        }
        if held.is_empty() || !group.has_no_state() {
            group.delete(step)?;
        }
        self.remove_offsets(&group.id, |_, _| true, step);
        Ok(GroupResponse::Done)
    }

    /// Deletes a group's committed offsets, and the matching pending offsets of open transactions.
    pub fn delete_offsets(
        &mut self,
        group: &mut ConsumerGroupWithOffsets,
        partitions: Vec<TopicPartition>,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<GroupResponse, GroupError> {
        if group.has_no_state() && self.partitions(&group.id).is_empty() {
            return Err(GroupError::UnknownGroup);
        }
        let read = group.topics_read().ok_or(GroupError::NonEmptyGroup)?;
        let (kept, removed): (BTreeSet<_>, BTreeSet<_>) =
            partitions.into_iter().partition(|at| read.contains(&at.topic));
        group.remove_offsets(|at, _| removed.contains(at), step);
        self.remove_offsets(&group.id, |at, _| removed.contains(at), step);
        Ok(GroupResponse::Kept(kept.into_iter().map(|at| at.topic).collect()))
    }

    /// Removes pending offsets. Their transactions stay open.
    pub fn remove_offsets(
        &mut self,
        id: &str,
        is_removed: impl Fn(&TopicPartition, &CommittedOffsetEntry) -> bool,
        step: &mut GroupEventInputsAndEffects,
    ) {
        let mut changed = Vec::new();
        for (key, (_, all)) in self.open.range_mut((id.into(), i64::MIN)..=(id.into(), i64::MAX)) {
            let count_before = all.len();
            all.retain(|at, entry| !is_removed(at, entry));
            if all.len() < count_before {
                changed.push(key.clone());
            }
        }
        changed.iter().for_each(|key| self.store(key, step));
    }

    pub fn assert_restored_by(&self, successor: &Self) {
        assert_restored!(self, successor, [open, ended]);
    }

    pub fn next_due(&self) -> Option<Duration> {
        (!self.ended.is_empty()).then_some(self.expiry_due)
    }

    /// Removes a batch of expired entries of ended transactions, if a scan is due.
    pub fn tick(&mut self, step: &mut GroupEventInputsAndEffects) {
        if step.now.monotonic < self.expiry_due {
            return;
        }
        let oldest = Timestamp(step.now.wall.0.saturating_sub(ENDED_KEPT_MS));
        let old = self.ended.iter().filter(|(_, (_, at))| *at <= oldest);
        let old: Vec<GroupProducerKey> =
            old.take(EXPIRED_MAX).map(|(key, _)| key.clone()).collect();
        if old.len() < EXPIRED_MAX {
            self.expiry_due = step.now.monotonic + EXPIRY_INTERVAL;
        }
        for key in old {
            self.ended.remove(&key);
            self.store(&key, step);
        }
    }
}

fn read_key(key: &[u8]) -> Option<GroupProducerKey> {
    let (producer, group) = key.strip_prefix(&[KIND])?.split_first_chunk()?;
    Some((String::from_utf8(group.to_vec()).ok()?, i64::from_be_bytes(*producer)))
}

fn field<'v>(rest: &mut &'v [u8]) -> Option<&'v [u8]> {
    let length = rest.try_get_u32().ok()? as usize;
    rest.split_off(..length)
}

impl GroupCoordinatorState {
    /// Handles a request about a group's transactional offsets. For [`TxnOffsetsRequest::Pending`], returns the
    /// partitions that have pending offsets. For other requests, returns an empty list.
    pub(super) fn handle_transactional_request(
        &mut self,
        id: &str,
        request: TxnOffsetsRequest,
        by: &CallerPermissions,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<Vec<TopicPartition>, GroupError> {
        if id.is_empty() || id.len() > GROUP_ID_BYTES_MAX {
            return Err(GroupError::InvalidGroupId);
        }
        let mut unreadable = self.unreadable.keys().filter_map(|key| read_key(key));
        if self.groups.get(id).is_some_and(|group| group.is_unreadable)
            || unreadable.any(|(group, _)| group == id)
        {
            return Err(GroupError::Newer);
        }
        let done = match request {
            TxnOffsetsRequest::Pending => {
                return Ok(self.pending.partitions(id));
            }
            TxnOffsetsRequest::Commit { .. } if self.shares.has(id) => {
                Err(GroupError::UnknownGroup)
            }
            TxnOffsetsRequest::Commit { producer_id, transaction_number: number, commit } => {
                self.add_pending_offsets((id.into(), producer_id), number, commit, by, step)
            }
            TxnOffsetsRequest::Mark(marker) => {
                self.apply_marker((id.into(), marker.producer_id), marker, step);
                Ok(())
            }
        };
        self.reschedule_group(id);
        done.map(|()| Vec::new())
    }

    fn add_pending_offsets(
        &mut self,
        key: GroupProducerKey,
        number: u32,
        commit: CommitGroupOffsetsRequest,
        by: &CallerPermissions,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<(), GroupError> {
        let pending = &self.pending;
        let id = key.0.as_str();
        let is_known = pending.open.contains_key(&key) || pending.ended.contains_key(&key);
        if !is_known && pending.open.len() + pending.ended.len() >= RECORDS_MAX
            || !self.groups.contains_key(id) && self.rejects_new_group(self.groups.len())
        {
            return Err(GroupError::TooManyGroups);
        }
        let pending = &mut self.pending;
        let group =
            self.groups.entry(id.into()).or_insert_with(|| ConsumerGroupWithOffsets::new(id));
        group.reconcile(step);
        if let Some(client) = by {
            group.authorize(&GroupRequest::Commit(commit.clone()), &**client)?;
        }
        // Check group membership only if the commit names a member. Otherwise only the producer's transactional id
        // provides fencing.
        if commit.by.is_some() {
            match group.check_committer(&commit, step) {
                // Accept the commit during a rebalance too. The member's generation is still current, and the
                // partition's next owner waits for the transaction marker before it reads the offset.
                Ok(()) | Err(GroupError::RebalanceInProgress) => {}
                Err(error) => return Err(error),
            }
        }
        if pending.has_ended(&key, number) {
            // Return a retriable error. The client retries, and then learns the transaction's outcome from the
            // transaction coordinator.
            return Err(GroupError::Loading);
        }
        group.check_room_for(&commit.offsets, step)?;
        let open = pending.open.get(&key).filter(|(open, _)| *open == number);
        let mut offsets = open.map(|(_, offsets)| offsets.clone()).unwrap_or_default();
        let committed_at = pending.next_timestamp(id, step.now.wall);
        for (at, position) in commit.offsets {
            // Skip the offset if its topic was deleted after the front end looked it up.
            let topic @ Some(_) = step.topics.id_of(&at.topic) else { continue };
            let committed = CommittedOffsetEntry {
                committed: position,
                committed_at,
                topic,
                stores_topic: true,
            };
            offsets.insert(at, committed);
        }
        let all = offsets.iter().map(|(at, known)| (at.clone(), known.committed.clone()));
        group.check_offset_limit(&all.collect::<Vec<_>>())?;
        pending.ended.remove(&key);
        pending.open.insert(key.clone(), (number, offsets));
        pending.store(&key, step);
        Ok(())
    }

    fn apply_marker(
        &mut self,
        key: GroupProducerKey,
        marker: Marker,
        step: &mut GroupEventInputsAndEffects,
    ) {
        if self.pending.has_ended(&key, marker.number) {
            return;
        }
        let open = self.pending.open.remove(&key);
        if let Some((_, offsets)) = open.filter(|open| marker.is_commit && open.0 == marker.number)
        {
            let id = key.0.as_str();
            let group =
                self.groups.entry(id.into()).or_insert_with(|| ConsumerGroupWithOffsets::new(id));
            // A topic may have been deleted during the transaction, so make the group's next request check its offsets
            // against the catalogue again.
            group.reconciled = None;
            let is_superseded = |at: &TopicPartition, other: &CommittedOffsetEntry| {
                offsets.get(at).is_some_and(|own| other.committed_at < own.committed_at)
            };
            self.pending.remove_offsets(id, is_superseded, step);
            for (at, committed) in offsets {
                // Where offsets cannot be parked, that of a recreated topic must stay.
                if !step.topics.supports(duramen_model::Feature::Undelete)
                    && group.offsets.get(&at).is_some_and(|known| known.topic > committed.topic)
                {
                    continue;
                }
                let committed = CommittedOffsetEntry { committed_at: step.now.wall, ..committed };
                group.store_offset(at, committed, step);
            }
        }
        self.pending.ended.insert(key.clone(), (marker.number, step.now.wall));
        self.pending.store(&key, step);
    }
}
