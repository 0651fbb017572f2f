//! Parses the settings that a topic overrides. They have the same names, types and limits as those in the node's `log`
//! section, whose declaration is used to parse them. A value is parsed before it is proposed to the catalogue, and
//! again when a replica applies it.

use duramen_metadata::cluster::{
    CLEANUP, INTERNAL, LOCAL_RENAMED, LOCAL_RETENTION, LOCAL_RETENTION_BYTES, NO_STORE,
    REMOTE_STORAGE, TopicSettings, UNLIMITED, is_storable, is_topic_only, native_setting_name,
    topic_setting_names,
};
use duramen_ops::settings::fields::{self, Field};
use duramen_ops::settings::{LogSettings, Settings};
use slog::{Logger, warn};

fn declaration(name: &str) -> Option<&'static Field> {
    if !topic_setting_names().contains(&name) {
        return None;
    }
    fields::find(&format!("log.{name}"))
}

/// Converts a client's value for a topic setting to the form that the catalogue stores. The client's spelling is kept
/// if possible, and is otherwise normalised. Empty values and unknown names are left for the catalogue to handle.
///
/// # Errors
/// Fails if the value is not of the setting's type or not within its limits. The message says which values are allowed.
pub fn to_catalogue_value(name: &str, value: &str) -> Result<String, String> {
    let local = LOCAL_RENAMED.iter().find(|(kafka, _)| *kafka == name).map(|(_, ours)| *ours);
    let local = local.or((name == REMOTE_STORAGE).then_some(LOCAL_RETENTION));
    let local = if value.is_empty() { None } else { local };
    if let Some(ours) = native_setting_name(name).or(local) {
        return Err(format!("{name} is Kafka's name: set {ours}, with a unit"));
    }
    if name == "cleanup.policy" {
        return Err(format!("{name} is Kafka's name: set {CLEANUP}"));
    }
    // A tiered topic's local retention settings have the same syntax as its total retention settings.
    for (local, all) in
        [(LOCAL_RETENTION, "retention_age"), (LOCAL_RETENTION_BYTES, "retention_bytes")]
    {
        if name == local {
            return to_catalogue_value(all, value).map_err(|reason| reason.replacen(all, local, 1));
        }
    }
    if value.is_empty() {
        return Ok(value.into());
    }
    let Some(field) = declaration(name) else {
        return Ok(value.into());
    };
    let mut settings = Settings::default();
    if !(field.set)(&mut settings, value) {
        return Err(format!("{name} is {value:?}: expected {}", field.expected));
    }
    if !(field.within_limits)(&settings) {
        let limits = (field.limits)().unwrap_or_default();
        return Err(format!("{name} is {value}: allowed is {limits}"));
    }
    Ok(match UNLIMITED.iter().find(|(of, _)| *of == name) {
        Some((_, unlimited)) if value == "none" => (*unlimited).into(),
        _ if is_storable(name, value) => value.into(),
        _ => (field.show)(&settings),
    })
}

/// Like [`to_catalogue_value`], but for a node without an object store, which must reject tiering settings.
///
/// # Errors
/// Fails in the same cases as `to_catalogue_value`, and for tiering settings.
pub fn without_store(name: &str, value: &str) -> Result<String, String> {
    if [LOCAL_RETENTION, LOCAL_RETENTION_BYTES].contains(&name) && !value.is_empty() {
        return Err(format!("{name}: {NO_STORE}"));
    }
    to_catalogue_value(name, value)
}

/// Returns the node's log settings with the topic's overrides applied. A value that this node cannot parse is logged
/// and ignored, so that the replica still starts.
pub(crate) fn overridden(own: &Settings, topic: &TopicSettings, logger: &Logger) -> LogSettings {
    if topic.0.is_empty() {
        return own.log.clone();
    }
    let mut settings = own.clone();
    for (name, value) in
        topic.0.iter().filter(|(name, _)| *name != INTERNAL && !is_topic_only(name))
    {
        if !declaration(name).is_some_and(|field| (field.set)(&mut settings, value)) {
            // Do not fall back to the node's own retention limit, which may be lower than the topic's.
            let fallback = match name.as_str() {
                "retention_age" => {
                    settings.log.retention_age = None;
                    "applies no such limit"
                }
                "retention_bytes" => {
                    settings.log.retention_bytes = None;
                    "applies no such limit"
                }
                _ => "uses its own value",
            };
            warn!(logger, "this node cannot read a setting of the topic and {fallback}";
                "key" => name, "bytes" => value.len());
        }
    }
    if !topic.has_retention() {
        settings.log.retention_age = None;
        settings.log.retention_bytes = None;
    }
    settings.log
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_that_a_topic_may_have_changes_its_log() {
        let own = Settings::default();
        let logger = Logger::root(slog::Discard, slog::o!());
        for name in topic_setting_names() {
            let changes = |value: &&str| {
                let topic = TopicSettings([(name.to_owned(), (*value).to_owned())].into());
                overridden(&own, &topic, &logger) != own.log
            };
            assert!(["3MiB", "3h", "os", "skip"].iter().any(changes), "{name}");
        }
    }

    #[test]
    fn a_retention_that_cannot_be_read_is_not_replaced_by_the_nodes_own() {
        let mut own = Settings::default();
        own.log.retention_age = Some(std::time::Duration::from_secs(60));
        own.log.retention_bytes = Some(duramen_ops::settings::ByteSize(1 << 20));
        let unreadable =
            ["retention_age", "retention_bytes"].map(|it| (it.into(), "7 eons".into()));
        let logger = Logger::root(slog::Discard, slog::o!());
        let log = overridden(&own, &TopicSettings(unreadable.into()), &logger);
        assert_eq!((log.retention_age, log.retention_bytes), (None, None));
    }

    #[test]
    fn a_topic_accepts_the_spellings_of_a_node() {
        for (name, value, stored) in [
            ("retention_age", "1h30m", "90m"),
            ("retention_age", "none", "36500d"),
            ("retention_bytes", "10 gib", "10GiB"),
            ("retention_bytes", "none", "1048576TiB"),
            ("segment_bytes_max", "5368709120B", "5GiB"),
        ] {
            assert_eq!(to_catalogue_value(name, value).unwrap(), stored);
            assert!(is_storable(name, stored), "{stored}");
        }
    }

    #[test]
    fn a_storable_spelling_is_kept() {
        for (name, value) in [
            ("retention_age", "60s"),
            ("retention_age", ""),
            ("retention_bytes", "1.5GB"),
            ("plugins", "schema, redact"),
        ] {
            assert_eq!(to_catalogue_value(name, value).unwrap(), value);
        }
    }

    #[test]
    fn a_value_outside_the_limits_is_rejected_with_those_that_are_allowed() {
        for (name, value, advice) in [
            ("segment_bytes_max", "1KiB", "allowed is 64KiB to 64GiB"),
            ("retention_age", "1ms", "allowed is 1s to 36500d"),
            ("plugin_deadline", "0s", "allowed is 1ms to 1h"),
            ("retention_bytes", "1000", "a size with its unit"),
        ] {
            let rejected = to_catalogue_value(name, value).unwrap_err();
            assert!(rejected.starts_with(name) && rejected.contains(advice), "{rejected}");
        }
    }
}
