//! Resolves `$ref` targets within a schema and its registered references. Remote URLs are never fetched.

use crate::Error;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use std::collections::BTreeMap;

/// A subschema, together with the base against which its references are resolved.
#[derive(Clone, Copy)]
pub struct SubschemaRef<'d> {
    pub value: &'d Value,
    /// The schema to which `#` refers within this subschema.
    pub base: &'d Value,
}

pub struct SchemaDocuments<'d> {
    pub root: SubschemaRef<'d>,
    /// Schemas indexed by reference name and by `$id`.
    by_name: BTreeMap<&'d str, &'d Value>,
    /// Schemas indexed by the last path segment of their name, as a fallback for a `$ref` that uses a different path to
    /// the same file. The value is `None` if several schemas share that segment.
    by_file: BTreeMap<&'d str, Option<&'d Value>>,
    /// The location against which each schema's relative references are resolved. It is the schema's `$id` if it has
    /// one, and otherwise its name.
    locations: BTreeMap<*const Value, &'d str>,
    /// Anchors indexed by [`EnclosingSchemaResource::resource`], as the specification defines them.
    anchors: BTreeMap<(*const Value, &'d str), &'d Value>,
    /// Anchors indexed by [`SubschemaRef::base`]. This is a fallback for schema generators that put an `$id` on every
    /// property, but still expect anchors to be visible in the whole file.
    anchors_by_base: BTreeMap<(*const Value, &'d str), &'d Value>,
    /// The scope of each subschema that has a `$ref`.
    scopes: BTreeMap<*const Value, EnclosingSchemaResource<'d>>,
}

/// The context that a subschema inherits from its enclosing schemas.
#[derive(Clone, Copy)]
struct EnclosingSchemaResource<'d> {
    /// The nearest schema with an `$id`, or else the document.
    resource: &'d Value,
    /// The `$schema` of the nearest enclosing schema that has one, which names the JSON Schema draft.
    draft: Option<&'d str>,
}

/// The meaning of a JSON value at its position in a schema.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JsonValueRoleInSchema {
    /// A schema, or an array of schemas.
    Schema,
    /// A JSON object that maps names to schemas, as `properties` does. Its keys are not JSON Schema keywords.
    SchemasByName,
    /// Literal data, such as the value of `const`, in which `$id` and `$anchor` have no special meaning.
    Data,
}

impl JsonValueRoleInSchema {
    fn of_member(self, key: &str) -> Self {
        match (self, key) {
            (Self::Data, _) | (Self::Schema, "enum" | "const" | "default" | "examples") => {
                Self::Data
            }
            (
                Self::Schema,
                "properties" | "patternProperties" | "$defs" | "definitions" | "dependencies"
                | "dependentSchemas",
            ) => Self::SchemasByName,
            _ => Self::Schema,
        }
    }
}

impl<'d> EnclosingSchemaResource<'d> {
    fn inner(self, schema: &'d Value) -> Self {
        let is_resource = id_of(schema).is_some_and(|id| !id.is_empty() && !id.starts_with('#'));
        if !is_resource {
            return self;
        }
        Self { resource: schema, draft: schema["$schema"].as_str().or(self.draft) }
    }
}

fn file_of(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or(name)
}

