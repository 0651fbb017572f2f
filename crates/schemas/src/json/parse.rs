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
const SUBSCHEMAS_MAX: usize = 100_000;

const BOUND_KEYWORDS: [&str; 13] = [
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
const OTHER_KEYWORDS: [&str; 7] = [
    "if",
    "then",
    "else",
    "contains",
    "propertyNames",
    "unevaluatedProperties",
    "unevaluatedItems",
];

struct JsonSchemaCompiler<'d> {
    documents: &'d SchemaDocuments<'d>,
    subschemas: Vec<CompiledSubschema>,
    ids: BTreeMap<*const Value, SubschemaId>,
    /// Subschemas that have an id but have not been parsed yet, each with the property that it belongs to.
    pending: Vec<(SubschemaId, SubschemaRef<'d>, &'d str)>,
    property: &'d str,
}

pub fn compile<'d>(documents: &'d SchemaDocuments<'d>) -> Result<CompiledJsonSchema, Error> {
    let all = vec![
        CompiledSubschema::default(),
        CompiledSubschema { excluded: ALL_TYPES, ..CompiledSubschema::default() },
    ];
    let mut parser = JsonSchemaCompiler {
        documents,
        subschemas: all,
        ids: BTreeMap::new(),
        pending: Vec::new(),
        property: "",
    };
    let root = parser.id_of(documents.root)?;
    while let Some((id, subschema, property)) = parser.pending.pop() {
        parser.property = property;
        parser.subschemas[id] =
            parser.compile_subschema(subschema).map_err(|error| error.within(property))?;
    }
    Ok(CompiledJsonSchema { subschemas: parser.subschemas, root, root_types: OnceLock::new() })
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

impl<'d> JsonSchemaCompiler<'d> {
    fn id_of(&mut self, subschema: SubschemaRef<'d>) -> Result<SubschemaId, Error> {
        match subschema.value {
            Value::Bool(true) => return Ok(ANYTHING),
            Value::Bool(false) => return Ok(NOTHING),
            Value::Object(_) if self.subschemas.len() < SUBSCHEMAS_MAX => {}
            Value::Object(_) => {
                return Err(Error::limit(format!("it has more than {SUBSCHEMAS_MAX} subschemas")));
            }
            other => {
                return Err(Error::new(format!("{} is not a schema", text::describe_value(other))));
            }
        }
        Ok(*self.ids.entry(subschema.value).or_insert_with(|| {
            self.pending.push((self.subschemas.len(), subschema, self.property));
            self.subschemas.push(CompiledSubschema::default());
            self.subschemas.len() - 1
        }))
    }

    fn optional_subschema(
        &mut self,
        subschema: SubschemaRef<'d>,
        keyword: &str,
    ) -> Result<Option<SubschemaId>, Error> {
        subschema.value.get(keyword).map(|value| self.id_of(subschema.inner(value))).transpose()
    }

    fn list(
        &mut self,
        subschema: SubschemaRef<'d>,
        keyword: &str,
    ) -> Result<Vec<SubschemaId>, Error> {
        let all = typed(subschema.value, keyword, "an array of schemas", Value::as_array)?;
        all.into_iter().flatten().map(|value| self.id_of(subschema.inner(value))).collect()
    }

    fn compile_subschema(
        &mut self,
        subschema: SubschemaRef<'d>,
    ) -> Result<CompiledSubschema, Error> {
        let mut compiled = CompiledSubschema::default();
        let value = subschema.value;
        if let Some(reference) = typed(value, "$ref", "a string", Value::as_str)? {
            compiled.all_of.push(self.id_of(self.documents.resolve(subschema, reference)?)?);
            if !self.documents.applies_ref_siblings(subschema) {
                return Ok(compiled);
            }
        }
        if let Some(keyword) =
            ["$dynamicRef", "$recursiveRef"].iter().find(|it| value.get(it).is_some())
        {
            return Err(Error::new(format!("\"{keyword}\" is not supported")));
        }
        scalars(value, &mut compiled)?;
        self.arrays(subschema, &mut compiled)?;
        self.objects(subschema, &mut compiled)?;
        compiled.all_of.extend(self.list(subschema, "allOf")?);
        compiled.any_of = self.list(subschema, "anyOf")?;
        compiled.one_of = self.list(subschema, "oneOf")?;
        compiled.not = self.optional_subschema(subschema, "not")?;
        let is_alone = ["$ref", "allOf", "anyOf", "oneOf", "if", "dependentSchemas", "contains"]
            .iter()
            .all(|keyword| value.get(keyword).is_none());
        for keyword in OTHER_KEYWORDS {
            match (keyword, self.optional_subschema(subschema, keyword)?) {
                (_, None) => {}
                ("unevaluatedProperties", _) if value.get("additionalProperties").is_some() => {}
                ("unevaluatedProperties", Some(id)) if is_alone => {
                    compiled.additional_properties = id
                }
                ("unevaluatedItems", _) if value.get(item_keywords(value).1).is_some() => {}
                ("unevaluatedItems", Some(id)) if is_alone => compiled.items = id,
                (_, Some(id)) => drop(compiled.other_keywords.insert((keyword, String::new()), id)),
            }
        }
        Ok(compiled)
    }

