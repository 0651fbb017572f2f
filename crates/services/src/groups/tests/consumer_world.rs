//! Simulated clients for tests of KIP-848 consumer groups.

use super::world::*;
use crate::groups::{GroupCoordinatorRequest, GroupCoordinatorResponse, TopicLookup};
use duramen_api::groups::assigned::*;
use duramen_api::groups::{CallerPermissions, GroupMemberIdentity};
use duramen_model::TopicName;
use std::time::Duration;

/// A simulated consumer that applies each new assignment as soon as it receives it.
#[derive(Debug, Clone)]
pub struct SimulatedConsumer {
    /// The heartbeat with which the client joins.
    pub join: ConsumerHeartbeat,
    pub epoch: i32,
    pub owned: TopicIdPartitionSet,
    pub by: CallerPermissions,
}

pub fn names(topics: &[&str]) -> Option<Vec<TopicName>> {
    Some(topics.iter().map(|topic| TopicName::new(topic).unwrap()).collect())
}

impl SimulatedConsumer {
    /// Creates a client that subscribes to the topic `t`.
    pub fn new(id: &str) -> Self {
        let member = id.into();
        let rebalance_timeout = Some(seconds(60));
        let join = ConsumerHeartbeat {
            member,
            rebalance_timeout,
            names: names(&["t"]),
            ..Default::default()
        };
        Self { join, epoch: JOINS, owned: TopicIdPartitionSet::new(), by: None }
    }

    pub fn with(id: &str, change: impl FnOnce(&mut ConsumerHeartbeat)) -> Self {
        let mut new = Self::new(id);
        change(&mut new.join);
        new
    }

    /// Returns a heartbeat with the client's full state.
    pub fn full(&self) -> ConsumerHeartbeat {
        ConsumerHeartbeat {
            epoch: self.epoch,
            owned: Some(self.owned.clone()),
            ..self.join.clone()
        }
    }

    /// A heartbeat that reports no change.
    pub fn bare(&self) -> ConsumerHeartbeat {
        let member = self.join.member.clone();
        let instance = self.join.instance.clone();
        ConsumerHeartbeat { member, instance, epoch: self.epoch, ..Default::default() }
    }

    pub fn membership(&self) -> Option<GroupMemberIdentity> {
        Some(GroupMemberIdentity {
            generation: self.epoch,
            member: self.join.member.clone(),
            instance: None,
        })
    }

    /// Sends a heartbeat, and applies the response.
    pub fn beat(&mut self, world: &mut GroupHarness) -> Result<(), ConsumerGroupError> {
        let heartbeat = match self.epoch {
            JOINS => self.full(),
            _ => ConsumerHeartbeat { owned: Some(self.owned.clone()), ..self.bare() },
        };
        let MemberHeartbeatResponse { epoch, partitions, .. } =
            world.heartbeat(heartbeat, &self.by).unwrap()?;
        self.epoch = epoch;
        self.owned = partitions.unwrap_or_else(|| self.owned.clone());
        Ok(())
    }

    pub fn stop(&mut self, epoch: i32, world: &mut GroupHarness) -> Result<(), ConsumerGroupError> {
        self.epoch = epoch;
        self.owned = TopicIdPartitionSet::new();
        self.beat(world)
    }
}

impl GroupHarness {
    /// Sends a request to the group `g`. Returns `None` if the coordinator fails before it responds.
    pub fn ask_consumer(
        &mut self,
        request: ConsumerGroupRequest,
        by: &CallerPermissions,
    ) -> Option<Result<ConsumerGroupResponse, ConsumerGroupError>> {
        let ticket = self.send(GroupCoordinatorRequest::Consumer {
            group: "g".into(),
            request,
            by: by.clone(),
        });
        match self.any_answer(ticket)? {
            GroupCoordinatorResponse::Consumer(response) => Some(response),
            other => panic!("{other:?}"),
        }
    }

    pub fn heartbeat(
        &mut self,
        heartbeat: ConsumerHeartbeat,
        by: &CallerPermissions,
    ) -> Option<Result<MemberHeartbeatResponse, ConsumerGroupError>> {
        let heartbeat =
            ConsumerHeartbeat { newest_topic: self.catalogue.version().newest.0, ..heartbeat };
        let response =
            self.ask_consumer(ConsumerGroupRequest::Heartbeat(Box::new(heartbeat)), by)?;
        Some(response.map(|response| match response {
            ConsumerGroupResponse::Assigned(assigned) => assigned,
            other => panic!("{other:?}"),
        }))
    }

    /// Lets the members send heartbeats so that the rebalance completes. Returns how many partitions each member owns.
    pub fn settle<const N: usize>(
        &mut self,
        mut members: [&mut SimulatedConsumer; N],
    ) -> [usize; N] {
        for _ in 0..6 {
            members.iter_mut().for_each(|member| member.beat(self).unwrap());
            self.pass(Duration::from_millis(300));
        }
        members.map(|member| member.owned.len())
    }

    /// Returns the group's KIP-848 details, or `None` for a classic group.
    pub fn details(&mut self) -> Option<ConsumerGroup> {
        match self.ask_consumer(ConsumerGroupRequest::Describe, &None) {
            Some(Ok(ConsumerGroupResponse::Described(described))) => described.1,
            other => panic!("{other:?}"),
        }
    }
}
