//! Tables on three nodes.

use super::*;
use duramen::testing::Cluster;
use duramen_sim::simulate;
use std::sync::atomic::{AtomicU32, Ordering};

const CLIENTS: u32 = 16;
const KILLS: u32 = 4;

/// `None` for the error of a node of the harness whose disk was cut off a moment before its ports. A process that is
/// killed gives no answer instead.
fn unless_killed<T>(answer: Result<T, ClientError>) -> Option<T> {
    match answer {
        Err(error) if error.is_definite() && error.to_string().contains("counts as killed") => None,
        answer => Some(answer.unwrap()),
    }
}

/// Tries until the counter is one higher.
async fn raise(table: &TopicKeys) {
    loop {
        let Some(entry) = unless_killed(table.get("counter").await) else { continue };
        let count: u32 =
            entry.as_ref().map_or(0, |it| String::from_utf8_lossy(it.value()).parse().unwrap());
        let condition = entry.map_or(Condition::Absent, |it| Condition::Version(it.version));
        let written = table.put("counter", (count + 1).to_string(), condition).await;
        if let Some(Written::Stored { .. }) = unless_killed(written) {
            return;
        }
    }
}

#[test]
fn sixteen_clients_raise_a_counter_through_kills_of_leaders_and_it_ends_exact() {
    raise_through_kills(200);
}

#[test]
#[ignore = "takes minutes, because most of the competing writes fail; `.ci/check soak` runs it"]
fn sixteen_clients_raise_a_counter_for_long() {
    raise_through_kills(2000);
}

fn raise_through_kills(raises: u32) {
    let mut cluster = Cluster::start(3);
    create(&cluster.client(1), (1, 3), TABLE).unwrap();
    cluster.until_healthy();
    let clients: Vec<_> = (0..CLIENTS as usize).map(|n| keys(cluster.node(n % 3 + 1))).collect();
    let begun = AtomicU32::new(0);
    let done = AtomicU32::new(0);
    let count = async |table: &TopicKeys| {
        while begun.fetch_add(1, Ordering::Relaxed) < raises {
            raise(table).await;
            done.fetch_add(1, Ordering::Relaxed);
        }
    };
    std::thread::scope(|scope| {
        let load =
            scope.spawn(|| block_on(futures_util::future::join_all(clients.iter().map(count))));
        for kill in 1..=KILLS {
            // In steps, each of which has the whole patience of a wait.
            while done.load(Ordering::Relaxed) < kill * raises / (KILLS + 1) && !load.is_finished()
            {
                let before = done.load(Ordering::Relaxed);
                cluster.until("the counter rises", |_| {
                    done.load(Ordering::Relaxed) > before || load.is_finished()
                });
            }
            let leader = cluster.leader_of(TOPIC, 0);
            cluster.crash(leader);
            cluster.restart(leader);
        }
    });
    assert_eq!(get(&clients[0], "counter").unwrap(), raises.to_string());
}

#[test]
fn a_leader_that_is_cut_off_answers_only_stale_reads() {
    simulate(|| {
        let cluster = Cluster::start(3);
        create(&cluster.client(1), (1, 3), TABLE).unwrap();
        cluster.until_healthy();
        let old = cluster.leader_of(TOPIC, 0);
        let version = put(&keys(cluster.node(old)), "k", "old", Condition::Absent).unwrap();
        let client = cluster.client(old);
        cluster.until("its index has the key", |_| read_once(&client, "k", true).unwrap().found);
        cluster.isolate(old);
        let record = Some(pb::Record { key: Some("k".into()), ..Default::default() });
        let condition = Some(pb::put_key_request::Condition::IfAbsent(true));
        let request = pb::PutKeyRequest {
            topic: TOPIC.into(),
            record,
            condition,
            no_forward: true,
            ..Default::default()
        };
        let unconfirmed = block_on(client.keys().put_key(request));
        assert!(unconfirmed.as_ref().is_err_and(ClientError::is_definite), "{unconfirmed:?}");
        put(&keys(cluster.node(old % 3 + 1)), "k", "new", Condition::Version(version)).unwrap();
        let value = |state: pb::KeyState| state.record.unwrap().value.unwrap();
        assert!(read_once(&client, "k", false).ok().is_none_or(|state| value(state) == "new"));
        assert_eq!(value(read_once(&client, "k", true).unwrap()), "old");
    });
}

#[test]
fn any_node_finds_keys_of_partitions_that_it_does_not_have() {
    let mut cluster = Cluster::start(3);
    create(&cluster.client(1), (6, 1), "").unwrap();
    cluster.until_healthy();
    let topic = keys(cluster.node(1));
    let refused = block_on(topic.delete("0", Condition::Always)).unwrap_err();
    assert!(refused.to_string().contains("may be in any of them"), "{refused}");
    for key in 0..12u32 {
        let batch = || {
            let mut batch = duramen::log::batch::BatchBuilder::new();
            batch.push(&record(&key.to_string(), Some("v"), 1)).unwrap();
            batch.finish().unwrap().into_bytes()
        };
        let target = duramen_client::Target { topic: TOPIC.into(), partition: key % 6 };
        cluster.until("the key is stored", |cluster| {
            block_on(cluster.client(1).produce_once(&target, batch())).is_ok()
        });
    }
    for (_, node) in cluster.nodes() {
        let client = client(node);
        assert!((0..12).all(|key| read_once(&client, &key.to_string(), false).unwrap().found));
        assert!(!read_once(&client, "12", false).unwrap().found);
    }
    cluster.crash(3);
    let unknown = read_once(&cluster.client(1), "12", false).unwrap_err();
    assert_eq!(
        unknown.code(),
        Some(tonic::Code::Unavailable),
        "a partition that is away may have it"
    );
}

