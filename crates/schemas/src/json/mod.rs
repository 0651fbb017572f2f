//! JSON Schema support, for drafts 4 to 2020-12. Start with `parse`, which compiles a schema into a
//! `CompiledJsonSchema`. `format` is treated as an annotation, and is not validated.

mod compare;
mod documents;
mod parse;
mod shape;
mod validate;

use crate::limits::SchemaWorkBudget;
use crate::{Error, ImportedSchemaText, ParsedSchemaBody, Schema, text};
use regex::{Regex, RegexBuilder};
use serde::de::IgnoredAny;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

/// The index of a subschema in its [`CompiledJsonSchema`].
type SubschemaId = usize;
/// The id of the boolean schema `true`, which accepts every value.
const ANYTHING: SubschemaId = 0;
/// The id of the boolean schema `false`, which rejects every value.
const NOTHING: SubschemaId = 1;

/// A set of JSON types, as a bit mask. Integers and fractional numbers have separate bits.
type JsonTypeSet = u8;
const NULL: JsonTypeSet = 1;
const BOOLEAN: JsonTypeSet = 2;
const INTEGER: JsonTypeSet = 4;
const FRACTION: JsonTypeSet = 8;
const STRING: JsonTypeSet = 16;
const ARRAY: JsonTypeSet = 32;
const OBJECT: JsonTypeSet = 64;
const NUMBER: JsonTypeSet = INTEGER | FRACTION;
const ALL_TYPES: JsonTypeSet = 127;
const TYPE_NAMES: [(&str, JsonTypeSet); 7] = [
    ("null", NULL),
    ("boolean", BOOLEAN),
    ("number", NUMBER),
    ("integer", INTEGER),
    ("string", STRING),
    ("array", ARRAY),
    ("object", OBJECT),
];

/// The attempts to compile a regular expression, each as a cost in budget steps and a size limit in bytes. The cheap
/// first attempt suffices for ordinary patterns. The second is for those that repeat a Unicode class hundreds of times.
const PATTERN_COSTS: [(usize, usize); 2] = [(10_000, 1 << 20), (400_000, 16 << 20)];

/// A schema and all its subschemas.
#[derive(Debug)]
pub struct CompiledJsonSchema {
    subschemas: Vec<CompiledSubschema>,
    root: SubschemaId,
    /// The cached result of `intended_types` for the root schema: the JSON types that its records are meant to have.
    root_types: OnceLock<JsonTypeSet>,
}

/// The constraints that one subschema places on a JSON value. The `Default` value has none, and accepts any JSON.
#[derive(Debug, Default, PartialEq)]
struct CompiledSubschema {
    /// The types that the subschema rejects.
    excluded: JsonTypeSet,
    /// The values that `enum` and `const` permit.
    values: Option<Vec<Value>>,
    /// The numeric constraints by keyword, such as `minimum` and `maxLength`.
    bounds: BTreeMap<&'static str, f64>,
    pattern: Option<LazyRegex>,
    is_unique: bool,
    prefix_items: Vec<SubschemaId>,
    items: SubschemaId,
    properties: BTreeMap<String, SubschemaId>,
    pattern_properties: Vec<(LazyRegex, SubschemaId)>,
    additional_properties: SubschemaId,
    required: BTreeSet<String>,
    /// The properties that have a default.
    defaulted: BTreeSet<String>,
    /// Pairs of a property and another property that it requires.
    dependent_required: BTreeSet<(String, String)>,
    /// The `allOf` subschemas, and the target of `$ref`.
    all_of: Vec<SubschemaId>,
    any_of: Vec<SubschemaId>,
    one_of: Vec<SubschemaId>,
    not: Option<SubschemaId>,
    /// The subschemas of keywords such as `if`, which must stay equivalent for two schema versions to be compatible.
    /// The map's key is the keyword, paired with the property name in the case of `dependentSchemas`.
    other_keywords: BTreeMap<(&'static str, String), SubschemaId>,
}

/// A regular expression that is compiled when it is needed.
#[derive(Debug)]
struct LazyRegex {
    text: String,
    compiled: OnceLock<Option<Regex>>,
}

impl PartialEq for LazyRegex {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl LazyRegex {
    fn new(text: &str) -> Self {
        Self { text: text.into(), compiled: OnceLock::new() }
    }

