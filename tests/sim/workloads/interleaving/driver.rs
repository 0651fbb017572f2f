//! Takes random steps, one at a time, and applies each to the model. Every step is retried until it succeeds, and a late
//! copy of its request changes nothing that the model covers. So the model is exact under all faults.

use super::model::{
    GroupModel, LOGS, LogModel, Model, PendingOffset, RecordState, TopicKind, TopicNames,
};
use super::producer::{END_VERSION, OLD_END_VERSION, Producer};
use super::{OVERLAPS, ZOMBIES, draw_from, key_of, offsets};
use crate::cluster::{ANSWER_MAX, Cluster};
use crate::kafka::{Answered, Client};
use crate::plan::pick;
use crate::workloads::{ensure, report};
use crate::{settings_changes, story};
use duramen::log::batch::Compression;
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Clock, Record, SystemClock};
use std::rc::Rc;
use tokio::time::timeout;

const PRODUCERS: usize = 3;
const GROUPS: usize = 2;
const BATCH_RECORDS_MAX: u64 = 3;
/// A few batches fill a segment of the tiered topic.
const TIERED_VALUE_BYTES: usize = 8_000;
const VALUE_BYTES: usize = 200;
const TOMBSTONE_ONE_IN: u64 = 4;
const COMPRESSED_ONE_IN: u64 = 5;
/// Committed offsets may be this far beyond the end, and a restore must then lower them.
const OFFSET_EXCESS_MAX: i64 = 5;

pub struct Driver {
    pub model: Model,
    cluster: Rc<Cluster>,
    client: Client,
    chance: Chance,
    idempotent: Producer,
    transactional: Vec<Producer>,
    /// Earlier epochs of the producers, all of whose requests must be refused.
    zombies: Vec<Producer>,
    /// The index of the log that gets most steps.
    focus: usize,
    names_used: u32,
}

impl Driver {
    pub fn new(
        cluster: &Rc<Cluster>,
        [plain, tiered, table]: TopicNames,
        mut chance: Chance,
    ) -> Self {
        let second_kind =
            if cluster.shape.has_store { TopicKind::Tiered } else { TopicKind::Plain };
        let logs = [
            LogModel::new(plain, 1, TopicKind::Plain),
            LogModel::new(tiered, 0, second_kind),
            LogModel::new(table, 0, TopicKind::Table),
        ];
        Self {
            model: Model { logs, groups: Vec::new() },
            cluster: Rc::clone(cluster),
            client: Client::new(cluster),
            idempotent: Producer::idempotent((chance.next_u64() >> 1) as i64),
            transactional: Vec::new(),
            zombies: Vec::new(),
            focus: chance.below(LOGS as u64) as usize,
            names_used: 0,
            chance,
        }
    }

    pub async fn prepare(&mut self) {
        self.cluster.admit_application().await;
        for log in &self.model.logs {
            let settings: &[(&str, &str)] = match log.kind {
                TopicKind::Plain => &[],
                TopicKind::Tiered => {
                    &[("segment_bytes_max", "64KiB"), ("local_retention_bytes", "64KiB")]
                }
                TopicKind::Table => {
                    &[("cleanup", "compact"), ("key_index", "true"), ("delete.retention.ms", "0")]
                }
            };
            self.cluster.create_topic(log.topic, log.partition as u32 + 1, settings).await;
        }
        self.model.groups = (0..GROUPS).map(|_| self.new_group()).collect();
        for _ in 0..PRODUCERS {
            let name = self.new_name();
            let producer = self.start_producer(name).await.expect("a producer starts");
            self.transactional.push(producer);
        }
    }

    pub async fn take_steps(&mut self, count: usize) {
        for _ in 0..count {
            expect_success(Box::pin(self.step()).await);
        }
    }

    pub async fn end_all_transactions(&mut self) {
        for producer in 0..PRODUCERS {
            expect_success(self.end(producer).await);
        }
    }

    /// Ends one producer's transaction, which is also possible while one of its topics is deleted.
    pub async fn end_some_transaction(&mut self) {
        let producer = self.chance.below(PRODUCERS as u64) as usize;
        expect_success(self.end(producer).await);
    }

    /// Lets the groups use a new topic that has the name of the deleted one with this index. That must neither show nor
    /// change their offsets in the deleted topic.
    pub async fn commit_to_namesake(&mut self, index: usize) {
        for number in 0..GROUPS {
            let group = &self.model.groups[number];
            let log = &self.model.logs[index];
            let unused = GroupModel { name: group.name.clone(), ..GroupModel::default() };
            offsets::check(&mut self.client, &unused, index, log, false).await;
            // A commit would supersede the pending offset.
            if group.pending[index].is_none() {
                self.client.has_lost = false;
                expect_success(offsets::commit(&mut self.client, &group.name, log, 0).await);
                if self.client.has_lost {
                    self.model.groups[number] = self.new_group();
                }
            }
        }
    }