fn put_once(client: &Client, key: &str) -> Result<pb::PutKeyResponse, ClientError> {
    let record = pb::Record {
        key: Some(key.to_owned().into()),
        value: Some("late".into()),
        ..Default::default()
    };
    let request = pb::PutKeyRequest {
        topic: TOPIC.into(),
        record: Some(record),
        condition: Some(pb::put_key_request::Condition::IfAbsent(true)),
        ..Default::default()
    };
    block_on(client.keys().put_key(request))
}

#[test]
fn the_only_replica_of_a_deleted_table_serves_only_stale_reads() {
    simulate(|| {
        let cluster = Cluster::start(3);
        create(&cluster.client(1), (1, 1), TABLE).unwrap();
        cluster.until_healthy();
        let lagging = cluster.leader_of(TOPIC, 0);
        put(&keys(cluster.node(lagging)), "k", "old", Condition::Always).unwrap();
        let client = cluster.client(lagging);
        cluster.isolate(lagging);
        let other = lagging % 3 + 1;
        cluster.until("the others have deleted the table", |cluster| {
            let request = pb::DeleteTopicRequest { name: TOPIC.into() };
            let _ = block_on(cluster.admin(other).delete_topic(request));
            !cluster.node(other).cluster().control.catalogue().topics.contains_key(TOPIC)
        });

        let linearizable = duramen_client::FetchOptions {
            consistency: duramen_client::Consistency::Linearizable,
            position: duramen_client::Position::Start,
            chunk_bytes_max: 0,
            records_max: None,
            follow: false,
        };
        let target = duramen_client::Target::topic(TOPIC);
        let errors = [
            read_once(&client, "k", false).err(),
            put_once(&client, "new key").err(),
            block_on(client.clone().fetch(&target, linearizable)).err(),
        ];
        for error in errors {
            let error = error.expect("the request is rejected");
            assert_eq!(error.code(), Some(tonic::Code::Unavailable), "{error}");
            assert!(error.is_definite(), "{error}");
        }
        assert!(read_once(&client, "k", true).unwrap().found);

        cluster.heal();
        cluster.until("the node knows of the deletion", |_| {
            read_once(&client, "k", false)
                .is_err_and(|error| error.code() == Some(tonic::Code::NotFound))
        });
    });
}

#[test]
fn a_stale_read_says_why_a_node_that_restarted_without_a_majority_cannot_serve_it() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        cluster.until_healthy();
        create(&cluster.client(1), (1, 3), TABLE).unwrap();
        put(&keys(cluster.node(1)), "k", "v", Condition::Always).unwrap();
        (1..=3).for_each(|node| cluster.crash(node));
        cluster.restart_unsettled(1);

        let addresses = [cluster.node(1).rpc_addr().to_string()];
        let client = block_on(ClusterClient::connect(&addresses, ClusterOptions::default(), None));
        let table = client.unwrap().keys(TOPIC, std::time::Duration::from_secs(24 * 3600));
        let read = async {
            tokio::time::timeout(PATIENCE, table.get_many(vec!["k".into()], None, true)).await
        };
        // The read succeeds if an election has followed the write: a vote stores what is committed.
        match block_on(read).expect("the read ends by itself") {
            Ok(entries) => {
                assert!(entries[0].is_some(), "a stored key is never reported as absent")
            }
            Err(error) => {
                assert!(error.to_string().contains("has not reached a majority"), "{error}")
            }
        }
    });
}

#[test]
fn after_a_restart_without_a_majority_a_stale_read_sees_the_last_checkpoint() {
    const COMMIT_INDEX_IN_VOTE_FILE: std::ops::Range<usize> = 40..48;
    simulate(|| {
        let mut cluster = Cluster::start(3);
        cluster.until_healthy();
        let leader = cluster.node(cluster.leader_of("log", 0)).log();
        append(leader, vec![record("k", Some("v"), 1)]);
        let committed = leader.published().committed_index().0;
        let vote = cluster.node(1).partitions().directory("log", 0).unwrap().join("vote");
        cluster.until("the commit index is saved", |_| {
            let bytes = std::fs::read(&vote).unwrap();
            u64::from_be_bytes(bytes[COMMIT_INDEX_IN_VOTE_FILE].try_into().unwrap()) >= committed
        });
        (1..=3).for_each(|node| cluster.crash(node));
        cluster.restart_unsettled(1);

        let client = cluster.client(1);
        cluster.until("the key is found", |_| {
            let keys = vec!["k".into()];
            let request =
                pb::GetKeysRequest { topic: "log".into(), keys, partition: None, stale: true };
            block_on(client.keys().get_keys(request)).is_ok_and(|response| response.keys[0].found)
        });
    });
}
