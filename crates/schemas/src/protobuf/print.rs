//! Prints a compiled file as normalized source. Messages keep their order, because records refer to them by index.

use prost_reflect::prost_types::field_descriptor_proto::Label;
use prost_reflect::prost_types::{DescriptorProto, FieldDescriptorProto};
use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, FileDescriptor, Kind,
    MessageDescriptor, OneofDescriptor, ServiceDescriptor, Syntax, Value,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The order in which fields and other declarations are printed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DeclarationOrder {
    /// The order of the declarations in the schema.
    Declared,
    /// The order in which Confluent prints a message: plain fields, then oneofs, then nested messages.
    OneofsLast,
    /// The order of Confluent's normalized form: like `OneofsLast`, but fields, enum values and ranges are also sorted
    /// by number.
    Sorted,
}

struct ProtoSourcePrinter {
    text: String,
    depth: usize,
    syntax: Syntax,
    order: DeclarationOrder,
    /// The full names of the map entry types that are printed as explicit messages instead of as `map<K, V>`.
    explicit_map_entries: BTreeSet<String>,
}

/// Prints the normal form whose hash the registry stores, so the output must never change between releases. Every map
/// is printed as a `map<K, V>` field.
pub fn canonical(file: &FileDescriptor) -> String {
    print(file, DeclarationOrder::Declared, BTreeSet::new())
}

/// Prints a descriptor as source in which each message keeps its message index. To that end, map entries that precede a
/// nested message are printed as explicit messages.
pub fn source(file: &FileDescriptor) -> String {
    let mut spelled_entries = BTreeSet::new();
    let mut parents = Vec::from_iter(file.messages());
    while let Some(parent) = parents.pop() {
        let mut entries = Vec::new();
        for child in parent.child_messages() {
            if child.is_map_entry() {
                entries.push(child.full_name().to_owned());
            } else {
                spelled_entries.extend(entries.drain(..));
                parents.push(child);
            }
        }
    }
    print(file, DeclarationOrder::Declared, spelled_entries)
}

/// Prints a text that is used only to compare schemas. The text does not preserve the indexes of nested messages.
pub fn for_comparison(file: &FileDescriptor, order: DeclarationOrder) -> String {
    print(file, order, BTreeSet::new())
}

fn print(
    file: &FileDescriptor,
    order: DeclarationOrder,
    spelled_entries: BTreeSet<String>,
) -> String {
    let proto = file.file_descriptor_proto();
    let syntax = file.syntax();
    let mut printer = ProtoSourcePrinter {
        text: String::new(),
        depth: 0,
        syntax,
        order,
        explicit_map_entries: spelled_entries,
    };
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
    printer.extensions(file.extensions());
    file.services().for_each(|service| printer.service(&service));
    printer.text
}

