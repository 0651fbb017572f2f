//! `CreateAcls`, `DescribeAcls` and `DeleteAcls`. These requests manage only the ACLs of the cluster's policy that are
//! expressed in Kafka's terms. Other ACLs have no exact Kafka equivalent, so they are neither listed nor deleted.

use super::operators::{cluster_error_to_kafka, confirm_catalogue};
use duramen_api::blocking::blocking;
use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_api::control::ControlError;
use duramen_frontends::kafka::admin::{Code, KafkaError, KafkaSession, OK, code_and_text};
use duramen_metadata::access::{
    ANYONE, AclResourceType, Effect, KAFKA_PRINCIPAL_PREFIX, KafkaAcl, Named, Operation, Policy,
    Rule, read_subject,
};
use duramen_metadata::cluster::{AccessChange, Command, RejectionKind};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter as Filter;
use kafka_protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl as Binding,
};
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeMap;
use std::time::Duration;

/// The filter value that matches any resource type, pattern type, operation or permission type.
const ANY: i8 = 1;
/// The pattern type with which a filter selects all ACLs that apply to a resource name, whether their patterns are
/// literal, prefixed or the wildcard.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;
const CLUSTER_NAME: &str = "kafka-cluster";
/// The maximum number of attempts to delete ACLs. A deletion is retried if another client has concurrently deleted some
/// of the same ACLs.
const TRIES_MAX: usize = 3;
/// The maximum time that a response waits for its change to take effect on this node.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

fn resource_type_code(resource: AclResourceType) -> i8 {
    match resource {
        AclResourceType::Topic => 2,
        AclResourceType::Named(Named::Group) => 3,
        AclResourceType::Cluster => 4,
        AclResourceType::Named(Named::Transaction) => 5,
    }
}

fn invalid(message: &str) -> KafkaError {
    (Code::InvalidRequest, message.into())
}

/// Converts a Kafka ACL to its stored form. Fails if the ACL cannot be enforced.
fn acl_from_creation(creation: &AclCreation) -> Result<Rule, KafkaError> {
    let resource = AclResourceType::ALL
        .into_iter()
        .find(|candidate| resource_type_code(*candidate) == creation.resource_type);
    let resource = resource.ok_or_else(|| {
        invalid("ACLs apply only to topics, groups, transactional ids and the cluster")
    })?;
    let operation =
        Operation::ALL.into_iter().find(|(candidate, _)| *candidate as i8 == creation.operation);
    let (operation, _) = operation.ok_or_else(|| {
        invalid(
            "ACLs do not support this operation; nodes need no ACLs, because their certificates \
             authorize them",
        )
    })?;
    let effect = match creation.permission_type {
        ALLOW => Effect::Allow,
        DENY => Effect::Deny,
        _ => return Err(invalid("the permission type must be ALLOW or DENY")),
    };
    if &*creation.host != ANYONE {
        return Err(invalid("ACLs cannot depend on the client's address: use the host *"));
    }
    if !creation.principal.starts_with(KAFKA_PRINCIPAL_PREFIX) {
        return Err(invalid("write the principal as User:NAME"));
    }
    let subject = read_subject(&creation.principal);
    let subject = subject.map_err(|error| (Code::InvalidRequest, error.to_string()))?;
    let name = &*creation.resource_name;
    let pattern = match (resource, creation.resource_pattern_type) {
        (AclResourceType::Cluster, LITERAL) if name == CLUSTER_NAME => ANYONE.to_owned(),
        (AclResourceType::Cluster, _) => {
            return Err(invalid("the cluster resource must be the LITERAL name kafka-cluster"));
        }
        (_, LITERAL) if name == ANYONE || !name.ends_with(ANYONE) => name.to_owned(),
        (_, LITERAL) => return Err(invalid("a name cannot end in *: use the pattern PREFIXED")),
        (_, PREFIXED) if !name.is_empty() => format!("{name}{ANYONE}"),
        _ => {
            return Err(invalid(
                "an ACL needs a resource name, and the pattern LITERAL or PREFIXED",
            ));
        }
    };
    let rule = KafkaAcl { resource, pattern: &pattern, operation }.rule(subject, effect);
    rule.check().map_err(|error| (Code::InvalidRequest, error.to_string()))?;
    Ok(rule)
}

