//! Describes KIP-848 consumer groups for operators and tools.

use super::ConsumerGroupState;
use super::member::ConsumerMemberState;
use super::topic_list::ClusterTopicsSnapshot;
use duramen_api::groups::assigned::{
    ConsumerGroup, ConsumerGroupMemberDetails, PAUSES, TopicIdPartitionSet, TopicPartitions,
};
use duramen_api::groups::{DescribedGroup, DescribedMember, GroupState, ListedGroup, consumer};
use duramen_model::TopicName;
use std::collections::BTreeSet;
use std::time::Duration;

impl ConsumerGroupState {
    pub fn to_listing(&self) -> ListedGroup {
        ListedGroup {
            group: self.group.to_string(),
            protocol_type: consumer::PROTOCOL_TYPE.into(),
            state: self.state(),
            members: self.members.len(),
            last_commit: None,
        }
    }

    /// Returns the topics that members subscribe to.
    pub fn subscribed_topics(&self) -> BTreeSet<TopicName> {
        let list = &*self.topic_list;
        let mut all: Vec<_> = self.members.values().map(|member| &member.subscription).collect();
        all.dedup();
        let names = all
            .into_iter()
            .flat_map(|one| one.existing_topic_names(list).into_iter().chain(&one.names));
        names.cloned().collect()
    }

    /// Describes the group at `now` (monotonic) in the form of a classic group, so that lag and diagnoses are computed
    /// the same way for both.
    pub fn to_description(&self, now: Duration, resets: u32) -> DescribedGroup {
        let list = &*self.topic_list;
        let members = self.members.iter().map(|(id, member)| {
            // Show an unowned partition under the member that will receive it with its next heartbeat.
            let coming = member.target.iter().filter(|at| !self.owned_partitions.contains(at));
            let reads = member.assigned.iter().chain(&member.revoking).chain(coming);
            let topics: Vec<_> =
                member.subscription.existing_topic_names(list).into_iter().cloned().collect();
            DescribedMember {
                member: id.clone(),
                instance: member.instance.clone(),
                client: member.client.clone(),
                host: member.host.clone(),
                metadata: consumer::subscription(&topics),
                assignment: consumer::assignment(&by_name(&reads.copied().collect(), list)),
                silent_for: now.saturating_sub(member.last_heartbeat_at),
                is_awaited: !member.revoking.is_empty()
                    || !member.assigned.is_subset(&member.target),
            }
        });
        let is_moving = !matches!(self.state(), GroupState::Empty | GroupState::Stable);
        DescribedGroup {
            state: if self.has_members() { GroupState::Stable } else { GroupState::Empty },
            protocol_type: consumer::PROTOCOL_TYPE.into(),
            protocol: self.assignor.name().into(),
            generation: self.generation,
            rebalanced_because: self.cause.0.clone(),
            rebalances_for: is_moving.then(|| now.saturating_sub(self.cause.1)),
            last_exit: self.last_exit,
            resets,
            members: members.collect(),
        }
    }

    /// Returns the details that [`ConsumerGroupState::to_description`] cannot express.
    pub(super) fn details(&self) -> ConsumerGroup {
        let list = &*self.topic_list;
        let member = |member: &ConsumerMemberState| ConsumerGroupMemberDetails {
            epoch: if member.is_paused { PAUSES } else { member.epoch },
            is_classic: member.classic.is_some(),
            rack: member.rack.clone(),
            names: member.subscription.names.clone(),
            pattern: member.subscription.pattern.clone(),
            assigned: by_topic(&member.assigned, list),
            target: by_topic(&member.target, list),
        };
        ConsumerGroup { state: self.state(), members: self.members.values().map(member).collect() }
    }
}

/// Groups partitions by the name of their topic, as the classic protocol does.
pub(super) fn by_name(
    partitions: &TopicIdPartitionSet,
    list: &ClusterTopicsSnapshot,
) -> Vec<(TopicName, Vec<u32>)> {
    by_topic(partitions, list).into_iter().map(|(_, name, all)| (name, all)).collect()
}

/// Groups partitions by topic, omitting deleted topics.
fn by_topic(
    partitions: &TopicIdPartitionSet,
    list: &ClusterTopicsSnapshot,
) -> Vec<TopicPartitions> {
    let mut topics: Vec<TopicPartitions> = Vec::new();
    for &(id, partition) in partitions {
        match topics.last_mut() {
            Some((last, _, all)) if *last == id => all.push(partition),
            _ => topics.extend(list.get(id).map(|topic| (id, topic.name.clone(), vec![partition]))),
        }
    }
    topics
}
