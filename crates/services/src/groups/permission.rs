//! Authorizes requests to a group. Requests of every protocol pass through here, so the same rules apply to all.
//!
//! A client may change a committed offset only if it may consume the offset's topic. It may affect a member only if it
//! may consume the topics that the member reads. A member's subscription can name more topics than the member may read,
//! because clients expand a pattern to every topic that they can see.

use super::group::ConsumerGroupWithOffsets;
use super::member::{ClassicMemberState, Subscription};
use duramen_api::groups::consumer::PROTOCOL_TYPE;
use duramen_api::groups::{GroupClientPermissions, GroupError, GroupRequest, JoinGroupParams};
use duramen_model::TopicName;
use std::collections::BTreeSet;

/// The authenticated client that sent a member's join request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MemberPrincipal {
    pub name: String,
    /// The subscribed topics that the client was permitted to consume, sorted.
    pub readable_topics: Vec<TopicName>,
}

impl ConsumerGroupWithOffsets {
    /// Checks that the client may make this request. For a join request, returns the principal to record as the new
    /// member's owner. Responses are not filtered here, because the front ends remove what the client may not see.
    pub fn authorize(
        &self,
        request: &GroupRequest,
        client: &dyn GroupClientPermissions,
    ) -> Result<Option<MemberPrincipal>, GroupError> {
        self.consumers.iter().try_for_each(|consumers| consumers.authorize(request, client))?;
        match request {
            GroupRequest::Describe | GroupRequest::Fetch(_) => {}
            // The undo itself checks the topics, which only its record names.
            GroupRequest::UndoReset { .. } => client.check_consume(None)?,
            GroupRequest::Join(join) => {
                let owner = authorize_join(join, client)?;
                self.check_members(self.members.values(), client)?;
                return Ok(Some(owner));
            }
            GroupRequest::Sync(_) | GroupRequest::Leave(_) => {
                self.check_members(self.members.values(), client)?;
            }
            GroupRequest::Heartbeat(by) => {
                self.check_members(self.members.get(&by.member), client)?
            }
            GroupRequest::Commit(commit) | GroupRequest::Reset(commit) => {
                check_consume_all(commit.offsets.iter().map(|(at, _)| &at.topic), client)?;
                let member = commit.by.as_ref().and_then(|by| self.members.get(&by.member));
                self.check_members(member, client)?;
            }
            GroupRequest::DeletePositions(all) => {
                check_consume_all(all.iter().map(|at| &at.topic), client)?
            }
            GroupRequest::Delete => {
                check_consume_all(self.offsets.keys().map(|at| &at.topic), client)?
            }
        }
        Ok(None)
    }

    /// Checks that the client may affect these members, which requires permission to consume the topics that they read.
    pub fn check_members<'m>(
        &self,
        members: impl IntoIterator<Item = &'m ClassicMemberState>,
        client: &dyn GroupClientPermissions,
    ) -> Result<(), GroupError> {
        if self.protocol_type != PROTOCOL_TYPE {
            return client.check_consume(None);
        }
        let mut all: Vec<_> =
            members.into_iter().map(|one| (&one.owner, &one.subscription.topics)).collect();
        if all.is_empty() {
            return client.check_consume(None);
        }
        // Skip duplicates to save checks, because all members usually have the same owner and subscription.
        all.dedup();
        all.into_iter().try_for_each(|(owner, subscribed)| match owner {
            Some(owner) if owner.name != client.name() => {
                check_consume_all(&owner.readable_topics, client)
            }
            Some(_) => check_own_subscription(subscribed, client),
            // The member joined without access control, or was stored in a format that has no owner.
            None => check_consume_any(subscribed, client),
        })
    }

    /// Returns the topics that members subscribe to, as far as their metadata can be parsed.
    pub fn subscribed_topics(&self) -> BTreeSet<&TopicName> {
        if self.protocol_type != PROTOCOL_TYPE {
            return BTreeSet::new();
        }
        self.members.values().flat_map(|member| &member.subscription.topics).collect()
    }
}

/// Checks that the client may join with this subscription.
fn authorize_join(
    join: &JoinGroupParams,
    client: &dyn GroupClientPermissions,
) -> Result<MemberPrincipal, GroupError> {
    let is_consumer = join.protocol_type == PROTOCOL_TYPE;
    let subscribed =
        if is_consumer { Subscription::of(&join.protocols).topics } else { Vec::new() };
    check_own_subscription(&subscribed, client)?;
    let mut reads = Vec::new();
    for topic in subscribed {
        if client.may_consume(&topic)? {
            reads.push(topic);
        }
    }
    Ok(MemberPrincipal { name: client.name().to_owned(), readable_topics: reads })
}

/// Checks that the client may consume all of `topics`. If `topics` is empty, the client must be permitted to consume
/// some topic.
pub(super) fn check_consume_all<'t>(
    topics: impl IntoIterator<Item = &'t TopicName>,
    client: &dyn GroupClientPermissions,
) -> Result<(), GroupError> {
    let topics: BTreeSet<_> = topics.into_iter().collect();
    if topics.is_empty() {
        return client.check_consume(None);
    }
    topics.into_iter().try_for_each(|topic| client.check_consume(Some(topic)))
}

/// Like [`check_consume_any`], but for the client's own subscription. A denial is reported as a lack of permission for the
/// topics rather than for the group.
pub(super) fn check_own_subscription(
    topics: &[TopicName],
    client: &dyn GroupClientPermissions,
) -> Result<(), GroupError> {
    let checked = check_consume_any(topics, client);
    if topics.is_empty() { checked } else { checked.map_err(GroupError::for_subscription) }
}

/// Checks that the client may consume at least one of `topics`. If `topics` is empty, the client must be permitted to
/// consume some topic.
pub(super) fn check_consume_any(
    topics: &[TopicName],
    client: &dyn GroupClientPermissions,
) -> Result<(), GroupError> {
    for topic in topics {
        if client.may_consume(topic)? {
            return Ok(());
        }
    }
    client.check_consume(topics.first())
}
