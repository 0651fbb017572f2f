//! The coordinator's state machine for share groups. A group name belongs either to a share group or to a consumer
//! group, never to both. Share group settings can be stored under a name even if no such group exists.
//!
//! ```text
//! members.rs     heartbeats and assignments
//! exchange.rs    acknowledgements and fetches, relayed by partition leaders
//! deliveries.rs  the locks and counts of one partition
//! admin.rs       descriptions, offsets, settings, deletion
//! serve.rs       request dispatch, and name conflicts with consumer groups
//! stored.rs      the records
//! ```

mod admin;
mod deliveries;
mod exchange;
mod members;
mod replay_check;
mod serve;
mod stored;

pub use stored::reencode_share;

use super::TopicMetadataVersion;
use super::step::GroupEventInputsAndEffects;
use super::stored::UnreadableGroupRecord;
use super::topics::Disposal;
use bytes::Bytes;
use deliveries::PartitionDeliveryState;
use duramen_api::groups::ListedGroup;
use duramen_api::groups::MemberDepartureReason;
use duramen_api::groups::assigned::GroupType;
use duramen_api::groups::share::{ShareGroupConfig, ShareSettingOverrides};
use duramen_model::{Offset, TopicId, TopicName};
use exchange::PendingShareFetch;
use members::ShareMemberState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use stored::ShareGroupStateKey;

/// The share groups whose state is stored in one partition of the group coordinator's internal topic.
#[derive(Debug, Default)]
pub(super) struct ShareGroupTable {
    groups: BTreeMap<Arc<str>, ShareGroupState>,
    /// The time of each group's next tick.
    timers: BTreeSet<(Duration, Arc<str>)>,
}

#[derive(Debug, Default)]
struct ShareGroupState {
    id: Arc<str>,
    /// The group's epoch, or `None` if the group does not exist and only settings are stored under its name.
    epoch: Option<i32>,
    members: BTreeMap<String, ShareMemberState>,
    partitions: BTreeMap<(TopicId, u32), PartitionDeliveryState>,
    settings: ShareSettingOverrides,
    config: ShareGroupConfig,
    /// The share fetches that are waiting for records, by share session id.
    waiters: BTreeMap<u64, PendingShareFetch>,
    /// The time since which the group has had members at this coordinator.
    has_members_since: Duration,
    last_exit: Option<MemberDepartureReason>,
    /// The catalogue version that the group's partitions were last checked against.
    reconciled: Option<(TopicMetadataVersion, bool)>,
    /// The deleted topics whose delivery states are kept in case they come back, and that requests do not list.
    parked_topics: BTreeSet<TopicId>,
    next_tick_at: Option<Duration>,
    /// Whether one of the group's stored records is unreadable, because a newer release wrote it.
    is_unreadable: bool,
}

impl ShareGroupState {
    fn has_no_state(&self) -> bool {
        self.epoch.is_none()
            && !self.is_unreadable
            && self.settings.0.is_empty()
            && self.members.is_empty()
            && self.partitions.is_empty()
            && self.waiters.is_empty()
    }

    /// Parks the partitions of deleted topics, and forgets those of purged topics.
    fn reconcile(&mut self, step: &mut GroupEventInputsAndEffects) {
        let version = Some((step.topics.version(), step.are_topics_confirmed));
        if std::mem::replace(&mut self.reconciled, version) != version {
            self.remove_partitions(
                |id, name, step| step.disposal_of(id, name) == Disposal::Remove,
                step,
            );
            let topics = self.partitions.iter().map(|((id, _), known)| (*id, &known.topic));
            let parked = topics.filter(|(id, name)| step.disposal_of(*id, name) == Disposal::Park);
            self.parked_topics = parked.map(|(id, _)| id).collect();
        }
    }

    /// Returns the delivery states, without those of deleted topics.
    fn listed_partitions(
        &self,
    ) -> impl Iterator<Item = (&(TopicId, u32), &PartitionDeliveryState)> {
        self.partitions.iter().filter(|((topic, _), _)| !self.parked_topics.contains(topic))
    }

    fn next_due(&self) -> Option<Duration> {
        if self.is_unreadable {
            return None;
        }
        let sessions =
            self.members.values().map(|it| it.last_heartbeat_at + self.config.session_timeout);
        let locks = self.partitions.values().filter_map(PartitionDeliveryState::next_due);
        let waits = self.waiters.values().map(|waiter| waiter.until);
        let reconciles = self.reconciled.is_none().then_some(Duration::ZERO);
        sessions.chain(locks).chain(waits).chain(reconciles).min()
    }

