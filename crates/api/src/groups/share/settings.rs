//! The settings of a share group. Their names, defaults and meanings are the same as in Kafka, but Kafka's brokers
//! enforce narrower bounds.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The declaration of a share group setting.
#[derive(Debug)]
pub struct ShareSettingDefinition {
    pub name: &'static str,
    pub default: &'static str,
    /// The valid range, if the setting is numeric.
    pub bounds: Option<RangeInclusive<u32>>,
}

const fn setting(
    name: &'static str,
    default: &'static str,
    bounds: Option<RangeInclusive<u32>>,
) -> ShareSettingDefinition {
    ShareSettingDefinition { name, default, bounds }
}

const AUTO_OFFSET_RESET: ShareSettingDefinition =
    setting("share.auto.offset.reset", "latest", None);
const DELIVERY_COUNT_LIMIT: ShareSettingDefinition =
    setting("share.delivery.count.limit", "5", Some(2..=25));
const HEARTBEAT: ShareSettingDefinition =
    setting("share.heartbeat.interval.ms", "5000", Some(100..=15_000));
const ISOLATION: ShareSettingDefinition =
    setting("share.isolation.level", "read_uncommitted", None);
const RECORD_LOCKS_MAX: ShareSettingDefinition =
    setting("share.partition.max.record.locks", "2000", Some(100..=4_000));
const LOCK_DURATION: ShareSettingDefinition =
    setting("share.record.lock.duration.ms", "30000", Some(1_000..=3_600_000));
const RENEW: ShareSettingDefinition = setting("share.renew.acknowledge.enable", "true", None);
const SESSION: ShareSettingDefinition =
    setting("share.session.timeout.ms", "45000", Some(1_000..=60_000));

/// All share group settings, sorted by name.
pub static SHARE_SETTINGS: [ShareSettingDefinition; 8] = [
    AUTO_OFFSET_RESET,
    DELIVERY_COUNT_LIMIT,
    HEARTBEAT,
    ISOLATION,
    RECORD_LOCKS_MAX,
    LOCK_DURATION,
    RENEW,
    SESSION,
];

/// The maximum length of a setting's value, in bytes.
const VALUE_BYTES_MAX: usize = 64;

/// The settings that were explicitly set for a group, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareSettingOverrides(pub BTreeMap<String, String>);

/// Where a share group starts reading in a partition that it has never read before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShareOffsetReset {
    Latest,
    Earliest,
    /// The group starts at the first record that is younger than this duration.
    Ago(Duration),
}

/// The parsed settings of a share group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareGroupConfig {
    pub begin: ShareOffsetReset,
    pub deliveries_max: u16,
    pub heartbeat: Duration,
    pub reads_committed: bool,
    /// The maximum number of unsettled records per partition.
    pub locks_max: u32,
    pub lock: Duration,
    pub may_renew: bool,
    pub session_timeout: Duration,
}

impl Default for ShareGroupConfig {
    fn default() -> Self {
        Self {
            begin: ShareOffsetReset::Latest,
            deliveries_max: 5,
            heartbeat: Duration::from_secs(5),
            reads_committed: false,
            locks_max: 2_000,
            lock: Duration::from_secs(30),
            may_renew: true,
            session_timeout: Duration::from_secs(45),
        }
    }
}

impl ShareSettingOverrides {
    /// Parses and validates the settings.
    ///
    /// # Errors
    /// Returns a message that names the invalid setting and its valid values.
    pub fn to_config(&self) -> Result<ShareGroupConfig, String> {
        let is_known = |name: &&String| SHARE_SETTINGS.iter().any(|known| known.name == **name);
        if let Some(name) = self.0.keys().find(|name| !is_known(name)) {
            let all = SHARE_SETTINGS.each_ref().map(|known| known.name).join(", ");
            return Err(format!("{name:.64} would have no effect here; groups have: {all}"));
        }
        let millis = |of| self.number(of).map(|number| Duration::from_millis(number.into()));
        let config = ShareGroupConfig {
            begin: parse_offset_reset(self.text(&AUTO_OFFSET_RESET)).ok_or_else(|| {
                invalid_value_message(
                    &AUTO_OFFSET_RESET,
                    "latest, earliest, or by_duration: with a duration such as PT1H",
                )
            })?,
            deliveries_max: self.number(&DELIVERY_COUNT_LIMIT)? as u16,
            heartbeat: millis(&HEARTBEAT)?,
            reads_committed: self.choice(&ISOLATION, "read_committed", "read_uncommitted")?,
            locks_max: self.number(&RECORD_LOCKS_MAX)?,
            lock: millis(&LOCK_DURATION)?,
            may_renew: self.choice(&RENEW, "true", "false")?,
            session_timeout: millis(&SESSION)?,
        };
        if config.session_timeout <= config.heartbeat {
            return Err(invalid_value_message(
                &SESSION,
                &format!("greater than {}", HEARTBEAT.name),
            ));
        }
        Ok(config)
    }

