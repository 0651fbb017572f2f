//! Tests of Avro records, names and equivalent schema texts.

use super::{obstacles, schema, with_imports};
use crate::Format::Avro;
use crate::limits::DEPTH_MAX;

fn quoted(short: &str) -> String {
    short.replace('\'', "\"")
}

fn encode(short: &str, json: &str) -> Result<Vec<u8>, String> {
    let record = schema(Avro, short).encode(1, quoted(json).as_bytes());
    record.map(|record| record[5..].to_vec()).map_err(|error| error.to_string())
}

#[track_caller]
fn assert_both_ways(short: &str, json: &str, bytes: &[u8]) {
    assert_eq!(schema(Avro, short).decode(bytes), Ok(quoted(json)), "{short}");
    assert_eq!(encode(short, json).as_deref(), Ok(bytes), "{short}");
}

#[test]
fn a_branch_is_named_if_its_value_would_be_taken_for_another() {
    const MAP: &str = "['null','string',{'type':'map','values':['null','string']}]";
    const SIZE: &str = "[{'type':'enum','name':'n.Size','symbols':['S','L']},'string']";
    const TWO_MAPS: &str =
        "[{'type':'map','values':'int'},{'type':'record','name':'map','fields':[]}]";
    let table: &[(&str, &str, &[u8])] = &[
        ("['null','bytes','string']", "{'bytes':'AQL+'}", b"\x02\x06\x01\x02\xfe"),
        ("['null','bytes','string']", "'AQL+'", b"\x04\x08AQL+"),
        ("['null','bytes']", "'AQL+'", b"\x02\x06\x01\x02\xfe"),
        (SIZE, "{'n.Size':'L'}", b"\x00\x02"),
        ("['int','long']", "{'long':1}", b"\x02\x02"),
        ("['int','long']", "2147483648", b"\x02\x80\x80\x80\x80\x10"),
        ("['long','double']", "1.0", b"\x02\0\0\0\0\0\0\xf0\x3f"),
        ("['float','double']", "{'float':1.0}", b"\x00\0\0\x80\x3f"),
        (MAP, "{'map':{'string':'x'}}", b"\x04\x02\x0cstring\x02\x02x\x00"),
        (MAP, "{'map':{'null':null}}", b"\x04\x02\x08null\x00\x00"),
        (MAP, "{'null':'x'}", b"\x04\x02\x08null\x02\x02x\x00"),
        (TWO_MAPS, "{'map':{}}", b"\x00\x00"),
        (TWO_MAPS, "{'.map':{}}", b"\x02"),
    ];
    for (short, json, bytes) in table {
        assert_both_ways(short, json, bytes);
    }
}

#[test]
fn dates_and_times_are_text_up_to_the_end_of_9999() {
    for (base, logical, number, json) in [
        ("int", "date", 2_932_896_i64, "'9999-12-31'"),
        ("int", "date", 2_932_897, "2932897"),
        ("int", "date", -719_162, "'0001-01-01'"),
        ("int", "date", -4_371_587, "'-009999-01-01'"),
        ("long", "timestamp-millis", 253_402_300_799_000, "'9999-12-31T23:59:59Z'"),
        ("long", "timestamp-micros", 253_402_300_799_999_999, "'9999-12-31T23:59:59.999999Z'"),
        ("long", "timestamp-millis", 253_402_300_800_000, "253402300800000"),
        ("long", "local-timestamp-millis", 253_402_300_799_900, "'9999-12-31T23:59:59.9'"),
    ] {
        let short = format!("{{'type':'{base}','logicalType':'{logical}'}}");
        assert_both_ways(&short, json, &encode("'long'", &number.to_string()).unwrap());
    }
    let instant = |json| encode("{'type':'long','logicalType':'timestamp-millis'}", json);
    assert_eq!(
        instant("'9999-12-31T23:00:00+01:00'").unwrap(),
        instant("'9999-12-31T22:00:00Z'").unwrap()
    );
    assert!(instant("'9999-12-31T23:00:00'").unwrap_err().contains("expected a string such as"));
}

