//! Merges the actor messages of several nodes into one stream. The messages come from the nodes' log files, or from
//! taps, which are live streams of the messages that a node's actors handle.

use super::merge::{HOLD_BACK, RECEIVED, TappedMessageMerger};
use super::{TapArgs, as_text};
use crate::support::names::NodeNamesById;
use crate::support::observer::observe_failure;
use crate::support::shape::json_line;
use crate::support::stdout;
use crate::{Failure, FailureClass, block_on};
use duramen_client::wire::pb::duramen::v1::{
    ClusterStatusRequest, Envelope, TapRequest, TapResponse,
};
use duramen_client::{Client, ClientError, ClientOptions, Tapped};
use duramen_model::escape::one_line;
use duramen_model::{Clock, NodeId, SystemClock};
use duramen_observe::Pattern;
use serde_json::Value;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::time::Duration;
use tokio::sync::mpsc;

/// The maximum number of tap responses waiting to be merged. At this limit the command stops reading from the taps, and
/// the nodes start to drop tapped messages.
const WAITING_MAX: usize = 1024;
/// The number of lines read ahead from each log file. Lines can be logged slightly out of order, so the buffer must be
/// large enough to sort a late line into its place.
const READ_AHEAD_LINES: usize = 16_384;

/// Writes the merged actor messages as text, as JSON or as a sequence diagram.
struct MergedActorMessageWriter {
    output: BufWriter<File>,
    names: Vec<String>,
    is_json: bool,
    is_diagram: bool,
    remaining_messages: u64,
}

impl MergedActorMessageWriter {
    /// Opens the output. `members` provides the participants' labels in a sequence diagram.
    fn open(args: &TapArgs, names: Vec<String>, members: &NodeNamesById) -> Result<Self, Failure> {
        let mut output = stdout::buffered()?;
        if args.sequence {
            stdout::check_write(output.write_all(b"sequenceDiagram\n"))?;
            for node in members.node_ids() {
                let label = NodeId(node).label();
                let name = members.full(node);
                stdout::check_write(writeln!(
                    output,
                    "    participant {label} as {}",
                    one_line(&name)
                ))?;
            }
        }
        Ok(Self {
            output,
            names,
            is_json: args.output_format.is_json(),
            is_diagram: args.sequence,
            remaining_messages: args.count.unwrap_or(u64::MAX),
        })
    }

    /// Writes a message. Returns `false` once the requested count is reached or the reader has gone away.
    fn write(&mut self, source: usize, envelope: &Envelope) -> Result<bool, Failure> {
        let name = &self.names[source];
        let line = match (self.is_diagram, self.is_json) {
            (true, _) => match arrow(envelope) {
                Some(line) => line,
                None => return Ok(true),
            },
            (false, true) => {
                let mut envelope = serde_json::to_value(envelope).unwrap_or_default();
                envelope["node"] = Value::from(name.as_str());
                json_line(&envelope)
            }
            (false, false) => as_text(envelope, Some(name)),
        };
        self.remaining_messages = self.remaining_messages.saturating_sub(1);
        Ok(stdout::check_write(self.output.write_all(line.as_bytes()))?
            && self.remaining_messages > 0)
    }

    fn flush(&mut self) -> Result<bool, Failure> {
        stdout::check_write(self.output.flush())
    }
}

/// Formats a message between replicas as a line of a Mermaid sequence diagram. For example, `Vote(1/0 n2#4->n3#7 term
/// 5, last 8/4)` becomes an arrow from n2 to n3.
fn arrow(envelope: &Envelope) -> Option<String> {
    if envelope.message != RECEIVED {
        return None;
    }
    let (kind, rest) = envelope.shown.strip_suffix(')')?.split_once('(')?;
    let (group, rest) = rest.split_once(' ')?;
    let (ends, rest) = rest.split_once(' ')?;
    let (from, to) = ends.split_once("->")?;
    let node = |replica: &str| replica.split_once('#').map(|(node, _)| node.to_owned());
    let line = format!("    {}->>{}: {kind} {group} {rest}", node(from)?, node(to)?);
    Some(format!("{}\n", one_line(&line)))
}

