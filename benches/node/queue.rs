//! Benchmarks the work queue: the throughput of the full cycle of enqueue, dequeue and acknowledgement, and the cost of
//! a large backlog.

use bytes::Bytes;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Client, ClientOptions, Queue};
use duramen_commands::support::path::path;
use duramen_data_commands::bench::process::BenchServer;
use duramen_data_commands::bench::{BenchError, seconds};
use duramen_model::{Clock, SystemClock};
use futures_util::future::try_join_all;
use pb::settled_message::Verdict;
use serde_json::json;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;

const NAMESPACE: &str = "bench";
/// The time that one dequeue request waits for a message.
const WAIT_MS: u64 = 1_000;

/// The maximum time to wait for the node to remove the segments that it no longer needs.
const RELEASE_SECONDS_MAX: u32 = 15;
/// The maximum number of batches by which a producer may be ahead of its consumer.
const BATCHES_AHEAD: u32 = 10;

/// Arguments of `just bench queue`.
#[derive(Debug, clap::Args)]
pub struct QueueArgs {
    /// Number of messages to enqueue, dequeue and acknowledge in batches
    #[arg(long, default_value_t = 500_000)]
    messages: u64,
    /// Number of queues, each with one producer and one consumer
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=1000))]
    queues: u64,
    /// Number of shards in the namespace
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    shards: u32,
    /// Number of messages per batch
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    batch: u32,
    /// Number of connections that each enqueue, dequeue and acknowledge one message at a time
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=1000))]
    connections: u32,
    /// Measurement time for the --connections test, in seconds
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    seconds: f64,
    /// Payload size of a message, in bytes
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    size: u32,
    /// Number of waiting messages for the backlog test, which measures memory, dequeue latency and restart time; 0
    /// skips this test
    #[arg(long, default_value_t = 1_000_000)]
    waiting: u64,
    /// Parent directory for the temporary data directory
    #[arg(long, default_value = ".", value_parser = path())]
    dir: PathBuf,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
}

async fn connect(target: &BenchServer) -> Result<Queue, BenchError> {
    let client = Client::connect(&target.access.addr, ClientOptions::default()).await;
    Ok(client?.queue())
}

/// Starts a new node with an empty namespace.
async fn start(args: &QueueArgs) -> Result<BenchServer, BenchError> {
    let target = BenchServer::start(&args.dir, "fsync").await?;
    let request = pb::CreateNamespaceRequest { name: NAMESPACE.into(), shards: args.shards };
    connect(&target).await?.create_namespace(request).await?;
    Ok(target)
}

/// Runs the benchmark and prints the results.
pub async fn run(args: QueueArgs) -> Result<(), BenchError> {
    let target = start(&args).await?;
    let batched = batched(&target, &args).await?;
    let single = one_by_one(&target, &args).await?;
    drop(target);
    let waiting = match args.waiting {
        0 => None,
        // Use a new node. On the first node, the backlog would reuse freed memory, which would hide its cost.
        _ => Some(measure_backlog(start(&args).await?, &args).await?),
    };
    if args.json {
        let mut figures = json!({ "messages_per_second": batched, "cycles_per_second": single });
        if let Some(waiting) = &waiting {
            figures["waiting"] = json!({
                "bytes_each": waiting.bytes_each,
                "dequeue_p50_us": waiting.dequeue_us,
                "dequeue_p50_us_when_empty": waiting.dequeue_empty_us,
                "restart_to_delivery_ms": waiting.restart_ms,
                "disk_bytes": waiting.disk_bytes,
                "disk_bytes_when_done": waiting.disk_bytes_done,
            });
        }
        println!("{figures:#}");
        return Ok(());
    }
    println!("{batched:9.0} messages/s through the full cycle in batches of {}", args.batch);
    println!("{single:9.0} full cycles/s one by one over {} connections", args.connections);
    if let Some(waiting) = waiting {
        println!("with {} waiting messages:", args.waiting);
        println!("{:9.0} bytes of memory for each", waiting.bytes_each.unwrap_or(f64::NAN));
        println!(
            "{:9} us to dequeue one (median); {} us with an almost empty queue",
            waiting.dequeue_us, waiting.dequeue_empty_us
        );
        println!(
            "{:9.0} ms from a restart after kill -9 to the first delivery",
            waiting.restart_ms
        );
        println!(
            "{:9} MiB on disk; {} MiB when they are done, and an older message waits for tomorrow",
            waiting.disk_bytes >> 20,
            waiting.disk_bytes_done >> 20
        );
    }
    Ok(())
}

