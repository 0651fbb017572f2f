//! An operator changes the settings of topics. Clients must not notice.

use crate::cluster::{Cluster, connect, machine_of};
use crate::regressions::{TOPIC, append, batch};
use crate::rights::client_options;
use crate::story;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, Target};
use std::time::Duration;
use tokio::time::sleep;

type Change = (&'static str, &'static str);

/// Changes that leave the expectations of every workload as they are.
pub const HARMLESS: &[Change] =
    &[("segment.jitter.ms", "5"), ("segment_age_max", "2s"), ("plugin_deadline", "3s")];

/// Changes that affect which records are accepted or kept, or make them less safe.
const DRASTIC: &[Change] = &[
    ("max.message.bytes", "100000000"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("segment_bytes_max", "128KiB"),
    ("durability", "os"),
    ("durability", "fsync"),
    ("retention_bytes", "64KiB"),
    ("retention_age", "1s"),
    ("message.timestamp.type", "LogAppendTime"),
    ("plugin_unavailable", "skip"),
    ("plugins", "missing"),
    ("plugins", ""),
];

const RECORDS_PER_CHANGE: u64 = 5;
const RECORD_INTERVAL: Duration = Duration::from_millis(20);

pub fn request(topic: &str, change: (&str, &str)) -> pb::AlterTopicRequest {
    let values = [(change.0.to_owned(), change.1.to_owned())].into();
    let settings = Some(pb::TopicSettings { values });
    pb::AlterTopicRequest { name: topic.into(), settings, force: true, ..Default::default() }
}

/// A producer that never retries gets each record acknowledged at the next offset, and the term stays.
pub async fn unnoticed(cluster: &Cluster) {
    cluster.create_topic(TOPIC, 1, &[]).await;
    let mut end = append(cluster, 1, 0, 10).await;
    let status = cluster.until_whole().await;
    let before = placement(cluster).await;
    let mut client = connect(machine_of(&status, before.leader), client_options()).await.unwrap();
    let target = Target::topic(TOPIC);
    for change in HARMLESS.iter().chain(DRASTIC) {
        let alter = async |mut admin: Admin| admin.alter_topic(request(TOPIC, *change)).await;
        let produce = async {
            for _ in 0..RECORDS_PER_CHANGE {
                match client.produce_once(&target, batch(4_000)).await {
                    Ok(ack) if ack.base_offset.0 == end => end += 1,
                    other => story::broken(
                        "clients do not notice new settings",
                        format!("{change:?}: {other:?}"),
                    ),
                }
                sleep(RECORD_INTERVAL).await;
            }
        };
        tokio::join!(cluster.administer("a setting is changed", alter), produce);
    }
    let after = placement(cluster).await;
    if after.term != before.term {
        story::broken("new settings cause no election", format!("{before:?} became {after:?}"));
    }
}

async fn placement(cluster: &Cluster) -> pb::PartitionPlacement {
    let describe = async |mut admin: Admin| {
        admin.describe_topic(pb::DescribeTopicRequest { name: TOPIC.into() }).await
    };
    cluster.administer("the topic is described", describe).await.partitions.remove(0)
}
