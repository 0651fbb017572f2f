//! Handles `JoinGroupParams`. A member joins with a new id, with an id that it was given earlier, or by replacing the static
//! member that has its instance id.

use super::group::{ConsumerGroupWithOffsets, RebalancePhase, format_rebalance_cause};
use super::member::{ClassicMemberState, PendingJoinOrSync, bytes_of, bytes_of_largest};
use super::step::GroupEventInputsAndEffects;
use crate::state_machine::PendingRequestId;
use duramen_api::groups::{
    GROUP_BYTES_MAX, GroupError, GroupResponse, JoinGroupParams, MEMBERS_MAX, consumer,
};

/// The maximum number of characters of the client's name that are used as the prefix of a generated member id.
const ID_CLIENT_CHARS_MAX: usize = 100;
/// The maximum size of all protocols that the members of a group offer. Kafka has four built-in assignors.
const OFFERED_BYTES_MAX: usize = 4 * GROUP_BYTES_MAX;

pub(super) fn new_member_id(join: &JoinGroupParams, step: &GroupEventInputsAndEffects) -> String {
    let name = join.instance.as_ref().unwrap_or(&join.client);
    let name: String = name.chars().take(ID_CLIENT_CHARS_MAX).collect();
    let random = uuid::Builder::from_random_bytes(step.member_id_entropy.to_be_bytes()).into_uuid();
    format!("{name}-{random}")
}