fn messages(queue: &str, count: u64, size: u32) -> pb::EnqueueRequest {
    let payload = Bytes::from(vec![b'x'; size as usize]);
    let message = pb::QueueMessage { queue: queue.into(), payload, ..Default::default() };
    pb::EnqueueRequest { namespace: NAMESPACE.into(), messages: vec![message; count as usize] }
}

fn dequeue_request(queue: &str, limit: u32, wait_ms: u64) -> pb::DequeueRequest {
    let namespace = NAMESPACE.into();
    let queue = queue.into();
    pb::DequeueRequest { namespace, queue, limit, wait_ms, lease_ms: 0, ..Default::default() }
}

/// Acknowledges messages, and checks that each was still leased.
async fn ack_messages(
    queue: &mut Queue,
    messages: Vec<pb::DeliveredMessage>,
) -> Result<(), BenchError> {
    let messages = messages.into_iter().map(|message| pb::SettledMessage {
        id: message.id,
        attempt: message.attempt,
        verdict: Some(Verdict::Done(true)),
        ..Default::default()
    });
    let request = pb::SettleRequest { messages: messages.collect() };
    let settled = queue.settle(request).await?.settled;
    if settled.iter().all(|settled| *settled) {
        return Ok(());
    }
    Err(BenchError::GuaranteeViolated { what: "a leased message could not be acknowledged".into() })
}

/// Measures how many messages per second can be enqueued, dequeued and acknowledged when requests are batched.
async fn batched(target: &BenchServer, args: &QueueArgs) -> Result<f64, BenchError> {
    let clock = SystemClock::new();
    let each = args.messages.div_ceil(args.queues);
    let mut clients = Vec::new();
    for number in 0..args.queues {
        clients.push((format!("q{number}"), connect(target).await?, connect(target).await?));
    }
    let started_at = clock.monotonic();
    let working = clients.iter_mut().map(|(name, producer, consumer)| async move {
        let room = Semaphore::new((BATCHES_AHEAD * args.batch) as usize);
        let producing = async {
            let mut left = each;
            while left > 0 {
                let count = left.min(args.batch.into());
                room.acquire_many(count as u32).await.expect("it is never closed").forget();
                let request = messages(name, count, args.size);
                producer.enqueue(request).await?;
                left -= count;
            }
            Ok::<_, BenchError>(())
        };
        let consuming = async {
            let mut left = each;
            while left > 0 {
                let request = dequeue_request(name, args.batch, WAIT_MS);
                let messages = consumer.dequeue(request).await?.messages;
                let count = messages.len();
                left -= count as u64;
                if count > 0 {
                    ack_messages(consumer, messages).await?;
                    room.add_permits(count);
                }
            }
            Ok::<_, BenchError>(())
        };
        tokio::try_join!(producing, consuming)
    });
    try_join_all(working).await?;
    Ok((each * args.queues) as f64 / (clock.monotonic() - started_at).as_secs_f64())
}

/// Measures how many messages per second can be enqueued, dequeued and acknowledged with one message per request.
async fn one_by_one(target: &BenchServer, args: &QueueArgs) -> Result<f64, BenchError> {
    let clock = SystemClock::new();
    let cycles = AtomicU64::new(0);
    let mut clients = Vec::new();
    for number in 0..args.connections {
        clients.push((format!("single{number}"), connect(target).await?));
    }
    let until = clock.monotonic() + Duration::from_secs_f64(args.seconds);
    let working = clients.iter_mut().map(|(name, queue)| {
        let clock = &clock;
        let cycles = &cycles;
        async move {
            while clock.monotonic() < until {
                queue.enqueue(messages(name, 1, args.size)).await?;
                let messages = queue.dequeue(dequeue_request(name, 1, WAIT_MS)).await?;
                ack_messages(queue, messages.messages).await?;
                cycles.fetch_add(1, Ordering::Relaxed);
            }
            Ok::<_, BenchError>(())
        }
    });
    try_join_all(working).await?;
    Ok(cycles.into_inner() as f64 / args.seconds)
}

