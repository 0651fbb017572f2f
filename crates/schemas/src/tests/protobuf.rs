//! Tests of Protobuf message indexes, map entries and equivalent schema texts.

use super::{schema, with_imports};
use crate::Format::Protobuf;
use crate::Schema;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::prost_types::field_descriptor_proto::Type;

const MAP: &str = "map<string, string> tags = 1;";
const SPELLED_MAP: &str = "repeated TagsEntry tags = 1;";
const ENTRY: &str =
    "message TagsEntry { option map_entry = true; string key = 1; string value = 2; }";
const NESTED: &str = "message Paid { int64 paid = 1; } message Refunded { int64 refunded = 1; }";
const PAID: &str = r#"{"paid":9}"#;
const REFUNDED: &str = r#"{"refunded":9}"#;

/// Builds a Protobuf schema with one message, `M`, which contains the declarations in `parts`.
fn event(parts: &[&str]) -> Schema {
    schema(Protobuf, &format!("M({})", parts.join(" ")))
}

fn descriptor_of(schema: &Schema) -> FileDescriptorProto {
    FileDescriptorProto::decode(&STANDARD.decode(schema.serialized().unwrap()).unwrap()[..])
        .unwrap()
}

/// Returns the descriptor that `protoc` would generate for a message with a map field followed by nested messages.
fn compiled_event() -> FileDescriptorProto {
    descriptor_of(&event(&[SPELLED_MAP, ENTRY, NESTED]))
}

fn parse_descriptor(descriptor: &FileDescriptorProto) -> Result<Schema, crate::Error> {
    Schema::parse(Protobuf, &STANDARD.encode(descriptor.encode_to_vec()), &[])
}

fn served_order(schema: &Schema) -> Vec<String> {
    let descriptor = descriptor_of(schema);
    descriptor.message_type[0].nested_type.iter().map(|nested| nested.name().to_owned()).collect()
}

/// Returns a record body whose message indexes select the nested message at `index`, with field 1 set to 9.
fn body_at(index: u8) -> [u8; 5] {
    [4, 0, 2 * index, 8, 9]
}

fn encode_refund(schema: &mut Schema) -> Result<Vec<u8>, crate::Error> {
    schema.choose_message("M.Refunded").unwrap();
    Ok(schema.encode(1, REFUNDED.as_bytes())?[5..].to_vec())
}

#[test]
fn a_map_field_takes_no_index() {
    let mut schema = event(&[MAP, NESTED]);
    assert_eq!(schema.decode(&body_at(0)).unwrap(), PAID);
    assert_eq!(schema.decode(&body_at(1)).unwrap(), REFUNDED);
    assert_eq!(encode_refund(&mut schema).unwrap(), body_at(1));
    assert_eq!(served_order(&schema), ["Paid", "Refunded", "TagsEntry"]);
}

#[test]
fn an_entry_that_is_spelled_out_or_in_a_descriptor_takes_an_index() {
    let stored_text = parse_descriptor(&compiled_event()).unwrap().text;
    let from_descriptor = Schema::parse(Protobuf, &stored_text, &[]).unwrap();
    for mut schema in [event(&[SPELLED_MAP, ENTRY, NESTED]), from_descriptor] {
        assert_eq!(schema.decode(&body_at(1)).unwrap(), PAID);
        assert_eq!(schema.decode(&body_at(2)).unwrap(), REFUNDED);
        assert_eq!(encode_refund(&mut schema).unwrap(), body_at(2));
        assert_eq!(served_order(&schema), ["TagsEntry", "Paid", "Refunded"]);
    }
}

#[test]
fn an_index_that_names_no_message_is_counted_the_other_way() {
    assert_eq!(event(&[MAP, NESTED]).decode(&body_at(2)).unwrap(), REFUNDED);
    assert_eq!(event(&[SPELLED_MAP, ENTRY, NESTED]).decode(&body_at(0)).unwrap(), PAID);
}

