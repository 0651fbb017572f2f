// `duramen cluster recover`: partitions that have lost their majority continue in the same cluster.

use crate::harness::binary::run;
use duramen::api::partition::PartitionApi;
use duramen::cluster::recovery::OFFSET_MARGIN;
use duramen::cluster::{Command, TopicSettings};
use duramen::model::{NodeId, Offset, Record, Timestamp, TopicName};
use duramen::testing::{Cluster, block_on};
use duramen::wire::pb::duramen::v1 as pb;
use duramen_sim::simulate;
use serde_json::Value;

const TOPIC: &str = "orders";

/// Creates a topic whose only partition is on the given nodes.
fn create_on(cluster: &Cluster, nodes: &[u32]) {
    let command = Command::CreateTopicOn {
        name: TopicName::new(TOPIC).unwrap(),
        nodes: vec![nodes.iter().copied().map(NodeId).collect()],
        settings: TopicSettings::default(),
    };
    block_on(cluster.node(1).cluster().control.change(command)).unwrap();
    cluster.until_settled();
}

fn append(cluster: &Cluster) -> Offset {
    cluster.until_some("a leader takes a record", |cluster| {
        let leader = cluster.leader_now(cluster.group(TOPIC, 0))?;
        let record = Record::of_value(b"order".to_vec(), Timestamp(0));
        let partition = cluster.node(leader).partitions().get(TOPIC, 0)?;
        block_on(partition.propose_records(vec![record]).ok()?).ok().map(|ack| ack.base_offset)
    })
}

#[test]
fn a_partition_continues_from_its_survivor_and_the_lost_node_stops_for_good() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        create_on(&cluster, &[3, 2]);
        let last = append(&cluster);
        let client = cluster.client(1);
        let request = pb::RecoverRequest { lost: vec!["n3".into()], ..Default::default() };
        let refusal = block_on(client.recover(request.clone())).unwrap_err();
        assert!(refusal.to_string().contains("so it is not lost"), "{refusal}");

        let lost = cluster.take(3).crash();
        cluster.until("the recovery begins", |_| block_on(client.recover(request.clone())).is_ok());
        cluster.crash(2);
        cluster.restart_unsettled(2);
        let report = cluster.until_some("the recovery has finished", |_| {
            block_on(client.recover(request.clone())).ok().filter(|report| report.finished)
        });
        let [partition] = &report.partitions[..] else { panic!("{report:?}") };
        assert_eq!((&*partition.survivor, partition.end_offset), ("n2", last.next().0));
        assert!(append(&cluster).0 > OFFSET_MARGIN);
        let copy = cluster.node(1).partition(TOPIC, 0);
        let records = cluster.until_some("the new replica is readable", |_| {
            block_on(copy.read_records(last, 1, 1 << 10)).ok().filter(|records| !records.is_empty())
        });
        assert_eq!(records[0].0, last);

        let retained = cluster.node(2).data_dir().join("retained");
        let kept: Vec<_> = std::fs::read_dir(&retained).unwrap().map(Result::unwrap).collect();
        assert_eq!(kept.len(), 1);
        let unknown = retained.join("1000");
        std::fs::create_dir(&unknown).unwrap();
        assert_eq!(block_on(client.release_retained()).unwrap().replicas, 1);
        cluster.until("the old replica is deleted", |_| !kept[0].path().exists());

        let returned = lost.start_unsettled();
        let exit = block_on(returned.tree().outcome()).unwrap_err();
        assert!(exit.to_string().contains("was given up as lost"), "{exit}");
        assert!(unknown.exists(), "no release has named this directory");
        let Err(error) = returned.crash().try_start() else { panic!("the lost node started") };
        assert!(error.to_string().contains("was given up as lost"), "{error}");
    });
}

#[test]
fn the_command_empties_a_partition_only_with_its_flag_and_a_confirmation() {
    let mut cluster = Cluster::start(3);
    create_on(&cluster, &[3]);
    cluster.stop_node(3);
    let addr = cluster.node(1).rpc_addr().to_string();
    let recover = |flags: &[&str]| {
        let command = ["cluster", "recover", "--lost", "n3", "--json", "--addr", &addr];
        run(&[&command[..], flags].concat(), b"")
    };
    let report = |flags: &[&str]| -> Value {
        cluster.until_some("the command succeeds", |_| {
            serde_json::from_slice(&recover(flags).stdout).ok()
        })
    };
    assert_eq!(report(&["--dry-run"])["partitions"][0]["stage"], "no_survivor");
    for (given, missing) in [("--yes", "--allow-empty"), ("--allow-empty", "--yes")] {
        let refused = recover(&[given]);
        let message = String::from_utf8_lossy(&refused.stderr);
        assert!(message.contains(&format!("repeat the command with {missing}")), "{message}");
        assert_eq!(refused.status.code(), Some(64));
    }
    assert_eq!(cluster.node(1).cluster().control.users().recoveries().count, 0);

    let done = report(&["--allow-empty", "--yes"]);
    assert_eq!(done["partitions"][0]["stage"], "reopened");
    assert!(append(&cluster).0 >= OFFSET_MARGIN);
    assert_eq!(report(&[]), done, "a repetition changes nothing");
}
