//! Reads and checks the arguments of `duramen.v1.Admin`: the client, topics, settings and policies.

use super::SettingNormalizer;
use crate::grpc::observe::check_text_length;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_metadata::access::{ANYONE, Action, Denied, Evaluator, Named, Policy, PolicyError};
use duramen_metadata::cluster::{
    Catalogue, INTERNAL, Placement, Topic, TopicSettings, is_hidden_setting,
};
use duramen_model::{DetailedReason, GroupId, TopicName};
use duramen_net::authenticator::CallerAuthorizer;
use tonic::Request;
use tonic::metadata::MetadataMap;

/// The maximum number of settings in one request.
const SETTINGS_MAX: usize = 64;

pub(super) fn topic_name(name: &str) -> Result<TopicName, Refusal> {
    TopicName::new(name).map_err(|error| Refusal::invalid(error.to_string()))
}

pub(super) fn settings(
    settings: Option<pb::TopicSettings>,
    to_store: SettingNormalizer,
) -> Result<TopicSettings, Refusal> {
    let values = settings.unwrap_or_default().values;
    if values.contains_key(INTERNAL) {
        return Err(Refusal::invalid("only the node itself makes a topic internal"));
    }
    if let Some(key) = values.keys().find(|key| is_hidden_setting(key)) {
        return Err(Refusal::invalid(format!("only the nodes themselves set {key}: leave it out")));
    }
    if values.len() > SETTINGS_MAX {
        return Err(Refusal::invalid(format!("at most {SETTINGS_MAX} settings are accepted")));
    }
    let values = values.into_iter().map(|(key, value)| {
        let key = check_text_length(key, "key")?;
        let value = check_text_length(value, "value")?;
        let value = to_store(&key, &value).map_err(Refusal::invalid)?;
        Ok((key, value))
    });
    values.collect::<Result<_, Refusal>>().map(TopicSettings)
}

/// Rejects the deletion of an internal topic, which belongs to one of the cluster's own services.
pub(super) fn check_not_internal(catalogue: &Catalogue, name: &TopicName) -> Result<(), Refusal> {
    match catalogue.topics.get(name).and_then(Topic::internal) {
        Some(service) => Err(Refusal::invalid(format!(
            "{name} is an internal topic, in which the nodes keep the state of their {service}"
        ))),
        None => Ok(()),
    }
}

/// Validates a request to alter an internal topic. An administrator may change such a topic's replication factor, and
/// nothing else. Returns `Ok` if the topic is not internal.
pub(super) fn check_internal_change(
    auth: &CallerAuthorizer,
    catalogue: &Catalogue,
    name: &TopicName,
    request: &pb::AlterTopicRequest,
) -> Result<(), Refusal> {
    let Some(topic) = catalogue.topics.get(name) else { return Ok(()) };
    let Some(service) = topic.internal() else { return Ok(()) };
    let has_settings = request.settings.as_ref().is_some_and(|it| !it.values.is_empty());
    if request.replication_factor == 0 || request.partitions != 0 || has_settings {
        return Err(Refusal::invalid(format!(
            "{name} is an internal topic, in which the nodes keep the state of their {service}: give only \
             --replication-factor"
        )));
    }
    auth.check(Action::Admin, ANYONE)?;
    let checked = catalogue.check_internal_replication(name, topic, request.replication_factor);
    checked.map_err(|rejection| Refusal::invalid(rejection.message))
}

pub(super) fn find_topic<'c>(
    catalogue: &'c Catalogue,
    name: &TopicName,
) -> Result<&'c Topic, Refusal> {
    catalogue.topics.get(name).ok_or_else(|| {
        Refusal::not_found(format!("there is no topic {name}: `duramen topic list` shows all"))
            .with_detailed_reason(DetailedReason::UnknownTopic)
    })
}