    fn tick(&mut self, step: &mut GroupEventInputsAndEffects) {
        self.reconcile(step);
        let is_over = |it: &ShareMemberState| {
            it.last_heartbeat_at + self.config.session_timeout <= step.now.monotonic
        };
        let silent = self.members.iter().filter(|(_, member)| is_over(member));
        for id in silent.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.remove_member(&id, MemberDepartureReason::TimedOut, step);
        }
        self.expire(step);
    }

    /// Applies one of the share group's stored records. If `value` is `None`, removes the state that `part` identifies.
    fn apply(
        &mut self,
        part: ShareGroupStateKey<'_>,
        value: Option<&[u8]>,
    ) -> Result<(), UnreadableGroupRecord> {
        match (part, value) {
            (ShareGroupStateKey::Group, value) => {
                self.epoch = value.map(stored::read_group).transpose()?
            }
            (ShareGroupStateKey::Member(id), Some(value)) => {
                self.members.insert(id.into(), stored::read_member(value)?);
            }
            (ShareGroupStateKey::Member(id), None) => drop(self.members.remove(id)),
            (ShareGroupStateKey::Deliveries(topic, partition), Some(value)) => {
                self.partitions.insert((topic, partition), stored::read_deliveries(value)?);
            }
            (ShareGroupStateKey::Deliveries(topic, at), None) => {
                drop(self.partitions.remove(&(topic, at)))
            }
            (ShareGroupStateKey::Settings, value) => {
                let settings = value.map(stored::read_settings).transpose()?.unwrap_or_default();
                self.config = settings.to_config().map_err(|_| UnreadableGroupRecord)?;
                self.settings = settings;
            }
        }
        Ok(())
    }
}

impl ShareGroupTable {
    /// Returns the offset after the last record of a partition that was delivered to any share group.
    pub fn delivered_end(&self, topic: TopicId, partition: u32) -> u64 {
        let states = self.groups.values().filter_map(|it| it.partitions.get(&(topic, partition)));
        states.map(|state| state.next).max().unwrap_or(0)
    }

    fn entry(&mut self, id: &str) -> &mut ShareGroupState {
        let new =
            |id: &Arc<str>| ShareGroupState { id: Arc::clone(id), ..ShareGroupState::default() };
        self.groups.entry(id.into()).or_insert_with_key(new)
    }

    /// Whether a share group has this name.
    pub fn has(&self, id: &str) -> bool {
        self.groups.get(id).is_some_and(|share| share.epoch.is_some() || share.is_unreadable)
    }

    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub fn listings(&self) -> impl Iterator<Item = (ListedGroup, GroupType)> {
        let groups = self.groups.values().filter(|share| share.epoch.is_some());
        groups.map(|share| (share.to_listing(), GroupType::Share))
    }

    /// Applies a record of the internal topic. Returns false if it is not a share group's record or cannot be decoded.
    pub fn apply(&mut self, key: &[u8], value: Option<&[u8]>) -> bool {
        let Some((id, part)) = stored::read_key(key) else { return false };
        let share = self.entry(id);
        let is_read = share.apply(part, value).is_ok();
        if share.has_no_state() {
            self.groups.remove(id);
        }
        is_read
    }

    /// Encodes the current state that is persisted under the record key `key`, if the key belongs to a share group.
    pub fn encoded(&self, key: &[u8]) -> Option<Bytes> {
        let (id, part) = stored::read_key(key)?;
        let share = self.groups.get(id)?;
        match part {
            ShareGroupStateKey::Group => share.epoch.map(stored::encode_group),
            ShareGroupStateKey::Member(id) => share.members.get(id).map(stored::encode_member),
            ShareGroupStateKey::Deliveries(topic, at) => {
                share.partitions.get(&(topic, at)).map(stored::encode_deliveries)
            }
            ShareGroupStateKey::Settings => {
                (!share.settings.0.is_empty()).then(|| stored::encode_settings(&share.settings))
            }
        }
    }

