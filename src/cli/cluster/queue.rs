//! `duramen queue`: the work queue from a shell.

mod namespace;
mod status;

pub use status::explained;

use super::{About, Class, Consent, Failure, block_on};
use crate::cli::duration::duration;
use crate::wire::client::{ClientError, Queue};
use crate::wire::pb::duramen::v1 as pb;
use clap::{Args, Subcommand};
use pb::settled_message::Verdict;
use serde::Serialize;
use std::io::BufRead;
use std::time::Duration;

/// How long to look for a node that answers.
const PATIENCE: Duration = Duration::from_secs(20);
/// The longest wait of one request; a longer one is made of several.
const WAIT_AT_ONCE: Duration = Duration::from_secs(10);
/// Lines that are sent at a time.
const LINES_AT_ONCE: usize = 1_000;
/// Bytes that are sent at a time, but for a longer line.
const BYTES_AT_ONCE: usize = 1 << 20;

/// Arguments of `duramen queue`.
#[derive(Debug, Args)]
pub struct QueueArgs {
    #[command(subcommand)]
    action: Act,
}

#[derive(Debug, Subcommand)]
enum Act {
    /// Create, list, resize and delete namespaces.
    Namespace(namespace::NamespaceArgs),
    /// Add a message, or each line of standard input as one.
    Enqueue(Enqueue),
    /// Lease messages and print them.
    Dequeue(Dequeue),
    /// Finish leased messages.
    Ack(Ack),
    /// Return leased messages, so that they are delivered again.
    Nack(Nack),
    /// Print the next messages of a queue, which stay there.
    Peek(Peek),
    /// Show the queues of a namespace that are not empty.
    Stats(Stats),
    /// Remove the waiting messages of a queue.
    Purge(Purge),
    /// Send the messages of a dead-letter queue back to where they came from.
    Redrive(Redrive),
}

/// A queue within its namespace.
#[derive(Debug, Clone)]
struct Place {
    namespace: String,
    queue: String,
}

fn place(text: &str) -> Result<Place, String> {
    match text.split_once('/') {
        Some((namespace, queue)) if !namespace.is_empty() && !queue.is_empty() => {
            Ok(Place { namespace: namespace.into(), queue: queue.into() })
        }
        _ => Err("expected NAMESPACE/QUEUE, for example mail/welcome".into()),
    }
}

#[derive(Debug, Args)]
struct Enqueue {
    /// The queue, as NAMESPACE/QUEUE.
    #[arg(value_parser = place)]
    to: Place,
    /// The message; without one, each line of standard input is a message.
    text: Option<String>,
    /// Lower numbers are delivered first.
    #[arg(short, long, default_value_t = 0, allow_hyphen_values = true)]
    priority: i32,
    /// Deliver it only after this time.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    delay: Option<Duration>,
    /// Do not deliver it after this time.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    ttl: Option<Duration>,
    /// How often to deliver it at most, before it goes to the dead-letter queue [default: 25].
    #[arg(long, value_name = "NUMBER", default_value_t = 0, hide_default_value = true)]
    attempts: u16,
    /// Add nothing while a message with this key is in the queue.
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
    unique: String,
    /// Messages of different keys take turns.
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
    fairness: String,
    #[command(flatten)]
    about: About,
}

#[derive(Debug, Args)]
struct Dequeue {
    /// The queue, as NAMESPACE/QUEUE.
    #[arg(value_parser = place)]
    from: Place,
    /// How many messages at most.
    #[arg(short = 'n', long, default_value_t = 1)]
    limit: u32,
    /// How long to wait for a message.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "0s")]
    wait: Duration,
    /// How long other workers do not get the messages.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "30s")]
    lease: Duration,
    /// Finish the messages at once, after they are printed.
    #[arg(long)]
    ack: bool,
    #[command(flatten)]
    about: About,
}

#[derive(Debug, Args)]
struct Ack {
    /// The ids of the messages.
    #[arg(required = true)]
    ids: Vec<String>,
    #[command(flatten)]
    about: About,
}

#[derive(Debug, Args)]
struct Nack {
    /// The ids of the messages.
    #[arg(required = true)]
    ids: Vec<String>,
    /// Deliver them again only after this time.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "0s")]
    delay: Duration,
    #[command(flatten)]
    about: About,
}

