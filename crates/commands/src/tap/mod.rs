//! `duramen tap`: prints the messages of a running node as they are handled, or draws one client request as a sequence
//! diagram.

mod merge;
mod multi_node;
mod sequence;

use crate::support::address::addresses;
use crate::support::duration::duration;
use crate::support::observer::{connect, diagnose_client_error, observe_failure};
use crate::support::path::path;
use crate::support::secure::ClientArgs;
use crate::support::shape::{OutputFormatArgs, json_line};
use crate::support::stdout;
use crate::support::table::time;
use crate::{Failure, FailureClass, NodeAddress, block_on};
use clap::Args;
use duramen_client::Tapped;
use duramen_client::wire::pb::duramen::v1::{Envelope, TapRequest};
use duramen_model::Timestamp;
use duramen_model::escape::one_line;
use duramen_ops::logger::rfc3339;
use sequence::SequenceDiagramBuilder;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::PathBuf;
use std::time::Duration;

/// The number of actor messages that the node buffers for this command when it draws a diagram. The buffer must hold
/// the messages of the drawn request and of all concurrent requests.
const SEQUENCE_QUEUE: u32 = 32_768;

/// Arguments of `duramen tap`.
#[derive(Debug, Args)]
#[command(after_help = "\
A message is printed when its handler has returned, and a request again with its response. Messages
that are not read in time are dropped and counted: a tap never slows the node.")]
pub struct TapArgs {
    /// The actors to watch, for example 'partitions/**/log'. Matching a suffix of the path is enough, descendants are
    /// included, and '**' matches all actors.
    #[arg(value_name = "PATH-GLOB")]
    pattern: String,
    /// Print only messages of this type, for example Append; can be repeated.
    #[arg(short, long = "message", value_name = "TYPE")]
    messages: Vec<String>,
    /// Print only messages whose handling or response took longer than this, for example 5ms.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    slower_than: Option<Duration>,
    /// Print only one of every N messages.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    sample: Option<u64>,
    /// Stop after this many messages.
    #[arg(short = 'n', long, value_name = "COUNT")]
    count: Option<u64>,
    /// Draw the actor messages of one client request as a Mermaid sequence diagram, and exit. With --slower-than, draw
    /// the first request that exceeds that time. If several nodes are tapped, the diagram instead shows the messages
    /// between their replicas, as they arrive.
    #[arg(long, conflicts_with_all = ["messages", "sample", "json", "table"])]
    sequence: bool,
    #[command(flatten)]
    output_format: OutputFormatArgs,
    /// gRPC addresses of the nodes to tap. The output of several nodes is merged in time order. The line for receiving
    /// a message is delayed by up to 5 s, so that it follows the line for sending it [env: DURAMEN_ADDR] [default:
    /// 127.0.0.1:8400].
    #[arg(
        long,
        visible_alias = "rpc-addr",
        value_name = "HOST:PORT[,HOST:PORT...]",
        value_delimiter = ','
    )]
    addr: Vec<String>,
    #[command(flatten)]
    secure: ClientArgs,
    /// Read the messages from log files instead. The nodes must have written them as JSON at trace level.
    #[arg(
        long,
        value_name = "FILE[,FILE...]",
        value_delimiter = ',',
        value_parser = path(),
        conflicts_with_all = ["slower_than", "sample"]
    )]
    from_log: Vec<PathBuf>,
}

/// Taps messages until the requested number is printed, or standard output is closed.
pub fn run(args: &TapArgs) -> Result<(), Failure> {
    if args.count == Some(0) {
        return Ok(());
    }
    if !args.from_log.is_empty() {
        return multi_node::from_logs(args);
    }
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    let mut request = TapRequest {
        pattern: args.pattern.clone(),
        messages: args.messages.clone(),
        slower_than_us: args.slower_than.map_or(0, micros),
        sample: args.sample.unwrap_or(1),
        queue_len: 0,
    };
    if args.sequence {
        // Turn the node's duration filter off, because a diagram needs the fast messages of a slow request too.
        request.slower_than_us = 0;
        request.queue_len = SEQUENCE_QUEUE;
    }
    let addresses = addresses(&args.addr);
    let [address] = &addresses[..] else { return multi_node::tap(args, &addresses, &request) };
    let node = NodeAddress::one(address.clone(), args.secure.clone());
    block_on(async {
        let mut observer = connect(&node).await?;
        let tapped = match observer.tap(request).await {
            Ok(tapped) => tapped,
            Err(error) => return Err(diagnose_client_error(&node, error).await),
        };
        if args.sequence { sequence(args, tapped).await } else { follow(args, tapped).await }
    })
}