    /// Restarts the session timeout of every member and the timeout of every record lock at `now`.
    pub fn restart_timeouts<'k>(
        &mut self,
        now: Duration,
        unreadable: impl Iterator<Item = &'k Bytes>,
    ) {
        for (id, _) in unreadable.filter_map(|key| stored::read_key(key)) {
            self.entry(id).is_unreadable = true;
        }
        for share in self.groups.values_mut() {
            share.has_members_since = now;
            share.members.values_mut().for_each(|member| member.last_heartbeat_at = now);
            for known in share.partitions.values_mut() {
                known.active_at = now;
                for lock in known.in_flight.iter_mut().filter_map(|run| run.lock.as_mut()) {
                    lock.since = now;
                    lock.until = now + share.config.lock;
                }
            }
        }
        self.reconcile_soon();
    }

    /// Makes the next ticks check every share group for topics that have been deleted from the catalogue.
    pub fn reconcile_soon(&mut self) {
        for id in self.groups.keys().cloned().collect::<Vec<_>>() {
            self.entry(&id).reconciled = None;
            self.reschedule_group(&id);
        }
    }

    /// Schedules the share group's next tick, or removes the group if it has no state left.
    fn reschedule_group(&mut self, id: &str) {
        let Some(share) = self.groups.get_mut(id) else { return };
        let due = if share.has_no_state() { None } else { share.next_due() };
        if due != share.next_tick_at {
            if let Some(before) = std::mem::replace(&mut share.next_tick_at, due) {
                self.timers.remove(&(before, Arc::clone(&share.id)));
            }
            self.timers.extend(due.map(|due| (due, Arc::clone(&share.id))));
        }
        if share.has_no_state() {
            self.groups.remove(id);
        }
    }

    pub fn next_due(&self) -> Option<Duration> {
        self.timers.first().map(|(due, _)| *due)
    }

    pub fn tick(&mut self, step: &mut GroupEventInputsAndEffects) {
        for _ in 0..super::TICKED_MAX {
            if step.is_full() {
                break;
            }
            let due = self.timers.first().filter(|(due, _)| *due <= step.now.monotonic);
            let Some(id) = due.map(|(_, id)| Arc::clone(id)) else {
                break;
            };
            self.entry(&id).tick(step);
            self.reschedule_group(&id);
        }
    }
}

/// The correction to a share group's record after a restore. The first element is the record's new value. The second is
/// set if the group had read past the restored partition's end. It holds the group, the topic, the partition, and the
/// next offset to deliver before and after the correction.
pub(super) type ShareRecordCorrection<'k> =
    (Option<Bytes>, Option<(&'k str, TopicName, u32, u64, Offset)>);

/// Adapts a share group's stored record to a restored cluster: removes members, releases record locks, and drops the
/// delivery state beyond the restored partition's end. Returns `None` if the record needs no change.
pub(super) fn correct_restored_record<'k>(
    key: &'k [u8],
    value: &[u8],
    end_of: super::restored::EndOffsetLookup<'_>,
) -> Option<ShareRecordCorrection<'k>> {
    match stored::read_key(key)? {
        (_, ShareGroupStateKey::Member(_)) => Some((None, None)),
        (group, ShareGroupStateKey::Deliveries(topic, partition)) => {
            let mut known = stored::read_deliveries(value).ok()?;
            let end = end_of(&known.topic, partition).filter(|(id, _)| *id == topic)?.1.end;
            let from = known.next;
            known.restore(end.0);
            let new = Some(stored::encode_deliveries(&known)).filter(|new| new != value)?;
            Some((Some(new), (from > end.0).then_some((group, known.topic, partition, from, end))))
        }
        _ => None,
    }
}

/// Converts a record with a partition's delivery state into a committed offset: the share group's start offset.
pub(super) fn stored_offset(key: &[u8], value: &[u8]) -> Option<super::StoredGroupOffset> {
    use duramen_api::groups::{CommittedOffset, TopicPartition};
    let (group, ShareGroupStateKey::Deliveries(topic, partition)) = stored::read_key(key)? else {
        return None;
    };
    let known = stored::read_deliveries(value).ok()?;
    let offset = known.in_flight.first().map_or(known.next, |run| run.offsets.start).cast_signed();
    Some(super::StoredGroupOffset {
        group: group.into(),
        is_share: true,
        topic_partition: TopicPartition { topic: known.topic, partition },
        topic: Some(topic),
        committed: CommittedOffset { offset, leader_epoch: -1, text: String::new() },
    })
}

/// Returns the group name and the settings, if the record is a share group's settings record.
pub fn stored_share_settings(key: &[u8], value: &[u8]) -> Option<(String, ShareSettingOverrides)> {
    let (group, ShareGroupStateKey::Settings) = stored::read_key(key)? else { return None };
    Some((group.into(), stored::read_settings(value).ok()?))
}
