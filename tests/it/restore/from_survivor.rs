//! `duramen recover`.

use super::*;
use duramen_backup::restore::Survivor;
use duramen_metadata::cluster::recovery::OFFSET_MARGIN;
use duramen_ops::settings::Settings;

fn recover(old: &Path, new: &Path, flags: &str) -> (i32, String) {
    typed(&format!("recover {} --data-dir {} {flags}", old.display(), new.display()))
}

/// Waits until this node has all that the leaders have.
fn until_caught_up(cluster: &Cluster, number: usize) {
    cluster.until("the node has all records", |cluster| {
        cluster.node(number).partitions().list().iter().all(|(topic, partition, _)| {
            let end = |node: &TestNode| {
                node.partitions().get(topic.as_str(), *partition).map(|it| it.high_watermark())
            };
            cluster.nodes().all(|(_, other)| end(other) <= end(cluster.node(number)))
        })
    });
}

#[test]
fn one_survivor_of_three_founds_a_cluster_that_outlives_it() {
    let mut old = Cluster::start(3);
    let scratch = tempfile::tempdir().unwrap();
    fill(&old);
    old.until_healthy();
    let before = TOPICS.map(|topic| records(old.node(1), topic));
    until_caught_up(&old, 3);
    let survivor = old.node(3).data_dir().to_owned();
    let unused = scratch.path().join("new");
    let (code, text) = recover(&survivor, &unused, "--yes");
    assert!(code == 73 && text.contains("stop"), "a running node: {text}");
    (1..=3).for_each(|number| old.crash(number));
    drop([1, 2].map(|number| old.stopped(number)));
    let untouched = files(&survivor);
    assert_eq!(recover(&survivor, &survivor.join("new"), "--yes").0, 73);
    let (code, text) = recover(&survivor, &unused, "");
    assert!(code == 64 && text.contains("orders/1") && text.contains("dropped: 1"), "{text}");
    assert!(!unused.exists());
    let new = cluster_from(|new| {
        let (code, text) = recover(&survivor, new, "--yes --reuse-offsets");
        assert_eq!(code, 0, "{text}");
    });
    assert!(files(&survivor) == untouched);
    grows_and_serves(new, &before);
}

#[test]
fn a_damaged_partition_is_named_and_can_be_given_up() {
    let node = TestNode::start();
    ask(&node, "topic create orders");
    ask(&node, "produce orders a b c");
    ask(&node, "consume orders --group billing");
    let stopped = node.stop();
    let old = stopped.data_dir();
    let scratch = tempfile::tempdir().unwrap();
    std::fs::write(old.join("partitions/orders/0/checkpoint"), "damaged").unwrap();
    let (code, text) = recover(old, scratch.path(), "--yes");
    assert!(code == 74 && text.contains("--without orders/0"), "{text}");
    let new = cluster_from(|new| {
        let (code, text) = recover(old, new, "--yes --without orders/0 --offset-gap 1000000000");
        assert!(code == 0 && text.contains("ALL records") && !text.contains("lowered"), "{text}");
    });
    ask(new.node(1), "produce orders w x y z");
    assert_eq!(lag_and_end(new.node(1)), (4, 7 + OFFSET_MARGIN));
    assert_eq!(ask(new.node(1), "consume orders --group billing --format %v"), "wxyz");
    let first = ask(new.node(1), "consume orders -o 3 --format %o%v%n");
    assert!(first.starts_with(&format!("{}w\n", 3 + OFFSET_MARGIN)), "{first}");
}