    async fn step(&mut self) -> Answered {
        // The last producer acts rarely, so its transactions span many others.
        let producer = pick(&mut self.chance, &[0, 0, 0, 1, 1, 1, 2]);
        let index =
            if self.chance.coin() { self.focus } else { self.chance.below(LOGS as u64) as usize };
        match self.chance.below(30) {
            0..=8 => self.write(index, Some(producer)).await,
            9..=13 => self.write(index, None).await,
            14..=19 => self.end(producer).await,
            20 => self.raise_epoch(producer).await,
            21 => self.replace(producer, index).await,
            22..=26 => self.change_offset(producer, index).await,
            27 if !self.zombies.is_empty() => {
                let zombie = self.chance.below(self.zombies.len() as u64) as usize;
                self.act_as_zombie(self.zombies[zombie].clone(), index).await;
                Ok(())
            }
            28 if self.model.logs[index].kind != TopicKind::Table => {
                self.delete_records(index).await
            }
            _ => {
                let _ = timeout(ANSWER_MAX, self.administer(index)).await;
                Ok(())
            }
        }
    }

    fn new_name(&mut self) -> String {
        self.names_used += 1;
        format!("{}-{}", self.model.logs[0].topic, self.names_used)
    }

    fn new_group(&mut self) -> GroupModel {
        GroupModel { name: self.new_name(), ..GroupModel::default() }
    }

    /// Takes over a transactional id. Continues with a new id if a lost request could fence the producer later.
    async fn start_producer(&mut self, mut name: String) -> Answered<Producer> {
        loop {
            self.client.has_lost = false;
            let producer = Producer::transactional(name).init(&mut self.client).await?;
            if !self.client.has_lost {
                return Ok(producer);
            }
            name = self.new_name();
        }
    }

    fn draw_records(&mut self, index: usize) -> Vec<Record> {
        let log = &self.model.logs[index];
        let bytes = if log.kind == TopicKind::Tiered { TIERED_VALUE_BYTES } else { VALUE_BYTES };
        let count = 1 + self.chance.below(BATCH_RECORDS_MAX);
        let draw = |_| {
            let key = key_of(draw_from(&mut self.chance, log.hot_keys()));
            let value = self.chance.next_u64().to_be_bytes().repeat(bytes / size_of::<u64>());
            let has_value = self.chance.below(TOMBSTONE_ONE_IN) > 0;
            Record {
                key: Some(key.into()),
                value: has_value.then(|| value.into()),
                headers: Vec::new(),
                timestamp: SystemClock::new().wall(),
            }
        };
        (0..count).map(draw).collect()
    }

    async fn write(&mut self, index: usize, producer: Option<usize>) -> Answered {
        let records = self.draw_records(index);
        let is_compressed = self.chance.below(COMPRESSED_ONE_IN) == 0;
        let compression = if is_compressed { Compression::Snappy } else { Compression::None };
        let log = &mut self.model.logs[index];
        let (sender, state) = match producer {
            Some(producer) => (&mut self.transactional[producer], RecordState::Open(producer)),
            None => (&mut self.idempotent, RecordState::NotTransactional),
        };
        story::say(format!(
            "{} gets {} records at {}: {state:?}",
            log.topic,
            records.len(),
            log.end
        ));
        let offset = sender
            .write(&mut self.client, (log.topic, log.partition), &records, compression)
            .await?;
        report(ensure(offset == log.end, "each batch and marker is stored once", || {
            format!("{} continues at {offset}, not {}", log.topic, log.end)
        }));
        story::count(OVERLAPS, u64::from(log.stable() < log.end));
        log.append(records, state);
        Ok(())
    }

    /// Commits or aborts, and sometimes repeats the request or contradicts it.
    async fn end(&mut self, producer: usize) -> Answered {
        let is_commit = self.chance.below(5) < 3;
        story::say(format!("producer {producer} {}", if is_commit { "commits" } else { "aborts" }));
        let old = self.transactional[producer].clone();
        let new = old.end(&mut self.client, END_VERSION, is_commit).await?;
        match self.chance.below(6) {
            0 => expect_same_epoch(&new, &old.end(&mut self.client, END_VERSION, is_commit).await?),
            1 => expect_refusal(
                &old,
                "EndTxn",
                old.end(&mut self.client, END_VERSION, !is_commit).await,
            ),
            _ => {}
        }
        self.transactional[producer] = new;
        self.model.end_transaction(producer, is_commit);
        Ok(())
    }

    /// Aborts by requesting a new epoch, as clients do after an error.
    async fn raise_epoch(&mut self, producer: usize) -> Answered {
        story::say(format!("producer {producer} raises its epoch"));
        let old = self.transactional[producer].clone();
        let new = old.init(&mut self.client).await?;
        expect_same_epoch(&new, &old.init(&mut self.client).await?);
        expect_refusal(&old, "EndTxn", old.end(&mut self.client, END_VERSION, true).await);
        self.transactional[producer] = new;
        self.model.end_transaction(producer, false);
        Ok(())
    }