pub(super) fn find_partition<'c>(
    catalogue: &'c Catalogue,
    name: &TopicName,
    partition: u32,
) -> Result<(GroupId, &'c Placement), Refusal> {
    let topic = find_topic(catalogue, name)?;
    let Some(placement) = topic.partitions.get(partition as usize) else {
        let message = format!("topic {name} has {} partitions", topic.partitions.len());
        return Err(Refusal::not_found(message));
    };
    Ok((GroupId::partition_of(topic.id, partition), placement))
}

/// The client that sent a request, and the request metadata, which carries the deadline.
pub(super) struct AdminCaller {
    pub auth: CallerAuthorizer,
    pub metadata: MetadataMap,
}

/// Splits a gRPC request into the information about its caller and the request message.
pub(super) fn split_request<T>(request: Request<T>) -> (AdminCaller, T) {
    let (metadata, extensions, args) = request.into_parts();
    (AdminCaller { auth: CallerAuthorizer::of(&extensions), metadata }, args)
}

/// Parses ACLs that a client wants to store. Rejects any that could never apply to a request.
pub(super) fn new_policy(text: &str) -> Result<Policy, Refusal> {
    Policy::read_new(text).map_err(|error| Refusal::invalid(error.to_string()))
}

/// Parses ACLs that a client wants to remove from `stored`. They are taken literally if they are there, because earlier
/// releases stored ACLs that would now be rejected or spelled differently.
pub(super) fn removed_policy(text: &str, stored: &Policy) -> Result<Policy, Refusal> {
    let literal: Policy =
        text.parse().map_err(|error: PolicyError| Refusal::invalid(error.to_string()))?;
    let is_stored =
        literal.rules.is_subset(&stored.rules) && literal.members.is_subset(&stored.members);
    Ok(if is_stored { literal } else { Policy::read_new(text).unwrap_or(literal) })
}

/// Tests whether `subject` may use a consumer group or a transactional id.
pub(super) fn test_resource_access(
    auth: &CallerAuthorizer,
    policy: &Policy,
    subject: &str,
    action: Action,
    named: Named,
    name: &str,
) -> Result<pb::TestAccessResponse, Refusal> {
    let decision = match auth.check_named_as(subject, action, named, name) {
        Err(denied @ Denied::NotKnownYet { .. }) => return Err(denied.into()),
        decision => decision,
    };
    let permits = |rules: Evaluator| rules.permits_named(subject, action, named, name);
    Ok(pb::TestAccessResponse {
        permitted: Evaluator::of(policy).is_ok_and(permits),
        passes: decision.is_ok(),
        refusal: decision.err().map_or_else(String::new, |denied| denied.to_string()),
        rules: policy
            .speaking_on_named(subject, action, named, name)
            .into_iter()
            .map(ToString::to_string)
            .collect(),
        why: if auth.is_access_control_on() {
            String::new()
        } else {
            "access control is off".into()
        },
    })
}

/// Fails if enabling `policy` would lock out the requesting client. A policy without any administrator passes this
/// check, because the catalogue rejects such a policy itself.
pub(super) fn check_not_locked_out(
    auth: &CallerAuthorizer,
    policy: &Policy,
) -> Result<(), Refusal> {
    let Some(by) = auth.on_behalf() else { return Ok(()) };
    if !policy.has_admin() {
        return Ok(());
    }
    match by.subject.as_deref() {
        Some(subject) if policy.permits(subject, Action::Admin, ANYONE) => Ok(()),
        Some(_) => Err(Refusal::failed_precondition(format!(
            "{} would be locked out: the policy does not give that name admin; give it first, as \
             in `duramen acl add NAME '*' admin`, or connect as a user who has it; a deny ACL \
             takes precedence",
            auth.caller()
        ))),
        None => Err(Refusal::failed_precondition(
            "this would lock you out: your connection is not authenticated, and a token that the \
             node rejects does not count; use the certificate (--tls-dir) or the token \
             (--token-file) of a user with admin",
        )),
    }
}
