// Namespaces of the work queue with several shards, and the stream of messages.

use crate::harness::binary::{Binary, run};
use crate::harness::free_addr;
use crate::harness::slow_link::SlowLink;
use duramen::testing::{Cluster, block_on, until, until_async, until_ok_async};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Client, ClientOptions, Queue};
use duramen_sim::simulate;
use pb::settled_message::Verdict;
use std::collections::BTreeSet;
use std::time::Duration;

/// A client of the queue `work/q`.
#[derive(Clone)]
struct Work(Queue);

fn message(priority: i32, key: &str) -> pb::QueueMessage {
    pb::QueueMessage { queue: "q".into(), priority, unique_key: key.into(), ..Default::default() }
}

fn shard_of(id: &str) -> u32 {
    id.split_once('-').unwrap().0.parse::<u32>().unwrap() % 256
}

fn command(node: &Binary, line: &str) -> String {
    let arguments: Vec<&str> = line.split(' ').chain(["--addr", &node.rpc]).collect();
    let output = run(&arguments, b"");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

impl Work {
    async fn start(shards: u32) -> (tempfile::TempDir, Binary, Self) {
        let directory = tempfile::tempdir().unwrap();
        let node = Binary::start(directory.path());
        command(&node, &format!("queue namespace create work --shards {shards}"));
        let client = Client::connect(&node.rpc, ClientOptions::default()).await.unwrap();
        (directory, node, Self(client.queue()))
    }

    async fn add(&mut self, messages: Vec<pb::QueueMessage>) -> Vec<String> {
        let request = pb::EnqueueRequest { namespace: "work".into(), messages };
        let added = until_ok_async("enqueue", async || self.0.enqueue(request.clone()).await).await;
        added.messages.into_iter().map(|message| message.id).collect()
    }

    /// Messages with the priorities and unique keys from 0 on.
    async fn add_keyed(&mut self, count: i32) -> Vec<String> {
        self.add((0..count).map(|number| message(number, &number.to_string())).collect()).await
    }

    /// Leases messages for longer than a test runs.
    async fn take(&mut self, limit: u32) -> Vec<String> {
        self.lease(limit, 3_600_000).await
    }

    /// Waits for messages, and leases them. An election ends a wait without any.
    async fn lease(&mut self, limit: u32, lease_ms: u64) -> Vec<String> {
        let namespace = "work".into();
        let queue = "q".into();
        let request = pb::DequeueRequest {
            namespace,
            queue,
            limit,
            wait_ms: 30_000,
            lease_ms,
            ..Default::default()
        };
        let taken =
            until_ok_async("dequeue", async || match self.0.dequeue(request.clone()).await {
                Ok(taken) if !taken.messages.is_empty() => Ok(taken),
                other => Err(other),
            });
        taken.await.messages.into_iter().map(|message| message.id).collect()
    }

    async fn peek(&mut self, limit: u32) -> BTreeSet<String> {
        let request = pb::PeekQueueRequest { namespace: "work".into(), queue: "q".into(), limit };
        let seen = until_ok_async("peek", async || self.0.peek_queue(request.clone()).await).await;
        seen.messages.into_iter().map(|message| message.id).collect()
    }

    async fn finish(&mut self, ids: &[String], produce: Option<pb::ProducedResult>) {
        let done = pb::SettledMessage {
            verdict: Some(Verdict::Done(true)),
            produce,
            ..Default::default()
        };
        let messages = ids.iter().map(|id| pb::SettledMessage { id: id.clone(), ..done.clone() });
        let request = pb::SettleRequest { messages: messages.collect() };
        until_ok_async("settle", async || self.0.settle(request.clone()).await).await;
    }

    async fn stats_when(
        &mut self,
        holds: impl Fn(&pb::DescribeQueuesResponse) -> bool,
    ) -> pb::DescribeQueuesResponse {
        let request = pb::DescribeQueuesRequest { namespace: "work".into() };
        until_ok_async("stats", async || match self.0.describe_queues(request.clone()).await {
            Ok(stats) if holds(&stats) => Ok(stats),
            other => Err(other),
        })
        .await
    }
}

#[tokio::test]
async fn shards_are_added_and_drained_while_priorities_keys_and_results_hold() {
    let (_directory, node, mut work) = Work::start(2).await;
    let mut ids = work.add_keyed(10).await;
    command(&node, "queue namespace resize work --shards 4");
    assert_eq!(work.add_keyed(10).await, ids, "the keys are still taken");
    for priority in 1..=40 {
        ids.insert(0, work.add(vec![message(-10 * priority, "")]).await.remove(0));
    }
    assert_eq!(ids.iter().map(|id| shard_of(id)).collect::<BTreeSet<_>>().len(), 4);
    assert!(command(&node, "queue namespace resize work --shards 1").contains("give 2 or more"));
    command(&node, "queue namespace resize work --shards 2");
    for priority in 10..20 {
        ids.extend(work.add(vec![message(priority, "")]).await);
    }
    assert!(ids[50..].iter().all(|id| shard_of(id) < 2), "draining shards accept nothing");
    assert_eq!(command(&node, "queue stats work --table").matches("draining").count(), 2);
    assert!(command(&node, "queue peek work/q -n 1").contains(&ids[0]));
    command(&node, "topic create results");
    for expected in ids.chunks(7) {
        assert_eq!(work.take(7).await, expected);
    }
    let result = pb::ProducedResult {
        topic: "results".into(),
        value: Some("x".into()),
        ..Default::default()
    };
    work.finish(&ids, Some(result)).await;
    assert_eq!(work.stats_when(|stats| stats.shards.len() == 2).await.queues, []);
    until("results", || command(&node, "consume results") == "x\n".repeat(60));
    command(&node, "queue namespace resize work --shards 3");
    until_async("a retired shard is used again", async || {
        shard_of(&work.add(vec![message(0, "")]).await[0]) == 2
    })
    .await;
    command(&node, "queue purge work/q --yes");
    work.stats_when(|stats| stats.queues.is_empty()).await;
}

#[tokio::test]
async fn a_worker_that_settles_after_each_dequeue_gets_all_fairness_keys_of_all_shards() {
    let (_directory, _node, mut work) = Work::start(2).await;
    // Unique keys choose the shard. Each shard gets two fairness keys of its own, with 40 messages each.
    let mut messages = Vec::new();
    let mut counts = [0; 2];
    for key in (0..1000).map(|number: u32| number.to_string()) {
        let shard = duramen_client::partition_of_key(key.as_bytes(), 2) as usize;
        if counts[shard] < 80 {
            let fairness_key = format!("{shard}-{}", counts[shard] / 40);
            messages.push(pb::QueueMessage { fairness_key, ..message(0, &key) });
            counts[shard] += 1;
        }
    }
    let ids = work.add(messages.clone()).await;
    let mut served = BTreeSet::new();
    for _ in 0..40 {
        let taken = work.take(1).await;
        let index = ids.iter().position(|id| *id == taken[0]).unwrap();
        served.insert(&messages[index].fairness_key);
        work.finish(&taken, None).await;
    }
    assert_eq!(served.len(), 4, "{served:?}");
}

#[tokio::test]
async fn a_small_tenant_on_one_shard_gets_half_of_the_deliveries() {
    let (_directory, _node, mut work) = Work::start(6).await;
    let of = |tenant: &str, key: &str| pb::QueueMessage {
        fairness_key: tenant.into(),
        ..message(0, key)
    };
    work.add((0..300).map(|number| of("large", &number.to_string())).collect()).await;
    let keys = (300..).map(|number: u32| number.to_string());
    let keys = keys.filter(|key| duramen_client::partition_of_key(key.as_bytes(), 6) == 0);
    let mut small = work.add(keys.take(20).map(|key| of("small", &key)).collect()).await;
    // One more round than needed, because a busy shard may be skipped.
    for _ in 0..5 {
        let taken = work.take(10).await;
        small.retain(|id| !taken.contains(id));
    }
    assert_eq!(small, [""; 0]);
}

#[tokio::test]
async fn workers_that_wait_get_the_messages_of_new_shards() {
    let (_directory, node, mut work) = Work::start(1).await;
    // Only queues with a message have statistics.
    work.add(vec![pb::QueueMessage { delay_ms: 3_600_000, ..message(0, "") }]).await;
    let mut workers = vec![work.clone(); 8];
    let waiting = futures_util::future::join_all(workers.iter_mut().map(|worker| worker.take(1)));
    let adding = async {
        work.stats_when(|stats| stats.queues[0].waiting_workers == 8).await;
        command(&node, "queue namespace resize work --shards 4");
        let mut ids = BTreeSet::new();
        for _ in 0..8 {
            ids.extend(work.add(vec![message(0, "")]).await);
        }
        ids
    };
    let (taken, added) = tokio::join!(waiting, adding);
    assert_eq!(BTreeSet::from_iter(taken.concat()), added);
}

#[tokio::test]
async fn large_messages_of_many_shards_come_in_several_answers_and_lose_no_attempt() {
    let (_directory, _node, mut work) = Work::start(4).await;
    let large =
        pb::QueueMessage { payload: vec![0; 900_000].into(), attempts_max: 1, ..message(0, "") };
    for _ in 0..14 {
        work.add(vec![large.clone()]).await;
    }
    let mut left = 14;
    while left > 0 {
        let taken = work.take(100).await.len();
        assert!((1..=4).contains(&taken), "{taken} of {left}");
        left -= taken;
    }
}

#[test]
fn every_node_serves_all_shards_and_the_loss_of_one_node_loses_nothing() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        let mut at: Vec<Work> = (1..=3).map(|n| Work(cluster.client(n).queue())).collect();
        let mut left = block_on(async {
            let request = pb::CreateNamespaceRequest { name: "work".into(), shards: 3 };
            until_ok_async("create", async || at[0].0.create_namespace(request.clone()).await)
                .await;
            let ids = at[1].add_keyed(60).await;
            assert_eq!(at[2].add_keyed(60).await, ids);
            BTreeSet::from_iter(ids)
        });
        // Each shard needs all its replicas before one is lost.
        cluster.until_healthy();
        let leader = cluster.leader_of("work", 1);
        cluster.crash(leader);
        at.remove(leader - 1);
        while !left.is_empty() {
            // Messages whose delivery is lost in an election come again when their lease ends.
            let ids = block_on(at[0].lease(10, 10_000));
            assert!(ids.iter().all(|id| left.remove(id)), "none comes twice");
            block_on(at[1].finish(&ids, None));
        }
    });
}

