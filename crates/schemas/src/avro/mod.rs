//! Avro support. Start with `parse`, which builds an `AvroSchema`.
//!
//! `apache-avro` gets only the bare structure of a schema, which it validates and uses for decoding. Names, aliases,
//! defaults and logical types are handled here, because the library copies a type for each alias, and rejects names and
//! defaults that other registries have accepted.

mod comments;
mod compare;
mod decode;
mod encode;
mod logical;
mod lookup;
mod parse;
mod union;

pub use comments::without_comments;

use crate::limits::{SchemaWorkBudget, deeper};
use crate::{AllowedRootJsonTypes, Error, ImportedSchemaText, ParsedSchemaBody, Schema, text};
use logical::AvroLogicalType;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use union::{AvroUnion, EnumsBySymbol, JsonKind};

/// The maximum number of field copies that a schema may cause in `apache-avro`. The limit bounds memory use, because
/// the library copies each field once for every enclosing record.
const COPIES_MAX: u64 = 500_000;

/// The index of a type in `AvroSchema::types`.
type TypeId = usize;

#[derive(Debug)]
struct AvroType {
    kind: AvroTypeKind,
    /// The full name of a record, enum or fixed, or otherwise the type's keyword, such as `int` or `array`.
    name: String,
    /// The fully qualified aliases.
    aliases: Vec<String>,
    logical: Option<AvroLogicalType>,
    /// The keys that do not describe the type's structure, such as `doc` and `logicalType`.
    attributes: Map<String, Value>,
}

#[derive(Debug, Clone, PartialEq)]
enum AvroTypeKind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(TypeId),
    Map(TypeId),
    Union(Box<AvroUnion>),
    Record(Vec<AvroField>),
    Enum { symbols: Vec<String>, has_default: bool },
    Fixed(usize),
}

#[derive(Debug, Clone, PartialEq)]
struct AvroField {
    name: String,
    aliases: Vec<String>,
    type_id: TypeId,
    default: Option<Value>,
    /// The field's remaining JSON attributes, such as `doc` and `order`.
    attributes: Map<String, Value>,
}

#[derive(Debug)]
pub struct AvroSchema {
    types: Vec<AvroType>,
    /// The id of the first type that this schema defines itself. Types with lower ids come from referenced schemas.
    first_own: TypeId,
    root: TypeId,
    symbols: EnumsBySymbol,
    structure: apache_avro::Schema,
}

pub fn parse(source: &str, imports: &[ImportedSchemaText]) -> Result<Schema, Error> {
    let mut parser = parse::AvroSchemaParser::default();
    let mut seen = BTreeSet::new();
    for ImportedSchemaText { name, text } in
        imports.iter().filter(|import| seen.insert(&import.text))
    {
        parser.schema(&without_comments(text)).map_err(|error| error.of_reference(name))?;
    }
    let first_own = parser.types.len();
    // Comments are removed from the stored text too, because only Java clients could parse them.
    let source = without_comments(source);
    let (root, canonical) = parser.schema(&source)?;
    let types = parser.types;
    let mut reduction = AvroSchemaSimplifier {
        types: &types,
        defined: BTreeSet::new(),
        budget: SchemaWorkBudget::with_steps(COPIES_MAX),
    };
    let structure = apache_avro::Schema::parse(reduction.reduce(root, 0)?).map_err(Error::new)?;
    let symbols = EnumsBySymbol::new(&types);
    let parsed =
        ParsedSchemaBody::Avro(Box::new(AvroSchema { types, first_own, root, symbols, structure }));
    Ok(Schema { bytes: 0, text: text::compact(&source), canonical: canonical.to_string(), parsed })
}

impl AvroSchema {
    pub fn top_level(&self) -> AllowedRootJsonTypes {
        let root = &self.types[self.root];
        AllowedRootJsonTypes {
            strings: JsonKind::String.can_be(root),
            arrays: JsonKind::Array.can_be(root),
            objects: JsonKind::Object.can_be(root),
        }
    }

