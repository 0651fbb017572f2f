//! Fuzzes the parsing of a node's settings from files, environment variables, flags and single values.

use duramen_ops::settings::fields::FIELDS;
use duramen_ops::settings::{
    CommandLineSetting, Loaded, SettingSources, Settings, parse_duration, show_duration,
};
use std::path::PathBuf;

const KINDS: u8 = 4;

pub(super) fn run(bytes: &[u8]) {
    let Some((kind, bytes)) = super::choice(bytes, KINDS) else { return };
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    match kind {
        0 => file("node.toml", text),
        1 => file("node.yaml", text),
        2 => value(text),
        _ => duration(text),
    }
}

fn file(name: &str, text: &str) {
    let file = Some((PathBuf::from(name), text.to_owned()));
    let sources = SettingSources { file, ..SettingSources::default() };
    match sources.merge_and_validate() {
        Ok(loaded) => check_round_trip(&loaded),
        Err(error) => {
            let again = sources.merge_and_validate().expect_err("as before");
            assert_eq!(again.to_string(), error.to_string(), "results differ for the same file");
        }
    }
}

/// Settings written to a file must read back as the same settings.
fn check_round_trip(loaded: &Loaded) {
    let mut text = String::new();
    for field in FIELDS {
        let (section, name) = field.section_and_name();
        let dot = if section.is_empty() { "" } else { "." };
        text += &format!("{section}{dot}{name} = {}\n", field.show_toml(&loaded.settings));
    }
    let file = Some((PathBuf::from("again.toml"), text));
    let again = SettingSources { file, ..SettingSources::default() }.merge_and_validate();
    let again = again.unwrap_or_else(|error| panic!("what was shown cannot be read: {error}"));
    assert!(again.settings == loaded.settings, "{:?}", loaded.changed_keys(&again.settings));
}

/// Parses `text` as `KEY=VALUE`, and checks that the setting gets the same value from every source that accepts text.
fn value(text: &str) {
    let Some((key, value)) = text.split_once('=') else { return };
    let Some(field) = FIELDS.iter().find(|field| field.key == key) else { return };
    let mut one = Settings::default();
    let mut other = Settings::default();
    if (field.set)(&mut one, value) {
        let shown = (field.show)(&one);
        assert!((field.set)(&mut other, &shown), "{key} is shown as what it does not take");
        assert!(one == other, "{key} is shown as something else");
    } else {
        assert!(one == other, "{key} was refused, and changed");
    }
    let flags = vec![CommandLineSetting { name: "--it", key: field.key, value: value.to_owned() }];
    let environment = vec![(field.variable(), value.to_owned())];
    let by_flag = SettingSources { flags, ..SettingSources::default() }.merge_and_validate();
    let by_variable =
        SettingSources { environment, ..SettingSources::default() }.merge_and_validate();
    match (by_flag, by_variable) {
        (Ok(flag), Ok(variable)) => {
            assert!(flag.settings == variable.settings, "flag and variable, one meaning");
            check_round_trip(&flag);
        }
        (Err(_), Err(_)) => {}
        _ => panic!("{key}: a flag may say what a variable may not, or the other way round"),
    }
}

fn duration(text: &str) {
    if let Some(read) = parse_duration(text) {
        assert_eq!(parse_duration(&show_duration(read)), Some(read), "shown and read again");
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let texts: [(u8, &str); 20] = [
        (0, "data_dir = \"/x\"\n[log]\nbatch_bytes_max = \"1MiB\"\nretention_age = \"7d\"\n"),
        (0, "[log]\nbatch_byte_max = 3\n[nothing]\nx = 1\n"),
        (0, "node.labels = [\"rack=a\", \"zone=b\"]\nrpc.addr = \"localhost:0\"\n"),
        (0, "[logger]\nlevel = \"info,partitions/*/log:trace\"\n"),
        (0, "a = [[[[[[[[[[[[[[[[[[[[[[[[[["),
        (1, "data_dir: /x\nlog:\n  batch_bytes_max: 1MiB\n  retention_age: 7d\n"),
        (1, "rpc-port: 8400\nbind-addr: 127.0.0.1:8401\nstart-join-addrs: [\"127.0.0.1:9401\"]\n"),
        (1, "a: &a [x, x]\nb: &b [*a, *a, *a]\nc: [*b, *b, *b]\n"),
        (1, "--- 1\n--- 2\n"),
        (1, "- - - - - - - - - - - - - - - - -"),
        (2, "log.batch_bytes_max=1.5MiB"),
        (2, "node.labels=rack=a,zone=b"),
        (2, "gossip.key=AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="),
        (2, "logger.level=info,*/Append:debug"),
        (2, "store.url=s3://bucket/a/b/"),
        (2, "store.url=file:///var/records"),
        (2, "store.endpoint=https://[::1]:9000/s3"),
        (3, "1h30m"),
        (3, "1.5s"),
        (2, "kafka.listeners=inside=127.0.0.1:9093,outside=[::1]:0@n1.example.net:19092"),
    ];
    texts.map(|(kind, text)| super::of_kind(kind, text)).to_vec()
}
