//! Map entries: the nested messages with `option map_entry = true` that hold a map's key and value. The compiler adds
//! one for each `map<K, V>` field, but a schema can also spell one out.

use crate::Error;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto};
use std::collections::BTreeSet;

const KEY_NUMBER: i32 = 1;
const VALUE_NUMBER: i32 = 2;

/// Returns the full names of the entries that the parser added for `map<K, V>` fields.
///
/// `file` must be parsed but not yet compiled. At that stage, the `map_entry` option of an explicitly declared entry is
/// still uninterpreted, which distinguishes it from an implicit entry.
pub fn implicit(file: &FileDescriptorProto) -> BTreeSet<String> {
    let entries = messages(file).into_iter().filter(|(_, message)| has_resolved_option(message));
    entries.map(|(name, _)| name).collect()
}

/// Rejects map entries that lack a valid key or value. The compiler accepts such entries, but `prost-reflect` panics on
/// them.
pub fn check(file: &FileDescriptorProto) -> Result<(), Error> {
    for (name, message) in messages(file) {
        if !has_resolved_option(message) && !has_uninterpreted_option(message) {
            continue;
        }
        let single_field = |number| {
            let field = message.field.iter().find(|field| field.number() == number);
            field.filter(|field| field.label() != Label::Repeated)
        };
        if !single_field(KEY_NUMBER).is_some_and(is_valid_key)
            || single_field(VALUE_NUMBER).is_none()
        {
            return Err(Error::new(format!(
                "the map entry {name} needs a key with the number {KEY_NUMBER} that is an integer, bool or string, \
                 and a value with the number {VALUE_NUMBER}; neither can be repeated"
            )));
        }
    }
    Ok(())
}

fn is_valid_key(field: &FieldDescriptorProto) -> bool {
    let is_other_type = matches!(
        field.r#type(),
        Type::Double | Type::Float | Type::Bytes | Type::Enum | Type::Message | Type::Group
    );
    field.type_name().is_empty() && !is_other_type
}

fn has_resolved_option(message: &DescriptorProto) -> bool {
    message.options.as_ref().is_some_and(|options| options.map_entry())
}

fn has_uninterpreted_option(message: &DescriptorProto) -> bool {
    message.options.iter().flat_map(|options| &options.uninterpreted_option).any(|option| {
        let is_map_entry =
            matches!(&option.name[..], [part] if !part.is_extension && part.name_part == "map_entry");
        is_map_entry && option.identifier_value() == "true"
    })
}

/// Returns all messages of a file with their full names.
fn messages(file: &FileDescriptorProto) -> Vec<(String, &DescriptorProto)> {
    let mut all = Vec::new();
    let mut scopes = vec![(file.package().to_owned(), &file.message_type)];
    while let Some((scope, declared)) = scopes.pop() {
        for message in declared {
            let separator = if scope.is_empty() { "" } else { "." };
            let name = format!("{scope}{separator}{}", message.name());
            scopes.push((name.clone(), &message.nested_type));
            all.push((name, message));
        }
    }
    all
}
