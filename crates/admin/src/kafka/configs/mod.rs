//! Translates between a topic's stored settings and Kafka's topic configs. Clients read back exactly what they set, and
//! the order of their changes does not matter. `docs/reference/topic-settings.md` lists what each setting does.

mod declared;
mod imported;
mod numbers;
#[cfg(test)]
mod tests;
mod tiering;
mod types;

pub use declared::{native_name, native_settings};
pub use imported::imported_settings;
pub use numbers::{show_age, show_size};
pub use types::ConfigValueType;

use duramen_frontends::kafka::TopicDefaults;
use duramen_frontends::kafka::admin::{Code, KafkaError};
use duramen_metadata::cluster::kafka_ranges::range_violation;
use duramen_metadata::cluster::{
    CLEANUP, CLEANUP_KEEP, CLEANUP_NONE, MESSAGE_BYTES_MAX, RENAMED, TopicSettings, check_settings,
    is_storable, kafka_settings, native_setting_name,
};
use duramen_model::{Feature, majority};
use std::collections::BTreeMap;

const CLEANUP_POLICY: &str = "cleanup.policy";
const COMPACT: &str = "compact";
const DELETE: &str = "delete";
const DURABILITY: &str = "durability";
const SOURCE_TOPIC: i8 = 1;
const SOURCE_DEFAULT: i8 = 5;
/// The stored `retention_bytes` of a topic that has no retention limits but is not compacted. It is the same size as in
/// `UNLIMITED`, written in another unit. The spelling must differ, because older versions store
/// `cleanup.policy=compact` as exactly the `UNLIMITED` strings, so a topic with those strings is reported as compacted.
const UNLIMITED_BYTES: (&str, &str) = ("retention_bytes", "1073741824GiB");

/// A setting as it is reported to Kafka clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaConfigEntry {
    pub name: &'static str,
    pub value: String,
    /// Whether the setting is set on this topic rather than inherited.
    pub is_override: bool,
    /// Whether the setting is read-only for clients.
    pub is_read_only: bool,
    pub kind: ConfigValueType,
    /// The name and value of the broker setting that applies unless the topic overrides it.
    pub broker_default: Option<(&'static str, String)>,
}

impl KafkaConfigEntry {
    /// Returns Kafka's `ConfigSource` code, which says whether the value is set on the topic or is a default.
    pub fn source(&self) -> i8 {
        if self.is_override { SOURCE_TOPIC } else { SOURCE_DEFAULT }
    }

    /// Creates a read-only entry for a node setting.
    pub fn of_node(name: &'static str, kind: ConfigValueType, value: String) -> Self {
        let of_broker = Some((name, value.clone()));
        Self {
            name,
            value,
            is_override: false,
            is_read_only: true,
            kind,
            broker_default: of_broker,
        }
    }

    /// Returns the name, value and source of each setting that could supply the value, in order of precedence.
    pub fn synonyms(&self) -> impl Iterator<Item = (&'static str, &str, i8)> {
        let own = self.is_override.then_some((self.name, self.value.as_str(), SOURCE_TOPIC));
        let default =
            self.broker_default.iter().map(|(name, value)| (*name, &**value, SOURCE_DEFAULT));
        own.into_iter().chain(default)
    }
}

