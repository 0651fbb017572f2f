//! Converts Kafka's retention and segment settings, which are plain numbers, to and from duramen's own (native)
//! settings, which have units. Only the native settings take effect.

use super::{TopicDefaults, key_of};
use duramen_metadata::cluster::{TopicSettings, UNLIMITED};
use std::time::Duration;

/// Unit suffixes with their size in milliseconds or bytes, largest first.
type UnitTable = [(&'static str, u64); 5];
const AGES: UnitTable =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];
const SIZES: UnitTable =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];
/// The longest duration that a node accepts in a setting: 100 years.
const AGE_MS_MAX: u64 = 36_500 * 86_400_000;
const SEGMENT_BYTES_MAX: u64 = 64 << 30;
/// The value that means "unlimited" in Kafka.
const NO_LIMIT: &str = "-1";

/// Stores the value of a Kafka setting in the equivalent native setting. If the conversion is lossy, the original
/// number is stored too, so that the client reads back what it has set.
pub fn write(
    settings: &mut TopicSettings,
    name: &str,
    kafka_value: &str,
    defaults: &TopicDefaults,
) {
    let effect = to_native_value(name, kafka_value, defaults);
    if effect.as_ref().and_then(|effect| to_kafka_value(name, effect)).as_deref()
        != Some(kafka_value)
    {
        settings.0.insert(name.into(), kafka_value.into());
    }
    settings.0.extend(effect.map(|effect| (key_of(name).to_owned(), effect)));
}

/// Returns the topic's own value for the Kafka setting `name`. This is the number that the client originally set, as
/// long as that number still corresponds to the native setting. Otherwise it is converted from the native setting.
pub fn read(settings: &TopicSettings, name: &str, defaults: &TopicDefaults) -> Option<String> {
    let now = settings.0.get(key_of(name)).and_then(|effect| to_kafka_value(name, effect));
    let kafka_value = settings.0.get(name).filter(|kafka_value| {
        to_native_value(name, kafka_value, defaults)
            .and_then(|effect| to_kafka_value(name, &effect))
            == now
    });
    kafka_value.cloned().or(now)
}

/// Returns the node's default for the topic setting `name`, in Kafka's format.
pub fn inherited(name: &str, defaults: &TopicDefaults) -> String {
    let number = match name {
        "retention.ms" => defaults.retention_age.map(millis),
        "retention.bytes" => defaults.retention_bytes,
        "segment.ms" => defaults.segment_age.map(millis),
        _ => Some(defaults.segment_bytes),
    };
    number.map_or_else(|| NO_LIMIT.into(), |number| number.to_string())
}

/// Converts a setting's value from Kafka's format to duramen's. Returns `None` if the node's default applies.
pub fn to_native_value(name: &str, kafka_value: &str, defaults: &TopicDefaults) -> Option<String> {
    let number = kafka_value.parse::<u64>().ok();
    if let Some((unlimited, from)) = unlimited(name)
        && number.is_none_or(|number| number >= from)
    {
        return Some(unlimited.into());
    }
    // A segment must have room for the largest allowed batch, plus a margin.
    let segment_bytes_min = (defaults.batch_bytes_max + (64 << 10)).min(defaults.segment_bytes);
    Some(match name {
        "retention.ms" => quantity(number?, &AGES),
        "retention.bytes" => quantity(number?, &SIZES),
        "segment.ms" => quantity(number?.clamp(1, AGE_MS_MAX), &AGES),
        _ => quantity(number?.min(SEGMENT_BYTES_MAX).max(segment_bytes_min), &SIZES),
    })
}

/// Converts a setting's value from duramen's format, which has a unit, to Kafka's plain number.
pub fn to_kafka_value(name: &str, effect: &str) -> Option<String> {
    let number = number(effect)?;
    let is_unlimited = unlimited(name).is_some_and(|(_, from)| number >= from);
    Some(if is_unlimited { NO_LIMIT.into() } else { number.to_string() })
}

/// For a retention setting, returns the native value that means "unlimited", as text and as a number.
fn unlimited(name: &str) -> Option<(&'static str, u64)> {
    let (_, value) = UNLIMITED.into_iter().find(|(key, _)| *key == key_of(name))?;
    Some((value, number(value)?))
}

/// Parses a size into bytes, or a duration into milliseconds.
fn number(value: &str) -> Option<u64> {
    let single_setting = TopicSettings([(String::new(), value.to_owned())].into());
    single_setting.bytes("").or_else(|| single_setting.duration("").map(millis))
}

fn millis(age: Duration) -> u64 {
    age.as_millis() as u64
}

/// Formats a duration as a topic's setting has it.
pub fn show_age(ms: u64) -> String {
    quantity(ms, &AGES)
}

/// Formats a size as a topic's setting has it.
pub fn show_size(bytes: u64) -> String {
    quantity(bytes, &SIZES)
}

/// Formats a size or duration with a unit suffix. The catalogue requires the count of units to fit in a `u32`. This
/// function uses the largest unit that gives an exact count in that range, and rounds up if there is no such unit.
fn quantity(number: u64, units: &UnitTable) -> String {
    let fits = |unit: u64| number.div_ceil(unit) <= u64::from(u32::MAX);
    let whole = units.iter().find(|(_, unit)| number.is_multiple_of(*unit) && fits(*unit));
    let (name, unit) =
        whole.or_else(|| units.iter().rev().find(|(_, unit)| fits(*unit))).unwrap_or(&units[0]);
    format!("{}{name}", number.div_ceil(*unit))
}
