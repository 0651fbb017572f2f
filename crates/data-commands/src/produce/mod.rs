//! `duramen produce`: appends lines, values or the rows of a file as records.
//!
//! Start reading at `run`. `encode` turns the input into batches, `send` sends them, `tracker` tracks which were
//! acknowledged, and `report` tells the user how to resume after a failure.

mod encode;
mod file;
mod line_warnings;
mod lines;
mod report;
mod schemas;
mod send;
mod tracker;

pub(super) use file::{ColumnNames, columns};
pub(super) use lines::LineSplitter;

use crate::input::{InputFileReader, InputFormat};
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args};
use duramen_client::{ClusterClient, ProducerOptions};
use duramen_commands::support::command_span::CommandTraceSpan;
use duramen_commands::support::path::path_text;
use duramen_commands::support::progress::ProgressLine;
use duramen_commands::support::stdout;
use duramen_commands::{ClusterAddress, Failure, FailureClass, block_on};
use duramen_guards::chance_of_machine;
use duramen_model::batch::Compression;
use duramen_model::{Clock, SystemClock};
use duramen_ops::settings::ByteSize;
use encode::{EncodeOptions, PartitionStrategy, PartitioningOptions, ProduceInputSource};
use file::FileArgs;
use report::{as_json, as_sentence, with_resume_advice};
use schemas::{KeyValueSchemas, SchemaArgs};
use send::ProduceCommandState;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::num::{NonZeroU32, NonZeroUsize};
use std::os::unix::ffi::OsStringExt;
use std::sync::{Arc, Once};
use std::time::Duration;
use tracker::ProduceAckTracker;

/// Arguments of `duramen produce`.
#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("keys").args(["record_key", "key_separator", "key_field", "tombstones"]),
    group = ArgGroup::new("keyed").multiple(true).args(["record_key", "key_separator", "key_field", "input", "tombstones"]),
    after_help = "\
Without --input, each line is a record: all bytes before the newline. The last line needs no
newline. Lines that hold keys are read as text, with any line ends, and empty ones are skipped.
Lines are appended in order. If one cannot be stored, or the connection is lost, the error says how
many records are acknowledged, and from which line to continue."
)]
pub struct ProduceArgs {
    /// The topic.
    #[arg(default_value = "log")]
    topic: String,
    /// Record values to append, instead of reading lines from a file or standard input.
    #[arg(value_name = "VALUE", conflicts_with = "file")]
    values: Vec<OsString>,
    /// The file to read; - is standard input.
    #[arg(short, long, value_name = "FILE", default_value = "-", value_parser = path_text())]
    file: String,
    /// The key of every record.
    #[arg(short = 'k', long, value_name = "KEY")]
    record_key: Option<OsString>,
    /// A header of every record; can be repeated.
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE", value_parser = header)]
    headers: Vec<(String, Vec<u8>)>,
    /// Split each line at the first TEXT into key and value; a line without it has no key.
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    key_separator: Option<String>,
    /// Treat each line or VALUE as a key, and append a tombstone (a record without a value) for it. In a compacted
    /// topic this deletes the key.
    #[arg(long, conflicts_with = "input")]
    tombstones: bool,
    /// Maximum number of records in a batch. If the input pauses, a smaller batch is sent.
    #[arg(long, value_name = "RECORDS", default_value = "4000")]
    batch: NonZeroUsize,
    /// Send a batch once it reaches this size.
    #[arg(long, value_name = "SIZE", default_value = "512KiB")]
    batch_bytes: ByteSize,
    /// Maximum number of in-flight batches per partition; capped at 5 unless --no-idempotence is given.
    #[arg(long, value_name = "BATCHES", default_value = "16")]
    outstanding: NonZeroU32,
    /// Compression codec: none, gzip, snappy, lz4 or zstd.
    #[arg(long, value_name = "KIND", default_value = "none")]
    compression: Compression,
    /// Print a summary as JSON on standard output.
    #[arg(long)]
    json: bool,
    /// Target partition: a number; `key`, to partition by key as Kafka's Java client does; or `any`, for round-robin.
    /// Records without a key are also distributed round-robin. Order is preserved within a partition [default: `key`
    /// if the records have keys, else 0; each record's own partition with --input records].
    #[arg(long, value_name = "N|key|any", value_parser = partition, requires_if("key", "keyed"))]
    partition: Option<PartitionArg>,
    /// Time limit for retrying a batch, including across leader changes. Time spent throttled by a quota does not
    /// count.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = positive_duration)]
    deadline: Duration,
    /// Disable idempotence: send no sequence numbers, and do not resend a batch that got no response. By default, each
    /// batch is stored exactly once, even if it is sent several times.
    #[arg(long)]
    no_idempotence: bool,
    /// Allow records to reach leaders on other nodes. If false, send only to the first address, which rejects records
    /// for partitions that it does not lead.
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set)]
    forward: bool,
    /// Request an entry in the node's audit log for each batch; the entry omits the records. Nodes of version 0.2 and
    /// earlier write no entry.
    #[arg(long)]
    audit: bool,
    #[command(flatten)]
    cluster: ClusterAddress,
    #[command(flatten)]
    format: FileArgs,
    #[command(flatten)]
    schemas: SchemaArgs,
}

