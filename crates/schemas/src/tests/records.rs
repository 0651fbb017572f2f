use super::schema;
use crate::Format::{self, Avro, Json, Protobuf};
use crate::{Error, SchemaRecordDecoder, schema_id};

fn body(format: Format, short: &str, json: &str) -> Result<Vec<u8>, String> {
    let record = schema(format, short).encode(7, json.replace('\'', "\"").as_bytes());
    record.map(|record| record[5..].into()).map_err(|error| error.to_string())
}

const DECIMAL: &str = "{'type':'bytes','logicalType':'decimal','precision':5,'scale':2}";
const EVENTS: &str = "['null',R(a='int'),{'type':'map','values':'int'}]";

/// Checks the conversion between JSON and encoded records. The expected bytes follow from each format's specification.
#[test]
fn json_and_bytes_stand_for_each_other() {
    let table: &[(Format, &str, &str, &[u8])] = &[
        (Avro, "R(z='long'; a='string')", "{'z':-65,'a':'é'}", b"\x81\x01\x04\xc3\xa9"),
        (
            Avro,
            "{'type':'array','items':['null','boolean']}",
            "[null,true]",
            b"\x04\x00\x02\x01\x00",
        ),
        (
            Avro,
            "{'type':'map','values':'bytes'}",
            "{'a':'/w==','b':''}",
            b"\x04\x02a\x02\xff\x02b\x00\x00",
        ),
        (Avro, "['float','double','long']", "1", b"\x04\x02"),
        (Avro, "'float'", "0.1", b"\xcd\xcc\xcc\x3d"),
        (Avro, "'double'", "'-Infinity'", b"\0\0\0\0\0\0\xf0\xff"),
        (Avro, EVENTS, "{'R':{'a':1}}", b"\x02\x02"),
        (Avro, DECIMAL, "'-0.05'", b"\x02\xfb"),
        (
            Avro,
            "{'type':'fixed','name':'F','size':3,'logicalType':'decimal','precision':5}",
            "'-2'",
            b"\xff\xff\xfe",
        ),
        (Avro, "{'type':'int','logicalType':'date'}", "'1969-12-31'", b"\x01"),
        (Avro, "{'type':'int','logicalType':'time-millis'}", "'00:00:00.002'", b"\x04"),
        (Avro, "{'type':'int','logicalType':'time-millis'}", "-1", b"\x01"),
        (
            Avro,
            "{'type':'long','logicalType':'timestamp-micros'}",
            "'1969-12-31T23:59:59.999999Z'",
            b"\x01",
        ),
        (
            Avro,
            "{'type':'long','logicalType':'local-timestamp-millis'}",
            "'1970-01-01T00:00:00.001'",
            b"\x02",
        ),
        (
            Avro,
            "{'type':'fixed','name':'U','size':16,'logicalType':'uuid'}",
            "'01010101-0101-0101-0101-010101010101'",
            &[1; 16],
        ),
        (Protobuf, "M(int64 a_b = 1; string c = 2;)", "{'a_b':150,'c':''}", b"\x00\x08\x96\x01"),
        (
            Protobuf,
            "import 'google/protobuf/timestamp.proto'; M(google.protobuf.Timestamp t = 1;)",
            "{'t':'1970-01-01T00:00:01Z'}",
            b"\x00\x0a\x02\x08\x01",
        ),
        (
            Json,
            "OPEN('z':{'type':'integer'})",
            "{'z':12345678901234567890123,'a':' '}",
            br#"{"z":12345678901234567890123,"a":" "}"#,
        ),
    ];
    for (format, short, json, bytes) in table {
        assert_eq!(body(*format, short, json).as_deref(), Ok(*bytes), "{short}");
        assert_eq!(schema(*format, short).decode(bytes), Ok(json.replace('\'', "\"")), "{short}");
    }
}

#[test]
fn other_spellings_give_the_same_bytes() {
    for (short, one, other) in [
        ("['null','string']", "'a'", "{'string':'a'}"),
        (EVENTS, "{'a':1}", "{'R':{'a':1}}"),
        (DECIMAL, "12.5", "'012.500'"),
        ("R(a='bytes','default':'\\u00ff'; b=['int','null'])", "{}", "{'a':'/w==','b':null}"),
        ("{'type':'long','logicalType':'timestamp-millis'}", "0", "'1970-01-01T01:00:00+01:00'"),
    ] {
        assert_eq!(body(Avro, short, one).unwrap(), body(Avro, short, other).unwrap(), "{short}");
    }
}

