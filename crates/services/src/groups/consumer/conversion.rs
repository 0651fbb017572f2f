//! Converts a running group between the classic protocol and KIP-848. The first KIP-848 member converts it one way, and
//! the departure of the last converts it back. Each conversion is stored in one append.

use super::classic_members::{STREAMS_ASSIGNOR, claimed_partitions};
use super::describe::by_name;
use super::member::{ClassicSession, ConsumerMemberState};
use super::subscription::Subscription;
use super::{ConsumerGroupState, stored};
use crate::groups::group::{ConsumerGroupWithOffsets, RebalancePhase};
use crate::groups::member::{ClassicMemberState, Subscription as ClassicSubscription};
use crate::groups::permission::MemberPrincipal;
use crate::groups::step::GroupEventInputsAndEffects;
use crate::groups::stored::member_key;
use duramen_api::groups::assigned::ConsumerGroupError;
use duramen_api::groups::{AssignmentProtocol, GroupError, consumer};
use duramen_hooks::coverage_point;
use duramen_model::Feature;
use std::sync::Arc;
use std::time::Duration;

/// The assignors whose members lose nothing without the user data of their assignments.
const STANDARD_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];
/// The maximum size of the member records that a conversion writes.
const CONVERTED_BYTES_MAX: usize = 4 << 20;

impl ConsumerGroupWithOffsets {
    /// Returns this classic group as a KIP-848 group, without changing it.
    pub(super) fn to_consumers(
        &self,
        step: &GroupEventInputsAndEffects,
    ) -> Result<Box<ConsumerGroupState>, ConsumerGroupError> {
        let mut all = Box::new(ConsumerGroupState {
            group: Arc::clone(&self.id),
            topic_list: Arc::clone(&step.topic_list),
            generation: self.generation,
            is_record_due: true,
            ..ConsumerGroupState::default()
        });
        if self.members.is_empty() {
            return Ok(all);
        }
        if !step.topics.supports(Feature::MixedGroups) || !self.has_plain_assignments() {
            return Err(ConsumerGroupError::Classic);
        }
        if !step.are_topics_confirmed {
            return Err(GroupError::Loading.into());
        }
        step.check_room()?;
        all.retired_epoch = self.generation;
        all.invalidate_targets(
            "a member with group.protocol=consumer joined".into(),
            step.now.monotonic,
        );
        all.next_timeout_check_at = Some(step.now.monotonic);
        for (id, classic) in &self.members {
            let epoch = self.converted_epochs.get(id).copied().unwrap_or(self.generation);
            all.adopt(
                id,
                classic,
                epoch,
                self.phase != RebalancePhase::Stable,
                step.now.monotonic,
            )?;
        }
        // A cooperative member reads its previous partitions until it rejoins without them. What the leader has assigned
        // goes first, because a claim may be outdated.
        for (member, classic) in all.members.values_mut().zip(self.members.values()) {
            let claimed = claimed_partitions(&classic.protocols, &all.topic_list);
            member
                .revoking
                .extend(claimed.into_iter().filter(|at| all.owned_partitions.insert(*at)));
            member.assigned_in =
                member.assigned.union(&member.revoking).map(|at| (*at, member.epoch)).collect();
        }
        // A newcomer may not know its id yet. It joins again after the error for its waiting request.
        all.members
            .retain(|id, member| !member.assigned_in.is_empty() || !self.members[id].has_joined());
        all.newest_topic = all.topic_list.newest();
        let bytes: usize =
            all.members.values().map(|member| stored::encode_member(member).len()).sum();
        if bytes > CONVERTED_BYTES_MAX { Err(ConsumerGroupError::Full) } else { Ok(all) }
    }

    fn has_plain_assignments(&self) -> bool {
        let is_standard = STANDARD_ASSIGNORS.contains(&self.protocol.as_str());
        self.protocol_type == consumer::PROTOCOL_TYPE
            && self.members.values().all(|member| {
                member.subscription.is_fully_parsed
                    && !member.supports(STREAMS_ASSIGNOR)
                    && (is_standard || !consumer::has_user_data(&member.assignment))
            })
    }

    /// Completes the conversion that [`Self::to_consumers`] has prepared.
    pub(super) fn become_consumers(
        &mut self,
        consumers: Box<ConsumerGroupState>,
        step: &mut GroupEventInputsAndEffects,
    ) {
        for (id, member) in std::mem::take(&mut self.members) {
            coverage_point!("groups.converted-from-classic");
            if let Some(waits) = member.pending_request {
                step.respond(waits.ticket(), Err(GroupError::RebalanceInProgress));
            }
            if consumers.members.contains_key(&id) {
                consumers.store(&id, step);
            }
        }
        self.pending_member_ids.clear();
        self.converted_epochs.clear();
        self.phase = RebalancePhase::Empty;
        self.rebalancing_since = None;
        self.sync_due = None;
        self.consumers = Some(consumers);
    }

