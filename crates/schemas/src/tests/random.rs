//! Tests the Avro compatibility check against an independent implementation, using random schemas and random changes to
//! them. Whenever the check finds two schemas compatible, `apache-avro` must be able to read the writer's data with the
//! reader's schema. `.ci/check schema-clients` runs the same test against fastavro.

use super::obstacles;
use crate::{Format, Schema};
use apache_avro::reader::datum::GenericDatumReader;
use duramen_model::Chance;
use serde_json::{Value, json};

const SEEDS: u64 = 2_000;
const PRIMITIVES: [&str; 8] =
    ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

/// Generates random schemas. The random source `shape` determines the schema, and the optional source `change`
/// overrides some of its choices to produce a modified version of that schema.
struct AvroSchemaGenerator {
    shape: Chance,
    change: Option<Chance>,
    names: u32,
}

impl AvroSchemaGenerator {
    fn below(&mut self, count: u64) -> u64 {
        let usual = self.shape.below(count);
        self.change
            .as_mut()
            .and_then(|it| (it.below(8) == 0).then(|| it.below(count)))
            .unwrap_or(usual)
    }

    fn of(&mut self, depth: u32) -> Value {
        self.names += 1;
        let name = format!("T{}", self.names);
        match self.shape.below(if depth == 0 { 3 } else { 8 }) {
            0 | 1 => PRIMITIVES[self.below(8) as usize].into(),
            2 => {
                json!({"type": "enum", "name": name, "symbols": (["A", "B", "C"][..=self.below(3) as usize])})
            }
            3 => json!({"type": "array", "items": self.of(depth - 1)}),
            4 => json!({"type": "map", "values": self.of(depth - 1)}),
            _ => {
                let fields: Vec<_> =
                    (0..4).filter_map(|number| self.field(number, depth)).collect();
                json!({"type": "record", "name": name, "fields": fields})
            }
        }
    }

    fn field(&mut self, number: u32, depth: u32) -> Option<Value> {
        let of = self.of(depth - 1);
        let name = format!("f{number}");
        match self.below(4) {
            0 => None,
            1 if of != "null" => Some(json!({"name": name, "type": ["null", of], "default": null})),
            _ => Some(json!({"name": name, "type": of})),
        }
    }
}

fn datum(of: &Value, chance: &mut Chance) -> Value {
    let pick = |all: &Value, chance: &mut Chance| {
        all[chance.below(all.as_array().unwrap().len() as u64) as usize].clone()
    };
    match of.as_str().or(of["type"].as_str()) {
        None => datum(&pick(of, chance), chance),
        Some("null") => Value::Null,
        Some("boolean") => chance.coin().into(),
        Some("int") => (chance.next_u64() as i32).into(),
        Some("long") => (chance.next_u64() as i64).into(),
        Some("float" | "double") => (chance.below(1_000) as f64 + 0.5).into(),
        Some("bytes" | "string") => "dGV4".into(),
        Some("enum") => pick(&of["symbols"], chance),
        Some("array") => (0..chance.below(3)).map(|_| datum(&of["items"], chance)).collect(),
        Some("map") => (0..chance.below(3))
            .map(|key| (key.to_string(), datum(&of["values"], chance)))
            .collect(),
        Some(_) => {
            let fields = of["fields"].as_array().unwrap().iter();
            fields
                .map(|field| (field["name"].as_str().unwrap(), datum(&field["type"], chance)))
                .collect()
        }
    }
}

#[test]
fn another_implementation_reads_whatever_counts_as_compatible() {
    let mut changed_and_read = 0;
    let mut rejected = 0;
    for seed in 0..SEEDS {
        let [wrote, reads] = [None, Some(Chance::new(!seed))]
            .map(|change| AvroSchemaGenerator { shape: Chance::new(seed), change, names: 0 }.of(3));
        let [writer, reader] =
            [&wrote, &reads].map(|it| Schema::parse(Format::Avro, &it.to_string(), &[]).unwrap());
        let is_compatible = obstacles(&reader, &writer).is_empty();
        let theirs = [&wrote, &reads].map(|it| apache_avro::Schema::parse(it.clone()).unwrap());
        let resolver =
            GenericDatumReader::builder(&theirs[0]).reader_schema(&theirs[1]).build().unwrap();
        let chance = &mut Chance::new(seed);
        for _ in 0..5 {
            let value = datum(&wrote, chance);
            let record = writer.encode(1, value.to_string().as_bytes()).unwrap();
            let decoded: Value =
                serde_json::from_str(&writer.decode(&record[5..]).unwrap()).unwrap();
            assert_eq!(decoded, value, "seed {seed}");
            let read = resolver.read_value(&mut &record[5..]);
            assert!(
                read.is_ok() || !is_compatible,
                "seed {seed}: {read:?}\n{reads}\n{wrote}\n{value}"
            );
        }
        changed_and_read += u64::from(is_compatible && wrote != reads);
        rejected += u64::from(!is_compatible);
    }
    assert!(
        changed_and_read > SEEDS / 20 && rejected > SEEDS / 20,
        "{changed_and_read}, {rejected}"
    );
}