/// Opens a tap on one node, and returns the node's name and the tap. If the node reports the names of the cluster's
/// members, they are stored in `members`.
async fn open(
    address: &str,
    options: ClientOptions,
    request: TapRequest,
    members: &mut NodeNamesById,
) -> Result<(String, Tapped), ClientError> {
    let client = Client::connect(address, options).await?;
    let status = client.admin().cluster_status(ClusterStatusRequest {}).await;
    let name = status.ok().and_then(|status| {
        *members = NodeNamesById::in_status(&status);
        members.get(status.node).map(String::from)
    });
    let tapped = client.observer().tap(request).await?;
    Ok((name.unwrap_or_else(|| address.to_owned()), tapped))
}

/// Taps several nodes until the requested number of messages is printed, all taps have closed, or standard output is
/// closed.
pub fn tap(args: &TapArgs, addresses: &[String], request: &TapRequest) -> Result<(), Failure> {
    let options = args.secure.options()?;
    block_on(async {
        let mut members = NodeNamesById::default();
        let (names, responses) = open_all(addresses, &options, request, &mut members).await?;
        print(MergedActorMessageWriter::open(args, names, &members)?, responses).await
    })
}

/// The responses of all taps, each with the index of its source.
type TapResponseReceiver = mpsc::Receiver<(usize, TapResponse)>;

/// Opens a tap on each node. Returns the names of the tapped nodes and a channel with their responses. A node that
/// cannot be tapped is skipped with a warning.
#[allow(clippy::disallowed_methods, reason = "the task exits with the command")]
async fn open_all(
    addresses: &[String],
    options: &ClientOptions,
    request: &TapRequest,
    members: &mut NodeNamesById,
) -> Result<(Vec<String>, TapResponseReceiver), Failure> {
    let (sender, responses) = mpsc::channel(WAITING_MAX);
    let mut names = Vec::new();
    for address in addresses {
        match open(address, options.clone(), request.clone(), members).await {
            Ok((name, tapped)) => {
                tokio::spawn(forward_responses(tapped, name.clone(), names.len(), sender.clone()));
                names.push(name);
            }
            Err(error @ ClientError::Refused(_)) => return Err(observe_failure(error)),
            Err(error) => {
                eprintln!("warning: {address} is skipped: {}", one_line(&error.to_string()));
            }
        }
    }
    if names.is_empty() {
        return Err(Failure::new(FailureClass::Unavailable, "none of the nodes can be tapped")
            .advice("`duramen cluster status` shows the addresses of all nodes"));
    }
    Ok((names, responses))
}

/// Forwards the responses of one tap until it ends.
async fn forward_responses(
    mut tapped: Tapped,
    name: String,
    source: usize,
    sender: mpsc::Sender<(usize, TapResponse)>,
) {
    loop {
        let response = match tapped.next().await {
            Ok(Some(response)) => response,
            Ok(None) => return,
            Err(error) => {
                let error = one_line(&error.to_string()).into_owned();
                eprintln!("warning: the tap of {name} has ended: {error}");
                return;
            }
        };
        if sender.send((source, response)).await.is_err() {
            return;
        }
    }
}

/// Merges the messages of all taps by time, and prints them.
async fn print(
    mut writer: MergedActorMessageWriter,
    mut responses: TapResponseReceiver,
) -> Result<(), Failure> {
    let mut merge = TappedMessageMerger::new(writer.names.len());
    let mut dropped = vec![0; writer.names.len()];
    let clock = SystemClock::new();
    loop {
        let next = tokio::time::timeout(HOLD_BACK, responses.recv()).await;
        let is_over = matches!(next, Ok(None));
        let now = if is_over { Duration::MAX } else { clock.monotonic() };
        if let Ok(Some((source, response))) = next {
            note_dropped(&writer.names[source], &mut dropped[source], response.dropped);
            for envelope in response.envelopes {
                merge.push(source, envelope, now);
            }
        }
        while let Some((source, envelope)) = merge.next(now) {
            if !writer.write(source, &envelope)? {
                return writer.flush().map(drop);
            }
        }
        if !writer.flush()? || is_over {
            return Ok(());
        }
    }
}

fn note_dropped(name: &str, known: &mut u64, dropped: u64) {
    if *known == 0 && dropped > 0 {
        eprintln!(
            "warning: messages of {name} are dropped, because they are not read in time; use a \
             narrower pattern"
        );
    }
    *known = dropped;
}

