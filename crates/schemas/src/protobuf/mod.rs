//! Protobuf support: `protox` compiles schemas, and `prost-reflect` converts records. Start with `parse`.

mod builtin;
mod compare;
mod floats;
mod indexes;
mod map_entries;
mod nesting;
mod print;
mod records;
mod shape;
mod source;

use crate::limits::SCHEMA_BYTES_MAX;
use crate::{Error, ImportedSchemaText, ParsedSchemaBody, Schema};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use indexes::{MapEntryIndexingRule, MessageIndexes};
use print::DeclarationOrder;
use prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor, ReflectMessage, Value};
use protox::file::{File, FileResolver, GoogleFileResolver};
use std::collections::BTreeMap;

/// The file name under which the schema itself is compiled. Confluent's registry uses the same name.
const ROOT: &str = "default";
const SYNTAXES: &str = "; only proto2 and proto3 are supported";

#[derive(Debug)]
pub struct ProtobufSchema {
    file: FileDescriptor,
    indexes: MessageIndexes,
    /// Whether some records may come from clients that also count implicit map entries in their message indexes.
    is_ambiguous: bool,
    /// The message type that `encode` writes.
    chosen_message: Option<MessageDescriptor>,
}

pub fn parse(source: &str, imports: &[ImportedSchemaText]) -> Result<Schema, Error> {
    let printed;
    let source = match STANDARD.decode(source.trim()).ok().filter(|bytes| !bytes.is_empty()) {
        Some(descriptor) => {
            printed = print::source(&compile(file_from_descriptor(&descriptor)?, imports)?);
            if printed.len() > SCHEMA_BYTES_MAX {
                return Err(Error::limit(format!(
                    "as text it has more than {SCHEMA_BYTES_MAX} bytes"
                )));
            }
            &printed
        }
        None => source,
    };
    nesting::check(source)?;
    let root = source::parse(ROOT, source).map_err(convert_compiler_error)?;
    let implicit_entries = map_entries::implicit(root.file_descriptor_proto());
    let file = compile(root, imports)?;
    // Measure the compiled schema together with all files that it imports, including the built-in ones.
    let bytes = file.parent_pool().file_descriptor_protos().map(Message::encoded_len).sum();
    let canonical = print::canonical(&file);
    let indexes = MessageIndexes::new(file.clone(), implicit_entries);
    let chosen = file.messages().next();
    let protobuf = ProtobufSchema { file, indexes, is_ambiguous: false, chosen_message: chosen };
    Ok(Schema {
        bytes,
        text: source.into(),
        canonical,
        parsed: ParsedSchemaBody::Protobuf(protobuf),
    })
}

fn decode_descriptor(descriptor: &[u8]) -> Result<DynamicMessage, Error> {
    let read = DynamicMessage::decode(FileDescriptorProto::default().descriptor(), descriptor);
    read.map_err(|error| {
        Error::new(format!("it is neither source nor a descriptor in base64: {error}"))
    })
}

fn file_from_descriptor(bytes: &[u8]) -> Result<File, Error> {
    let mut descriptor = decode_descriptor(bytes)?;
    descriptor.clear_field_by_name("source_code_info");
    nesting::check_descriptor(&descriptor, 0)?;
    // The Protobuf library panics on any syntax other than `proto2` and `proto3`. An empty value is valid and means
    // proto2, so clear the field in that case.
    match descriptor.get_field_by_name("syntax").as_deref().and_then(Value::as_str) {
        Some("proto2" | "proto3") => {}
        Some("") | None => descriptor.clear_field_by_name("syntax"),
        Some(other) => return Err(Error::new(format!("its syntax is {other:?}{SYNTAXES}"))),
    }
    descriptor.set_field_by_name("name", Value::String(ROOT.into()));
    File::decode_file_descriptor_proto(descriptor.encode_to_vec().as_slice()).map_err(Error::new)
}

fn compile(root: File, imports: &[ImportedSchemaText]) -> Result<FileDescriptor, Error> {
    for ImportedSchemaText { name, text } in imports {
        nesting::check(text).map_err(|error| error.of_reference(name))?;
    }
    // Check map entries before compiling, because the compiler panics if an option uses a map with an invalid entry.
    map_entries::check(root.file_descriptor_proto())?;
    let sources = imports.iter().map(|import| (import.name.clone(), import.text.clone())).collect();
    let mut compiler = protox::Compiler::with_file_resolver(ProtoSourceFiles { root, sources });
    compiler.open_file(ROOT).map_err(convert_compiler_error)?;
    let pool = compiler.descriptor_pool();
    // Check again after compiling, because a file that defines `MessageOptions` itself can set `map_entry` under
    // another name.
    pool.file_descriptor_protos().try_for_each(map_entries::check)?;
    pool.get_file_by_name(ROOT).ok_or_else(|| Error::new("it is empty"))
}

