//! `duramen queue`: uses the work queue from a shell.
//!
//! Start reading at `run`, which dispatches the subcommands. Those that handle no messages (`namespace`, `stats` and
//! `purge`) are in [`duramen_commands::queue`].

mod inspect;
mod lines;
mod message_output;
mod work;

use clap::{Args, Subcommand};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_commands::queue::{
    NamespacedQueueName, QueuePurgeArgs, QueueStatsArgs, change, namespace, print_message_count,
    purge, queue_path, send_idempotent, stats,
};
use duramen_commands::support::admin::ClusterCommonArgs;
use duramen_commands::support::duration::duration;
use duramen_commands::{Failure, FailureClass};
use duramen_model::escape;
use message_output::print;
use pb::settled_message::Verdict;
use std::time::Duration;

/// The maximum wait of one dequeue request. A longer wait is split into several requests.
const LONG_POLL_MAX: Duration = Duration::from_secs(10);

/// Arguments of `duramen queue`.
#[derive(Debug, Args)]
pub struct QueueArgs {
    #[command(subcommand)]
    action: QueueSubcommand,
}

#[derive(Debug, Subcommand)]
enum QueueSubcommand {
    /// Create, list, resize and delete namespaces.
    Namespace(namespace::NamespaceArgs),
    /// Add one message, or one message per line of standard input.
    Enqueue(EnqueueArgs),
    /// Lease messages and print them.
    Dequeue(DequeueArgs),
    /// Run a command for each message, until Ctrl-C.
    Work(work::WorkArgs),
    /// Acknowledge leased messages as processed.
    Ack(AckArgs),
    /// Return leased messages, so that they are delivered again.
    Nack(NackArgs),
    /// Print the next messages of a queue without leasing or removing them.
    Peek(inspect::QueuePeekArgs),
    /// Show one message: its queue, its state and its last error.
    Show(inspect::QueueShowArgs),
    /// Show statistics for the non-empty queues of a namespace.
    Stats(QueueStatsArgs),
    /// Remove the waiting messages of a queue.
    Purge(QueuePurgeArgs),
    /// Move the messages of a dead-letter queue back to their original queue.
    Redrive(inspect::QueueRedriveArgs),
    /// Remove one message.
    Delete(inspect::QueueDeleteArgs),
}

