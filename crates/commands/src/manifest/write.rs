//! Turns a node's description of its cluster into a manifest's file.

use super::format::{
    Acl, ClientQuota, Effect, Limits, Located, ManifestFile, Namespace, Quota, Section, Topic, User,
};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::access::ANYONE;
use duramen_ops::settings::{ByteSize, show_duration};
use std::time::Duration;

impl ManifestFile {
    /// Creates the file that declares `manifest`, and lets `--prune` delete whatever else has one of the prefixes.
    pub fn new(manifest: pb::Manifest, prefixes: &[String]) -> Self {
        let pb::Manifest { topics, namespaces, users, roles, acls, quotas, limits } = manifest;
        let acls = acls.into_iter().map(
            |pb::DeclaredAcl { subject, object, actions, is_deny, .. }| {
                let effect = if is_deny { Effect::Deny } else { Effect::Allow };
                Acl { subject, object, actions, effect }.into()
            },
        );
        let (quotas, client_quotas): (Vec<_>, Vec<_>) =
            quotas.into_iter().filter_map(|it| it.quota).partition(|it| it.client_id.is_empty());
        Self {
            prefixes: Some(
                prefixes.iter().map(|prefix| format!("{prefix}{ANYONE}").into()).collect(),
            ),
            ignore: None,
            limits: section(limits.into_iter().filter_map(|it| it.limits).map(limits_entry)),
            users: section(users.into_iter().map(|it| (it.name, User::default()))),
            roles: section(roles.into_iter().map(|it| (it.name, it.members))),
            acls: (acls.len() > 0).then(|| acls.collect()),
            quotas: section(quotas.into_iter().map(quota_entry)),
            client_quotas: (!client_quotas.is_empty())
                .then(|| client_quotas.into_iter().map(client_quota).collect()),
            topics: section(topics.into_iter().map(topic_entry)),
            namespaces: section(
                namespaces
                    .into_iter()
                    .map(|it| (it.name, Namespace { shards: Some(it.shards.into()) })),
            ),
        }
    }

    /// Returns the file's text.
    pub fn to_yaml(&self) -> String {
        serde_saphyr::to_string(self).expect("a manifest has string keys and plain values")
    }
}

fn section<T>(entries: impl Iterator<Item = (String, T)>) -> Section<T> {
    let entries = entries.map(|(name, keys)| (name.into(), Some(keys)));
    Some(entries.collect()).filter(|all: &std::collections::BTreeMap<_, _>| !all.is_empty())
}

fn topic_entry(topic: pb::DeclaredTopic) -> (String, Topic) {
    let keys = Topic {
        partitions: Some(topic.partitions.into()),
        replication_factor: Some(topic.replication_factor.into()),
        settings: section(topic.settings.into_iter().map(|it| (it.name, it.value))),
    };
    (topic.name, keys)
}

fn quota_entry(quota: pb::UserQuota) -> (String, Quota) {
    let keys = Quota {
        write_bytes: quota.write_bytes_per_second.map(size),
        read_bytes: quota.read_bytes_per_second.map(size),
        requests: quota.requests_per_second,
    };
    (if quota.is_default { ANYONE.into() } else { quota.user }, keys)
}

fn client_quota(quota: pb::UserQuota) -> Located<ClientQuota> {
    let client_id = quota.client_id.clone();
    let (user, Quota { write_bytes, read_bytes, requests }) = quota_entry(quota);
    let user = (!user.is_empty()).then_some(user);
    ClientQuota { user, client_id, write_bytes, read_bytes, requests }.into()
}

fn limits_entry(limits: pb::PrefixLimits) -> (String, Limits) {
    let keys = Limits {
        topics_max: limits.topics_max,
        partitions_max: limits.partitions_max,
        replication_factor_min: limits.replication_factor_min,
        retention_age_max: limits
            .retention_ms_max
            .map(|ms| show_duration(Duration::from_millis(ms)).into()),
        retention_bytes_max: limits.retention_bytes_max.map(size),
        deletion_protection: limits.deletion_protection,
    };
    (limits.prefix, keys)
}

fn size(bytes: u64) -> Located<String> {
    ByteSize(bytes).to_string().into()
}