/// A change of one setting.
#[derive(Debug, Clone, Copy)]
pub enum ConfigEdit<'v> {
    /// Sets the value. `None` resets the setting to its default.
    Set(Option<&'v str>),
    /// Adds items to a setting whose value is a list.
    Append(&'v str),
    /// Removes items from a setting whose value is a list.
    Subtract(&'v str),
}

/// A list of setting names, each with the change to apply.
pub type ConfigEdits<'v> = [(&'v str, ConfigEdit<'v>)];
/// Setting values, keyed by Kafka's setting names.
type KafkaConfigValues = BTreeMap<&'static str, String>;

/// The settings of one topic, with the context needed to interpret them.
#[derive(Debug, Clone, Copy)]
pub struct TopicSettingsWithDefaults<'t> {
    /// The settings as stored in the catalogue.
    pub stored: &'t TopicSettings,
    /// The number of replicas of one of the topic's partitions.
    pub replicas: usize,
    pub defaults: &'t TopicDefaults,
    /// The cluster's protocol version.
    pub protocol: u32,
}

impl TopicSettingsWithDefaults<'_> {
    /// Returns all settings, including inherited ones.
    pub fn describe(&self) -> Vec<KafkaConfigEntry> {
        let own = self.topic_overrides();
        let configs = names().filter_map(|name| {
            let value = own.get(name).cloned().or_else(|| self.default_of(name))?;
            let (kind, default) = types::type_and_default(name);
            let is_own = own.contains_key(name);
            let of_broker = default.zip(self.default_of(name));
            Some(KafkaConfigEntry {
                name,
                value,
                is_override: is_own,
                is_read_only: false,
                kind,
                broker_default: of_broker,
            })
        });
        configs.collect()
    }

    /// Returns the settings to store for a new topic.
    pub fn create(&self, edits: &ConfigEdits<'_>) -> Result<TopicSettings, KafkaError> {
        self.settings_to_store(&self.edit(KafkaConfigValues::new(), edits)?)
    }

    /// Translates `edits` into changes to the topic's settings in the catalogue. If `is_whole` is true, settings that
    /// `edits` does not name are reset to their defaults. Settings that Kafka clients cannot see, such as plugins, are
    /// never reset.
    pub fn alter(
        &self,
        edits: &ConfigEdits<'_>,
        is_whole: bool,
    ) -> Result<TopicSettings, KafkaError> {
        let wanted = self.edit(
            if is_whole { KafkaConfigValues::new() } else { self.topic_overrides() },
            edits,
        )?;
        let after = self.settings_to_store(&wanted)?;
        let before = &self.stored.0;
        let removed = before.keys().filter(|key| !after.0.contains_key(*key));
        let mut changes: BTreeMap<_, _> = removed.map(|key| (key.clone(), String::new())).collect();
        // Include every setting that the request names in the changes, even if its value seems to be the same. This
        // node's catalogue may be stale.
        let is_sent = |key: &str| edits.iter().any(|(name, _)| key_of(name) == key);
        let set = after.0.into_iter();
        changes.extend(set.filter(|(key, value)| before.get(key) != Some(value) || is_sent(key)));
        Ok(TopicSettings(changes))
    }

    /// Returns the values that are set on this topic rather than inherited.
    fn topic_overrides(&self) -> KafkaConfigValues {
        let value_of = |name: &'static str| match name {
            CLEANUP_POLICY if self.stored.looks_compacted() => Some(COMPACT.to_owned()),
            CLEANUP_POLICY => {
                let cleanup = self.stored.0.get(CLEANUP)?;
                Some(cleanup.replace(CLEANUP_NONE, "").replace(CLEANUP_KEEP, COMPACT))
            }
            _ if native_setting_name(name).is_some() => {
                numbers::read(self.stored, name, self.defaults)
            }
            _ if tiering::is_setting(name) => tiering::read(self.stored, name, self.defaults),
            _ => self.stored.0.get(name).cloned(),
        };
        names().filter_map(|name| Some((name, value_of(name)?))).collect()
    }

    fn default_of(&self, name: &str) -> Option<String> {
        match name {
            CLEANUP_POLICY => Some(DELETE.into()),
            DURABILITY => Some(self.defaults.durability.clone()),
            MESSAGE_BYTES_MAX => Some(self.defaults.batch_bytes_max.to_string()),
            // Report the size of a majority, which is the number of replicas that a record needs to be committed.
            // Kafka's tools compare this value with the number of available replicas.
            "min.insync.replicas" => Some(majority(self.replicas).to_string()),
            _ if native_setting_name(name).is_some() => {
                Some(numbers::inherited(name, self.defaults))
            }
            _ => kafka_settings().find(|(known, _)| *known == name)?.1.map(String::from),
        }
    }

    fn edit(
        &self,
        mut values: KafkaConfigValues,
        edits: &ConfigEdits<'_>,
    ) -> Result<KafkaConfigValues, KafkaError> {
        for (name, edit) in edits {
            let Some(name) = names().find(|known| known == name) else {
                let name: String = name.chars().take(80).collect();
                return Err(invalid(format!(
                    "a topic has no setting {name:?}; the valid settings are those of Kafka 4.3, \
                     such as retention.ms and {CLEANUP_POLICY}, and {DURABILITY}"
                )));
            };
            let is_list = name == CLEANUP_POLICY || name.ends_with(".throttled.replicas");
            let now = values.remove(name).or_else(|| self.default_of(name)).unwrap_or_default();
            let value = match *edit {
                ConfigEdit::Set(None) => continue,
                ConfigEdit::Set(Some(value)) if is_list => list(value, ""),
                ConfigEdit::Set(Some(value)) => scalar(value),
                ConfigEdit::Append(more) if is_list => list(&format!("{now},{more}"), ""),
                ConfigEdit::Subtract(less) if is_list => list(&now, less),
                _ => return Err(invalid(format!("{name} is not a list: set its value"))),
            };
            let value = if name.ends_with(".throttled.replicas") {
                shortened_throttle(name, value)
            } else {
                value
            };
            if name == CLEANUP_POLICY {
                if !items(&value).all(|policy| [COMPACT, DELETE].contains(&policy)) {
                    return Err(invalid(format!("{name} must be {DELETE}, {COMPACT} or both")));
                }
            } else if value.is_empty() && (is_list || name == DURABILITY) {
                continue;
            } else {
                let single_setting = TopicSettings([(name.into(), value.clone())].into());
                check_settings(&single_setting, false, Feature::KafkaSettings.since())
                    .map_err(|error| invalid(error.message))?;
            }
            values.insert(name, value);
        }
        Ok(values)
    }

    /// Returns the settings to store so that clients read back `wanted`. Unchanged values keep their stored form.
    fn settings_to_store(&self, wanted: &KafkaConfigValues) -> Result<TopicSettings, KafkaError> {
        let own = self.topic_overrides();
        let mut after = self.stored.clone();
        for name in names().filter(|name| own.get(name) != wanted.get(name)) {
            after.0.retain(|key, _| key != name && key != key_of(name));
            let Some(value) = wanted.get(name) else { continue };
            if self.defaults.enforces_ranges
                && let Some(problem) = range_violation(name, value)
            {
                return Err(invalid(problem));
            }
            if native_setting_name(name).is_some() {
                numbers::write(&mut after, name, value, self.defaults);
            } else {
                let value = if value.is_empty() { CLEANUP_NONE } else { value };
                after.0.insert(key_of(name).into(), value.into());
            }
        }
        self.apply_tiering_settings(wanted, &mut after)?;
        let policy = wanted.get(CLEANUP_POLICY);
        if policy.is_some() && !after.looks_compacted() {
            after.0.entry(CLEANUP.into()).or_insert_with(|| CLEANUP_KEEP.into());
        }
        let keeps_all = policy.is_some_and(|policy| !policy.contains(DELETE));
        if !keeps_all && after.looks_compacted() {
            after.0.insert(UNLIMITED_BYTES.0.into(), UNLIMITED_BYTES.1.into());
        }
        let checked = check_settings(&after, false, self.protocol);
        checked.map_err(|error| (Code::PolicyViolation, error.message))?;
        let before = Some(self.stored).filter(|stored| stored.is_tiered());
        after.check_together(before, self.protocol).map_err(|error| invalid(error.message))?;
        Ok(after)
    }
}

