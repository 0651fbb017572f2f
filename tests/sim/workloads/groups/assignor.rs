//! The assignments that the leader of a classic group computes, in the consumer protocol's format.

use super::{ALL_PARTITIONS, TOPIC};
use crate::kafka::subscription;
use crate::workloads::{ensure, report};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use duramen_api::groups::consumer;
use duramen_model::Payload;
use kafka_protocol::messages::JoinGroupResponse;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;

/// The version, the number of topics and the topic's name, with which a subscription begins too.
const HEADER_BYTES: usize = 2 + 4 + 2 + TOPIC.len();

/// Each generation moves the partitions. The result is empty unless the response is for the group's leader.
pub fn assign(joined: &JoinGroupResponse) -> Vec<SyncGroupRequestAssignment> {
    let generation = joined.generation_id;
    let owner_of = |partition: usize| (partition + generation as usize) % joined.members.len();
    let assignments = joined.members.iter().enumerate().map(|(index, member)| {
        let owned: Vec<_> = (0..ALL_PARTITIONS).filter(|it| owner_of(*it) == index).collect();
        let mut bytes = BytesMut::from(&subscription(TOPIC)[..HEADER_BYTES]);
        bytes.put_i32(owned.len() as i32);
        owned.iter().for_each(|partition| bytes.put_i32(*partition as i32));
        // The user data is the generation.
        bytes.put_i32(size_of::<i32>() as i32);
        bytes.put_i32(generation);
        SyncGroupRequestAssignment::default()
            .with_member_id(member.member_id.clone())
            .with_assignment(bytes.freeze())
    });
    assignments.collect()
}

/// Returns the partitions of an assignment, and checks that it was computed for this generation.
pub fn decode(mut assignment: Bytes, generation: i32) -> Vec<i32> {
    let payload = Payload(assignment.clone());
    if !consumer::has_user_data(&payload) {
        // The leader has left the member out, or the coordinator has assigned its partitions.
        return consumer::partitions(&payload).iter().map(|at| at.partition as i32).collect();
    }
    assignment.advance(HEADER_BYTES);
    let partitions = (0..assignment.get_i32()).map(|_| assignment.get_i32()).collect();
    assignment.advance(size_of::<i32>());
    let computed_for = assignment.get_i32();
    report(ensure(computed_for == generation, "an assignment is of its generation", || {
        format!("generation {generation} has that of {computed_for}")
    }));
    partitions
}
