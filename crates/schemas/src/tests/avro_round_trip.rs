//! Round-trip tests with random Avro schemas and data. Decoding a datum to JSON and encoding it again must give the
//! same bytes, and thus the same values and union branches. The data is generated without the encoder under test, from
//! values that are easily mistaken for those of another type.

use crate::{Format, Schema, without_comments};
use duramen_model::Chance;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const SEEDS: u64 = 1_500;
const LEVELS: u32 = 3;
const PRIMITIVES: [&str; 8] =
    ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];
const LOGICAL_TYPES: [(&str, &str); 9] = [
    ("int", "date"),
    ("int", "time-millis"),
    ("long", "time-micros"),
    ("long", "timestamp-millis"),
    ("long", "timestamp-micros"),
    ("long", "timestamp-nanos"),
    ("long", "local-timestamp-millis"),
    ("long", "local-timestamp-micros"),
    ("string", "uuid"),
];
/// The words used for strings, map keys, field names and enum symbols.
const WORDS: [&str; 18] = [
    "",
    "null",
    "string",
    "int",
    "map",
    "array",
    "T1",
    "n.T2",
    "NaN",
    "AAAA",
    "0",
    "1.00",
    "1970-01-01",
    "00:00:00",
    "1970-01-01T00:00:00Z",
    "größe",
    "a\n\"b\"",
    " /* a */ // b",
];
const INTEGERS: [i64; 8] =
    [0, 1, -1, 2_932_896, 2_932_897, 253_402_300_799_999, i64::MAX, i64::MIN];
const FLOATS: [f64; 7] = [0.0, -0.0, 1.0, 0.1, 1e30, f64::NAN, f64::NEG_INFINITY];

struct AvroDataGenerator {
    random: Chance,
    names: u32,
}

impl AvroDataGenerator {
    fn new(seed: u64) -> Self {
        Self { random: Chance::new(seed), names: 0 }
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.random.below(all.len() as u64) as usize].clone()
    }

    fn words(&mut self, tries: u64) -> BTreeSet<&'static str> {
        (0..tries).map(|_| self.pick(&WORDS)).collect()
    }

    fn name(&mut self) -> String {
        self.names += 1;
        format!("{}T{}", self.pick(&["", "n."]), self.names)
    }

    fn schema(&mut self, levels: u32) -> Value {
        if self.random.coin() { self.union(levels) } else { self.branch(levels) }
    }

    fn union(&mut self, levels: u32) -> Value {
        let mut kinds = BTreeSet::new();
        let mut branches = Vec::new();
        for _ in 0..2 + self.random.below(4) {
            let branch = self.branch(levels);
            let kind = branch["name"].as_str().unwrap_or(type_name(&branch)).to_owned();
            if kinds.insert(kind) {
                branches.push(branch);
            }
        }
        branches.into()
    }

    fn branch(&mut self, levels: u32) -> Value {
        match self.random.below(if levels == 0 { 9 } else { 13 }) {
            0..=3 => self.pick(&PRIMITIVES).into(),
            4 | 5 => {
                let (base, logical) = self.pick(&LOGICAL_TYPES);
                json!({"type": base, "logicalType": logical})
            }
            6 => json!({"type": "enum", "name": self.name(), "symbols": self.words(3)}),
            7 => {
                let mut decimal = json!({"type": "bytes"});
                if self.random.coin() {
                    decimal = json!({"type": "fixed", "name": self.name(), "size": 3});
                }
                decimal["logicalType"] = "decimal".into();
                decimal["precision"] = 7.into();
                decimal["scale"] = self.pick(&[-2, 0, 2, 7]).into();
                decimal
            }
            8 => {
                json!({"type": "fixed", "name": self.name(), "size": self.pick(&[0, 3, 16]), "logicalType": "uuid"})
            }
            9 => json!({"type": "array", "items": self.schema(levels - 1)}),
            10 => json!({"type": "map", "values": self.schema(levels - 1)}),
            _ => {
                let name = self.name();
                let count = self.random.below(4);
                let mut fields = Vec::new();
                for field in self.words(count) {
                    fields.push(json!({"name": field, "type": self.schema(levels - 1)}));
                }
                json!({"type": "record", "name": name, "fields": fields})
            }
        }
    }

    fn bytes(&mut self, length: u64) -> Vec<u8> {
        let are_zero = self.random.coin();
        (0..length).map(|_| if are_zero { 0 } else { self.random.next_u64() as u8 }).collect()
    }

    fn integer(&mut self) -> i64 {
        let any = self.random.next_u64() as i64 >> self.random.below(64);
        if self.random.coin() { any } else { self.pick(&INTEGERS) }
    }

    /// Generates a random encoded datum of the type `of`. Where Avro allows several encodings, this uses the same one
    /// as the encoder: a single block per collection, sorted map keys, and the shortest form of decimals.
    fn datum(&mut self, of: &Value) -> Vec<u8> {
        if let Some(branches) = of.as_array() {
            let position = self.random.below(branches.len() as u64);
            return [long(position as i64), self.datum(&branches[position as usize])].concat();
        }
        match type_name(of) {
            "null" => Vec::new(),
            "boolean" => vec![self.random.coin().into()],
            "int" => long((self.integer() as i32).into()),
            "long" => long(self.integer()),
            "float" => {
                let any = f32::from_bits(self.random.next_u64() as u32);
                let is_any = self.random.coin() && !any.is_nan();
                (if is_any { any } else { self.pick(&FLOATS) as f32 }).to_le_bytes().into()
            }
            "double" => {
                let any = f64::from_bits(self.random.next_u64());
                let is_any = self.random.coin() && !any.is_nan();
                (if is_any { any } else { self.pick(&FLOATS) }).to_le_bytes().into()
            }
            "bytes" if of["logicalType"] == "decimal" => delimited(&self.bytes(1)),
            "bytes" => {
                let length = self.random.below(4);
                delimited(&self.bytes(length))
            }
            "string" => delimited(self.pick(&WORDS).as_bytes()),
            "fixed" => self.bytes(of["size"].as_u64().unwrap()),
            "enum" => {
                long(self.random.below(of["symbols"].as_array().unwrap().len() as u64) as i64)
            }
            "array" => block((0..self.random.below(3)).map(|_| self.datum(&of["items"])).collect()),
            "map" => {
                let count = self.random.below(3);
                let keys = self.words(count).into_iter();
                block(
                    keys.map(|key| [delimited(key.as_bytes()), self.datum(&of["values"])].concat())
                        .collect(),
                )
            }
            _ => of["fields"]
                .as_array()
                .unwrap()
                .iter()
                .flat_map(|field| self.datum(&field["type"]))
                .collect(),
        }
    }
}

