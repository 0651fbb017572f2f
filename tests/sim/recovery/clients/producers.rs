//! An idempotent producer for each partition, and the final checks of all replicas, the table and the object store.

use super::{
    KEYS, LOGS, Logs, TABLE, TIERED, UNREPLICATED, key_of, new_producer, numbers_in, read_logs,
};
use crate::cluster::{ANSWER_MAX, connect, replica_nodes, status};
use crate::kafka::Client;
use crate::operator::tracked_topic::read_values;
use crate::plan::chance_for;
use crate::recovery::ledger::Records;
use crate::rights::client_options;
use crate::workloads::{Restored, Step, Workload, report};
use crate::{knobs, story};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_history::objects::TieredObject;
use duramen_sim::elapsed;
use futures_util::future::join_all;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::timeout;

const TIERING: &[(&str, &str)] = &[("local_retention_bytes", "1KiB"), ("segment_age_max", "1s")];
const INDEXED: &[(&str, &str)] = &[("cleanup", "compact"), ("key_index", "true")];
const COMPACTION_ONE_IN: u64 = 8;
/// With these, a partition may forget a producer before its retry arrives.
const FORGETFUL_KNOBS: [&str; 2] = ["producers.table-size", "producers.capacity"];

struct Producers {
    logs: Rc<Logs>,
    seed: u64,
    /// When each partition's last successful write began.
    served_at: [Cell<Duration>; LOGS.len()],
}

pub fn create(logs: &Rc<Logs>, seed: u64) -> Box<dyn Workload> {
    Box::new(Producers { logs: Rc::clone(logs), seed, served_at: Default::default() })
}

impl Workload for Producers {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {
            let cluster = &self.logs.cluster;
            let factor = self.logs.replication_factor;
            let tiering = if cluster.shape.has_store { TIERING } else { &[] };
            cluster.admit_application().await;
            cluster.create_replicated_topic(LOGS[0].0, 2, factor, &[]).await;
            cluster.create_replicated_topic(LOGS[TIERED].0, 1, factor, tiering).await;
            cluster.create_replicated_topic(LOGS[TABLE].0, 1, factor, INDEXED).await;
            cluster.create_replicated_topic(LOGS[UNREPLICATED].0, 1, 1, &[]).await;
        })
    }

    fn load(&self) -> Step<'_> {
        let producers = join_all((0..LOGS.len()).map(|log| self.produce(log)));
        Box::pin(async { drop(producers.await) })
    }

    fn progress(&self) -> Step<'_> {
        let cluster = &self.logs.cluster;
        let served = self.served_at.iter().zip(LOGS);
        let served = join_all(served.map(|(at, (topic, _))| cluster.served_after_now(topic, at)));
        Box::pin(async { drop(served.await) })
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let cluster = &self.logs.cluster;
            let logs = self.logs.read_and_check().await;
            if !FORGETFUL_KNOBS.into_iter().any(knobs::is_shrunk) {
                report(self.logs.ledger.borrow().check_duplicates(&logs));
            }
            for (log, records) in logs.iter().enumerate() {
                let attempt = async || self.compare_replicas(log, records).await;
                cluster.retry("all replicas are equal", attempt).await;
            }
            if cluster.shape.has_store {
                cluster.retry("tiering continues", async || self.check_uploads().await).await;
            }
        })
    }

    fn check_restored<'a>(&'a self, restored: &'a Restored) -> Step<'a> {
        let node = restored.node;
        Box::pin(async move {
            let logs = read_logs(Client::through(move || node)).await;
            if let Err((rule, detail)) = self.logs.ledger.borrow().check(&logs, restored.began) {
                story::broken(&format!("in a backup, {rule}"), detail);
            }
        })
    }
}

