//! Fuzzes the records of the controller's log, which every node applies to its catalogue.

use duramen_metadata::cluster::planner::PlannerInputs;
use duramen_metadata::cluster::view::{NodeView, Reachability};
use duramen_metadata::cluster::{
    Catalogue, CatalogueLogReplayer, CatalogueRecord, ClusterBalancingMode, Command,
    ForwardedCommandResponse, NodeReport, PROTOCOL, PROTOCOL_MIN, RecordReplayOutcome,
    TopicSettings,
};
use duramen_model::{NodeId, Offset, ReplicaId, Term, TopicName};
use duramen_ops::settings::{ByteSize, Value};
use std::collections::BTreeSet;
use std::time::Duration;

/// Checks that applying records is deterministic. Each input line is applied as a record to two catalogues, which must
/// stay equal.
pub(super) fn run(bytes: &[u8]) {
    let mut one = CatalogueLogReplayer::from(Offset(0));
    let mut other = CatalogueLogReplayer::from(Offset(0));
    for line in bytes.split(|byte| *byte == b'\n') {
        if let Some(response) = ForwardedCommandResponse::decode(line) {
            assert_eq!(
                ForwardedCommandResponse::decode(&response.encode()),
                Some(response),
                "encoding must round-trip"
            );
        }
        if let Ok(record) = CatalogueRecord::decode(line) {
            let again = CatalogueRecord::decode(&record.encode());
            assert_eq!(again, Ok(record), "encoding must round-trip");
        }
        let next = one.next();
        let before = one.catalogue().cloned();
        let folded = one.apply_record(next, line);
        assert_eq!(folded, other.apply_record(next, line), "both nodes must get the same result");
        assert_eq!(one.catalogue(), other.catalogue(), "both nodes must have the same catalogue");
        match folded {
            Ok(RecordReplayOutcome::Applied(Err(_))) | Err(_) => {
                assert_eq!(
                    one.catalogue(),
                    before.as_ref(),
                    "a rejected record changed the catalogue"
                );
            }
            Ok(_) => check_invariants(one.catalogue().expect("it begins at the beginning")),
        }
    }
}

/// Checks what must hold for every catalogue that commands have produced.
fn check_invariants(catalogue: &Catalogue) {
    assert_eq!(catalogue.fault(), None, "a catalogue that nobody could read again");
    let record = CatalogueRecord::Snapshot { catalogue: catalogue.clone(), at: Offset(7) };
    assert_eq!(CatalogueRecord::decode(&record.encode()), Ok(record), "written down and read");
    for topic in catalogue.topics.values() {
        for (key, value) in &topic.settings.0 {
            let is_read = match key.as_str() {
                "retention_bytes" | "segment_bytes_max" => ByteSize::read(value).is_some(),
                "retention_age" => Duration::read(value).is_some(),
                _ => true,
            };
            assert!(is_read, "{key} is {value:?}, which no node can read");
        }
    }
}

/// Builds a cluster from the input, and plans its replica placement. The catalogue must accept every planned step, and
/// planning must terminate.
pub(super) fn placement(bytes: &[u8]) {
    let mut catalogue = founded_catalogue();
    let mut alive = BTreeSet::from([NodeId(1)]);
    let mut inputs = PlannerInputs::default();
    let mut joined = 1;
    for [operation, number] in bytes.as_chunks().0.iter().take(40) {
        let node = NodeId(1 + u32::from(*number) % joined);
        let name = TopicName::new(&format!("t{}", number % 8)).expect("letters and digits");
        let command = match operation % 9 {
            0 if joined < 9 => {
                joined += 1;
                alive.insert(NodeId(joined));
                Command::Register(node_self(joined, *number))
            }
            1 => Command::CreateTopic {
                name,
                partitions: 1 + u32::from(number % 5),
                replication_factor: 1 + u32::from(number / 5 % 5),
                settings: TopicSettings::default(),
            },
            2 => Command::DeleteTopic { name },
            3 => Command::AlterTopic {
                name,
                partitions: Some(u32::from(number % 7)),
                replication_factor: Some(u32::from(number / 7 % 8)),
                settings: TopicSettings::default(),
            },
            4 => Command::Leave { node },
            5 => Command::Remove { node },
            6 => {
                if !alive.remove(&node) {
                    alive.insert(node);
                }
                continue;
            }
            7 => {
                let silent = [&mut inputs.doubtful, &mut inputs.given_up];
                for set in silent {
                    if !set.remove(&node) && number % 3 == 0 {
                        set.insert(node);
                    }
                }
                continue;
            }
            _ => {
                report_desired_voters(&mut catalogue);
                continue;
            }
        };
        // Ignore the result, because a random command may be rejected.
        let _ = catalogue.apply(&command);
        check_invariants(&catalogue);
    }
    let members = catalogue.nodes.iter().map(|(id, node)| {
        let reachability =
            if alive.contains(id) { Reachability::Reachable } else { Reachability::Down };
        (*id, NodeView::of(node, reachability))
    });
    inputs.snapshot = members.collect();
    let plan = || inputs.plan(&catalogue, &ClusterBalancingMode::All.into(), 4096);
    let planned = plan();
    assert!(planned.len() < 4096, "planning does not terminate: {:?}", planned.last());
    assert_eq!(planned, plan(), "results differ for the same cluster");
    for step in planned {
        catalogue.apply(&step).expect("every planned step is accepted");
        check_invariants(&catalogue);
    }
}

