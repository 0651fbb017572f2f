//! Protobuf: `protox` compiles it, and `prost-reflect` converts records.

mod builtin;
mod compare;
mod nesting;
mod print;
mod records;
mod shape;

use crate::limits::SCHEMA_BYTES_MAX;
use crate::{Error, Import, Parsed, Schema};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor, ReflectMessage, Value};
use protox::file::{File, FileResolver, GoogleFileResolver};
use std::collections::BTreeMap;

/// The name of the schema's own file, as in Confluent's registry.
const ROOT: &str = "default";
const SYNTAXES: &str = "; only proto2 and proto3 are supported";

#[derive(Debug)]
pub struct Protobuf {
    file: FileDescriptor,
    /// The message that is encoded.
    chosen: Option<MessageDescriptor>,
}

pub fn parse(source: &str, imports: &[Import]) -> Result<Schema, Error> {
    let printed;
    let source = match STANDARD.decode(source.trim()).ok().filter(|bytes| !bytes.is_empty()) {
        Some(descriptor) => {
            printed = print::file(&compile(of_descriptor(&descriptor)?, imports)?);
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
    let file = compile(File::from_source(ROOT, source).map_err(explained)?, imports)?;
    let (canonical, chosen) = (print::file(&file), file.messages().next());
    // With the imports that are built in.
    let bytes = file.parent_pool().file_descriptor_protos().map(Message::encoded_len).sum();
    Ok(Schema {
        bytes,
        text: source.into(),
        canonical,
        parsed: Parsed::Protobuf(Protobuf { file, chosen }),
    })
}

fn reflected(descriptor: &[u8]) -> Result<DynamicMessage, Error> {
    let read = DynamicMessage::decode(FileDescriptorProto::default().descriptor(), descriptor);
    read.map_err(|error| {
        Error::new(format!("it is neither source nor a descriptor in base64: {error}"))
    })
}

fn of_descriptor(bytes: &[u8]) -> Result<File, Error> {
    let mut descriptor = reflected(bytes)?;
    descriptor.clear_field_by_name("source_code_info");
    nesting::check_descriptor(&descriptor, 0)?;
    // The library panics at any other syntax, also at an empty one, which means proto2.
    match descriptor.get_field_by_name("syntax").as_deref().and_then(Value::as_str) {
        Some("proto2" | "proto3") => {}
        Some("") | None => descriptor.clear_field_by_name("syntax"),
        Some(other) => return Err(Error::new(format!("its syntax is {other:?}{SYNTAXES}"))),
    }
    descriptor.set_field_by_name("name", Value::String(ROOT.into()));
    File::decode_file_descriptor_proto(descriptor.encode_to_vec().as_slice()).map_err(Error::new)
}

fn compile(root: File, imports: &[Import]) -> Result<FileDescriptor, Error> {
    for Import { name, text } in imports {
        nesting::check(text).map_err(|error| error.of_reference(name))?;
    }
    let sources = imports.iter().map(|import| (import.name.clone(), import.text.clone())).collect();
    let mut compiler = protox::Compiler::with_file_resolver(Files { root, sources });
    compiler.open_file(ROOT).map_err(explained)?;
    compiler.descriptor_pool().get_file_by_name(ROOT).ok_or_else(|| Error::new("it is empty"))
}

/// Only the error's `Debug` has the line.
fn explained(error: protox::Error) -> Error {
    let mut text = format!("{error:?}");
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

struct Files {
    root: File,
    sources: BTreeMap<String, String>,
}

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        if name == ROOT {
            return Ok(self.root.clone());
        }
        // Before references: the library relies on the fields of the well-known types.
        GoogleFileResolver::new().open_file(name).or_else(|missing| {
            let source = self.sources.get(name).cloned().or_else(|| builtin::source(name));
            File::from_source(name, &source.ok_or(missing)?)
        })
    }
}

impl Protobuf {
    pub fn lookup_form(&self, _normalize: bool) -> String {
        print::file(&self.file)
    }

    pub fn serialized(&self) -> String {
        let whole = self.file.encode_to_vec();
        let lean = reflected(&whole).map(|mut descriptor| {
            descriptor.clear_field_by_name("source_code_info");
            descriptor.encode_to_vec()
        });
        STANDARD.encode(lean.unwrap_or(whole))
    }

    /// The messages of the file, nested ones too, without the entries of maps.
    fn messages(&self) -> Vec<MessageDescriptor> {
        let (mut all, mut next) = (Vec::from_iter(self.file.messages()), 0);
        while let Some(message) = all.get(next).cloned() {
            all.extend(message.child_messages().filter(|child| !child.is_map_entry()));
            next += 1;
        }
        all
    }

    /// The name of a type without the file's package.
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
        self.chosen = Some(found.ok_or_else(unknown)?.clone());
        Ok(())
    }
}
