//! Consumer group helpers shared by the gRPC and Kafka ports. They present a client's permissions to the group
//! coordinator, which does the checks. Start reading at `GroupClient`.

pub mod highest_offsets;
pub mod shares;

use duramen_api::groups::assigned::{
    ConsumerGroup, ConsumerGroupError, ConsumerGroupRequest, ConsumerGroupResponse, GroupType,
};
use duramen_api::groups::{
    CallerPermissions, DescribedGroup, GroupClientPermissions, GroupError, GroupsApi, ListedGroup,
    OffsetChange,
};
use duramen_metadata::access::{Action, Denied, Named};
use duramen_model::TopicName;
use duramen_net::authenticator::CallerAuthorizer;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The number of partitions whose offsets the audit entry of a reset lists.
const AUDITED_OFFSETS_MAX: usize = 1_000;

/// Writes the audit entry of a reset. Its outcome has each offset before and after.
pub fn audit_reset<'t>(
    auth: &CallerAuthorizer,
    group: &str,
    topics: impl IntoIterator<Item = &'t str>,
    outcome: Result<&[OffsetChange], String>,
) {
    let show = |offset: Option<i64>| offset.map_or("none".into(), |offset| offset.to_string());
    let outcome = outcome.map(|changes| {
        let listed =
            changes.iter().take(AUDITED_OFFSETS_MAX).map(|OffsetChange { at, before, after }| {
                format!("{}/{} from {} to {}", at.topic, at.partition, show(*before), show(*after))
            });
        let more = changes.len().saturating_sub(AUDITED_OFFSETS_MAX);
        let parts = ["done".into()].into_iter().chain(listed);
        parts.chain((more > 0).then(|| format!("and {more} more"))).collect::<Vec<_>>().join(", ")
    });
    let topics = Vec::from_iter(BTreeSet::from_iter(topics)).join(", ");
    let what = format!("set positions of the group {group:?} in {topics}");
    auth.audit_client_change(what, outcome.unwrap_or_else(|error| error));
}

/// Returns the permissions to pass to the coordinator with each of this client's requests.
pub fn caller_permissions(auth: &CallerAuthorizer) -> CallerPermissions {
    auth.is_access_control_on()
        .then(|| Arc::new(GroupClient(auth.clone())) as Arc<dyn GroupClientPermissions>)
}

/// Filters a list of groups down to those that the client may describe.
pub fn visible(
    listed: Result<Vec<(ListedGroup, GroupType)>, GroupError>,
    by: &CallerPermissions,
) -> Result<Vec<(ListedGroup, GroupType)>, GroupError> {
    let Some(by) = by else { return listed };
    let mut permitted = Vec::new();
    for group in listed? {
        if by.may_list_group(&group.0.group)? {
            permitted.push(group);
        }
    }
    Ok(permitted)
}

/// Describes a group. Unless it is a classic group, also returns the details specific to its type.
pub async fn describe(
    groups: &dyn GroupsApi,
    group: &str,
    by: CallerPermissions,
) -> Result<(DescribedGroup, Option<ConsumerGroup>), GroupError> {
    match groups.send_consumer_request(group, ConsumerGroupRequest::Describe, by).await {
        Ok(ConsumerGroupResponse::Described(described)) => Ok(*described),
        Err(ConsumerGroupError::Group(error)) => Err(error),
        _ => Err(GroupError::Loading),
    }
}

#[derive(Debug)]
struct GroupClient(CallerAuthorizer);

impl GroupClientPermissions for GroupClient {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn may_consume(&self, topic: &TopicName) -> Result<bool, GroupError> {
        self.0.permits(&[Action::Consume], topic.as_str()).map_err(group_error)
    }

    fn check_consume(&self, topic: Option<&TopicName>) -> Result<(), GroupError> {
        let checked = match topic {
            Some(topic) => self.0.check(Action::Consume, topic.as_str()),
            None => self.0.check(Action::Consume, &self.0.any_permitted_object(Action::Consume)),
        };
        checked.map_err(group_error)
    }

    fn check_named(&self, action: Action, named: Named, name: &str) -> Result<(), GroupError> {
        self.0.check_named(action, named, name).map_err(|denied| match denied {
            Denied::Forbidden { .. } => denial(&denied),
            denied => group_error(denied),
        })
    }

    fn is_granted_group(&self, group: &str) -> bool {
        self.0.is_granted(Action::Consume, Named::Group, group)
    }

    fn may_list_group(&self, group: &str) -> Result<bool, GroupError> {
        self.0.permits_named(Action::Describe, Named::Group, group).map_err(group_error)
    }
}

fn denial(denied: &Denied) -> GroupError {
    GroupError::Denied { message: denied.to_string(), detailed_reason: denied.detailed_reason() }
}

fn group_error(denied: Denied) -> GroupError {
    match denied {
        Denied::NotKnownYet { .. } => GroupError::PolicyUnknown(denied.to_string()),
        // Omit the topic's name, because the client may not be allowed to know it. The audit log records it.
        Denied::Forbidden { subject, reason: None, .. } => GroupError::missing_permission(format!(
            "{subject} not permitted to consume a topic that this request to the group concerns; \
             `duramen audit tail` names it"
        )),
        denied => denial(&denied),
    }
}