/// The way in which `duramen produce` chooses each record's partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PartitionArg {
    Number(u32),
    /// By the record's key.
    Key,
    /// Round-robin over all partitions.
    Any,
    /// Each record goes to the partition given in its own input line (`--input records`).
    FromRecord,
}

impl ProduceArgs {
    /// Returns the partitioning that `--partition` requests, or that the input implies.
    fn partition_choice(&self) -> Option<PartitionArg> {
        let is_export = self.format.format() == Some(InputFormat::Records);
        let by_key = self.has_keys().then_some(PartitionArg::Key);
        self.partition.or(is_export.then_some(PartitionArg::FromRecord)).or(by_key)
    }

    fn has_keys_in_lines(&self) -> bool {
        self.key_separator.is_some() || self.tombstones
    }

    fn has_keys(&self) -> bool {
        self.record_key.is_some()
            || self.has_keys_in_lines()
            || self.format.has_key_field()
            || self.format.format() == Some(InputFormat::Records)
    }

    /// Rejects flags that do not go together.
    fn check(&self) -> Result<(), Failure> {
        let has_separator = self.key_separator.is_some();
        self.format.check(self.record_key.is_some(), has_separator, self.has_keys_in_lines())?;
        if self.partition == Some(PartitionArg::Key) && !self.has_keys() {
            return Err(Failure::new(FailureClass::BadInput, "--partition key needs keys")
                .advice("give --key-field for csv and jsonl, or --key-separator for lines"));
        }
        Ok(())
    }

    /// Returns the single partition for all records, or `None` if they are spread over several.
    fn single_partition(&self) -> Option<u32> {
        match self.partition_choice() {
            None => Some(0),
            Some(PartitionArg::Number(number)) => Some(number),
            Some(PartitionArg::Key | PartitionArg::Any | PartitionArg::FromRecord) => None,
        }
    }
}

fn partition(text: &str) -> Result<PartitionArg, String> {
    match text {
        "key" => Ok(PartitionArg::Key),
        "any" => Ok(PartitionArg::Any),
        text => text
            .parse()
            .map(PartitionArg::Number)
            .map_err(|_| "expected a number, `key` or `any`".into()),
    }
}

fn header(text: &str) -> Result<(String, Vec<u8>), String> {
    let (name, value) = text.split_once('=').ok_or("a header is NAME=VALUE")?;
    if name.is_empty() {
        return Err("a header needs a name: NAME=VALUE".into());
    }
    Ok((name.to_owned(), value.as_bytes().to_vec()))
}

fn positive_duration(text: &str) -> Result<Duration, String> {
    let time = duramen_commands::support::duration::duration(text)?;
    if time.is_zero() { Err("expected a time above zero, such as 30s".into()) } else { Ok(time) }
}

