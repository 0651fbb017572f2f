//! Works around two bugs in `prost-reflect`'s JSON conversion of floats: it prints a non-finite `FloatValue` or
//! `DoubleValue` as null, and it rejects the printed form of the largest `float`.

use prost_reflect::{DynamicMessage, Kind, ReflectMessage, Value};
use serde_json::Value as Json;

const FLOAT_VALUE: &str = "google.protobuf.FloatValue";
const DOUBLE_VALUE: &str = "google.protobuf.DoubleValue";

/// Corrects the non-finite `FloatValue` and `DoubleValue` fields in `json`, the JSON form of `message`. `prost-reflect`
/// prints them as null, as if they were unset, so this writes `NaN`, `Infinity` or `-Infinity` instead. Returns whether
/// `json` changed.
pub fn name_non_finite(json: &mut Json, message: &DynamicMessage) -> bool {
    if matches!(message.descriptor().full_name(), FLOAT_VALUE | DOUBLE_VALUE) {
        let Some(value) = message.get_field_by_number(1) else { return false };
        let name = match value.as_f32().map(f64::from).or(value.as_f64()) {
            Some(f64::INFINITY) => "Infinity",
            Some(f64::NEG_INFINITY) => "-Infinity",
            Some(number) if number.is_nan() => "NaN",
            _ => return false,
        };
        *json = name.into();
        return true;
    }
    let mut has_changed = false;
    for (field, value) in message.fields() {
        has_changed |= name_non_finite_in(json.get_mut(field.name()), value);
    }
    for (extension, value) in message.extensions() {
        has_changed |= name_non_finite_in(json.get_mut(extension.json_name()), value);
    }
    has_changed
}

fn name_non_finite_in(json: Option<&mut Json>, value: &Value) -> bool {
    let Some(json) = json else { return false };
    let mut has_changed = false;
    match value {
        Value::Message(message) => has_changed = name_non_finite(json, message),
        Value::List(items) => {
            for (index, item) in items.iter().enumerate() {
                has_changed |= name_non_finite_in(json.get_mut(index), item);
            }
        }
        Value::Map(entries) => {
            for (key, entry) in entries {
                let name = match key.as_str() {
                    Some(text) => text.to_owned(),
                    None => Value::from(key.clone()).to_string(),
                };
                has_changed |= name_non_finite_in(json.get_mut(name), entry);
            }
        }
        _ => {}
    }
    has_changed
}

/// Replaces 3.4028235e38 in `float` fields with the exact value of `f32::MAX`, and returns whether `json` changed.
/// `f32::MAX` is printed as that slightly larger number, which `prost-reflect` would reject as out of range.
pub fn round_largest(json: &mut Json, kind: &Kind) -> bool {
    let is_float = match kind {
        Kind::Message(message) => message.full_name() == FLOAT_VALUE,
        other => *other == Kind::Float,
    };
    if let Some(number) = json.as_f64()
        && is_float
        && (number as f32).abs() == f32::MAX
    {
        *json = f64::from(number as f32).into();
        return true;
    }
    let mut has_changed = false;
    match (json, kind) {
        (Json::Array(items), _) => {
            for item in items {
                has_changed |= round_largest(item, kind);
            }
        }
        (Json::Object(members), Kind::Message(message)) => {
            for (name, member) in members {
                let field = if message.is_map_entry() {
                    Some(message.map_entry_value_field())
                } else {
                    message.get_field_by_json_name(name).or_else(|| message.get_field_by_name(name))
                };
                has_changed |= field.is_some_and(|it| round_largest(member, &it.kind()));
            }
        }
        _ => {}
    }
    has_changed
}
