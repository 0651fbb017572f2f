//! Translates the settings that a manifest gives by Kafka's names.

use super::{CLEANUP_POLICY, ConfigEdit, TopicDefaults, TopicSettingsWithDefaults, scalar};
use duramen_metadata::cluster::{
    CLEANUP, LOCAL_RENAMED, LOCAL_RETENTION, REMOTE_STORAGE, TopicSettings, native_setting_name,
};

/// Returns the setting through which a Kafka setting takes effect, if that has another name.
pub fn native_name(name: &str) -> Option<&'static str> {
    match name {
        CLEANUP_POLICY => Some(CLEANUP),
        REMOTE_STORAGE => Some(LOCAL_RETENTION),
        _ => native_setting_name(name).or_else(|| {
            LOCAL_RENAMED.iter().find(|(kafka, _)| *kafka == name).map(|(_, ours)| *ours)
        }),
    }
}

/// Returns what the Kafka port would store for a new topic with these names and values.
///
/// # Errors
/// Returns the position of the first value that is invalid or would have no effect, and the reason.
pub fn native_settings(
    values: &[(&str, &str)],
    defaults: &TopicDefaults,
    protocol: u32,
) -> Result<TopicSettings, (usize, String)> {
    let none = TopicSettings::default();
    let configs = TopicSettingsWithDefaults { stored: &none, replicas: 1, defaults, protocol };
    let edits: Vec<_> =
        values.iter().map(|(name, value)| (*name, ConfigEdit::Set(Some(value)))).collect();
    let settings = configs.create(&edits).map_err(|(_, reason)| {
        let is_cause = |at: &usize| configs.create(&edits[..=*at]).is_err_and(|it| it.1 == reason);
        ((0..edits.len()).find(is_cause).unwrap_or(0), reason)
    })?;
    let is_local_limit = |(name, value): &(&str, &str)| {
        name.starts_with("local.") && !scalar(value).starts_with('-')
    };
    match values.iter().position(is_local_limit).filter(|_| !settings.is_tiered()) {
        Some(at) => Err((at, format!("{} needs {REMOTE_STORAGE}: true", values[at].0))),
        None => Ok(settings),
    }
}