/// Returns the names of all topic settings that Kafka clients see.
fn names() -> impl Iterator<Item = &'static str> {
    let renamed = RENAMED.into_iter().map(|(name, _)| name);
    renamed.chain([CLEANUP_POLICY, DURABILITY]).chain(kafka_settings().map(|(name, _)| name))
}

/// Returns the key under which the catalogue stores a Kafka setting.
fn key_of(name: &str) -> &str {
    if name == CLEANUP_POLICY { CLEANUP } else { native_setting_name(name).unwrap_or(name) }
}

fn invalid(message: String) -> KafkaError {
    (Code::InvalidConfig, message)
}

/// Normalizes a scalar value to the form in which Kafka reports it.
fn scalar(value: &str) -> String {
    let value = value.trim();
    let flag = ["true", "false"].into_iter().find(|flag| flag.eq_ignore_ascii_case(value));
    let number = value.parse::<i64>();
    number.map_or_else(|_| flag.unwrap_or(value).into(), |number| number.to_string())
}

/// Replaces a list of throttled replicas that is too long to store with `*`, which has the same effect here. Kafka's
/// reassignment tool lists every moving replica, and gives up if that is rejected.
fn shortened_throttle(name: &str, list: String) -> String {
    let is_too_long = !list.is_empty()
        && !is_storable(name, &list)
        && items(&list).all(|item| is_storable(name, item));
    if is_too_long { "*".into() } else { list }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Returns the items of `all` that are not in `without`, with duplicates removed.
fn list(all: &str, without: &str) -> String {
    let mut seen: std::collections::BTreeSet<&str> = items(without).collect();
    items(all).filter(|item| seen.insert(*item)).collect::<Vec<_>>().join(",")
}
