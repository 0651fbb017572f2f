//! Which permissions a request to a group needs. Every protocol passes here, so all judge alike.
//!
//! A group belongs to the clients that may consume all its topics: those that its members subscribe to, and those that
//! it has positions in. A group without topics, such as one of Kafka Connect, needs `consume` on any topic.

use super::group::Group;
use super::member::Subscription;
use crate::api::groups::consumer::PROTOCOL_TYPE;
use crate::api::groups::{GroupError, GroupRequest, Permissions};
use crate::model::TopicName;
use std::collections::BTreeSet;

impl Group {
    /// Checks that the client may make this request. Front ends leave out of the answers what it may not see.
    pub fn authorize(
        &self,
        request: &GroupRequest,
        client: &dyn Permissions,
    ) -> Result<(), GroupError> {
        let subscription;
        let mut topics = BTreeSet::new();
        match request {
            GroupRequest::Describe | GroupRequest::Fetch(_) => return Ok(()),
            // The most frequent request, and one that concerns only its own member.
            GroupRequest::Heartbeat(by) if self.protocol_type == PROTOCOL_TYPE => {
                let member = self.members.get(&by.member);
                topics.extend(member.into_iter().flat_map(|member| &member.subscription.topics));
                if !topics.is_empty() {
                    return check(topics, client);
                }
            }
            GroupRequest::Join(join) if join.protocol_type == PROTOCOL_TYPE => {
                subscription = Subscription::of(&join.protocols);
                topics.extend(&subscription.topics);
            }
            GroupRequest::Commit(commit) => {
                topics.extend(commit.positions.iter().map(|(at, _)| &at.topic));
            }
            GroupRequest::DeletePositions(all) => topics.extend(all.iter().map(|at| &at.topic)),
            GroupRequest::Heartbeat(_)
            | GroupRequest::Join(_)
            | GroupRequest::Sync(_)
            | GroupRequest::Leave(_)
            | GroupRequest::Delete => {}
        }
        topics.extend(self.subscribed());
        topics.extend(self.positions.keys().map(|at| &at.topic));
        check(topics, client)
    }

    /// The topics that members subscribe to, as far as that can be read.
    pub fn subscribed(&self) -> BTreeSet<&TopicName> {
        let members = self.members.values().filter(|_| self.protocol_type == PROTOCOL_TYPE);
        let mut lists: Vec<_> = members.map(|member| &member.subscription.topics).collect();
        // As a rule all members have the same.
        lists.dedup();
        lists.into_iter().flatten().collect()
    }
}

fn check(topics: BTreeSet<&TopicName>, client: &dyn Permissions) -> Result<(), GroupError> {
    if topics.is_empty() {
        return client.check_consume(None);
    }
    topics.into_iter().try_for_each(|topic| client.check_consume(Some(topic)))
}