#[test]
fn each_partition_and_the_catalogue_come_from_the_best_survivor() {
    let mut old = Cluster::start(3);
    ask(old.node(1), "topic create orders");
    ask(old.node(1), "topic create spread --partitions 3 --replication-factor 1");
    ask(old.node(1), "produce orders a");
    ask(old.node(1), "consume orders --group billing");
    for partition in 0..3 {
        ask(old.node(1), &format!("produce spread --partition {partition} v{partition}"));
    }
    old.until_healthy();
    until_caught_up(&old, 3);
    let [first, second, stale] = [1, 2, 3].map(|number| old.node(number).data_dir().to_owned());
    old.stop_node(3);
    ask(old.node(1), "produce orders b");
    ask(old.node(1), "acl add alice orders consume");
    (1..=2).for_each(|number| old.crash(number));

    let new = cluster_from(|new| {
        let others = format!("{} {} --yes", first.display(), second.display());
        let (code, text) = recover(&stale, new, &others);
        assert_eq!(code, 0, "{text}");
    });
    assert_eq!(ask(new.node(1), "consume orders --format %o%v"), "0a1b");
    assert_eq!(records(new.node(1), "spread").lines().count(), 3);
    assert!(ask(new.node(1), "acl list").contains("alice"));

    let skipping = cluster_from(|new| {
        let (code, text) = recover(&stale, new, "--yes");
        assert!(code == 0 && text.contains("new records start at offset"), "{text}");
    });
    ask(skipping.node(1), "produce orders c");
    let unread = ask(skipping.node(1), "consume orders --group billing --format %o%v");
    let earlier: u64 = unread.strip_suffix('c').unwrap().parse().unwrap();
    let again = cluster_from(|new| assert_eq!(recover(&stale, new, "--yes").0, 0));
    ask(again.node(1), "produce orders d");
    let later = ask(again.node(1), "consume orders --group billing --format %o");
    assert!(OFFSET_MARGIN < earlier && earlier < later.parse().unwrap(), "{earlier}, then {later}");

    let paths = [first, stale];
    let orders_without = |without: &[String]| {
        let survivors = Survivor::open_all(&paths, without, None).unwrap();
        let mut found = survivors.findings.partitions.iter();
        let orders = found.find(|it| it.topic.as_str() == "orders").unwrap();
        (orders.survivor.clone().unwrap(), orders.end)
    };
    let (best, end) = orders_without(&[]);
    assert_eq!((end, orders_without(&[format!("orders/0@{best}")]).1), (2, 1));

    let foreign = TestNode::start().stop();
    let mixed = Survivor::open_all(&[second, foreign.data_dir().to_owned()], &[], None);
    assert!(matches!(mixed, Err(RestoreError::Catalogue { .. })));
}

#[test]
fn a_killed_node_of_the_first_release_is_recovered_and_the_command_can_be_killed_too() {
    let fixture = unpacked("0.1.0/killed.tar.gz");
    let is_version = |(path, _): &(PathBuf, _)| path.ends_with("VERSION");
    let (version, _) = files(fixture.path()).into_iter().find(is_version).unwrap();
    let old = version.parent().unwrap();
    let survivor = Survivor::open(old, &[], None).unwrap();
    assert!(DataDir::open(old).is_err(), "no node starts on it meanwhile");
    is_safe_to_kill(&|path, on_progress| survivor.recover(path, on_progress));
    let new = cluster_from(|new| drop(survivor.recover(new, &|_, _| {}).unwrap()));
    drop(survivor);
    let copied = cluster_from(|copy| std::fs::rename(old, copy).unwrap());
    for topic in ["orders", "many"] {
        let expected = records(copied.node(1), topic);
        assert!(!expected.is_empty() && records(new.node(1), topic) == expected, "{topic}");
    }
}

#[test]
fn a_tiered_topic_keeps_its_old_records_and_continues_after_the_newest_object() {
    let store = tempfile::tempdir().unwrap();
    let url = store.path().to_str().unwrap().to_owned();
    let with_store = |url: String| {
        move |settings: &mut Settings| settings.store.url = Some(url.parse().unwrap())
    };
    let node = TestNode::builder().settings(with_store(url.clone())).start();
    let settings = "--set segment_bytes_max=64KiB --set local_retention_bytes=48KiB";
    ask(&node, &format!("topic create old {settings}"));
    (0..4).for_each(|_| drop(ask(&node, &format!("produce old {}", "x".repeat(40_000)))));
    let before = records(&node, "old");
    let first = "partitions/old/0/00000000000000000000.store";
    node.until("old records are only in the store", |node| !node.data_dir().join(first).exists());
    let stopped = node.stop();
    let scratch = tempfile::tempdir().unwrap();
    let (code, text) = recover(stopped.data_dir(), scratch.path(), "--yes");
    assert!(code == 64 && text.contains("--store"), "{text}");
    for (flags, kept, next) in
        [("", 4, 4), ("--without old/0 --offset-gap 1000000000", 3, 3 + OFFSET_MARGIN)]
    {
        let empty = TestNode::builder().settings(with_store(url.clone())).start().stop();
        std::fs::remove_dir_all(empty.data_dir()).unwrap();
        let flags = format!("--yes --store {url} {flags}");
        let (code, text) = recover(stopped.data_dir(), empty.data_dir(), &flags);
        assert_eq!(code, 0, "{text}");
        let new = empty.start();
        assert!(records(&new, "old").lines().eq(before.lines().take(kept)), "{flags}");
        ask(&new, "produce old next");
        assert_eq!(ask(&new, "consume old -o -1 --format %o%v"), format!("{next}next"));
    }
}

