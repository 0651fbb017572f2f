// `duramen cluster recover`: partitions that have lost their majority continue in the same cluster.

use super::moves::limit_copies;
use crate::harness::binary::run;
use duramen::testing::{Cluster, block_on, until_ok};
use duramen_api::partition::PartitionApi;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::recovery::OFFSET_MARGIN;
use duramen_metadata::cluster::{Command, TopicSettings};
use duramen_model::{NodeId, Offset, Record, Timestamp, TopicName};
use duramen_sim::simulate;
use serde_json::Value;
use std::os::unix::fs::FileExt;

const TOPIC: &str = "orders";
/// A segment holds six such values.
const VALUE_BYTES: usize = 10_000;

/// Creates a topic whose only partition is on the given nodes.
fn create_on(cluster: &Cluster, nodes: &[u32]) {
    let command = Command::CreateTopicOn {
        name: TopicName::new(TOPIC).unwrap(),
        nodes: vec![nodes.iter().copied().map(NodeId).collect()],
        settings: TopicSettings([("segment_bytes_max".into(), "64KiB".into())].into()),
    };
    block_on(cluster.node(1).cluster().control.change(command)).unwrap();
    cluster.until_settled();
}

fn append(cluster: &Cluster) -> Offset {
    cluster.until_some("a leader takes a record", |cluster| {
        let leader = cluster.leader_now(cluster.group(TOPIC, 0))?;
        let record = Record::of_value(vec![b'x'; VALUE_BYTES], Timestamp(0));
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
            block_on(copy.read_records(last, 1, 1 << 20)).ok().filter(|records| !records.is_empty())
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
    assert_eq!(cluster.node(1).cluster().control.catalogue().recoveries.count, 0);

    let done = report(&["--allow-empty", "--yes"]);
    assert_eq!(done["partitions"][0]["stage"], "reopened");
    assert!(append(&cluster).0 >= OFFSET_MARGIN);
    assert_eq!(report(&[]), done, "a repetition changes nothing");
}

#[test]
fn the_command_uses_a_damaged_survivor_only_with_its_flag() {
    let mut cluster = Cluster::start(3);
    create_on(&cluster, &[2, 3]);
    while append(&cluster) < Offset(13) {}
    let directory = cluster.node(2).partitions().directory(TOPIC, 0).unwrap();
    cluster.stop_node(3);
    let segment = directory.join("00000000000000000000.store");
    let segment = std::fs::File::options().write(true).open(segment).unwrap();
    let in_third_record = 5 * VALUE_BYTES as u64 / 2;
    segment.write_all_at(b"damage", in_third_record).unwrap();

    let addr = cluster.node(1).rpc_addr().to_string();
    let recover = |flags: &[&str], code| {
        let command = ["cluster", "recover", "--lost", "n3", "--yes", "--addr", &addr];
        until_ok("the command exits with the expected code", || {
            let output = run(&[&command[..], flags].concat(), b"");
            let message = String::from_utf8_lossy(&output.stderr).into_owned();
            if output.status.code() == Some(code) { Ok(message) } else { Err(message) }
        })
    };
    assert!(recover(&[], 64).contains("repeat the command with --if-damaged"));
    assert!(
        recover(&["--if-damaged", "skip"], 64).contains("repeat the command with --allow-empty")
    );
    recover(&["--if-damaged", "salvage"], 0);

    let read = run(&["consume", TOPIC, "-n", "4", "--format", "%o,", "--addr", &addr], b"");
    assert_eq!(String::from_utf8_lossy(&read.stdout), "0,1,3,4,");
}

#[test]
fn the_other_survivor_takes_over_after_a_second_loss_during_the_recovery() {
    simulate(|| {
        let mut cluster = Cluster::start(5);
        create_on(&cluster, &[1, 3, 4, 5]);
        let last = append(&cluster);
        cluster.until("both survivors have the record", |cluster| {
            [1, 3]
                .iter()
                .all(|node| cluster.node(*node).partition(TOPIC, 0).high_watermark() > last)
        });
        // The recovery cannot finish while the rebuilt replica is not copied.
        limit_copies(&cluster, 1);
        let client = cluster.client(2);
        let recover = |lost: &[usize]| {
            let lost = lost.iter().map(|node| format!("n{node}")).collect();
            let request = pb::RecoverRequest { lost, ..Default::default() };
            let report = block_on(client.recover(request)).ok()?;
            let partition = report.partitions.into_iter().find(|it| it.topic == TOPIC)?;
            Some((report.finished, partition.first_new_offset?, partition.survivor))
        };
        cluster.crash(4);
        cluster.crash(5);
        cluster.until("the controller can lose another node", |cluster| {
            recover(&[4, 5]).is_some()
                && cluster.node(2).cluster().control.catalogue().controller.voters.len() == 3
        });
        let (is_finished, first_gap_end, chosen) = recover(&[4, 5]).unwrap();
        assert!(!is_finished);

        let (chosen, other) = if chosen == "n1" { (1, 3) } else { (3, 1) };
        cluster.crash(chosen);
        limit_copies(&cluster, 0);
        let (.., survivor) = cluster.until_some("the recovery has finished", |_| {
            recover(&[chosen, 4, 5]).filter(|(is_finished, ..)| *is_finished)
        });
        assert_eq!(survivor, format!("n{other}"));
        assert!(append(&cluster).0 >= first_gap_end + OFFSET_MARGIN);
        let leader = cluster.node(cluster.leader_of(TOPIC, 0)).partition(TOPIC, 0);
        assert_eq!(block_on(leader.read_records(last, 1, 1 << 20)).unwrap()[0].0, last);
    });
}