impl Producers {
    async fn produce(&self, log: usize) {
        let cluster = &self.logs.cluster;
        let chance = &mut chance_for(self.seed, &format!("producer {log}"));
        let client = &mut Client::new(cluster);
        let mut producer = new_producer(chance);
        loop {
            let began = elapsed();
            match self.logs.write(client, &mut producer, log, None).await {
                Ok(()) => self.served_at[log].set(began),
                Err(code) => {
                    let detail = format!("{:?}: {code}", LOGS[log]);
                    return story::broken("an idempotent producer is served", detail);
                }
            }
            if log == TABLE && chance.below(COMPACTION_ONE_IN) == 0 {
                let request = pb::CompactTopicRequest { name: LOGS[log].0.into() };
                let compact =
                    async { cluster.admin().await.ok()?.compact_topic(request).await.ok() };
                let _ = timeout(ANSWER_MAX, compact).await;
            }
            cluster.pause(chance).await;
        }
    }

    /// Compares each replica with the leader's records. An abandoned write may have arrived since they were read.
    async fn compare_replicas(&self, log: usize, expected: &Records) -> Result<(), String> {
        let (topic, partition) = LOGS[log];
        let status = status(self.logs.cluster.next_node()).await?;
        for node in replica_nodes(&status, topic, partition)? {
            let values = read_values(node, topic, partition as u32).await?.into_iter();
            let values = values.map(|(offset, value)| {
                (offset as i64, String::from_utf8_lossy(&value).into_owned())
            });
            let found = numbers_in(values.collect());
            let is_complete = if log == TABLE {
                compare_index(node, &found).await?;
                (0..KEYS).all(|key| newest_offset(&found, key) >= newest_offset(expected, key))
            } else {
                found.iter().take(expected.len()).eq(expected)
            };
            if !is_complete {
                return Err(format!(
                    "n{node} has {found:?} of {topic}/{partition}, not {expected:?}"
                ));
            }
        }
        Ok(())
    }

    /// Succeeds if the store has no conflict and, if the partition was recovered, an object with new records.
    async fn check_uploads(&self) -> Result<(), String> {
        let cluster = &self.logs.cluster;
        let status = status(cluster.next_node()).await?;
        let (name, partition) = LOGS[TIERED];
        let topic = status.topics.iter().find(|topic| topic.name == name).ok_or("no topic")?;
        let prefix = format!("{}/{}/{partition}", status.cluster_id, topic.id);
        let objects = cluster.tier.0.list(&prefix).await.map_err(|error| error.to_string())?;
        let mut end = 0;
        for object in &objects {
            let name = object.key.rsplit('/').next().unwrap();
            match TieredObject::parse(name, object.bytes) {
                Some(object) => end = object.end.0.max(end),
                None if name.starts_with("start-") => {}
                None => story::broken("the store agrees with the nodes", &object.key),
            }
        }
        let first_new = self.logs.ledger.borrow().gaps.get(&TIERED).map_or(0, |gap| gap.lost.end);
        if end as i64 > first_new { Ok(()) } else { Err(format!("the objects end at {end}")) }
    }
}

fn newest_offset(records: &Records, key: usize) -> Option<i64> {
    records.iter().rfind(|(_, number)| **number % KEYS == key).map(|(offset, _)| *offset)
}

/// Compares a node's index of the table with the records of its replica.
async fn compare_index(node: usize, records: &Records) -> Result<(), String> {
    let request = pb::GetKeysRequest {
        topic: LOGS[TABLE].0.into(),
        keys: (0..KEYS).map(|key| key_of(key).into()).collect(),
        partition: None,
        stale: true,
    };
    let response = connect(node, client_options()).await?.keys().get_keys(request).await;
    let states = response.map_err(|error| format!("n{node}: {error}"))?.keys;
    let found: Vec<_> =
        states.into_iter().map(|state| state.record.map(|it| it.offset as i64)).collect();
    let expected: Vec<_> = (0..KEYS).map(|key| newest_offset(records, key)).collect();
    if found == expected {
        Ok(())
    } else {
        Err(format!("n{node} has the keys at {found:?}, not {expected:?}"))
    }
}
