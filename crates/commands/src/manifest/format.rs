//! The structure of a manifest's file. `docs/reference/manifests.md` describes each key.

use serde::de::{self, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_saphyr::Spanned;
use std::collections::BTreeMap;
use std::fmt;

/// Declarations by name. A name may stand alone, without any keys.
pub(super) type Section<T> = Option<BTreeMap<Located<String>, Option<T>>>;

/// One YAML document. A section that is absent is not pruned, but one that is empty is.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ManifestFile {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) prefixes: Option<Vec<Located<String>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ignore: Option<Vec<Located<String>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) limits: Section<Limits>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) users: Section<User>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) roles: Section<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) acls: Option<Vec<Located<Acl>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) quotas: Section<Quota>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) client_quotas: Option<Vec<Located<ClientQuota>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) topics: Section<Topic>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) namespaces: Section<Namespace>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Topic {
    #[serde(default, deserialize_with = "with_value")]
    pub partitions: Option<Located<u32>>,
    #[serde(default, deserialize_with = "with_value")]
    pub replication_factor: Option<Located<u32>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Section<String>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Namespace {
    #[serde(default, deserialize_with = "with_value")]
    pub shards: Option<Located<u32>>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct User {
    #[serde(skip_serializing)]
    pub password_file: Option<Located<String>>,
    #[serde(skip_serializing)]
    pub password_env: Option<Located<String>>,
    /// Is read only to be rejected with advice.
    #[serde(skip_serializing)]
    pub password: Option<Located<IgnoredAny>>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Acl {
    pub subject: String,
    pub object: String,
    #[serde(deserialize_with = "one_or_more")]
    pub actions: Vec<String>,
    #[serde(default, skip_serializing_if = "Effect::is_allow")]
    pub effect: Effect,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Effect {
    #[default]
    Allow,
    Deny,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Quota {
    #[serde(default, deserialize_with = "with_value", skip_serializing_if = "Option::is_none")]
    pub write_bytes: Option<Located<String>>,
    #[serde(default, deserialize_with = "with_value", skip_serializing_if = "Option::is_none")]
    pub read_bytes: Option<Located<String>>,
    #[serde(default, deserialize_with = "with_value", skip_serializing_if = "Option::is_none")]
    pub requests: Option<u64>,
}

/// The quota of a client id. Without a user, all users share it.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClientQuota {
    #[serde(default, deserialize_with = "with_value", skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    pub client_id: String,
    #[serde(default, deserialize_with = "with_value", skip_serializing_if = "Option::is_none")]
    pub write_bytes: Option<Located<String>>,
    #[serde(default, deserialize_with = "with_value", skip_serializing_if = "Option::is_none")]
    pub read_bytes: Option<Located<String>>,
    #[serde(default, deserialize_with = "with_value", skip_serializing_if = "Option::is_none")]
    pub requests: Option<u64>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Limits {
    #[serde(default, deserialize_with = "with_value", skip_serializing_if = "Option::is_none")]
    pub topics_max: Option<u32>,
    #[serde(default, deserialize_with = "with_value", skip_serializing_if = "Option::is_none")]
    pub partitions_max: Option<u32>,
    #[serde(default, deserialize_with = "with_value", skip_serializing_if = "Option::is_none")]
    pub replication_factor_min: Option<u32>,
    #[serde(default, deserialize_with = "with_value", skip_serializing_if = "Option::is_none")]
    pub retention_age_max: Option<Located<String>>,
    #[serde(default, deserialize_with = "with_value", skip_serializing_if = "Option::is_none")]
    pub retention_bytes_max: Option<Located<String>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deletion_protection: bool,
}

impl Effect {
    pub fn is_allow(&self) -> bool {
        *self == Self::Allow
    }
}

/// A value with the number of its line. As keys, such values stay in the order of the file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(transparent)]
pub(super) struct Located<T> {
    #[serde(skip)]
    pub line: u64,
    pub value: T,
}

impl<T> From<T> for Located<T> {
    fn from(value: T) -> Self {
        Self { line: 0, value }
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Located<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Spanned { value, defined, .. } = Spanned::deserialize(deserializer)?;
        Ok(Self { line: defined.line(), value })
    }
}

/// Reads a key that may be absent, but not empty: a template's unset variable must not remove a limit.
fn with_value<'d, D: Deserializer<'d>, T: Deserialize<'d>>(from: D) -> Result<Option<T>, D::Error> {
    let empty = || de::Error::custom("this key has no value: give it one, or remove it");
    Option::deserialize(from)?.map(Some).ok_or_else(empty)
}

/// Reads a list, or a text with commas as `duramen acl add` takes it.
fn one_or_more<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    struct Words;

    impl<'de> Visitor<'de> for Words {
        type Value = Vec<String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list of actions, such as [produce, consume]")
        }

        fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
            Ok(text.split(',').map(|word| word.trim().into()).collect())
        }

        fn visit_seq<A: SeqAccess<'de>>(self, words: A) -> Result<Self::Value, A::Error> {
            Vec::deserialize(de::value::SeqAccessDeserializer::new(words))
        }
    }

    deserializer.deserialize_any(Words)
}
