//! Writes a compiled file as source, in one spelling. Messages keep their order: records name them by position.

use prost_reflect::prost_types::field_descriptor_proto::Label;
use prost_reflect::prost_types::{DescriptorProto, FieldDescriptorProto};
use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, FileDescriptor, Kind,
    MessageDescriptor, ServiceDescriptor, Syntax, Value,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

struct Printer {
    text: String,
    depth: usize,
    syntax: Syntax,
}

pub fn file(file: &FileDescriptor) -> String {
    let (proto, syntax) = (file.file_descriptor_proto(), file.syntax());
    let mut printer = Printer { text: String::new(), depth: 0, syntax };
    printer.line(&format!(
        "syntax = \"{}\";",
        if syntax == Syntax::Proto3 { "proto3" } else { "proto2" }
    ));
    if !proto.package().is_empty() {
        printer.line(&format!("package {};", proto.package()));
    }
    let public = BTreeSet::from_iter(&proto.public_dependency);
    for (name, index) in BTreeMap::from_iter(proto.dependency.iter().zip(0..)) {
        let kind = if public.contains(&index) { "public " } else { "" };
        printer.line(&format!("import {kind}{};", quoted(name)));
    }
    printer.options(&file.options());
    file.messages().for_each(|message| printer.message(&message));
    file.enums().for_each(|of| printer.enumeration(&of));
    file.extensions().for_each(|extension| printer.extension(&extension));
    file.services().for_each(|service| printer.service(&service));
    printer.text
}

impl Printer {
    fn line(&mut self, line: &str) {
        self.text.extend(std::iter::repeat_n("  ", self.depth).chain([line, "\n"]));
    }

    fn block(&mut self, head: &str, body: impl FnOnce(&mut Self)) {
        if self.depth == 0 {
            self.text.push('\n');
        }
        self.line(&format!("{head} {{"));
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.line("}");
    }

    fn options(&mut self, options: &DynamicMessage) {
        assignments(options).iter().for_each(|option| self.line(&format!("option {option};")));
    }

    fn message(&mut self, message: &MessageDescriptor) {
        self.block(&format!("message {}", message.name()), |printer| printer.body(message));
    }

    fn body(&mut self, message: &MessageDescriptor) {
        let proto = message.descriptor_proto();
        self.options(&message.options());
        let (mut nested, mut oneofs) =
            (VecDeque::from_iter(message.child_messages()), BTreeSet::new());
        for field in proto.field.iter().filter_map(|field| message.get_field(field.number() as u32))
        {
            match field.containing_oneof().filter(|oneof| !oneof.is_synthetic()) {
                Some(oneof) if oneofs.insert(oneof.name().to_owned()) => {
                    oneof.fields().for_each(|field| self.nested_before(&field, &mut nested));
                    self.block(&format!("oneof {}", oneof.name()), |printer| {
                        printer.options(&oneof.options());
                        oneof.fields().for_each(|field| printer.field(&field));
                    });
                }
                Some(_) => {}
                None => {
                    self.nested_before(&field, &mut nested);
                    self.field(&field);
                }
            }
        }
        nested.iter().filter(|it| !it.is_map_entry()).for_each(|message| self.message(message));
        message.child_enums().for_each(|of| self.enumeration(&of));
        message.child_extensions().for_each(|extension| self.extension(&extension));
        self.ranges(proto);
    }

    /// A map or a group declares a message too. Those before it are written first.
    fn nested_before(&mut self, field: &FieldDescriptor, nested: &mut VecDeque<MessageDescriptor>) {
        if let Kind::Message(own) = field.kind()
            && (field.is_map() || field.is_group())
            && let Some(position) = nested.iter().position(|message| *message == own)
        {
            let before = nested.drain(..=position).take(position);
            before.filter(|it| !it.is_map_entry()).for_each(|message| self.message(&message));
        }
    }

    fn ranges(&mut self, proto: &DescriptorProto) {
        for range in &proto.extension_range {
            self.line(&format!(
                "extensions {};",
                span(range.start(), range.end().saturating_sub(1))
            ));
        }
        let ranges = proto.reserved_range.iter().map(|it| (it.start(), it.end().saturating_sub(1)));
        self.reserved(ranges, &proto.reserved_name);
    }

    fn reserved(&mut self, ranges: impl Iterator<Item = (i32, i32)>, names: &[String]) {
        let all =
            ranges.map(|(first, last)| span(first, last)).chain(names.iter().map(|it| quoted(it)));
        all.for_each(|what| self.line(&format!("reserved {what};")));
    }

