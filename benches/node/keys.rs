//! Benchmarks tables, which are topics indexed by key: lookup latency, the index's memory and build time, and the rate
//! of conditional writes.

use bytes::Bytes;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{self as client, Client, ClientError, ClientOptions};
use duramen_data_commands::bench::process::BenchServer;
use duramen_data_commands::bench::{BenchError, load};
use duramen_guards::chance_of_machine;
use duramen_model::batch::BatchBuilder;
use duramen_model::{Clock, Record, SystemClock, Timestamp};
use futures_util::future::try_join_all;
use pb::put_key_request::Condition::{IfAbsent, IfVersion};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

const TOPIC: &str = "measured";
const VALUE_BYTES: usize = 32;
/// The number of records per batch, which approximates the 16 KiB batches of Kafka's producer.
const BATCH_RECORDS: u64 = 300;
const BATCHES_AT_ONCE: u64 = 64;
const READS: u32 = 10_000;
const WRITERS: u32 = 64;
const WRITE_TIME: Duration = Duration::from_secs(3);
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Arguments of `just bench keys`.
#[derive(Debug, clap::Args)]
pub struct KeysArgs {
    /// Numbers of keys in the table; the output has one column per number
    #[arg(
        long,
        value_name = "COUNT,...",
        value_delimiter = ',',
        default_value = "1000000,10000000"
    )]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=15_000_000))]
    keys: Vec<u64>,
    /// Parent directory for the temporary data directories
    #[arg(long, default_value = ".", value_parser = duramen_commands::support::path::path())]
    dir: PathBuf,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

/// The names of the metrics, in the order in which [`measure`] returns them.
const METRIC_NAMES: [&str; 8] = [
    "keys",
    "read_median_us",
    "read_p99_us",
    "resident_bytes_per_key",
    "index_build_s",
    "appends_during_build",
    "slowest_append_ms",
    "conditional_writes_per_s",
];

/// Runs the benchmark and prints the results.
pub async fn run(args: KeysArgs) -> Result<(), BenchError> {
    let mut columns = Vec::new();
    for keys in &args.keys {
        columns.push(measure(&args, *keys).await?);
    }
    if args.json {
        let object = |column: &[f64; 8]| METRIC_NAMES.into_iter().zip(*column).collect::<Value>();
        println!("{:#}", json!(columns.iter().map(object).collect::<Vec<_>>()));
        return Ok(());
    }
    for (row, name) in METRIC_NAMES.into_iter().enumerate() {
        let cells: String =
            columns.iter().map(|column| format!("  {:12.1}", column[row])).collect();
        println!("{name:24}{cells}");
    }
    Ok(())
}

fn key(number: u64) -> Bytes {
    format!("key-{number:010}").into()
}

/// Starts a fresh node, fills a compacted topic, turns the topic into a table, and measures it.
async fn measure(args: &KeysArgs, keys: u64) -> Result<[f64; 8], BenchError> {
    let target = BenchServer::start(&args.dir, "fsync").await?;
    let mut client = Client::connect(&target.access.addr, ClientOptions::default()).await?;
    // Prevent compaction runs during the benchmark, because they would use memory and time.
    let settings = settings_of(&[("cleanup", "compact"), ("min.compaction.lag.ms", "86400000")]);
    let topic = pb::CreateTopicRequest {
        name: TOPIC.into(),
        partitions: 1,
        settings,
        ..Default::default()
    };
    client.admin().create_led_topic(topic, LEADER_WAIT_TIMEOUT).await?;
    fill(&mut client, keys).await?;
    let resident = || target.resident_bytes().unwrap_or(0) as f64;
    let before = resident();
    let settings = settings_of(&[("key_index", "true")]);
    client
        .admin()
        .alter_topic(pb::AlterTopicRequest {
            name: TOPIC.into(),
            settings,
            force: true,
            ..Default::default()
        })
        .await?;
    let [build, appends, slowest] = append_until_indexed(&client).await?;
    let bytes = (resident() - before) / keys as f64;
    let [median, p99] = read_at_random(&client, keys).await?;
    Ok([
        keys as f64,
        median,
        p99,
        bytes,
        build,
        appends,
        slowest,
        write_conditionally(&target).await?,
    ])
}

fn settings_of(pairs: &[(&str, &str)]) -> Option<pb::TopicSettings> {
    Some(pb::TopicSettings {
        values: pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
    })
}