async fn follow(args: &TapArgs, mut tapped: Tapped) -> Result<(), Failure> {
    let mut output = stdout::buffered()?;
    let is_json = args.output_format.is_json();
    let mut left = args.count.unwrap_or(u64::MAX);
    let mut lost = DroppedMessageCount::default();
    let outcome = loop {
        let response = match tapped.next().await {
            Ok(Some(response)) => response,
            Ok(None) => break Ok(()),
            Err(error) => break Err(observe_failure(error)),
        };
        for warning in response.warnings {
            eprintln!("warning: {}", one_line(&warning));
        }
        lost.note(response.dropped);
        for envelope in response.envelopes.iter().take(usize::try_from(left).unwrap_or(usize::MAX))
        {
            let line = if is_json { json_line(envelope) } else { as_text(envelope, None) };
            if !print(&mut output, &line)? {
                return Ok(());
            }
        }
        if !stdout::check_write(output.flush())? {
            return Ok(());
        }
        left = left.saturating_sub(response.envelopes.len() as u64);
        if left == 0 {
            break Ok(());
        }
    };
    lost.report();
    outcome
}

async fn sequence(args: &TapArgs, mut tapped: Tapped) -> Result<(), Failure> {
    let slower_than = args.slower_than.unwrap_or_default();
    let mut sequencer = SequenceDiagramBuilder::new(slower_than);
    while let Some(response) = tapped.next().await.map_err(observe_failure)? {
        for envelope in response.envelopes {
            if let Some(diagram) = sequencer.add_message(envelope) {
                return stdout::write_text(&diagram);
            }
        }
    }
    Err(Failure::new(FailureClass::Temporary, "the tap closed before a request completed")
        .advice("repeat the command while a client appends records"))
}

fn print(output: &mut BufWriter<File>, line: &str) -> Result<bool, Failure> {
    stdout::check_write(output.write_all(line.as_bytes()))
}

/// Counts the tapped messages that the node has dropped. The first drop prints a warning, and the total is printed when
/// the command ends.
#[derive(Debug, Default)]
struct DroppedMessageCount(u64);

impl DroppedMessageCount {
    fn note(&mut self, dropped: u64) {
        if self.0 == 0 && dropped > 0 {
            eprintln!(
                "warning: messages are dropped, because they are not read in time; use a narrower \
                 pattern"
            );
        }
        self.0 = dropped;
    }

    fn report(&self) {
        if self.0 > 0 {
            eprintln!("{} messages were dropped", self.0);
        }
    }
}

/// Formats a message as one line: the time, the node (if there are several), the receiver and the message, then its
/// cause and request, and finally its outcome and timings.
fn as_text(envelope: &Envelope, node: Option<&str>) -> String {
    let Envelope { path, message, id, cause, request, sender, .. } = envelope;
    let at = rfc3339(Timestamp(envelope.time_ms));
    let node = node.map(|node| format!("{node}  ")).unwrap_or_default();
    let mut line = format!("{at}  {node}{path}  {message} {id}");
    let mut add = |text: String| {
        line.push_str("  ");
        line.push_str(&text);
    };
    if *cause > 0 {
        add(format!("cause {cause}"));
    }
    if *request > 0 {
        add(format!("request {request}"));
    }
    match (&envelope.answer, envelope.answered_after_ns) {
        (Some(answer), Some(after)) => add(format!("responded {answer} after {}", time(after))),
        _ => {
            if !sender.is_empty() && sender != path {
                add(format!("from {sender}"));
            }
            add(format!("waited {}", time(envelope.waited_ns)));
            add(format!("{} in {}", envelope.outcome, time(envelope.handled_ns)));
        }
    }
    if !envelope.shown.is_empty() && envelope.shown != *message {
        add(envelope.shown.clone());
    }
    line = one_line(&line).into_owned();
    line.push('\n');
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    fn envelope() -> Envelope {
        Envelope {
            path: "node/log".into(),
            message: "Append".into(),
            id: 12,
            cause: 11,
            sender: "node/raft".into(),
            waited_ns: 5000,
            handled_ns: 900,
            outcome: "done".into(),
            shown: "Append(number 3)".into(),
            ..Default::default()
        }
    }

    #[test]
    fn a_line_tells_whose_message_it_is_and_how_it_went() {
        assert_eq!(
            as_text(&envelope(), None),
            "1970-01-01T00:00:00.000Z  node/log  Append 12  cause 11  from node/raft  \
             waited 5 µs  done in 900 ns  Append(number 3)\n"
        );
    }

    #[test]
    fn an_answer_tells_only_that() {
        let answer = Envelope {
            answer: Some("ok".into()),
            answered_after_ns: Some(1_200_000),
            request: 7,
            shown: String::new(),
            ..envelope()
        };
        let line = as_text(&answer, Some("n2"));
        assert!(line.starts_with("1970-01-01T00:00:00.000Z  n2  node/log  Append 12"), "{line}");
        assert!(line.ends_with("cause 11  request 7  responded ok after 1.20 ms\n"), "{line}");
    }
}
