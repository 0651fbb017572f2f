//! Tests of parsing the DNS record file, and of looking up names in it.

use super::*;
use duramen_model::Chance;

fn shown_records(records: &DnsRecordFile, name: &str) -> Option<Vec<String>> {
    let records = records.lookup(&Name::from_ascii(name).unwrap())?;
    Some(records.iter().map(|record| format!("{} {}", record.record_type(), record.data)).collect())
}

#[test]
fn each_form_of_a_line_is_read_and_comments_are_not() {
    let text = "; records of the office\n\n\
        blog.acme.com.   10.0.0.7   # the old server\r\n\
        blog.acme.com. 2001:db8::7\n\
        Db.acme.com A 10.0.0.8;behind it\n\
        www.acme.com. cname blog.acme.com.\n\
        acme.com. TXT \"a; b # c\" d#e\n\
        _sip._tcp.acme.com. SRV 1 2 5060 db.acme.com.\n\
        ads.example. BLOCK\n";
    let records = DnsRecordFile::parse(text).unwrap();
    let of = |name| shown_records(&records, name);
    assert_eq!(of("BLOG.acme.com.").unwrap(), ["A 10.0.0.7", "AAAA 2001:db8::7"]);
    assert_eq!(of("db.acme.com.").unwrap(), ["A 10.0.0.8"]);
    assert_eq!(of("www.acme.com.").unwrap(), ["CNAME blog.acme.com."]);
    assert_eq!(of("acme.com.").unwrap(), ["TXT a; b # cd#e"]);
    assert_eq!(of("_sip._tcp.acme.com.").unwrap(), ["SRV 1 2 5060 db.acme.com."]);
    assert_eq!((of("ads.example."), of("other.example.")), (Some(Vec::new()), None));
    let blog = records.lookup(&Name::from_ascii("blog.acme.com.").unwrap()).unwrap();
    assert!(blog.iter().all(|record| record.ttl == 300));
}

#[test]
fn a_line_that_cannot_be_used_is_named_with_its_cause() {
    for (line, cause) in [
        ("10.0.0.7 db.acme.com.", "the name comes first, as in \"db.example.net. 10.0.0.7\""),
        ("db.acme.com.", "expected an address, a type with its value or BLOCK"),
        ("db.acme.com. 10.0.0.300", "not \"10.0.0.300\""),
        ("db.acme.com. CH A 10.0.0.7", "\"CH\" is not one of the types A, AAAA, CAA, CNAME, MX"),
        ("db.acme.com. 9999999999 A 10.0.0.7", "\"9999999999\" is not a valid time to live"),
        ("db.acme.com. TXT ( open", "a ( is not closed"),
        ("db.acme.com. NS ns.acme.com.", "cannot be delegated"),
        ("@ 10.0.0.7", "@ needs a line such as"),
        ("db.acme.com. A ten", "\"ten\" is not a valid value of type A"),
        ("db.acme.com. TXT \"open", "is not a valid value of type TXT"),
        ("db.acme.com. SRV 1 2", "is not a valid value of type SRV"),
        ("db..acme.com. 10.0.0.7", "\"db..acme.com.\" is not a valid name"),
        ("$INCLUDE other.zone", "\"$INCLUDE\" is not supported here"),
        ("ok. BLOCK", "\"ok.\" has two lines, and BLOCK or CNAME must be its only one"),
        ("ok. CNAME db.", "\"ok.\" has two lines"),
        ("a. \u{1b}[2J", "not \"\\u{1b}[2J\""),
    ] {
        let error = DnsRecordFile::parse(&format!("# first\nok. 10.0.0.1\n{line}\n")).unwrap_err();
        assert!(error.line == 3 && error.cause.contains(cause), "{line}: {error}");
    }
}

#[test]
fn a_zone_file_is_read() {
    let text = "$ORIGIN acme.com.\n$TTL 1h\n\
        @ IN SOA ns hostmaster (\n  2024010101 ; serial\n  1d 2h 4w 60 )\n\
        \tIN NS ns\n\
        \tMX 10 mail.example.\n\
        blog 60 IN A 10.0.0.7\n\
        \t IN 5m AAAA 2001:db8::7\n\
        \t TXT \"(one\"\n\
        \t mx 10.0.0.9\n\
        www CNAME @\n\
        other.example. 10 10.0.0.8\n\
        other.example. 10 10.0.0.8\n";
    let records = DnsRecordFile::parse(text).unwrap();
    let of = |name| shown_records(&records, name).unwrap();
    let soa = "SOA ns.acme.com. hostmaster.acme.com. 2024010101 86400 7200 2419200 60";
    assert_eq!(of("acme.com."), [soa, "NS ns.acme.com.", "MX 10 mail.example."]);
    assert_eq!(of("blog.acme.com."), ["A 10.0.0.7", "AAAA 2001:db8::7", "TXT (one"]);
    assert_eq!(of("mx.acme.com."), ["A 10.0.0.9"]);
    assert_eq!(of("www.acme.com."), ["CNAME acme.com."]);
    assert_eq!(of("other.example."), ["A 10.0.0.8"]);
    let blog = records.lookup(&Name::from_ascii("blog.acme.com.").unwrap()).unwrap();
    assert_eq!(blog.iter().map(|record| record.ttl).collect::<Vec<_>>(), [60, 300, 3600]);
}