/// Converts a stored ACL back to the binding that the client created. Returns `None` if it is not a Kafka ACL.
fn binding_of(rule: &Rule) -> Option<Binding> {
    let KafkaAcl { resource, pattern, operation } = KafkaAcl::of(rule)?;
    let (name, pattern_type) = match pattern.strip_suffix(ANYONE) {
        _ if resource == AclResourceType::Cluster => (CLUSTER_NAME, LITERAL),
        Some("") | None => (pattern, LITERAL),
        Some(prefix) => (prefix, PREFIXED),
    };
    let binding = Binding::default()
        .with_error_message(None)
        .with_resource_type(resource_type_code(resource))
        .with_resource_name(name.to_owned().into())
        .with_pattern_type(pattern_type)
        .with_principal(format!("{KAFKA_PRINCIPAL_PREFIX}{}", rule.subject).into())
        .with_host(ANYONE.into())
        .with_operation(operation as i8)
        .with_permission_type(if rule.effect == Effect::Allow { ALLOW } else { DENY });
    Some(binding)
}

fn check_filter(filter: &Filter) -> Result<(), KafkaError> {
    let is_known = filter.resource_type_filter >= ANY
        && filter.operation >= ANY
        && (ANY..=PREFIXED).contains(&filter.pattern_type_filter)
        && (ANY..=ALLOW).contains(&filter.permission_type);
    if is_known { Ok(()) } else { Err(invalid("a field of the filter is UNKNOWN: use ANY")) }
}

/// Returns whether a filter matches a binding. Fields are compared literally: `User:*` and `All` match only themselves.
fn matches(filter: &Filter, binding: &Binding) -> bool {
    let number = |expected: i8, has: i8| expected == ANY || expected == has;
    let text =
        |expected: &Option<StrBytes>, has: &StrBytes| expected.as_ref().is_none_or(|a| a == has);
    let name = &*binding.resource_name;
    let is_named = match (filter.pattern_type_filter, filter.resource_name_filter.as_deref()) {
        (MATCH, None) => true,
        (MATCH, Some(expected)) if binding.pattern_type == PREFIXED => expected.starts_with(name),
        (MATCH, Some(expected)) => expected == name || name == ANYONE,
        (pattern, expected) => {
            number(pattern, binding.pattern_type)
                && expected.is_none_or(|expected| expected == name)
        }
    };
    is_named
        && number(filter.resource_type_filter, binding.resource_type)
        && number(filter.operation, binding.operation)
        && number(filter.permission_type, binding.permission_type)
        && text(&filter.principal_filter, &binding.principal)
        && text(&filter.host_filter, &binding.host)
}

/// Returns the principal and the resource name that an ACL must have to match the filter, as far as it fixes them.
fn required_principal_and_name(filter: &Filter) -> (Option<&str>, Option<&str>) {
    let name = filter.resource_name_filter.as_deref();
    (filter.principal_filter.as_deref(), name.filter(|_| filter.pattern_type_filter != MATCH))
}

/// Returns the ACLs of `policy` that match at least one valid filter. Also returns, for each filter, the matching ACLs
/// as Kafka bindings. An ACL that matches several filters is listed only under the first.
fn select(policy: &Policy, filters: &[Filter]) -> (Policy, Vec<Vec<Binding>>) {
    let mut selected = Policy::default();
    let mut found = vec![Vec::new(); filters.len()];
    // Tools send one filter for each ACL that they delete, so testing every pair would take quadratic time.
    let mut by_key: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (position, filter) in filters.iter().enumerate() {
        if check_filter(filter).is_ok() {
            by_key.entry(required_principal_and_name(filter)).or_default().push(position);
        }
    }
    for rule in &policy.rules {
        let Some(binding) = binding_of(rule) else { continue };
        let principal = Some(&*binding.principal);
        let name = Some(&*binding.resource_name);
        let keys = [(principal, name), (principal, None), (None, name), (None, None)];
        let first = keys
            .iter()
            .filter_map(|key| {
                let mut positions = by_key.get(key)?.iter().copied();
                positions.find(|position| matches(&filters[*position], &binding))
            })
            .min();
        if let Some(first) = first {
            selected.rules.insert(rule.clone());
            found[first].push(binding);
        }
    }
    (selected, found)
}

