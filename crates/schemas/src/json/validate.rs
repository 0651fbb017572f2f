//! Validates values against a JSON Schema.

use super::{
    ARRAY, BOOLEAN, CompiledJsonSchema, CompiledSubschema, FRACTION, INTEGER, JsonTypeSet, NOTHING,
    NULL, OBJECT, STRING, SubschemaId, type_names,
};
use crate::limits::{SchemaWorkBudget, deeper};
use crate::{Error, text};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

pub fn type_of(value: &Value) -> JsonTypeSet {
    match value {
        Value::Null => NULL,
        Value::Bool(_) => BOOLEAN,
        Value::Number(_) if value.as_f64().is_some_and(|number| number.fract() == 0.0) => INTEGER,
        Value::Number(_) => FRACTION,
        Value::String(_) => STRING,
        Value::Array(_) => ARRAY,
        Value::Object(_) => OBJECT,
    }
}

/// Returns whether `number` is a multiple of `divisor`, within a tolerance, because decimal fractions are not exact in
/// binary.
pub fn is_multiple(number: f64, divisor: f64) -> bool {
    let times = number / divisor;
    (times - times.round()).abs() <= times.abs() * 4.0 * f64::EPSILON
}

/// Returns whether two values are equal by JSON Schema's rules, under which `1` equals `1.0` at any nesting depth.
pub fn is_equal(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Number(one), Value::Number(other)) => {
            one == other
                || text::integer_of(one).is_some_and(|it| text::integer_of(other) == Some(it))
        }
        (Value::Array(one), Value::Array(other)) => {
            one.len() == other.len()
                && one.iter().zip(other).all(|(one, other)| is_equal(one, other))
        }
        (Value::Object(one), Value::Object(other)) => {
            one.len() == other.len()
                && one
                    .iter()
                    .all(|(key, one)| other.get(key).is_some_and(|other| is_equal(one, other)))
        }
        _ => one == other,
    }
}

impl CompiledJsonSchema {
    pub(super) fn validate(
        &self,
        id: SubschemaId,
        value: &Value,
        budget: &mut SchemaWorkBudget,
        depth: usize,
    ) -> Result<(), Error> {
        let subschema = &self.subschemas[id];
        let depth = deeper(depth)?;
        budget.spend(1 + subschema.values.as_ref().map_or(0, Vec::len) / 16)?;
        let found = || text::describe_value(value);
        if subschema.excluded & type_of(value) != 0 {
            return Err(Error::new(match id {
                NOTHING => "the schema does not permit it".into(),
                _ => format!("expected {}, found {}", type_names(subschema.types()), found()),
            }));
        }
        if subschema.values.as_ref().is_some_and(|all| !all.iter().any(|one| is_equal(one, value)))
        {
            return Err(Error::new(format!("{} is not one of the permitted values", found())));
        }
        check_bounds(subschema, value, budget)?;
        match value {
            Value::String(text) => match &subschema.pattern {
                Some(pattern) if !pattern.matches(text, budget)? => {
                    return Err(Error::new(format!("{} does not match {}", found(), pattern.text)));
                }
                _ => {}
            },
            Value::Array(items) => self.validate_items(subschema, items, budget, depth)?,
            Value::Object(_) => self.validate_properties(subschema, value, budget, depth)?,
            _ => {}
        }
        self.validate_combinators(subschema, value, budget, depth)
    }

    pub(super) fn accepts(
        &self,
        id: SubschemaId,
        value: &Value,
        budget: &mut SchemaWorkBudget,
        depth: usize,
    ) -> Result<bool, Error> {
        match self.validate(id, value, budget, depth) {
            Err(error) if error.is_limit() => Err(error),
            checked => Ok(checked.is_ok()),
        }
    }

