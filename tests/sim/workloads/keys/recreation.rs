//! A second table, which is deleted and created again with other numbers of partitions and replicas. A node that is
//! paused or cut off meanwhile still has the earlier table, and must not serve requests from it.
//!
//! A creation or deletion that got no response can take effect at any later time. So the checks do not count the
//! tables themselves, but compare the topic ids in the versions that the nodes return.

use super::key_bytes;
use crate::cluster::{ANSWER_MAX, Cluster, connect, unless_it_exists};
use crate::plan::pick;
use crate::rights::client_options;
use crate::story;
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, Client};
use duramen_sim::elapsed;
use futures_util::future::join_all;
use pb::put_key_request::Condition::{self, IfAbsent, IfVersion};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const RECREATED: &str = "tables created again";
const TOPIC: &str = "recreated-table";
const KEYS: u64 = 4;
/// A table with one replica may be on a node that is down, so its writes are given up after this time.
const FILL_MAX: Duration = Duration::from_secs(3);
/// A replicated table needs an election if its first replica is on such a node.
const REPLICATED_FILL_MAX: Duration = Duration::from_secs(15);
/// Longer than any pause, so that a paused node finds the request when it resumes.
const PROBE_MAX: Duration = Duration::from_secs(7);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a table with one replica waits for a fault to cut off its node.
const UNREPLICATED_LIFETIME: Duration = Duration::from_secs(2);

const DELETED_TABLE: &str = "no node serves a table whose successor has acknowledged a write";
const OUTDATED_VERSION: &str = "a version of a deleted table matches no key of its successor";
const FALSE_ABSENCE: &str = "no node reports a stored key of a recreated table as absent";

#[derive(Default)]
pub struct Recreation {
    /// When the last round began whose table has stored all keys.
    pub served_at: Cell<Duration>,
    /// The highest topic id in any response.
    newest_id: Cell<u32>,
    /// The version of the first key in an earlier table.
    outdated_version: RefCell<Option<String>>,
    /// Connections stay open between rounds, because a paused node accepts no new ones.
    clients: RefCell<BTreeMap<usize, Client>>,
}

/// The test knows that the topic's id is the second part of a version.
fn topic_id_in(version: &str) -> u32 {
    version.split('-').nth(1).unwrap().parse().unwrap()
}

impl Recreation {
    /// Alternates between one replica and three. Only a table with one replica keeps working on a node that is cut off,
    /// and only a successor with three is sure to work without that node. Never returns.
    pub async fn run(&self, cluster: &Cluster, mut chance: Chance) {
        // A node that is replaced takes its only replica with it, and the cluster would never be whole again.
        let factors: &[u32] = if cluster.shape.changes_members { &[3] } else { &[1, 3] };
        for &replicas in factors.iter().cycle() {
            let began = elapsed();
            create(cluster, pick(&mut chance, &[1, 2, 4]), replicas).await;
            let fill_max = if replicas == 1 { FILL_MAX } else { REPLICATED_FILL_MAX };
            if let Ok(ids) = timeout(fill_max, self.fill(cluster)).await {
                story::count(RECREATED, 1);
                self.served_at.set(began);
                let outdated =
                    timeout(ANSWER_MAX, self.put_with_outdated_version(cluster.any_node()));
                let _ = tokio::join!(self.probe_all_nodes(cluster, &ids), outdated);
                if replicas == factors[0] {
                    sleep(UNREPLICATED_LIFETIME).await;
                }
                cluster.pause(&mut chance).await;
            }
            cluster.delete_topic(TOPIC).await;
        }
    }

    /// Stores every key, and tries the nodes in turn. Returns the id of the table that has each key.
    async fn fill(&self, cluster: &Cluster) -> Vec<u32> {
        let store = async |key| {
            let mut turn = key as usize;
            loop {
                let nodes = cluster.nodes();
                let attempt = self.put(nodes[turn % nodes.len()], key);
                if let Ok(Some(id)) = timeout(ANSWER_MAX / 3, attempt).await {
                    return id;
                }
                turn += 1;
                sleep(RETRY_PAUSE).await;
            }
        };
        join_all((0..KEYS).map(store)).await
    }

