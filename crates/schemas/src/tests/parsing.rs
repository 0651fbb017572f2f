use super::{schema, with_imports};
use crate::Format::{Avro, Json, Protobuf};
use crate::Schema;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;

pub const RICH: &str = r#"syntax = "proto2"; package shop.v1;
    import "confluent/meta.proto"; import public "google/type/money.proto";
    option java_package = "a\"b"; option optimize_for = SPEED;
    message Order {
      option deprecated = true;
      message First { optional bytes raw = 1 [default = "\001x"]; }
      map<string, First> by_name = 1;
      message Second { enum Kind { option allow_alias = true; A = 0; B = 0 [deprecated = true]; reserved 5 to 7; } }
      required string order_id = 2 [default = "a\n'", json_name = "ID"];
      repeated int32 sizes = 3 [packed = true, (confluent.field_meta) = {
        doc: "d", params: [{key: "b", value: "2"}, {key: "a", value: "1"}], tags: ["x", "y"] }];
      oneof paid { google.type.Money money = 4; double points = 5 [default = -inf]; }
      optional group Extra = 6 { optional Second.Kind kind = 1 [default = B]; }
      extensions 100 to max; reserved 7, 9 to 11; reserved "old";
    }
    extend Order { optional int32 more = 100; }
    service Shop { rpc Buy(stream Order) returns (Order) { option deprecated = true; } }"#;

#[test]
fn protobuf_as_source_and_as_descriptor_is_the_same_schema() {
    let source = Schema::parse(Protobuf, RICH, &[]).unwrap();
    let descriptor = Schema::parse(Protobuf, &source.serialized().unwrap(), &[]).unwrap();
    assert_eq!(descriptor.lookup_form(false), source.lookup_form(false));
    assert_eq!(descriptor.text, descriptor.canonical);
    assert_eq!(source.text, RICH);
    let order =
        ["message First", "message Second", "map<string, .shop.v1.Order.First>", "group Extra"];
    assert!(
        order.map(|part| descriptor.text.find(part).unwrap()).is_sorted(),
        "{}",
        descriptor.text
    );
    for part in [
        r#"params: {key: "a", value: "1"}, params: {key: "b""#,
        r#"json_name = "ID""#,
        "stream .shop",
    ] {
        assert!(descriptor.text.contains(part), "{part} in {}", descriptor.text);
    }
}

#[test]
fn a_descriptor_must_be_of_proto2_or_proto3() {
    let parse = |syntax: &str| {
        let file = FileDescriptorProto { syntax: Some(syntax.into()), ..Default::default() };
        Schema::parse(Protobuf, &STANDARD.encode(file.encode_to_vec()), &[])
    };
    for (syntax, meant) in [("", "proto2"), ("proto2", "proto2"), ("proto3", "proto3")] {
        assert_eq!(parse(syntax).unwrap().text, format!("syntax = \"{meant}\";\n"));
    }
    for syntax in ["editions", "proto4"] {
        let error = parse(syntax).unwrap_err().to_string();
        assert!(error.contains(syntax) && error.contains("only proto2 and proto3"), "{error}");
    }
}

#[test]
fn spelling_does_not_make_another_schema_but_defaults_and_documentation_do() {
    for (format, one, same, other) in [
        (
            Avro,
            "{'type':'record','name':'R','namespace':'n','fields':[{'name':'a','type':['null','R'],'order':'ascending'}]}",
            "{ 'name':'n.R', 'type':'record', 'fields':[{'type':[{'type':'null'},'n.R'],'name':'a'}]}",
            "{'type':'record','name':'n.R','fields':[{'name':'a','type':['null','R'],'default':null}]}",
        ),
        (
            Json,
            "{'type':'null','title':'a'}",
            "\u{feff}{'title': 'a', 'type':'null'}",
            "{'type':'null','title':'b'}",
        ),
        (
            Protobuf,
            "package p; M(M a_b = 1;)",
            "package p; // c\n M( .p.M a_b=1; )",
            "package p; M(M a_c = 1;)",
        ),
    ] {
        let [one, same, other] = [one, same, other].map(|text| schema(format, text).canonical);
        assert_eq!(one, same);
        assert_ne!(one, other);
    }
}

#[test]
fn what_other_registries_hold_is_accepted() {
    schema(
        Avro,
        "{'type':'record','name':'Value','namespace':'db-1.public','fields':[{'name':'a','type':'string','default':null}]}",
    );
    schema(
        Protobuf,
        "M(repeated AEntry a = 1; message AEntry { option map_entry = true; string key = 1; string value = 2; })",
    );
    schema(
        Json,
        "{'$id':'http://a/b.json','properties':{'a':{'$id':'#/properties/a','$ref':'b.json#/definitions/x%20y'}},'definitions':{'x y':{'pattern':'(?=a)'}}}",
    );
    for name in
        include_str!("../protobuf/builtin.txt").lines().filter_map(|line| line.strip_prefix("== "))
    {
        schema(Protobuf, &format!("import '{name}';"));
    }
}

#[test]
fn an_invalid_schema_is_rejected_with_its_place() {
    for (format, text, reason) in [
        (Avro, "{'type':", "line 1 column 8"),
        (Avro, "R(a='integer')", "field a: the type integer is not defined"),
        (Avro, "R(a='int'; a='int')", "R has the duplicate field a"),
        (Avro, "{'type':'enum','name':'E','symbols':['A','A']}", "E has the duplicate symbol A"),
        (Avro, "R(a=['R','R'])", "duplicate branch R"),
        (Avro, "['int','int']", "duplicate"),
        (Avro, "R(a={'type':'fixed','name':'R','size':1})", "defined twice"),
        (Avro, "{'type':'enum','name':'E','symbols':['A'],'default':'B'}", "not a symbol"),
        (Protobuf, "\nM(strin a = 1;)", "line 2:"),
        (Protobuf, "syntax = 'proto3'; M(int32 a = 1; int32 b = 1;)", "1"),
        (Json, "OPEN('a':{'type':'text'})", "field a: \"type\" must be"),
        (Json, "{'$ref':'#/nowhere'}", "is not found"),
        (Json, "[]", "not a schema"),
    ] {
        let error = with_imports(format, text, &[]).unwrap_err();
        assert!(error.contains(reason), "{text}: {error}");
    }
    let error = Schema::parse(Protobuf, r#"edition = "2023"; message M {}"#, &[]).unwrap_err();
    assert!(error.to_string().contains("only proto2 and proto3"), "{error}");
}
