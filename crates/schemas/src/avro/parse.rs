//! Parses an Avro schema, and rewrites it to its normal form, which uses full names and omits implied values. The
//! registry stores hashes of that form, so the form must never change between releases.

use super::logical::AvroLogicalType;
use super::union::AvroUnion;
use super::{AvroField, AvroType, AvroTypeKind, TypeId};
use crate::limits::deeper;
use crate::{Error, text};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

type JsonObject = Map<String, Value>;

/// The JSON keys that describe the structure of a type. Its other keys are kept as attributes.
const TYPE_KEYS: [&str; 9] =
    ["type", "name", "namespace", "aliases", "fields", "symbols", "size", "items", "values"];
/// The JSON keys that describe the structure of a field. Its other keys are kept as attributes.
const FIELD_KEYS: [&str; 4] = ["type", "name", "aliases", "default"];

#[derive(Default)]
pub struct AvroSchemaParser {
    pub types: Vec<AvroType>,
    named: BTreeMap<String, TypeId>,
}

/// The namespace and nesting depth at which a type appears.
#[derive(Clone, Copy)]
struct TypeScope<'n> {
    namespace: &'n str,
    depth: usize,
}

impl AvroSchemaParser {
    /// Parses a schema, which may use the types of schemas that this parser has parsed before.
    pub fn schema(&mut self, source: &str) -> Result<(TypeId, Value), Error> {
        let mut value = text::value_of(source.as_bytes())?;
        Ok((self.parse_type(&mut value, TypeScope { namespace: "", depth: 0 })?, value))
    }

    fn add(&mut self, kind: AvroTypeKind, name: &str) -> TypeId {
        self.types.push(AvroType {
            kind,
            name: name.into(),
            aliases: Vec::new(),
            logical: None,
            attributes: JsonObject::new(),
        });
        self.types.len() - 1
    }

    fn parse_type(&mut self, value: &mut Value, scope: TypeScope<'_>) -> Result<TypeId, Error> {
        let scope = TypeScope { depth: deeper(scope.depth)?, ..scope };
        match value {
            Value::String(name) => self.by_name(name, scope),
            Value::Array(branches) => {
                let branches = branches.iter_mut().map(|branch| self.parse_type(branch, scope));
                let branches = branches.collect::<Result<_, _>>()?;
                let union = AvroUnion::new(branches, &self.types);
                Ok(self.add(AvroTypeKind::Union(Box::new(union)), "union"))
            }
            Value::Object(object) => {
                let id = self.complex(object, scope)?;
                if object.len() == 1 {
                    *value = object.remove("type").unwrap_or_default();
                }
                Ok(id)
            }
            other => Err(Error::new(format!("{} is not a type", text::describe_value(other)))),
        }
    }

    fn by_name(&mut self, name: &mut String, scope: TypeScope<'_>) -> Result<TypeId, Error> {
        if let Some(kind) = primitive(name) {
            return Ok(self.add(kind, name));
        }
        let full = qualified(name, scope.namespace)?;
        let found = self.named.get(&full).or_else(|| self.named.get(name)).copied();
        let unknown =
            || Error::new(format!("the type {full} is not defined, and no reference has it"));
        let id = found.ok_or_else(unknown)?;
        name.clone_from(&self.types[id].name);
        Ok(id)
    }

    fn complex(&mut self, object: &mut JsonObject, scope: TypeScope<'_>) -> Result<TypeId, Error> {
        let first_new = self.types.len();
        let id = match required(object, "type")?.as_str() {
            Some("record" | "error") => self.record(object, scope)?,
            Some("enum") => {
                let kind = enumeration(object)?;
                self.define(kind, object, scope)?
            }
            Some("fixed") => {
                let size = required(object, "size")?.as_u64().and_then(|size| size.try_into().ok());
                let size =
                    size.ok_or_else(|| Error::new("the size of a fixed must be a whole number"))?;
                self.define(AvroTypeKind::Fixed(size), object, scope)?
            }
            Some("array") => {
                let items = self.parse_type(required(object, "items")?, scope)?;
                self.add(AvroTypeKind::Array(items), "array")
            }
            Some("map") => {
                let values = self.parse_type(required(object, "values")?, scope)?;
                self.add(AvroTypeKind::Map(values), "map")
            }
            Some(_) => self.parse_type(required(object, "type")?, scope)?,
            None => return Err(Error::new("\"type\" must be a name here, such as \"record\"")),
        };
        if id >= first_new {
            self.types[id].logical = AvroLogicalType::of(object, &self.types[id].kind);
            self.types[id].attributes = attributes(object, &TYPE_KEYS);
        }
        Ok(id)
    }

