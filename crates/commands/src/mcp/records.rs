//! The tool `read_records`. It filters the output of `duramen consume` itself, so that it knows how far a search got.

use super::parameters::ToolArguments;
use super::program::{ChildCommandLine, SubcommandLauncher, SubcommandQueryTarget};
use super::response::{DATA_BYTES_MAX, ToolResponse, size};
use super::tool::{ToolOutputKind, parse, run};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use regex::bytes::Regex;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const LIMIT_DEFAULT: usize = 20;
/// The time after which a search returns what it has found so far, together with a cursor to continue from.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(10);

/// The position at which a `read_records` call resumes, written as `PARTITION:OFFSET` or `PARTITION`. Without an
/// offset, the partition is read from the position given by the `from` argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ReadRecordsResumePosition {
    partition: usize,
    offset: Option<u64>,
}

impl ReadRecordsResumePosition {
    fn parse(text: &str) -> Option<Self> {
        let (partition, offset) = match text.split_once(':') {
            Some((partition, offset)) => (partition, Some(offset.parse().ok()?)),
            None => (text, None),
        };
        Some(Self { partition: partition.parse().ok()?, offset })
    }

    fn text(self) -> String {
        let offset = self.offset.map(|offset| format!(":{offset}")).unwrap_or_default();
        format!("{}{offset}", self.partition)
    }
}

struct RecordSearchState<'a> {
    arguments: &'a ToolArguments,
    pattern: Option<Regex>,
    deadline: Instant,
    found: Vec<Value>,
    found_bytes: usize,
    searched: u64,
}

pub async fn read(
    program: &SubcommandLauncher,
    arguments: &ToolArguments,
) -> Result<ToolResponse, String> {
    let pattern = arguments.text("pattern").map(Regex::new).transpose();
    let pattern =
        pattern.map_err(|error| format!("error: pattern is not valid\ncause: {error}"))?;
    let partitions = partitions(program, arguments).await?;
    let mut at = match arguments.text("cursor") {
        None => ReadRecordsResumePosition { partition: partitions.start, offset: None },
        Some(text) => ReadRecordsResumePosition::parse(text)
            .filter(|cursor| partitions.contains(&cursor.partition))
            .ok_or("error: cursor is not valid\ntry:   pass the arguments in `next` unchanged")?,
    };
    let deadline = Instant::now() + SEARCH_TIME_MAX;
    let mut search = RecordSearchState {
        arguments,
        pattern,
        deadline,
        found: Vec::new(),
        found_bytes: 0,
        searched: 0,
    };
    let next = loop {
        if let Some(offset) = search.search_partition(program, at).await? {
            break Some(ReadRecordsResumePosition { offset: Some(offset), ..at });
        }
        at = ReadRecordsResumePosition { partition: at.partition + 1, offset: None };
        if at.partition >= partitions.end || Instant::now() >= deadline {
            break (at.partition < partitions.end).then_some(at);
        }
    };
    Ok(ToolResponse {
        data: json!({"records": search.found, "searched": search.searched}),
        notes: Vec::new(),
        next: next.map(|next| arguments.with("cursor", next.text().into())),
    })
}

async fn partitions(
    program: &SubcommandLauncher,
    arguments: &ToolArguments,
) -> Result<std::ops::Range<usize>, String> {
    if let Some(partition) = arguments.number("partition") {
        return Ok(partition..partition + 1);
    }
    let line = ChildCommandLine::new("topic describe").operand(arguments, "topic");
    let topic = run(program, line, ToolOutputKind::Topics, None).await?.data;
    let count = topic["partitions"].as_u64().unwrap_or(1) as usize;
    if count > 1 && arguments.text("from").is_some_and(|from| from.parse::<u64>().is_ok()) {
        return Err(format!(
            "error: an offset belongs to one partition, and the topic has {count}\ntry:   give partition too"
        ));
    }
    Ok(0..count)
}

/// Parses a record that `duramen consume` printed. The key and the value are kept as strings even if they were decoded
/// to JSON, because the tool searches and truncates them as text.
fn parse_record_as_text(printed: &[u8]) -> Result<Value, String> {
    let Ok(fields) = serde_json::from_slice::<BTreeMap<&str, &RawValue>>(printed) else {
        return parse(printed);
    };
    let field = |(name, json): (&&str, &&RawValue)| {
        let is_text =
            fields.contains_key(&*format!("{name}_schema_id")) && !json.get().starts_with('"');
        Ok((
            (*name).to_owned(),
            if is_text { json.get().into() } else { parse(json.get().as_bytes())? },
        ))
    };
    fields.iter().map(field).collect::<Result<_, String>>().map(Value::Object)
}

impl RecordSearchState<'_> {
    /// Searches one partition. Returns the offset at which the search stopped, or `None` if it reached the end.
    async fn search_partition(
        &mut self,
        program: &SubcommandLauncher,
        at: ReadRecordsResumePosition,
    ) -> Result<Option<u64>, String> {
        let line = ChildCommandLine::new("consume --format=json")
            .switch("decode", !self.arguments.is_set("raw"))
            .flag("partition", &at.partition.to_string())
            .option("until", self.arguments, "until")
            .operand(self.arguments, "topic");
        let line = match at.offset {
            Some(offset) => line.flag("offset", &offset.to_string()),
            None => line.option("offset", self.arguments, "from"),
        };
        let mut running = program.start(line, SubcommandQueryTarget::Cluster)?;
        loop {
            let printed = running.read_line().await?;
            if !printed.ends_with(b"\n") {
                return running.wait_for_exit().await.map(|_| None);
            }
            let record = parse_record_as_text(&printed)?;
            let offset = record["offset"].as_u64();
            let is_late = self.searched > 0 && Instant::now() >= self.deadline;
            let is_full =
                self.found.len() >= self.arguments.number("limit").unwrap_or(LIMIT_DEFAULT);
            if is_late || is_full || self.accepts(&record) && !self.add(record) {
                return Ok(offset);
            }
            self.searched += 1;
        }
    }

    /// Returns whether a record passes the filters, which work like `--where-key` and `--grep` of `duramen consume`.
    fn accepts(&self, record: &Value) -> bool {
        let matches = |pattern: &Regex| match (&record["value"], &record["value_base64"]) {
            (Value::String(text), _) => pattern.is_match(text.as_bytes()),
            (_, Value::String(encoded)) => {
                STANDARD.decode(encoded).is_ok_and(|bytes| pattern.is_match(&bytes))
            }
            _ => false,
        };
        self.arguments.text("key").is_none_or(|key| record["key"] == key)
            && self.pattern.as_ref().is_none_or(matches)
    }

    /// Adds a record to the result, or returns `false` if there is no room. The first record is always added, and
    /// truncated later if necessary.
    fn add(&mut self, mut record: Value) -> bool {
        /// The space reserved for the JSON fields around the records.
        const RESERVED_BYTES: usize = 64;
        let skipped = self.arguments.number("skip_bytes").unwrap_or(0);
        for name in ["value", "value_base64"] {
            if let Some(Value::String(text)) = record.get_mut(name) {
                text.drain(..text.floor_char_boundary(skipped));
            }
        }
        self.found_bytes += size(&record);
        let has_room = self.found.is_empty() || self.found_bytes + RESERVED_BYTES <= DATA_BYTES_MAX;
        self.found.extend(has_room.then_some(record));
        has_room
    }
}
