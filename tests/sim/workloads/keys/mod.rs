//! A table, with reads and conditional writes beside transactions and compaction. Some clients stay with one node,
//! whatever becomes of it; one follows leaders and repeats its writes; others read each new write at every node.

mod history;
mod recreation;
mod refusals;
mod transactions;

pub use history::prove;

use super::{Kind, Restored, Step, Workload, ensure, report};
use crate::cluster::{ANSWER_MAX, Cluster, connect, rpc_address};
use crate::plan::{pick, up_to};
use crate::rights::client_options;
use crate::story;
use bytes::Bytes;
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Client, ClientError, ClusterClient, ClusterOptions, Condition, Written};
use duramen_sim::elapsed;
use futures_util::StreamExt;
use futures_util::future::{join, join_all, join5};
use futures_util::stream::FuturesUnordered;
use history::{Fate, History, Precondition, Read, Write};
use pb::put_key_request::Condition::{self as WireCondition, IfAbsent, IfVersion};
use recreation::{RECREATED, Recreation};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

pub const KIND: Kind = Kind {
    name: "keys",
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[STORED, CONFLICTS, READ, COMMITTED, ABORTED, RECREATED],
    create: |cluster, mut chance| {
        Box::new(Table {
            cluster,
            seed: chance.next_u64(),
            history: RefCell::default(),
            served_at: Cell::default(),
            written: watch::Sender::default(),
            first_versions: RefCell::default(),
            recreation: Recreation::default(),
        })
    },
};

const STORED: &str = "conditional writes stored";
const CONFLICTS: &str = "conditional writes in conflict";
const READ: &str = "reads by key";
const COMMITTED: &str = "transactions committed in a table";
const ABORTED: &str = "transactions aborted in a table";
const TOPIC: &str = "table";
const PARTITIONS: u32 = 2;
const CLIENTS: u64 = 3;
/// Two keys are in use at a time. They move on, so that a key that was deleted stays so.
const WRITES_PER_KEY: u64 = 25;
const PASS_ONE_IN: u64 = 15;
const REPEAT_ONE_IN: usize = 10;
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

struct Table {
    cluster: Rc<Cluster>,
    seed: u64,
    history: RefCell<History>,
    /// When the last conditional write began that is stored.
    served_at: Cell<Duration>,
    /// The key of the last acknowledged write.
    written: watch::Sender<u64>,
    /// The first version of each key that a client has read.
    first_versions: RefCell<BTreeMap<u64, String>>,
    recreation: Recreation,
}

fn key_bytes(key: u64) -> Bytes {
    format!("key-{key}").into()
}

/// The test knows that a version ends with the offset.
fn offset_in(version: &str) -> Option<u64> {
    version.rsplit('-').next()?.parse().ok()
}

impl Workload for Table {
    fn prepare(&self) -> Step<'_> {
        let tombstones_ms = pick(&mut Chance::new(self.seed), &["0", "0", "86400000"]);
        let settings =
            [("cleanup", "compact"), ("key_index", "true"), ("delete.retention.ms", tombstones_ms)];
        Box::pin(async move {
            self.cluster.admit_application().await;
            self.cluster.create_topic(TOPIC, PARTITIONS, &settings).await;
        })
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let chance = |client| Chance::new(self.seed ^ client);
            let staying =
                join_all((0..CLIENTS).map(|client| self.stay(client as usize, chance(client))));
            let mut producer = chance(CLIENTS);
            let mut follower = chance(CLIENTS + 1);
            let probing = join_all((0..self.cluster.shape.nodes).map(|place| self.probe(place)));
            join5(
                staying,
                probing,
                transactions::produce(self, &mut producer),
                self.follow(&mut follower),
                self.recreation.run(&self.cluster, chance(CLIENTS + 2)),
            )
            .await;
        })
    }

    fn progress(&self) -> Step<'_> {
        let written =
            self.cluster.served_after_now("the table stores a conditional write", &self.served_at);
        let recreated =
            self.cluster.served_after_now("a table is created again", &self.recreation.served_at);
        Box::pin(async {
            join(written, recreated).await;
        })
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            for node in self.cluster.nodes() {
                let reads = self.read_all(node).await;
                self.history.borrow_mut().reads.extend(reads);
                self.until_replicas_agree(node).await;
            }
            story::count(READ, self.history.borrow().reads.len() as u64);
            report(self.history.borrow().clone().check());
            refusals::check(&self.cluster).await;
        })
    }

    fn check_restored<'a>(&'a self, restored: &'a Restored) -> Step<'a> {
        Box::pin(async {
            // It answers as the cluster could have at some time since the backup began.
            let reads = self.read_all(restored.node).await;
            let mut history = self.history.borrow().clone();
            history
                .reads
                .extend(reads.into_iter().map(|read| Read { began: restored.began, ..read }));
            if let Err((rule, detail)) = history.check() {
                story::broken(rule, format!("in the restored n{}: {detail}", restored.node));
            }
        })
    }
}

