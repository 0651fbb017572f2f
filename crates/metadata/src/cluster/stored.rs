//! The form in which a snapshot stores the [`Catalogue`]. Released nodes read and compare it, so it cannot follow the
//! types: it keeps quotas and options inside the users, and two facts of the cluster as settings of the topic `log`.

use super::access::Access;
use super::catalogue::{Catalogue, GroupMembers, Node, Topic, TopicSettings};
use super::command::Command;
use super::deletion::Deletions;
use super::limits::LimitsByPrefix;
use super::overrides::PlacementOverrides;
use super::quotas::Quotas;
use super::recovery::Recoveries;
use super::revocations::Revocations;
use super::users::{User, Users};
use crate::access::scram::SecretBytes;
use duramen_model::DirectoryToken;
use duramen_model::{FIRST_TOPIC, NodeId, TopicId, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;

/// The settings of `log` that stand for [`Catalogue::store_marker`] and [`Catalogue::last_upgraded_topic`].
pub(super) const STORE_MARKER: &str = "store_marker";
pub(super) const LAST_UPGRADED_TOPIC: &str = "last_upgraded_topic";

#[derive(Serialize, Deserialize)]
pub(super) struct StoredCatalogue {
    cluster_id: String,
    protocol: u32,
    nodes: BTreeMap<NodeId, Node>,
    topics: BTreeMap<TopicName, Topic>,
    last_topic: u32,
    last_incarnation: u32,
    #[serde(default)]
    controller: GroupMembers,
    #[serde(default)]
    access: Arc<Access>,
}

/// A field that is empty is left out, because a node that does not know it would reject the record.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StoredUsers {
    generation: u64,
    seed: SecretBytes,
    by_name: BTreeMap<String, User>,
    #[serde(default, skip_serializing_if = "is_default")]
    quotas: Arc<Quotas>,
    #[serde(default, skip_serializing_if = "is_default")]
    options: StoredOptions,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredOptions {
    copy_bytes_per_second: Option<NonZeroU64>,
    #[serde(default, skip_serializing_if = "is_default")]
    overrides: Arc<PlacementOverrides>,
    #[serde(default, skip_serializing_if = "is_default")]
    recoveries: Arc<Recoveries>,
    #[serde(default, skip_serializing_if = "is_default")]
    revocations: Arc<Revocations>,
    #[serde(default, skip_serializing_if = "is_default")]
    directory_tokens: BTreeMap<NodeId, DirectoryToken>,
    #[serde(default, skip_serializing_if = "is_default")]
    limits: Arc<LimitsByPrefix>,
    #[serde(default, skip_serializing_if = "is_default")]
    deletions: Arc<Deletions>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Catalogue {
    pub(super) fn to_stored(&self) -> (StoredCatalogue, Option<StoredUsers>) {
        let Self {
            cluster_id,
            protocol,
            nodes,
            topics,
            last_topic,
            last_incarnation,
            controller,
            access,
            users,
            quotas,
            limits,
            deletions,
            revocations,
            copy_bytes_per_second,
            overrides,
            recoveries,
            directory_tokens,
            store_marker,
            last_upgraded_topic,
        } = self.clone();
        let mut topics: BTreeMap<_, _> =
            topics.iter().map(|(name, topic)| (name.clone(), topic.clone())).collect();
        if let Some(Topic { settings: TopicSettings(settings), .. }) = topics.get_mut(FIRST_TOPIC) {
            settings.extend(store_marker.map(|id| (STORE_MARKER.into(), id)));
            settings.extend(
                last_upgraded_topic.map(|id| (LAST_UPGRADED_TOPIC.into(), id.0.to_string())),
            );
        }
        let options = StoredOptions {
            copy_bytes_per_second,
            overrides,
            recoveries,
            revocations,
            directory_tokens,
            limits,
            deletions,
        };
        let Users { generation, seed, by_name } = Arc::unwrap_or_clone(users);
        let users = StoredUsers { generation, seed, by_name, quotas, options };
        let catalogue = StoredCatalogue {
            cluster_id,
            protocol,
            nodes,
            topics,
            last_topic,
            last_incarnation,
            controller,
            access,
        };
        (catalogue, Some(users).filter(|users| !is_default(users)))
    }

    pub(super) fn from_stored(stored: StoredCatalogue, users: Option<StoredUsers>) -> Self {
        let StoredUsers { generation, seed, by_name, quotas, options } = users.unwrap_or_default();
        let mut catalogue = Self {
            cluster_id: stored.cluster_id,
            protocol: stored.protocol,
            nodes: stored.nodes,
            topics: stored.topics.into_iter().collect(),
            last_topic: stored.last_topic,
            last_incarnation: stored.last_incarnation,
            controller: stored.controller,
            access: stored.access,
            users: Arc::new(Users { generation, seed, by_name }),
            quotas,
            limits: options.limits,
            deletions: options.deletions,
            revocations: options.revocations,
            copy_bytes_per_second: options.copy_bytes_per_second,
            overrides: options.overrides,
            recoveries: options.recoveries,
            directory_tokens: options.directory_tokens,
            store_marker: None,
            last_upgraded_topic: None,
        };
        catalogue.take_facts_from_settings();
        catalogue
    }

    /// Moves what a snapshot or a command has put into the settings of `log` to its fields.
    pub(super) fn take_facts_from_settings(&mut self) {
        let Some(mut first) = self.topics.get_mut(FIRST_TOPIC) else { return };
        // Several nodes may write a marker object concurrently. The first id to be recorded wins.
        let marker = first.settings.0.remove(STORE_MARKER);
        self.store_marker = self.store_marker.take().or(marker);
        let last = first.settings.0.remove(LAST_UPGRADED_TOPIC).and_then(|id| id.parse().ok());
        self.last_upgraded_topic = last.map(TopicId).or(self.last_upgraded_topic);
    }
}

impl Command {
    /// Returns a command that sets [`Catalogue::store_marker`], unless that is set already.
    pub fn keep_store_marker(id: &str) -> Self {
        Self::AlterTopic {
            name: TopicName::new(FIRST_TOPIC).expect("a valid name"),
            partitions: None,
            replication_factor: None,
            settings: TopicSettings([(STORE_MARKER.into(), id.into())].into()),
        }
    }
}
