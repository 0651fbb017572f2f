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

/// The size of the offsets in one audit entry. The audit log cuts a text at 2,048 bytes.
const AUDITED_BYTES_MAX: usize = 1_700;
/// The number of audit entries for one reset, which is half of what a client may cause in a second.
const AUDIT_ENTRIES_MAX: usize = 10;

/// Audits a reset, which `action` names. The outcome has each offset before and after, if need be in several entries.
pub fn audit_reset<'t>(
    auth: &CallerAuthorizer,
    action: &str,
    group: &str,
    topics: impl IntoIterator<Item = &'t str>,
    outcome: Result<&[OffsetChange], String>,
) {
    let topics = Vec::from_iter(BTreeSet::from_iter(topics)).join(", ");
    let place = if topics.is_empty() { topics } else { format!(" in {topics}") };
    for outcome in outcome.map_or_else(|error| vec![error], describe_changes) {
        auth.audit_client_change(format!("{action} of the group {group:?}{place}"), outcome);
    }
}

fn describe_changes(changes: &[OffsetChange]) -> Vec<String> {
    let show = |offset: Option<i64>| offset.map_or("none".into(), |offset| offset.to_string());
    let mut entries = Vec::new();
    let mut entry = String::from("done");
    for (number, OffsetChange { at, before, after }) in changes.iter().enumerate() {
        if entry.len() > AUDITED_BYTES_MAX {
            if entries.len() + 1 == AUDIT_ENTRIES_MAX {
                entry += format!(", and {} more", changes.len() - number).as_str();
                break;
            }
            entries.push(std::mem::replace(&mut entry, "done".into()));
        }
        entry +=
            format!(", {}/{} from {} to {}", at.topic, at.partition, show(*before), show(*after))
                .as_str();
    }
    entries.push(entry);
    entries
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audit_entries_of_a_large_reset_are_whole_and_say_what_they_leave_out() {
        let change = |partition| {
            let topic = TopicName::new(&"t".repeat(249)).unwrap();
            let at = duramen_api::groups::TopicPartition { topic, partition };
            OffsetChange { at, before: Some(i64::MAX), after: Some(i64::MAX - 1) }
        };
        let entries = describe_changes(&(0..100).map(change).collect::<Vec<_>>());
        assert!(entries.iter().all(|entry| entry.len() <= 2048));
        let listed = entries.concat().matches(" from ").count();
        assert!(entries[AUDIT_ENTRIES_MAX - 1].ends_with(&format!("and {} more", 100 - listed)));
    }
}
