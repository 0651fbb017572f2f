//! Tests of validating values against JSON Schemas, and of comparing such schemas.

use super::{obstacles, schema};
use crate::{Format, Schema};
use duramen_model::Chance;
use serde_json::{Value, json};

#[track_caller]
fn assert_validates(short: &str, valid: &str, invalid: &str) {
    let schema = schema(Format::Json, short);
    let encode = |json: &str| schema.encode(1, json.replace('\'', "\"").as_bytes()).map(drop);
    assert_eq!(encode(valid), Ok(()), "{short}");
    assert!(encode(invalid).is_err_and(|error| !error.is_limit()), "{short}");
}

#[test]
fn numbers_are_equal_by_value_at_any_depth() {
    assert_validates("{'enum':[[0]]}", "[0.0]", "[false]");
    assert_validates("{'const':{'a':[1.0]}}", "{'a':[1]}", "{'a':[1],'b':1}");
    assert_validates("{'const':1,'enum':[1.0,2]}", "1", "2");
    assert_validates("{'const':9007199254740992}", "9007199254740992.0", "9007199254740993");
    assert_validates("{'uniqueItems':true}", "[[0],[0.5],[false]]", "[{'a':[0]},{'a':[-0.0]}]");
}

#[test]
fn items_leaves_nothing_unevaluated() {
    for rest in [
        "'items':true",
        "'items':{}",
        "'items':[{}],'additionalItems':true",
        "'items':true,'allOf':[{}]",
    ] {
        assert_validates(
            &format!("{{{rest},'unevaluatedItems':false,'maxItems':2}}"),
            "[1,2]",
            "[1,2,3]",
        );
    }
    assert_validates("{'prefixItems':[{}],'unevaluatedItems':false}", "[1]", "[1,2]");
}

#[test]
fn an_anchor_belongs_to_the_nearest_schema_with_an_id() {
    let number = "{'$anchor':'x','type':'number'}";
    let inner = "{'$id':'inner','$anchor':'x','type':'string'}";
    for short in [
        format!("{{'$ref':'#x','$defs':{{'a':{inner},'b':{number}}}}}"),
        format!("{{'$ref':'#x','$defs':{{'a':{number},'b':{inner}}}}}"),
        format!(
            "{{'$ref':'outer#x','$defs':{{'a':{{'$id':'outer','allOf':[{inner},{number}]}}}}}}"
        ),
        format!(
            "{{'$ref':'#x','$defs':{{'a':{{'const':{{'$anchor':'x','type':'string'}}}},'enum':{number}}}}}"
        ),
        // Some schema generators give each property an `$id`, but still expect `$ref` to resolve in the whole file.
        format!("{{'allOf':[{{'$id':'/properties/a','$ref':'#x'}}],'$defs':{{'a':{number}}}}}"),
    ] {
        assert_validates(&short, "1", "'a'");
    }
    assert_validates(
        &format!("{{'$ref':'inner#x','$defs':{{'a':{inner},'b':{number}}}}}"),
        "'a'",
        "1",
    );
}

#[test]
fn a_schema_with_an_id_inherits_the_draft() {
    let inner = "{'$id':'inner','$ref':'#/$defs/a','minimum':1,'$defs':{'a':{}}}";
    assert_validates(
        &format!("{{'$schema':'https://json-schema.org/draft/2020-12/schema','allOf':[{inner}]}}"),
        "1",
        "0",
    );
}

fn random_schema(random: &mut Chance, levels: u32) -> Value {
    let mut schema = json!({});
    for _ in 0..=random.below(3) {
        let choice = random.below(if levels == 0 { 3 } else { 10 }) as usize;
        let number = random.below(4) as usize;
        let mut part = || random_schema(random, levels - 1);
        match choice {
            0 => schema["type"] = ["object", "string", "integer", "array"][number].into(),
            1 => schema["required"] = json!([format!("p{number}")]),
            2 => schema["minLength"] = number.into(),
            3..=6 => {
                schema[["oneOf", "anyOf", "allOf", "oneOf"][choice - 3]] = json!([part(), part()])
            }
            7 => schema["properties"] = json!({"p0": part()}),
            8 => schema["patternProperties"] = json!({"^p": part()}),
            _ => schema["items"] = part(),
        }
    }
    schema
}

#[test]
fn a_changed_title_is_compatible_whatever_keywords_stand_together() {
    for seed in 0..500 {
        let mut source = random_schema(&mut Chance::new(seed), 2);
        let [old, new] = ["old", "new"].map(|title| {
            source["title"] = title.into();
            Schema::parse(Format::Json, &source.to_string(), &[]).unwrap()
        });
        assert_eq!(obstacles(&new, &old), "", "seed {seed}: {source}");
    }
}

#[test]
fn a_narrower_branch_is_an_obstacle_when_one_of_stands_beside_any_of() {
    let with = |second: &str| {
        let one_of = "[{'required':['a']},{'required':['b']}]";
        schema(
            Format::Json,
            &format!(
                "{{'oneOf':{one_of},'anyOf':[{{'required':['c']}},{{'required':[{second}]}}]}}"
            ),
        )
    };
    assert_eq!(obstacles(&with("'d'"), &with("'d','e'")), "");
    assert_ne!(obstacles(&with("'d','e'"), &with("'d'")), "");
}