struct QueueBacklogBenchResult {
    bytes_each: Option<f64>,
    dequeue_us: u64,
    dequeue_empty_us: u64,
    restart_ms: f64,
    disk_bytes: u64,
    disk_bytes_done: u64,
}

/// Measures memory, dequeue latency and restart time with a large backlog.
async fn measure_backlog(
    target: BenchServer,
    args: &QueueArgs,
) -> Result<QueueBacklogBenchResult, BenchError> {
    let clock = SystemClock::new();
    let mut queue = connect(&target).await?;
    let mut tomorrow = messages("many", 1, args.size);
    tomorrow.messages[0].delay_ms = 24 * 3600 * 1_000;
    queue.enqueue(tomorrow).await?;
    queue.enqueue(messages("few", 1_000, args.size)).await?;
    let dequeue_empty_us = median_dequeue(&mut queue, "few", &clock).await?;
    let before = target.resident_bytes();
    let mut left = args.waiting;
    while left > 0 {
        let count = left.min(args.batch.into());
        queue.enqueue(messages("many", count, args.size)).await?;
        left -= count;
    }
    let grown = target.resident_bytes().zip(before).map(|(now, before)| now as f64 - before as f64);
    let dequeue_us = median_dequeue(&mut queue, "many", &clock).await?;
    drop(queue);
    let disk_bytes = target.disk_bytes();
    let home = target.kill()?;
    let started_at = clock.monotonic();
    let target = BenchServer::start_on(home, "fsync").await?;
    loop {
        let mut queue = connect(&target).await?;
        let delivered = queue.dequeue(dequeue_request("many", 1, WAIT_MS)).await;
        if delivered.is_ok_and(|delivered| !delivered.messages.is_empty()) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let restart_ms = (clock.monotonic() - started_at).as_secs_f64() * 1e3;
    let bytes_each = grown.map(|grown| grown / args.waiting as f64);
    let disk_bytes_done = finish_all(&target, disk_bytes).await?;
    Ok(QueueBacklogBenchResult {
        bytes_each,
        dequeue_us,
        dequeue_empty_us,
        restart_ms,
        disk_bytes,
        disk_bytes_done,
    })
}

/// Acknowledges all waiting messages. Returns the disk usage once the node has released some space.
async fn finish_all(target: &BenchServer, disk_bytes: u64) -> Result<u64, BenchError> {
    let mut queue = connect(target).await?;
    loop {
        let messages = queue.dequeue(dequeue_request("many", 1_000, WAIT_MS)).await?.messages;
        if messages.is_empty() {
            break;
        }
        ack_messages(&mut queue, messages).await?;
    }
    for _ in 0..RELEASE_SECONDS_MAX {
        let is_released = target.disk_bytes() < disk_bytes / 4;
        tokio::time::sleep(Duration::from_secs(1)).await;
        if is_released {
            break;
        }
    }
    Ok(target.disk_bytes())
}

/// Returns the median latency of sequential dequeues, in microseconds.
async fn median_dequeue(
    queue: &mut Queue,
    name: &str,
    clock: &SystemClock,
) -> Result<u64, BenchError> {
    let mut times = Vec::new();
    for _ in 0..500 {
        let started_at = clock.monotonic();
        let messages = queue.dequeue(dequeue_request(name, 1, 0)).await?.messages;
        times.push((clock.monotonic() - started_at).as_micros() as u64);
        if messages.is_empty() {
            return Err(BenchError::GuaranteeViolated {
                what: "a waiting message was not delivered".into(),
            });
        }
    }
    times.sort_unstable();
    Ok(times[times.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn messages_pass_through_the_queue_in_batches_and_one_by_one() {
        let home = crate::tests::prepare();
        let args = QueueArgs {
            messages: 1000,
            queues: 2,
            shards: 1,
            batch: 100,
            connections: 2,
            seconds: 0.2,
            size: 100,
            waiting: 0,
            dir: home.path().to_owned(),
            json: true,
        };
        let target = start(&args).await.unwrap();
        assert!(batched(&target, &args).await.unwrap() > 0.0);
        assert!(one_by_one(&target, &args).await.unwrap() > 0.0);
    }
}