fn type_name(of: &Value) -> &str {
    of.as_str().or(of["type"].as_str()).unwrap()
}

fn long(number: i64) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::encode_varint(((number << 1) ^ (number >> 63)) as u64, &mut bytes);
    bytes
}

fn delimited(bytes: &[u8]) -> Vec<u8> {
    [&long(bytes.len() as i64), bytes].concat()
}

fn block(items: Vec<Vec<u8>>) -> Vec<u8> {
    if items.is_empty() {
        vec![0]
    } else {
        [long(items.len() as i64), items.concat(), vec![0]].concat()
    }
}

fn parsed(schema: &Value) -> Schema {
    Schema::parse(Format::Avro, &schema.to_string(), &[])
        .unwrap_or_else(|error| panic!("{schema}: {error}"))
}

fn encoded(schema: &Schema, json: &str) -> Result<Vec<u8>, crate::Error> {
    schema.encode(1, json.as_bytes()).map(|record| record[5..].to_vec())
}

#[test]
fn encoding_what_was_decoded_gives_the_same_values_and_branches() {
    let mut bare_lines = 0;
    for seed in 0..SEEDS {
        let mut generator = AvroDataGenerator::new(seed);
        let source = generator.schema(LEVELS);
        let schema = parsed(&source);
        for _ in 0..8 {
            let datum = generator.datum(&source);
            let json = schema.decode(&datum).unwrap();
            assert_eq!(
                encoded(&schema, &json).as_ref(),
                Ok(&datum),
                "seed {seed}: {json}\n{source}"
            );
            // The line that `consume --decode` would print must also encode back to the original bytes.
            let bare =
                serde_json::from_str::<String>(&json).ok().filter(|it| !schema.needs_quotes(it));
            bare_lines += u64::from(bare.is_some());
            let line = bare.unwrap_or(json);
            let record = schema.encode_line(1, line.as_bytes()).unwrap();
            assert_eq!(record[5..], datum, "seed {seed}: {line}\n{source}");
        }
    }
    assert!(bare_lines > SEEDS, "{bare_lines}");
}

#[test]
fn a_branch_is_named_only_where_the_bare_value_would_be_written_differently() {
    let mut named = 0;
    for seed in 0..SEEDS {
        let mut generator = AvroDataGenerator::new(seed);
        let source = generator.union(1);
        let union = parsed(&source);
        let branches = source.as_array().unwrap();
        let is_object = |branch: &&Value| matches!(type_name(branch), "record" | "map");
        for (position, branch) in branches.iter().enumerate() {
            if is_object(&branch) && branches.iter().filter(is_object).count() > 1 {
                continue;
            }
            let value = generator.datum(branch);
            let bare = parsed(branch).decode(&value).unwrap();
            let datum = [long(position as i64), value].concat();
            let is_bare_enough = encoded(&union, &bare).as_ref() == Ok(&datum);
            let printed = union.decode(&datum).unwrap();
            assert_eq!(printed == bare, is_bare_enough, "seed {seed}: {printed}\n{source}");
            named += u64::from(!is_bare_enough);
        }
    }
    assert!(named > SEEDS / 10, "{named}");
}

#[test]
fn comments_between_the_lines_of_a_schema_change_nothing() {
    for seed in 0..SEEDS / 5 {
        let mut generator = AvroDataGenerator::new(seed);
        let source = generator.schema(LEVELS);
        let mut commented = String::new();
        for line in format!("{source:#}").lines() {
            commented += generator.pick(&["", "/**/", "/* \"é\n// */", "// \" /*\n", "/*/ \\*/"]);
            commented += line;
            commented += generator.pick(&["\n", "\r\n", "// end\r\n"]);
        }
        assert_eq!(without_comments(&commented).len(), commented.len());
        let schema = Schema::parse(Format::Avro, &commented, &[]).unwrap();
        assert_eq!(schema.text, source.to_string(), "seed {seed}");
    }
}