async fn fill(client: &mut Client, keys: u64) -> Result<(), BenchError> {
    let mut builder = BatchBuilder::new();
    let mut batches = Vec::new();
    let template =
        Record::of_value(load::value(VALUE_BYTES), Timestamp(SystemClock::new().wall().0));
    for number in 0..keys {
        let pushed = builder.push(&Record { key: Some(key(number).into()), ..template.clone() });
        pushed.map_err(|error| BenchError::Refused { message: error.to_string() })?;
        let ends = |records: u64| (number + 1) % records == 0 || number + 1 == keys;
        if ends(BATCH_RECORDS) {
            batches.extend(builder.finish().iter().flat_map(|batch| batch.bytes().iter()));
        }
        if ends(BATCH_RECORDS * BATCHES_AT_ONCE) {
            client
                .produce_once(&client::Target::topic(TOPIC), std::mem::take(&mut batches).into())
                .await?;
        }
    }
    Ok(())
}

fn put(key: Bytes, condition: Option<pb::put_key_request::Condition>) -> pb::PutKeyRequest {
    let record =
        pb::Record { key: Some(key), value: Some(load::value(VALUE_BYTES)), ..Default::default() };
    pb::PutKeyRequest { topic: TOPIC.into(), record: Some(record), condition, ..Default::default() }
}

/// Measures how long the key index takes to build, and how the build affects appends. The index counts as built once a
/// conditional write can be evaluated. Returns the build time in seconds, the number of appends stored during the
/// build, and the latency of the slowest append in milliseconds.
async fn append_until_indexed(client: &Client) -> Result<[f64; 3], BenchError> {
    let clock = SystemClock::new();
    let mut appends = 0.0;
    let mut slowest = Duration::ZERO;
    let started_at = clock.monotonic();
    // The replica rejects conditional writes until it has applied the `key_index` setting, so retry them.
    let stored = async |request: pb::PutKeyRequest| match client.keys().put_key(request).await {
        Err(ClientError::Refused(it))
            if it.retry_after.is_some() || it.code == tonic::Code::Unavailable =>
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
            Ok(false)
        }
        response => response.map(|_| true),
    };
    let indexed = async {
        while !stored(put(key(0), Some(IfAbsent(true)))).await? {}
        Ok::<_, ClientError>(())
    };
    let appending = async {
        loop {
            let sent = clock.monotonic();
            if stored(put("beside".into(), None)).await? {
                appends += 1.0;
                slowest = slowest.max(clock.monotonic() - sent);
            }
        }
    };
    tokio::select! { ended = indexed => ended, ended = appending => ended }?;
    Ok([(clock.monotonic() - started_at).as_secs_f64(), appends, slowest.as_secs_f64() * 1e3])
}

/// Returns the median and the 99th percentile of the read latency, in microseconds.
async fn read_at_random(client: &Client, keys: u64) -> Result<[f64; 2], BenchError> {
    let clock = SystemClock::new();
    let mut rng = chance_of_machine();
    let mut times = load::histogram();
    for _ in 0..READS {
        let number = rng.below(keys);
        let request = pb::GetKeysRequest {
            topic: TOPIC.into(),
            keys: vec![key(number)],
            ..Default::default()
        };
        let started_at = clock.monotonic();
        let found =
            client.keys().get_keys(request).await?.keys.pop().and_then(|state| state.record);
        times.saturating_record((clock.monotonic() - started_at).as_nanos() as u64);
        if found.map(|record| record.offset) != Some(number) {
            return Err(BenchError::GuaranteeViolated {
                what: format!("the key {number} is not found"),
            });
        }
    }
    Ok([0.5, 0.99].map(|quantile| times.value_at_quantile(quantile) as f64 / 1e3))
}

/// Returns the conditional writes per second. Each client has its own connection and key, and waits for each response.
async fn write_conditionally(target: &BenchServer) -> Result<f64, BenchError> {
    let clock = SystemClock::new();
    let started_at = clock.monotonic();
    let writer = async |number: u32| {
        let mut keys = Client::connect(&target.access.addr, ClientOptions::default()).await?.keys();
        let key = Bytes::from(format!("writer-{number}"));
        let mut condition = IfAbsent(true);
        let mut writes = 0.0;
        while clock.monotonic() - started_at < WRITE_TIME {
            let response = keys.put_key(put(key.clone(), Some(condition))).await?;
            if !response.stored {
                return Err(BenchError::GuaranteeViolated {
                    what: "a key that nobody else writes has changed".into(),
                });
            }
            condition = IfVersion(response.version);
            writes += 1.0;
        }
        Ok(writes)
    };
    let writes: f64 = try_join_all((0..WRITERS).map(writer)).await?.into_iter().sum();
    Ok(writes / (clock.monotonic() - started_at).as_secs_f64())
}
