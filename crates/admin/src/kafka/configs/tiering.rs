//! Maps Kafka's three tiered storage settings to duramen's own two (native) settings, which control tiering.

use super::numbers::{to_kafka_value, to_native_value};
use super::{KafkaConfigValues, KafkaError, TopicDefaults, TopicSettingsWithDefaults, invalid};
use duramen_metadata::cluster::{
    LOCAL_RENAMED, LOCAL_RETENTION, NO_STORE, REMOTE_STORAGE, TopicSettings, UNLIMITED,
};

/// The value of Kafka's `local.retention.*` settings that means "the same as the topic's total retention".
const AS_RETENTION: i64 = -2;

/// Returns whether `name` is one of Kafka's three tiered storage settings.
pub fn is_setting(name: &str) -> bool {
    name == REMOTE_STORAGE || LOCAL_RENAMED.iter().any(|(kafka, _)| *kafka == name)
}

/// Returns the topic's own value for Kafka's tiered storage setting `name`. This is the value that the client
/// originally set, unless the native setting has been changed directly since then.
pub fn read(settings: &TopicSettings, name: &str, defaults: &TopicDefaults) -> Option<String> {
    let kafka_value = settings.0.get(name);
    let Some((_, ours)) = LOCAL_RENAMED.iter().find(|(kafka, _)| *kafka == name) else {
        let is_tiered = settings.is_tiered();
        return (is_tiered || kafka_value.is_some()).then(|| is_tiered.to_string());
    };
    if !settings.is_tiered() {
        return kafka_value.cloned();
    }
    let limit =
        |effect: &String| to_kafka_value(total_of(name), effect).filter(|number| number != "-1");
    let now = settings.0.get(*ours).and_then(limit);
    let kafka_value = kafka_value.filter(|kafka_value| {
        to_native_value(total_of(name), kafka_value, defaults).as_ref().and_then(limit) == now
    });
    kafka_value.cloned().or(now)
}

/// Returns the name of Kafka's total (local plus remote) retention setting that corresponds to a local one.
fn total_of(local: &str) -> &str {
    local.trim_start_matches("local.")
}

impl TopicSettingsWithDefaults<'_> {
    /// Applies the tiered storage settings in `wanted` to the native settings in `after`.
    pub(super) fn apply_tiering_settings(
        &self,
        wanted: &KafkaConfigValues,
        after: &mut TopicSettings,
    ) -> Result<(), KafkaError> {
        if wanted.get(REMOTE_STORAGE).is_none_or(|enable| enable != "true") {
            after.0.retain(|key, _| LOCAL_RENAMED.iter().all(|(_, ours)| ours != key));
            return Ok(());
        }
        let own = self.topic_overrides();
        let is_new = !self.stored.is_tiered();
        if is_new && !self.defaults.has_store {
            return Err(invalid(format!("{REMOTE_STORAGE}: {NO_STORE}")));
        }
        for (name, ours) in LOCAL_RENAMED {
            let is_changed = |name: &str| is_new || own.get(name) != wanted.get(name);
            let total = total_of(name);
            let kafka_value = wanted.get(name);
            if is_changed(name) || is_changed(total) {
                let all = wanted.get(total).cloned().or_else(|| self.default_of(total));
                check_within(name, kafka_value, all.as_ref())?;
            }
            if is_changed(name) {
                after.0.remove(ours);
                let limit = kafka_value.filter(|kafka_value| !kafka_value.starts_with('-'));
                let limit = limit
                    .and_then(|kafka_value| to_native_value(total, kafka_value, self.defaults));
                after.0.extend(limit.map(|limit| (ours.to_owned(), limit)));
            }
        }
        if !after.is_tiered() {
            after.0.insert(LOCAL_RETENTION.into(), UNLIMITED[0].1.into());
        }
        Ok(())
    }
}

/// Checks that the local retention limit does not exceed the total limit, as Kafka does.
fn check_within(
    name: &str,
    local: Option<&String>,
    all: Option<&String>,
) -> Result<(), KafkaError> {
    let number = |value: Option<&String>| value?.parse::<i64>().ok();
    let local = number(local).unwrap_or(AS_RETENTION);
    let all = number(all).unwrap_or(-1);
    if local < AS_RETENTION {
        return Err(invalid(format!("{name} is {local}: give {AS_RETENTION} or more")));
    }
    if all >= 0 && (local == -1 || local > all) {
        let total = total_of(name);
        return Err(invalid(format!(
            "{name} is {local}, which is more than {total} ({all}): change one of them"
        )));
    }
    Ok(())
}