#[test]
fn a_decimal_heeds_a_negative_scale_and_is_bytes_with_an_invalid_one() {
    let decimal = |scale: &str| {
        format!("{{'type':'bytes','logicalType':'decimal','precision':2,'scale':{scale}}}")
    };
    assert_both_ways(&decimal("-2"), "'100'", b"\x02\x01");
    assert_both_ways(&decimal("-2"), "'-9900'", b"\x02\x9d");
    assert_both_ways(&decimal("-2"), "'0'", b"\x02\x00");
    for misfit in ["150", "5", "10000", "'100.5'"] {
        assert!(
            encode(&decimal("-2"), misfit).unwrap_err().contains("does not fit a decimal(2, -2)")
        );
    }
    assert_both_ways(&decimal("'1'"), "'AQ=='", b"\x02\x01");
    assert!(
        obstacles(&schema(Avro, &decimal("0")), &schema(Avro, &decimal("-2")))
            .contains("decimal(2, -2)")
    );
}

#[test]
fn a_number_without_a_fraction_is_an_integer_unless_a_branch_takes_it_as_it_is() {
    for (short, json, same) in [
        ("'long'", "1.0", "1"),
        ("'int'", "-2e3", "-2000"),
        ("['null','long']", "1.0", "1"),
        ("R(a='long'; b=['long','double'])", "{'a':1.0,'b':1.0}", "{'a':1,'b':{'double':1}}"),
    ] {
        assert_eq!(encode(short, json).unwrap(), encode(short, same).unwrap(), "{short}");
    }
    for inexact in ["1.5", "9007199254740993.0", "1e19"] {
        assert!(encode("'long'", inexact).unwrap_err().contains("expected long"), "{inexact}");
    }
}

#[test]
fn a_float_is_not_rounded_twice() {
    assert_both_ways("'float'", "7.038531e-26", &7.038531e-26_f32.to_le_bytes());
}

