//! Tests schemas and records that reach or exceed each of the crate's limits.

use super::{obstacles, schema, with_imports};
use crate::Format::{Avro, Json, Protobuf};
use crate::limits::{DEPTH_MAX, IMPORTS_MAX, RECORD_BYTES_MAX, SCHEMA_BYTES_MAX, STACK_BYTES};
use crate::{Definition, Error, ImportedSchemaText, Reference, Schema, imports};
use prost::encoding::encode_varint;

fn nested(open: &str, inner: &str, close: &str, levels: usize) -> String {
    [open.repeat(levels), inner.into(), close.repeat(levels)].concat()
}

fn schemas_that_are_too_large_or_too_deep_are_rejected() {
    let option = |value: &str| {
        format!("import 'confluent/meta.proto'; option (confluent.file_meta){value};")
    };
    for (format, text, reason) in [
        (Json, " ".repeat(SCHEMA_BYTES_MAX + 1), "at most"),
        (Avro, nested("[", "", "]", 100_000), "recursion limit"),
        (Avro, nested("{'type':'array','items':", "'int'", "}", DEPTH_MAX), "levels deep"),
        (Json, nested("{'not':", "{}", "}", 100_000), "recursion limit"),
        (Protobuf, nested("message M {", "", "}", 50_000), "nests more"),
        (
            Protobuf,
            nested(&format!("message {} {{", "M".repeat(300)), "", "}", 3),
            "qualified name",
        ),
        (
            Protobuf,
            format!("package {}a;", "a23456789012345678901234567890 . ".repeat(30)),
            "qualified name",
        ),
        (Protobuf, option(&format!(" = {{{}}}", nested("a <", "", ">", 50_000))), "nests more"),
        (Protobuf, option(&format!("{} = 1", " . a".repeat(50_000))), "nests more"),
    ] {
        let error = with_imports(format, &text, &[]).unwrap_err();
        assert!(error.contains(reason), "{format}: {error}");
    }
    let deepest = schema(Avro, &nested("{'type':'array','items':", "'int'", "}", DEPTH_MAX - 1));
    let json = nested("[", "1", "]", DEPTH_MAX - 1);
    assert_eq!(deepest.decode(&deepest.encode(1, json.as_bytes()).unwrap()[5..]), Ok(json));
    schema(Protobuf, &nested("message M { // {{{\n", "", "}", 30));
}

