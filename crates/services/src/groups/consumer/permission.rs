//! Applies the permission rules of `../permission.rs` to the members of KIP-848 groups.

use super::ConsumerGroupState;
use super::member::ConsumerMemberState;
use super::topic_list::ClusterTopicsSnapshot;
use crate::groups::permission::{check_consume_all, check_consume_any, check_own_subscription};
use duramen_api::groups::assigned::{ConsumerHeartbeat, JOINS};
use duramen_api::groups::{GroupClientPermissions, GroupError, GroupRequest, SyncGroupParams};

impl ConsumerGroupState {
    /// Authorizes a heartbeat. Joining, leaving or changing a subscription can move any member's partitions, so for
    /// those the client needs permission to affect every member of the group.
    pub(super) fn authorize_heartbeat(
        &self,
        heartbeat: &ConsumerHeartbeat,
        client: &dyn GroupClientPermissions,
    ) -> Result<(), GroupError> {
        let list = &*self.topic_list;
        let member = self.members.get(&heartbeat.member);
        let is_changed = member.is_none_or(|member| {
            let known = &member.subscription;
            let names = heartbeat.names.as_deref().unwrap_or_default();
            names.iter().any(|name| known.names.binary_search(name).is_err())
                || heartbeat.pattern.as_ref().is_some_and(|pattern| *pattern != known.pattern)
        });
        if heartbeat.epoch > JOINS && !is_changed {
            return check_members(member, client, list);
        }
        // A pattern needs no per-topic check here, because it is resolved only to topics that the client may consume.
        let has_pattern = heartbeat.pattern.as_ref().is_some_and(|pattern| !pattern.is_empty());
        match heartbeat.names.as_deref() {
            Some(names) if !has_pattern => check_own_subscription(names, client)?,
            _ => client.check_consume(None)?,
        }
        check_members(self.members.values(), client, list)
    }

    /// Authorizes a classic-protocol request that affects this group's members.
    pub fn authorize(
        &self,
        request: &GroupRequest,
        client: &dyn GroupClientPermissions,
    ) -> Result<(), GroupError> {
        let list = &*self.topic_list;
        match request {
            GroupRequest::Join(_) | GroupRequest::Leave(_) => {
                check_members(self.members.values(), client, list)
            }
            GroupRequest::Heartbeat(by) | GroupRequest::Sync(SyncGroupParams { by, .. }) => {
                check_members(self.members.get(&by.member), client, list)
            }
            GroupRequest::Commit(commit) | GroupRequest::Reset(commit) => {
                let member = commit.by.as_ref().and_then(|by| self.members.get(&by.member));
                check_members(member, client, list)
            }
            _ => Ok(()),
        }
    }
}

/// Checks that the client may affect these members, which requires permission to consume the topics that they read.
fn check_members<'m>(
    members: impl IntoIterator<Item = &'m ConsumerMemberState>,
    client: &dyn GroupClientPermissions,
    list: &ClusterTopicsSnapshot,
) -> Result<(), GroupError> {
    let mut all: Vec<_> = members.into_iter().collect();
    // Skip duplicates to save checks, because all members usually have the same owner and subscription.
    all.dedup_by(|a, b| a.owner == b.owner && a.subscription.topics == b.subscription.topics);
    all.into_iter().try_for_each(|member| {
        let reads = member.subscription.existing_topic_names(list);
        let names = || reads.iter().copied().cloned().collect::<Vec<_>>();
        match &member.owner {
            Some(owner) if owner != client.name() => {
                check_consume_all(reads.iter().copied(), client)
            }
            Some(_) => check_own_subscription(&names(), client),
            None => check_consume_any(&names(), client),
        }
    })
}
