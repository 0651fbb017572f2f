//! Classic rebalancing: all members join, the leader assigns the partitions, and each member fetches its assignment.

use super::group::{ConsumerGroupWithOffsets, RebalancePhase};
use super::member::{ClassicMemberState, PendingJoinOrSync};
use super::step::GroupEventInputsAndEffects;
use crate::state_machine::PendingRequestId;
use duramen_api::groups::{
    GROUP_BYTES_MAX, GroupError, GroupResponse, JoinGroupOutcome, JoinedMember,
    MemberDepartureReason, SESSION_TIMEOUT_MIN, SyncGroupOutcome, SyncGroupParams,
};
use duramen_hooks::coverage_point;
use duramen_model::Payload;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

impl ConsumerGroupWithOffsets {
    /// Starts a rebalance, which requires all members to rejoin. If the group is already waiting for members to join,
    /// that rebalance continues instead.
    pub fn rebalance(&mut self, cause: String, step: &mut GroupEventInputsAndEffects) {
        let since = step.now.monotonic;
        if !matches!(self.phase, RebalancePhase::Preparing { .. }) {
            let gathers_until = (self.phase == RebalancePhase::Empty)
                .then(|| since + step.options.initial_rebalance_delay);
            self.phase = RebalancePhase::Preparing { since, initial_delay_until: gathers_until };
            self.rebalancing_since.get_or_insert(since);
            self.cause = cause;
            self.sync_due = None;
            for member in self.members.values_mut() {
                if let Some(PendingJoinOrSync::ToSync(ticket)) = member.pending_request {
                    member.pending_request = None;
                    member.renew(since);
                    coverage_point!("groups.sync-interrupted");
                    step.respond(ticket, Err(GroupError::RebalanceInProgress));
                }
            }
        }
        self.try_complete(step);
    }

    /// Returns the time at which the next generation begins even if members are missing.
    pub fn join_deadline(&self) -> Option<Duration> {
        let RebalancePhase::Preparing { since, initial_delay_until: gathers_until } = self.phase
        else {
            return None;
        };
        // If all members are static and none has rejoined, the wait restarts each time it expires. A minimum duration
        // keeps a tiny rebalance timeout from causing a busy loop.
        let is_absent =
            |member: &ClassicMemberState| member.instance.is_some() && !member.has_joined();
        let least = if self.members.values().all(is_absent) && !self.members.is_empty() {
            SESSION_TIMEOUT_MIN
        } else {
            Duration::ZERO
        };
        let latest = since + self.rebalance_timeout().max(least);
        Some(gathers_until.map_or(latest, |until| until.min(latest)))
    }

    /// Returns the largest rebalance timeout of any member.
    fn rebalance_timeout(&self) -> Duration {
        self.members.values().map(|member| member.rebalance_timeout).max().unwrap_or_default()
    }

    /// Begins the next generation if all members have joined, or if the join deadline has passed.
    pub fn try_complete(&mut self, step: &mut GroupEventInputsAndEffects) {
        let RebalancePhase::Preparing { initial_delay_until: gathers_until, .. } = self.phase
        else {
            return;
        };
        let has_all = self.pending_member_ids.is_empty()
            && self.members.values().all(ClassicMemberState::has_joined);
        let is_over = self.join_deadline().is_some_and(|end| end <= step.now.monotonic);
        if is_over || (has_all && gathers_until.is_none()) {
            self.next_generation(step);
        }
    }

    /// Begins the next generation. Members that have not rejoined are removed, unless they are static members.
    fn next_generation(&mut self, step: &mut GroupEventInputsAndEffects) {
        self.converted_epochs.clear();
        let members_before = self.members.len();
        self.members.retain(|_, member| member.has_joined() || member.instance.is_some());
        if self.members.len() < members_before {
            coverage_point!("groups.member-missed-rebalance");
            self.last_exit = Some(MemberDepartureReason::TimedOut);
        }
        let joined = self.members.iter().find(|(_, member)| member.has_joined());
        let Some(first) = joined.map(|(id, _)| id.clone()) else {
            return self.handle_empty_rebalance(step);
        };
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        step.generations += 1;
        self.protocol = self.chosen_protocol();
        if !self.members.get(&self.leader).is_some_and(ClassicMemberState::has_joined) {
            self.leader = first;
        }
        self.phase = RebalancePhase::Completing;
        self.sync_due = Some(step.now.monotonic + self.rebalance_timeout());
        let mut waiting = Vec::new();
        for (id, member) in &mut self.members {
            let waits = member.pending_request.take();
            // Expect no `SyncGroupParams` from a static member that has not rejoined. Only its session timeout removes it.
            member.has_synced = waits.is_none();
            if let Some(waits) = waits {
                member.renew(step.now.monotonic);
                waiting.push((id.clone(), waits.ticket()));
            }
        }
        for (id, ticket) in waiting {
            step.respond(ticket, Ok(GroupResponse::Joined(self.join_response(&id))));
        }
    }

