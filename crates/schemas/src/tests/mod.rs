mod avro;
mod avro_round_trip;
mod input;
mod json_schema;
mod limits;
mod parsing;
mod protobuf;
mod random;
mod random_protobuf;
mod records;
mod released;

use crate::{Format, ImportedSchemaText, Schema, SchemaWorkBudget};
use regex::{Captures, Regex};

/// Expands a schema from the tests' shorthand notation, as used in `pairs.txt`, into its full text.
fn expanded(format: Format, short: &str) -> String {
    let replace = |text: &str, pattern: &str, with: &dyn Fn(&str) -> String| {
        Regex::new(pattern)
            .unwrap()
            .replace_all(text, |found: &Captures<'_>| with(&found[1]))
            .into_owned()
    };
    let field = |field: &str| {
        field.split_once('=').map(|(name, of)| format!("{{'name':'{name}','type':{of}}}"))
    };
    let text = match format {
        Format::Avro => replace(short, r"\bR\((.*)\)", &|fields| {
            let fields: Vec<_> = fields.split("; ").filter_map(field).collect();
            format!("{{'type':'record','name':'R','fields':[{}]}}", fields.join(","))
        }),
        Format::Protobuf => {
            let syntax = if short.starts_with("syntax") { "" } else { "syntax = 'proto3'; " };
            syntax.to_owned()
                + &replace(short, r"\bM\((.*?)\)", &|body| format!("message M {{ {body} }}"))
        }
        Format::Json => {
            let object = |properties: &str, rest| {
                format!("{{'type':'object','properties':{{{properties}}}{rest}}}")
            };
            let open = replace(short, r"OPEN\((.*?)\)", &|properties| object(properties, ""));
            replace(&open, r"CLOSED\((.*?)\)", &|properties| {
                object(properties, ",'additionalProperties':false")
            })
        }
    };
    text.replace('\'', "\"")
}

fn with_imports(format: Format, short: &str, imports: &[(&str, &str)]) -> Result<Schema, String> {
    let import = |(name, text): &(&str, &str)| ImportedSchemaText {
        name: (*name).into(),
        text: expanded(format, text),
    };
    let imports: Vec<_> = imports.iter().map(import).collect();
    Schema::parse(format, &expanded(format, short), &imports).map_err(|error| error.to_string())
}

fn schema(format: Format, short: &str) -> Schema {
    with_imports(format, short, &[]).unwrap_or_else(|error| panic!("{short}: {error}"))
}

fn obstacles(reader: &Schema, writer: &Schema) -> String {
    Vec::from_iter(
        reader
            .incompatibilities(writer, &mut SchemaWorkBudget::default())
            .iter()
            .map(ToString::to_string),
    )
    .join("; ")
}

#[test]
fn each_pair_of_the_table_has_its_verdict_and_each_schema_reads_itself() {
    let mut format = Format::Avro;
    let mut pairs = 0;
    let mut wrong = Vec::new();
    for line in
        include_str!("pairs.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        let [reader, writer, verdict] = line.split(" | ").collect::<Vec<_>>()[..] else {
            format = Format::ALL.into_iter().find(|format| line == format!("[{format}]")).unwrap();
            continue;
        };
        let reader = schema(format, reader);
        let writer = schema(format, writer);
        let found = obstacles(&reader, &writer);
        let of_itself = obstacles(&reader, &reader) + &obstacles(&writer, &writer);
        if !of_itself.is_empty()
            || if verdict == "ok" { !found.is_empty() } else { !found.contains(verdict) }
        {
            wrong.push(format!("{line}\n  found: {found}\n  with itself: {of_itself}"));
        }
        pairs += 1;
    }
    assert!(wrong.is_empty() && pairs > 150, "of {pairs}:\n{}", wrong.join("\n"));
}

#[test]
fn a_change_in_a_reference_or_of_the_format_is_an_obstacle() {
    for (format, root, name, [old, new]) in [
        (Format::Avro, "['null','R']", "R", ["R(x='long')", "R(x='int')"]),
        (
            Format::Protobuf,
            "import 'm.proto'; message N { M m = 1; }",
            "m.proto",
            ["M(int32 x = 1;)", "M(string x = 1;)"],
        ),
        (
            Format::Json,
            "{'$ref':'m.json'}",
            "m.json",
            ["OPEN('x':{'type':'number'})", "OPEN('x':{'type':'integer'})"],
        ),
    ] {
        let [old, new] =
            [old, new].map(|text| with_imports(format, root, &[(name, text)]).unwrap());
        assert!(obstacles(&new, &old).contains("x: "), "{format}");
        assert!(with_imports(format, root, &[]).unwrap_err().contains("reference"), "{format}");
    }
    assert_eq!(
        obstacles(&schema(Format::Json, "{}"), &schema(Format::Avro, "'int'")),
        "JSON cannot read AVRO"
    );
}