    fn validate_combinators(
        &self,
        subschema: &CompiledSubschema,
        value: &Value,
        budget: &mut SchemaWorkBudget,
        depth: usize,
    ) -> Result<(), Error> {
        subschema.all_of.iter().try_for_each(|part| self.validate(*part, value, budget, depth))?;
        for (keyword, branches) in [("anyOf", &subschema.any_of), ("oneOf", &subschema.one_of)] {
            let mut fitting = 0;
            for branch in branches {
                fitting += usize::from(self.accepts(*branch, value, budget, depth)?);
            }
            let mut of_type =
                branches.iter().filter(|id| self.subschemas[**id].excluded & type_of(value) == 0);
            if let (0, Some(only), None) = (fitting, of_type.next(), of_type.next()) {
                return self.validate(*only, value, budget, depth);
            }
            if fitting == 0 && !branches.is_empty() || fitting > 1 && keyword == "oneOf" {
                return Err(Error::new(format!("it fits {fitting} of the schemas of {keyword}")));
            }
        }
        if subschema.not.map(|not| self.accepts(not, value, budget, depth)).transpose()?
            == Some(true)
        {
            return Err(Error::new("it fits the schema of \"not\""));
        }
        if let Some(condition) = subschema.other("if") {
            let branch =
                if self.accepts(condition, value, budget, depth)? { "then" } else { "else" };
            subschema
                .other(branch)
                .map(|id| self.validate(id, value, budget, depth))
                .transpose()?;
        }
        let unchecked = if value.is_array() { "unevaluatedItems" } else { "unevaluatedProperties" };
        if (value.is_array() || value.is_object()) && subschema.other(unchecked).is_some() {
            return Err(Error::limit(format!(
                "{unchecked} beside other subschemas cannot be checked"
            )));
        }
        Ok(())
    }

    fn validate_items(
        &self,
        subschema: &CompiledSubschema,
        items: &[Value],
        budget: &mut SchemaWorkBudget,
        depth: usize,
    ) -> Result<(), Error> {
        let mut seen = BTreeSet::new();
        let mut contained = 0.0;
        for (index, item) in items.iter().enumerate() {
            let within = |error: Error| error.within(&format!("[{index}]"));
            self.validate(subschema.item_subschema(index), item, budget, depth).map_err(within)?;
            if subschema.is_unique {
                let text = text::with_plain_integers(item).to_string();
                budget.spend(text.len() / 16)?;
                if !seen.insert(text) {
                    return Err(within(Error::new("it occurs twice")));
                }
            }
            if let Some(wanted) = subschema.other("contains") {
                contained += f64::from(self.accepts(wanted, item, budget, depth)?);
            }
        }
        let bound = |keyword, default| subschema.bounds.get(keyword).copied().unwrap_or(default);
        let permitted = bound("minContains", 1.0)..=bound("maxContains", f64::INFINITY);
        if subschema.other("contains").is_some() && !permitted.contains(&contained) {
            return Err(Error::new(format!("{contained} items fit the schema of \"contains\"")));
        }
        Ok(())
    }

    fn validate_properties(
        &self,
        subschema: &CompiledSubschema,
        value: &Value,
        budget: &mut SchemaWorkBudget,
        depth: usize,
    ) -> Result<(), Error> {
        budget.spend(subschema.required.len() + subschema.dependent_required.len())?;
        let has = |name: &String| value.get(name).is_some();
        let dependent = subschema
            .dependent_required
            .iter()
            .filter(|(name, _)| has(name))
            .map(|(_, other)| other);
        if let Some(missing) = subschema.required.iter().chain(dependent).find(|name| !has(name)) {
            return Err(Error::new("it is required").within(missing));
        }
        for (name, property) in value.as_object().into_iter().flat_map(Map::iter) {
            let within = |error: Error| error.within(name);
            for id in subschema.property_subschemas(name, budget)? {
                self.validate(id, property, budget, depth).map_err(within)?;
            }
            if let Some(names) = subschema.other("propertyNames") {
                self.validate(names, &name.as_str().into(), budget, depth).map_err(within)?;
            }
            if let Some(id) = subschema.other_keywords.get(&("dependentSchemas", name.clone())) {
                self.validate(*id, value, budget, depth)?;
            }
        }
        Ok(())
    }
}

fn check_bounds(
    subschema: &CompiledSubschema,
    value: &Value,
    budget: &mut SchemaWorkBudget,
) -> Result<(), Error> {
    for (keyword, bound) in &subschema.bounds {
        let measure = match (*keyword, value) {
            ("minLength" | "maxLength", Value::String(text)) => {
                budget.spend(text.len() / 64)?;
                text.chars().count() as f64
            }
            ("minItems" | "maxItems", Value::Array(items)) => items.len() as f64,
            ("minProperties" | "maxProperties", Value::Object(all)) => all.len() as f64,
            (
                "minimum" | "exclusiveMinimum" | "maximum" | "exclusiveMaximum" | "multipleOf",
                Value::Number(number),
            ) => number.as_f64().unwrap_or_default(),
            _ => continue,
        };
        let holds = match *keyword {
            "multipleOf" => is_multiple(measure, *bound),
            "exclusiveMinimum" => measure > *bound,
            "exclusiveMaximum" => measure < *bound,
            keyword if keyword.starts_with("min") => measure >= *bound,
            _ => measure <= *bound,
        };
        if !holds {
            return Err(Error::new(format!("{keyword} is {bound}, found {measure}")));
        }
    }
    Ok(())
}