#[test]
fn a_wildcard_stands_for_the_names_that_do_not_exist_below_its_parent() {
    let text = "*.acme.com. 10.0.0.7\nblog.acme.com. 10.0.0.8\ndb.eu.acme.com. 10.0.0.9\n";
    let records = DnsRecordFile::parse(text).unwrap();
    let of = |name| shown_records(&records, name);
    for name in ["x.acme.com.", "Y.x.ACME.com.", "*.acme.com."] {
        assert_eq!(of(name).unwrap(), ["A 10.0.0.7"], "{name}");
    }
    assert_eq!(of("blog.acme.com.").unwrap(), ["A 10.0.0.8"]);
    assert_eq!(of("eu.acme.com."), Some(Vec::new()), "it exists, as a name is below it");
    for name in ["acme.com.", "com.", "x.blog.acme.com.", "x.eu.acme.com.", "xacme.com."] {
        assert_eq!(of(name), None, "{name}");
    }
    let all = DnsRecordFile::parse("* BLOCK").unwrap();
    assert_eq!(shown_records(&all, "any.example."), Some(Vec::new()));
    assert_eq!(shown_records(&all, "n1.node.duramen."), None);
}

#[test]
fn any_text_reads_the_same_with_each_line_end() {
    const WORDS: [&str; 22] = [
        "\n", "\n", "\n", "a.", "b.a.", "*.a.", "@", "$ORIGIN", "$TTL", "IN", "60", "A", "TXT",
        "CNAME", "BLOCK", "10.0.0.7", "(", ")", "\"", ";", "#", "\\",
    ];
    for seed in 0..3000 {
        let mut chance = Chance::new(seed);
        let mut word = || WORDS[chance.next_u64() as usize % WORDS.len()];
        let words: Vec<_> = (0..seed % 12).map(|_| word()).collect();
        let text = format!("c. 10.0.0.1 # first\n{}", words.join(" "));
        let read =
            |end| DnsRecordFile::parse(&text.replace('\n', end)).map(|records| records.by_name);
        assert_eq!((read("\r"), read("\r\n")), (read("\n"), read("\n")), "seed {seed}");
    }
}

#[test]
fn a_line_that_is_used_in_part_or_literally_gets_a_warning() {
    let text = "a. A 10.0.0.7 10.0.0.8\n*.b. BLOCK\n*db.c. 10.0.0.7\ndb.*.c. 10.0.0.7\n";
    let records = DnsRecordFile::parse(text).unwrap();
    assert_eq!(shown_records(&records, "a.").unwrap(), ["A 10.0.0.7"]);
    let [rest, first, second] = records.warnings() else { panic!("{records:?}") };
    assert_eq!(rest.to_string(), "line 1: \"10.0.0.8\" is ignored: write one record per line");
    assert_eq!((first.line, second.line), (3, 4));
    assert!(first.cause.contains("is not a wildcard"), "{first}");
}

#[test]
fn an_indented_name_that_looks_like_a_type_gets_a_warning() {
    let text = "a. 10.0.0.7\n  aaaa 2001:db8::2\n  db 10.0.0.8\nmx 10.0.0.9\n";
    let records = DnsRecordFile::parse(text).unwrap();
    assert_eq!(shown_records(&records, "aaaa.").unwrap(), ["AAAA 2001:db8::2"]);
    let [warning] = records.warnings() else { panic!("{records:?}") };
    assert!(warning.to_string().starts_with("line 2: \"aaaa\" is read as a name"), "{warning}");
}

#[test]
fn a_parenthesis_within_a_word_is_text() {
    let records = DnsRecordFile::parse("a.test. TXT smile :(\nb.test. 10.0.0.7\n").unwrap();
    assert_eq!(shown_records(&records, "a.test.").unwrap(), ["TXT smile:("]);
    assert_eq!(shown_records(&records, "b.test.").unwrap(), ["A 10.0.0.7"]);
}
