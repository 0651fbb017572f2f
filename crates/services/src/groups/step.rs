//! The context for handling one request or timer: its inputs, and the changes and responses that it produces.

use super::permission::MemberPrincipal;
use super::{ClusterTopicsSnapshot, GroupCoordinatorResponse, TopicLookup};
use crate::memory::RoomToGrow;
use crate::state_machine::{
    KeyValueUpdate, MonotonicAndWallTime, PendingRequestId, StateChangesAndResponses,
};
use bytes::Bytes;
use duramen_api::groups::POSITIONS_RETENTION;
use duramen_api::groups::{GroupError, GroupResponse};
use duramen_hooks::knob;
use std::sync::Arc;
use std::time::Duration;

/// The total size of a step's changes, in bytes, at which share groups defer their remaining work to a later step. The
/// limit is needed because all changes of a step must fit into one append.
const CHANGED_BYTES_MAX: usize = 4 << 20;

/// The settings of a group coordinator.
#[derive(Debug, Clone, Copy)]
pub struct GroupCoordinatorOptions {
    /// The initial rebalance delay: a group that was empty waits until no further member has joined for this long. This
    /// avoids a rebalance for each of the first members.
    pub initial_rebalance_delay: Duration,
    /// The retention period of committed offsets in topics that no member reads.
    pub retention: Duration,
    /// The time without a heartbeat after which a member of a KIP-848 group is removed.
    pub session_timeout: Duration,
}

impl Default for GroupCoordinatorOptions {
    fn default() -> Self {
        Self {
            initial_rebalance_delay: Duration::from_millis(100),
            retention: knob!("churn.offset-age", POSITIONS_RETENTION, [Duration::from_secs(5)]),
            session_timeout: Duration::from_secs(45),
        }
    }
}

/// The inputs and outputs of handling one request or timer.
#[derive(Debug)]
pub(super) struct GroupEventInputsAndEffects {
    pub now: MonotonicAndWallTime,
    pub options: GroupCoordinatorOptions,
    pub topics: Arc<dyn TopicLookup>,
    /// A snapshot of the cluster's topics. It is empty until the coordinator has to assign partitions.
    pub topic_list: Arc<ClusterTopicsSnapshot>,
    /// Whether `topics` includes all topics that earlier coordinators knew.
    pub are_topics_confirmed: bool,
    pub room: RoomToGrow,
    /// The client that sent the join request being handled.
    pub joiner: Option<MemberPrincipal>,
    /// Random bits for the id of a new member.
    pub member_id_entropy: u128,
    /// The number of group generations that began while this request or timer was handled.
    pub generations: u64,
    pub output: StateChangesAndResponses<GroupCoordinatorResponse>,
    /// The total size in bytes of the persisted values that this request or timer has changed.
    pub changed_bytes: usize,
}

impl GroupEventInputsAndEffects {
    pub fn respond(
        &mut self,
        ticket: PendingRequestId,
        response: Result<GroupResponse, GroupError>,
    ) {
        self.output.responses.push((ticket, GroupCoordinatorResponse::Group(response)));
    }

    pub fn change(&mut self, key: Bytes, value: Option<Bytes>) {
        self.changed_bytes += value.as_ref().map_or(0, Bytes::len);
        self.output.changes.push(KeyValueUpdate { key, value });
    }

    /// Checks that all replicas have memory for a group to grow.
    pub fn check_room(&self) -> Result<(), GroupError> {
        if self.room.rejects() { Err(GroupError::TooManyGroups) } else { Ok(()) }
    }

    pub fn is_full(&self) -> bool {
        self.changed_bytes >= CHANGED_BYTES_MAX
    }
}
