//! Tests that a client's command is authorized by the policy in effect at the command's offset in the controller's log,
//! even if the node that received the request knew a different policy.

use super::*;
use crate::access::{Action, Effect, Policy, Rule};
use duramen_model::{Feature, Offset};

/// An in-memory stand-in for the controller's log, with the catalogue that its records build.
struct CatalogueLogFixture {
    replay: CatalogueLogReplayer,
    records: Vec<bytes::Bytes>,
}

impl CatalogueLogFixture {
    fn new() -> Self {
        Self::founded_by(node_self(1, None))
    }

    fn founded_by(node: NodeReport) -> Self {
        let mut log = Self { replay: CatalogueLogReplayer::from(Offset(0)), records: Vec::new() };
        let found = Command::Found { cluster_id: "c1".into(), node };
        log.fold(found, None).unwrap();
        log
    }

    fn fold(&mut self, command: Command, by: Option<OnBehalf>) -> Result<Outcome, Rejection> {
        let record = CatalogueRecord::Command { command, absent: Vec::new(), by };
        let bytes = record.encode();
        assert_eq!(CatalogueRecord::decode(&bytes), Ok(record));
        self.records.push(bytes.clone());
        match self.replay.apply_record(self.replay.next(), &bytes).unwrap() {
            RecordReplayOutcome::Applied(outcome) => outcome,
            RecordReplayOutcome::Skipped => panic!("a command is applied"),
        }
    }

    fn policy(&mut self, text: &str) {
        let policy: Policy = text.parse().unwrap();
        self.fold(Command::Access(AccessChange::Load(policy)), None).unwrap();
    }

    fn switch(&mut self, on: bool) {
        self.fold(Command::Access(AccessChange::Switch { on }), None).unwrap();
    }
}

fn by(subject: &str) -> Option<OnBehalf> {
    Some(OnBehalf { subject: Some(subject.into()), always: false })
}

fn kind(outcome: Result<Outcome, Rejection>) -> Option<RejectionKind> {
    outcome.err().map(|no| no.kind)
}

#[test]
fn a_right_counts_until_the_record_that_takes_it() {
    let mut log = CatalogueLogFixture::new();
    log.policy("p, root, *, *\np, alice, a-*, create");
    log.switch(true);
    log.fold(create("a-1", 1, 1), by("alice")).unwrap();
    let no = log.fold(create("b-1", 1, 1), by("alice")).unwrap_err();
    assert_eq!(
        (no.kind, &*no.message),
        (RejectionKind::Denied, "alice not permitted to create b-1")
    );
    log.policy("p, root, *, *");
    // The command is denied even though the node that received the request did not know of the policy change.
    assert_eq!(kind(log.fold(create("a-2", 1, 1), by("alice"))), Some(RejectionKind::Denied));
    let topics = &log.replay.catalogue().unwrap().topics;
    assert_eq!(topics.keys().map(|name| name.as_str()).collect::<Vec<_>>(), ["a-1", "log"]);
    // Another node that replays the same records builds the same catalogue.
    let mut other = CatalogueLogReplayer::from(Offset(0));
    for record in &log.records {
        other.apply_record(other.next(), record).unwrap();
    }
    assert_eq!(other.catalogue(), log.replay.catalogue());
}

#[test]
fn it_counts_from_the_record_that_turns_access_control_on() {
    let mut log = CatalogueLogFixture::new();
    let nobody = || Some(OnBehalf { subject: None, always: false });
    log.policy("p, root, *, *");
    log.fold(create("early", 1, 1), nobody()).unwrap();
    log.fold(create("also", 1, 1), by("alice")).unwrap();
    // A node can enable authorization in its own settings. The commands that it receives are then checked against the
    // policy, even while authorization is disabled for the cluster.
    let strict = Some(OnBehalf { always: true, ..by("alice").unwrap() });
    assert_eq!(kind(log.fold(create("x", 1, 1), strict)), Some(RejectionKind::Denied));
    log.switch(true);
    for user in [nobody(), by("alice"), by("root\n"), by("*"), by("role:ops"), by("")] {
        assert_eq!(kind(log.fold(create("x", 1, 1), user)), Some(RejectionKind::Denied));
    }
    log.fold(create("late", 1, 1), by("root")).unwrap();
    // A command that names no client needs no permission. It was issued by the node itself, or permitted by the node's
    // own settings.
    log.fold(create("own", 1, 1), None).unwrap();
    log.switch(false);
    log.fold(create("again", 1, 1), by("alice")).unwrap();
}