fn chains_of_references_end() {
    let referring = |to: i32| {
        let reference =
            Reference { name: format!("{to}.proto"), subject: String::new(), version: to };
        let text = format!(r#"syntax = "proto3"; import "{to}.proto";"#);
        Definition { format: Protobuf, text, references: vec![reference] }
    };
    let chain = |length: usize| {
        imports::<Error>(&referring(1), &mut |it| {
            if it.version == length as i32 {
                Ok(Definition { format: Protobuf, ..Definition::default() })
            } else {
                Ok(referring(it.version + 1))
            }
        })
    };
    Schema::parse(Protobuf, &referring(1).text, &chain(IMPORTS_MAX).unwrap()).unwrap();
    assert!(chain(IMPORTS_MAX + 1).unwrap_err().to_string().contains("at most"));
    let circle = imports::<Error>(&referring(1), &mut |_| Ok(referring(1))).unwrap();
    assert!(Schema::parse(Protobuf, &referring(1).text, &circle).is_err());
    let record = |n: usize, of: &str| ImportedSchemaText {
        name: n.to_string(),
        text: format!(
            r#"{{"type":"record","name":"R{n}","fields":[{{"name":"a","type":"{of}"}}]}}"#
        ),
    };
    let records: Vec<_> = [record(0, "int")]
        .into_iter()
        .chain((1..200).map(|n| record(n, &format!("R{}", n - 1))))
        .collect();
    assert!(
        Schema::parse(Avro, r#""R199""#, &records).unwrap_err().to_string().contains("levels deep")
    );
}

fn comparisons_that_would_not_end_are_obstacles() {
    // Each nesting level doubles the number of branches that the comparison must try.
    let nested_schema = |last: &str| {
        let step = |n| {
            format!(
                "'{n}':{{'anyOf':[{{'items':{{'$ref':'#/$defs/{0}'}}}},{{'items':{{'$ref':'#/$defs/{0}'}},'minItems':0}}]}}",
                n + 1
            )
        };
        schema(
            Json,
            &format!(
                "{{'$ref':'#/$defs/0','$defs':{{{},'30':{last}}}}}",
                Vec::from_iter((0..30).map(step)).join(",")
            ),
        )
    };
    assert!(
        obstacles(&nested_schema("{'type':'null'}"), &nested_schema("{}"))
            .contains("to be checked")
    );
    let links = Vec::from_iter(
        (0..5_000).map(|n| format!("'{n}':{{'items':{{'$ref':'#/$defs/{}'}}}}", n + 1)),
    )
    .join(",");
    let chain = schema(Json, &format!("{{'$ref':'#/$defs/0','$defs':{{{links},'5000':false}}}}"));
    assert!(obstacles(&chain, &chain).contains("levels deep"));
    assert!(schema(Json, "{'allOf':[{'$ref':'#'}]}").encode(1, b"1").is_err());
    assert!(schema(Avro, "R(a='R','default':{})").encode(1, b"{}").is_err());
}

fn delimited(tag: u8, bytes: &[u8]) -> Vec<u8> {
    let mut field = vec![tag];
    encode_varint(bytes.len() as u64, &mut field);
    [&field, bytes].concat()
}

fn records_that_are_too_large_or_too_deep_are_rejected() {
    let any = |inner: Vec<u8>, _| {
        [delimited(0x0a, b"/google.protobuf.Any"), delimited(0x12, &inner)].concat()
    };
    let fields = Vec::from_iter((2..2_000).map(|n| format!("int32 field_{n} = {n};"))).concat();
    for (format, short, body, reason) in [
        (Avro, "'bytes'".to_owned(), vec![0; RECORD_BYTES_MAX + 1], "only records of up to"),
        (
            Avro,
            "{'type':'array','items':'null'}".into(),
            b"\xfe\xff\xff\xff\x07\x00".into(),
            "allocate",
        ),
        (Avro, "{'type':'fixed','name':'F','size':99999999999}".into(), vec![], "allocate"),
        (Avro, "R(a='R')".into(), vec![], "levels deep"),
        (Avro, "R(a=['null','R'])".into(), vec![2; 100_000], "levels deep"),
        (
            Protobuf,
            "M(M a = 1;)".into(),
            (0..1_000).fold(vec![], |inner, _| delimited(0x0a, &inner)),
            "recursion",
        ),
        (
            Protobuf,
            "import 'google/protobuf/any.proto'; M(google.protobuf.Any a = 1;)".into(),
            delimited(0x0a, &(0..2_000).fold(vec![], any)),
            "levels deep",
        ),
        (
            Protobuf,
            format!("M(repeated M a = 1; {fields})"),
            b"\x0a\x00".repeat(100_000),
            "its JSON has more",
        ),
    ] {
        let error = schema(format, &short).decode(&body).unwrap_err().to_string();
        assert!(error.contains(reason), "{short:.60}: {error}");
    }
    let json = nested(r#"{"a":"#, "{}", "}", 120);
    assert!(schema(Protobuf, "M(M a = 1;)").encode(1, json.as_bytes()).is_ok());
}

#[test]
fn each_limit_is_reached_within_half_of_the_stack() {
    let checks: [fn(); 4] = [
        schemas_that_are_too_large_or_too_deep_are_rejected,
        chains_of_references_end,
        comparisons_that_would_not_end_are_obstacles,
        records_that_are_too_large_or_too_deep_are_rejected,
    ];
    let start =
        |check| std::thread::Builder::new().stack_size(STACK_BYTES / 2).spawn(check).unwrap();
    checks.map(start).into_iter().for_each(|thread| thread.join().unwrap());
}
