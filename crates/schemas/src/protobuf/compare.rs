//! Checks whether records written with one Protobuf schema (the writer's) can be read with another (the reader's).
//! Fields are matched by number, and messages by name.

use super::ProtobufSchema;
use super::print::{real_oneof, type_name};
use crate::Error;
use crate::limits::{INCOMPATIBILITIES_MAX, SchemaWorkBudget};
use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor};
use std::collections::BTreeSet;

/// A pair of messages to compare: the reader's message, or `None` if the reader lacks it, and the writer's message.
type MessagePair = (Option<MessageDescriptor>, MessageDescriptor);

impl ProtobufSchema {
    /// Adds to `incompatibilities` the incompatibilities that prevent this schema from reading records of `writer`. Imported
    /// messages are compared only if a field uses them.
    pub fn compare(
        &self,
        writer: &Self,
        budget: &mut SchemaWorkBudget,
        incompatibilities: &mut Vec<Error>,
    ) -> Result<(), Error> {
        let reads = self.file.package_name();
        let wrote = writer.file.package_name();
        if reads != wrote {
            return Err(Error::new(format!(
                "the writer's package is {wrote:?}, the reader's {reads:?}"
            )));
        }
        let mut pending = Vec::new();
        for wrote in writer.messages().into_iter().rev() {
            pending.push((self.file.parent_pool().get_message_by_name(wrote.full_name()), wrote));
        }
        let mut seen = BTreeSet::new();
        while incompatibilities.len() < INCOMPATIBILITIES_MAX
            && let Some((reads, wrote)) = pending.pop()
        {
            let name = writer.relative(wrote.full_name());
            let Some(reads) = reads else {
                incompatibilities.push(Error::new(format!("the reader lacks the message {name}")));
                continue;
            };
            if !seen.insert((reads.full_name().to_owned(), wrote.full_name().to_owned())) {
                continue;
            }
            budget.spend(1 + 4 * (reads.fields().len() + wrote.fields().len()))?;
            let obstacles = find_incompatibilities(&reads, &wrote, &mut pending);
            incompatibilities.extend(obstacles.into_iter().map(|error| error.within(name)));
        }
        Ok(())
    }
}

fn find_incompatibilities(
    reads: &MessageDescriptor,
    wrote: &MessageDescriptor,
    pending: &mut Vec<MessagePair>,
) -> Vec<Error> {
    let is_required = |field: &FieldDescriptor| field.cardinality() == Cardinality::Required;
    let surviving_oneofs = surviving_oneofs(reads, wrote);
    let mut incompatibilities = Vec::new();
    let mut report = |field: &FieldDescriptor, reason: &str| {
        incompatibilities.push(Error::new(reason).within(field.name()))
    };
    for written in wrote.fields() {
        match reads.get_field(written.number()) {
            Some(read) => {
                if let Some(reason) = mismatch(&read, &written, pending) {
                    report(&read, &reason);
                }
            }
            None if is_required(&written) => {
                report(&written, "the writer requires it, and the reader lacks it")
            }
            None if real_oneof(&written).is_some_and(|of| surviving_oneofs.contains(of.name())) => {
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
        if let Some(other) = written
            .find(|other| real_oneof(other).is_none() || real_oneof(other) != real_oneof(&first))
        {
            let first = first.name();
            let of = of.name();
            report(
                &other,
                &format!(
                    "the writer may set it with {first}, and the reader's oneof {of} keeps only one"
                ),
            );
        }
    }
    incompatibilities
}

/// Returns the names of the writer's oneofs that still exist in the reader's message. A oneof still exists if the
/// reader has one with the same name, or one with another name that contains some of the same fields.
fn surviving_oneofs(reads: &MessageDescriptor, wrote: &MessageDescriptor) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for read in reads.fields() {
        let Some(oneof) = real_oneof(&read) else { continue };
        names.insert(oneof.name().to_owned());
        let written = wrote.get_field(read.number()).and_then(|written| real_oneof(&written));
        names.extend(written.map(|oneof| oneof.name().to_owned()));
    }
    names
}

/// Returns a message's name without the package of its file.
fn local_name(message: &MessageDescriptor) -> &str {
    message.full_name()[message.package_name().len()..].trim_start_matches('.')
}

/// Returns the reason why a field cannot be read, if there is one. Message types that must also be compared are added
/// to `pending`.
fn mismatch(
    read: &FieldDescriptor,
    written: &FieldDescriptor,
    pending: &mut Vec<MessagePair>,
) -> Option<String> {
    let reads = read.kind();
    let wrote = written.kind();
    if let (Kind::Message(reads), Kind::Message(wrote)) = (&reads, &wrote)
        && read.is_map()
        && written.is_map()
    {
        // Map entry messages are named after their fields, so compare only the keys and values.
        let keys = mismatch(&reads.map_entry_key_field(), &wrote.map_entry_key_field(), pending);
        return keys.or_else(|| {
            mismatch(&reads.map_entry_value_field(), &wrote.map_entry_value_field(), pending)
        });
    }
    // Compare message names without their package, because a message may move to another package. Enum names are not
    // compared at all, because every enum is encoded as a number.
    let messages = reads.as_message().zip(wrote.as_message());
    let is_other = messages.is_some_and(|(reads, wrote)| local_name(reads) != local_name(wrote));
    if is_other || encoding(&reads) != encoding(&wrote) || read.is_group() != written.is_group() {
        let shown = |kind| type_name(kind).trim_start_matches('.').to_owned();
        return Some(format!("{} cannot be read as {}", shown(&wrote), shown(&reads)));
    }
    let is_delimited = matches!(reads, Kind::String | Kind::Bytes | Kind::Message(_));
    if let Some((reads, wrote)) = messages {
        pending.push((Some(reads.clone()), wrote.clone()));
    }
    let is_changed = !is_delimited && read.is_list() != written.is_list();
    is_changed.then(|| "a number cannot change between single and repeated".into())
}

/// Returns the wire encoding of a type. Types with the same encoding can read each other's values.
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
