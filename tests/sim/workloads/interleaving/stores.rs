//! Compares the files of backups and of tiered topics with the model. This is far cheaper than a restore, and does not
//! have to wait until the nodes have removed their own copies.

use super::OBJECTS;
use super::model::{Model, Records, TopicKind};
use super::reads::decode;
use crate::cluster::Cluster;
use crate::story;
use crate::workloads::{ensure, report};
use bytes::Bytes;
use duramen::log::cold::ColdFileReader;
use duramen::log::{ReadMode, ReadOutcome};
use duramen_backup::Manifest;
use duramen_store::Store;
use std::ops::Range;

const READ_BYTES: usize = 1 << 20;

/// Appends the records of a cold file, and returns the offsets that the file covers.
fn read_file(name: &str, bytes: Bytes, records: &mut Records) -> Range<i64> {
    let reader = ColdFileReader::of_bytes(name, bytes).expect("an intact file");
    let file = *reader.file();
    let mut from = file.base;
    while let Some(ReadOutcome::Chunk(chunk)) =
        reader.read(from, file.end, READ_BYTES, ReadMode::Blocking).unwrap()
    {
        decode(&chunk.batches, records);
        from = chunk.next;
    }
    file.base.0 as i64..file.end.0 as i64
}

/// Checks the records of a backup, unless the store is unavailable. `model` is the result of [`Model::restored`].
pub async fn check_backup(store: &Store, manifest: &Manifest, model: &Model) {
    let catalogue = manifest.snapshot().unwrap();
    for log in &model.logs {
        let topic = catalogue.topics.get(log.topic).expect("the backup has the topic").id;
        let mut partitions = manifest.partitions.iter();
        let partition = partitions
            .find(|it| it.topic == topic && it.partition as usize == log.partition)
            .unwrap();
        report(ensure(partition.end.0 as i64 == log.end, "a backup reaches the end", || {
            format!("{} ends at {}, not {}", log.topic, partition.end, log.end)
        }));
        let mut records = Records::new();
        for file in &partition.files {
            let Ok(bytes) = store.get(&partition.key(file)).await else { return };
            read_file(&file.name, bytes, &mut records);
        }
        if let Err((rule, detail)) = log.check_copy(&records) {
            story::broken(&format!("in a backup, {rule}"), detail);
        }
    }
}

/// Checks that each tiered object has exactly the committed records of its offsets.
pub async fn check_tier(cluster: &Cluster, model: &Model) {
    let Some(log) = model.logs.iter().find(|log| log.kind == TopicKind::Tiered) else { return };
    let status = cluster.until_whole().await;
    let topic = status.topics.iter().find(|topic| topic.name == log.topic).unwrap();
    let prefix = format!("{}/{}/{}", status.cluster_id, topic.id, log.partition);
    let store = &cluster.tier.0;
    for object in store.list(&prefix).await.unwrap_or_default() {
        // The leader may have deleted the object since the listing.
        if !object.key.contains("/start-")
            && let Ok(bytes) = store.get(&object.key).await
        {
            let mut records = Records::new();
            let offsets = read_file(&object.key, bytes, &mut records);
            if let Err((rule, detail)) =
                log.check_read(offsets.start.max(log.start)..offsets.end, &records)
            {
                story::broken(&format!("in a tiered object, {rule}"), detail);
            }
            story::count(OBJECTS, 1);
        }
    }
}