/// Updates the catalogue as if each Raft group had reported that it has the desired voters.
fn report_desired_voters(catalogue: &mut Catalogue) {
    let reports: Vec<Command> = catalogue
        .partitions()
        .map(|(group, .., placement)| Command::GroupIs {
            group: group.raw(),
            term: Term(placement.term.0 + 1),
            voters: placement.wanted(),
            learners: Vec::new(),
        })
        .collect();
    for command in reports {
        let _ = catalogue.apply(&command);
    }
}

fn node_self(number: u32, label: u8) -> NodeReport {
    NodeReport {
        uuid: format!("uuid-{number}"),
        name: format!("n{number}"),
        rpc_addr: format!("127.0.0.1:{}", 8000 + number),
        gossip_addr: String::new(),
        version: "1.0.0".into(),
        protocol_min: PROTOCOL_MIN,
        protocol_max: PROTOCOL,
        labels: [("rack".to_owned(), (label % 3).to_string())].into(),
    }
}

fn founding_command() -> Command {
    Command::Found { cluster_id: "c1".into(), node: node_self(1, 0) }
}

fn founded_catalogue() -> Catalogue {
    let mut catalogue = Catalogue::default();
    catalogue.apply(&founding_command()).expect("the first command");
    catalogue
}

fn alterations() -> TopicSettings {
    let pairs = [
        ("retention_age", "12h"),
        ("cleanup", "compact"),
        ("max.message.bytes", "1000"),
        ("min.cleanable.dirty.ratio", "0.1"),
    ];
    TopicSettings(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into())
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let topic = |name: &str| TopicName::new(name).expect("a name");
    let settings =
        |key: &str, value: &str| TopicSettings([(key.to_owned(), value.to_owned())].into());
    let create = Command::CreateTopic {
        name: topic("orders"),
        partitions: 2,
        replication_factor: 2,
        settings: settings("retention_bytes", "64MiB"),
    };
    let group = (2 << 32) | 1;
    let replica = ReplicaId::new(NodeId(2), 3);
    let commands = [
        vec![founding_command()],
        vec![founding_command(), Command::Register(node_self(2, 1)), create.clone()],
        vec![
            founding_command(),
            Command::Register(node_self(2, 1)),
            create,
            Command::AddReplica { group, node: NodeId(1) },
            Command::GroupIs { group, term: Term(3), voters: vec![replica], learners: vec![] },
            Command::PreferLeader { group, replica },
            Command::DropReplica { group, replica },
            Command::AlterTopic {
                name: topic("orders"),
                partitions: Some(5),
                replication_factor: None,
                settings: alterations(),
            },
            Command::Leave { node: NodeId(2) },
            Command::Remove { node: NodeId(2) },
            Command::RaiseProtocol { protocol: PROTOCOL },
            Command::DeleteTopic { name: topic("orders") },
        ],
    ];
    let line = |command: Command| {
        CatalogueRecord::Command { command, absent: vec![NodeId(2)], by: None }.encode().to_vec()
    };
    let mut seeds: Vec<Vec<u8>> = commands
        .into_iter()
        .map(|all| all.into_iter().map(line).collect::<Vec<_>>().join(&b'\n'))
        .collect();
    seeds.push(snapshot_at(0));
    seeds.push([line(founding_command()), snapshot_at(1)].join(&b'\n'));
    let mut policy = b"p, root, *, *\np, alice, orders-*, produce\ng, alice, role:w".to_vec();
    if let Ok(policy) = String::from_utf8(std::mem::take(&mut policy)).expect("text").parse() {
        use duramen_metadata::cluster::AccessChange;
        let load = Command::Access(AccessChange::Load(policy));
        let on = Command::Access(AccessChange::Switch { on: true });
        seeds.push([line(founding_command()), line(load), line(on)].join(&b'\n'));
    }
    let response = ForwardedCommandResponse {
        offset: Offset(9),
        outcome: Ok(duramen_metadata::cluster::Outcome::Node(NodeId(3))),
    };
    seeds.push(response.encode().to_vec());
    seeds.push(br#"{"v":2,"command":{}}"#.to_vec());
    seeds
}

pub(super) fn placement_seeds() -> Vec<Vec<u8>> {
    vec![
        vec![0, 1, 0, 2, 1, 14, 8, 0],
        vec![0, 1, 0, 2, 0, 0, 1, 14, 1, 3, 8, 0, 4, 1, 8, 0],
        vec![0, 1, 0, 2, 0, 0, 0, 1, 1, 14, 8, 0, 6, 2, 7, 3, 5, 1],
        vec![0, 0, 1, 9, 3, 20, 2, 1],
    ]
}

fn snapshot_at(offset: u64) -> Vec<u8> {
    let catalogue = founded_catalogue();
    CatalogueRecord::Snapshot { catalogue, at: Offset(offset) }.encode().to_vec()
}