/// Runs [`select`] on the cluster's policy.
async fn select_in_cluster(
    catalogue: ConfirmedCatalogue,
    filters: Vec<Filter>,
) -> (Policy, Vec<Vec<Binding>>) {
    blocking(move || select(&catalogue.access.policy, &filters)).await
}

async fn change_policy(session: &KafkaSession, change: AccessChange) -> Result<(), ControlError> {
    session.change(Command::Access(change)).await?;
    let generation = session.app.control.catalogue().access.generation;
    session.auth.wait_for_policy(generation, APPLY_TIMEOUT).await;
    Ok(())
}

async fn find_acls(session: &KafkaSession, filter: Filter) -> Result<Vec<Binding>, KafkaError> {
    session.may_describe_cluster()?;
    check_filter(&filter)?;
    let catalogue = confirm_catalogue(session).await?;
    let (_, mut found) = select_in_cluster(catalogue, vec![filter]).await;
    Ok(found.pop().unwrap_or_default())
}

async fn delete_matching_acls(
    session: &KafkaSession,
    filters: &[Filter],
) -> Result<Vec<Vec<Binding>>, KafkaError> {
    session.may_administer()?;
    for _ in 0..TRIES_MAX {
        let catalogue = confirm_catalogue(session).await?;
        let (rules, found) = select_in_cluster(catalogue, filters.to_vec()).await;
        if rules.is_empty() {
            return Ok(found);
        }
        match change_policy(session, AccessChange::Remove(rules)).await {
            Err(ControlError::Rejected(rejection)) if rejection.kind == RejectionKind::NotFound => {
            }
            changed => {
                return changed.map(|()| found).map_err(|error| cluster_error_to_kafka(&error));
            }
        }
    }
    Err((Code::RequestTimedOut, "other clients keep changing these ACLs: retry the request".into()))
}

/// Atomically adds all valid ACLs of a request.
pub async fn create(session: &mut KafkaSession, request: CreateAclsRequest) -> CreateAclsResponse {
    let allowed = session.may_administer();
    let validating = blocking(move || {
        let rules = request
            .creations
            .iter()
            .map(|creation| allowed.clone().and_then(|()| acl_from_creation(creation)));
        let rules: Vec<_> = rules.collect();
        let more = Policy { rules: rules.iter().flatten().cloned().collect(), ..Policy::default() };
        (rules, more.check(), more)
    });
    let (rules, checked, more) = validating.await;
    let added = match checked {
        Ok(()) if more.is_empty() => Ok(()),
        Ok(()) => change_policy(session, AccessChange::Add(more))
            .await
            .map_err(|rejection| cluster_error_to_kafka(&rejection)),
        Err(error) => Err((Code::InvalidRequest, error.to_string())),
    };
    let results = rules.into_iter().map(|rule| {
        let (code, message) = code_and_text(&rule.and_then(|_| added.clone()));
        AclCreationResult::default().with_error_code(code).with_error_message(message)
    });
    CreateAclsResponse::default().with_results(results.collect())
}

/// Lists the ACLs that a filter matches, even while access control is off.
pub async fn describe(
    session: &mut KafkaSession,
    request: DescribeAclsRequest,
) -> DescribeAclsResponse {
    let filter = Filter::default()
        .with_resource_type_filter(request.resource_type_filter)
        .with_resource_name_filter(request.resource_name_filter)
        .with_pattern_type_filter(request.pattern_type_filter)
        .with_principal_filter(request.principal_filter)
        .with_host_filter(request.host_filter)
        .with_operation(request.operation)
        .with_permission_type(request.permission_type);
    let found = find_acls(session, filter).await;
    let (code, message) = code_and_text(&found);
    let mut resources: Vec<DescribeAclsResource> = Vec::new();
    let mut positions = BTreeMap::new();
    for binding in found.unwrap_or_default() {
        let entry = AclDescription::default()
            .with_principal(binding.principal)
            .with_host(binding.host)
            .with_operation(binding.operation)
            .with_permission_type(binding.permission_type);
        let key =
            (binding.resource_type, binding.pattern_type, String::from(&*binding.resource_name));
        let position = *positions.entry(key).or_insert(resources.len());
        match resources.get_mut(position) {
            Some(resource) => resource.acls.push(entry),
            None => resources.push(
                DescribeAclsResource::default()
                    .with_resource_type(binding.resource_type)
                    .with_resource_name(binding.resource_name)
                    .with_pattern_type(binding.pattern_type)
                    .with_acls(vec![entry]),
            ),
        }
    }
    DescribeAclsResponse::default()
        .with_error_code(code)
        .with_error_message(message)
        .with_resources(resources)
}