/// A recovered cluster has objects and no marker, like one that an earlier version has tiered.
#[test]
fn an_empty_directory_is_not_taken_for_the_store_by_recover_or_by_a_cluster_without_a_marker() {
    let scratch = tempfile::tempdir().unwrap();
    let [point, disk, unused] = ["point", "disk", "unused"].map(|name| scratch.path().join(name));
    std::fs::create_dir(&point).unwrap();
    let builder = || {
        let url = point.to_str().unwrap().parse().unwrap();
        TestNode::builder().settings(|settings| settings.store.url = Some(url))
    };
    let node = builder().start();
    let empty = builder().start().stop();
    ask(&node, "topic create old --set local_retention_bytes=1KiB");
    ask(&node, &format!("produce old {}", "x".repeat(4000)));
    let tiering = |node: &TestNode| node.partitions().get("old", 0)?.tiering();
    node.until("the record has left", |node| tiering(node).is_some_and(|it| it.local_start.0 == 1));
    let before = records(&node, "old");
    let stopped = node.stop();
    std::fs::remove_dir_all(empty.data_dir()).unwrap();
    let flags = format!("--yes --store {}", point.display());
    assert_eq!(recover(stopped.data_dir(), empty.data_dir(), &flags).0, 0);

    std::fs::rename(&point, &disk).unwrap();
    std::fs::create_dir(&point).unwrap();
    let (code, text) = recover(stopped.data_dir(), &unused, &flags);
    assert!(code != 0 && text.contains("mount its disk"), "{text}");
    let new = empty.start();
    let marker =
        |node: &TestNode| node.cluster().control.catalogue().store_marker.as_deref().is_some();
    new.until("the objects are missed", |node| {
        tiering(node).is_some_and(|it| it.reason.contains("has no object of old/0"))
    });
    assert!(!marker(&new));
    std::fs::remove_dir(&point).expect("nothing was written there");
    std::fs::rename(&disk, &point).unwrap();
    new.until("the store is marked", marker);
    assert_eq!(records(&new, "old"), before);
}

#[test]
fn a_survivor_has_the_schemas_and_their_ids_are_not_given_again() {
    let node = TestNode::start();
    crate::schemas::fill(&node);
    let stopped = node.stop();
    let new = cluster_from(|new| assert_eq!(recover(stopped.data_dir(), new, "--yes").0, 0));
    assert_eq!(ask(new.node(1), "consume orders --decode"), crate::schemas::ORDERS);
    let added = crate::schemas::printed(new.node(1), "schema add new -", r#""int""#);
    assert!(added.contains(r#""id":1000004"#), "{added}");
}

#[test]
fn a_survivor_has_the_deliveries_of_share_groups() {
    let node = TestNode::start();
    let _holder = crate::frontends::kafka_shares::fill(&node);
    let stopped = node.stop();
    let new = cluster_from(|new| assert_eq!(recover(stopped.data_dir(), new, "--yes").0, 0));
    let left = crate::frontends::kafka_shares::Member::join(&[new.node(1)], "b").fetch(&[]);
    // The count depends on whether the node has released the locks before it stopped.
    assert!(matches!(left[..], [(0, 0, _), (3, 3, _)]), "{left:?}");
}

#[test]
fn a_mirror_serves_a_transaction_whose_marker_the_recovery_has_replaced() {
    let node = TestNode::start();
    crate::holes::begin(&node, 1, 1);
    crate::holes::end(&node, 1, true);
    let stopped = node.stop();
    let new = cluster_from(|new| assert_eq!(recover(stopped.data_dir(), new, "--yes").0, 0));
    let source = new.node(1).rpc_addr().to_string();
    let directory = tempfile::tempdir().unwrap();
    crate::harness::on_a_system(async {
        let mirror = crate::mirror::mirror(directory.path(), &source, "log");
        assert_eq!(crate::mirror::offsets_up_to(&mirror, 2).await, [0]);
        mirror.shutdown(std::time::Duration::from_secs(2)).await;
    });
}
