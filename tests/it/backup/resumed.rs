// A backup shares what a failed or killed one has uploaded, if that is whole.

use super::{all_whole, append, create, source, values};
use crate::harness::bucket::{Bucket, Fault};
use duramen::testing::{Cluster, block_on};
use duramen_backup::{self as backup, ClusterBackupOptions, LEASE, Manifest, ProgressReporter};
use std::time::Duration;

/// Makes a backup fail when it would store its manifest. Returns the keys of its files.
fn fail_at_the_end(bucket: &Bucket, source: &ClusterBackupOptions) -> Vec<String> {
    let before = bucket.keys("p/data/");
    bucket.disturb(|request| {
        let is_manifest = request.method == "PUT" && request.key.starts_with("p/backups/");
        is_manifest.then_some(Fault::Reject(400, "QuotaExceeded"))
    });
    block_on(backup::create(&bucket.store("p"), source, &ProgressReporter::default())).unwrap_err();
    bucket.calm();
    bucket.keys("p/data/").into_iter().filter(|key| !before.contains(key)).collect()
}

fn shares(manifest: &Manifest, key: &str) -> bool {
    manifest.files().any(|(of, file)| format!("p/{}", of.key(file)) == key)
}

#[test]
fn a_backup_that_is_killed_within_a_partition_is_continued_after_its_last_file() {
    let cluster = Cluster::start(1);
    let bucket = Bucket::start();
    let store = bucket.store("p");
    let value = "x".repeat(900_000);
    (0..20).for_each(|_| _ = append(&cluster, "log", &[&value]));
    let (stuck, is_stuck) = tokio::sync::oneshot::channel();
    let mut stuck = Some(stuck);
    bucket.disturb(move |request| {
        let is_first = request.key.contains(&format!("-0-{:020}-", 0));
        (request.key.ends_with(".cold") && !is_first).then(|| {
            let _ = stuck.take().map(|stuck| stuck.send(()));
            Fault::Silence
        })
    });
    block_on(async {
        let source = source(&cluster);
        let meter = ProgressReporter::default();
        tokio::select! {
            ended = backup::create(&store, &source, &meter) => panic!("{ended:?}"),
            _ = is_stuck => {}
        }
    });
    bucket.calm();
    let second = create(&store, &cluster);
    assert!(
        second.added_bytes < 2_000_000 && second.bytes() > 18_000_000,
        "{}",
        second.added_bytes
    );
    assert!(bucket.keys("p/unfinished/").is_empty());
    block_on(backup::collect(&store, Duration::ZERO)).unwrap();
    assert_eq!(values(&store, &second, "log").len(), 20);
}

#[test]
fn the_files_of_failed_backups_are_judged_like_any_that_are_shared() {
    let cluster = Cluster::start(1);
    let bucket = Bucket::start();
    let store = bucket.store("p");
    let plain = source(&cluster);
    let full = ClusterBackupOptions { is_full: true, ..plain.clone() };
    let create_full =
        || block_on(backup::create(&store, &full, &ProgressReporter::default())).unwrap();
    let fail_after = |value, source| {
        append(&cluster, "log", &[value]);
        fail_at_the_end(&bucket, source).remove(0)
    };
    let first = fail_after("a", &plain);
    let second = fail_after("b", &plain);
    let manifest = create(&store, &cluster);
    assert!(shares(&manifest, &first) && shares(&manifest, &second), "of two in a row");

    let file = fail_after("c", &plain);
    assert!(!shares(&create_full(), &file), "a full one builds on no other");
    let file = fail_after("d", &full);
    assert!(shares(&create_full(), &file), "but on a failed full one");
    let file = fail_after("e", &plain);
    bucket.insert(&file, "damaged".into());
    assert!(!shares(&create(&store, &cluster), &file));

    // The same offsets and values in another cluster.
    let file = fail_after("f", &full);
    let other = Cluster::start(1);
    ["a", "b", "c", "d", "e", "f"].iter().for_each(|value| _ = append(&other, "log", &[value]));
    assert!(!shares(&create(&store, &other), &file));
    assert_eq!(block_on(backup::collect(&store, LEASE)).unwrap().running, 6);
    block_on(backup::collect(&store, Duration::ZERO)).unwrap();
    assert!(bucket.keys("p/unfinished/").is_empty() && bucket.keys(&file).is_empty());
    assert_eq!(values(&store, &create(&store, &cluster), "log").concat(), "abcdef");
    assert_eq!(all_whole(&store).len(), 6);
}