#[derive(Debug, Args)]
struct EnqueueArgs {
    /// The queue, as NAMESPACE/QUEUE.
    #[arg(value_parser = queue_path)]
    to: NamespacedQueueName,
    /// The message; without one, each line of standard input is a message.
    text: Option<String>,
    /// Message priority; lower numbers are delivered first.
    #[arg(short, long, default_value_t = 0, allow_hyphen_values = true)]
    priority: i32,
    /// Delay before the message can be delivered.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    delay: Option<Duration>,
    /// Time to live; the message is not delivered after it expires.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    ttl: Option<Duration>,
    /// Maximum number of delivery attempts before the message moves to the dead-letter queue [default: 25].
    #[arg(long, value_name = "NUMBER", default_value_t = 0, hide_default_value = true)]
    attempts: u16,
    /// Deduplication key; nothing is added while a message with the same key is in the queue.
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
    unique: String,
    /// Fairness key; delivery alternates between messages with different keys.
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
    fairness: String,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
struct DequeueArgs {
    /// The queue, as NAMESPACE/QUEUE.
    #[arg(value_parser = queue_path)]
    from: NamespacedQueueName,
    /// Maximum number of messages to lease.
    #[arg(short = 'n', long, default_value_t = 1)]
    limit: u32,
    /// Maximum time to wait for a message.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "0s")]
    wait: Duration,
    /// Lease duration (visibility timeout), during which other workers do not receive the messages.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "30s")]
    lease: Duration,
    /// Acknowledge the messages immediately after printing them.
    #[arg(long)]
    ack: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
struct AckArgs {
    /// The ids of the messages.
    #[arg(required = true)]
    ids: Vec<String>,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
struct NackArgs {
    /// The ids of the messages.
    #[arg(required = true)]
    ids: Vec<String>,
    /// Delay before the messages are redelivered.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "0s")]
    delay: Duration,
    /// The delivery attempt to return, as printed by `duramen queue dequeue`. A message that has since been
    /// redelivered to another worker is not returned [default: 1].
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    attempt: Option<u32>,
    /// End the current lease, whichever worker holds it.
    #[arg(long, conflicts_with = "attempt")]
    force: bool,
    /// The reason for the failure. A message in the dead-letter queue shows its last error.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    error: Option<String>,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

/// Runs the subcommand.
pub fn run(args: QueueArgs) -> Result<(), Failure> {
    match args.action {
        QueueSubcommand::Namespace(args) => namespace::run(args),
        QueueSubcommand::Enqueue(enqueue) => self::enqueue(enqueue),
        QueueSubcommand::Dequeue(dequeue) => self::dequeue(dequeue),
        QueueSubcommand::Work(args) => work::run(args),
        QueueSubcommand::Ack(AckArgs { ids, common }) => {
            settle(&common, ids, &build_settlement(String::new(), 0, Verdict::Done(true)))
        }
        QueueSubcommand::Nack(NackArgs { ids, delay, attempt, force, error, common }) => {
            let verdict = Verdict::ReturnAfterMs(millis(delay));
            let returned = build_settlement(String::new(), attempt.unwrap_or_default(), verdict);
            settle(
                &common,
                ids,
                &pb::SettledMessage { error: error.unwrap_or_default(), force, ..returned },
            )
        }
        QueueSubcommand::Peek(peek) => inspect::peek(peek),
        QueueSubcommand::Show(show) => inspect::show(show),
        QueueSubcommand::Redrive(redrive) => inspect::redrive(redrive),
        QueueSubcommand::Delete(delete) => inspect::delete(delete),
        QueueSubcommand::Stats(args) => stats(args),
        QueueSubcommand::Purge(args) => purge(args),
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        eprintln!("warning: {}", escape::one_line(warning));
    }
}

fn enqueue(args: EnqueueArgs) -> Result<(), Failure> {
    let NamespacedQueueName { namespace, queue } = args.to;
    let message = pb::QueueMessage {
        queue,
        priority: args.priority,
        delay_ms: args.delay.map_or(0, millis),
        lifetime_ms: args.ttl.map_or(0, millis),
        attempts_max: args.attempts.into(),
        unique_key: args.unique,
        fairness_key: args.fairness,
        ..pb::QueueMessage::default()
    };
    let Some(text) = args.text else { return lines::enqueue(&args.common, namespace, message) };
    let messages = vec![pb::QueueMessage { payload: text.into(), ..message }];
    let request = pb::EnqueueRequest { namespace, messages };
    let done = change(&args.common, async |queue| queue.enqueue(request.clone()).await)?;
    warn(&done.warnings);
    args.common.output_format.print(&done, |done| {
        let ids = done.messages.iter().map(|message| {
            if message.existed {
                format!("{} (already enqueued)\n", message.id)
            } else {
                format!("{}\n", message.id)
            }
        });
        ids.collect()
    })
}

fn dequeue(args: DequeueArgs) -> Result<(), Failure> {
    let DequeueArgs {
        from: NamespacedQueueName { namespace, queue },
        limit,
        wait,
        lease,
        ack,
        common,
    } = args;
    let mut left = wait;
    let messages = loop {
        let at_once = left.min(LONG_POLL_MAX);
        left -= at_once;
        let namespace = namespace.clone();
        let queue = queue.clone();
        let wait_ms = millis(at_once);
        let lease_ms = millis(lease);
        let request =
            pb::DequeueRequest { namespace, queue, limit, wait_ms, lease_ms, ..Default::default() };
        let response =
            send_idempotent(&common, async |queue| queue.dequeue(request.clone()).await)?;
        if !response.messages.is_empty() || left.is_zero() {
            break response.messages;
        }
    };
    if messages.is_empty() {
        return Err(Failure::new(FailureClass::Temporary, "no message is ready")
            .advice("give --wait; `duramen queue stats NAMESPACE` shows the message counts"));
    }
    let printed = print(&common, &messages)?;
    // Release the messages that could not be printed, so that they are delivered again.
    let settled = messages.into_iter().enumerate().filter_map(|(number, message)| {
        let is_printed = number < printed;
        let verdict = if is_printed { Verdict::Done(true) } else { Verdict::Release(true) };
        (ack || !is_printed).then(|| build_settlement(message.id, message.attempt, verdict))
    });
    let request = pb::SettleRequest { messages: settled.collect() };
    if request.messages.is_empty() {
        return Ok(());
    }
    send_idempotent(&common, async |queue| queue.settle(request.clone()).await).map(drop)
}

fn build_settlement(id: String, attempt: u32, verdict: Verdict) -> pb::SettledMessage {
    pb::SettledMessage { id, attempt, verdict: Some(verdict), ..Default::default() }
}

/// Sends an ack or a nack for each of the message `ids`. `template` specifies which, and supplies the other fields.
fn settle(
    common: &ClusterCommonArgs,
    ids: Vec<String>,
    template: &pb::SettledMessage,
) -> Result<(), Failure> {
    let messages = ids.iter().map(|id| pb::SettledMessage { id: id.clone(), ..template.clone() });
    let request = pb::SettleRequest { messages: messages.collect() };
    let pb::SettleResponse { settled, .. } =
        send_idempotent(common, async |queue| queue.settle(request.clone()).await)?;
    let without_effect = ids.iter().zip(&settled).filter(|(_, settled)| !**settled);
    let is_nack = template.verdict != Some(Verdict::Done(true));
    let hint = if is_nack && template.attempt == 0 && !template.force {
        ". If it was redelivered, pass --attempt NUMBER, or --force"
    } else {
        ""
    };
    for (id, _) in without_effect {
        eprintln!("note: no effect on {id}: it is done, or its lease has expired{hint}");
    }
    let count = settled.iter().filter(|settled| **settled).count() as u64;
    print_message_count(common, count, "settled")
}