    /// Starts a successor with the same transactional id, while the earlier producer continues.
    async fn replace(&mut self, producer: usize, index: usize) -> Answered {
        story::say(format!("producer {producer} is replaced"));
        let zombie = self.transactional[producer].clone();
        self.transactional[producer] =
            self.start_producer(zombie.transactional_id.clone().unwrap()).await?;
        self.model.end_transaction(producer, false);
        self.zombies.push(zombie.clone());
        self.act_as_zombie(zombie, index).await;
        Ok(())
    }

    async fn act_as_zombie(&mut self, mut zombie: Producer, index: usize) {
        let records = self.draw_records(index);
        let client = &mut self.client;
        let log = &self.model.logs[index];
        let written =
            zombie.write(client, (log.topic, log.partition), &records, Compression::None).await;
        expect_refusal(&zombie, "Produce", written);
        let committed = zombie
            .commit_offset(client, &self.model.groups[0].name, (log.topic, log.partition), 0)
            .await;
        expect_refusal(&zombie, "TxnOffsetCommit", committed);
        let version = pick(&mut self.chance, &[OLD_END_VERSION, END_VERSION]);
        expect_refusal(&zombie, "EndTxn", zombie.end(client, version, self.chance.coin()).await);
        expect_refusal(&zombie, "InitProducerId", zombie.init(client).await);
        story::count(ZOMBIES, 1);
    }

    async fn change_offset(&mut self, producer: usize, index: usize) -> Answered {
        let number = self.chance.below(GROUPS as u64) as usize;
        let group = &mut self.model.groups[number];
        let log = &self.model.logs[index];
        let offset = draw_from(&mut self.chance, log.start..log.end + OFFSET_EXCESS_MAX);
        let client = &mut self.client;
        client.has_lost = false;
        // The model has room for one pending offset, so only its own transaction may overwrite it.
        let holder = group.pending[index].map(|pending| pending.producer);
        match self.chance.below(8) {
            0 => {
                offsets::delete_group(client, &group.name).await?;
                group.committed.fill(None);
                group.pending.fill(None);
            }
            1 => {
                offsets::delete(client, &group.name, log).await?;
                group.committed[index] = None;
                group.pending[index] = None;
            }
            2..=4 if holder.is_none() => {
                offsets::commit(client, &group.name, log, offset).await?;
                group.committed[index] = Some(offset);
            }
            _ => {
                let producer = holder.unwrap_or(producer);
                self.transactional[producer]
                    .commit_offset(client, &group.name, (log.topic, log.partition), offset)
                    .await?;
                group.pending[index] = Some(PendingOffset { producer, offset });
            }
        }
        story::say(format!("{group:?}"));
        if client.has_lost {
            // The lost request could undo any later change of this group.
            self.model.groups[number] = self.new_group();
        }
        Ok(())
    }

    /// Deletes up to half of the stable records. The new start may be inside a batch or a transaction.
    async fn delete_records(&mut self, index: usize) -> Answered {
        let log = &mut self.model.logs[index];
        log.start = draw_from(&mut self.chance, log.start..log.start.midpoint(log.stable()) + 1);
        story::say(format!("the records before {} of {} are deleted", log.start, log.topic));
        self.client.delete_records(log.topic, log.partition, log.start).await.map(drop)
    }

    /// Tries an action that must not change what clients read.
    async fn administer(&mut self, index: usize) {
        let Ok(mut admin) = self.cluster.admin().await else { return };
        let LogModel { topic, partition, kind, .. } = self.model.logs[index];
        match self.chance.below(4) {
            0 | 1 if kind == TopicKind::Table => {
                story::say(format!("{topic} is compacted"));
                let _ = admin.compact_topic(pb::CompactTopicRequest { name: topic.into() }).await;
            }
            2 if kind == TopicKind::Table => {
                story::say(format!("the index of {topic} is rebuilt"));
                for value in ["false", "true"] {
                    let _ = admin
                        .alter_topic(settings_changes::request(topic, ("key_index", value)))
                        .await;
                }
            }
            _ if self.cluster.shape.is_fault_free => {}
            _ => {
                story::say(format!("the leader of {topic} is moved"));
                let request = pb::TransferLeaderRequest {
                    topic: topic.into(),
                    partition: partition as u32,
                    to: String::new(),
                };
                let _ = admin.transfer_leader(request).await;
            }
        }
    }
}

fn expect_success(result: Answered) {
    if let Err(code) = result {
        story::broken("a valid request succeeds", code);
    }
}

fn expect_refusal<T>(sender: &Producer, request: &str, result: Answered<T>) {
    report(ensure(result.is_err(), "an outdated epoch is refused", || {
        format!("{request} of {sender:?}")
    }));
}

fn expect_same_epoch(first: &Producer, second: &Producer) {
    let is_same = first.id == second.id && first.epoch == second.epoch;
    report(ensure(is_same, "a repeated request gets its original epoch", || {
        format!("{second:?} after {first:?}")
    }));
}
