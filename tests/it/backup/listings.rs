// Nothing is deleted, or taken for lost, because a listing lacks it.

use super::{all_whole, append, create, create_around, source, values};
use crate::harness::bucket::{Bucket, Fault};
use bytes::Bytes;
use duramen::testing::{Cluster, block_on};
use duramen_backup::{self as backup, LEASE, VerifyDepth};
use duramen_history::objects::partition_prefix;
use duramen_history::objects::{list_again, list_objects};
use duramen_model::{GroupId, Offset, TopicId};

/// From now on listings lack the keys that contain this.
fn hide(bucket: &Bucket, part: &str) {
    let part = part.to_owned();
    bucket.disturb(move |_| {
        let part = part.clone();
        Some(Fault::Hide(Box::new(move |key| key.contains(&part))))
    });
}

/// The first backup is deleted, and only the second needs its files. That one has written none, or some.
fn an_unlisted_backup_keeps_its_files(has_files: bool, has_index: bool, hidden: &str) {
    let cluster = Cluster::start(1);
    let bucket = Bucket::start();
    let store = bucket.store("p");
    append(&cluster, "log", &["a"]);
    let first = create(&store, &cluster);
    if has_files {
        append(&cluster, "log", &["b"]);
    }
    let second = create(&store, &cluster);
    block_on(backup::delete(&store, &[first.name])).unwrap();
    if !has_index {
        bucket.remove("p/backups.index");
    }
    hide(&bucket, &hidden.replace("NAME", &second.name));
    let error = block_on(backup::collect(&store, LEASE)).unwrap_err().to_string();
    assert!(error.contains("listing is incomplete"), "{error}");
    if has_index {
        assert_eq!(block_on(backup::open(&store, None)).unwrap(), second);
    }
    hide(&bucket, "p/");
    assert!(
        block_on(backup::check(&store, &second, VerifyDepth::Sizes, &mut |_| {}))
            .unwrap()
            .is_empty()
    );
    bucket.calm();
    assert_eq!(all_whole(&store), [second.name]);
}

#[test]
fn a_backup_that_only_the_index_names_keeps_its_files() {
    an_unlisted_backup_keeps_its_files(false, true, "NAME");
}

#[test]
fn a_backup_of_an_older_version_keeps_its_files_if_it_is_not_listed() {
    std::thread::scope(|scope| {
        scope.spawn(|| an_unlisted_backup_keeps_its_files(true, false, "backups/NAME"));
        an_unlisted_backup_keeps_its_files(false, false, "backups/");
    });
}

#[test]
fn a_running_backup_whose_lease_is_not_listed_keeps_its_files() {
    let cluster = Cluster::start(1);
    let bucket = Bucket::start();
    let store = bucket.store("p");
    append(&cluster, "log", &["a"]);
    let first = create(&store, &cluster);
    let (second, _) = create_around(&store, &source(&cluster), || {
        block_on(backup::delete(&store, &[first.name])).unwrap();
        hide(&bucket, "running/");
        block_on(backup::collect(&store, LEASE)).unwrap_err();
        bucket.calm();
    });
    assert_eq!(values(&store, &second, "log"), ["a"]);
}

#[test]
fn foreign_objects_stop_nothing_and_stay() {
    let cluster = Cluster::start(1);
    let bucket = Bucket::start();
    let store = bucket.store("p");
    let name = "20200101T000000.000Z-0123abcd";
    let mut foreign = Vec::new();
    for folder in ["backups", "data", "running", "unfinished"] {
        for rest in ["", "/x", "../x", "a\tb", "NAME/", "NAME/notes.cold", "NAME/a/b.cold"] {
            foreign.push(format!("p/{folder}/{}", rest.replace("NAME", name)));
        }
    }
    foreign.iter().for_each(|key| bucket.insert(key, "text".into()));
    append(&cluster, "log", &["a"]);
    let first = create(&store, &cluster);
    assert_eq!(all_whole(&store), std::slice::from_ref(&first.name));
    block_on(backup::delete(&store, &[first.name])).unwrap();
    assert!(block_on(backup::collect(&store, LEASE)).unwrap().files > 0);
    foreign.sort();
    assert_eq!(bucket.keys("p/"), foreign);
}

#[test]
fn a_replica_lists_only_its_newest_objects_and_asks_for_one_that_is_left_out() {
    let bucket = Bucket::start();
    let group = GroupId::partition_of(TopicId(2), 0);
    let store = bucket.store("p");
    let prefix = partition_prefix("c", group);
    let key = |at: u64| format!("p/{prefix}/{at:020}-{:020}-7-0123abcd.cold", at + 1);
    (0..40).for_each(|at| bucket.insert(&key(at), Bytes::new()));
    let known = block_on(list_objects(&store, "c", group)).unwrap();
    let again = |from| block_on(list_again(&store, "c", group, &known, from));
    bucket.insert(&key(40), Bytes::new());
    let before = bucket.listed();
    let listing = again(Some(Offset(38))).unwrap();
    assert_eq!(bucket.listed() - before, 3);
    assert_eq!(listing, again(None).unwrap());
    hide(&bucket, &key(39));
    for from in [None, Some(Offset(38))] {
        assert!(again(from).unwrap_err().to_string().contains("listing is incomplete"));
    }
    bucket.remove(&key(39));
    assert_eq!(again(None).unwrap().gap(Offset(0)..Offset(41)), Some(Offset(39)..Offset(40)));
}