/// Runs `duramen produce`, which appends the input lines or the value arguments to a topic.
pub fn run(mut args: ProduceArgs) -> Result<(), Failure> {
    let named_format = args.format.format();
    if args.schemas.encode && args.values.is_empty() && args.key_separator.is_none() {
        args.format.default_to_jsonl();
    }
    args.check()?;
    let schemas = args.schemas.fetch(&args.topic, &args.cluster, named_format)?;
    if args.audit {
        args.cluster.request_audit();
    }
    let (input, progress) = open(&args, &schemas)?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let started_at = clock.monotonic();
    let mut state = ProduceCommandState {
        partition: args.single_partition(),
        is_input_bad: false,
        tracker: ProduceAckTracker::default(),
        progress,
    };
    let outcome = block_on(async {
        // Connect before reading, so that nothing is consumed from a pipe if no node is reachable.
        let traced = CommandTraceSpan::begin(&clock);
        let traceparent = traced.as_ref().map(CommandTraceSpan::traceparent);
        let outcome = send(&args, input, schemas, &mut state, traceparent).await;
        if let Some(traced) = traced {
            let records = state.tracker.totals().records;
            let attributes = vec![("duramen.records", records.into())];
            traced.end("duramen produce", attributes, outcome.as_ref().err()).await;
        }
        outcome
    });
    state.progress.end();
    let totals = state.tracker.totals();
    let elapsed = clock.monotonic().saturating_sub(started_at);
    if args.json {
        stdout::write(as_json(&args.topic, totals, elapsed, outcome.is_ok()).as_bytes())?;
    }
    match outcome {
        Ok(()) => {
            eprintln!("{}", as_sentence(totals, elapsed));
            Ok(())
        }
        Err(failure) => {
            let unknown = state.tracker.unconfirmed_records();
            Err(with_resume_advice(failure, totals, unknown, state.is_input_bad, &args))
        }
    }
}

async fn send(
    args: &ProduceArgs,
    input: ProduceInputSource,
    schemas: KeyValueSchemas,
    state: &mut ProduceCommandState,
    traceparent: Option<String>,
) -> Result<(), Failure> {
    let cluster = args.cluster.connect(traceparent).await?;
    let options = EncodeOptions {
        records_max: args.batch.get(),
        bytes_max: args.batch_bytes.len(),
        key_separator: args.key_separator.clone().map(String::into_bytes),
        key: args.record_key.clone().map(OsStringExt::into_vec),
        are_tombstones: args.tombstones,
        encoding: args.format.options().encoding,
        headers: args.headers.clone(),
        spread: resolve_spread(&cluster, args).await?,
        compression: args.compression,
        schemas: Arc::new(schemas),
        progress: state.progress.clone(),
    };
    let producer = cluster.producer(
        &args.topic,
        ProducerOptions {
            idempotent: !args.no_idempotence,
            outstanding_max: args.outstanding.get() as usize,
            deadline: args.deadline,
            follow_leader: args.forward,
            stop_at_failure: true,
            ..ProducerOptions::default()
        },
    );
    let progress = state.progress.clone();
    let noted = Once::new();
    let mut producer = producer.waiting_for_quotas(move |refusal| {
        noted.call_once(|| progress.note(&format!("slowing down: {}", refusal.message)));
    });
    let mut batches = encode::start(input, options)
        .map_err(|error| Failure::io("cannot start a thread", &error))?;
    state.run(&mut producer, &mut batches).await
}

/// Determines how records are spread over partitions. The number of partitions is fixed when the command starts. Prints
/// a note if the topic has several partitions and the user chose none.
async fn resolve_spread(
    cluster: &ClusterClient,
    args: &ProduceArgs,
) -> Result<Option<PartitioningOptions>, Failure> {
    let topic = &args.topic;
    if let Some(PartitionArg::Number(_)) = args.partition {
        return Ok(None);
    }
    let known = match args.partition_choice() {
        Some(PartitionArg::Key | PartitionArg::FromRecord) => {
            cluster.partitions_within(topic, args.deadline).await?
        }
        _ => cluster.partitions(topic).await,
    };
    let known = known.and_then(NonZeroU32::new);
    let spread = |partitions, by| {
        let first_partition = (chance_of_machine().next_u64() >> 32) as u32;
        Some(PartitioningOptions { partitions, strategy: by, first_partition })
    };
    match (args.partition_choice(), known) {
        (Some(PartitionArg::Key), Some(partitions)) => {
            Ok(spread(partitions, PartitionStrategy::Key))
        }
        (Some(PartitionArg::FromRecord), Some(partitions)) => {
            Ok(spread(partitions, PartitionStrategy::Record))
        }
        // The client may not see the topic. The error for a batch to its first partition says why.
        (Some(PartitionArg::Key | PartitionArg::FromRecord), None) => {
            Ok(spread(NonZeroU32::MIN, PartitionStrategy::RoundRobin))
        }
        // If no node knows the topic, continue anyway: the error for the first batch explains the problem best.
        (Some(_), known) => {
            Ok(known.and_then(|partitions| spread(partitions, PartitionStrategy::RoundRobin)))
        }
        (None, known) => {
            if let Some(count) = known.filter(|count| count.get() > 1) {
                eprintln!(
                    "note: {topic} has {count} partitions, but all records go to partition 0; \
                     --partition any uses all of them"
                );
            }
            Ok(None)
        }
    }
}

