use super::*;
use duramen_client::wire::pb::duramen::v1 as pb;
use proptest::prelude::*;

struct KnownSecrets;

impl Secrets for KnownSecrets {
    fn of_file(&self, path: &str) -> Result<String, String> {
        Ok(format!("in {path}"))
    }

    fn of_variable(&self, name: &str) -> Result<String, String> {
        if name == "SET" { Ok("secret".into()) } else { Err("not set".into()) }
    }
}

fn read(text: &str) -> Result<pb::PlanRequest, Vec<String>> {
    let mut reader = ManifestReader::default();
    reader.read("a.yaml", text, &KnownSecrets);
    reader.finish()
}

fn manifest(text: &str) -> pb::Manifest {
    read(text).unwrap().manifest.unwrap()
}

#[test]
fn names_and_values_are_taken_as_written() {
    let text = "topics:\n  no:\n  1.10:\n    settings: {a: 010, b: 0.50, c: no, d: -1, e: 1e3}\n  007: {}\n\
                roles: {on: [1.0, yes]}\n";
    let read = manifest(text);
    let names: Vec<_> = read.topics.iter().map(|it| (&*it.name, &*it.origin)).collect();
    assert_eq!(names, [("no", "a.yaml:2"), ("1.10", "a.yaml:3"), ("007", "a.yaml:5")]);
    let values: Vec<_> = read.topics[1].settings.iter().map(|it| &it.value).collect();
    assert_eq!(values, ["010", "0.50", "no", "-1", "1e3"]);
    assert_eq!(read.roles[0].members, ["1.0", "yes"]);
    assert_eq!(manifest(&text.replace('\n', "\r\n")), read);
}

#[test]
fn numbers_and_booleans_may_be_quoted() {
    let text = "topics:\n  a: {partitions: '3'}\nlimits:\n  a*: {deletion_protection: 'true'}\n";
    assert_eq!(manifest(text), manifest(&text.replace('\'', "")));
}

#[test]
fn documents_and_anchors_work_as_in_other_yaml() {
    let text = "topics:\n  a: &usual {partitions: 3, settings: {cleanup: compact}}\n  b:\n    <<: *usual\n    \
                partitions: 5\n---\n---\nacls:\n  - {subject: ada, object: a, actions: 'produce, consume'}\n";
    let read = manifest(text);
    let topics: Vec<_> =
        read.topics.iter().map(|it| (it.partitions, &*it.settings[0].value)).collect();
    assert_eq!(topics, [(3, "compact"), (5, "compact")]);
    assert_eq!(read.acls[0].actions, ["produce", "consume"]);
    assert_eq!(read.acls[0].origin, "a.yaml:9");
    let shared: String = (0..2_000).map(|n| format!("  t{n}: *usual\n")).collect();
    assert_eq!(
        manifest(&format!("topics:\n  a: &usual {{partitions: 3}}\n{shared}")).topics.len(),
        2_001
    );
}

#[test]
fn prefixes_apply_only_to_the_sections_of_their_document() {
    let text = "prefixes: [a.*]\nignore: [a.app-*]\ntopics: {}\nusers:\n---\nacls: []\n";
    let request = read(text).unwrap();
    let managed =
        pb::ManagedPrefix { section: pb::ManifestSection::Topics as i32, prefix: "a.".into() };
    assert_eq!(request.managed, [managed]);
    assert_eq!(request.ignored, ["a.app-"]);
}