impl Table {
    fn first_hot_key(&self) -> u64 {
        self.history.borrow().writes.len() as u64 / WRITES_PER_KEY
    }

    fn hot_key(&self, chance: &mut Chance) -> u64 {
        self.first_hot_key() + chance.below(2)
    }

    /// Returns the write's number, and its value.
    fn begin_write(
        &self,
        key: u64,
        is_tombstone: bool,
        expected: Option<Precondition>,
    ) -> (usize, Option<Bytes>) {
        let writes = &mut self.history.borrow_mut().writes;
        let fate = Fate::Unknown;
        let began = elapsed();
        let number = writes.len();
        writes.push(Write {
            key,
            is_tombstone,
            expected,
            fate,
            offset: None,
            began,
            ended: Duration::MAX,
        });
        (number, (!is_tombstone).then(|| number.to_string().into()))
    }

    fn change_write(&self, number: usize, change: impl FnOnce(&mut Write)) {
        change(&mut self.history.borrow_mut().writes[number]);
    }

    /// `may_be_late`: an attempt that had no answer can still be stored after a conflict.
    fn end_write(&self, number: usize, outcome: &Result<Written, ClientError>, may_be_late: bool) {
        let history = &mut *self.history.borrow_mut();
        let write = &mut history.writes[number];
        match outcome {
            Ok(Written::Stored { offset, .. }) => {
                write.fate = Fate::Stored;
                write.offset = Some(offset.0);
                write.ended = elapsed();
                self.written.send_replace(write.key);
                if write.expected.is_some() {
                    story::count(STORED, 1);
                    self.served_at.set(write.began);
                }
            }
            Ok(Written::Conflict { current }) => {
                let offset = current.as_deref().and_then(offset_in);
                if write.expected.is_none_or(|expected| expected.holds(offset)) {
                    story::broken(
                        "a conflict has a cause",
                        format!("{write:?} has met {current:?}"),
                    );
                }
                story::count(CONFLICTS, 1);
                write.fate = if may_be_late { Fate::Unknown } else { Fate::Void };
                history.reads.push(Read {
                    key: write.key,
                    offset,
                    value: None,
                    began: write.began,
                    ended: elapsed(),
                });
            }
            Err(error) if error.is_definite() => write.fate = Fate::Void,
            Err(_) => {}
        }
    }

    async fn stay(&self, client: usize, mut chance: Chance) {
        loop {
            let nodes = self.cluster.nodes();
            let node = nodes[client % nodes.len()];
            if let Ok(client) = connect(node, client_options()).await {
                while timeout(2 * ANSWER_MAX, self.act(&client, node, &mut chance)).await
                    == Ok(true)
                {
                    self.cluster.pause(&mut chance).await;
                }
            }
            self.cluster.pause(&mut chance).await;
        }
    }

