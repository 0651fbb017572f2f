//! Whether a reader's Protobuf file reads the records of a writer's. Fields are matched by number, messages by name.

use super::Protobuf;
use super::print::type_name;
use crate::Error;
use crate::limits::{Budget, OBSTACLES_MAX};
use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor};
use std::collections::BTreeSet;

impl Protobuf {
    /// Adds the obstacles to `found`. Imported messages are compared as far as fields have them.
    pub fn compare(
        &self,
        writer: &Self,
        budget: &mut Budget,
        found: &mut Vec<Error>,
    ) -> Result<(), Error> {
        let (reads, wrote) = (self.file.package_name(), writer.file.package_name());
        if reads != wrote {
            return Err(Error::new(format!(
                "the writer's package is {wrote:?}, the reader's {reads:?}"
            )));
        }
        let (mut open, mut seen) = (writer.messages(), BTreeSet::new());
        open.reverse();
        while let Some(wrote) = open.pop().filter(|_| found.len() < OBSTACLES_MAX) {
            if !seen.insert(wrote.full_name().to_owned()) {
                continue;
            }
            let name = writer.relative(wrote.full_name());
            let Some(reads) = self.file.parent_pool().get_message_by_name(wrote.full_name()) else {
                found.push(Error::new(format!("the reader lacks the message {name}")));
                continue;
            };
            budget.spend(1 + 4 * (reads.fields().len() + wrote.fields().len()))?;
            let obstacles = obstacles(&reads, &wrote, &mut open);
            found.extend(obstacles.into_iter().map(|error| error.within(name)));
        }
        Ok(())
    }
}

fn obstacles(
    reads: &MessageDescriptor,
    wrote: &MessageDescriptor,
    open: &mut Vec<MessageDescriptor>,
) -> Vec<Error> {
    let is_required = |field: &FieldDescriptor| field.cardinality() == Cardinality::Required;
    let mut found = Vec::new();
    let mut report =
        |field: &FieldDescriptor, reason: &str| found.push(Error::new(reason).within(field.name()));
    for written in wrote.fields() {
        match reads.get_field(written.number()) {
            Some(read) => {
                if let Some(reason) = mismatch(&read, &written, open) {
                    report(&read, &reason);
                }
            }
            None if is_required(&written) => {
                report(&written, "the writer requires it, and the reader lacks it")
            }
            None if oneof(&written)
                .is_some_and(|of| reads.oneofs().any(|it| it.name() == of.name())) =>
            {
                report(&written, "the reader's oneof lacks it");
            }
            None => {}
        }
    }
    for read in reads.fields().filter(is_required) {
        if !wrote.get_field(read.number()).is_some_and(|written| is_required(&written)) {
            report(&read, "the reader requires it, and the writer does not");
        }
    }
    for of in reads.oneofs() {
        let mut written = of.fields().filter_map(|read| wrote.get_field(read.number()));
        let Some(first) = written.next() else { continue };
        if let Some(other) =
            written.find(|other| oneof(other).is_none() || oneof(other) != oneof(&first))
        {
            let (first, of) = (first.name(), of.name());
            report(
                &other,
                &format!(
                    "the writer may set it with {first}, and the reader's oneof {of} keeps only one"
                ),
            );
        }
    }
    found
}

fn oneof(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field.containing_oneof().filter(|oneof| !oneof.is_synthetic())
}

/// Why a field cannot be read. Messages that must be compared too are added to `open`.
fn mismatch(
    read: &FieldDescriptor,
    written: &FieldDescriptor,
    open: &mut Vec<MessageDescriptor>,
) -> Option<String> {
    let (reads, wrote) = (read.kind(), written.kind());
    if let (Kind::Message(reads), Kind::Message(wrote)) = (&reads, &wrote)
        && read.is_map()
        && written.is_map()
    {
        // The names of their entries follow those of the fields.
        let keys = mismatch(&reads.map_entry_key_field(), &wrote.map_entry_key_field(), open);
        return keys.or_else(|| {
            mismatch(&reads.map_entry_value_field(), &wrote.map_entry_value_field(), open)
        });
    }
    let is_named = |kind: &Kind| matches!(kind, Kind::Message(_) | Kind::Enum(_));
    let is_other = is_named(&reads) && is_named(&wrote) && type_name(&reads) != type_name(&wrote);
    if is_other || encoding(&reads) != encoding(&wrote) || read.is_group() != written.is_group() {
        let shown = |kind| type_name(kind).trim_start_matches('.').to_owned();
        return Some(format!("{} cannot be read as {}", shown(&wrote), shown(&reads)));
    }
    let is_delimited = matches!(reads, Kind::String | Kind::Bytes | Kind::Message(_));
    if let Kind::Message(message) = wrote {
        open.push(message);
    }
    let is_changed = !is_delimited && read.is_list() != written.is_list();
    is_changed.then(|| "a number cannot change between single and repeated".into())
}

/// Types with the same encoding read each other's values.
fn encoding(kind: &Kind) -> &'static str {
    match kind {
        Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => {
            "varint"
        }
        Kind::Sint32 | Kind::Sint64 => "zigzag",
        Kind::Fixed32 | Kind::Sfixed32 => "fixed32",
        Kind::Fixed64 | Kind::Sfixed64 => "fixed64",
        Kind::Float => "float",
        Kind::Double => "double",
        Kind::String | Kind::Bytes => "bytes",
        Kind::Message(_) => "message",
    }
}