#[allow(clippy::disallowed_methods, reason = "reads the user's file")]
fn open(
    args: &ProduceArgs,
    schemas: &KeyValueSchemas,
) -> Result<(ProduceInputSource, ProgressLine), Failure> {
    if !args.values.is_empty() {
        let values = args.values.iter().cloned().map(OsStringExt::into_vec);
        return Ok((ProduceInputSource::Values(values.collect()), ProgressLine::none()));
    }
    let options = schemas.adjust(args.format.options());
    let input = |bytes: Box<dyn Read + Send>| match args.format.format() {
        None => ProduceInputSource::Lines(bytes),
        Some(format) => {
            ProduceInputSource::File(bytes, Box::new(InputFileReader::new(format, &options)))
        }
    };
    let file = &args.file;
    if file == "-" {
        let lines: Box<dyn Read + Send> = Box::new(io::stdin());
        if io::stdin().is_terminal() {
            eprintln!("a line is a record; end with Ctrl-D");
            // Show no progress line, because it would overwrite what the user types.
            return Ok((input(lines), ProgressLine::none()));
        }
        return Ok((input(lines), ProgressLine::begin(None)));
    }
    let failed = |error: io::Error| Failure::io(format!("cannot read {file}"), &error);
    let opened = File::open(file).map_err(failed)?;
    let metadata = opened.metadata().map_err(failed)?;
    if metadata.is_dir() {
        return Err(Failure::new(FailureClass::BadInput, format!("{file} is a directory")));
    }
    let length = metadata.is_file().then_some(metadata.len());
    Ok((input(Box::new(opened)), ProgressLine::begin(length)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, FromArgMatches};

    /// Parses the arguments that follow `duramen produce log`.
    pub(super) fn parse(rest: &[&str]) -> Result<ProduceArgs, clap::Error> {
        let command = ProduceArgs::augment_args(clap::Command::new("produce"));
        ProduceArgs::from_arg_matches(
            &command.try_get_matches_from([&["produce", "log"], rest].concat())?,
        )
    }

    #[test]
    fn values_keys_and_headers_are_arguments() {
        let args = parse(&["-k", "ada", "-H", "a=1", "-H", "b=x=y", "hello", "you"]).unwrap();
        assert_eq!((args.values.len(), args.record_key.as_deref()), (2, Some("ada".as_ref())));
        assert_eq!(args.headers[1], ("b".to_owned(), b"x=y".to_vec()));
        for wrong in [&["-H", "a", "v"][..], &["-H", "=1", "v"], &["-f", "x", "v"]] {
            assert!(parse(wrong).is_err(), "{wrong:?}");
        }
        assert!(parse(&["-k", "ada", "--key-separator", ":"]).is_err());
        assert!(parse(&["-k", "ada", "--tombstones", "bob"]).is_err());
        assert!(parse(&["--tombstones", "--partition", "key", "bob"]).unwrap().check().is_ok());
        assert!(parse(&["-k", "ada", "--partition", "key", "v"]).is_ok());
    }

    #[test]
    fn a_partition_is_a_number_or_a_way_to_choose() {
        assert_eq!(partition("7"), Ok(PartitionArg::Number(7)));
        assert_eq!(
            (partition("key"), partition("any")),
            (Ok(PartitionArg::Key), Ok(PartitionArg::Any))
        );
        assert!(partition("-1").is_err() && partition("").is_err());
        let refused = parse(&["--partition", "key"]).unwrap_err().to_string();
        assert!(refused.contains("--key-separator <TEXT>"), "{refused}");
        assert!(parse(&["--partition", "key", "--key-separator", ":"]).is_ok());
    }
}