/// Atomically deletes the ACLs that the filters match.
pub async fn delete(session: &mut KafkaSession, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let deleted = delete_matching_acls(session, &request.filters).await;
    let failure = code_and_text(&deleted);
    let mut deleted = deleted.unwrap_or_default().into_iter();
    let results = request.filters.iter().map(|filter| {
        let (code, message) =
            if failure.0 == OK { code_and_text(&check_filter(filter)) } else { failure.clone() };
        DeleteAclsFilterResult::default()
            .with_error_code(code)
            .with_error_message(message)
            .with_matching_acls(deleted.next().unwrap_or_default())
    });
    DeleteAclsResponse::default().with_filter_results(results.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests all combinations of an ACL's fields, most of which are invalid.
    #[test]
    fn what_is_accepted_is_described_back_unchanged_also_after_a_way_through_text() {
        let names = ["a", "*", "a*", "a*b", "", "a b", " a", "a,b", "a;b", "a:b", "a\n", "_audit"];
        let mut accepted = 0;
        for name in names.into_iter().chain([CLUSTER_NAME]) {
            for number in 0..8 * 5 * 16 * 4_i32 {
                let digit = |unit: i32, base: i32| (number / unit % base) as i8;
                let asked = AclCreation::default()
                    .with_resource_type(digit(1, 8))
                    .with_resource_name(name.into())
                    .with_resource_pattern_type(digit(8, 5))
                    .with_principal("User:ada".into())
                    .with_host("*".into())
                    .with_operation(digit(40, 16))
                    .with_permission_type(digit(640, 4));
                let Ok(rule) = acl_from_creation(&asked) else { continue };
                let read: Policy = rule.to_string().parse().unwrap();
                let back = binding_of(read.rules.first().unwrap()).unwrap();
                let back = AclCreation::default()
                    .with_resource_type(back.resource_type)
                    .with_resource_name(back.resource_name)
                    .with_resource_pattern_type(back.pattern_type)
                    .with_principal(back.principal)
                    .with_host(back.host)
                    .with_operation(back.operation)
                    .with_permission_type(back.permission_type);
                assert_eq!(back, asked);
                accepted += 1;
            }
        }
        assert!(accepted > 200, "{accepted}");
    }

    #[test]
    fn filters_match_as_in_kafka() {
        let policy = "p, a, topic:orders, Read\np, b, topic:ord*, All\np, *, topic:*, Write, deny\n\
            p, c, group:orders, Read\np, native, orders, consume";
        let policy: Policy = policy.parse().unwrap();
        let any = Filter::default()
            .with_resource_type_filter(ANY)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(ANY)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        let topic = |name: &'static str, pattern| {
            let topics = any.clone().with_resource_type_filter(2);
            topics.with_resource_name_filter(Some(name.into())).with_pattern_type_filter(pattern)
        };
        for (filter, subjects) in [
            (any.clone(), "*abc"),
            (topic("orders", LITERAL), "a"),
            (topic("orders", PREFIXED), ""),
            (topic("ord", ANY), "b"),
            (topic("*", LITERAL), "*"),
            (topic("orders", MATCH), "*ab"),
            (topic("or", MATCH), "*"),
            (any.clone().with_principal_filter(Some("User:a".into())), "a"),
            (any.clone().with_operation(Operation::Read as i8), "ac"),
            (any.clone().with_permission_type(DENY), "*"),
            (any.clone().with_host_filter(Some("10.0.0.1".into())), ""),
            (any.clone().with_pattern_type_filter(0), ""),
        ] {
            let (selected, _) = select(&policy, std::slice::from_ref(&filter));
            let found: String = selected.rules.iter().map(|rule| rule.subject.as_str()).collect();
            assert_eq!(found, subjects, "{filter:?}");
        }
    }
}
