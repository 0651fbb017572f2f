//! Tests of encoding text input with a schema, where the input is a CSV row or a line with an unquoted string.

use super::schema;
use crate::Format::{Avro, Json, Protobuf};

fn quoted(short: &str) -> String {
    short.replace('\'', "\"")
}

#[test]
fn a_line_is_a_string_if_it_does_not_fit_as_json() {
    for (format, short, line, expected) in [
        (Avro, "'string'", " a b ", Some("' a b '")),
        (Avro, "'string'", "'a'", Some("'a'")),
        (Avro, "'string'", "[1]", Some("'[1]'")),
        (Avro, "['long','string']", "12", Some("12")),
        (Avro, "{'type':'int','logicalType':'date'}", "2026-01-02", Some("'2026-01-02'")),
        (Avro, "['string',R(a='int')]", "text", Some("'text'")),
        (Avro, "['string',R(a='int')]", "{'a':true}", None),
        (Avro, "['string',R(a='int')]", "{'a':", None),
        (Avro, "'long'", "text", None),
        (Json, "{'$ref':'#/$defs/a','$defs':{'a':{'type':'string'}}}", "12", Some("'12'")),
        (Json, "{'properties':{'a':{}}}", "a,b", None),
    ] {
        let schema = schema(format, short);
        let record = schema.encode_line(1, quoted(line).as_bytes()).ok();
        let json = record.map(|record| schema.decode(&record[5..]).unwrap());
        assert_eq!(json, expected.map(quoted), "{short}: {line}");
    }
}

#[test]
fn a_string_needs_quotes_only_if_its_line_would_be_misread() {
    for (short, text, expected) in [
        ("'string'", " plain ", false),
        ("'string'", "12", false),
        ("'string'", "{'a':1}", false),
        ("'string'", "'quoted'", true),
        ("'string'", "two\nlines", true),
        ("'string'", "", true),
        ("['long','string']", "12", true),
        ("['null','string']", "null", true),
        ("['string',R(a='int')]", "{", true),
        ("{'type':'bytes','logicalType':'decimal','precision':4,'scale':2}", "9.50", false),
    ] {
        assert_eq!(schema(Avro, short).needs_quotes(&quoted(text)), expected, "{short}: {text}");
    }
}

#[test]
fn a_cell_gets_the_type_of_its_field() {
    let row = quoted("{'zip':'007','id':'12','ok':'TRUE','price':'','tags':'[1]'}");
    for (format, short, expected) in [
        (
            Avro,
            "R(zip=['int','string']; id='long'; ok='boolean'; price=['null','double']; tags={'type':'array','items':'int'})",
            "{'zip':'007','id':12,'ok':true,'price':null,'tags':[1]}",
        ),
        (
            Json,
            "{'allOf':[CLOSED('zip':{},'id':{'type':'integer'},'ok':{'type':'boolean'},'price':{'type':'number'},'tags':{'type':'array'})]}",
            "{'zip':'007','id':12,'ok':true,'tags':[1]}",
        ),
        (
            Protobuf,
            "M(string zip = 1; int64 id = 2; bool ok = 3; optional double price = 4; repeated int32 tags = 5;)",
            "{'zip':'007','id':12,'ok':true,'tags':[1]}",
        ),
    ] {
        let schema = schema(format, short);
        let record = schema.encode_row(1, row.as_bytes()).unwrap();
        assert_eq!(schema.decode(&record[5..]), Ok(quoted(expected)), "{format}");
        for (faulty, field) in
            [(row.replace("12", "1.5"), "id"), (row.replace("zip", "typo"), "typo")]
        {
            let error = schema.encode_row(1, faulty.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(field), "{format}: {error}");
        }
    }
}
