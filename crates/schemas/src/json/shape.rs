//! Determines which JSON types a schema accepts, for interpreting bare strings and CSV cells.

use super::validate::type_of;
use super::{
    ALL_TYPES, ANYTHING, ARRAY, CompiledJsonSchema, JsonTypeSet, OBJECT, STRING, SubschemaId,
};
use crate::limits::{SchemaWorkBudget, deeper};
use crate::{AllowedRootJsonTypes, Error};
use serde_json::Value;

impl CompiledJsonSchema {
    pub fn top_level(&self) -> AllowedRootJsonTypes {
        let find =
            || self.intended_types(self.root, &mut SchemaWorkBudget::default(), 0).unwrap_or(0);
        let types = *self.root_types.get_or_init(find);
        AllowedRootJsonTypes {
            strings: types & STRING != 0,
            arrays: types & ARRAY != 0,
            objects: types & OBJECT != 0,
        }
    }

    /// Returns the JSON types that a subschema is evidently meant for, which may be fewer than it formally accepts. For
    /// example, a subschema with `properties` but no `type` accepts any string, yet is meant for objects. A line of
    /// plain text should then be rejected instead of being stored as a string record.
    fn intended_types(
        &self,
        id: SubschemaId,
        budget: &mut SchemaWorkBudget,
        depth: usize,
    ) -> Result<JsonTypeSet, Error> {
        let rule = &self.subschemas[id];
        let depth = deeper(depth)?;
        budget.spend(1 + rule.values.as_ref().map_or(0, Vec::len))?;
        let mut types = rule.types();
        if types == ALL_TYPES && !(rule.properties.is_empty() && rule.required.is_empty()) {
            types = OBJECT;
        } else if types == ALL_TYPES && (rule.items != ANYTHING || !rule.prefix_items.is_empty()) {
            types = ARRAY;
        }
        if let Some(values) = &rule.values {
            types &= values.iter().fold(0, |all, value| all | type_of(value));
        }
        for part in &rule.all_of {
            types &= self.intended_types(*part, budget, depth)?;
        }
        for branches in rule.alternatives() {
            let mut of_branches = 0;
            for branch in branches {
                of_branches |= self.intended_types(*branch, budget, depth)?;
            }
            types &= of_branches;
        }
        Ok(types)
    }

    pub fn field_accepts(&self, name: &str, value: &Value) -> bool {
        // If the check exceeds a limit, accept the CSV cell as it is. Validating the whole record reports that error.
        self.property_accepts(self.root, name, value, &mut SchemaWorkBudget::default(), 0)
            .unwrap_or(true)
    }

    fn property_accepts(
        &self,
        id: SubschemaId,
        name: &str,
        value: &Value,
        budget: &mut SchemaWorkBudget,
        depth: usize,
    ) -> Result<bool, Error> {
        let rule = &self.subschemas[id];
        let depth = deeper(depth)?;
        budget.spend(1)?;
        let mut takes = rule.types() & OBJECT != 0;
        for property in rule.property_subschemas(name, budget)? {
            takes = takes && self.accepts(property, value, budget, depth)?;
        }
        for part in &rule.all_of {
            takes = takes && self.property_accepts(*part, name, value, budget, depth)?;
        }
        for branches in rule.alternatives() {
            let mut some_takes = false;
            for branch in branches {
                some_takes =
                    some_takes || self.property_accepts(*branch, name, value, budget, depth)?;
            }
            takes = takes && some_takes;
        }
        Ok(takes)
    }
}