    fn matches(&self, text: &str, budget: &mut SchemaWorkBudget) -> Result<bool, Error> {
        budget.spend(1 + text.len() / 4)?;
        let compiled = self.compiled.get_or_init(|| {
            // Replace `\d` and `\w` with ASCII classes, which is their meaning in ECMA-262. The `regex` crate would use
            // Unicode classes, which also make the compiled pattern much larger.
            let ascii = self
                .text
                .replace(r"\\", r"\x5c")
                .replace(r"\d", "[0-9]")
                .replace(r"\w", "[0-9A-Za-z_]");
            PATTERN_COSTS.into_iter().find_map(|(steps, bytes)| {
                budget.spend(steps).ok()?;
                RegexBuilder::new(&ascii).size_limit(bytes).build().ok()
            })
        });
        let unusable = || {
            let reason = "it uses lookaround or a backreference, or is too large";
            Error::limit(format!("the pattern {} cannot be checked: {reason}", self.text))
        };
        Ok(compiled.as_ref().ok_or_else(unusable)?.is_match(text))
    }
}

impl CompiledSubschema {
    fn types(&self) -> JsonTypeSet {
        ALL_TYPES & !self.excluded
    }

    /// Returns the branch lists of `oneOf` and `anyOf`, if the subschema has these keywords. A value must match a
    /// branch of each list.
    fn alternatives(&self) -> impl Iterator<Item = &[SubschemaId]> {
        [&self.one_of[..], &self.any_of[..]].into_iter().filter(|branches| !branches.is_empty())
    }

    fn other(&self, keyword: &'static str) -> Option<SubschemaId> {
        self.other_keywords.get(&(keyword, String::new())).copied()
    }

    /// Returns the subschemas that apply to a property's value. The result is never empty.
    fn property_subschemas(
        &self,
        name: &str,
        budget: &mut SchemaWorkBudget,
    ) -> Result<Vec<SubschemaId>, Error> {
        let mut rules = Vec::from_iter(self.properties.get(name).copied());
        for (pattern, rule) in &self.pattern_properties {
            rules.extend(pattern.matches(name, budget)?.then_some(*rule));
        }
        Ok(if rules.is_empty() { vec![self.additional_properties] } else { rules })
    }

    fn item_subschema(&self, index: usize) -> SubschemaId {
        self.prefix_items.get(index).copied().unwrap_or(self.items)
    }
}

fn type_names(mut types: JsonTypeSet) -> String {
    let mut names = Vec::new();
    for (name, of) in TYPE_NAMES {
        if types & of == of || types & of == FRACTION {
            names.push(name);
            types &= !of;
        }
    }
    if names.is_empty() { "nothing".into() } else { names.join(" or ") }
}

pub fn parse(source: &str, imports: &[ImportedSchemaText]) -> Result<Schema, Error> {
    let mut named = vec![("", text::value_of(source.as_bytes())?)];
    for ImportedSchemaText { name, text } in imports {
        named.push((
            name,
            text::value_of(text.as_bytes()).map_err(|error| error.of_reference(name))?,
        ));
    }
    let parsed = ParsedSchemaBody::Json(parse::compile(&documents::SchemaDocuments::new(&named))?);
    Ok(Schema { bytes: 0, text: text::compact(source), canonical: named[0].1.to_string(), parsed })
}

pub fn decode(body: &[u8]) -> Result<String, Error> {
    let json =
        str::from_utf8(body).ok().filter(|json| serde_json::from_str::<IgnoredAny>(json).is_ok());
    json.map(text::compact).ok_or_else(|| Error::new("it is not JSON"))
}

impl CompiledJsonSchema {
    pub fn encode(&self, json: &[u8], output: &mut Vec<u8>) -> Result<(), Error> {
        self.validate(self.root, &text::value_of(json)?, &mut SchemaWorkBudget::default(), 0)?;
        output.extend(decode(json)?.bytes());
        Ok(())
    }
}