/// Merges and prints the actor messages in the nodes' log files, which must be in JSON format and at trace level.
#[allow(clippy::disallowed_methods, reason = "reads the log files that the user names")]
pub fn from_logs(args: &TapArgs) -> Result<(), Failure> {
    let pattern = Pattern::new(&args.pattern).ok_or_else(|| {
        Failure::new(FailureClass::BadInput, "the pattern matches no path").advice("see --help")
    })?;
    let mut logs = Vec::new();
    for path in &args.from_log {
        let file = File::open(path)
            .map_err(|error| Failure::io(format!("cannot read {}", path.display()), &error))?;
        logs.push(Some(BufReader::new(file).lines()));
    }
    let names = args.from_log.iter().map(|path| stem(path)).collect();
    let mut writer = MergedActorMessageWriter::open(args, names, &NodeNamesById::default())?;
    let mut merge = TappedMessageMerger::new(logs.len());
    let wanted = |envelope: &Envelope| {
        pattern.covers(&envelope.path)
            && (args.messages.is_empty() || args.messages.contains(&envelope.message))
    };
    loop {
        for (source, log) in logs.iter_mut().enumerate() {
            while merge.queued_len(source) < READ_AHEAD_LINES {
                let Some(line) = log.as_mut().and_then(Iterator::next) else {
                    *log = None;
                    break;
                };
                let line = line.map_err(|error| {
                    let path = args.from_log[source].display();
                    Failure::io(format!("cannot read {path}"), &error)
                })?;
                // Skip lines that are not actor messages, and a truncated last line.
                if let Some(envelope) = parse_log_line(&line).filter(&wanted) {
                    merge.push(source, envelope, Duration::ZERO);
                }
            }
        }
        let Some((source, envelope)) = merge.next(Duration::MAX) else { break };
        if !writer.write(source, &envelope)? {
            break;
        }
    }
    writer.flush().map(drop)
}

fn stem(path: &Path) -> String {
    path.file_stem().unwrap_or_default().to_string_lossy().into_owned()
}

/// Parses an actor message from a line of a node's JSON log.
fn parse_log_line(line: &str) -> Option<Envelope> {
    let line: Value = serde_json::from_str(line).ok()?;
    let text = |key: &str| line[key].as_str().map(str::to_owned);
    let number = |key: &str| line[key].as_u64();
    let time: jiff::Timestamp = line["ts"].as_str()?.parse().ok()?;
    Some(Envelope {
        path: text("actor")?,
        message: text("message")?,
        id: number("id")?,
        cause: number("cause")?,
        request: number("request").unwrap_or_default(),
        sender: text("from").unwrap_or_default(),
        time_ms: time.as_millisecond(),
        handled_ns: number("elapsed_us").unwrap_or_default().saturating_mul(1000),
        outcome: text("outcome").unwrap_or_default(),
        shown: text("shown")?,
        ..Envelope::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_replicas_say_is_an_arrow_between_their_nodes() {
        let envelope = |shown: &str| Envelope {
            message: RECEIVED.into(),
            shown: shown.into(),
            ..Envelope::default()
        };
        assert_eq!(
            arrow(&envelope("Vote(1/0 n2#4->n3#7 term 5, last 8/4)")).unwrap(),
            "    n2->>n3: Vote 1/0 term 5, last 8/4\n"
        );
        assert_eq!(arrow(&envelope("nonsense")), None);
    }

    #[test]
    fn only_messages_are_taken_from_a_log() {
        let line = r#"{"ts":"2026-01-02T03:04:05.006Z","level":"trace","msg":"message","actor":
            "node/partitions/log/0/raft","message":"Carried","id":7,"cause":0,"request":0,"from":"",
            "elapsed_us":3,"outcome":"done","shown":"Heartbeat(1/0 n1#1->n2#2 term 1, commit 1)"}"#;
        let envelope = parse_log_line(&line.replace('\n', "")).unwrap();
        assert_eq!(
            (envelope.id, envelope.time_ms, envelope.handled_ns),
            (7, 1_767_323_045_006, 3000)
        );
        assert_eq!(parse_log_line(r#"{"ts":"2026-01-02T03:04:05.006Z","msg":"listening"}"#), None);
        assert_eq!(parse_log_line(r#"{"ts":"2026-01-02T0"#), None);
    }
}