    fn arrays(
        &mut self,
        subschema: SubschemaRef<'d>,
        compiled: &mut CompiledSubschema,
    ) -> Result<(), Error> {
        let (first, rest) = item_keywords(subschema.value);
        compiled.prefix_items = self.list(subschema, first)?;
        compiled.items = self.optional_subschema(subschema, rest)?.unwrap_or(ANYTHING);
        compiled.is_unique =
            typed(subschema.value, "uniqueItems", "a boolean", Value::as_bool)? == Some(true);
        Ok(())
    }

    fn objects(
        &mut self,
        subschema: SubschemaRef<'d>,
        compiled: &mut CompiledSubschema,
    ) -> Result<(), Error> {
        let value = subschema.value;
        let outer = self.property;
        for (name, schema) in entries(value, "properties")? {
            self.property = name;
            let id = self.id_of(subschema.inner(schema)).map_err(|error| error.within(name))?;
            compiled.properties.insert(name.clone(), id);
            compiled.defaulted.extend(schema.get("default").map(|_| name.clone()));
        }
        self.property = outer;
        for (pattern, schema) in entries(value, "patternProperties")? {
            compiled
                .pattern_properties
                .push((LazyRegex::new(pattern), self.id_of(subschema.inner(schema))?));
        }
        compiled.additional_properties =
            self.optional_subschema(subschema, "additionalProperties")?.unwrap_or(ANYTHING);
        compiled.required.extend(
            typed(value, "required", "an array of strings", strings)?.into_iter().flatten(),
        );
        for keyword in ["dependencies", "dependentRequired", "dependentSchemas"] {
            for (name, needs) in entries(value, keyword)? {
                match strings(needs) {
                    Some(all) if name.len() * all.len() > crate::limits::SCHEMA_BYTES_MAX / 16 => {
                        return Err(Error::limit(format!("\"{keyword}\" is too large")));
                    }
                    Some(all) => compiled
                        .dependent_required
                        .extend(all.into_iter().map(|it| (name.clone(), it))),
                    None => {
                        let id = self.id_of(subschema.inner(needs))?;
                        compiled.other_keywords.insert(("dependentSchemas", name.clone()), id);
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

fn scalars(value: &Value, compiled: &mut CompiledSubschema) -> Result<(), Error> {
    let types = typed(value, "type", "one or more of JSON's types, such as \"string\"", |given| {
        let names = given.as_array().map_or(std::slice::from_ref(given), Vec::as_slice);
        let of =
            |name: &Value| TYPE_NAMES.iter().find(|(known, _)| name == known).map(|(_, of)| of);
        names.iter().try_fold(0, |all, name| Some(all | of(name)?))
    })?;
    compiled.excluded = ALL_TYPES & !types.unwrap_or(ALL_TYPES);
    compiled.values = typed(value, "enum", "an array", Value::as_array)?.cloned();
    if let Some(only) = value.get("const") {
        let is_listed = compiled
            .values
            .as_ref()
            .is_none_or(|values| values.iter().any(|it| is_equal(it, only)));
        compiled.values = Some(Vec::from_iter(is_listed.then(|| only.clone())));
    }
    compiled.pattern = typed(value, "pattern", "a string", Value::as_str)?.map(LazyRegex::new);
    for keyword in BOUND_KEYWORDS.into_iter().filter(|keyword| !value[keyword].is_boolean()) {
        compiled
            .bounds
            .extend(typed(value, keyword, "a number", Value::as_f64)?.map(|it| (keyword, it)));
    }
    // In draft 4, `exclusiveMinimum` and `exclusiveMaximum` are booleans that modify `minimum` and `maximum`.
    for (flag, keyword) in [("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")] {
        if value[flag] == true
            && let Some(bound) = compiled.bounds.remove(keyword)
        {
            compiled.bounds.insert(flag, bound);
        }
    }
    Ok(())
}
