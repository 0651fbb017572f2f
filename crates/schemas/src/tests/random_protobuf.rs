//! Tests with randomly generated Protobuf schemas and values. The schemas have maps, oneofs and nested messages.

use crate::{Format, Schema};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use duramen_model::Chance;
use prost::Message;
use prost_reflect::{
    Cardinality, DescriptorPool, DynamicMessage, FieldDescriptor, FileDescriptor, Kind,
    MessageDescriptor, Value,
};
use std::fmt::Write;

const SEEDS: u64 = 150;
const KEY_TYPES: [&str; 12] = [
    "int32", "int64", "uint32", "uint64", "sint32", "sint64", "fixed32", "fixed64", "sfixed32",
    "sfixed64", "bool", "string",
];
const OTHER_TYPES: [&str; 11] = [
    "float",
    "double",
    "bytes",
    "Color",
    "M0",
    "google.protobuf.Timestamp",
    "google.protobuf.Duration",
    "google.protobuf.FloatValue",
    "google.protobuf.DoubleValue",
    "google.protobuf.Int64Value",
    "google.protobuf.StringValue",
];

fn pick<T: Copy>(rng: &mut Chance, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

/// A message type in a generated `.proto` file, with the message indexes that identify it in Confluent's wire format.
struct GeneratedMessage {
    name: String,
    indexes: Vec<u8>,
}

struct ProtoFileGenerator {
    chance: Chance,
    is_proto3: bool,
    text: String,
    messages: Vec<GeneratedMessage>,
}

impl ProtoFileGenerator {
    fn generate(seed: u64) -> Self {
        let mut rng = Chance::new(seed);
        let is_proto3 = rng.coin();
        let text = format!(
            r#"syntax = "proto{}"; package p; import "google/protobuf/timestamp.proto";
            import "google/protobuf/duration.proto"; import "google/protobuf/wrappers.proto";
            enum Color {{ NONE = 0; RED = 1; BLUE = -2; }}"#,
            if is_proto3 { 3 } else { 2 }
        );
        let mut generator = Self { chance: rng, is_proto3, text, messages: Vec::new() };
        for index in 0..=generator.chance.below(2) as u8 {
            generator.message("p", vec![index]);
        }
        generator
    }

    fn message(&mut self, scope: &str, indexes: Vec<u8>) {
        let short_name = format!("M{}", self.messages.len());
        let name = format!("{scope}.{short_name}");
        self.messages.push(GeneratedMessage { name: name.clone(), indexes: indexes.clone() });
        writeln!(self.text, "message {short_name} {{").unwrap();
        let single = if self.is_proto3 { "" } else { "optional " };
        let mut next_index = 0;
        for number in 1..=self.chance.below(7) {
            let key = pick(&mut self.chance, &KEY_TYPES);
            let types = if self.chance.coin() { &KEY_TYPES[..] } else { &OTHER_TYPES[..] };
            let value = pick(&mut self.chance, types);
            let field = format!("f{number} = {number};");
            let line = match self.chance.below(10) {
                0 => format!("{single}{value} {field}"),
                1 => format!("optional {value} {field}"),
                2 => format!("repeated {value} {field}"),
                3 => format!("oneof o{number} {{ {value} {field} {key} g{number} = 10{number}; }}"),
                4 | 5 => format!("map<{key}, {value}> {field}"),
                6 => {
                    next_index += 1;
                    format!(
                        "repeated F{number}Entry {field} message F{number}Entry {{ option map_entry = true; \
                         {single}{key} key = 1; {single}{value} value = 2; }}"
                    )
                }
                _ if indexes.len() < 3 => {
                    let child = format!("M{}", self.messages.len());
                    self.message(&name, [&indexes[..], &[next_index]].concat());
                    next_index += 1;
                    format!("{single}{child} {field}")
                }
                _ => format!("{single}{key} {field}"),
            };
            writeln!(self.text, "{line}").unwrap();
        }
        self.text.push_str("}\n");
    }
}

fn random_message(of: &MessageDescriptor, depth: u32, rng: &mut Chance) -> DynamicMessage {
    let mut message = DynamicMessage::new(of.clone());
    let mut set_time = |seconds: &[i64], nanos: &[i32]| {
        message.set_field_by_name("seconds", Value::I64(pick(rng, seconds)));
        message.set_field_by_name("nanos", Value::I32(pick(rng, nanos)));
    };
    match of.full_name() {
        "google.protobuf.Timestamp" => {
            set_time(&[-62_135_596_800, -1, 0, 253_402_300_799], &[0, 1_000, 999_999_999]);
        }
        "google.protobuf.Duration" => set_time(&[0, -1, -315_576_000_000], &[0, -1, -500_000_000]),
        _ => {
            for field in of.fields() {
                if depth > 0 && rng.below(4) > 0 {
                    message.set_field(&field, random_field(&field, depth - 1, rng));
                }
            }
        }
    }
    message
}

fn random_field(field: &FieldDescriptor, depth: u32, rng: &mut Chance) -> Value {
    let count = rng.below(3);
    match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            let pairs = (0..count).map(|_| {
                let key = random_value(&entry.map_entry_key_field().kind(), depth, rng);
                let value = random_value(&entry.map_entry_value_field().kind(), depth, rng);
                (key.into_map_key().unwrap(), value)
            });
            Value::Map(pairs.collect())
        }
        kind if field.cardinality() == Cardinality::Repeated => {
            Value::List((0..count).map(|_| random_value(&kind, depth, rng)).collect())
        }
        kind => random_value(&kind, depth, rng),
    }
}

