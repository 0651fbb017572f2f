//! Compiles the keywords of a JSON Schema into `CompiledSubschema`s. Unknown keywords are treated as annotations.

use super::documents::{SchemaDocuments, SubschemaRef};
use super::validate::is_equal;
use super::{
    ALL_TYPES, ANYTHING, CompiledJsonSchema, CompiledSubschema, LazyRegex, NOTHING, SubschemaId,
    TYPE_NAMES,
};
use crate::{Error, text};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::OnceLock;

/// The maximum number of subschemas in a schema and its references.
const RULES_MAX: usize = 100_000;

const BOUNDS: [&str; 13] = [
    "minimum",
    "exclusiveMinimum",
    "maximum",
    "exclusiveMaximum",
    "multipleOf",
    "minLength",
    "maxLength",
    "minItems",
    "maxItems",
    "minProperties",
    "maxProperties",
    "minContains",
    "maxContains",
];
const OTHERS: [&str; 7] = [
    "if",
    "then",
    "else",
    "contains",
    "propertyNames",
    "unevaluatedProperties",
    "unevaluatedItems",
];

struct Parser<'d> {
    documents: &'d SchemaDocuments<'d>,
    all: Vec<CompiledSubschema>,
    ids: BTreeMap<*const Value, SubschemaId>,
    /// Subschemas that have an id but have not been parsed yet, each with the property that it belongs to.
    open: Vec<(SubschemaId, SubschemaRef<'d>, &'d str)>,
    property: &'d str,
}

pub fn rules<'d>(documents: &'d SchemaDocuments<'d>) -> Result<CompiledJsonSchema, Error> {
    let all = vec![
        CompiledSubschema::default(),
        CompiledSubschema { excluded: ALL_TYPES, ..CompiledSubschema::default() },
    ];
    let mut parser =
        Parser { documents, all, ids: BTreeMap::new(), open: Vec::new(), property: "" };
    let root = parser.id_of(documents.root)?;
    while let Some((id, place, property)) = parser.open.pop() {
        parser.property = property;
        parser.all[id] = parser.rule(place).map_err(|error| error.within(property))?;
    }
    Ok(CompiledJsonSchema { all: parser.all, root, root_types: OnceLock::new() })
}

fn expected(keyword: &str, what: &str) -> Error {
    Error::new(format!("\"{keyword}\" must be {what}"))
}

/// Returns the value of a keyword if it is present, or an error if it has the wrong type.
fn typed<'v, T>(
    value: &'v Value,
    keyword: &str,
    what: &str,
    read: impl FnOnce(&'v Value) -> Option<T>,
) -> Result<Option<T>, Error> {
    value.get(keyword).map(|given| read(given).ok_or_else(|| expected(keyword, what))).transpose()
}

fn strings(value: &Value) -> Option<Vec<String>> {
    value.as_array()?.iter().map(|one| one.as_str().map(str::to_owned)).collect()
}

fn entries<'v>(
    value: &'v Value,
    keyword: &str,
) -> Result<impl Iterator<Item = (&'v String, &'v Value)> + use<'v>, Error> {
    Ok(typed(value, keyword, "an object", Value::as_object)?.into_iter().flat_map(Map::iter))
}

impl<'d> Parser<'d> {
    fn id_of(&mut self, place: SubschemaRef<'d>) -> Result<SubschemaId, Error> {
        match place.value {
            Value::Bool(true) => return Ok(ANYTHING),
            Value::Bool(false) => return Ok(NOTHING),
            Value::Object(_) if self.all.len() < RULES_MAX => {}
            Value::Object(_) => {
                return Err(Error::limit(format!("it has more than {RULES_MAX} subschemas")));
            }
            other => {
                return Err(Error::new(format!("{} is not a schema", text::describe_value(other))));
            }
        }
        Ok(*self.ids.entry(place.value).or_insert_with(|| {
            self.open.push((self.all.len(), place, self.property));
            self.all.push(CompiledSubschema::default());
            self.all.len() - 1
        }))
    }

    fn one(
        &mut self,
        place: SubschemaRef<'d>,
        keyword: &str,
    ) -> Result<Option<SubschemaId>, Error> {
        place.value.get(keyword).map(|value| self.id_of(place.inner(value))).transpose()
    }

    fn list(&mut self, place: SubschemaRef<'d>, keyword: &str) -> Result<Vec<SubschemaId>, Error> {
        let all = typed(place.value, keyword, "an array of schemas", Value::as_array)?;
        all.into_iter().flatten().map(|value| self.id_of(place.inner(value))).collect()
    }