#[test]
fn a_value_that_does_not_fit_is_rejected_with_its_field() {
    for (format, short, json, reason) in [
        (
            Avro,
            "R(a={'type':'array','items':['null','R']})",
            "{'a':[null,{'a':7}]}",
            "field a[1].a: expected array, found 7",
        ),
        (Avro, "R(a='int')", "{}", "field a: it is missing"),
        (Avro, "R(a='int')", "{'a':1,'b':1}", "field b: the schema has no such field"),
        (Avro, "R(a='int')", "{'a':2147483648}", "field a: expected int"),
        (Avro, "'float'", "1e300", "expected float"),
        (Avro, DECIMAL, "'1.234'", "does not fit a decimal(5, 2)"),
        (Avro, DECIMAL, "1000", "does not fit"),
        (Avro, "{'type':'int','logicalType':'time-millis'}", "'00:00:00.0001'", "more digits"),
        (Protobuf, "M(repeated M a = 1; int32 b = 2;)", "{'a':[{'b':'x'}]}", "field a[0].b: "),
        (Protobuf, "M()", "{'typo':1}", "typo"),
        (Protobuf, "syntax = 'proto2'; M(required int32 a = 1;)", "{}", "field a: it is required"),
        (
            Json,
            "OPEN('a':{'items':{'minimum':1}})",
            "{'a':[1,0]}",
            "field a[1]: minimum is 1, found 0",
        ),
        (Json, "CLOSED()", "{'a':1}", "field a: the schema does not permit it"),
        (
            Json,
            "{'oneOf':[{'type':'null'},{'required':['a'],'type':'object'}]}",
            "{}",
            "field a: it is required",
        ),
        (Json, "{'pattern':'^[\\\\w-]+$'}", "'é'", "does not match"),
        (Json, "{'not':{'pattern':'(?=a)'}}", "'b'", "cannot be checked"),
        (Json, "{}", "{", "it is not JSON"),
    ] {
        let error = body(format, short, json).unwrap_err();
        assert!(error.contains(reason), "{short}: {error}");
    }
}

#[test]
fn a_protobuf_record_names_its_message_by_position() {
    let mut file = schema(
        Protobuf,
        "M(string a = 1;) message N { map<int32, int32> m = 1; message O { bool b = 1; } }",
    );
    file.choose_message("N.O").unwrap();
    assert_eq!(file.encode(1, br#"{"b":true}"#).unwrap(), b"\0\0\0\0\x01\x04\x02\x00\x08\x01");
    for position in [&b"\x04\x02\x02"[..], b"\x04\x02\x00"] {
        assert_eq!(file.decode(&[position, b"\x08\x01"].concat()).unwrap(), r#"{"b":true}"#);
    }
    assert_eq!(
        file.decode(b"\x0a\x01x").unwrap(),
        r#"{"a":"x"}"#,
        "without a position, as from KafkaJS"
    );
    assert!(file.choose_message("P").unwrap_err().to_string().contains("only M, N, N.O"));
}

#[test]
fn a_decoder_fetches_each_schema_once_and_passes_over_other_bytes() {
    let mut decoder = SchemaRecordDecoder::default();
    let mut fetched = Vec::new();
    let mut decode = |bytes: &[u8]| {
        let fetch = |id| {
            fetched.push(id);
            if id == 1 { Ok(schema(Avro, "'int'")) } else { Err(Error::new("unknown")) }
        };
        decoder.decode(bytes, fetch).map(|decoded| decoded.json.map_err(|error| error.to_string()))
    };
    assert_eq!(decode(b"\0\0\0\0\x01\x02"), Some(Ok("1".into())));
    assert_eq!(decode(b"\0\0\0\0\x01\x02\x02"), Some(Err("1 bytes follow the datum".into())));
    assert_eq!(
        [decode(b"\0\0\0\0\x02"), decode(b"\0\0\0\0\x02")],
        [(); 2].map(|()| Some(Err("unknown".into())))
    );
    assert_eq!((decode(b"plain text"), schema_id(&7_u64.to_be_bytes())), (None, None));
    assert_eq!(fetched, [1, 2]);
}

#[test]
fn a_relative_reference_means_the_file_beside_its_schema() {
    let import = |name: &str, kind: &str| crate::ImportedSchemaText {
        name: format!("https://e.x/{name}/common.json"),
        text: format!(r#"{{"type": "{kind}"}}"#),
    };
    let imports = [import("billing", "string"), import("shipping", "integer")];
    let parse = |id: &str, name: &str| {
        crate::Schema::parse(Json, &format!(r#"{{"$id": "{id}", "$ref": "{name}"}}"#), &imports)
    };
    for name in ["common.json", "../shipping/common.json", "/shipping/common.json"] {
        let order = parse("https://e.x/shipping/order.json", name).unwrap();
        assert!(order.encode(1, b"1").is_ok() && order.encode(1, br#""x""#).is_err(), "{name}");
    }
    assert!(parse("order.json", "common.json").is_err(), "two files have this name");
}

#[test]
fn a_pattern_may_repeat_a_class_of_unicode() {
    for pattern in ["^.{1,2048}$", r"^\\p{L}{1,100}$"] {
        let text = schema(Json, &format!("{{'pattern': '{pattern}'}}"));
        assert!(text.encode(1, "\"é\"".as_bytes()).is_ok() && text.encode(1, b"\"\"").is_err());
    }
}

#[test]
fn the_decoder_counts_the_imports_of_the_schemas_that_it_keeps() {
    let large = crate::ImportedSchemaText {
        name: "a".into(),
        text: format!("{{}}{}", " ".repeat(600_000)),
    };
    let mut decoder = crate::SchemaRecordDecoder::default();
    let mut fetched = Vec::new();
    for id in [1, 2, 2, 3, 1] {
        decoder.decode(&[0, 0, 0, 0, id, b'1'], |id| {
            fetched.push(id);
            crate::Schema::parse(Json, "{}", std::slice::from_ref(&large))
        });
    }
    assert_eq!(fetched, [1, 2, 3, 1]);
}
