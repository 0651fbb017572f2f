//! The work queue on three nodes while workers and nodes are killed, and then while the nodes are restarted in turn.
//! `DURAMEN_QUEUE_SECONDS` says for how long; .ci/nightly gives it two minutes. The namespace begins with
//! `DURAMEN_QUEUE_SHARDS` shards (3), and two more are added and drained all the time.

use crate::harness::cluster::BinaryCluster;
use duramen::model::Chance;
use duramen::testing::eventually;
use duramen::wire::client::{ClusterClient, ClusterOptions, JobResult};
use duramen::wire::pb::duramen::v1 as pb;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const WORKERS: usize = 32;
const BETWEEN_KILLS: Duration = Duration::from_secs(5);
const PATIENCE: Duration = Duration::from_secs(60);

/// What the clients have done.
#[derive(Default)]
struct Score {
    enqueued: AtomicUsize,
    /// How often each message was processed, by its number and id. A number is enqueued again if the answer was lost.
    processed: Mutex<BTreeMap<usize, BTreeMap<String, usize>>>,
    /// Workers that are no longer killed.
    steady: AtomicUsize,
    /// Workers are killed.
    is_rough: AtomicBool,
    is_over: AtomicBool,
}

impl Score {
    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Acquire)
    }

    fn twice(&self, from: usize) -> usize {
        let processed = self.processed.lock().unwrap();
        processed
            .range(from..)
            .flat_map(|(_, ids)| ids.values())
            .filter(|times| **times > 1)
            .count()
    }
}

/// Enqueues numbers. Added shards only get messages without a unique key, so every other one has none.
async fn produce(cluster: &ClusterClient, score: &Score) {
    while !score.is_over() {
        let number = score.enqueued.load(Ordering::Acquire);
        let has_key = number.is_multiple_of(2);
        let message = pb::QueueMessage {
            queue: "q".into(),
            payload: number.to_string().into(),
            unique_key: if has_key { number.to_string() } else { String::new() },
            ..Default::default()
        };
        let request = pb::EnqueueRequest { namespace: "work".into(), messages: vec![message] };
        let asked =
            cluster.ask_any(PATIENCE, async |client| client.queue().enqueue(request.clone()).await);
        asked.await.expect("a node accepts the message in time");
        score.enqueued.store(number + 1, Ordering::Release);
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

async fn resize(cluster: &ClusterClient, first: u32, score: &Score) {
    for shards in [first + 2, first].into_iter().cycle().take_while(|_| !score.is_over()) {
        let request = pb::ResizeNamespaceRequest { name: "work".into(), shards };
        let asked = cluster.ask_any(PATIENCE, async |client| {
            client.queue().resize_namespace(request.clone()).await
        });
        asked.await.expect("the namespace is resized in time");
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
}

/// A worker that is killed now and then, with the message that it has.
async fn work(cluster: ClusterClient, score: Arc<Score>, seed: usize) {
    let mut chance = Chance::new(seed as u64);
    while !score.is_over() {
        let counting = Arc::clone(&score);
        let is_steady = !score.is_rough.load(Ordering::Acquire);
        score.steady.fetch_add(is_steady.into(), Ordering::AcqRel);
        // A short lease brings the messages of killed workers back soon, but a restart on a busy machine outlasts it.
        let lease = Duration::from_secs(if is_steady { 15 } else { 2 });
        let worker = cluster.worker("work", "q").lease(lease);
        let working = worker.run(move |job| {
            let number = std::str::from_utf8(&job.payload).unwrap().parse().unwrap();
            let score = Arc::clone(&counting);
            async move {
                tokio::time::sleep(Duration::from_millis(5)).await;
                *score
                    .processed
                    .lock()
                    .unwrap()
                    .entry(number)
                    .or_default()
                    .entry(job.id)
                    .or_default() += 1;
                Ok::<Option<JobResult>, &str>(None)
            }
        });
        let life = async {
            let life = Duration::from_millis(500 + chance.below(4_000));
            tokio::time::sleep(life).await;
            while is_steady && !score.is_over() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            ended = working => ended.expect("a node answers in time"),
            () = life => {}
        }
    }
}

fn play(seeds: Vec<String>, shards: u32, score: Arc<Score>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let options = ClusterOptions::default();
        let cluster = ClusterClient::connect(&seeds, options, None).await.unwrap();
        let request = pb::CreateNamespaceRequest { name: "work".into(), shards };
        let created = cluster.ask_any(PATIENCE, async |client| {
            client.queue().create_namespace(request.clone()).await
        });
        created.await.unwrap();
        let workers: Vec<_> = (0..WORKERS)
            .map(|seed| tokio::spawn(work(cluster.clone(), Arc::clone(&score), seed)))
            .collect();
        tokio::join!(produce(&cluster, &score), resize(&cluster, shards, &score));
        for worker in workers {
            worker.await.unwrap();
        }
    });
}

/// Waits until everything that was enqueued before now is processed.
fn catch_up(score: &Score) {
    let enqueued = score.enqueued.load(Ordering::Acquire);
    let processed = || score.processed.lock().unwrap().range(..enqueued).count();
    eventually(PATIENCE, || (processed() == enqueued).then_some(()));
    assert_eq!(processed(), enqueued, "messages that are processed");
}

#[test]
#[ignore = "runs for a fixed time: .ci/nightly runs it"]
fn killed_workers_and_nodes_lose_no_message_and_a_rolling_restart_repeats_none() {
    let seconds = std::env::var("DURAMEN_QUEUE_SECONDS").map_or(6, |text| text.parse().unwrap());
    let shards = std::env::var("DURAMEN_QUEUE_SHARDS").map_or(3, |text| text.parse().unwrap());
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = BinaryCluster::start(directory.path(), 3, &[]);
    let score = Arc::new(Score::default());
    score.is_rough.store(true, Ordering::Release);
    let playing = std::thread::spawn({
        let (seeds, score) = (cluster.addresses(), Arc::clone(&score));
        move || play(seeds, shards, score)
    });
    let end = Instant::now() + Duration::from_secs(seconds);
    for number in (1..=3).cycle() {
        if Instant::now() >= end {
            break;
        }
        std::thread::sleep(BETWEEN_KILLS);
        cluster.take(number).kill();
        cluster.restart_unsettled(number);
    }
    score.is_rough.store(false, Ordering::Release);
    catch_up(&score);
    let are_steady = || (score.steady.load(Ordering::Acquire) >= WORKERS).then_some(());
    eventually(PATIENCE, are_steady).expect("no worker has given up");
    // One message may be under way.
    let first_steady = score.enqueued.load(Ordering::Acquire) + 1;
    for number in 1..=3 {
        cluster.take(number).stop("TERM");
        cluster.restart_unsettled(number);
        catch_up(&score);
    }
    let (twice, twice_since) = (score.twice(0), score.twice(first_steady));
    score.is_over.store(true, Ordering::Release);
    playing.join().unwrap();
    let enqueued = score.enqueued.load(Ordering::Acquire);
    println!("{enqueued} messages, {twice} processed twice, {twice_since} of them by the restarts");
    assert_eq!(twice_since, 0, "a planned restart repeats nothing");
}