/// Resolves a relative name against a location.
fn resolve_location(location: &str, name: &str) -> String {
    let mut parts: Vec<&str> = location.split('/').collect();
    // An absolute path keeps the location's scheme and host.
    parts.truncate(if name.starts_with('/') { 3 } else { parts.len() - 1 });
    for part in name.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop(),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

fn id_of(value: &Value) -> Option<&str> {
    value["$id"].as_str().or(value["id"].as_str()).map(|id| id.trim_end_matches('#'))
}

impl<'d> SubschemaRef<'d> {
    /// Returns the `SubschemaRef` for `value`, a subschema nested in `self`.
    pub fn inner(self, value: &'d Value) -> Self {
        let is_own = value["$id"].as_str().is_some_and(|id| !id.starts_with(['#', '/']));
        // An `$id` starts a new base only if the subschema also has its own definitions. Some schema generators give
        // every property an `$id`, but still use `#` to mean the whole file.
        let has_definitions = value["$defs"].is_object() || value["definitions"].is_object();
        Self { value, base: if is_own && has_definitions { value } else { self.base } }
    }
}

impl<'d> SchemaDocuments<'d> {
    /// Indexes the documents in `named`. The first is the schema itself, and the others are its references.
    pub fn new(named: &'d [(&'d str, Value)]) -> Self {
        let whole = |value| SubschemaRef { value, base: value };
        let mut documents = Self {
            root: whole(&named[0].1),
            by_name: BTreeMap::new(),
            by_file: BTreeMap::new(),
            locations: BTreeMap::new(),
            anchors: BTreeMap::new(),
            anchors_by_base: BTreeMap::new(),
            scopes: BTreeMap::new(),
        };
        named.iter().skip(1).for_each(|(name, value)| documents.name(name, value));
        let mut open = Vec::new();
        for (_, value) in named.iter().rev() {
            let scope =
                EnclosingSchemaResource { resource: value, draft: value["$schema"].as_str() };
            open.push((whole(value), scope, JsonValueRoleInSchema::Schema));
        }
        while let Some((place @ SubschemaRef { value, base }, outer, role)) = open.pop() {
            let scope =
                if role == JsonValueRoleInSchema::Schema { outer.inner(value) } else { outer };
            let id = id_of(value);
            if let Some(anchor) =
                value["$anchor"].as_str().or(id.and_then(|id| id.strip_prefix('#')))
            {
                documents.anchors_by_base.insert((base, anchor), value);
                if role == JsonValueRoleInSchema::Schema {
                    documents.anchors.insert((scope.resource, anchor), value);
                }
            }
            if value["$ref"].is_string() {
                documents.scopes.insert(value, scope);
            }
            id.into_iter().for_each(|id| documents.name(id, value));
            for (key, member) in value.as_object().into_iter().flatten() {
                open.push((place.inner(member), scope, role.of_member(key)));
            }
            for item in value.as_array().into_iter().flatten() {
                open.push((place.inner(item), scope, role));
            }
        }
        documents
    }

    fn scope(&self, referring: SubschemaRef<'d>) -> Option<&EnclosingSchemaResource<'d>> {
        self.scopes.get(&(referring.value as *const Value))
    }

    /// Returns whether other keywords in the same object as a `$ref` apply. Drafts before 2019-09 ignore them.
    pub fn applies_ref_siblings(&self, referring: SubschemaRef<'d>) -> bool {
        let draft = self.scope(referring).and_then(|scope| scope.draft);
        draft.is_some_and(|draft| draft.contains("/draft/20"))
    }

    fn name(&mut self, name: &'d str, value: &'d Value) {
        self.by_name.entry(name).or_insert(value);
        let known = self.by_file.entry(file_of(name)).or_insert(Some(value));
        known.take_if(|known| !std::ptr::eq(*known, value));
        self.locations.insert(value, name);
    }

    fn named(&self, from: SubschemaRef<'d>, name: &str) -> Option<&'d Value> {
        let location = self.locations.get(&(from.base as *const Value));
        let beside =
            location.and_then(|location| self.by_name.get(&*resolve_location(location, name)));
        beside
            .or_else(|| self.by_name.get(name))
            .copied()
            .or_else(|| *self.by_file.get(file_of(name))?)
    }

    pub fn resolve(
        &self,
        from: SubschemaRef<'d>,
        reference: &'d str,
    ) -> Result<SubschemaRef<'d>, Error> {
        let (name, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let find = || {
            let base = match name {
                "" => from.base,
                name => self.named(from, name)?,
            };
            let value = if fragment.is_empty() || fragment.starts_with('/') {
                base.pointer(&percent_decode_str(fragment).decode_utf8().ok()?)?
            } else {
                let resource = if name.is_empty() { self.scope(from)?.resource } else { base };
                let anchored = self.anchors.get(&(resource as *const Value, fragment));
                *anchored.or_else(|| self.anchors_by_base.get(&(base as *const Value, fragment)))?
            };
            Some(SubschemaRef { value, base }.inner(value))
        };
        let advice =
            if name.is_empty() { "" } else { "; register it, and add a reference with this name" };
        find().ok_or_else(|| {
            Error::new(format!("the target of \"$ref\": {reference:?} is not found{advice}"))
        })
    }
}
