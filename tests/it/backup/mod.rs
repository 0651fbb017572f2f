// Backups of running nodes: consistent under load, incremental, and whole whatever stops a command.

mod clocks;
mod command;
mod cut;
mod damage;
mod evidence;
mod history;
mod holds;
mod listings;
mod load;
mod protected;
mod resumed;
mod seeded;
mod standby;
mod store;

use crate::harness::PATIENCE;
use duramen::log::batch::{self, BatchLimits};
use duramen::testing::{Cluster, block_on, until_ok};
use duramen_api::partition::PartitionApi;
use duramen_backup::{
    self as backup, BackupError, ClusterBackupOptions, Manifest, ProgressReporter, VerifyDepth,
};
use duramen_client::ClientOptions;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Offset, Record, Timestamp, TopicName};
use duramen_store::Store;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

fn source(cluster: &Cluster) -> ClusterBackupOptions {
    let addresses = cluster.nodes().map(|(_, node)| node.rpc_addr().to_string()).collect();
    ClusterBackupOptions {
        addresses,
        options: ClientOptions::default(),
        is_full: false,
        run: Default::default(),
    }
}

fn try_create(store: &Store, cluster: &Cluster) -> Result<Manifest, BackupError> {
    block_on(backup::create(store, &source(cluster), &ProgressReporter::default()))
}

fn create(store: &Store, cluster: &Cluster) -> Manifest {
    try_create(store, cluster).unwrap()
}

/// A backup that stands still after its cut while `meanwhile` runs, and its notes.
fn create_around(
    store: &Store,
    source: &ClusterBackupOptions,
    meanwhile: impl FnOnce(),
) -> (Manifest, String) {
    let meter = ProgressReporter::default();
    let mut creating = pin!(backup::create(store, source, &meter));
    block_on(poll_fn(|context| {
        let polled = creating.as_mut().poll(context);
        assert!(polled.is_pending(), "{polled:?}");
        if meter.bytes().1 > 0 { Poll::Ready(()) } else { Poll::Pending }
    }));
    meanwhile();
    (block_on(creating).unwrap(), meter.take_warnings().join("\n"))
}

/// Checks all backups, and returns their names.
pub fn all_whole(store: &Store) -> Vec<String> {
    let names = block_on(backup::names(store)).unwrap();
    for name in &names {
        let manifest = block_on(backup::open(store, Some(name))).unwrap();
        let faults = block_on(backup::check(store, &manifest, VerifyDepth::Contents, &mut |_| {}));
        assert!(faults.as_ref().is_ok_and(Vec::is_empty), "{name}: {faults:?}");
    }
    names
}

/// The partitions of a topic in a backup.
fn partitions<'m>(manifest: &'m Manifest, topic: &str) -> Vec<&'m backup::Partition> {
    let id = manifest.snapshot().unwrap().topics[&TopicName::new(topic).unwrap()].id;
    manifest.partitions.iter().filter(|partition| partition.topic == id).collect()
}

/// The records of a topic in a backup, partition by partition.
fn records(store: &Store, manifest: &Manifest, topic: &str) -> Vec<(Offset, Record)> {
    let mut all = Vec::new();
    for partition in partitions(manifest, topic) {
        for file in &partition.files {
            let batches = block_on(backup::load(store, partition, file)).unwrap().slice(64..);
            let records = batch::records(batches, BatchLimits::default());
            let records = records.take(file.records as usize).map(Result::unwrap);
            all.extend(records.filter(|(offset, _)| *offset >= partition.start));
        }
    }
    all
}

pub fn values(store: &Store, manifest: &Manifest, topic: &str) -> Vec<String> {
    let text =
        |(_, record): (_, Record)| String::from_utf8(record.value.unwrap().0.into()).unwrap();
    records(store, manifest, topic).into_iter().map(text).collect()
}

/// Appends a record for each value, with its place in the list as its key. Returns the end.
fn append(cluster: &Cluster, topic: &str, values: &[&str]) -> u64 {
    let record = |(key, value): (usize, &&str)| Record {
        key: Some(key.to_string().into_bytes().into()),
        ..Record::of_value(value.as_bytes().to_vec(), Timestamp(0))
    };
    let records: Vec<_> = values.iter().enumerate().map(record).collect();
    let ack = until_ok("the records are stored", || {
        let partition = cluster.node(cluster.leader_of(topic, 0)).partition(topic, 0);
        partition.propose_records(records.clone()).and_then(block_on)
    });
    ack.base_offset.0 + u64::from(ack.records)
}

fn create_compacted(cluster: &Cluster, name: &str) {
    let values = [("cleanup", "compact"), ("delete.retention.ms", "0")];
    let values = values.map(|(key, value)| (key.into(), value.into())).into();
    let settings = Some(pb::TopicSettings { values });
    let request = pb::CreateTopicRequest { name: name.into(), settings, ..Default::default() };
    block_on(cluster.admin(1).create_led_topic(request, PATIENCE)).unwrap();
}