    /// Returns the effective value, or an empty string if the value is too long to be valid.
    fn text(&self, of: &ShareSettingDefinition) -> &str {
        let text = self.0.get(of.name).map_or(of.default, String::as_str);
        if text.len() <= VALUE_BYTES_MAX { text.trim() } else { "" }
    }

    fn number(&self, of: &ShareSettingDefinition) -> Result<u32, String> {
        let bounds = of.bounds.clone().unwrap_or(0..=0);
        let number = self.text(of).parse().ok().filter(|number| bounds.contains(number));
        number.ok_or_else(|| {
            invalid_value_message(of, &format!("from {} to {}", bounds.start(), bounds.end()))
        })
    }

    fn choice(&self, of: &ShareSettingDefinition, yes: &str, no: &str) -> Result<bool, String> {
        let is = |word: &str| self.text(of).eq_ignore_ascii_case(word);
        if is(yes) || is(no) {
            Ok(is(yes))
        } else {
            Err(invalid_value_message(of, &format!("{yes} or {no}")))
        }
    }
}

fn invalid_value_message(of: &ShareSettingDefinition, expected: &str) -> String {
    format!("{} must be {expected}", of.name)
}

fn parse_offset_reset(text: &str) -> Option<ShareOffsetReset> {
    match text {
        "latest" => Some(ShareOffsetReset::Latest),
        "earliest" => Some(ShareOffsetReset::Earliest),
        _ => iso_duration(text.strip_prefix("by_duration:")?).map(ShareOffsetReset::Ago),
    }
}

/// Parses an ISO 8601 duration of the form `PnDTnHnMn.nS`, in which each component is optional.
fn iso_duration(text: &str) -> Option<Duration> {
    let text = text.to_ascii_uppercase();
    let text = text.strip_prefix('P').filter(|rest| !rest.is_empty() && !rest.ends_with('T'))?;
    let (days, time) = text.split_once('T').unwrap_or((text, ""));
    let mut seconds = 0.0;
    let units = [&[('D', 86_400.0)][..], &[('H', 3_600.0), ('M', 60.0), ('S', 1.0)]];
    for (mut rest, units) in [days, time].into_iter().zip(units) {
        for (unit, factor) in units {
            let Some((number, after)) = rest.split_once(*unit) else { continue };
            let is_digit = |c: char| c.is_ascii_digit() || c == '.' && *unit == 'S';
            if !number.chars().all(is_digit) {
                return None;
            }
            seconds += factor * number.parse::<f64>().ok()?;
            rest = after;
        }
        if !rest.is_empty() {
            return None;
        }
    }
    Duration::try_from_secs_f64(seconds).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn terms(name: &str, value: &str) -> Result<ShareGroupConfig, String> {
        ShareSettingOverrides([(name.into(), value.into())].into()).to_config()
    }

    #[test]
    fn the_defaults_that_clients_see_are_those_in_effect() {
        assert_eq!(ShareSettingOverrides::default().to_config(), Ok(ShareGroupConfig::default()));
    }

    #[test]
    fn a_wrong_setting_is_named_with_what_it_may_be() {
        for (name, value, expected) in [
            (LOCK_DURATION.name, "10", "from 1000 to"),
            (ISOLATION.name, "all", "read_committed or"),
            (SESSION.name, "5000", "greater than"),
            (AUTO_OFFSET_RESET.name, "by_duration:P1Y", "such as PT1H"),
            (AUTO_OFFSET_RESET.name, "by_duration:PT-1H", "such as PT1H"),
            (AUTO_OFFSET_RESET.name, "by_duration:PT", "such as PT1H"),
            ("errors.deadletterqueue.topic.name", "dead", "no effect"),
        ] {
            let error = terms(name, value).unwrap_err();
            assert!(error.contains(name) && error.contains(expected), "{error}");
        }
    }

    proptest! {
        #[test]
        fn a_duration_is_the_sum_of_its_parts(d in 0..99_u64, h in 0..99_u64, s in 0..999_u64) {
            let read = terms(AUTO_OFFSET_RESET.name, &format!("by_duration:P{d}DT{h}H{s}.5S")).unwrap().begin;
            let expected = Duration::from_millis(((d * 24 + h) * 3_600 + s) * 1_000 + 500);
            prop_assert_eq!(read, ShareOffsetReset::Ago(expected));
        }

        #[test]
        fn a_duration_has_a_number(text in "[PTDHMS.é-]{0,8}") {
            prop_assert_eq!(iso_duration(&text), None);
        }
    }
}
