// An incremental backup shares files only while the partition has their records.

use super::{append, create, values};
use duramen::testing::{Cluster, block_on, until_ok};
use duramen_api::partition::PartitionApi;
use duramen_backup as backup;
use duramen_model::{Record, Timestamp};
use duramen_store::Store;
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

fn replace(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// With [`append`] the node chooses the time, so no two records are the same.
fn append_at(cluster: &Cluster, time: Timestamp, value: &str) {
    let record = Record::of_value(value.as_bytes().to_vec(), time);
    until_ok("the record is stored", || {
        let partition = cluster.node(cluster.leader_of("log", 0)).partition("log", 0);
        partition.propose_records(vec![record.clone()]).and_then(block_on)
    });
}

#[test]
fn a_partition_that_was_rolled_back_and_has_the_same_last_record_is_stored_anew() {
    let mut cluster = Cluster::start(1);
    let (store, _) = Store::in_memory();
    let time = Timestamp(UNIX_EPOCH.elapsed().unwrap().as_millis() as i64);
    let root = tempfile::tempdir().unwrap();
    let data = cluster.node(1).data_dir().to_owned();
    let copy = root.path().join("copy");
    cluster.stop_node(1);
    replace(&data, &copy);
    for first in ["wrong", "right"] {
        replace(&copy, &data);
        cluster.restart(1);
        append_at(&cluster, time, first);
        append_at(&cluster, time, "same");
        if first == "wrong" {
            // So the difference does not lie in the last file.
            create(&store, &cluster);
        }
        append_at(&cluster, time, "last");
        assert_eq!(values(&store, &create(&store, &cluster), "log"), [first, "same", "last"]);
        cluster.stop_node(1);
    }

    // Only the records are put back, and the node still has its note of the cut.
    let noted = std::fs::read(data.join("backup-cuts")).unwrap();
    replace(&copy, &data);
    std::fs::write(data.join("backup-cuts"), noted).unwrap();
    cluster.restart(1);
    ["third", "same", "last"].into_iter().for_each(|value| append_at(&cluster, time, value));
    assert_eq!(values(&store, &create(&store, &cluster), "log"), ["third", "same", "last"]);
}

#[test]
fn files_stay_shared_after_a_restart_and_with_a_backup_whose_cut_no_node_has_noted() {
    let mut cluster = Cluster::start(1);
    let (store, _) = Store::in_memory();
    for batch in [["a", "b"], ["c", "d"]] {
        append(&cluster, "log", &batch);
        create(&store, &cluster);
    }
    // The first file then begins below the start.
    let name = duramen_model::TopicName::new("log").unwrap();
    let before = [(0, duramen_model::Offset(1))].into();
    let delete = duramen_metadata::cluster::Command::DeleteRecords { name, before };
    block_on(cluster.node(1).cluster().control.change(delete)).unwrap();
    cluster.stop_node(1);
    cluster.restart(1);
    assert_eq!(create(&store, &cluster).added_bytes, 0);
    let mut older = block_on(backup::open(&store, None)).unwrap();
    older.partitions.iter_mut().for_each(|partition| partition.cut_id = 0);
    block_on(store.put(&format!("backups/{}", older.name), older.encode())).unwrap();
    let newest = create(&store, &cluster);
    assert_eq!(newest.added_bytes, 0);
    assert_eq!(values(&store, &newest, "log"), ["b", "c", "d"]);
}