impl ProtoSourcePrinter {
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
        let mut nested = VecDeque::from_iter(message.child_messages());
        let groups = groups_of(message);
        let mut printed_oneofs = BTreeSet::new();
        let declared = proto.field.iter().filter_map(|it| message.get_field(it.number() as u32));
        for field in self.ordered_fields(declared) {
            match real_oneof(&field) {
                Some(oneof) if printed_oneofs.insert(oneof.name().to_owned()) => {
                    let members = self.ordered_fields(oneof.fields());
                    members.iter().for_each(|it| self.nested_before(it, &mut nested, &groups));
                    self.block(&format!("oneof {}", oneof.name()), |printer| {
                        printer.options(&oneof.options());
                        members.iter().for_each(|member| printer.field(member));
                    });
                }
                Some(_) => {}
                None => {
                    self.nested_before(&field, &mut nested, &groups);
                    self.field(&field);
                }
            }
        }
        if self.order != DeclarationOrder::Declared {
            nested.retain(|child| !groups.contains(child.full_name()));
        }
        self.nested_messages(nested);
        message.child_enums().for_each(|of| self.enumeration(&of));
        self.extensions(message.child_extensions());
        self.ranges(proto);
    }

    fn ordered_fields(
        &self,
        fields: impl Iterator<Item = FieldDescriptor>,
    ) -> Vec<FieldDescriptor> {
        let mut fields = self.sorted_by(fields, FieldDescriptor::number);
        if self.order != DeclarationOrder::Declared {
            fields.sort_by_key(|field| real_oneof(field).is_some());
        }
        fields
    }

    /// Collects declarations, and sorts them if the order is [`DeclarationOrder::Sorted`].
    fn sorted_by<T, K: Ord>(&self, all: impl Iterator<Item = T>, key: impl Fn(&T) -> K) -> Vec<T> {
        let mut all = Vec::from_iter(all);
        if self.order == DeclarationOrder::Sorted {
            all.sort_by_key(key);
        }
        all
    }

    /// Returns whether a message is printed only as the `map<K, V>` field that uses it.
    fn is_implicit_entry(&self, message: &MessageDescriptor) -> bool {
        message.is_map_entry() && !self.explicit_map_entries.contains(message.full_name())
    }

    fn nested_messages(&mut self, messages: impl IntoIterator<Item = MessageDescriptor>) {
        for message in messages {
            if !self.is_implicit_entry(&message) {
                self.message(&message);
            }
        }
    }

    /// Keeps nested messages in their original order when `field` itself declares one, as a `map<K, V>` field or a
    /// proto2 group does. Prints the messages in `nested` that come before the one that `field` declares.
    fn nested_before(
        &mut self,
        field: &FieldDescriptor,
        nested: &mut VecDeque<MessageDescriptor>,
        groups: &BTreeSet<String>,
    ) {
        if self.order == DeclarationOrder::Declared
            && let Kind::Message(own) = field.kind()
            && (field.is_group() || field.is_map() && self.is_implicit_entry(&own))
            && let Some(position) = nested.iter().position(|message| *message == own)
        {
            nested.remove(position);
            // When printing the messages that precede a map's entry, stop at the first proto2 group, because a group's
            // message can only be printed together with its own field.
            let can_precede =
                |it: &&MessageDescriptor| field.is_group() || !groups.contains(it.full_name());
            let count = nested.iter().take(position).take_while(can_precede).count();
            self.nested_messages(nested.drain(..count));
        }
    }

    fn ranges(&mut self, proto: &DescriptorProto) {
        for range in self.sorted_by(proto.extension_range.iter(), |range| range.start()) {
            self.line(&format!(
                "extensions {};",
                span(range.start(), range.end().saturating_sub(1))
            ));
        }
        let ranges = proto.reserved_range.iter().map(|it| (it.start(), it.end().saturating_sub(1)));
        self.reserved(ranges, &proto.reserved_name);
    }

    fn reserved(&mut self, ranges: impl Iterator<Item = (i32, i32)>, names: &[String]) {
        for (first, last) in self.sorted_by(ranges, |range| *range) {
            self.line(&format!("reserved {};", span(first, last)));
        }
        for name in self.sorted_by(names.iter(), |name| *name) {
            self.line(&format!("reserved {};", quoted(name)));
        }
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
        let proto = field.field_descriptor_proto();
        let kind = field.kind();
        let label = self.label(proto);
        let rest = number_and_options(proto, &kind, &field.options());
        match &kind {
            Kind::Message(entry) if field.is_map() && self.is_implicit_entry(entry) => {
                let [key, value] = [entry.map_entry_key_field(), entry.map_entry_value_field()];
                let key = type_name(&key.kind());
                let value = type_name(&value.kind());
                self.line(&format!("map<{key}, {value}> {} {rest};", field.name()));
            }
            Kind::Message(group) if field.is_group() => {
                // Print the body only if the proto2 group really belongs to this field. A descriptor may mark any
                // message as a group, even the enclosing one, which would cause endless recursion.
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

    fn extensions(&mut self, all: impl Iterator<Item = ExtensionDescriptor>) {
        let mut all = self.sorted_by(all, ExtensionDescriptor::number);
        if self.order != DeclarationOrder::Declared {
            // Sort by extended message, because Confluent prints all extensions of one message in a single block.
            all.sort_by_cached_key(|it| it.containing_message().full_name().to_owned());
        }
        all.iter().for_each(|extension| self.extension(extension));
    }

    fn extension(&mut self, extension: &ExtensionDescriptor) {
        let proto = extension.field_descriptor_proto();
        let kind = extension.kind();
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
            let values = printer.sorted_by(proto.value.iter(), |it| (it.number, it.name.clone()));
            for value in values.iter().filter_map(|value| of.get_value_by_name(value.name())) {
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

/// Returns the explicitly declared oneof that contains `field`. Ignores the synthetic oneofs that the compiler
/// generates for proto3 `optional` fields.
pub fn real_oneof(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field.containing_oneof().filter(|oneof| !oneof.is_synthetic())
}

/// Returns the full names of the messages that a message's group fields declare.
fn groups_of(message: &MessageDescriptor) -> BTreeSet<String> {
    let groups = message.fields().filter(FieldDescriptor::is_group);
    groups.filter_map(|field| Some(field.kind().as_message()?.full_name().to_owned())).collect()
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
        // A descriptor already stores bytes defaults in escaped form.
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

/// Formats each option as `name = value`.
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

/// Formats a value as a Protobuf literal, or as one literal per item if it is a list or map. `prost-reflect`'s own
/// formatting is unsuitable, because it prints map entries in random order.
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
