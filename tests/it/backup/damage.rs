//! A damaged file does not pass from one backup to the next.

use super::command::backup;
use super::{all_whole, append, create, source, values};
use crate::harness::bucket::{Bucket, Fault};
use duramen::testing::{Cluster, block_on};
use duramen_backup::{Manifest, ProgressReporter, ReadBack};
use duramen_store::{Location, Store, StoreOptions};

fn open(url: &str) -> Store {
    Store::open(&Location::parse(url).unwrap(), &StoreOptions::default()).unwrap()
}

fn flip_a_bit(store: &Store, manifest: &Manifest) {
    let (partition, file) = manifest.files().next().unwrap();
    let key = partition.key(file);
    let mut bytes = block_on(store.get(&key)).unwrap().to_vec();
    bytes[70] ^= 1;
    block_on(store.put(&key, bytes.into())).unwrap();
}

#[test]
fn a_file_that_failed_verification_is_not_reused_and_stops_pruning() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().unwrap();
    let url = directory.path().to_str().unwrap();
    let store = open(url);
    create(&store, &cluster);
    append(&cluster, "log", &["a"]);
    flip_a_bit(&store, &create(&store, &cluster));
    assert_eq!(backup(&["verify", url]).0, Some(74));
    assert_eq!(backup(&["delete", url, "--leftovers"]).0, Some(0));
    assert_eq!(backup(&["delete", url, "--keep=1"]).0, Some(74));

    // Unlike the command, this backup reads no sample.
    let next = create(&store, &cluster);
    assert_eq!(values(&store, &next, "log"), ["a"]);
    assert_eq!(backup(&["delete", url, "--keep=1"]).0, Some(0));
    assert_eq!(block_on(store.list("data")).unwrap().len(), next.files().count());
}

#[test]
fn the_command_finds_damage_in_the_files_that_it_would_reuse() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().unwrap();
    let url = directory.path().to_str().unwrap();
    let store = open(url);
    let address = cluster.node(1).rpc_addr().to_string();
    append(&cluster, "log", &["a"]);
    let plain = vec!["create", url, "--keep=1", "--addr", address.as_str()];
    let verifying = [plain.clone(), vec!["--verify"]].concat();
    for arguments in [plain, verifying] {
        flip_a_bit(&store, &create(&store, &cluster));
        let (code, _, errors) = backup(&arguments);
        assert!(code == Some(0) && errors.contains("is copied again in full"), "{errors}");
        assert_eq!(all_whole(&store).len(), 1);
    }
}

#[test]
fn a_backup_that_fails_its_verification_does_not_count() {
    let cluster = Cluster::start(1);
    let bucket = Bucket::start();
    let store = bucket.store("p");
    append(&cluster, "log", &["a"]);
    bucket.disturb(|request| {
        let reads_file = request.method == "GET" && request.key.ends_with(".cold");
        reads_file.then_some(Fault::Reject(404, "NoSuchKey"))
    });
    let mut source = source(&cluster);
    source.run.read_back = ReadBack::All;
    block_on(duramen_backup::create(&store, &source, &ProgressReporter::default())).unwrap_err();
    assert!(all_whole(&store).is_empty());
}
