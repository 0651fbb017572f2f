// What backups leave in their store: only what is new, and nothing broken whichever step fails.

use super::{all_whole, append, create, create_around, source, try_create, values};
use duramen::testing::{Cluster, block_on};
use duramen_backup::{self as backup, BackupError, LEASE};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_store::Store;
use std::collections::BTreeSet;
use std::time::Duration;

/// Deletes all but the newest backup.
fn prune(store: &Store, lease: Duration) -> Result<backup::GarbageCollectionStats, BackupError> {
    block_on(async {
        backup::delete(store, &backup::surplus_backups(store, 1, None).await?).await?;
        backup::collect(store, lease).await
    })
}

fn assert_only_needed_objects(store: &Store) {
    let mut needed = BTreeSet::from(["backups.index".to_owned()]);
    for name in all_whole(store) {
        let manifest = block_on(backup::open(store, Some(&name))).unwrap();
        needed.extend(manifest.files().map(|(of, file)| of.key(file)));
        needed.insert(format!("backups/{name}"));
    }
    let found = block_on(store.list("")).unwrap().into_iter().map(|object| object.key);
    assert_eq!(found.collect::<BTreeSet<_>>(), needed);
}

#[test]
fn after_one_percent_of_new_records_a_backup_uploads_at_most_five_percent() {
    let cluster = Cluster::start(1);
    let (store, faults) = Store::in_memory();
    let value = "x".repeat(1_000);
    (0..10).for_each(|_| _ = append(&cluster, "log", &[&*value; 100]));
    create(&store, &cluster);
    let first = faults.bytes_written();
    append(&cluster, "log", &[&*value; 10]);
    let second = create(&store, &cluster);
    assert!(faults.bytes_written() - first <= first / 20, "{} {first}", faults.bytes_written());
    assert_eq!(values(&store, &second, "log").len(), 1_010);
}

#[test]
fn files_are_not_shared_with_another_cluster_topic_or_history() {
    let one = Cluster::start(1);
    let other = Cluster::start(1);
    let (store, _) = Store::in_memory();
    for (cluster, value) in [(&one, "first"), (&other, "other cluster"), (&one, "created again")] {
        let _ =
            block_on(cluster.admin(1).delete_topic(pb::DeleteTopicRequest { name: "t".into() }));
        cluster.until("it is gone", |it| it.node(1).partitions().get("t", 0).is_none());
        cluster.create_topic("t", 1, 1);
        append(cluster, "t", &[value]);
        assert_eq!(values(&store, &create(&store, cluster), "t"), [value]);
    }
    // The newest backup now looks as if the node had been put back from a copy of its disk.
    let mut newest = block_on(backup::open(&store, None)).unwrap();
    newest.partitions.iter_mut().flat_map(|it| &mut it.files).for_each(|file| file.last_crc ^= 1);
    block_on(store.put(&format!("backups/{}", newest.name), newest.encode())).unwrap();
    let anew = create(&store, &one);
    assert_eq!(anew.added_bytes, anew.bytes());
    assert_eq!(create(&store, &one).added_bytes, 0);
    prune(&store, LEASE).unwrap();
    assert_eq!(all_whole(&store).len(), 2, "each cluster keeps one");
}

#[test]
fn whichever_change_fails_earlier_backups_stay_whole_and_a_second_run_succeeds() {
    let cluster = Cluster::start(1);
    cluster.create_topic("t", 1, 1);
    // Once for each change of the store that `create` makes, and then for each of a deletion.
    for is_creating in [true, false] {
        for step in 1.. {
            let (store, faults) = Store::in_memory();
            for _ in 0..6 {
                ["log", "t"].iter().for_each(|topic| _ = append(&cluster, topic, &["x"]));
                // The last merges files of the others, which a deletion then removes.
                if !is_creating || all_whole(&store).is_empty() {
                    create(&store, &cluster);
                }
            }
            let before = all_whole(&store);
            faults.fail_change(step);
            let has_failed = if is_creating {
                try_create(&store, &cluster).is_err()
            } else {
                prune(&store, LEASE).is_err()
            };
            faults.fail_change(0);
            let after = all_whole(&store);
            assert!(after.contains(before.last().unwrap()), "step {step}");
            if is_creating {
                assert_eq!(after.len(), before.len() + usize::from(!has_failed), "step {step}");
                create(&store, &cluster);
            }
            prune(&store, Duration::ZERO).unwrap();
            assert_only_needed_objects(&store);
            if !has_failed {
                assert!(step > 4, "only {step} steps");
                break;
            }
        }
    }
}

#[test]
fn a_deletion_spares_the_files_that_a_running_backup_builds_on() {
    let cluster = Cluster::start(1);
    let (store, _) = Store::in_memory();
    append(&cluster, "log", &["a"]);
    let first = create(&store, &cluster);
    append(&cluster, "log", &["b"]);
    let (second, _) = create_around(&store, &source(&cluster), || {
        block_on(backup::delete(&store, &[first.name])).unwrap();
        let collected = block_on(backup::collect(&store, LEASE)).unwrap();
        assert_eq!((collected.files, collected.running), (0, 1));
    });
    assert!(second.added_bytes < second.bytes());
    assert_eq!(values(&store, &second, "log"), ["a", "b"]);
    assert_only_needed_objects(&store);
}
