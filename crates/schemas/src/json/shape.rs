//! Determines which JSON types a schema accepts, for interpreting bare strings and CSV cells.

use super::validate::type_of;
use super::{ALL_TYPES, ANYTHING, ARRAY, OBJECT, RuleId, Rules, STRING, Types};
use crate::limits::{Budget, deeper};
use crate::{Error, TopLevel};
use serde_json::Value;

impl Rules {
    pub fn top_level(&self) -> TopLevel {
        let find = || self.intended_types(self.root, &mut Budget::default(), 0).unwrap_or(0);
        let types = *self.root_types.get_or_init(find);
        TopLevel {
            strings: types & STRING != 0,
            arrays: types & ARRAY != 0,
            objects: types & OBJECT != 0,
        }
    }

    /// Returns the types that a rule is meant for. One with `properties` and no `type` accepts any string too, but a
    /// line of text is then a mistake and not a record.
    fn intended_types(
        &self,
        id: RuleId,
        budget: &mut Budget,
        depth: usize,
    ) -> Result<Types, Error> {
        let rule = &self.all[id];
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

    pub fn field_takes(&self, name: &str, value: &Value) -> bool {
        // If a limit is exceeded, the cell is left unchanged, and validating the record reports the limit.
        self.property_takes(self.root, name, value, &mut Budget::default(), 0).unwrap_or(true)
    }

    fn property_takes(
        &self,
        id: RuleId,
        name: &str,
        value: &Value,
        budget: &mut Budget,
        depth: usize,
    ) -> Result<bool, Error> {
        let rule = &self.all[id];
        let depth = deeper(depth)?;
        budget.spend(1)?;
        let mut takes = rule.types() & OBJECT != 0;
        for property in rule.of_property(name, budget)? {
            takes = takes && self.accepts(property, value, budget, depth)?;
        }
        for part in &rule.all_of {
            takes = takes && self.property_takes(*part, name, value, budget, depth)?;
        }
        for branches in rule.alternatives() {
            let mut some_takes = false;
            for branch in branches {
                some_takes =
                    some_takes || self.property_takes(*branch, name, value, budget, depth)?;
            }
            takes = takes && some_takes;
        }
        Ok(takes)
    }
}