#[derive(Debug, Args)]
struct Peek {
    /// The queue, as NAMESPACE/QUEUE.
    #[arg(value_parser = place)]
    queue: Place,
    /// How many messages at most.
    #[arg(short = 'n', long, default_value_t = 10)]
    limit: u32,
    #[command(flatten)]
    about: About,
}

#[derive(Debug, Args)]
struct Stats {
    /// The namespace.
    namespace: String,
    #[command(flatten)]
    about: About,
}

#[derive(Debug, Args)]
struct Purge {
    /// The queue, as NAMESPACE/QUEUE.
    #[arg(value_parser = place)]
    queue: Place,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    about: About,
}

#[derive(Debug, Args)]
struct Redrive {
    /// The dead-letter queue, as NAMESPACE/QUEUE.dead.
    #[arg(value_parser = place)]
    queue: Place,
    #[command(flatten)]
    about: About,
}

/// A message as it is printed.
#[derive(Debug, Serialize)]
struct Printed {
    id: String,
    attempt: u32,
    priority: i32,
    payload: String,
}

#[derive(Debug, Serialize)]
struct Counted {
    messages: u64,
}

/// Runs the subcommand.
pub fn run(args: QueueArgs) -> Result<(), Failure> {
    match args.action {
        Act::Namespace(args) => namespace::run(args),
        Act::Enqueue(enqueue) => self::enqueue(enqueue),
        Act::Dequeue(dequeue) => self::dequeue(dequeue),
        Act::Ack(Ack { ids, about }) => settle(&about, ids, Verdict::Done(true)),
        Act::Nack(Nack { ids, delay, about }) => {
            settle(&about, ids, Verdict::ReturnAfterMs(millis(delay)))
        }
        Act::Peek(Peek { queue: Place { namespace, queue }, limit, about }) => {
            let request = pb::PeekQueueRequest { namespace, queue, limit };
            let peeked = ask(&about, async |queue| queue.peek_queue(request.clone()).await)?;
            print(&about, peeked.messages)
        }
        Act::Stats(Stats { namespace, about }) => {
            let request = pb::DescribeQueuesRequest { namespace };
            let stats = ask(&about, async |queue| queue.describe_queues(request.clone()).await)?;
            about.shape.print(&stats, status::as_tables)
        }
        Act::Purge(Purge { queue: Place { namespace, queue }, yes, about }) => {
            let what = format!("this removes all waiting messages of {namespace}/{queue}");
            let consent = Consent::to(&what, &queue, yes)?;
            let request = pb::SweepQueueRequest { namespace, queue };
            let done = ask(&about, async |queue| queue.purge_queue(request.clone()).await)?;
            consent.tell(&format!("{} messages were removed", done.messages));
            counted(&about, done.messages, "removed")
        }
        Act::Redrive(Redrive { queue: Place { namespace, queue }, about }) => {
            if !queue.ends_with(".dead") {
                return Err(Failure::new(Class::BadInput, "this is no dead-letter queue")
                    .advice(format!("did you mean {namespace}/{queue}.dead?")));
            }
            let request = pb::SweepQueueRequest { namespace, queue };
            let done = ask(&about, async |queue| queue.redrive_queue(request.clone()).await)?;
            counted(&about, done.messages, "sent back")
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn ask<T>(
    about: &About,
    question: impl AsyncFn(&mut Queue) -> Result<T, ClientError>,
) -> Result<T, Failure> {
    let asked = about.asked_of_cluster(async |cluster| {
        cluster.ask_any(PATIENCE, async |client| question(&mut client.queue()).await).await
    });
    block_on(asked).map_err(|failure| {
        let cause = failure.cause.as_deref().unwrap_or_default();
        let is_unknown = cause.contains("no such namespace");
        if is_unknown {
            failure.advice("`duramen queue namespace list` shows all")
        } else {
            failure
        }
    })
}

fn counted(about: &About, messages: u64, done: &str) -> Result<(), Failure> {
    about.shape.print(&Counted { messages }, |_| format!("{messages} messages {done}\n"))
}

fn enqueue(args: Enqueue) -> Result<(), Failure> {
    let Place { namespace, queue } = args.to;
    let message = |payload: Vec<u8>| pb::QueueMessage {
        queue: queue.clone(),
        priority: args.priority,
        payload: payload.into(),
        delay_ms: args.delay.map_or(0, millis),
        lifetime_ms: args.ttl.map_or(0, millis),
        attempts_max: args.attempts.into(),
        unique_key: args.unique.clone(),
        fairness_key: args.fairness.clone(),
        ..pb::QueueMessage::default()
    };
    let send = |messages: Vec<pb::QueueMessage>| {
        let request = pb::EnqueueRequest { namespace: namespace.clone(), messages };
        ask(&args.about, async |queue| queue.enqueue(request.clone()).await)
    };
    if let Some(text) = &args.text {
        let done = send(vec![message(text.as_bytes().to_vec())])?;
        return args.about.shape.print(&done, |done| {
            let ids = done.messages.iter().map(|message| match message.existed {
                true => format!("{} (it was there already)\n", message.id),
                false => format!("{}\n", message.id),
            });
            ids.collect()
        });
    }
    let (mut count, mut lines) = (0, std::io::stdin().lock().split(b'\n'));
    loop {
        let (mut messages, mut bytes) = (Vec::new(), 0);
        while messages.len() < LINES_AT_ONCE && bytes < BYTES_AT_ONCE {
            let Some(line) = lines.next() else { break };
            let mut line =
                line.map_err(|error| Failure::io("cannot read standard input", &error))?;
            line.pop_if(|last| *last == b'\r');
            bytes += line.len();
            messages.push(message(line));
        }
        if messages.is_empty() {
            return counted(&args.about, count, "enqueued");
        }
        let done = send(messages)?;
        count += done.messages.iter().filter(|message| !message.existed).count() as u64;
    }
}

fn dequeue(args: Dequeue) -> Result<(), Failure> {
    let Dequeue { from: Place { namespace, queue }, limit, wait, lease, ack, about } = args;
    let mut left = wait;
    let messages = loop {
        let at_once = left.min(WAIT_AT_ONCE);
        left -= at_once;
        let (namespace, queue) = (namespace.clone(), queue.clone());
        let (wait_ms, lease_ms) = (millis(at_once), millis(lease));
        let request = pb::DequeueRequest { namespace, queue, limit, wait_ms, lease_ms };
        let answer = ask(&about, async |queue| queue.dequeue(request.clone()).await)?;
        if !answer.messages.is_empty() || left.is_zero() {
            break answer.messages;
        }
    };
    let ids: Vec<String> = messages.iter().map(|message| message.id.clone()).collect();
    print(&about, messages)?;
    if ids.is_empty() {
        return Err(Failure::new(Class::Temporary, "no message is ready")
            .advice("give --wait; `duramen queue stats NAMESPACE` shows what there is"));
    }
    if ack { settle_quietly(&about, ids, Verdict::Done(true)).map(drop) } else { Ok(()) }
}

/// Prints each message on a line.
fn print(about: &About, messages: Vec<pb::DeliveredMessage>) -> Result<(), Failure> {
    for pb::DeliveredMessage { id, attempt, message, .. } in messages {
        let message = message.unwrap_or_default();
        let payload = String::from_utf8_lossy(&message.payload).into_owned();
        let message = Printed { id, attempt, priority: message.priority, payload };
        about.shape.print(&message, |message| format!("{} {}\n", message.id, message.payload))?;
    }
    Ok(())
}

fn settle_quietly(about: &About, ids: Vec<String>, verdict: Verdict) -> Result<Vec<bool>, Failure> {
    let messages = ids.into_iter();
    let messages = messages.map(|id| pb::SettledMessage {
        id,
        attempt: 0,
        verdict: Some(verdict),
        produce: None,
    });
    let request = pb::SettleRequest { messages: messages.collect() };
    Ok(ask(about, async |queue| queue.settle(request.clone()).await)?.settled)
}

fn settle(about: &About, ids: Vec<String>, verdict: Verdict) -> Result<(), Failure> {
    let settled = settle_quietly(about, ids.clone(), verdict)?;
    let without_effect = ids.iter().zip(&settled).filter(|(_, settled)| !**settled);
    for (id, _) in without_effect {
        eprintln!("note: {id} is no leased message any more");
    }
    let count = settled.iter().filter(|settled| **settled).count() as u64;
    counted(about, count, "settled")
}
