//! `duramen consume`: prints the records of a topic.
//!
//! `read` fetches chunks of batches and passes them to a separate thread, on which `print` filters and formats the
//! records. `group` adds membership in a consumer group. Start reading at `consume`, which connects them.

mod csv;
pub(crate) mod decode;
mod fields;
mod filter;
pub mod format;
mod group;
mod print;
mod read;

use crate::produce::{ColumnNames, columns};
use clap::Args;
use decode::RegistryRecordDecoder;
use duramen_client::{Consistency, Position};
use duramen_commands::schema::RegistryArgs;
use duramen_commands::support::position;
use duramen_commands::support::progress::ProgressLine;
use duramen_commands::support::stdout;
use duramen_commands::support::time::{self, now};
use duramen_commands::{ClusterAddress, Failure, FailureClass, block_on};
use duramen_model::{SystemClock, Timestamp};
use duramen_schemas::limits::STACK_BYTES;
use fields::JsonToCsvWriter;
use filter::ConsumeFilterArgs;
use format::RecordOutputFormat;
use group::ConsumerGroupReader;
use jiff::Zoned;
use print::{FetchedRecordsToPrint, PrintedOffsets, RecordPrinter};
use read::ConsumeCommandState;
use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::thread;
use tokio::sync::mpsc;

/// The maximum number of chunks that have arrived but are not yet printed.
const CHUNKS_WAITING_MAX: usize = 4;

/// Arguments of `duramen consume`.
#[derive(Debug, Args)]
#[command(after_help = "\
Times (in the local time zone, unless one is given):
  @2026-12-18  '@2026-12-18 22:00'  @2026-12-18T22:00Z  @yesterday
  @22:00 (the most recent one)  @10min or @2h (ago)  @$(date +%s) (seconds or ms since 1970)

Formats (on a terminal, all except raw escape control characters):
  text   the value and a newline
  raw    the value and a newline, byte for byte
  json   one object per line: partition, offset, timestamp (ms since 1970), key, value, headers
         ({key, value}); bytes that are not UTF-8 are key_base64 or value_base64 instead
  csv    a header, then partition,offset,timestamp,key,value,headers; for spreadsheets, and lossy:
         text that could be a formula (= + - @) gets a ' before it, and binary bytes become \\xNN.
         With --columns, the cells are fields of the JSON value instead
  a template, such as '%o %k: %v%n':
         %p partition  %o offset  %k key  %v value  %t timestamp (ms)  %T timestamp (text)
         %h headers (name=value,...)  %s size of the value  %K size of the key  %n newline  %%
         \\n \\t \\r \\0 \\\\")]
pub struct ConsumeArgs {
    /// The topic.
    #[arg(default_value = "log")]
    topic: String,
    /// Offset to start from: start, end, an offset, -N for the last N records of each partition, or @TIME; see below.
    #[arg(
        short,
        long,
        value_name = "POSITION",
        default_value = "start",
        allow_hyphen_values = true
    )]
    offset: String,
    /// Stop reading each partition at its first record with this timestamp or a later one; see below.
    #[arg(long, value_name = "TIME", conflicts_with = "follow")]
    until: Option<String>,
    /// Stop after this many printed records.
    #[arg(short = 'n', long, value_name = "RECORDS")]
    count: Option<u64>,
    /// Wait for new records at the end of the log instead of exiting.
    #[arg(short = 'F', long)]
    follow: bool,
    #[command(flatten)]
    filter: ConsumeFilterArgs,
    /// Decode keys and values in Confluent's wire format (Avro, Protobuf, JSON Schema) and print them as JSON. Filters
    /// and columns apply to the decoded text. Data that cannot be decoded is printed unchanged, with a note.
    #[arg(long)]
    decode: bool,
    #[command(flatten)]
    registry: RegistryArgs,
    /// Output format: text, raw, json, csv or a template; see below.
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    format: RecordOutputFormat,
    /// Fields of each JSON value to write as the columns of --format csv. Paths such as user.id are allowed.
    #[arg(long, value_name = "A,B,…", value_parser = columns)]
    columns: Option<ColumnNames>,
    /// Read as a member of this consumer group, sharing partitions with its other members (including Kafka clients) and
    /// resuming from its committed offsets. --offset applies only to partitions without a committed offset.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["until", "partition"])]
    group: Option<String>,
    /// The partition to read [default: all, ordered within each partition; 0 if --offset is a number].
    #[arg(long, value_name = "N|all", value_parser = partition)]
    partition: Option<PartitionSelector>,
    /// Read consistency. committed: the same as --stale. linearizable: also wait for open transactions. By default, the
    /// command reads all records that were acknowledged before it began, up to the first open transaction.
    #[arg(long, value_name = "LEVEL")]
    consistency: Option<ConsistencyArg>,
    /// If a partition has no leader, read the replica with the most records, which may lack acknowledged ones.
    #[arg(long, conflicts_with = "consistency")]
    stale: bool,
    #[command(flatten)]
    cluster: ClusterAddress,
}

/// The partitions to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PartitionSelector {
    Number(u32),
    All,
}

fn partition(text: &str) -> Result<PartitionSelector, String> {
    match text {
        "all" => Ok(PartitionSelector::All),
        text => text
            .parse()
            .map(PartitionSelector::Number)
            .map_err(|_| "expected a number, or `all`".into()),
    }
}

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum ConsistencyArg {
    Committed,
    Linearizable,
}

impl From<ConsistencyArg> for Consistency {
    fn from(level: ConsistencyArg) -> Self {
        match level {
            ConsistencyArg::Committed => Self::Committed,
            ConsistencyArg::Linearizable => Self::Linearizable,
        }
    }
}