#[test]
fn each_command_of_a_client_needs_its_right_and_what_nodes_do_needs_none() {
    let name = topic("log");
    let partitions = None;
    let replication_factor = None;
    let settings = TopicSettings::default();
    let alter =
        Command::AlterTopic { name: name.clone(), partitions, replication_factor, settings };
    let node = NodeId(1);
    let replica = ReplicaId::FIRST;
    let clients = [
        (create("log", 1, 1), Action::Create, "log"),
        (alter, Action::Alter, "log"),
        (Command::DeleteTopic { name }, Action::Delete, "log"),
        (Command::Leave { node }, Action::Admin, "*"),
        (Command::Remove { node }, Action::Admin, "*"),
        (Command::AddReplica { group: 1, node }, Action::Admin, "*"),
        (Command::DropReplica { group: 1, replica }, Action::Admin, "*"),
        (Command::PreferLeader { group: 1, replica }, Action::Admin, "*"),
        (Command::Access(AccessChange::Switch { on: true }), Action::Admin, "*"),
    ];
    for (command, action, object) in clients {
        assert_eq!(command.needs(), Some((action, object)), "{command:?}");
        // The command is denied even if the client has every permission except the required one.
        let others = Action::ALL.into_iter().filter(|other| *other != action);
        let mut log = CatalogueLogFixture::new();
        let rules: String = others.map(|other| format!("p, mallory, *, {other}\n")).collect();
        log.policy(&format!("p, root, *, *\n{rules}"));
        log.switch(true);
        let refused = log.fold(command.clone(), by("mallory"));
        assert_eq!(kind(refused), Some(RejectionKind::Denied), "{command:?}");
        // With the required permission, the command may still be rejected, but never as `Denied`.
        log.policy(&format!("p, root, *, *\np, mallory, *, {action}"));
        assert_ne!(kind(log.fold(command, by("mallory"))), Some(RejectionKind::Denied));
    }
    let mut log = CatalogueLogFixture::new();
    log.policy("p, root, *, *");
    log.switch(true);
    log.fold(Command::Register(node_self(2, None)), by("n2")).unwrap();
    log.fold(Command::GroupsAre { groups: Vec::new() }, None).unwrap();
}

