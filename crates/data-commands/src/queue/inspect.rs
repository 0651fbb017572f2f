//! `duramen queue peek`, `show`, `redrive` and `delete`: inspect messages and handle dead letters.

use super::message_output::{self, print_with_details};
use clap::Args;
use duramen_api::queue::{DEAD_SUFFIX, MessageId};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_commands::queue::{
    NamespacedQueueName, change, print_message_count, queue_path, send_idempotent,
};
use duramen_commands::support::admin::ClusterCommonArgs;
use duramen_commands::support::consent::UserConfirmation;
use duramen_commands::{Failure, FailureClass};
use duramen_model::DetailedReason;
use duramen_model::escape::one_line;
use std::collections::HashSet;

/// The maximum number of delayed or leased messages that the command lists with one request.
const PAGE_MAX: u32 = 1_000;

#[derive(Debug, Args)]
pub(super) struct QueuePeekArgs {
    /// The queue, as NAMESPACE/QUEUE.
    #[arg(value_parser = queue_path)]
    queue: NamespacedQueueName,
    /// Maximum number of messages to print.
    #[arg(short = 'n', long, default_value_t = 10)]
    limit: u32,
    /// Print delayed messages, which are not yet due, instead of ready ones.
    #[arg(long, conflicts_with = "leased")]
    delayed: bool,
    /// Print messages that workers have leased, instead of ready ones.
    #[arg(long)]
    leased: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
pub(super) struct QueueShowArgs {
    /// The id of the message.
    id: MessageId,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
pub(super) struct QueueRedriveArgs {
    /// The dead-letter queue, as NAMESPACE/QUEUE.dead.
    #[arg(value_parser = queue_path, required_unless_present = "id")]
    queue: Option<NamespacedQueueName>,
    /// Redrive only the message with this id.
    #[arg(long)]
    id: Option<MessageId>,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
pub(super) struct QueueDeleteArgs {
    /// The id of the message.
    id: MessageId,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

pub(super) fn peek(args: QueuePeekArgs) -> Result<(), Failure> {
    let QueuePeekArgs {
        queue: NamespacedQueueName { namespace, queue },
        limit,
        delayed,
        leased,
        common,
    } = args;
    if delayed || leased {
        let request = pb::ListMessagesRequest { namespace, queue, leased, limit: 0, from: None };
        return list(&common, request, limit.max(1));
    }
    let request = pb::PeekQueueRequest { namespace, queue, limit };
    let peeked = send_idempotent(&common, async |queue| queue.peek_queue(request.clone()).await)?;
    print_with_details(&common, &peeked.messages).map(drop)
}

/// Prints messages page by page. Requests one message more than `limit`, to detect whether there are more.
fn list(
    common: &ClusterCommonArgs,
    mut request: pb::ListMessagesRequest,
    limit: u32,
) -> Result<(), Failure> {
    let mut seen = HashSet::new();
    let mut left = limit as usize;
    loop {
        request.limit = u32::try_from(left + 1).map_or(PAGE_MAX, |wanted| wanted.min(PAGE_MAX));
        let mut page =
            send_idempotent(common, async |queue| queue.list_messages(request.clone()).await)?;
        // Skip duplicates: a message appears on a later page again if its lease was extended in the meantime.
        page.messages.retain(|message| seen.insert(message.id.clone()));
        let (wanted, more) = page.messages.split_at(left.min(page.messages.len()));
        if print_with_details(common, wanted)? < wanted.len() {
            return Ok(());
        }
        if !more.is_empty() {
            eprintln!("note: there are more than {limit}: a larger --limit prints them");
        }
        if !more.is_empty() || page.next.is_none() {
            return Ok(());
        }
        left -= wanted.len();
        request.from = page.next;
    }
}

pub(super) fn show(QueueShowArgs { id, common }: QueueShowArgs) -> Result<(), Failure> {
    message_output::show(&common, &get(&common, id)?)
}

pub(super) fn redrive(
    QueueRedriveArgs { queue, id, common }: QueueRedriveArgs,
) -> Result<(), Failure> {
    let (namespace, queue) = queue.map(|path| (path.namespace, path.queue)).unwrap_or_default();
    if !queue.is_empty() && !queue.ends_with(DEAD_SUFFIX) {
        return Err(Failure::new(FailureClass::BadInput, "this is not a dead-letter queue")
            .advice(format!("did you mean {namespace}/{queue}.dead?")));
    }
    let done = if let Some(id) = id {
        let request = pb::MessageRequest { namespace, queue, id: id.to_string() };
        change(&common, async |queue| queue.redrive_message(request.clone()).await)
            .map_err(with_message_advice)?
    } else {
        let request = pb::SweepQueueRequest { namespace, queue };
        change(&common, async |queue| queue.redrive_queue(request.clone()).await)?
    };
    print_message_count(&common, done.messages, "sent back")
}

pub(super) fn delete(QueueDeleteArgs { id, yes, common }: QueueDeleteArgs) -> Result<(), Failure> {
    let pb::DeliveredMessage { namespace, current_queue: queue, .. } = get(&common, id)?;
    let what = format!("this removes message {id} of {namespace}/{}", one_line(&queue));
    let consent = UserConfirmation::obtain(&what, &queue, yes)?;
    // Name the queue in the request, so that a dead letter that was redriven in the meantime is not deleted.
    let request = pb::MessageRequest { namespace, queue, id: id.to_string() };
    let done = change(&common, async |queue| queue.delete_message(request.clone()).await)
        .map_err(with_message_advice)?;
    consent.print_note(&format!("message {id} was removed"));
    print_message_count(&common, done.messages, "removed")
}

fn get(common: &ClusterCommonArgs, id: MessageId) -> Result<pb::DeliveredMessage, Failure> {
    let request = pb::MessageRequest { id: id.to_string(), ..pb::MessageRequest::default() };
    send_idempotent(common, async |queue| queue.get_message(request.clone()).await)
        .map_err(with_message_advice)
}

/// If the node's error is about a queue message, replaces the default advice, which refers to topics and nodes, with
/// advice on finding messages.
fn with_message_advice(failure: Failure) -> Failure {
    if !failure.has_reason(DetailedReason::QueueMessage) {
        return failure;
    }
    failure.advice("`duramen queue peek NAMESPACE/QUEUE.dead` lists dead letters, `duramen queue show ID` shows a message")
}
