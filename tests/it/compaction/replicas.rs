//! Replicas that the leader's log no longer reaches.

use super::*;
use crate::harness::binary::run;
use crate::schemas::printed;
use duramen::log::disk::SimDisk;
use duramen::testing::Cluster;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

fn until_level(cluster: &Cluster, leader: usize) {
    let end = cluster.node(leader).partition(TOPIC, 0).high_watermark();
    cluster.until("all replicas have the same end", |cluster| {
        cluster.nodes().all(|(_, node)| {
            node.partitions().get(TOPIC, 0).is_some_and(|it| it.high_watermark() == end)
        })
    });
}

#[test]
fn a_key_stays_deleted_when_a_follower_that_missed_its_tombstone_leads() {
    let mut cluster = Cluster::start(3);
    try_create(cluster.node(1), 3, "cleanup=compact delete.retention.ms=0").unwrap();
    cluster.until_healthy();
    let leader = cluster.leader_of(TOPIC, 0);
    append(cluster.node(leader), &[keyed("deleted", Some("1")), keyed("kept", Some("1"))]);
    until_level(&cluster, leader);
    // So the follower has the key in a cold file of its own.
    assert!(compact(cluster.node(leader)).iter().all(|replica| replica.cold_end == 2));
    let away = leader % 3 + 1;
    let partition = cluster.node(leader).partition(TOPIC, 0);
    cluster.until("the leader hears from all", |_| {
        partition.describe().replicas.iter().filter(|replica| replica.is_active).count() == 3
    });
    let away_id = cluster.node(away).cluster().control.node().unwrap();
    cluster.node(leader).peers().cut(away_id, true);
    append(cluster.node(leader), &[keyed("deleted", None), keyed("kept", Some("2"))]);
    let request = pb::CompactTopicRequest { name: TOPIC.into() };
    block_on(cluster.admin(leader).compact_topic(request)).unwrap();
    cluster.until("the leader waits for the follower that is still connected", |_| {
        partition
            .compaction()
            .unwrap()
            .reason
            .contains(&format!("follower on n{away} (node {away_id})"))
    });
    assert_eq!(offsets(cluster.node(leader)), [0, 1, 2, 3]);

    cluster.crash(away);
    cluster.node(leader).peers().cut(away_id, false);
    let mut passes = 0;
    cluster.until("the replicas that run keep the tombstone for the absent one", |cluster| {
        let replicas = compact(cluster.node(leader));
        passes += usize::from(replicas.iter().all(|one| one.state == "tombstones"));
        passes == 2
    });
    assert!(cluster.nodes().all(|(_, node)| offsets(node) == [2, 3]));
    let address = cluster.node(leader).rpc_addr().to_string();
    let explained = run(&["explain", "partition", "t/0", "--addr", &address], b"").stdout;
    let explained = String::from_utf8(explained).unwrap();
    let named = format!("tombstones stay because n{away} (node {away_id}");
    assert!(explained.contains(&named), "{explained}");

    cluster.restart(away);
    until_level(&cluster, leader);
    let topic = TOPIC.into();
    let to = format!("n{away}");
    let transfer = pb::TransferLeaderRequest { topic, partition: 0, to };
    block_on(cluster.admin(leader).transfer_leader(transfer)).unwrap();
    cluster.until("it leads", |cluster| cluster.leader_of(TOPIC, 0) == away);
    let expected = BTreeMap::from([("kept".to_owned(), "2".to_owned())]);
    assert_eq!(folded(cluster.node(away)), expected);
    cluster.until("the tombstone expires, now that no replica has the key", |cluster| {
        compact(cluster.node(leader));
        cluster.nodes().all(|(_, node)| offsets(node) == [3])
    });
    cluster.crash(away);
    cluster.restart(away);
    until_level(&cluster, leader);
    assert_eq!(folded(cluster.node(away)), expected);
}

#[test]
fn a_new_replica_receives_about_the_live_bytes() {
    const KEYS: usize = 300;
    const VALUE_BYTES: usize = 5000;
    let mut cluster = Cluster::start(1);
    try_create(cluster.node(1), 2, "cleanup=compact").unwrap();
    for round in ["a", "b", "c", "d"] {
        write_keys(cluster.node(1), KEYS, &round.repeat(VALUE_BYTES));
    }
    compact(cluster.node(1));
    write_keys(cluster.node(1), 1, "in the log");
    let new = cluster.add();
    until_level(&cluster, 1);
    assert_eq!(records(cluster.node(new)), records(cluster.node(1)));
    let partition = cluster.node(new).partition(TOPIC, 0);
    assert_eq!(partition.compaction().unwrap().passes, 0, "it has not compacted by itself");
    let bytes = partition.describe().size_bytes as usize;
    let live = KEYS * VALUE_BYTES;
    assert!((live..live * 11 / 10).contains(&bytes), "{bytes} bytes");
}

#[test]
fn a_panic_in_the_copy_of_cold_files_is_a_crash_of_the_log() {
    let mut cluster = Cluster::start(1);
    try_create(cluster.node(1), 2, "cleanup=compact").unwrap();
    write_keys(cluster.node(1), 10, "cold");
    compact(cluster.node(1));
    write_keys(cluster.node(1), 1, "in the log");
    let disk = SimDisk::new();
    let is_armed = AtomicBool::new(true);
    disk.set_sync_hook(Some(Arc::new(move |path| {
        let is_copy = path.to_string_lossy().contains(".cold");
        assert!(!(is_copy && is_armed.swap(false, Ordering::SeqCst)), "injected into the copy");
    })));
    let new = cluster.builder().sim_disk(&disk).start();
    let new = cluster.admit(new);
    until_level(&cluster, 1);
    assert_eq!(records(cluster.node(new)), records(cluster.node(1)));
    let exit = cluster.node(new).last_exit(&format!("node/partitions/{TOPIC}/0/log"));
    let exit = exit.expect("the log has crashed").to_string();
    assert!(exit.contains("injected into the copy"), "{exit}");
}

#[test]
fn copies_of_entries_and_of_cold_files_wait_for_their_quota_until_it_is_removed() {
    for is_cold in [false, true] {
        let cluster = Cluster::start(2);
        try_create(cluster.node(1), 1, if is_cold { "cleanup=compact" } else { "" }).unwrap();
        cluster.until_healthy();
        cluster.until_settled();
        let leader = cluster.leader_of(TOPIC, 0);
        let [old, new] = [leader, 3 - leader].map(|number| cluster.node(number));
        for key in ["a", "b", "c"] {
            append(old, &[keyed(key, Some(&"x".repeat(600_000)))]);
        }
        if is_cold {
            compact(old);
        }
        // Cold files count at the node that fetches them.
        let paying = if is_cold { new } else { old };
        printed(paying, "quota copies 2KiB", "");
        printed(old, "topic alter t --replication-factor 2", "");
        let limiter = Arc::clone(paying.cluster().live.copies.limiter());
        cluster.until("the copy waits", |_| limiter.delay(limiter.charge(0)).as_millis() > 500);
        assert!(new.partitions().get(TOPIC, 0).is_none_or(|it| it.high_watermark() < Offset(3)));

        printed(old, "quota copies none", "");
        until_level(&cluster, leader);
    }
}