    /// The key often has the same partition and offset as in the earlier table.
    async fn put_with_outdated_version(&self, node: usize) -> Option<()> {
        let outdated = self.outdated_version.take();
        let condition = outdated.clone().map_or(IfAbsent(true), IfVersion);
        let response = self.put_if(node, 0, condition).await?;
        if let Some(outdated) = outdated
            && response.stored
            && topic_id_in(&outdated) != topic_id_in(&response.version)
        {
            story::broken(OUTDATED_VERSION, format!("{outdated} has become {}", response.version));
        }
        self.outdated_version.replace(Some(response.version).filter(|it| !it.is_empty()));
        Some(())
    }

    /// Reads all keys and writes one at every node. `ids` has the table that stored each key before this call.
    async fn probe_all_nodes(&self, cluster: &Cluster, ids: &[u32]) {
        let absent = RefCell::new(Vec::new());
        let probe = async |node| {
            let read = async {
                let keys = self.absent_keys(node).await.unwrap_or_default();
                absent.borrow_mut().extend(keys.into_iter().map(|key| (node, key)));
            };
            let _ = timeout(PROBE_MAX, async { tokio::join!(read, self.put(node, KEYS)) }).await;
        };
        join_all(cluster.nodes().into_iter().map(probe)).await;
        let absent = absent.into_inner();
        if absent.is_empty() {
            return;
        }
        // An absence is right if a late request has replaced the table. It is wrong if the table still exists.
        let Ok(ids_now) = timeout(FILL_MAX, self.fill(cluster)).await else { return };
        for (node, key) in absent {
            if ids_now[key] == ids[key] {
                story::broken(FALSE_ABSENCE, format!("n{node} lacks key {key} of {}", ids[key]));
            }
        }
    }

    /// Stores a key unless it exists. Returns the id of the table that has it.
    async fn put(&self, node: usize, key: u64) -> Option<u32> {
        let known_id = self.newest_id.get();
        let response = self.put_if(node, key, IfAbsent(true)).await?;
        Some(self.check_version(node, &response.version, known_id))
    }

    async fn put_if(
        &self,
        node: usize,
        key: u64,
        condition: Condition,
    ) -> Option<pb::PutKeyResponse> {
        let record =
            pb::Record { key: Some(key_bytes(key)), value: Some("v".into()), ..Default::default() };
        let request = pb::PutKeyRequest {
            topic: TOPIC.into(),
            record: Some(record),
            condition: Some(condition),
            ..Default::default()
        };
        self.client(node).await?.keys().put_key(request).await.ok()
    }

    async fn absent_keys(&self, node: usize) -> Option<Vec<usize>> {
        let known_id = self.newest_id.get();
        let keys = (0..KEYS).map(key_bytes).collect();
        let request = pb::GetKeysRequest { topic: TOPIC.into(), keys, ..Default::default() };
        let states = self.client(node).await?.keys().get_keys(request).await.ok()?.keys;
        let mut absent = Vec::new();
        for (key, state) in states.iter().enumerate() {
            if state.found {
                self.check_version(node, &state.version, known_id);
            } else {
                absent.push(key);
            }
        }
        Some(absent)
    }

    /// `known_id` is the newest table that a response had named when the request was sent.
    fn check_version(&self, node: usize, version: &str, known_id: u32) -> u32 {
        let id = topic_id_in(version);
        if id < known_id {
            story::broken(
                DELETED_TABLE,
                format!("n{node} returned {version} after table {known_id}"),
            );
        }
        self.newest_id.set(self.newest_id.get().max(id));
        id
    }

    /// Returns a new connection if the node accepts one, and otherwise the last one.
    async fn client(&self, node: usize) -> Option<Client> {
        let connecting = timeout(RETRY_PAUSE, connect(node, client_options())).await;
        if let Ok(Ok(client)) = connecting {
            self.clients.borrow_mut().insert(node, client);
        }
        self.clients.borrow().get(&node).cloned()
    }
}

async fn create(cluster: &Cluster, partitions: u32, replication_factor: u32) {
    let values = [("cleanup", "compact"), ("key_index", "true")];
    let values = values.map(|(key, value)| (key.into(), value.into())).into();
    let request = pb::CreateTopicRequest {
        name: TOPIC.into(),
        partitions,
        replication_factor,
        settings: Some(pb::TopicSettings { values }),
    };
    let create =
        async |mut admin: Admin| unless_it_exists(admin.create_topic(request.clone()).await);
    cluster.administer("a table is created again", create).await;
    story::say(format!(
        "{TOPIC} is created with {} partitions of {} replicas",
        request.partitions, request.replication_factor
    ));
}