    fn label(&self, proto: &FieldDescriptorProto) -> &'static str {
        match proto.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            _ if proto.proto3_optional() => "optional ",
            _ if self.syntax == Syntax::Proto2 && proto.oneof_index.is_none() => "optional ",
            Label::Optional => "",
        }
    }

    fn field(&mut self, field: &FieldDescriptor) {
        let (proto, kind) = (field.field_descriptor_proto(), field.kind());
        let (label, rest) = (self.label(proto), number_and_options(proto, &kind, &field.options()));
        match &kind {
            Kind::Message(entry) if field.is_map() => {
                let [key, value] = [entry.map_entry_key_field(), entry.map_entry_value_field()];
                let (key, value) = (type_name(&key.kind()), type_name(&value.kind()));
                self.line(&format!("map<{key}, {value}> {} {rest};", field.name()));
            }
            Kind::Message(group) if field.is_group() => {
                // A descriptor may call any message a group, also the one around it.
                let is_own = group.parent_message().as_ref() == Some(field.parent_message());
                let is_named = group.name().to_ascii_lowercase() == field.name();
                self.block(&format!("{label}group {} {rest}", group.name()), |printer| {
                    if is_own && is_named {
                        printer.body(group);
                    }
                });
            }
            _ => self.line(&format!("{label}{} {} {rest};", type_name(&kind), field.name())),
        }
    }

    fn extension(&mut self, extension: &ExtensionDescriptor) {
        let (proto, kind) = (extension.field_descriptor_proto(), extension.kind());
        let rest = number_and_options(proto, &kind, &extension.options());
        let field =
            format!("{}{} {} {rest};", self.label(proto), type_name(&kind), extension.name());
        let head = format!("extend .{}", extension.containing_message().full_name());
        self.block(&head, |printer| printer.line(&field));
    }

    fn enumeration(&mut self, of: &EnumDescriptor) {
        let proto = of.enum_descriptor_proto();
        self.block(&format!("enum {}", of.name()), |printer| {
            printer.options(&of.options());
            for value in proto.value.iter().filter_map(|value| of.get_value_by_name(value.name())) {
                let options = bracketed(assignments(&value.options()));
                printer.line(&format!("{} = {}{options};", value.name(), value.number()));
            }
            let ranges = proto.reserved_range.iter().map(|range| (range.start(), range.end()));
            printer.reserved(ranges, &proto.reserved_name);
        });
    }

    fn service(&mut self, service: &ServiceDescriptor) {
        let side = |is_stream, of: MessageDescriptor| {
            format!("({}.{})", if is_stream { "stream " } else { "" }, of.full_name())
        };
        self.block(&format!("service {}", service.name()), |printer| {
            printer.options(&service.options());
            for method in service.methods() {
                let input = side(method.is_client_streaming(), method.input());
                let output = side(method.is_server_streaming(), method.output());
                let head = format!("rpc {}{input} returns {output}", method.name());
                printer.block(&head, |printer| printer.options(&method.options()));
            }
        });
    }
}

pub fn type_name(kind: &Kind) -> String {
    match kind {
        Kind::Message(message) => format!(".{}", message.full_name()),
        Kind::Enum(of) => format!(".{}", of.full_name()),
        scalar => format!("{scalar:?}"),
    }
}

fn span(first: i32, last: i32) -> String {
    if first == last { first.to_string() } else { format!("{first} to {last}") }
}

fn quoted(text: &str) -> String {
    Value::String(text.into()).to_string()
}

fn bracketed(options: Vec<String>) -> String {
    if options.is_empty() { String::new() } else { format!(" [{}]", options.join(", ")) }
}

fn number_and_options(
    proto: &FieldDescriptorProto,
    kind: &Kind,
    options: &DynamicMessage,
) -> String {
    let default = proto.default_value.as_deref().map(|value| match kind {
        Kind::String => format!("default = {}", quoted(value)),
        // A descriptor has them escaped.
        Kind::Bytes => format!("default = \"{value}\""),
        _ => format!("default = {value}"),
    });
    let mut words = proto.name().split('_');
    let mut implied = words.next().unwrap_or_default().to_owned();
    for (first, rest) in words.filter_map(|word| word.split_at_checked(1)) {
        implied.extend([&first.to_ascii_uppercase(), rest]);
    }
    let json_name =
        proto.json_name.as_deref().filter(|name| *name != implied && proto.extendee.is_none());
    let json_name = json_name.map(|name| format!("json_name = {}", quoted(name)));
    let all = default.into_iter().chain(json_name).chain(assignments(options));
    format!("= {}{}", proto.number(), bracketed(all.collect()))
}

/// Each option as `name = value`.
fn assignments(options: &DynamicMessage) -> Vec<String> {
    entries(options, |name| format!("({name})"), " = ")
}

fn entries(message: &DynamicMessage, of_extension: fn(&str) -> String, sign: &str) -> Vec<String> {
    let fields =
        message.fields().map(|(field, value)| (field.name().to_owned(), field.kind(), value));
    let extensions =
        message.extensions().map(|(it, value)| (of_extension(it.full_name()), it.kind(), value));
    let entry = |(name, kind, value): (String, Kind, &Value)| {
        literals(value, &kind).into_iter().map(move |literal| format!("{name}{sign}{literal}"))
    };
    fields.chain(extensions).flat_map(entry).collect()
}

/// One for each item of a list or map. The library would write a map in a random order.
fn literals(value: &Value, kind: &Kind) -> Vec<String> {
    match (value, kind) {
        (Value::List(items), _) => items.iter().flat_map(|item| literals(item, kind)).collect(),
        (Value::Map(all), Kind::Message(entry)) => {
            let kind = entry.map_entry_value_field().kind();
            let entry = |(key, value): (&prost_reflect::MapKey, _)| {
                format!(
                    "{{key: {}, value: {}}}",
                    Value::from(key.clone()),
                    literals(value, &kind).concat()
                )
            };
            BTreeMap::from_iter(all).into_iter().map(entry).collect()
        }
        (Value::Message(message), _) => {
            vec![format!("{{{}}}", entries(message, |name| format!("[{name}]"), ": ").join(", "))]
        }
        (Value::EnumNumber(number), Kind::Enum(of)) => {
            vec![
                of.get_value(*number).map_or_else(|| number.to_string(), |it| it.name().to_owned()),
            ]
        }
        _ => vec![value.to_string()],
    }
}
