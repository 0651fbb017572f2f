//! Fuzzes the parsing of schemas and of records. The first byte selects the schema format, and the schema runs up to
//! the next zero byte. The rest is parsed as a record's body, as JSON, and as a second schema. A Protobuf schema is
//! also parsed as a binary descriptor.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use duramen_schemas::limits::STACK_BYTES;
use duramen_schemas::{Format, Schema, SchemaWorkBudget};

const AVRO: &str = r#"{"type":"record","name":"n.R","aliases":["Q"],"fields":[
{"name":"a","type":["null","R","string"],"default":null},{"name":"b","type":{"type":"map","values":"double"}},
{"name":"c","type":{"type":"array","items":{"type":"enum","name":"E","symbols":["A","B"],"default":"A"}}},
{"name":"d","type":{"type":"fixed","name":"F","size":2,"logicalType":"decimal","precision":4,"scale":1}},
{"name":"e","type":{"type":"long","logicalType":"timestamp-micros"}}]}"#;
const JSON: &str = r##"{"type":"object","required":["b"],"additionalProperties":false,"properties":{
"a":{"oneOf":[{"type":"null"},{"$ref":"#"}]},"b":{"patternProperties":{"^k":{"multipleOf":0.5}}},
"c":{"items":{"enum":["A","B"]},"uniqueItems":true},"d":{"not":{"maxLength":1}},"e":{"if":true,"then":{}}}}"##;
const PROTOBUF: &str = r#"syntax = "proto3"; package n; import "google/protobuf/timestamp.proto";
message R { optional R a = 1; map<string, double> b = 2; repeated E c = 3 [packed = false];
oneof o { string d = 4; bytes f = 6; } google.protobuf.Timestamp e = 5; enum E { A = 0; B = 1; } reserved 9;
message N { repeated MEntry m = 1; message MEntry { option map_entry = true; bool key = 1; R value = 2; } message O {} } }"#;
const RECORD: &str = r#"{"a":null,"b":{"k":1.5},"c":["B"],"d":"12.5","e":"2026-12-18T22:00:00Z"}"#;

pub(super) fn run(bytes: &[u8]) {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        let ended = thread.spawn_scoped(scope, || check(bytes)).expect("a thread starts").join();
        ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
}

fn check(bytes: &[u8]) {
    let Some((first, rest)) = bytes.split_first() else { return };
    let format = Format::ALL[usize::from(*first) % Format::ALL.len()];
    let parse = |text: &[u8]| Schema::parse(format, &String::from_utf8_lossy(text), &[]).ok();
    let (text, record) =
        rest.split_at(rest.iter().position(|byte| *byte == 0).unwrap_or(rest.len()));
    let record = record.get(1..).unwrap_or_default();
    let of_descriptor = || parse(STANDARD.encode(rest).as_bytes());
    let Some(schema) =
        parse(text).or_else(|| of_descriptor().filter(|_| format == Format::Protobuf))
    else {
        return;
    };
    let again = parse(schema.text.as_bytes()).expect("what is stored can be parsed");
    assert_eq!(again.canonical, schema.canonical);
    let other = parse(record).unwrap_or(again);
    let [first, second] =
        [(); 2].map(|()| schema.incompatibilities(&other, &mut SchemaWorkBudget::default()));
    assert_eq!(first, second);
    if let Ok(json) = schema.decode(record) {
        assert!(
            !json.contains('\n') && serde_json::from_str::<serde::de::IgnoredAny>(&json).is_ok(),
            "{json}"
        );
    }
    if let Ok(encoded) = schema.encode(1, record)
        && let Err(error) = schema.decode(&encoded[5..])
    {
        let is_limit = ["recursion", "levels deep", "allocate"]
            .iter()
            .any(|it| error.to_string().contains(it));
        assert!(is_limit, "what was encoded can be decoded: {error}");
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (number, text) in [AVRO, JSON, PROTOBUF].into_iter().enumerate() {
        let schema = Schema::parse(Format::ALL[number], text, &[]).expect("it is valid");
        let encoded = schema.encode(1, RECORD.as_bytes()).expect("it fits");
        let changed = text.replace("double", "float").replace("0.5", "2");
        for record in [RECORD.as_bytes(), &encoded[5..], changed.as_bytes()] {
            seeds.push([&[number as u8], text.as_bytes(), &[0], record].concat());
        }
        let descriptor = schema.serialized().and_then(|text| STANDARD.decode(text).ok());
        seeds.extend(descriptor.map(|bytes| [vec![number as u8], bytes].concat()));
    }
    seeds
}
