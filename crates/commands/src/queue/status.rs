//! Formats the output of `duramen queue stats` and `duramen explain queue`.

use super::{NamespacedQueueName, send_idempotent};
use crate::support::admin::ClusterCommonArgs;
use crate::support::table::{align, dash};
use crate::{Failure, FailureClass};
use duramen_api::queue::DEAD_SUFFIX;
use duramen_client::wire::pb::duramen::v1 as pb;
use std::time::Duration;

pub(super) fn as_tables(stats: &pb::DescribeQueuesResponse) -> String {
    if stats.shards.is_empty() {
        return as_table(stats);
    }
    let mut rows = vec![["SHARD", "MESSAGES", "STATE"].map(String::from).to_vec()];
    rows.extend(stats.shards.iter().map(|pb::ShardStatus { shard, draining, messages, error }| {
        let state = if *draining { "draining" } else { "active" };
        match error.as_str() {
            "" => vec![shard.to_string(), messages.to_string(), state.into()],
            _ => vec![
                shard.to_string(),
                dash(),
                format!("unavailable, and not counted above: {error}"),
            ],
        }
    }));
    format!("{}\n{}", as_table(stats), align(&rows))
}

fn as_table(stats: &pb::DescribeQueuesResponse) -> String {
    if stats.queues.is_empty() {
        let is_whole = stats.shards.iter().all(|shard| shard.error.is_empty());
        let which = if is_whole { "all queues" } else { "the available shards" };
        return format!("{which} are empty\n");
    }
    let names = ["QUEUE", "READY", "DELAYED", "LEASED", "WAITING WORKERS", "READY FOR", "NEXT IN"];
    let mut rows = vec![names.map(String::from).to_vec()];
    let time = |millis: Option<u64>| {
        millis.map_or_else(dash, |millis| {
            format!("{:.1}s", Duration::from_millis(millis).as_secs_f64())
        })
    };
    rows.extend(stats.queues.iter().map(|queue| {
        let counts = [queue.ready, queue.delayed, queue.leased, queue.waiting_workers];
        let mut row = vec![queue.queue.clone()];
        row.extend(counts.map(|count| count.to_string()));
        row.extend([time(queue.ready_for_ms), time(queue.next_in_ms)]);
        row
    }));
    align(&rows)
}

/// Explains from a queue's statistics why its workers receive no messages.
pub fn explain_queue(path: &str, common: &ClusterCommonArgs) -> Result<pb::Explanation, Failure> {
    let NamespacedQueueName { namespace, queue } =
        super::queue_path(path).map_err(|error| Failure::new(FailureClass::BadInput, error))?;
    let request = pb::DescribeQueuesRequest { namespace };
    let stats =
        send_idempotent(common, async |queue| queue.describe_queues(request.clone()).await)?;
    let status = |name: &str| {
        stats.queues.iter().find(|status| status.queue == name).cloned().unwrap_or_default()
    };
    let dead = status(&format!("{queue}{DEAD_SUFFIX}"));
    let known = with_dead_letters(explanation(path, status(&queue)), path, &dead);
    let away = stats.shards.iter().find(|shard| !shard.error.is_empty());
    let Some(pb::ShardStatus { shard, error, .. }) = away else { return Ok(known) };
    let rest = &known.sentence;
    Ok(pb::Explanation {
        reason: "shard_away".into(),
        sentence: format!(
            "shard {shard} delivers nothing ({error}). In the available shards, {rest}"
        ),
        advice: "`duramen cluster status` shows which nodes and partitions are missing".into(),
        ..known
    })
}

/// Adds the number of dead letters to the text of an explanation. The `reason` field is left unchanged, because it must
/// still say why workers receive no messages.
fn with_dead_letters(
    known: pb::Explanation,
    path: &str,
    dead: &pb::QueueStatus,
) -> pb::Explanation {
    let path = format!("{path}{DEAD_SUFFIX}");
    let subject = match dead.ready + dead.delayed + dead.leased {
        0 => return known,
        1 => "1 message has failed too often, and is".to_owned(),
        count => format!("{count} messages have failed too often, and are"),
    };
    let about_dead = format!(
        "`duramen queue peek {path}` shows the errors of dead letters, `duramen queue redrive {path}` sends them back"
    );
    // The advice for an empty queue is to check its name, but dead letters prove that the name is right.
    let is_replaced = known.advice.is_empty() || known.reason == "empty";
    pb::Explanation {
        sentence: format!("{}. {subject} in the dead-letter queue {path}", known.sentence),
        advice: if is_replaced { about_dead } else { format!("{}. {about_dead}", known.advice) },
        ..known
    }
}

fn explanation(path: &str, status: pb::QueueStatus) -> pb::Explanation {
    let pb::QueueStatus { ready, delayed, leased, next_in_ms, .. } = status;
    let next = next_in_ms.map_or_else(String::new, |millis| {
        format!("; the next one is ready in {:.1} s", millis as f64 / 1e3)
    });
    let (reason, sentence, advice) = match (ready, delayed, leased) {
        (0, 0, 0) => (
            "empty",
            "the queue is empty".to_owned(),
            "check the name: each enqueued message names its queue",
        ),
        (0, delayed, 0) => {
            ("delayed", format!("no message is ready: {delayed} still delayed{next}"), "")
        }
        (0, _, leased) => (
            "leased",
            format!(
                "no message is ready: workers have leased {leased} of {}{next}",
                leased + delayed
            ),
            "slow workers should extend their leases; the leases of crashed workers expire \
             automatically",
        ),
        (ready, ..) => {
            ("", format!("ready: {ready}. The next worker that polls gets a message"), "")
        }
    };
    pb::Explanation {
        subject: format!("queue/{path}"),
        reason: reason.into(),
        sentence,
        advice: advice.into(),
        ..pb::Explanation::default()
    }
}