    /// Reads the key of each new write at one node, also while earlier reads wait: the node may be a leader that is
    /// paused, and finds these requests before it learns that it is deposed.
    async fn probe(&self, place: usize) {
        let mut written = self.written.subscribe();
        loop {
            let nodes = self.cluster.nodes();
            sleep(PROBE_INTERVAL).await;
            let Ok(client) = connect(nodes[place % nodes.len()], client_options()).await else {
                continue;
            };
            let mut reads = FuturesUnordered::new();
            loop {
                let next = async {
                    sleep(PROBE_INTERVAL).await;
                    written.changed().await.unwrap();
                    *written.borrow_and_update()
                };
                tokio::select! {
                    biased;
                    Some(found) = reads.next() => match found {
                        Ok(Ok::<Vec<(Read, String)>, _>(mut found)) => self.history.borrow_mut().reads.push(found.remove(0).0),
                        _ if reads.is_empty() => break,
                        _ => {}
                    },
                    key = next => reads.push(timeout(3 * ANSWER_MAX, read(&client, key..key + 1))),
                }
            }
        }
    }

    /// Reads a key, and mostly writes it. Returns whether the node has answered.
    async fn act(&self, client: &Client, node: usize, chance: &mut Chance) -> bool {
        let is_old = chance.below(4) == 0;
        let key =
            if is_old { chance.below(self.first_hot_key() + 1) } else { self.hot_key(chance) };
        let is_stale = chance.below(6) == 0;
        let Ok(mut found) = read_keys(client, key..key + 1, is_stale).await else { return false };
        let (read, version) = found.remove(0);
        self.history.borrow_mut().reads.push(read);
        if is_old {
            return true;
        }
        let condition = self.pick_condition(key, version, chance);
        // Two writes with the same condition, the second while the first may be in flight.
        let is_tombstone = chance.below(4) == 0;
        let delay = up_to(chance, Duration::from_millis(10));
        let rival = async {
            sleep(delay).await;
            self.write(client, key, false, condition.clone()).await
        };
        let (is_answered, _) =
            join(self.write(client, key, is_tombstone, condition.clone()), rival).await;
        if chance.below(PASS_ONE_IN) == 0 {
            self.cluster.beginnings.send_replace(node);
            let _ =
                client.admin().compact_topic(pb::CompactTopicRequest { name: TOPIC.into() }).await;
        }
        is_answered
    }

    /// `version` is the one that the client has just read. It is empty for an absent key.
    fn pick_condition(
        &self,
        key: u64,
        version: String,
        chance: &mut Chance,
    ) -> Option<WireCondition> {
        let mut first_versions = self.first_versions.borrow_mut();
        if !version.is_empty() {
            first_versions.entry(key).or_insert_with(|| version.clone());
        }
        match chance.below(10) {
            0 => None,
            1 | 2 => Some(IfAbsent(chance.coin())),
            3 => first_versions.get(&key).cloned().map(IfVersion),
            _ if version.is_empty() => Some(IfAbsent(true)),
            _ => Some(IfVersion(version)),
        }
    }

    /// Returns whether the node has responded.
    async fn write(
        &self,
        client: &Client,
        key: u64,
        is_tombstone: bool,
        condition: Option<WireCondition>,
    ) -> bool {
        let expected = condition.as_ref().map(|condition| match condition {
            IfAbsent(true) => Precondition::Absent,
            IfAbsent(false) => Precondition::Present,
            IfVersion(version) => Precondition::AtOffset(offset_in(version).unwrap()),
        });
        let (number, value) = self.begin_write(key, is_tombstone, expected);
        let record = Some(pb::Record { key: Some(key_bytes(key)), value, ..Default::default() });
        // A partition that has evicted a producer cannot recognise its retry.
        let is_repeated = number.is_multiple_of(REPEAT_ONE_IN)
            && !crate::knobs::is_shrunk("producers.table-size");
        let producer_id = is_repeated.then(|| (Chance::new(number as u64).next_u64() >> 1) as i64);
        let request = pb::PutKeyRequest {
            topic: TOPIC.into(),
            record,
            condition,
            producer_id,
            ..Default::default()
        };
        let outcome = client.keys().put_key(request.clone()).await.map(|it| {
            if it.stored {
                Written::Stored {
                    version: None,
                    partition: it.partition,
                    offset: duramen_model::Offset(it.offset),
                }
            } else {
                Written::Conflict { current: Some(it.version) }
            }
        });
        self.end_write(number, &outcome, false);
        if is_repeated
            && let Ok(Written::Stored { offset, .. }) = &outcome
            && let Ok(again) = client.keys().put_key(request).await
        {
            let is_same = again.stored && again.offset == offset.0;
            report(ensure(is_same, "a repeated write gets its original response", || {
                format!("{again:?}, after {offset:?}")
            }));
        }
        outcome.is_ok()
    }