/// Prints the requested records.
pub fn run(args: ConsumeArgs) -> Result<(), Failure> {
    let now = now(&SystemClock::new());
    let position = position::parse(&args.offset, &now)
        .map_err(|error| Failure::new(FailureClass::BadInput, error.to_string()))?;
    let until =
        args.until.as_deref().map(|text| parse_end_time(text, position, &now)).transpose()?;
    if args.partition == Some(PartitionSelector::All) && matches!(position, Position::Offset(_)) {
        return Err(Failure::new(
            FailureClass::BadInput,
            "an offset belongs to one partition, not to all",
        )
        .advice(
            "give --partition N with the offset; or read all partitions from -o start, -N or @TIME",
        ));
    }
    if args.group.is_some() && matches!(position, Position::Offset(_)) {
        return Err(Failure::new(
            FailureClass::BadInput,
            "an offset belongs to one partition, and the group chooses which are read",
        )
        .advice(
            "`duramen group reset NAME --topic TOPIC:N --to OFFSET` sets the committed offset",
        ));
    }
    if args.columns.is_some() && args.format != RecordOutputFormat::Csv {
        return Err(Failure::new(FailureClass::BadInput, "--columns applies only to --format csv")
            .advice("add --format csv"));
    }
    if args.count == Some(0) {
        return Ok(());
    }
    block_on(consume(args, position, until))
}

fn parse_end_time(text: &str, position: Position, now: &Zoned) -> Result<Timestamp, Failure> {
    let from = if let Position::Time(from) = position { Some(from) } else { None };
    let end = time::parse_end(text, from, now).ok_or_else(|| {
        Failure::new(FailureClass::BadInput, format!("--until \"{text}\" is not a time"))
            .advice(format!("one of {}", time::ACCEPTED_FORMATS))
    })?;
    match from {
        Some(from) if from >= end => {
            let error =
                format!("--until {} is not after the beginning, {}", end.rfc3339(), from.rfc3339());
            Err(Failure::new(FailureClass::BadInput, error))
        }
        _ => Ok(end),
    }
}

async fn consume(
    args: ConsumeArgs,
    position: Position,
    until: Option<Timestamp>,
) -> Result<(), Failure> {
    let (to_print, printing) = mpsc::channel(CHUNKS_WAITING_MAX);
    let Some(group) = &args.group else {
        let session = ConsumeCommandState::begin(&args, position, until).await?;
        let printer = start_printer(&args, printing, None)?;
        let received = tokio::select! {
            biased;
            () = to_print.closed() => Ok(()),
            received = session.run(&to_print) => received,
        };
        drop(to_print);
        let printed = printer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        return printed.and(received);
    };
    let session = ConsumeCommandState::of_group(&args, position).await?;
    let printed = PrintedOffsets::default();
    let printer = start_printer(&args, printing, Some(Arc::clone(&printed)))?;
    let ended = ConsumerGroupReader::new(&session, group, to_print, printed).run(args.follow).await;
    if let Ok(Some(signal)) = ended {
        // Exit without joining the printer thread, which may be blocked on a pipe that nobody reads.
        std::process::exit(signal.exit_code().into());
    }
    let printed = printer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    printed.and(ended.map(drop))
}

fn start_printer(
    args: &ConsumeArgs,
    pieces: mpsc::Receiver<FetchedRecordsToPrint>,
    printed: Option<PrintedOffsets>,
) -> Result<thread::JoinHandle<Result<(), Failure>>, Failure> {
    let for_terminal = io::stdout().is_terminal();
    let output = stdout::buffered()?;
    // Show progress only when writing to a file. Otherwise the terminal may be showing the records, or another
    // program's output.
    let is_file = output.get_ref().metadata().is_ok_and(|metadata| metadata.is_file());
    let filter = args.filter.clone();
    let format = args.format.clone();
    let remaining_records = args.count;
    let fields = args.columns.clone().map(|columns| JsonToCsvWriter::new(columns.0));
    let decoder =
        args.registry.open(&args.cluster, args.decode, "--decode")?.map(RegistryRecordDecoder::new);
    let print = move || {
        let progress = if is_file { ProgressLine::begin(None) } else { ProgressLine::none() };
        RecordPrinter {
            output,
            decoder,
            filter,
            format,
            fields,
            for_terminal,
            remaining_records,
            progress,
            printed,
        }
        .run(pieces)
    };
    let started =
        thread::Builder::new().name("printer".into()).stack_size(STACK_BYTES).spawn(print);
    started.map_err(|error| Failure::io("cannot start a thread", &error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::{ManualClock, Offset};

    #[test]
    fn an_end_before_the_beginning_is_refused_with_both_times() {
        let clock = ManualClock::at(Timestamp(1_795_255_200_000));
        let now = now(&clock);
        assert_eq!(now.timestamp().as_millisecond(), 1_795_255_200_000);
        let from = Position::Time(Timestamp(1_795_255_200_000));
        let refused = parse_end_time("2h", from, &now).unwrap_err();
        assert!(refused.error.contains("2026-11-21T08:00"), "{refused}");
        assert!(
            parse_end_time("soon", from, &now).unwrap_err().advice.unwrap().contains("yesterday")
        );
        assert!(parse_end_time("2h", Position::Offset(Offset(3)), &now).is_ok());
    }

    #[test]
    fn a_partition_is_a_number_or_all() {
        assert_eq!(
            (partition("3"), partition("all")),
            (Ok(PartitionSelector::Number(3)), Ok(PartitionSelector::All))
        );
        assert!(partition("-1").is_err() && partition("").is_err());
    }
}