    /// Converts the group back if only classic members are left, and starts a rebalance with their own assignor.
    pub(super) fn become_classic_if_due(&mut self, step: &mut GroupEventInputsAndEffects) {
        let is_due = |all: &mut Box<ConsumerGroupState>| {
            all.has_members() && all.members.values().all(|member| member.classic.is_some())
        };
        let Some(all) = self.consumers.take_if(is_due) else { return };
        self.converted_epochs =
            all.members.iter().map(|(id, member)| (id.clone(), member.epoch)).collect();
        let epochs = self.converted_epochs.values().copied();
        self.generation =
            epochs.fold(all.generation.max(all.retired_epoch), i32::max).saturating_add(1);
        for (id, member) in &all.members {
            step.change(member_key(&self.id, id), None);
            self.members.extend(all.to_classic(member).map(|classic| (id.clone(), classic)));
        }
        self.protocol_type = consumer::PROTOCOL_TYPE.into();
        self.protocol = self.chosen_protocol();
        self.leader.clear();
        self.last_exit = all.last_exit;
        self.phase = RebalancePhase::Stable;
        self.store(step);
        self.rebalance("the last member with group.protocol=consumer is gone".into(), step);
    }
}

impl ConsumerGroupState {
    /// Adds a classic member with the partitions of its last assignment.
    fn adopt(
        &mut self,
        id: &str,
        classic: &ClassicMemberState,
        epoch: i32,
        mut must_rejoin: bool,
        now: Duration,
    ) -> Result<(), ConsumerGroupError> {
        let list = &*self.topic_list;
        let mut member = ConsumerMemberState::default();
        for at in consumer::partitions(&classic.assignment) {
            match list.id_of(&at.topic) {
                Some(topic) => drop(member.assigned.insert((topic, at.partition))),
                None => must_rejoin = true,
            }
        }
        // An assignor that gives a partition to several members has no counterpart here.
        if !member.assigned.iter().all(|at| self.owned_partitions.insert(*at)) {
            return Err(ConsumerGroupError::Classic);
        }
        let names = &classic.subscription.topics;
        let readable = classic.owner.as_ref().map_or(names, |owner| &owner.readable_topics);
        let mut topics: Vec<_> = readable.iter().filter_map(|name| list.id_of(name)).collect();
        topics.sort_unstable();
        let protocols = classic.protocols.iter().map(|protocol| protocol.name.clone()).collect();
        let member = ConsumerMemberState {
            instance: classic.instance.clone(),
            client: classic.client.clone(),
            host: classic.host.clone(),
            owner: classic.owner.as_ref().map(|owner| owner.name.clone()),
            classic: Some(ClassicSession { timeout: classic.session_timeout, protocols }),
            rebalance_timeout: classic.rebalance_timeout,
            subscription: Subscription::new(names.clone(), String::new(), Arc::new(topics)),
            epoch,
            previous_epoch: epoch,
            commits_from: epoch,
            target: member.assigned.clone(),
            last_heartbeat_at: now,
            revocation_deadline: now + classic.rebalance_timeout,
            rejoin_deadline: must_rejoin.then_some(now + classic.rebalance_timeout),
            newest_topic: list.newest(),
            ..member
        };
        self.members.insert(id.to_owned(), member);
        Ok(())
    }

    /// Returns a classic member's state in a classic group. Its metadata lacks the assignor's data until it rejoins.
    fn to_classic(&self, member: &ConsumerMemberState) -> Option<ClassicMemberState> {
        let session = member.classic.as_ref()?;
        let owned = by_name(&(&member.assigned | &member.revoking), &self.topic_list);
        let metadata = consumer::subscription_with_owned(&member.subscription.names, &owned);
        let protocols = session
            .protocols
            .iter()
            .map(|name| AssignmentProtocol { name: name.clone(), metadata: metadata.clone() });
        let protocols: Vec<_> = protocols.collect();
        let readable = member.subscription.existing_topic_names(&self.topic_list);
        let mut readable_topics: Vec<_> = readable.into_iter().cloned().collect();
        readable_topics.sort_unstable();
        Some(ClassicMemberState {
            instance: member.instance.clone(),
            client: member.client.clone(),
            host: member.host.clone(),
            session_timeout: session.timeout,
            rebalance_timeout: member.rebalance_timeout,
            subscription: ClassicSubscription::of(&protocols),
            protocols,
            owner: member.owner.clone().map(|name| MemberPrincipal { name, readable_topics }),
            assignment: consumer::assignment(&by_name(&member.assigned, &self.topic_list)),
            expires: member.last_heartbeat_at + session.timeout,
            pending_request: None,
            has_synced: true,
        })
    }
}
