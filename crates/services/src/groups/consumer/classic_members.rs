//! Serves the members that speak the classic protocol in a KIP-848 group, while a rolling deploy changes the protocol.
//!
//! No member leads, and no join waits for the others. A heartbeat tells a member to rejoin when its assignment can
//! change. The join reports what the member still reads, and the sync returns its next assignment.

use super::ConsumerGroupState;
use super::describe::by_name;
use super::member::{ClassicSession, ConsumerMemberState};
use super::reconcile::HeartbeatEffectOnMember;
use super::topic_list::ClusterTopicsSnapshot;
use crate::groups::join::new_member_id;
use crate::groups::member::Subscription as ClassicSubscription;
use crate::groups::step::GroupEventInputsAndEffects;
use duramen_api::groups::assigned::{ConsumerGroupError, ConsumerHeartbeat, TopicIdPartitionSet};
use duramen_api::groups::{
    AssignmentProtocol, GroupClientPermissions, GroupError, GroupMemberIdentity, GroupResponse,
    JoinGroupOutcome, JoinGroupParams, MEMBERS_MAX, SyncGroupOutcome, SyncGroupParams, consumer,
};

/// The assignor of Kafka Streams, whose members cannot work with the coordinator's assignments.
pub(super) const STREAMS_ASSIGNOR: &str = "stream";