    /// Handles a rebalance that no member joined. If static members remain, the group waits until one of them returns,
    /// or until all their sessions have expired.
    fn handle_empty_rebalance(&mut self, step: &mut GroupEventInputsAndEffects) {
        if !self.members.is_empty() {
            self.phase =
                RebalancePhase::Preparing { since: step.now.monotonic, initial_delay_until: None };
            return;
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.phase = RebalancePhase::Empty;
        self.rebalancing_since = None;
        self.protocol.clear();
        self.leader.clear();
        self.store(step);
    }

    /// Returns the protocol that most members prefer, among those that all members support.
    pub fn chosen_protocol(&self) -> String {
        let is_common = |name: &str| self.members.values().all(|member| member.supports(name));
        let mut votes = BTreeMap::new();
        for member in self.members.values() {
            if let Some(best) = member.protocols.iter().find(|known| is_common(&known.name)) {
                *votes.entry(&best.name).or_insert(0) += 1;
            }
        }
        votes
            .into_iter()
            .max_by_key(|(_, count)| *count)
            .map(|best| best.0.clone())
            .unwrap_or_default()
    }

    /// Builds a member's join response for the current generation. Only the leader gets the list of members.
    pub fn join_response(&self, id: &str) -> JoinGroupOutcome {
        let listed = if id == self.leader { Some(&self.members) } else { None };
        let members = listed.into_iter().flatten().map(|(id, member)| JoinedMember {
            member: id.clone(),
            instance: member.instance.clone(),
            metadata: member.metadata(&self.protocol),
        });
        JoinGroupOutcome {
            member: id.to_owned(),
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: members.collect(),
            skips_assignment: false,
        }
    }

    /// Handles `SyncGroupParams`. Returns `None` if the response is deferred until the leader's assignments are stored.
    pub fn sync(
        &mut self,
        ticket: PendingRequestId,
        sync: SyncGroupParams,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<Option<GroupResponse>, GroupError> {
        let SyncGroupParams { by, protocol_type, protocol, assignments } = sync;
        self.check_generation(&by)?;
        if protocol_type.is_some_and(|named| named != self.protocol_type)
            || protocol.is_some_and(|named| named != self.protocol)
        {
            return Err(GroupError::InconsistentProtocol);
        }
        let is_leader = by.member == self.leader;
        if self.phase == RebalancePhase::Completing && is_leader {
            self.assign(assignments)?;
        }
        let member = self.members.get_mut(&by.member).ok_or(GroupError::UnknownMember)?;
        member.renew(step.now.monotonic);
        match self.phase {
            RebalancePhase::Empty => Err(GroupError::UnknownMember),
            RebalancePhase::Preparing { .. } => Err(GroupError::RebalanceInProgress),
            RebalancePhase::Stable => {
                member.has_synced = true;
                Ok(Some(GroupResponse::Synced(self.sync_response(&by.member))))
            }
            RebalancePhase::Completing => {
                member.has_synced = true;
                if let Some(earlier) =
                    member.pending_request.replace(PendingJoinOrSync::ToSync(ticket))
                {
                    step.respond(earlier.ticket(), Err(GroupError::RebalanceInProgress));
                }
                if is_leader {
                    self.stabilize(step);
                }
                Ok(None)
            }
        }
    }

    /// Applies the leader's assignments. Members that the leader left out get an empty assignment.
    fn assign(&mut self, assignments: Vec<(String, Payload)>) -> Result<(), GroupError> {
        let mut assigned: HashMap<String, Payload> = assignments.into_iter().collect();
        assigned.retain(|id, _| self.members.contains_key(id));
        if assigned.values().map(|assignment| assignment.len()).sum::<usize>() > GROUP_BYTES_MAX {
            return Err(GroupError::GroupFull);
        }
        for (id, member) in &mut self.members {
            member.assignment = assigned.remove(id).unwrap_or_default();
        }
        Ok(())
    }

    /// Stores the assignments, and responds to the members that wait for them.
    fn stabilize(&mut self, step: &mut GroupEventInputsAndEffects) {
        self.phase = RebalancePhase::Stable;
        self.rebalancing_since = None;
        self.store(step);
        let mut waiting = Vec::new();
        for (id, member) in &mut self.members {
            if let Some(waits) = member.pending_request.take() {
                member.renew(step.now.monotonic);
                waiting.push((id.clone(), waits.ticket()));
            }
        }
        for (id, ticket) in waiting {
            step.respond(ticket, Ok(GroupResponse::Synced(self.sync_response(&id))));
        }
    }

    fn sync_response(&self, id: &str) -> SyncGroupOutcome {
        let member = self.members.get(id);
        SyncGroupOutcome {
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            assignment: member.map(|member| member.assignment.clone()).unwrap_or_default(),
        }
    }
}
