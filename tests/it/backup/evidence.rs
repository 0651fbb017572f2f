//! Each way of deleting backups requires evidence. Without it, nothing is deleted.

use super::{all_whole, append, create, source, values};
use crate::harness::binary::run;
use crate::harness::bucket::{Bucket, Fault};
use bytes::Bytes;
use duramen::testing::{Cluster, block_on};
use duramen_backup::{
    self as backup, BackupError, ClusterBackupOptions, LEASE, LatestBackupDownloader, Manifest,
    ProgressReporter,
};
use duramen_store::{Location, Store, StoreOptions};
use std::time::Duration;

/// Creates two backups that share no file.
fn two_backups(store: &Store) -> (Manifest, Manifest) {
    let cluster = Cluster::start(1);
    append(&cluster, "log", &["a"]);
    let first = create(store, &cluster);
    let full = ClusterBackupOptions { is_full: true, ..source(&cluster) };
    (first, block_on(backup::create(store, &full, &ProgressReporter::default())).unwrap())
}

fn lose_a_file(store: &Store, manifest: &Manifest) {
    let (partition, file) = manifest.files().next().unwrap();
    block_on(store.delete(&partition.key(file))).unwrap();
}

fn keys(store: &Store) -> Vec<String> {
    block_on(store.list("")).unwrap().into_iter().map(|object| object.key).collect()
}

#[test]
fn keep_deletes_nothing_unless_the_newest_backup_is_whole() {
    let directory = tempfile::tempdir().unwrap();
    let url = directory.path().to_str().unwrap();
    let store = Store::open(&Location::parse(url).unwrap(), &StoreOptions::default()).unwrap();
    let (_, newest) = two_backups(&store);
    lose_a_file(&store, &newest);
    let before = keys(&store);
    let output = run(&["backup", "delete", url, "--keep", "1"], b"");
    assert_eq!(output.status.code(), Some(74), "{output:?}");
    assert_eq!(keys(&store), before);
    // As `create --keep` calls it.
    let surplus = block_on(backup::surplus_backups(&store, 1, Some(&newest)));
    assert!(matches!(surplus, Err(BackupError::Missing { .. })), "{surplus:?}");
}

#[test]
fn delete_removes_nothing_if_one_name_is_unknown() {
    let (store, _) = Store::in_memory();
    let (first, _) = two_backups(&store);
    let names = [first.name, "20200101T000000.000Z-0123abcd".into()];
    block_on(backup::delete(&store, &names)).unwrap_err();
    assert_eq!(all_whole(&store).len(), 2);
}

#[test]
fn no_file_is_removed_while_a_manifest_cannot_be_read() {
    let (store, _) = Store::in_memory();
    let (first, _) = two_backups(&store);
    block_on(store.put(&format!("backups/{}", first.name), Bytes::from("damaged"))).unwrap();
    let before = keys(&store);
    block_on(backup::surplus_backups(&store, 1, None)).unwrap_err();
    block_on(backup::collect(&store, LEASE)).unwrap_err();
    assert_eq!(keys(&store), before);
}

#[test]
fn an_unfinished_backup_keeps_its_uploads_while_its_lease_is_not_listed() {
    let cluster = Cluster::start(1);
    let bucket = Bucket::start();
    let store = bucket.store("p");
    append(&cluster, "log", &["a"]);
    bucket.disturb(|request| {
        let is_manifest = request.method == "PUT" && request.key.starts_with("p/backups/");
        is_manifest.then_some(Fault::Reject(400, "QuotaExceeded"))
    });
    block_on(backup::create(&store, &source(&cluster), &ProgressReporter::default())).unwrap_err();
    let before = bucket.keys("p/");
    assert!(!bucket.keys("p/unfinished/").is_empty() && !bucket.keys("p/data/").is_empty());

    bucket.disturb(|_| Some(Fault::Hide(Box::new(|key| key.contains("running/")))));
    block_on(backup::collect(&store, Duration::ZERO)).unwrap_err();
    assert_eq!(bucket.keys("p/"), before);

    bucket.calm();
    block_on(backup::collect(&store, Duration::ZERO)).unwrap();
    assert!(bucket.keys("p/unfinished/").is_empty() && bucket.keys("p/data/").is_empty());
}

#[test]
fn a_standby_keeps_its_backup_until_a_newer_one_is_whole() {
    let (remote, _) = Store::in_memory();
    let (local, _) = Store::in_memory();
    let cluster = Cluster::start(1);
    let mut follower = block_on(LatestBackupDownloader::open(local.clone())).unwrap();
    let mut catch_up =
        || block_on(follower.catch_up(&remote, &|| u64::MAX, &ProgressReporter::default()));
    append(&cluster, "log", &["a"]);
    let first = create(&remote, &cluster);
    assert!(catch_up().unwrap());

    let full = ClusterBackupOptions { is_full: true, ..source(&cluster) };
    let second = block_on(backup::create(&remote, &full, &ProgressReporter::default())).unwrap();
    lose_a_file(&remote, &second);
    catch_up().unwrap_err();
    block_on(backup::delete(&remote, &[first.name.clone(), second.name])).unwrap();
    catch_up().unwrap_err();
    assert_eq!(all_whole(&local), std::slice::from_ref(&first.name));
    assert_eq!(values(&local, &first, "log"), ["a"]);
}
