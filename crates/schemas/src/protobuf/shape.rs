//! Determines which JSON types the chosen message accepts, for interpreting bare strings and CSV cells.

use super::ProtobufSchema;
use crate::AllowedRootJsonTypes;
use prost_reflect::DynamicMessage;
use serde_json::{Map, Value};

impl ProtobufSchema {
    pub fn top_level(&self) -> AllowedRootJsonTypes {
        // Well-known types such as `StringValue` and `ListValue` are written in JSON as strings or arrays, not as
        // objects.
        let is_well_known = self.file.package_name() == "google.protobuf";
        AllowedRootJsonTypes { strings: is_well_known, arrays: is_well_known, objects: true }
    }

    pub fn field_accepts(&self, name: &str, value: &Value) -> bool {
        let Some(message) = &self.chosen_message else { return true };
        if message
            .get_field_by_name(name)
            .or_else(|| message.get_field_by_json_name(name))
            .is_none()
        {
            return true;
        }
        let object = Value::Object(Map::from_iter([(name.to_owned(), value.clone())]));
        DynamicMessage::deserialize(message.clone(), object).is_ok()
    }
}