#[tokio::test]
async fn a_stream_delivers_as_much_as_the_worker_gave_credit_for() {
    for shards in [1, 3] {
        let (_directory, node, mut work) = Work::start(shards).await;
        let namespace = "work".into();
        let queue = "q".into();
        let request = pb::DequeueStreamRequest { namespace, queue, lease_ms: 600_000, credit: 0 };
        let mut stream = work.0.dequeue_stream(request).await.unwrap();
        let ids = work.add_keyed(10).await;
        let mut taken = Vec::new();
        for (credit, total) in [(3, 3), (1, 4), (20, 10)] {
            stream.grant(credit).await;
            while taken.len() < total {
                taken.extend(stream.next().await.unwrap().into_iter().map(|message| message.id));
            }
            assert_eq!(taken, ids[..total]);
            assert_eq!(work.stats_when(|_| true).await.queues[0].leased, total as u64);
        }
        let late = work.add(vec![message(0, "")]).await;
        assert_eq!(stream.next().await.unwrap()[0].id, late[0]);
        command(&node, "queue namespace delete work --yes");
        assert!(stream.next().await.unwrap_err().to_string().contains("no such namespace"));
    }
}

#[tokio::test]
async fn a_shard_that_is_away_holds_up_no_other_and_is_named() {
    let (_directory, node, mut work) = Work::start(2).await;
    let ids = work.add_keyed(20).await;
    let (here, away): (Vec<_>, Vec<_>) = ids.into_iter().partition(|id| shard_of(id) == 0);
    command(&node, "actor quarantine work/1");
    work.stats_when(|stats| !stats.shards[1].error.is_empty()).await;
    assert_eq!(work.take(20).await, here);
    work.finish(&here, None).await;
    assert!(command(&node, "explain queue work/q").contains("shard 1 delivers nothing"));
    for _ in 0..10 {
        assert!(
            node.http("POST", "/message/enqueue", r#"{"namespace": "work", "topic": "x"}"#).0 < 300
        );
    }
    command(&node, "actor release work/1");
    assert_eq!(work.take(20).await, away);
}

#[tokio::test]
async fn a_purge_that_misses_a_shard_says_that_it_was_interrupted() {
    let (_directory, node, mut work) = Work::start(2).await;
    let ids = work.add_keyed(20).await;
    let away = ids.iter().filter(|id| shard_of(id) == 1).count() as u64;
    command(&node, "actor quarantine work/1");
    work.stats_when(|stats| !stats.shards[1].error.is_empty()).await;
    let output = command(&node, "queue purge work/q --yes");
    assert!(output.contains("the purge was interrupted"), "{output}");
    command(&node, "actor release work/1");
    let request = pb::SweepQueueRequest { namespace: "work".into(), queue: "q".into() };
    let rest = until_ok_async("purge", async || work.0.purge_queue(request.clone()).await).await;
    assert_eq!(rest.messages, away);
}

/// The shard whose leader is behind the slow link.
const SLOW_SHARD: u32 = 2;

/// Starts three nodes that lead one shard each. The third is reached through the link, which has no delay yet.
fn with_slow_link() -> (Cluster, SlowLink, Work) {
    let mut cluster = Cluster::start(2);
    let rpc = free_addr();
    let link = SlowLink::to(&rpc);
    let third = cluster.builder().settings(|settings| {
        settings.rpc.addr = rpc.parse().unwrap();
        settings.cluster.advertise_rpc = Some(link.addr.into());
    });
    cluster.admit(third.start());
    cluster.until_healthy();
    let mut work = Work(cluster.client(1).queue());
    let request = pb::CreateNamespaceRequest { name: "work".into(), shards: 3 };
    block_on(until_ok_async("create", async || work.0.create_namespace(request.clone()).await));
    cluster.until_healthy();
    let mut admin = cluster.admin(1);
    for (partition, leader) in [(0, 1), (1, 2), (SLOW_SHARD, 3)] {
        let topic = "work".into();
        let to = format!("n{leader}");
        let request = pb::TransferLeaderRequest { topic, partition, to };
        block_on(until_ok_async("transfer", async || admin.transfer_leader(request.clone()).await));
        cluster.until("it leads", |cluster| cluster.leader_of("work", partition) == leader);
    }
    (cluster, link, work)
}

#[test]
#[ignore = "soak: run by .ci/nightly"]
fn a_slow_shard_raises_an_alert() {
    let (cluster, link, mut work) = with_slow_link();
    link.delay(Duration::from_millis(300));
    let mut observer = cluster.client(1).observer();
    // The shard must be slow for a minute, which is longer than `until_async` waits.
    let alert = block_on(async {
        for _ in 0..300 {
            work.add(vec![message(0, ""); 3]).await;
            work.take(3).await;
            let alerts = observer.alerts().await.unwrap().alerts;
            if let Some(alert) = alerts.into_iter().find(|one| one.kind == "slow_queue_shard") {
                return alert;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        panic!("no alert");
    });
    assert!(alert.sentence.starts_with("shard 2 of the namespace work"), "{alert:?}");
    link.delay(Duration::ZERO);
}

#[test]
fn without_workers_the_alert_follows_the_slow_shard() {
    simulate(|| {
        let (cluster, link, mut work) = with_slow_link();
        let mut observer = cluster.client(1).observer();
        // The shard must be slow for a minute, which is longer than `until` waits.
        let mut until_alert = |is_active: bool| {
            for _ in 0..60 {
                let alerts = block_on(observer.alerts()).unwrap().alerts;
                let mut active = alerts.iter().filter(|one| one.ended_ms.is_none());
                if active.any(|one| one.kind == "slow_queue_shard") == is_active {
                    return;
                }
                std::thread::sleep(Duration::from_secs(3));
            }
            panic!("the alert should be active: {is_active}");
        };
        block_on(work.add_keyed(30));
        link.delay(Duration::from_millis(300));
        block_on(work.take(1));
        until_alert(true);
        link.delay(Duration::ZERO);
        until_alert(false);
    });
}

#[test]
fn a_slow_shard_delivers_whether_or_not_the_others_have_messages() {
    simulate(|| {
        let (_cluster, link, mut work) = with_slow_link();
        block_on(async {
            let mut left = BTreeSet::from_iter(work.add_keyed(60).await);
            link.delay(Duration::from_millis(300));
            let namespace = "work".into();
            let queue = "idle".into();
            let request = pb::DequeueStreamRequest { namespace, queue, lease_ms: 0, credit: 1 };
            let _waits_at_another_queue = work.0.dequeue_stream(request).await.unwrap();
            let mut complete = 0;
            until_async("two peeks in a row show all shards", async || {
                complete = if work.peek(60).await == left { complete + 1 } else { 0 };
                complete == 2
            })
            .await;
            // The other shards never run out: each message that they deliver is replaced.
            let mut turns = 0;
            until_async("the slow shard has two turns", async || {
                let ids = work.take(3).await;
                assert!(ids.iter().all(|id| left.remove(id)), "none comes twice");
                left.extend(work.add(vec![message(1000, ""); ids.len()]).await);
                turns += u32::from(ids.iter().any(|id| shard_of(id) == SLOW_SHARD));
                turns == 2
            })
            .await;
            while !left.is_empty() {
                assert!(work.take(100).await.iter().all(|id| left.remove(id)), "none comes twice");
            }
            let namespace = "work".into();
            let queue = "q".into();
            let request = pb::DequeueRequest { namespace, queue, ..Default::default() };
            let last =
                until_ok_async("empty", async || work.0.dequeue(request.clone()).await).await;
            assert_eq!(last.messages, []);
        });
        link.delay(Duration::ZERO);
    });
}
