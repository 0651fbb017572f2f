//! Avro. `apache-avro` checks and decodes a schema that is reduced to its structure. Names, aliases, defaults and
//! logical types stay here: the library copies a type for each alias, and rejects defaults that other registries have
//! accepted.

mod compare;
mod decode;
mod encode;
mod logical;
mod parse;

use crate::limits::{Budget, deeper};
use crate::{Error, Import, Parsed, Schema, text};
use logical::Logical;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The library keeps a copy of each field for each record around it. This bounds their number.
const COPIES_MAX: u64 = 500_000;

/// The position of a type in its [`Avro`].
type TypeId = usize;

#[derive(Debug)]
struct Type {
    kind: Kind,
    /// The full name of a record, enum or fixed; else such as `int` or `array`.
    name: String,
    /// Full names.
    aliases: Vec<String>,
    logical: Option<Logical>,
}

#[derive(Debug, Clone, PartialEq)]
enum Kind {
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
    Union(Vec<TypeId>),
    Record(Vec<Field>),
    Enum { symbols: Vec<String>, has_default: bool },
    Fixed(usize),
}

#[derive(Debug, Clone, PartialEq)]
struct Field {
    name: String,
    aliases: Vec<String>,
    of: TypeId,
    default: Option<Value>,
}

#[derive(Debug)]
pub struct Avro {
    types: Vec<Type>,
    root: TypeId,
    structure: apache_avro::Schema,
}

pub fn parse(source: &str, imports: &[Import]) -> Result<Schema, Error> {
    let (mut parser, mut seen) = (parse::Parser::default(), BTreeSet::new());
    for Import { name, text } in imports.iter().filter(|import| seen.insert(&import.text)) {
        parser.schema(text).map_err(|error| error.of_reference(name))?;
    }
    let (root, canonical) = parser.schema(source)?;
    let types = parser.types;
    let mut reduction =
        Reduction { types: &types, defined: BTreeSet::new(), budget: Budget::of(COPIES_MAX) };
    let structure = apache_avro::Schema::parse(reduction.of(root, 0)?).map_err(Error::new)?;
    let parsed = Parsed::Avro(Box::new(Avro { types, root, structure }));
    Ok(Schema { bytes: 0, text: text::compact(source), canonical: canonical.to_string(), parsed })
}

/// A name without its namespace.
fn unqualified(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

/// Writes the structure of a schema.
struct Reduction<'t> {
    types: &'t [Type],
    defined: BTreeSet<TypeId>,
    budget: Budget,
}

impl Reduction<'_> {
    fn of(&mut self, id: TypeId, depth: usize) -> Result<Value, Error> {
        let (Type { kind, name, .. }, depth) = (&self.types[id], deeper(depth)?);
        self.budget.spend(depth)?;
        // Avro's Java library has long accepted any namespace, such as one with hyphens.
        let own = || format!("type{id}.{}", unqualified(name));
        Ok(match kind {
            Kind::Record(_) | Kind::Enum { .. } | Kind::Fixed(_) if !self.defined.insert(id) => {
                own().into()
            }
            Kind::Array(items) => {
                object(json!({"type": "array"}), "items", self.of(*items, depth)?)
            }
            Kind::Map(values) => object(json!({"type": "map"}), "values", self.of(*values, depth)?),
            Kind::Union(all) => {
                all.iter().map(|one| self.of(*one, depth)).collect::<Result<_, _>>()?
            }
            Kind::Record(fields) => {
                let field = |Field { name, of, .. }: &Field| {
                    Ok::<_, Error>(object(json!({"name": name}), "type", self.of(*of, depth)?))
                };
                let fields = fields.iter().map(field).collect::<Result<_, _>>()?;
                object(json!({"type": "record", "name": own()}), "fields", fields)
            }
            Kind::Enum { symbols, .. } => {
                self.budget.spend(depth * symbols.len() / 4)?;
                json!({"type": "enum", "name": own(), "symbols": symbols})
            }
            Kind::Fixed(size) => json!({"type": "fixed", "name": own(), "size": size}),
            _ => name.as_str().into(),
        })
    }
}

/// Adds a key. `json!` would copy the value.
fn object(mut object: Value, key: &str, value: Value) -> Value {
    object[key] = value;
    object
}