#[test]
fn old_records_are_read_and_a_cluster_with_an_old_protocol_gets_no_new_fields() {
    let old = br#"{"v":1,"command":{"DeleteTopic":{"name":"x"}}}"#;
    let command = Command::DeleteTopic { name: topic("x") };
    let read = CatalogueRecord::decode(old).unwrap();
    let record = |by| CatalogueRecord::Command { command: command.clone(), absent: Vec::new(), by };
    assert_eq!((read, &*record(None).encode()), (record(None), &old[..]));
    let for_own = record(by("alice")).encode();
    assert!(String::from_utf8_lossy(&for_own).contains(r#""by":{"subject":"alice""#));
    // A snapshot record that names a requesting client is invalid.
    let forged = br#"{"v":1,"by":{"subject":"x"},"snapshot":{},"at":1}"#;
    assert!(CatalogueRecord::decode(forged).is_err());
}

#[test]
fn rules_in_kafkas_terms_wait_for_the_upgrade() {
    let mut catalogue = CatalogueLogFixture::new().replay.catalogue().unwrap().clone();
    let add = Command::Access(AccessChange::Add("p, ada, group:shop, Read".parse().unwrap()));
    catalogue.protocol = Feature::KafkaAcls.since() - 1;
    assert!(catalogue.apply(&add).unwrap_err().message.contains("finish-upgrade"));
    catalogue.protocol += 1;
    assert_eq!(catalogue.apply(&add), Ok(Outcome::Done));
}

fn add_acls(numbers: std::ops::Range<usize>) -> Command {
    let rule = |number| Rule::read(&format!("s{number:05}"), "t", "*", Effect::Allow).unwrap();
    let rules = numbers.map(rule).collect();
    Command::Access(AccessChange::Add(Policy { rules, ..Policy::default() }))
}

#[test]
fn an_acl_beyond_the_earlier_limit_stays_rejected_after_the_upgrade() {
    let mut log =
        CatalogueLogFixture::founded_by(NodeReport { protocol_max: 16, ..node_self(1, None) });
    log.fold(add_acls(0..1_000), None).unwrap();
    assert_eq!(kind(log.fold(add_acls(1_000..1_001), None)), Some(RejectionKind::Invalid));
    log.fold(Command::Register(node_self(1, None)), None).unwrap();
    assert_eq!(kind(log.fold(add_acls(1_000..1_001), None)), Some(RejectionKind::Invalid));
    log.fold(Command::RaiseProtocol { protocol: 17 }, None).unwrap();
    log.fold(add_acls(1_001..1_002), None).unwrap();

    let mut restarted = CatalogueLogReplayer::from(Offset(0));
    for record in &log.records {
        restarted.apply_record(restarted.next(), record).unwrap();
    }
    let access = &restarted.catalogue().unwrap().access;
    assert_eq!((access.generation, access.policy.rules.len()), (2, 1_001));
    assert!(!access.policy.permits("s01000", Action::Consume, "t"));
    assert!(access.policy.permits("s01001", Action::Consume, "t"));
}

#[test]
fn a_cluster_holds_twenty_thousand_acls() {
    let mut catalogue = founded();
    catalogue.apply(&add_acls(0..20_000)).unwrap();
    catalogue.apply(&add_acls(0..1)).unwrap();
    assert_eq!(kind(catalogue.apply(&add_acls(20_000..20_001))), Some(RejectionKind::Invalid));
    let snapshot = CatalogueRecord::Snapshot { catalogue, at: Offset(0) };
    assert!(CatalogueRecord::decode(&snapshot.encode()) == Ok(snapshot));
}

#[test]
fn a_change_that_locks_out_all_administrators_leaves_no_trace() {
    let mut log = CatalogueLogFixture::new();
    log.policy("p, role:ops, *, *\ng, root, role:ops\np, alice, a, consume");
    log.switch(true);
    let before = log.replay.catalogue().cloned();
    for change in [
        AccessChange::Add("p, alice, a, consume\np, *, *, admin, deny".parse().unwrap()),
        AccessChange::Remove("p, alice, a, consume\ng, root, role:ops".parse().unwrap()),
        AccessChange::Load(Policy::default()),
    ] {
        assert_eq!(kind(log.fold(Command::Access(change), None)), Some(RejectionKind::NotNow));
        assert_eq!(log.replay.catalogue(), before.as_ref());
    }
}

#[test]
fn a_change_of_settings_needs_alter_configs_only_from_protocol_18_on() {
    let mut log =
        CatalogueLogFixture::founded_by(NodeReport { protocol_max: 17, ..node_self(1, None) });
    log.policy("p, root, *, *\np, scaler, topic:log, Alter\np, tuner, topic:log, AlterConfigs");
    log.switch(true);
    let alter = |partitions, settings: &[(&str, &str)]| Command::AlterTopic {
        name: duramen_model::TopicName::new("log").unwrap(),
        partitions,
        replication_factor: None,
        settings: TopicSettings(settings.iter().map(|it| (it.0.into(), it.1.into())).collect()),
    };
    let outcomes = |log: &mut CatalogueLogFixture, partitions| {
        ["scaler", "tuner"].map(|subject| {
            [alter(Some(partitions), &[]), alter(None, &[("retention_age", "1d")])]
                .map(|command| kind(log.fold(command, by(subject))) != Some(RejectionKind::Denied))
        })
    };
    assert_eq!(outcomes(&mut log, 2), [[true, true], [true, true]]);
    log.fold(Command::Register(node_self(1, None)), None).unwrap();
    log.fold(Command::RaiseProtocol { protocol: 18 }, None).unwrap();
    assert_eq!(outcomes(&mut log, 3), [[true, false], [false, true]]);
}
