//! Converts a topic's declared settings to their stored form, and compares them with the topic's present settings.

use super::super::{AdminService, arguments};
use super::planner::{Obstacle, Planned};
use crate::kafka::{native_name, native_settings};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::{TopicSettings, check_settings, is_hidden_setting};
use std::collections::BTreeMap;

/// Returns the settings that a manifest declares for a topic that has `stored`. That leaves out the nodes' own keys, and
/// the copies of values that only Kafka clients read back.
pub(super) fn declarable(stored: &TopicSettings) -> impl Iterator<Item = (&String, &String)> {
    stored.0.iter().filter(|(name, _)| !is_hidden_setting(name) && native_name(name).is_none())
}

/// Returns the changes that turn `stored` into the declared settings. An empty value removes a key.
pub(super) fn changes(
    admin: &AdminService,
    declared: &[pb::DeclaredSetting],
    stored: &TopicSettings,
    protocol: u32,
) -> Planned<TopicSettings> {
    let wanted = with_native_names(admin, declared, protocol)?;
    let removed = declarable(stored).filter(|(name, _)| !wanted.contains_key(*name));
    let mut changes: BTreeMap<_, _> =
        removed.map(|(name, _)| (name.clone(), String::new())).collect();
    for pb::DeclaredSetting { origin, name, value } in wanted.into_values() {
        // A stored value needs no checks. An earlier release may have accepted what would now be rejected.
        if stored.0.get(&name) == Some(&value) && !is_hidden_setting(&name) {
            continue;
        }
        let invalid = |message| Obstacle::InvalidAt { origin: origin.clone(), message };
        let setting = Some(pb::TopicSettings { values: [(name.clone(), value)].into() });
        let setting = arguments::settings(setting, admin.setting_to_store)
            .map_err(|it| invalid(it.message))?;
        check_settings(&setting, false, protocol).map_err(|it| invalid(it.message))?;
        if !has_same_value(&setting, stored, &name) {
            changes.extend(setting.0);
        }
    }
    Ok(TopicSettings(changes))
}

/// Returns whether a setting means the same in both, such as `7d` and `168h`.
fn has_same_value(one: &TopicSettings, other: &TopicSettings, name: &str) -> bool {
    let meaning = |settings: &TopicSettings| (settings.bytes(name), settings.duration(name));
    one.0.get(name) == other.0.get(name)
        || meaning(one) != (None, None) && meaning(one) == meaning(other)
}

/// Returns the declared settings by name, with those that have Kafka's names translated.
fn with_native_names(
    admin: &AdminService,
    declared: &[pb::DeclaredSetting],
    protocol: u32,
) -> Planned<BTreeMap<String, pb::DeclaredSetting>> {
    let (of_kafka, native): (Vec<_>, Vec<_>) =
        declared.iter().partition(|setting| native_name(&setting.name).is_some());
    let mut settings: BTreeMap<_, _> =
        native.into_iter().map(|it| (it.name.clone(), it.clone())).collect();
    let values: Vec<_> = of_kafka.iter().map(|it| (it.name.as_str(), it.value.as_str())).collect();
    let translated =
        native_settings(&values, &admin.topic_defaults, protocol).map_err(|(at, message)| {
            Obstacle::InvalidAt { origin: of_kafka[at].origin.clone(), message }
        })?;
    for (name, value) in declarable(&translated) {
        let source = of_kafka.iter().find(|it| native_name(&it.name) == Some(name));
        let origin = source.or(of_kafka.first()).map(|it| it.origin.clone()).unwrap_or_default();
        let setting = pb::DeclaredSetting { origin, name: name.clone(), value: value.clone() };
        if let Some(other) = settings.insert(name.clone(), setting) {
            let source = source.map_or("another setting", |it| &it.name);
            let message = format!("{name} is also set by {source}: keep only one of them");
            return Err(Obstacle::InvalidAt { origin: other.origin, message });
        }
    }
    Ok(settings)
}