#[test]
fn each_mistake_is_reported_with_its_line() {
    for (text, line, cause) in [
        ("topics:\n  a:\n    partitons: 3\n", 3, "partitons"),
        ("Topics:\n  a:\n", 1, "Topics"),
        ("topics:\n  a:\n  b:\n  a:\n", 4, "duplicate"),
        ("topics:\n  a:\ntopics:\n  b:\n", 3, "duplicate"),
        ("topics:\n  a:\n    partitions: 0\n", 3, "at least 1"),
        ("topics:\n  a:\n    partitions: 1.5\n", 3, "whole number"),
        ("topics:\n  a:\n    partitions: ''\n", 3, "whole number"),
        ("quotas:\n  a: {requests: 10k}\n", 2, "whole number"),
        ("topics:\n  a:\n    partitions:\n", 3, "no value"),
        ("quotas:\n  a: {write_bytes: 1MiB, read_bytes: }\n", 2, "no value"),
        ("topics:\n  a:\n    settings:\n      cleanup.policy:\n", 4, "no value"),
        ("topics:\n  a:\n\u{a0}\u{a0}  partitions: 3\n", 3, "U+00A0"),
        ("topics:\n  a:\n    settings: {retention_age: !env AGE}\n", 3, "tag"),
        ("\nprefixes: [orders]\n", 2, "followed by *"),
        ("\nprefixes: ['']\n", 2, "followed by *"),
        ("quotas:\n  ada:\n    write_bytes: 100\n", 3, "unit"),
        ("limits:\n  a*:\n    retention_age_max: 30\n", 3, "unit"),
        ("limits:\n  a*:\n    deletion_protection: maybe\n", 3, ""),
        ("acls:\n  - {subject: ada, object: a, actions: consume, effect: forbid}\n", 2, "forbid"),
        ("users:\n  ada:\n    password_env: UNSET\n", 3, "not set"),
        ("users:\n  ada:\n    password_file: a\n    password_env: SET\n", 3, "either"),
    ] {
        let problems = read(text).unwrap_err();
        let [problem] = &problems[..] else { panic!("{text}: {problems:?}") };
        assert!(
            problem.starts_with(&format!("a.yaml:{line}: ")) && problem.contains(cause),
            "{text}: {problem}"
        );
    }
}

#[test]
fn no_message_shows_a_password() {
    for text in [
        "users:\n  ada:\n    password: hunter2\n",
        "users:\n  ada: hunter2\n",
        "users:\n  ada:\n    password_env: hunter2\n",
        "users:\n  ada:\n    password: \"hunter2\n",
        "users:\n  ada: {password_env: [hunter2]}\n",
    ] {
        let problems = read(text).unwrap_err().join("\n");
        assert!(!problems.contains("hunter2"), "{problems}");
    }
    let request = read("users: {ada: {password_env: SET}}").unwrap();
    assert!(!format!("{request:?}").contains("secret"));
    assert_eq!(request.manifest.unwrap().users[0].password.as_deref(), Some("secret"));
}

fn name() -> impl Strategy<Value = String> {
    prop_oneof![
        "[a-z0-9*:._ @'#-]{0,12}[a-z0-9*]",
        "(null|~|no|true|<<|1e3|0x1f|010|-1|\\.inf)",
        "\\PC{1,90}[a-z]"
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(124), ..ProptestConfig::default() })]

    #[test]
    fn an_export_is_read_back_unchanged(name in name(), text in name(), number in 1..u32::MAX, is_deny: bool) {
        let setting = pb::DeclaredSetting { name: name.clone(), value: text.clone(), ..Default::default() };
        let client_id = if is_deny { format!("c{text}") } else { String::new() };
        let quota = pb::UserQuota { user: format!("u{name}"), client_id, requests_per_second: Some(number.into()), read_bytes_per_second: Some(number.into()), ..Default::default() };
        let limits = pb::PrefixLimits { prefix: name.clone(), retention_ms_max: Some(number.into()), ..Default::default() };
        let exported = pb::Manifest {
            topics: vec![pb::DeclaredTopic { name: name.clone(), partitions: number, replication_factor: 3, settings: vec![setting], ..Default::default() }],
            namespaces: vec![pb::DeclaredNamespace { name: name.clone(), shards: number, ..Default::default() }],
            users: vec![pb::DeclaredUser { name: name.clone(), ..Default::default() }],
            roles: vec![pb::DeclaredRole { name: name.clone(), members: vec![text.clone()], ..Default::default() }],
            acls: vec![pb::DeclaredAcl { subject: name, object: text.clone(), actions: vec![text], is_deny, ..Default::default() }],
            quotas: vec![pb::DeclaredQuota { quota: Some(quota), ..Default::default() }],
            limits: vec![pb::DeclaredLimits { limits: Some(limits), ..Default::default() }],
        };
        let file = ManifestFile::new(exported, &[String::new()]);
        for text in [file.to_yaml(), serde_json::to_string(&file).unwrap()] {
            prop_assert_eq!(&ManifestFile::new(manifest(&text), &[String::new()]), &file, "{}", text);
        }
    }
}