    async fn follow(&self, chance: &mut Chance) {
        let connect = async || {
            let addresses: Vec<_> = self.cluster.nodes().into_iter().map(rpc_address).collect();
            let client = duramen_client::ClientOptions {
                connect_timeout: Duration::from_secs(1),
                ..client_options()
            };
            let options = ClusterOptions { client, ..ClusterOptions::default() };
            ClusterClient::connect(&addresses, options, None)
                .await
                .map_err(|error| error.to_string())
        };
        let table = self
            .cluster
            .retry("a client finds the cluster", connect)
            .await
            .keys(TOPIC, 4 * ANSWER_MAX);
        loop {
            self.cluster.pause(chance).await;
            let key = self.hot_key(chance);
            let Ok(entry) = table.get(key_bytes(key)).await else { continue };
            let expected = entry
                .as_ref()
                .map_or(Precondition::Absent, |it| Precondition::AtOffset(it.offset.0));
            let (number, value) = self.begin_write(key, false, Some(expected));
            let is_absent = entry.is_none();
            let condition = entry.map_or(Condition::Absent, |it| Condition::Version(it.version));
            self.end_write(
                number,
                &table.put(key_bytes(key), value.unwrap(), condition).await,
                is_absent,
            );
        }
    }

    /// Waits until stale reads at this node are current. They use the indexes of followers, which serve no other request.
    async fn until_replicas_agree(&self, node: usize) {
        let attempt = async || {
            let client = connect(node, client_options()).await?;
            let keys = 0..self.first_hot_key() + 2;
            let current = read(&client, keys.clone()).await.map_err(|error| error.to_string())?;
            let stale = read_keys(&client, keys, true).await.map_err(|error| error.to_string())?;
            match stale.iter().zip(&current).find(|(stale, current)| stale.1 != current.1) {
                Some((stale, current)) => Err(format!("n{node} has {stale:?}, not {current:?}")),
                None => Ok(()),
            }
        };
        self.cluster.retry("the replicas of a table agree", attempt).await;
    }

    async fn read_all(&self, node: usize) -> Vec<Read> {
        let attempt = async || {
            let client = connect(node, client_options()).await?;
            read(&client, 0..self.first_hot_key() + 2)
                .await
                .map_err(|error| format!("n{node}: {error}"))
        };
        self.cluster
            .retry("all keys are read", attempt)
            .await
            .into_iter()
            .map(|(read, _)| read)
            .collect()
    }
}

async fn read(client: &Client, keys: Range<u64>) -> Result<Vec<(Read, String)>, ClientError> {
    read_keys(client, keys, false).await
}

/// Returns each read with the version that it has found.
async fn read_keys(
    client: &Client,
    keys: Range<u64>,
    is_stale: bool,
) -> Result<Vec<(Read, String)>, ClientError> {
    // A stale read may return any earlier state, as if it had begun with the run.
    let began = if is_stale { Duration::ZERO } else { elapsed() };
    let request = pb::GetKeysRequest {
        topic: TOPIC.into(),
        keys: keys.clone().map(key_bytes).collect(),
        stale: is_stale,
        ..Default::default()
    };
    let states = client.keys().get_keys(request).await?.keys;
    let read = |(key, state): (u64, pb::KeyState)| {
        let record = state.record.filter(|_| state.found);
        let value = record.as_ref().map(|it| String::from_utf8_lossy(it.value()).parse().unwrap());
        (
            Read { key, offset: record.map(|it| it.offset), value, began, ended: elapsed() },
            state.version,
        )
    };
    Ok(keys.zip(states).map(read).collect())
}
