//! `duramen get`: prints the newest record for each of the given keys.

use super::{RETRY_TIMEOUT, bytes_of, schema_hint};
use crate::consume::decode::RegistryRecordDecoder;
use crate::consume::format::{RecordOutputFormat, RecordPosition, escape_json, write_json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use duramen_client::{Entry, KEYS_MAX};
use duramen_commands::schema::RegistryArgs;
use duramen_commands::support::progress::ProgressLine;
use duramen_commands::support::stdout;
use duramen_commands::{ClusterAddress, Failure, FailureClass, block_on};
use duramen_schemas::limits::STACK_BYTES;
use serde_json::json;
use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;

/// The maximum number of missing keys listed in the error.
const LISTED_KEYS_MAX: usize = 5;

/// Arguments of `duramen get`.
#[derive(Debug, Args)]
#[command(after_help = "Exit code 66: a key does not exist. The other keys are still printed.")]
pub struct GetArgs {
    /// The topic. If it is a table (a topic indexed by key), the keys are looked up in its index. Otherwise the topic
    /// is scanned from its end.
    topic: String,
    /// The keys to look up.
    #[arg(value_name = "KEY", required = true, allow_negative_numbers = true)]
    keys: Vec<OsString>,
    /// Output format: text, raw, json, csv or a template, as for `duramen consume`.
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    format: RecordOutputFormat,
    /// Same as --format json: print one line per key, including `found` and `version`.
    #[arg(long, conflicts_with = "format")]
    json: bool,
    /// Print the version and a space before each record, for `duramen put --if-version`.
    #[arg(long, conflicts_with = "json")]
    with_version: bool,
    /// Decode values that are in Confluent's wire format (Avro, Protobuf, JSON Schema), and print them as JSON.
    #[arg(long)]
    decode: bool,
    #[command(flatten)]
    registry: RegistryArgs,
    /// Look only in this partition.
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    /// Allow a stale read from a single replica, which may miss acknowledged writes. Works without a leader.
    #[arg(long)]
    stale: bool,
    #[command(flatten)]
    cluster: ClusterAddress,
}

pub fn run(mut args: GetArgs) -> Result<(), Failure> {
    if args.json {
        args.format = RecordOutputFormat::Json;
    }
    if args.with_version
        && matches!(args.format, RecordOutputFormat::Json | RecordOutputFormat::Csv)
    {
        return Err(Failure::new(
            FailureClass::BadInput,
            "--with-version does not apply to json and csv",
        )
        .advice("use --json, which has the version"));
    }
    let decoding =
        args.registry.open(&args.cluster, args.decode, "--decode")?.map(RegistryRecordDecoder::new);
    let (found, has_key_schema) = block_on(async {
        let cluster = args.cluster.connect(None).await?;
        let topic = cluster.keys(&args.topic, RETRY_TIMEOUT);
        let mut found = Vec::new();
        for keys in args.keys.chunks(KEYS_MAX) {
            let keys = keys.iter().map(|key| bytes_of(key)).collect();
            found.extend(topic.get_many(keys, args.partition, args.stale).await?);
        }
        let has_key_schema = found.iter().all(Option::is_none)
            && schema_hint::has_key_schema(&cluster, &args.topic).await;
        Ok((found, has_key_schema))
    })?;
    let missing = args.keys.iter().zip(&found).filter(|(_, entry)| entry.is_none());
    let missing: Vec<_> = missing.map(|(key, _)| format!("{key:?}")).collect();
    // Format the records on a separate thread, because decoding needs a large stack.
    let printed = std::thread::scope(|scope| {
        let printer = std::thread::Builder::new().stack_size(STACK_BYTES);
        let printer = printer.spawn_scoped(scope, || format_entries(&args, found, decoding));
        printer.map(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    stdout::write(&printed.map_err(|error| Failure::io("cannot start a thread", &error))?)?;
    if missing.is_empty() {
        return Ok(());
    }
    let more = if missing.len() > LISTED_KEYS_MAX {
        format!(", and {} more", missing.len() - LISTED_KEYS_MAX)
    } else {
        String::new()
    };
    let named = missing[..missing.len().min(LISTED_KEYS_MAX)].join(", ");
    let failure =
        Failure::new(FailureClass::NoSuchKey, format!("{} has no key {named}{more}", args.topic));
    let how_to_read = schema_hint::how_to_read(&args.topic);
    if has_key_schema {
        return Err(failure.cause(schema_hint::cause(&args.topic)).advice(how_to_read));
    }
    // With `--decode`, explain how to find a schema-encoded key even though no key schema was found. The schema may be
    // in another registry, or under another subject.
    Err(if args.decode { failure.advice(how_to_read) } else { failure })
}

fn format_entries(
    args: &GetArgs,
    found: Vec<Option<Entry>>,
    mut decoding: Option<RegistryRecordDecoder>,
) -> Vec<u8> {
    let mut text = Vec::from(args.format.header());
    let for_terminal = io::stdout().is_terminal();
    let notes = ProgressLine::none();
    for (key, entry) in args.keys.iter().zip(found) {
        let Some(Entry { mut record, partition, offset, version, other_partitions, .. }) = entry
        else {
            if args.format == RecordOutputFormat::Json {
                write_missing(&mut text, key, for_terminal);
            }
            continue;
        };
        let place = RecordPosition { partition: Some(partition), offset };
        let decoded = decoding
            .as_mut()
            .map_or([None, None], |it| it.apply(&mut record, partition, offset, &notes));
        if args.format == RecordOutputFormat::Json {
            write_json(&mut text, place, &record, &decoded, for_terminal);
            text.truncate(text.len() - "}\n".len());
            let more =
                json!({"found": true, "version": version, "other_partitions": other_partitions});
            text.extend(format!(",{}\n", &more.to_string()[1..]).bytes());
            continue;
        }
        if !other_partitions.is_empty() {
            notes.note(&format!(
                "{key:?} is also in the partitions {other_partitions:?}; this is its record with the newest \
                 timestamp, from partition {partition}"
            ));
        }
        if args.with_version {
            text.extend(version.bytes().chain(*b" "));
        }
        args.format.write(&mut text, place, &record, for_terminal);
    }
    text
}

fn write_missing(text: &mut Vec<u8>, key: &OsStr, for_terminal: bool) {
    let line = match key.to_str() {
        Some(key) => json!({"key": key, "found": false}),
        None => json!({"key_base64": STANDARD.encode(key.as_bytes()), "found": false}),
    };
    let start = text.len();
    text.extend(line.to_string().bytes());
    if for_terminal {
        escape_json(text, start);
    }
    text.push(b'\n');
}