    fn define(
        &mut self,
        kind: AvroTypeKind,
        object: &mut JsonObject,
        scope: TypeScope<'_>,
    ) -> Result<TypeId, Error> {
        let namespace = object.remove("namespace");
        let namespace = namespace.as_ref().and_then(Value::as_str).unwrap_or(scope.namespace);
        let name = qualified(&name_in(object)?, namespace)?;
        if primitive(&name).is_some() || self.named.contains_key(&name) {
            return Err(Error::new(format!("the type {name} is defined twice")));
        }
        let aliases = take_aliases(object, namespace_of(&name))?;
        let id = self.add(kind, &name);
        self.types[id].aliases = aliases;
        object.insert("name".into(), name.as_str().into());
        self.named.insert(name, id);
        Ok(id)
    }

    fn record(&mut self, object: &mut JsonObject, scope: TypeScope<'_>) -> Result<TypeId, Error> {
        let id = self.define(AvroTypeKind::Record(Vec::new()), object, scope)?;
        let namespace = namespace_of(&self.types[id].name).to_owned();
        let scope = TypeScope { namespace: &namespace, ..scope };
        let wrong = || Error::new("\"fields\" must be an array of objects");
        let mut fields = Vec::new();
        for field in required(object, "fields")?.as_array_mut().ok_or_else(wrong)? {
            let field = field.as_object_mut().ok_or_else(wrong)?;
            let name = name_in(field)?;
            let of = required(field, "type").and_then(|value| self.parse_type(value, scope));
            let of = of.map_err(|error| error.within(&name))?;
            field.retain(|key, value| key != "order" || value != "ascending");
            let aliases = take_aliases(field, "")?;
            let default = field.get("default").cloned();
            let attributes = attributes(field, &FIELD_KEYS);
            fields.push(AvroField { name, aliases, type_id: of, default, attributes });
        }
        self.types[id].kind = AvroTypeKind::Record(fields);
        Ok(id)
    }
}

fn attributes(object: &JsonObject, structural_keys: &[&str]) -> JsonObject {
    let others = object.iter().filter(|(key, _)| !structural_keys.contains(&key.as_str()));
    others.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// The maximum length of a full name. It bounds memory, because each use of a short name repeats its namespace.
const NAME_BYTES_MAX: usize = 512;

fn qualified(name: &str, namespace: &str) -> Result<String, Error> {
    let full = if name.contains('.') || namespace.is_empty() {
        name.trim_start_matches('.').to_owned()
    } else {
        format!("{namespace}.{name}")
    };
    if full.len() > NAME_BYTES_MAX {
        return Err(Error::limit(format!("a full name has at most {NAME_BYTES_MAX} bytes")));
    }
    Ok(full)
}

fn namespace_of(name: &str) -> &str {
    name.rsplit_once('.').map_or("", |(namespace, _)| namespace)
}

fn primitive(name: &str) -> Option<AvroTypeKind> {
    Some(match name {
        "null" => AvroTypeKind::Null,
        "boolean" => AvroTypeKind::Boolean,
        "int" => AvroTypeKind::Int,
        "long" => AvroTypeKind::Long,
        "float" => AvroTypeKind::Float,
        "double" => AvroTypeKind::Double,
        "bytes" => AvroTypeKind::Bytes,
        "string" => AvroTypeKind::String,
        _ => return None,
    })
}

fn required<'o>(object: &'o mut JsonObject, key: &str) -> Result<&'o mut Value, Error> {
    object.get_mut(key).ok_or_else(|| Error::new(format!("\"{key}\" is missing")))
}

fn name_in(object: &mut JsonObject) -> Result<String, Error> {
    let name = required(object, "name")?.as_str().map(str::to_owned);
    name.ok_or_else(|| Error::new("\"name\" must be a string"))
}

fn strings(value: &Value, key: &str) -> Result<Vec<String>, Error> {
    let strings = value.as_array().and_then(|all| {
        all.iter().map(|one| one.as_str().map(str::to_owned)).collect::<Option<_>>()
    });
    strings.ok_or_else(|| Error::new(format!("\"{key}\" must be an array of strings")))
}

/// Fully qualifies and sorts the aliases in `object`, and returns them.
fn take_aliases(object: &mut JsonObject, namespace: &str) -> Result<Vec<String>, Error> {
    let Some(given) = object.remove("aliases") else { return Ok(Vec::new()) };
    let aliases = strings(&given, "aliases")?.into_iter().map(|it| qualified(&it, namespace));
    let mut aliases = aliases.collect::<Result<Vec<_>, _>>()?;
    aliases.sort();
    object.extend((!aliases.is_empty()).then(|| ("aliases".into(), aliases.clone().into())));
    Ok(aliases)
}

fn enumeration(object: &mut JsonObject) -> Result<AvroTypeKind, Error> {
    let symbols = strings(required(object, "symbols")?, "symbols")?;
    let default = object.get("default");
    if let Some(default) = default.filter(|it| !symbols.iter().any(|symbol| *it == symbol)) {
        return Err(Error::new(format!("the default {default} is not a symbol of its enum")));
    }
    Ok(AvroTypeKind::Enum { symbols, has_default: default.is_some() })
}