impl ConsumerGroupState {
    pub(super) fn join_classic(
        &mut self,
        join: JoinGroupParams,
        client: Option<&dyn GroupClientPermissions>,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<GroupResponse, GroupError> {
        self.check_topics_known()?;
        let owned = claimed_partitions(&join.protocols, &self.topic_list);
        let before = self.joining_member(&join, &owned)?;
        let subscription = ClassicSubscription::of(&join.protocols);
        if !subscription.is_fully_parsed
            || !self.fits_other_classic_members(&join, before.as_deref())
        {
            return Err(GroupError::InconsistentProtocol);
        }
        if before.is_none() {
            step.check_room()?;
        }
        let id = match join.member.as_str() {
            "" if join.needs_id_first && join.instance.is_none() => {
                return Err(GroupError::MemberIdRequired { member: new_member_id(&join, step) });
            }
            "" => new_member_id(&join, step),
            id => id.to_owned(),
        };
        let heartbeat = ConsumerHeartbeat {
            instance: join.instance,
            client: join.client,
            host: join.host,
            rebalance_timeout: Some(join.rebalance_timeout),
            names: Some(subscription.topics),
            ..ConsumerHeartbeat::default()
        };
        let subscription =
            self.resolve(before.as_deref(), &heartbeat, client, step).map_err(classic_error)?;
        let mut changed = HeartbeatEffectOnMember::Record;
        if before.as_ref() != Some(&id) {
            self.join(&id, before.as_deref(), &heartbeat, step);
            changed = HeartbeatEffectOnMember::Released;
        }
        self.update(&id, &heartbeat, subscription, step);
        self.assign_if_due(step);
        let mut member = self.members.remove(&id).ok_or(GroupError::UnknownMember)?;
        let protocols: Vec<_> = join.protocols.into_iter().map(|protocol| protocol.name).collect();
        let protocol = protocols.first().cloned().unwrap_or_default();
        member.classic = Some(ClassicSession { timeout: join.session_timeout, protocols });
        member.owner = client.map(|client| client.name().to_owned());
        member.last_heartbeat_at = step.now.monotonic;
        member.rejoin_deadline = None;
        changed = changed.max(self.reconcile_classic(&mut member, &owned, step));
        if changed >= HeartbeatEffectOnMember::Assignment {
            member.advance(self.generation, changed == HeartbeatEffectOnMember::Released);
        }
        let generation = member.epoch;
        self.schedule_timeout_check(member.removed_at(step.options.session_timeout));
        self.members.insert(id.clone(), member);
        self.store(&id, step);
        Ok(GroupResponse::Joined(JoinGroupOutcome {
            member: id,
            generation,
            protocol_type: join.protocol_type,
            protocol,
            leader: String::new(),
            members: Vec::new(),
            skips_assignment: false,
        }))
    }

    /// Returns the id of the member that a join continues or replaces, or `None` for a new member.
    fn joining_member(
        &self,
        join: &JoinGroupParams,
        owned: &TopicIdPartitionSet,
    ) -> Result<Option<String>, GroupError> {
        let instance = join.instance.as_deref();
        if join.member.is_empty() {
            if let Some((id, _)) = self.member_of(instance) {
                return Ok(Some(id.clone()));
            }
        } else if instance.is_some() || !owned.is_empty() || self.members.contains_key(&join.member)
        {
            // Otherwise the id is one that was just handed out. Those are not remembered.
            return self.classic_member(&join.member, instance).map(|_| Some(join.member.clone()));
        }
        if self.members.len() < MEMBERS_MAX { Ok(None) } else { Err(GroupError::GroupFull) }
    }

    /// Returns whether the classic members would still have an assignor in common, which they need to go on alone.
    fn fits_other_classic_members(&self, join: &JoinGroupParams, own_id: Option<&str>) -> bool {
        let others = self.members.iter().filter(|(id, _)| Some(id.as_str()) != own_id);
        let others: Vec<_> = others.filter_map(|(_, member)| member.classic.as_ref()).collect();
        let mut names = join.protocols.iter().map(|protocol| &protocol.name);
        join.protocol_type == consumer::PROTOCOL_TYPE
            && names.clone().all(|name| name != STREAMS_ASSIGNOR)
            && names.any(|name| others.iter().all(|other| other.protocols.contains(name)))
    }

    /// Moves a joining member towards its target. It has stopped reading all partitions except `owned`.
    fn reconcile_classic(
        &mut self,
        member: &mut ConsumerMemberState,
        owned: &TopicIdPartitionSet,
        step: &mut GroupEventInputsAndEffects,
    ) -> HeartbeatEffectOnMember {
        let assigned_before = member.assigned.clone();
        let was_revoking = !member.revoking.is_empty();
        member.revoking.extend(member.assigned.difference(&member.target));
        member.assigned.retain(|at| member.target.contains(at));
        let held = member.revoking.len();
        member.revoking.retain(|at| owned.contains(at) || !self.owned_partitions.remove(at));
        if !was_revoking {
            member.revocation_deadline = step.now.monotonic + member.rebalance_timeout;
        }
        self.acquire(member, step);
        if member.revoking.len() < held {
            HeartbeatEffectOnMember::Released
        } else if member.assigned != assigned_before {
            HeartbeatEffectOnMember::Assignment
        } else {
            HeartbeatEffectOnMember::Nothing
        }
    }

    pub(super) fn sync_classic(
        &mut self,
        sync: SyncGroupParams,
        step: &GroupEventInputsAndEffects,
    ) -> Result<GroupResponse, GroupError> {
        self.renew_classic(&sync.by, step)?;
        let (member, session) = self.classic_member(&sync.by.member, None)?;
        if sync.protocol_type.is_some_and(|named| named != consumer::PROTOCOL_TYPE)
            || sync.protocol.as_ref().is_some_and(|named| !session.protocols.contains(named))
        {
            return Err(GroupError::InconsistentProtocol);
        }
        // The member may have joined before the group was converted, and wait for an assignment that no longer comes.
        if member.rejoin_deadline.is_some() {
            return Err(GroupError::RebalanceInProgress);
        }
        Ok(GroupResponse::Synced(SyncGroupOutcome {
            protocol_type: consumer::PROTOCOL_TYPE.into(),
            protocol: sync.protocol.or(session.protocols.first().cloned()).unwrap_or_default(),
            assignment: consumer::assignment(&by_name(&member.assigned, &self.topic_list)),
        }))
    }

    pub(super) fn heartbeat_classic(
        &mut self,
        by: &GroupMemberIdentity,
        client: Option<&dyn GroupClientPermissions>,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<GroupResponse, GroupError> {
        self.renew_classic(by, step)?;
        let id = &by.member;
        let unchanged = ConsumerHeartbeat { epoch: by.generation, ..ConsumerHeartbeat::default() };
        let subscription =
            self.resolve(Some(id), &unchanged, client, step).map_err(classic_error)?;
        if self.update(id, &unchanged, subscription, step) > HeartbeatEffectOnMember::Nothing {
            self.store(id, step);
        }
        self.assign_if_due(step);
        let mut member = self.members.remove(id).ok_or(GroupError::UnknownMember)?;
        self.take_from_paused(&member, step);
        let is_free = |at: &(_, u32)| {
            !self.owned_partitions.contains(at) && self.topic_list.get(at.0).is_some()
        };
        if !member.revoking.is_empty()
            || !member.assigned.is_subset(&member.target)
            || member.target.iter().any(is_free)
        {
            let deadline = step.now.monotonic + member.rebalance_timeout;
            self.schedule_timeout_check(*member.rejoin_deadline.get_or_insert(deadline));
        }
        let must_rejoin = member.rejoin_deadline.is_some();
        self.members.insert(id.clone(), member);
        if must_rejoin { Err(GroupError::RebalanceInProgress) } else { Ok(GroupResponse::Done) }
    }

    /// Checks that a request comes from a classic member in its current epoch, and renews its session.
    fn renew_classic(
        &mut self,
        by: &GroupMemberIdentity,
        step: &GroupEventInputsAndEffects,
    ) -> Result<(), GroupError> {
        if self.classic_member(&by.member, by.instance.as_deref())?.0.epoch != by.generation {
            return Err(GroupError::IllegalGeneration);
        }
        if let Some(member) = self.members.get_mut(&by.member) {
            member.last_heartbeat_at = step.now.monotonic;
        }
        self.check_topics_known()
    }

    fn classic_member(
        &self,
        id: &str,
        instance: Option<&str>,
    ) -> Result<(&ConsumerMemberState, &ClassicSession), GroupError> {
        let member = self
            .members
            .get(id)
            .filter(|it| instance.is_none() || it.instance.as_deref() == instance);
        member.and_then(|member| Some((member, member.classic.as_ref()?))).ok_or_else(|| {
            self.member_of(instance)
                .map_or(GroupError::UnknownMember, |_| GroupError::FencedInstance)
        })
    }

    /// Classic members name their topics, so this node must know all topics that an earlier coordinator has assigned.
    fn check_topics_known(&self) -> Result<(), GroupError> {
        if self.topic_list.newest() < self.newest_topic { Err(GroupError::Loading) } else { Ok(()) }
    }
}

/// Returns the partitions that a cooperative member goes on reading while it joins.
pub(super) fn claimed_partitions(
    protocols: &[AssignmentProtocol],
    list: &ClusterTopicsSnapshot,
) -> TopicIdPartitionSet {
    let claimed =
        protocols.iter().flat_map(|protocol| consumer::owned_partitions(&protocol.metadata));
    claimed.filter_map(|at| Some((list.id_of(&at.topic)?, at.partition))).collect()
}

fn classic_error(error: ConsumerGroupError) -> GroupError {
    match error {
        ConsumerGroupError::Group(error) => error,
        ConsumerGroupError::Full => GroupError::GroupFull,
        _ => GroupError::InvalidMember,
    }
}