/// Converts a compiler error. Its `Debug` output is used, because only that includes the line number.
fn convert_compiler_error(error: protox::Error) -> Error {
    let mut text = if error.file().is_some() { format!("{error:?}") } else { error.to_string() };
    if let Some(rest) = text.strip_prefix(ROOT).and_then(|rest| rest.strip_prefix(':')) {
        let has_line = rest.starts_with(|c: char| c.is_ascii_digit());
        text = format!("{}{}", if has_line { "line " } else { "" }, rest.trim_start());
    }
    let advice = match () {
        () if error.is_file_not_found() => "; register it, and add a reference with this name",
        () if text.contains("edition") => SYNTAXES,
        () => "",
    };
    Error::new(text + advice)
}

struct ProtoSourceFiles {
    root: File,
    sources: BTreeMap<String, String>,
}

impl FileResolver for ProtoSourceFiles {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        if name == ROOT {
            return Ok(self.root.clone());
        }
        // Look among the well-known types first, so that a schema reference cannot replace them. `prost-reflect`
        // relies on their standard fields.
        GoogleFileResolver::new().open_file(name).or_else(|missing| {
            let source = self.sources.get(name).cloned().or_else(|| builtin::source(name));
            let file = source::parse(name, &source.ok_or(missing)?)?;
            map_entries::check(file.file_descriptor_proto())
                .map_err(|error| protox::Error::new(error.of_reference(name)))?;
            Ok(file)
        })
    }
}

impl ProtobufSchema {
    /// Returns the key for finding this schema in the registry. It consists of the schema as Confluent prints it, and
    /// the message index of each nested message.
    pub fn lookup_form(&self, normalize: bool) -> String {
        let order = if normalize { DeclarationOrder::Sorted } else { DeclarationOrder::OneofsLast };
        let mut form = print::for_comparison(&self.file, order);
        for (message, index) in self.indexes.nested(MapEntryIndexingRule::Text) {
            form.push_str(&format!("{} at {index}\n", message.full_name()));
        }
        form
    }

    pub fn has_message_after_map(&self) -> bool {
        self.indexes.differ_with(MapEntryIndexingRule::AllEntries)
    }

    pub fn has_message_after_spelled_entry(&self) -> bool {
        self.indexes.differ_with(MapEntryIndexingRule::NoEntries)
    }

    pub fn mark_indexes_ambiguous(&mut self) {
        self.is_ambiguous = self.has_message_after_map();
    }

    pub fn serialized(&self) -> String {
        let whole = self.file.encode_to_vec();
        let lean = decode_descriptor(&whole).map(|mut descriptor| {
            descriptor.clear_field_by_name("source_code_info");
            // If this schema id is also used by clients that count map entries in message indexes, keep the compiler's
            // order of nested messages, because those clients have always received that order.
            if !self.is_ambiguous {
                self.indexes.reorder(&mut descriptor);
            }
            descriptor.encode_to_vec()
        });
        STANDARD.encode(lean.unwrap_or(whole))
    }

    /// Returns all messages of the file, including nested ones but excluding map entries.
    fn messages(&self) -> Vec<MessageDescriptor> {
        let mut all = Vec::from_iter(self.file.messages());
        let mut next = 0;
        while let Some(message) = all.get(next).cloned() {
            all.extend(message.child_messages().filter(|child| !child.is_map_entry()));
            next += 1;
        }
        all
    }

    /// Returns the name of a type without the file's package.
    fn relative<'n>(&self, full_name: &'n str) -> &'n str {
        let inside = full_name.strip_prefix(self.file.package_name());
        inside.and_then(|rest| rest.strip_prefix('.')).unwrap_or(full_name)
    }

    pub fn choose(&mut self, name: &str) -> Result<(), Error> {
        let all = self.messages();
        let found = all.iter().find(|it| self.relative(it.full_name()) == self.relative(name));
        let names =
            || Vec::from_iter(all.iter().map(|it| self.relative(it.full_name()))).join(", ");
        let unknown = || Error::new(format!("there is no message {name}, only {}", names()));
        self.chosen_message = Some(found.ok_or_else(unknown)?.clone());
        Ok(())
    }
}