fn random_value(kind: &Kind, depth: u32, rng: &mut Chance) -> Value {
    let any = rng.next_u64();
    let bits = pick(rng, &[0, 1, u64::MAX, 1 << 31, 1 << 63, any, any]);
    let real = (rng.fraction() - 0.5) * 1e6;
    match kind {
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(bits as i32),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(bits as i64),
        Kind::Uint32 | Kind::Fixed32 => Value::U32(bits as u32),
        Kind::Uint64 | Kind::Fixed64 => Value::U64(bits),
        Kind::Bool => Value::Bool(rng.coin()),
        Kind::Float => {
            Value::F32(pick(rng, &[0.0, real as f32, 1e-45, f32::MAX, f32::MIN, f32::INFINITY]))
        }
        Kind::Double => Value::F64(pick(rng, &[0.0, real, 5e-324, f64::MAX, f64::NEG_INFINITY])),
        Kind::String => Value::String(pick(rng, &["", "a", "1", "größe \"\n\u{0}"]).into()),
        Kind::Bytes => Value::Bytes(bits.to_le_bytes()[..rng.below(9) as usize].to_vec().into()),
        // Include 7 to cover a number that the enum does not define.
        Kind::Enum(_) => Value::EnumNumber(pick(rng, &[0, 1, -2, 7])),
        Kind::Message(of) => Value::Message(random_message(of, depth, rng)),
    }
}

/// Loads the descriptor that the registry serves, as a client does.
fn served_file(schema: &Schema) -> FileDescriptor {
    let mut pool = DescriptorPool::global();
    let descriptor = STANDARD.decode(schema.serialized().unwrap()).unwrap();
    pool.decode_file_descriptor_proto(&descriptor[..]).unwrap();
    pool.get_file_by_name("default").unwrap()
}

fn prefix_of(indexes: &[u8]) -> Vec<u8> {
    if indexes == [0] {
        return vec![0];
    }
    [&[indexes.len() as u8], indexes].concat().iter().map(|number| 2 * number).collect()
}

#[test]
fn encoding_a_decoded_record_gives_the_same_message_and_value() {
    let mut schemas_with_message_after_map = 0;
    for seed in 0..SEEDS {
        let ProtoFileGenerator { chance: mut rng, text, messages, .. } =
            ProtoFileGenerator::generate(seed);
        let mut schema = Schema::parse(Format::Protobuf, &text, &[]).unwrap();
        schemas_with_message_after_map += u64::from(schema.has_message_after_map());
        let file = served_file(&schema);
        for GeneratedMessage { name, indexes } in messages {
            let mut descriptor = file.messages().nth(indexes[0].into()).unwrap();
            for index in &indexes[1..] {
                let child = descriptor.child_messages().nth((*index).into());
                descriptor = child.unwrap();
            }
            assert_eq!(descriptor.full_name(), name, "seed {seed}: {text}");

            let prefix = prefix_of(&indexes);
            let written = random_message(&descriptor, 3, &mut rng).encode_to_vec();
            let json = schema.decode(&[&prefix[..], &written].concat()).unwrap();
            schema.choose_message(&name).unwrap();
            let record = schema
                .encode(1, json.as_bytes())
                .unwrap_or_else(|error| panic!("seed {seed}: {error}: {json}"));
            let rewritten = record[5..].strip_prefix(&prefix[..]);
            let rewritten = rewritten.unwrap_or_else(|| panic!("seed {seed}: indexes of {name}"));
            let read = |bytes: &[u8]| DynamicMessage::decode(descriptor.clone(), bytes).unwrap();
            assert!(read(rewritten) == read(&written), "seed {seed}: {name} {json}\n{text}");
        }
    }
    assert!(schemas_with_message_after_map > SEEDS / 4, "{schemas_with_message_after_map}");
}

#[test]
fn the_served_descriptor_is_a_spelling_of_the_same_schema() {
    for seed in 0..SEEDS {
        let text = ProtoFileGenerator::generate(seed).text;
        let source = Schema::parse(Format::Protobuf, &text, &[]).unwrap();
        let descriptor = Schema::parse(Format::Protobuf, &source.serialized().unwrap(), &[]);
        let descriptor = descriptor.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert_eq!(descriptor.lookup_form(false), source.lookup_form(false), "seed {seed}");
    }
}
