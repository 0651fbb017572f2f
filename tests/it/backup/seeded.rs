// Backup, deletion, restore and tiering against a bucket that misbehaves by seed. No kept backup and no tiered record
// is lost, and each command succeeds or names the cause.

use super::{all_whole, append, source, values};
use crate::harness::PATIENCE;
use crate::harness::binary::run;
use crate::harness::bucket::{Bucket, Fault, Request};
use duramen::testing::{Cluster, block_on, runtime};
use duramen_api::partition::PartitionApi;
use duramen_backup::restore::restore;
use duramen_backup::{
    self as backup, BackupError, ClusterBackupOptions, LEASE, ProgressReporter, VerifyDepth,
};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::Chance;
use duramen_ops::settings::Value;
use duramen_store::Store;
use std::hash::{DefaultHasher, Hash, Hasher};

const ROUNDS: u64 = 5;
const KEPT: usize = 2;

/// A tenth of the requests fail, and listings are wrong in spells.
fn misbehaving(seed: u64) -> impl FnMut(&Request) -> Option<Fault> + Send {
    let mut chance = Chance::new(seed);
    let mut spell = (0, 0u64);
    let mut spared = false;
    move |request| {
        // A node doubles its pause after each wrong listing, so it gets no two in a row.
        let is_of_node = request.key.starts_with("tier/");
        if request.is_listing && !(is_of_node && std::mem::take(&mut spared)) {
            if spell.0 == 0 && chance.below(12) == 0 {
                spell = (1 + chance.below(6), chance.next_u64());
            }
            if spell.0 > 0 {
                spell.0 -= 1;
                spared = spared || is_of_node;
                let salt = spell.1;
                return Some(Fault::Hide(Box::new(move |key| {
                    let mut hasher = DefaultHasher::new();
                    (salt, key).hash(&mut hasher);
                    salt.is_multiple_of(2) || hasher.finish().is_multiple_of(2)
                })));
            }
        }
        match chance.below(50) {
            0 | 1 => Some(Fault::Reject(503, "SlowDown")),
            2 => Some(Fault::Silence),
            3 => Some(Fault::LostAnswer),
            4 => Some(Fault::Page),
            _ => None,
        }
    }
}

fn tiered_cluster(bucket: &Bucket) -> Cluster {
    let endpoint = bucket.endpoint.clone();
    let cluster = Cluster::start_with(1, move |settings| {
        settings.store.url = Some("s3://b/tier".parse().unwrap());
        settings.store.endpoint = Value::read(&endpoint).unwrap();
        settings.store.access_key_id = Some("id".into());
        settings.store.secret_access_key = Some("key".into());
    });
    let values = [("segment_bytes_max", "64KiB"), ("local_retention_bytes", "128KiB")];
    let values = values.map(|(key, value)| (key.into(), value.into())).into();
    let settings = Some(pb::TopicSettings { values });
    let request = pb::CreateTopicRequest { name: "t".into(), settings, ..Default::default() };
    block_on(cluster.admin(1).create_led_topic(request, PATIENCE)).unwrap();
    cluster
}

fn consumed(cluster: &Cluster) -> Vec<String> {
    let address = cluster.node(1).rpc_addr().to_string();
    let output = run(&["consume", "t", "--format", "%v%n", "--addr", &address], b"");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

/// What `create --keep` does after the backup.
async fn prune(store: &Store) -> Result<(), BackupError> {
    let newest = backup::open(store, None).await?;
    assert!(backup::check(store, &newest, VerifyDepth::Sizes, &mut |_| {}).await?.is_empty());
    backup::delete(store, &backup::surplus_backups(store, KEPT as u32, None).await?).await?;
    backup::collect(store, LEASE).await.map(drop)
}

fn run_seed(seed: u64) {
    let bucket = Bucket::start();
    let mut chance = Chance::new(seed);
    let cluster = tiered_cluster(&bucket);
    let store = bucket.store_for_silences("p");
    let mut records = Vec::new();
    let mut backups = Vec::new();
    for round in 0..ROUNDS {
        bucket.disturb(misbehaving(chance.next_u64()));
        // Some backups write no file, so that no listing of files shows them.
        for _ in 0..if round == 0 { 14 } else { 6 * chance.below(2) } {
            records.push(format!("{:.<20000}", records.len()));
            append(&cluster, "t", &[&records[records.len() - 1]]);
        }
        cluster.until("records have left the node", |cluster| {
            cluster.node(1).partition("t", 0).tiering().is_some_and(|it| it.local_start.0 > 0)
        });
        let source = ClusterBackupOptions { is_full: chance.below(3) == 0, ..source(&cluster) };
        let created = block_on(backup::create(&store, &source, &ProgressReporter::default()));
        backups.push((created.unwrap(), records.len()));
        if let Err(error) = block_on(prune(&store)) {
            let error = error.to_string();
            assert!(error.contains("listing") && error.contains("incomplete"), "{error}");
        }
        bucket.calm();
        let names = all_whole(&store);
        for (manifest, count) in backups.iter().rev().take(KEPT) {
            assert!(names.contains(&manifest.name), "round {round}: {names:?}");
            assert!(values(&store, manifest, "t") == records[..*count], "round {round}");
        }
    }
    bucket.disturb(misbehaving(chance.next_u64()));
    assert!(consumed(&cluster) == records, "the tiered topic has lost records");

    let mut new = Cluster::start(1);
    let directory = new.node(1).data_dir().to_owned();
    new.stop_node(1);
    std::fs::remove_dir_all(&directory).unwrap();
    let newest = block_on(backup::open(&store, None)).unwrap();
    restore(
        (&store, &runtime()),
        newest,
        duramen_backup::restore::RestoreScope { topics: &[], offset_gap: Default::default() },
        &directory,
        &|_, _| {},
    )
    .unwrap();
    new.restart(1);
    assert!(consumed(&new) == records, "the restored topic lacks records");
}

#[test]
fn nothing_that_is_kept_is_lost_in_a_store_that_misbehaves() {
    let first = duramen::testing::seed();
    // A failure names its thread.
    std::thread::scope(|scope| {
        for seed in (0..3).map(|more| first.wrapping_add(more)) {
            let thread = std::thread::Builder::new().name(format!("DURAMEN_SEED={seed}"));
            thread.spawn_scoped(scope, move || run_seed(seed)).unwrap();
        }
    });
}