#[test]
fn an_ambiguous_id_reports_only_records_that_fit_two_messages() {
    let mut schema = event(&[MAP, NESTED]);
    schema.mark_indexes_ambiguous();
    let error = schema.decode(&body_at(1)).unwrap_err().to_string();
    assert!(error.contains("means M.Refunded for Java") && error.contains("M.Paid for"), "{error}");
    assert_eq!(encode_refund(&mut schema).unwrap_err().to_string(), error);
    assert_eq!(schema.decode(&body_at(0)).unwrap(), PAID);
    assert_eq!(schema.decode(&body_at(2)).unwrap(), REFUNDED);
    assert_eq!(served_order(&schema), ["TagsEntry", "Paid", "Refunded"]);

    for other in ["string refunded = 1;", "int64 refunded = 2;", "int64 paid = 1;"] {
        let mut schema = event(&[MAP, &NESTED.replace("int64 refunded = 1;", other)]);
        schema.mark_indexes_ambiguous();
        assert_eq!(schema.decode(&body_at(1)).unwrap(), PAID, "{other}");
    }
}

#[test]
fn spellings_of_a_map_are_one_schema_only_if_the_indexes_agree() {
    let short = event(&[MAP, NESTED]);
    let entry_first = event(&[SPELLED_MAP, ENTRY, NESTED]);
    for normalize in [false, true] {
        let form = short.lookup_form(normalize);
        assert_eq!(event(&[NESTED, MAP]).lookup_form(normalize), form);
        assert_eq!(event(&[SPELLED_MAP, NESTED, ENTRY]).lookup_form(normalize), form);
        assert_ne!(entry_first.lookup_form(normalize), form);
    }
    assert_eq!(short.text_without_map_entries(), None);
    let normalized = Schema::parse(Protobuf, entry_first.text_without_map_entries().unwrap(), &[]);
    assert_eq!(normalized.unwrap().lookup_form(false), short.lookup_form(false));
}

#[test]
fn lookups_ignore_what_confluent_ignores() {
    // Each row has two message bodies and two flags. The first flag says whether the bodies count as the same schema
    // without `normalize`, and the second says whether they do with it.
    let table = [
        (
            "oneof o { int32 a = 1; } optional int32 b = 2;",
            "optional int32 b = 2; oneof o { int32 a = 1; }",
            [true, true],
        ),
        (
            "extensions 1 to 9; message N { extensions 1; } \
             extend M { optional M a = 1; } extend N { optional M b = 1; } extend M { optional M c = 2; }",
            "extensions 1 to 9; message N { extensions 1; } \
             extend M { optional M a = 1; optional M c = 2; } extend N { optional M b = 1; }",
            [true, true],
        ),
        (
            "optional M a = 1; optional M b = 2;",
            "optional M b = 2; optional M a = 1;",
            [false, true],
        ),
        ("oneof o { M a = 1; M b = 2; }", "oneof o { M b = 2; M a = 1; }", [false, true]),
        (
            "oneof o { M a = 3; M b = 1; } oneof p { M c = 2; }",
            "oneof p { M c = 2; } oneof o { M a = 3; M b = 1; }",
            [false, true],
        ),
        ("enum E { A = 0; B = 1; C = 2; }", "enum E { A = 0; C = 2; B = 1; }", [false, true]),
        (
            "reserved 1, 5 to 7; reserved 'a', 'b';",
            "reserved 'b', 'a'; reserved 5 to 7, 1;",
            [false, true],
        ),
        ("extensions 1, 5;", "extensions 5, 1;", [false, true]),
        ("message A {} message B {}", "message B {} message A {}", [false, false]),
        (
            "optional group G = 1 {} message B {}",
            "message B {} optional group G = 1 {}",
            [false, false],
        ),
        ("oneof o { M a = 1; }", "optional M a = 1;", [false, false]),
        ("map<string, int32> a = 1;", "map<string, int64> a = 1;", [false, false]),
    ];
    for (one, other, expected) in table {
        let parse = |body| schema(Protobuf, &format!("syntax = 'proto2'; M({body})"));
        let is_same =
            |normalize| parse(one).lookup_form(normalize) == parse(other).lookup_form(normalize);
        assert_eq!([is_same(false), is_same(true)], expected, "{one}");
    }
}