    /// Validates the schema's names as Avro's Java library does by default. Names may use letters and digits of any
    /// script, and namespaces are not checked.
    pub fn check_names(&self) -> Result<(), Error> {
        for of in &self.types[self.first_own..] {
            match &of.kind {
                AvroTypeKind::Record(fields) => {
                    fields.iter().try_for_each(|field| check_name(&field.name))?
                }
                AvroTypeKind::Enum { symbols, .. } => {
                    symbols.iter().try_for_each(|symbol| check_name(symbol))?
                }
                _ => {}
            }
            check_name(unqualified(&of.name))?;
        }
        Ok(())
    }
}

fn check_name(name: &str) -> Result<(), Error> {
    if name.starts_with(|first: char| first.is_alphabetic() || first == '_')
        && name.chars().all(|it| it.is_alphanumeric() || it == '_')
    {
        return Ok(());
    }
    Err(Error::new(format!(
        "{name:?} is not a valid name: use letters, digits and _, and do not begin with a digit"
    )))
}

/// Returns a name without its namespace.
fn unqualified(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

/// Reduces a schema to the bare structure that `apache-avro` needs. Names are replaced with generated ones, because
/// schemas stored in Confluent's registry can have names that the library rejects.
struct AvroSchemaSimplifier<'t> {
    types: &'t [AvroType],
    defined: BTreeSet<TypeId>,
    budget: SchemaWorkBudget,
}

impl AvroSchemaSimplifier<'_> {
    fn reduce(&mut self, id: TypeId, depth: usize) -> Result<Value, Error> {
        let AvroType { kind, name, .. } = &self.types[id];
        let depth = deeper(depth)?;
        self.budget.spend(depth)?;
        let own = || format!("type{id}");
        Ok(match kind {
            AvroTypeKind::Record(_) | AvroTypeKind::Enum { .. } | AvroTypeKind::Fixed(_)
                if !self.defined.insert(id) =>
            {
                own().into()
            }
            AvroTypeKind::Array(items) => {
                object(json!({"type": "array"}), "items", self.reduce(*items, depth)?)
            }
            AvroTypeKind::Map(values) => {
                object(json!({"type": "map"}), "values", self.reduce(*values, depth)?)
            }
            AvroTypeKind::Union(union) => {
                let branches = &union.branches;
                if let Some(duplicate) = first_duplicate(branches.iter()) {
                    let name = &self.types[*duplicate].name;
                    return Err(Error::new(format!("a union has the duplicate branch {name}")));
                }
                branches.iter().map(|one| self.reduce(*one, depth)).collect::<Result<_, _>>()?
            }
            AvroTypeKind::Record(fields) => {
                if let Some(duplicate) = first_duplicate(fields.iter().map(|field| &field.name)) {
                    return Err(Error::new(format!("{name} has the duplicate field {duplicate}")));
                }
                let mut reduced = Vec::with_capacity(fields.len());
                for (index, field) in fields.iter().enumerate() {
                    let of = self.reduce(field.type_id, depth)?;
                    reduced.push(object(json!({"name": format!("f{index}")}), "type", of));
                }
                object(json!({"type": "record", "name": own()}), "fields", reduced.into())
            }
            AvroTypeKind::Enum { symbols, .. } => {
                self.budget.spend(depth * symbols.len() / 4)?;
                if let Some(duplicate) = first_duplicate(symbols.iter()) {
                    return Err(Error::new(format!("{name} has the duplicate symbol {duplicate}")));
                }
                let numbered = (0..symbols.len()).map(|index| format!("s{index}")).collect();
                object(json!({"type": "enum", "name": own()}), "symbols", numbered)
            }
            AvroTypeKind::Fixed(size) => json!({"type": "fixed", "name": own(), "size": size}),
            _ => name.as_str().into(),
        })
    }
}

/// Returns the first item that equals an earlier item, or `None` if all items are distinct.
fn first_duplicate<'i, T: Ord>(mut items: impl Iterator<Item = &'i T>) -> Option<&'i T> {
    let mut seen = BTreeSet::new();
    items.find(|item| !seen.insert(*item))
}

/// Returns `object` with `key` set to `value`. Unlike `json!`, this moves the value instead of copying it.
fn object(mut object: Value, key: &str, value: Value) -> Value {
    object[key] = value;
    object
}
