//! Builds the *lookup form* of an Avro schema, which the registry compares to find out whether a client's schema is
//! already registered. The form keeps only the details that Avro's Java library preserves, because the Java serializer
//! sends the schema as that library prints it. The form also ignores where each type is defined, so a schema with
//! references matches the same schema with those references inlined.

use super::{AvroField, AvroSchema, AvroType, AvroTypeKind, TypeId};
use crate::text;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

impl AvroSchema {
    pub fn lookup_form(&self, normalize: bool) -> String {
        let mut writer = SchemaLookupKeyWriter {
            types: &self.types,
            normalize,
            seen: BTreeSet::new(),
            pending: Vec::new(),
        };
        let root = writer.usage(self.root);
        let mut definitions = BTreeMap::new();
        while let Some(id) = writer.pending.pop() {
            let of = &self.types[id];
            definitions.insert(&of.name, writer.definition(of));
        }
        json!([root, definitions]).to_string()
    }
}

struct SchemaLookupKeyWriter<'t> {
    types: &'t [AvroType],
    normalize: bool,
    /// The named types that the schema uses.
    seen: BTreeSet<TypeId>,
    /// The used types whose definitions have not been written yet.
    pending: Vec<TypeId>,
}

impl SchemaLookupKeyWriter<'_> {
    /// Returns the JSON that stands for a type wherever the schema uses it. For a named type, this is only its name.
    fn usage(&mut self, id: TypeId) -> Value {
        let of = &self.types[id];
        let parts = match &of.kind {
            AvroTypeKind::Record(_) | AvroTypeKind::Enum { .. } | AvroTypeKind::Fixed(_) => {
                if self.seen.insert(id) {
                    self.pending.push(id);
                }
                return of.name.as_str().into();
            }
            AvroTypeKind::Array(part) | AvroTypeKind::Map(part) => self.usage(*part),
            AvroTypeKind::Union(union) => {
                union.branches.iter().map(|branch| self.usage(*branch)).collect()
            }
            _ => Value::Null,
        };
        let mut attributes = of.attributes.clone();
        // Ignore `doc` here, because Avro's Java library keeps it only on named types and fields.
        attributes.remove("doc");
        Value::Array(vec![of.name.as_str().into(), parts, attributes.into()])
    }

    fn definition(&mut self, avro_type: &AvroType) -> Value {
        let content = match &avro_type.kind {
            AvroTypeKind::Record(fields) => fields.iter().map(|field| self.field(field)).collect(),
            AvroTypeKind::Enum { symbols, .. } => json!(symbols),
            AvroTypeKind::Fixed(size) => json!(size),
            _ => Value::Null,
        };
        let mut attributes = without_null_doc(&avro_type.attributes);
        if self.normalize {
            attributes.retain(|key, value| key != "doc" || value != "");
        }
        Value::Array(vec![
            content,
            json!(BTreeSet::from_iter(&avro_type.aliases)),
            attributes.into(),
        ])
    }

    fn field(&mut self, field: &AvroField) -> Value {
        let mut attributes = without_null_doc(&field.attributes);
        if let Some(Value::String(order)) = attributes.remove("order")
            && !order.eq_ignore_ascii_case("ascending")
        {
            attributes.insert("order".into(), order.to_ascii_lowercase().into());
        }
        if let Some(default) = &field.default {
            attributes.insert("default".into(), self.default_value(field.type_id, default));
        }
        let aliases = json!(BTreeSet::from_iter(&field.aliases));
        Value::Array(vec![
            field.name.as_str().into(),
            self.usage(field.type_id),
            aliases,
            attributes.into(),
        ])
    }

    fn default_value(&self, of: TypeId, default: &Value) -> Value {
        // Avro's Java library converts a quoted default such as "1.5" to a number for a float or double field.
        let number = match (&self.types[of].kind, default) {
            (AvroTypeKind::Float | AvroTypeKind::Double, Value::String(text)) => {
                text.parse::<f64>().ok()
            }
            _ => None,
        };
        let default =
            number.filter(|it| it.is_finite()).map_or_else(|| default.clone(), Value::from);
        if self.normalize { text::with_plain_integers(&default) } else { default }
    }
}

fn without_null_doc(attributes: &Map<String, Value>) -> Map<String, Value> {
    let mut attributes = attributes.clone();
    attributes.retain(|key, value| key != "doc" || !value.is_null());
    attributes
}
