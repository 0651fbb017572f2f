//! `duramen queue namespace`, `stats` and `purge`, and the request helpers that all subcommands of `duramen queue`
//! share. The subcommands that handle messages are in the crate `duramen-data-commands`.

pub mod namespace;
mod status;

pub(crate) use status::explain_queue;

use crate::support::admin::{ClusterCommonArgs, admin_failure, change_failed, with_admin_timeout};
use crate::support::consent::UserConfirmation;
use crate::{Failure, block_on};
use clap::Args;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{ClientError, ClusterClient, Queue};
use duramen_model::DetailedReason;
use serde::Serialize;
use std::time::Duration;

/// The maximum time to spend finding a reachable node.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// A queue within its namespace.
#[derive(Debug, Clone)]
pub struct NamespacedQueueName {
    pub namespace: String,
    pub queue: String,
}

/// Parses `NAMESPACE/QUEUE`.
pub fn queue_path(text: &str) -> Result<NamespacedQueueName, String> {
    match text.split_once('/') {
        Some((namespace, queue)) if !namespace.is_empty() && !queue.is_empty() => {
            Ok(NamespacedQueueName { namespace: namespace.into(), queue: queue.into() })
        }
        _ => Err("expected NAMESPACE/QUEUE, for example mail/welcome".into()),
    }
}

#[derive(Debug, Args)]
pub struct QueueStatsArgs {
    /// The namespace.
    namespace: String,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
pub struct QueuePurgeArgs {
    /// The queue, as NAMESPACE/QUEUE.
    #[arg(value_parser = queue_path)]
    queue: NamespacedQueueName,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Serialize)]
struct AffectedMessageCount {
    messages: u64,
}

/// Prints statistics for each non-empty queue in a namespace.
pub fn stats(QueueStatsArgs { namespace, common }: QueueStatsArgs) -> Result<(), Failure> {
    let request = pb::DescribeQueuesRequest { namespace };
    let stats =
        send_idempotent(&common, async |queue| queue.describe_queues(request.clone()).await)?;
    common.output_format.print(&stats, status::as_tables)
}

/// Removes the waiting messages of a queue.
pub fn purge(QueuePurgeArgs { queue, yes, common }: QueuePurgeArgs) -> Result<(), Failure> {
    let NamespacedQueueName { namespace, queue } = queue;
    let what = format!("this removes all waiting messages of {namespace}/{queue}");
    let consent = UserConfirmation::obtain(&what, &queue, yes)?;
    let request = pb::SweepQueueRequest { namespace, queue };
    let done = change(&common, async |queue| queue.purge_queue(request.clone()).await)?;
    consent.print_note(&format!("{} messages were removed", done.messages));
    print_message_count(&common, done.messages, "removed")
}

/// Sends an idempotent request, which is safe to retry.
pub fn send_idempotent<T>(
    common: &ClusterCommonArgs,
    request: impl AsyncFn(&mut Queue) -> Result<T, ClientError>,
) -> Result<T, Failure> {
    block_on(with_admin_timeout(async {
        send_idempotent_with(&common.cluster.connect(None).await?, request).await
    }))
}

/// Like [`send_idempotent`], but uses an existing connection to the cluster.
pub async fn send_idempotent_with<T>(
    cluster: &ClusterClient,
    request: impl AsyncFn(&mut Queue) -> Result<T, ClientError>,
) -> Result<T, Failure> {
    let response =
        cluster.ask_any(RETRY_TIMEOUT, async |client| request(&mut client.queue()).await);
    with_queue_advice(async { response.await.map_err(admin_failure) }).await
}

/// Sends a request that is not idempotent. If the outcome is unknown, the request is not retried, because it could
/// take effect twice.
pub fn change<T>(
    common: &ClusterCommonArgs,
    request: impl AsyncFn(&mut Queue) -> Result<T, ClientError>,
) -> Result<T, Failure> {
    block_on(with_admin_timeout(async {
        send_change_with(&common.cluster.connect(None).await?, request).await
    }))
}

/// Like [`change`], but uses an existing connection to the cluster.
pub async fn send_change_with<T>(
    cluster: &ClusterClient,
    request: impl AsyncFn(&mut Queue) -> Result<T, ClientError>,
) -> Result<T, Failure> {
    let changed =
        cluster.change_at_any(RETRY_TIMEOUT, async |client| request(&mut client.queue()).await);
    with_queue_advice(async { changed.await.map_err(change_failed) }).await
}

async fn with_queue_advice<T>(
    response: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    with_admin_timeout(response).await.map_err(|failure| {
        if failure.has_reason(DetailedReason::UnknownNamespace) {
            failure.advice("`duramen queue namespace list` shows all namespaces")
        } else {
            failure
        }
    })
}

/// Prints how many messages a command has affected.
pub fn print_message_count(
    common: &ClusterCommonArgs,
    messages: u64,
    done: &str,
) -> Result<(), Failure> {
    let noun = if messages == 1 { "message" } else { "messages" };
    common
        .output_format
        .print(&AffectedMessageCount { messages }, |_| format!("{messages} {noun} {done}\n"))
}