    fn rule(&mut self, place: SubschemaRef<'d>) -> Result<CompiledSubschema, Error> {
        let mut rule = CompiledSubschema::default();
        let value = place.value;
        if let Some(reference) = typed(value, "$ref", "a string", Value::as_str)? {
            rule.all_of.push(self.id_of(self.documents.resolve(place, reference)?)?);
            if !self.documents.applies_ref_siblings(place) {
                return Ok(rule);
            }
        }
        if let Some(keyword) =
            ["$dynamicRef", "$recursiveRef"].iter().find(|it| value.get(it).is_some())
        {
            return Err(Error::new(format!("\"{keyword}\" is not supported")));
        }
        scalars(value, &mut rule)?;
        self.arrays(place, &mut rule)?;
        self.objects(place, &mut rule)?;
        rule.all_of.extend(self.list(place, "allOf")?);
        rule.any_of = self.list(place, "anyOf")?;
        rule.one_of = self.list(place, "oneOf")?;
        rule.not = self.one(place, "not")?;
        let is_alone = ["$ref", "allOf", "anyOf", "oneOf", "if", "dependentSchemas", "contains"]
            .iter()
            .all(|keyword| value.get(keyword).is_none());
        for keyword in OTHERS {
            match (keyword, self.one(place, keyword)?) {
                (_, None) => {}
                ("unevaluatedProperties", _) if value.get("additionalProperties").is_some() => {}
                ("unevaluatedProperties", Some(id)) if is_alone => rule.additional_properties = id,
                ("unevaluatedItems", _) if value.get(item_keywords(value).1).is_some() => {}
                ("unevaluatedItems", Some(id)) if is_alone => rule.items = id,
                (_, Some(id)) => drop(rule.others.insert((keyword, String::new()), id)),
            }
        }
        Ok(rule)
    }

    fn arrays(
        &mut self,
        place: SubschemaRef<'d>,
        rule: &mut CompiledSubschema,
    ) -> Result<(), Error> {
        let (first, rest) = item_keywords(place.value);
        rule.prefix_items = self.list(place, first)?;
        rule.items = self.one(place, rest)?.unwrap_or(ANYTHING);
        rule.is_unique =
            typed(place.value, "uniqueItems", "a boolean", Value::as_bool)? == Some(true);
        Ok(())
    }

    fn objects(
        &mut self,
        place: SubschemaRef<'d>,
        rule: &mut CompiledSubschema,
    ) -> Result<(), Error> {
        let value = place.value;
        let outer = self.property;
        for (name, schema) in entries(value, "properties")? {
            self.property = name;
            let id = self.id_of(place.inner(schema)).map_err(|error| error.within(name))?;
            rule.properties.insert(name.clone(), id);
            rule.defaulted.extend(schema.get("default").map(|_| name.clone()));
        }
        self.property = outer;
        for (pattern, schema) in entries(value, "patternProperties")? {
            rule.pattern_properties
                .push((LazyRegex::new(pattern), self.id_of(place.inner(schema))?));
        }
        rule.additional_properties = self.one(place, "additionalProperties")?.unwrap_or(ANYTHING);
        rule.required.extend(
            typed(value, "required", "an array of strings", strings)?.into_iter().flatten(),
        );
        for keyword in ["dependencies", "dependentRequired", "dependentSchemas"] {
            for (name, needs) in entries(value, keyword)? {
                match strings(needs) {
                    Some(all) if name.len() * all.len() > crate::limits::SCHEMA_BYTES_MAX / 16 => {
                        return Err(Error::limit(format!("\"{keyword}\" is too large")));
                    }
                    Some(all) => {
                        rule.dependent_required.extend(all.into_iter().map(|it| (name.clone(), it)))
                    }
                    None => {
                        let id = self.id_of(place.inner(needs))?;
                        rule.others.insert(("dependentSchemas", name.clone()), id);
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns the names of the keywords that describe an array's leading items and its remaining items. The names differ
/// between drafts.
fn item_keywords(value: &Value) -> (&'static str, &'static str) {
    if value["items"].is_array() { ("items", "additionalItems") } else { ("prefixItems", "items") }
}

fn scalars(value: &Value, rule: &mut CompiledSubschema) -> Result<(), Error> {
    let types = typed(value, "type", "one or more of JSON's types, such as \"string\"", |given| {
        let names = given.as_array().map_or(std::slice::from_ref(given), Vec::as_slice);
        let of =
            |name: &Value| TYPE_NAMES.iter().find(|(known, _)| name == known).map(|(_, of)| of);
        names.iter().try_fold(0, |all, name| Some(all | of(name)?))
    })?;
    rule.excluded = ALL_TYPES & !types.unwrap_or(ALL_TYPES);
    rule.values = typed(value, "enum", "an array", Value::as_array)?.cloned();
    if let Some(only) = value.get("const") {
        let is_listed =
            rule.values.as_ref().is_none_or(|values| values.iter().any(|it| is_equal(it, only)));
        rule.values = Some(Vec::from_iter(is_listed.then(|| only.clone())));
    }
    rule.pattern = typed(value, "pattern", "a string", Value::as_str)?.map(LazyRegex::new);
    for keyword in BOUNDS.into_iter().filter(|keyword| !value[keyword].is_boolean()) {
        rule.bounds
            .extend(typed(value, keyword, "a number", Value::as_f64)?.map(|it| (keyword, it)));
    }
    // In draft 4, `exclusiveMinimum` and `exclusiveMaximum` are booleans that modify `minimum` and `maximum`.
    for (flag, keyword) in [("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")] {
        if value[flag] == true
            && let Some(bound) = rule.bounds.remove(keyword)
        {
            rule.bounds.insert(flag, bound);
        }
    }
    Ok(())
}
