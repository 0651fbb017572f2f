//! `duramen put` and `duramen delete`: write or delete one key, optionally only if a condition holds.

use super::{RETRY_TIMEOUT, bytes_of, schema_hint};
use bytes::Bytes;
use clap::Args;
use duramen_client::{Condition, Written};
use duramen_commands::support::progress::ProgressLine;
use duramen_commands::support::stdout;
use duramen_commands::{ClusterAddress, Failure, FailureClass, block_on};
use serde_json::json;
use std::ffi::OsString;
use std::io::{self, IsTerminal, Read};

/// The maximum size of a value. No node can be configured to accept a larger record.
const VALUE_BYTES_MAX: u64 = 1 << 30;

/// Arguments of `duramen put`.
#[derive(Debug, Args)]
#[command(after_help = "Prints the key's new version. Exit code 65: the condition does not hold.")]
pub struct PutArgs {
    #[command(flatten)]
    target: KeyArgs,
    /// The value [default: all of standard input, byte for byte].
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Write only if the key does not exist. The topic must be a table (indexed by key).
    #[arg(long, conflicts_with = "if_version")]
    if_absent: bool,
}

/// Arguments of `duramen delete`.
#[derive(Debug, Args)]
#[command(
    after_help = "Appends a record without a value. Exit code 65: the condition does not hold."
)]
pub struct DeleteArgs {
    #[command(flatten)]
    target: KeyArgs,
    /// Delete only if the key exists. The topic must be a table (indexed by key).
    #[arg(long, conflicts_with = "if_version")]
    if_present: bool,
}

#[derive(Debug, Args)]
struct KeyArgs {
    /// The topic.
    topic: String,
    /// The key. It determines the partition, as in Kafka's Java client.
    #[arg(id = "record_key", value_name = "KEY", allow_negative_numbers = true)]
    key: OsString,
    /// Apply the change only if the key has this version, as printed by `duramen get --with-version`. The topic must be
    /// a table (indexed by key).
    #[arg(long, value_name = "VERSION")]
    if_version: Option<String>,
    /// Print the result as a JSON object, even after a conflict.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterAddress,
}

pub fn put(args: PutArgs) -> Result<(), Failure> {
    let value = args.value.map_or_else(read_standard_input, |value| Ok(bytes_of(&value)))?;
    write(args.target, Some(value), args.if_absent.then_some(Condition::Absent))
}

pub fn delete(args: DeleteArgs) -> Result<(), Failure> {
    write(args.target, None, args.if_present.then_some(Condition::Present))
}

fn read_standard_input() -> Result<Bytes, Failure> {
    if io::stdin().is_terminal() {
        return Err(Failure::new(FailureClass::BadInput, "the value is missing")
            .advice("give it after the key, or on standard input: duramen put TOPIC KEY < FILE"));
    }
    let mut value = Vec::new();
    let read = io::stdin().take(VALUE_BYTES_MAX + 1).read_to_end(&mut value);
    if read.map_err(|error| Failure::io("cannot read standard input", &error))? as u64
        > VALUE_BYTES_MAX
    {
        return Err(Failure::new(FailureClass::BadInput, "the value is larger than 1 GiB")
            .advice("split it over several keys"));
    }
    Ok(value.into())
}

fn write(args: KeyArgs, value: Option<Bytes>, condition: Option<Condition>) -> Result<(), Failure> {
    let condition =
        condition.or(args.if_version.map(Condition::Version)).unwrap_or(Condition::Always);
    let written = block_on(async {
        let cluster = args.cluster.connect(None).await?;
        let topic = cluster.keys(&args.topic, RETRY_TIMEOUT);
        let key = bytes_of(&args.key);
        let written = match value {
            Some(value) => topic.put(key, value, condition).await?,
            None => topic.delete(key, condition).await?,
        };
        if schema_hint::has_key_schema(&cluster, &args.topic).await {
            ProgressLine::none().note(&format!(
                "no row with an encoded key has changed: {}; {}",
                schema_hint::cause(&args.topic),
                schema_hint::how_to_write(&args.topic)
            ));
        }
        Ok(written)
    })?;
    let current = match written {
        Written::Stored { version, partition, offset } if args.json => {
            let stored = json!({"stored": true, "version": version, "partition": partition, "offset": offset.0});
            return stdout::write_json(&format!("{stored}\n"));
        }
        Written::Stored { version, .. } => {
            return version.map_or(Ok(()), |version| stdout::write_text(&format!("{version}\n")));
        }
        Written::Conflict { current } => current,
    };
    if args.json {
        stdout::write_json(&format!("{}\n", json!({"stored": false, "version": current})))?;
    }
    let cause = current.map_or("there is no such key".into(), |version| {
        format!("the key has the version {version}")
    });
    Err(Failure::new(FailureClass::Conflict, "the condition does not hold, and nothing was stored")
        .cause(cause)
        .advice(
            "read the key again with `duramen get --with-version`, then decide whether to retry",
        ))
}