#[test]
fn only_records_arrays_and_maps_count_as_levels() {
    let check = || {
        let list = schema(Avro, "R(next=['null','R'])");
        let bytes = |length: usize| [vec![2; length - 1], vec![0]].concat();
        let json =
            |length: usize| format!("{}null{}", r#"{"next":"#.repeat(length), "}".repeat(length));
        assert_eq!(list.decode(&bytes(DEPTH_MAX)), Ok(json(DEPTH_MAX)));
        assert_eq!(list.encode(1, json(DEPTH_MAX).as_bytes()).unwrap()[5..], bytes(DEPTH_MAX));
        for error in [
            list.decode(&bytes(DEPTH_MAX + 1)).unwrap_err(),
            list.decode(&bytes(10 * DEPTH_MAX)).unwrap_err(),
            list.encode(1, json(DEPTH_MAX + 1).as_bytes()).unwrap_err(),
        ] {
            assert!(error.to_string().contains("more than 100 levels deep"), "{error}");
        }
    };
    let thread = std::thread::Builder::new().stack_size(crate::limits::STACK_BYTES / 2);
    thread.spawn(check).unwrap().join().unwrap();
}

/// Finding a value's branch in a large union must not take a linear search. Such a search would exhaust the work budget
/// here, so the encoder would fail, or the decoder would needlessly wrap values in branch names.
#[test]
fn the_items_of_a_large_union_do_not_visit_all_branches() {
    let branches = (0..8_000).map(|n| format!("{{'type':'fixed','name':'F{n}','size':1}},"));
    let union = format!("[{}R(a='int')]", String::from_iter(branches));
    let array = schema(Avro, &format!("{{'type':'array','items':{union}}}"));
    let json = format!("[{}]", [r#"{"a":1},{"F7999":"AA=="},"AA==""#; 3_000].join(","));
    let record = array.encode(1, json.as_bytes()).unwrap();
    assert!(array.decode(&record[5..]) == Ok(json));
}

#[test]
fn a_symbol_finds_its_enum_among_thousands() {
    let enumeration =
        |n: usize| format!("{{'type':'enum','name':'E{n}','symbols':['S{}']}},", n / 2);
    let union = format!("['bytes',{}'null']", String::from_iter((0..8_000).map(enumeration)));
    let array = schema(Avro, &format!("{{'type':'array','items':{union}}}"));
    let items = r#""S3999",{"E7999":"S3999"},"S100",{"bytes":"S100"},"AA==""#;
    let json = format!("[{}]", [items; 1_000].join(","));
    let record = array.encode(1, json.as_bytes()).unwrap();
    assert!(array.decode(&record[5..]) == Ok(json));
}

#[test]
fn any_name_can_be_parsed_but_a_new_schema_needs_letters_and_digits() {
    let enumeration = |name: &str, symbol: &str| {
        format!("{{'type':'enum','name':'{name}','symbols':['{symbol}']}}")
    };
    for (short, json, is_valid) in [
        ("R(größe='int')".to_owned(), "{'größe':0}", true),
        (enumeration("db-1.色", "grün"), "'grün'", true),
        ("R(reply-to='int')".to_owned(), "{'reply-to':0}", false),
        (enumeration("my-enum", "A"), "'A'", false),
        (enumeration("E", "1st"), "'1st'", false),
    ] {
        assert_both_ways(&short, json, b"\x00");
        assert_eq!(schema(Avro, &short).check_new().is_ok(), is_valid, "{short}");
    }
    let referring = with_imports(Avro, "['null','R']", &[("R", "R(reply-to='int')")]).unwrap();
    assert_eq!(referring.check_new(), Ok(()));
}

#[test]
fn comments_are_ignored_in_a_schema_and_its_references() {
    let root =
        with_imports(Avro, "// a\n['null', /* b */ 'R']", &[("R", "/* c */ R(a='int')")]).unwrap();
    assert_eq!(root.text, r#"["null","R"]"#);
    assert!(
        with_imports(Avro, "/* a\n */ 'int' /* open", &[])
            .unwrap_err()
            .contains("line 2 column 11")
    );
}

#[test]
fn a_schema_with_references_has_the_lookup_form_of_one_that_writes_them_out() {
    let kind = "{'type':'enum','name':'a.Kind','symbols':['A']}";
    let place = |kind: &str, doc: &str| {
        format!(
            "{{'type':'record','name':'Place','namespace':'a','doc':'{doc}','fields':[{{'name':'kind','type':{kind}}}]}}"
        )
    };
    let place_text = place("'Kind'", "d");
    let imports = [
        ("a.Kind", kind),
        ("unused", "{'type':'fixed','name':'F','size':1}"),
        ("a.Place", place_text.as_str()),
    ];
    let referring =
        with_imports(Avro, "R(from='a.Place'; to=['null','a.Place']; kind='a.Kind')", &imports)
            .unwrap();
    let written_out = |doc| {
        schema(Avro, &format!("R(from={}; to=['null','a.Place']; kind='a.Kind')", place(kind, doc)))
    };
    assert_eq!(referring.lookup_form(false), written_out("d").lookup_form(false));
    assert_ne!(referring.lookup_form(true), written_out("other").lookup_form(true));
}

#[test]
fn lookups_ignore_what_java_drops_and_normalize_also_the_spelling_of_defaults() {
    for (one, other, is_same, is_same_normalized) in [
        ("R(a={'type':'string','doc':'d','name':'n'})", "R(a='string')", true, true),
        (
            "R(a={'type':'array','items':{'type':'R','x':1},'name':'n'})",
            "R(a={'type':'array','items':'R'})",
            true,
            true,
        ),
        (
            "R(a='int','doc':null,'order':'ASCENDING','aliases':['b','b'])",
            "R(a='int','aliases':['b'])",
            true,
            true,
        ),
        ("R(a='double','default':'1.5')", "R(a='double','default':1.5)", true, true),
        ("R(a='double','default':0)", "R(a='double','default':0.0)", false, true),
        (
            "{'type':'fixed','name':'F','size':1,'doc':''}",
            "{'type':'fixed','name':'F','size':1}",
            false,
            true,
        ),
        ("R(a='int','default':0)", "R(a='int','default':1)", false, false),
        ("R(a='int','doc':'d')", "R(a='int')", false, false),
        ("R(a='int'; b='int')", "R(b='int'; a='int')", false, false),
        ("['int','null']", "['null','int']", false, false),
        ("{'type':'int','logicalType':'date'}", "'int'", false, false),
    ] {
        let are_equal = |normalize| {
            schema(Avro, one).lookup_form(normalize) == schema(Avro, other).lookup_form(normalize)
        };
        assert_eq!([are_equal(false), are_equal(true)], [is_same, is_same_normalized], "{one}");
    }
}