impl ConsumerGroupWithOffsets {
    /// Handles a join request. Returns `None` if the response is deferred until the next generation begins.
    pub fn join(
        &mut self,
        ticket: PendingRequestId,
        join: JoinGroupParams,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<Option<GroupResponse>, GroupError> {
        // An empty KIP-848 group is stored as a classic one only with its first generation.
        self.consumers = None;
        self.check_can_join(&join)?;
        let id = join.member.clone();
        if id.is_empty() {
            return self.join_without_id(ticket, join, step);
        }
        if join.instance.is_none() && self.pending_member_ids.remove(&id).is_some() {
            self.add_to_next_generation(id, None, ticket, join, step);
            return Ok(None);
        }
        self.check(&id, join.instance.as_deref())?;
        let is_unchanged =
            self.members.get(&id).is_some_and(|member| member.protocols == join.protocols);
        let is_repeated = match self.phase {
            RebalancePhase::Empty | RebalancePhase::Preparing { .. } => false,
            RebalancePhase::Completing => is_unchanged,
            // Never treat the leader's join as a mere retry. It rejoins to trigger a new assignment, for example for
            // the partitions of a new topic.
            RebalancePhase::Stable => is_unchanged && id != self.leader,
        };
        if is_repeated {
            self.renew(&id, step);
            return Ok(Some(GroupResponse::Joined(self.join_response(&id))));
        }
        let earlier = self.members.remove(&id);
        self.add_to_next_generation(id, earlier, ticket, join, step);
        Ok(None)
    }

    /// Checks that the group has room for the joining member, and that the member supports an assignment protocol that
    /// all other members support too.
    fn check_can_join(&self, join: &JoinGroupParams) -> Result<(), GroupError> {
        let others = self.members.iter().filter(|(id, member)| {
            **id != join.member && (join.instance.is_none() || member.instance != join.instance)
        });
        let others: Vec<&ClassicMemberState> = others.map(|(_, member)| member).collect();
        let is_common = |name: &str| others.iter().all(|member| member.supports(name));
        let fits = join.protocol_type == self.protocol_type
            && join.protocols.iter().any(|protocol| is_common(&protocol.name));
        if !others.is_empty() && !fits {
            return Err(GroupError::InconsistentProtocol);
        }
        // The group's record needs room for whichever protocol is chosen. The other protocols only take memory.
        let stored_bytes: usize =
            others.iter().map(|member| member.bytes_with_one_protocol()).sum();
        let offered_bytes: usize = others.iter().map(|member| member.bytes()).sum();
        if stored_bytes + bytes_of_largest(&join.protocols) > GROUP_BYTES_MAX
            || offered_bytes + bytes_of(&join.protocols) > OFFERED_BYTES_MAX
        {
            return Err(GroupError::GroupFull);
        }
        Ok(())
    }

    fn join_without_id(
        &mut self,
        ticket: PendingRequestId,
        join: JoinGroupParams,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<Option<GroupResponse>, GroupError> {
        let id = new_member_id(&join, step);
        if let Some(old) = self.member_of(join.instance.as_deref()).cloned() {
            return Ok(self.replace_static_member(&old, id, ticket, join, step));
        }
        if self.members.len() + self.pending_member_ids.len() >= MEMBERS_MAX {
            return Err(GroupError::GroupFull);
        }
        step.check_room()?;
        if join.needs_id_first && join.instance.is_none() {
            let until = step.now.monotonic + join.session_timeout;
            self.pending_member_ids.insert(id.clone(), until);
            return Err(GroupError::MemberIdRequired { member: id });
        }
        self.add_to_next_generation(id, None, ticket, join, step);
        Ok(None)
    }

    /// Lets a restarted client replace the static member with its instance id. The group rebalances only if it has to.
    fn replace_static_member(
        &mut self,
        old: &str,
        id: String,
        ticket: PendingRequestId,
        join: JoinGroupParams,
        step: &mut GroupEventInputsAndEffects,
    ) -> Option<GroupResponse> {
        let mut earlier = self.members.remove(old)?;
        if let Some(waits) = earlier.pending_request.take() {
            step.respond(waits.ticket(), Err(GroupError::FencedInstance));
        }
        let was_leader = self.leader == old;
        if was_leader {
            self.leader.clone_from(&id);
        }
        if self.phase != RebalancePhase::Stable {
            self.add_to_next_generation(id, Some(earlier), ticket, join, step);
            return None;
        }
        let may_skip_assignment = join.may_skip_assignment;
        let mut member = ClassicMemberState {
            assignment: earlier.assignment.clone(),
            ..ClassicMemberState::new(join.clone(), step.joiner.clone())
        };
        member.has_synced = true;
        member.renew(step.now.monotonic);
        // Kafka keeps the assignment here, and so the member never gets a topic that it has added (KAFKA-12759).
        let has_other_topics = member.subscription.topics != earlier.subscription.topics;
        // A cooperative member rejoins once it has released partitions. Its replacement does not know that it should.
        let needs_assignment = self.protocol_type == consumer::PROTOCOL_TYPE
            && (has_other_topics || earlier.is_revoking(&self.protocol));
        self.members.insert(id.clone(), member);
        if needs_assignment || self.chosen_protocol() != self.protocol {
            self.add_to_next_generation(id, Some(earlier), ticket, join, step);
            return None;
        }
        self.store(step);
        let mut joined = self.join_response(&id);
        if was_leader && may_skip_assignment {
            joined.skips_assignment = true;
        } else if was_leader {
            // Keep an older client from computing an assignment that no member would receive. Reporting its previous
            // member id as the leader makes it believe that another member leads the group.
            old.clone_into(&mut joined.leader);
            joined.members.clear();
        }
        Some(GroupResponse::Joined(joined))
    }

    /// Adds the member to those that will form the group's next generation when the rebalance completes.
    fn add_to_next_generation(
        &mut self,
        id: String,
        earlier: Option<ClassicMemberState>,
        ticket: PendingRequestId,
        join: JoinGroupParams,
        step: &mut GroupEventInputsAndEffects,
    ) {
        let is_new = earlier.is_none();
        let what = if is_new { "joined" } else { "joined again" };
        let cause = format_rebalance_cause(format!("member {id} {what}"), join.reason.as_deref());
        self.protocol_type.clone_from(&join.protocol_type);
        let mut member = ClassicMemberState::new(join, step.joiner.clone());
        if let Some(earlier) = earlier {
            member.assignment = earlier.assignment;
            if let Some(waits) = earlier.pending_request {
                step.respond(waits.ticket(), Err(GroupError::RebalanceInProgress));
            }
        }
        member.pending_request = Some(PendingJoinOrSync::ToJoin(ticket));
        self.members.insert(id, member);
        if let RebalancePhase::Preparing { initial_delay_until: Some(until), .. } = &mut self.phase
            && is_new
        {
            *until = step.now.monotonic + step.options.initial_rebalance_delay;
        }
        self.rebalance(cause, step);
    }
}
