//! Describes the catalogue as a manifest, for which the planner finds nothing to change.

use super::super::{limits, quotas};
use super::access::{object_name, role_name};
use super::{settings, topics};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::access::{ANYONE, Action, Denied, Effect, Policy};
use duramen_metadata::cluster::{Catalogue, Topic};
use duramen_net::authenticator::CallerAuthorizer;
use std::collections::BTreeMap;

pub(super) fn manifest_of(
    catalogue: &Catalogue,
    auth: &CallerAuthorizer,
    prefixes: Vec<String>,
) -> Result<pb::ExportResponse, Denied> {
    let is_wanted =
        |name: &str| prefixes.is_empty() || prefixes.iter().any(|it| name.starts_with(it));
    let mut manifest = pb::Manifest::default();
    let mut omissions = Vec::new();
    for (name, topic) in catalogue.topics.iter().filter(|(name, _)| is_wanted(name.as_str())) {
        let section = topics::section_of(name, topic);
        if section.is_none() || !auth.permits(&[Action::Describe], name.as_str())? {
            continue;
        }
        let name = name.to_string();
        if section == Some(pb::ManifestSection::Topics) {
            manifest.topics.push(pb::DeclaredTopic { name, ..declared_topic(topic) });
        } else {
            let shards = topic.shards().active;
            manifest.namespaces.push(pb::DeclaredNamespace { name, shards, ..Default::default() });
        }
    }
    if auth.permits(&[Action::Admin], ANYONE)? {
        add_users_and_limits(&mut manifest, catalogue, &is_wanted);
        add_policy(&mut manifest, &catalogue.access.policy, &is_wanted);
    } else {
        omissions.push(
            "users, roles, acls, quotas and limits are left out, because they need admin".into(),
        );
    }
    // This must not depend on whether such topics exist, which the caller may not know.
    if !auth.permits(&[Action::Describe], ANYONE)? {
        omissions.push("any topics and namespaces that you may not describe are left out".into());
    }
    Ok(pb::ExportResponse { manifest: Some(manifest), omissions })
}

fn declared_topic(topic: &Topic) -> pb::DeclaredTopic {
    let settings = settings::declarable(&topic.settings).map(|(name, value)| pb::DeclaredSetting {
        name: name.clone(),
        value: value.clone(),
        ..Default::default()
    });
    pb::DeclaredTopic {
        partitions: topic.partitions.len() as u32,
        replication_factor: topic.replication_factor,
        settings: settings.collect(),
        ..Default::default()
    }
}

fn add_users_and_limits(
    manifest: &mut pb::Manifest,
    catalogue: &Catalogue,
    is_wanted: &dyn Fn(&str) -> bool,
) {
    for name in catalogue.users.by_name.keys().filter(|name| is_wanted(name)) {
        manifest.users.push(pb::DeclaredUser { name: name.clone(), ..Default::default() });
    }
    for quota in quotas::all(&catalogue.quotas) {
        if is_wanted(super::quotas::covered_name(&quota)) {
            manifest.quotas.push(pb::DeclaredQuota { quota: Some(quota), ..Default::default() });
        }
    }
    for (prefix, limits) in catalogue.limits.iter().filter(|(prefix, _)| is_wanted(prefix)) {
        let limits = Some(limits::to_pb(prefix, limits));
        manifest.limits.push(pb::DeclaredLimits { limits, ..Default::default() });
    }
}

fn add_policy(manifest: &mut pb::Manifest, policy: &Policy, is_wanted: &dyn Fn(&str) -> bool) {
    let mut roles = BTreeMap::<_, Vec<_>>::new();
    for member in policy.members.iter().filter(|member| is_wanted(role_name(member))) {
        roles.entry(role_name(member)).or_default().push(member.subject.clone());
    }
    manifest.roles.extend(roles.into_iter().map(|(name, members)| pb::DeclaredRole {
        name: name.into(),
        members,
        ..Default::default()
    }));
    let mut acls = BTreeMap::<_, Vec<_>>::new();
    for rule in policy.rules.iter().filter(|rule| is_wanted(object_name(rule))) {
        let (object, action) = rule.object_and_action();
        acls.entry((&rule.subject, object, rule.effect)).or_default().push(action);
    }
    manifest.acls.extend(acls.into_iter().map(|((subject, object, effect), actions)| {
        pb::DeclaredAcl {
            subject: subject.clone(),
            object,
            actions,
            is_deny: effect == Effect::Deny,
            ..Default::default()
        }
    }));
}