#[test]
fn an_invalid_map_entry_is_rejected() {
    for fields in [
        "",
        "string key = 1;",
        "string value = 2;",
        "string key = 1; string value = 3;",
        "float key = 1; string value = 2;",
        "bytes key = 1; string value = 2;",
        "M key = 1; string value = 2;",
        "enum E { A = 0; } E key = 1; string value = 2;",
        "repeated string key = 1; string value = 2;",
        "string key = 1; repeated string value = 2;",
        "string key = 1; map<string, string> value = 2;",
    ] {
        let text =
            format!("M({SPELLED_MAP} message TagsEntry {{ option map_entry = true; {fields} }})");
        let error = with_imports(Protobuf, &text, &[]).unwrap_err();
        assert!(error.starts_with("the map entry M.TagsEntry needs"), "{fields}: {error}");

        let user = "import 'm.proto'; import 'google/protobuf/descriptor.proto'; \
                    extend google.protobuf.FileOptions { M m = 5000; } option (m) = { tags: {} };";
        let error = with_imports(Protobuf, user, &[("m.proto", text.as_str())]).unwrap_err();
        assert!(error.starts_with("in the reference m.proto: the map entry"), "{fields}: {error}");
    }
    let mut descriptor = compiled_event();
    descriptor.message_type[0].nested_type[0].field[0].set_type(Type::Double);
    let error = parse_descriptor(&descriptor).unwrap_err().to_string();
    assert!(error.starts_with("the map entry M.TagsEntry needs"), "{error}");
}

/// The parser must accept options on a single extension number, because `google/protobuf/descriptor.proto` uses them.
#[test]
fn a_single_extension_number_can_have_options() {
    let numbers = "syntax = 'proto2'; // it's a comment
        message M {
          optional string a = 1 [default = 'extensions 7 ['];
          extensions 5 to 6, 0x10
            [verification = UNVERIFIED];
          extensions 8 to 10 [verification = UNVERIFIED];
          /* ' */ extensions 900 [declaration = { number: 900 full_name: '.b' type: 'bool' }];
        }";
    let ranges = numbers.replace("0x10", "16 to 16").replace("900 [", "900 to 900 [");
    let parsed = schema(Protobuf, numbers);
    assert_eq!(parsed.canonical, schema(Protobuf, &ranges).canonical);
    assert!(parsed.text.contains("extensions 900 ["), "the text is stored as it was sent");
    with_imports(Protobuf, "import 'm.proto';", &[("m.proto", numbers)]).unwrap();
}

#[test]
fn extreme_floats_are_decoded_and_encoded() {
    let schema = schema(
        Protobuf,
        "import 'google/protobuf/wrappers.proto'; M(float a = 1; repeated google.protobuf.DoubleValue b = 2; \
         map<bool, google.protobuf.FloatValue> c = 3;)",
    );
    let json = r#"{"a":3.4028235e+38,"b":["NaN",1.5,"-Infinity"],"c":{"true":"Infinity"}}"#;
    let record = schema.encode(1, json.as_bytes()).unwrap();
    let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
    assert_eq!(parse(&schema.decode(&record[5..]).unwrap()), parse(json));
    let error = schema.encode(1, br#"{"a":3.5e38}"#).unwrap_err().to_string();
    assert!(error.contains("out of range"), "{error}");
}

/// The registry stores hashes of normal forms, so the expected texts must never change.
#[test]
fn the_normal_form_is_the_released_one() {
    let rich = Schema::parse(Protobuf, super::parsing::RICH, &[]).unwrap();
    assert_eq!(rich.canonical, include_str!("released_normal_form.proto"));

    let released = r#"syntax = "proto3";

message M {
  map<string, string> tags = 1;
  message Paid {
    int64 paid = 1;
  }
  message Refunded {
    int64 refunded = 1;
  }
}
"#;
    assert_eq!(event(&[MAP, NESTED]).canonical, released);
    assert_eq!(event(&[SPELLED_MAP, ENTRY, NESTED]).canonical, released);
    assert_eq!(parse_descriptor(&compiled_event()).unwrap().canonical, released);

    let released = r#"syntax = "proto3";

message M {
  oneof o {
    bool c = 3;
    bool b = 2;
  }
  optional bool a = 1;
  message N {
  }
  map<int32, .M.N> m = 9;
  enum E {
    X = 0;
    Z = 2;
    Y = 1;
  }
  reserved 7;
  reserved 5;
}
"#;
    let unsorted = event(&[
        "reserved 7, 5; enum E { X = 0; Z = 2; Y = 1; } message N {}",
        "oneof o { bool c = 3; bool b = 2; } optional bool a = 1; map<int32, N> m = 9;",
    ]);
    assert_eq!(unsorted.canonical, released);
    assert_eq!(parse_descriptor(&descriptor_of(&unsorted)).unwrap().text, released);
}
