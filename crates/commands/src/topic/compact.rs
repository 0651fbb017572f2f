//! `duramen topic compact`, and the formatting of compaction status for other commands.

use crate::support::admin::{ClusterCommonArgs, admin_failure, with_admin_timeout};
use crate::support::names::NodeNamesById;
use crate::support::progress::ProgressLine;
use crate::support::table::{align, dash};
use crate::{Failure, FailureClass, block_on};
use clap::Args;
use duramen_client::ClientError;
use duramen_client::wire::pb::duramen::v1::{
    CompactTopicRequest, Compaction, DescribeCompactionRequest, ReplicaCompaction, TopicCompaction,
};
use duramen_model::{Timestamp, format_size};
use std::collections::BTreeSet;
use tonic::Code;

/// The states that mean that the last compaction run failed.
const FAILED_STATES: [&str; 3] = ["disk_full", "damaged", "failed"];
/// The compaction states that need no explanation below the table of replicas.
const NORMAL_STATES: [&str; 3] = ["clean", "queued", "running"];
/// The maximum number of explanations of compaction states to print below the table of replicas.
const REASONS_MAX: usize = 10;

#[derive(Debug, Args)]
pub(super) struct TopicCompactArgs {
    /// The topic. It must be compacted (cleanup=compact) or have fixed-length records (the setting record_bytes).
    name: String,
    /// Start the compaction runs, and do not wait for them to finish.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

/// Requests a compaction run on every replica, and waits until all have completed.
pub(super) fn run(args: TopicCompactArgs) -> Result<(), Failure> {
    let progress = if args.no_wait { ProgressLine::none() } else { ProgressLine::begin(Some(0)) };
    let state = block_on(compact(&args, &progress));
    progress.end();
    let (state, names) = state?;
    names.print(args.common.output_format, &state, as_text)?;
    let name = &args.name;
    let advice = format!("`duramen topic describe {name}` shows all replicas");
    for replica in &state.replicas {
        let place = format!("{name}/{} on {}", replica.partition, names.full(replica.node));
        let (class, cause) = match &replica.compaction {
            None => (FailureClass::Temporary, &replica.error),
            Some(compaction)
                if !compaction.requested && FAILED_STATES.contains(&&*compaction.state) =>
            {
                (FailureClass::Io, &compaction.reason)
            }
            Some(_) => continue,
        };
        let failure = Failure::new(class, format!("{place} was not compacted"));
        return Err(failure.cause(cause.clone()).advice(advice));
    }
    Ok(())
}

async fn compact(
    args: &TopicCompactArgs,
    progress: &ProgressLine,
) -> Result<(TopicCompaction, NodeNamesById), Failure> {
    let name = &args.name;
    let cluster = with_admin_timeout(args.common.cluster.connect(None)).await?;
    let mut admin =
        with_admin_timeout(async { cluster.admin().await.map_err(admin_failure) }).await?;
    let request = CompactTopicRequest { name: name.clone() };
    let refused = |error: ClientError| match error.code() {
        // The node's error message already names the command to run.
        Some(Code::FailedPrecondition) => Failure { advice: None, ..admin_failure(error) },
        _ => admin_failure(error),
    };
    let first =
        with_admin_timeout(async { admin.compact_topic(request).await.map_err(refused) }).await?;
    let mut state = first.clone();
    let mut polls = 0;
    let mut noted = BTreeSet::new();
    loop {
        let all = state.replicas.iter().filter_map(|replica| replica.compaction.as_ref());
        let busy: Vec<_> = all.filter(|compaction| compaction.requested).collect();
        if busy.is_empty() || args.no_wait {
            break;
        }
        let (done, total) = busy.iter().fold((0, 0), |(done, total), compaction| {
            (done + compaction.done_bytes, total + compaction.total_bytes)
        });
        let count = state.replicas.len();
        progress.show(done, total, format!("{} of {count} replicas done", count - busy.len()));
        for compaction in
            busy.iter().filter(|compaction| matches!(&*compaction.state, "follower" | "copying"))
        {
            if noted.insert(compaction.state.clone()) {
                progress.note(&compaction.reason);
            }
        }
        crate::support::admin::sleep_before_next_poll(&mut polls).await;
        let request = DescribeCompactionRequest { name: name.clone() };
        state = with_admin_timeout(async {
            admin.describe_compaction(request).await.map_err(admin_failure)
        })
        .await?;
    }
    // Keep the original status of any replica that missed the compaction request. Such a replica has not been
    // compacted, even if later polls reached it.
    for missed in first.replicas.into_iter().filter(|replica| replica.compaction.is_none()) {
        let place = (missed.partition, missed.node);
        if let Some(same) = state.replicas.iter_mut().find(|it| (it.partition, it.node) == place) {
            *same = missed;
        }
    }
    Ok((state, NodeNamesById::of(&cluster)))
}

/// Formats each replica's compaction status as a table row, followed by the reasons why some replicas are not
/// reclaiming space.
pub(super) fn as_text(topic: &TopicCompaction, names: &NodeNamesById) -> String {
    let heads =
        ["PARTITION", "NODE", "COMPACTION", "KEPT", "WAITING", "RECLAIMED", "REMOVED", "LAST PASS"];
    let mut rows = vec![heads.map(String::from).to_vec()];
    rows.extend(topic.replicas.iter().map(|replica| row(replica, names)));
    let mut text = align(&rows);
    let mut explained = BTreeSet::new();
    let reasons = topic.replicas.iter().filter_map(|replica| {
        let (state, reason) = match &replica.compaction {
            Some(compaction) => (&*compaction.state, &compaction.reason),
            None => ("", &replica.error),
        };
        // If several replicas of a partition are in the same state, print the reason only once.
        let is_new =
            !NORMAL_STATES.contains(&state) && explained.insert((replica.partition, state));
        (is_new && !reason.is_empty()).then(|| {
            format!("partition {} on {}: {reason}\n", replica.partition, names.full(replica.node))
        })
    });
    let reasons: String = reasons.take(REASONS_MAX).collect();
    if !reasons.is_empty() {
        text += &format!("\n{reasons}");
    }
    text
}

fn row(replica: &ReplicaCompaction, names: &NodeNamesById) -> Vec<String> {
    let mut row = vec![replica.partition.to_string(), names.short(replica.node)];
    let Some(compaction): Option<&Compaction> = replica.compaction.as_ref() else {
        row.extend(["unknown".into(), dash(), dash(), dash(), dash(), dash()]);
        return row;
    };
    row.extend([
        compaction.state.clone(),
        format_size(compaction.cold_bytes),
        format_size(compaction.dirty_bytes + compaction.open_bytes),
        format_size(compaction.reclaimed_bytes),
        compaction.reclaimed_records.to_string(),
        if compaction.last_pass_ms == 0 {
            dash()
        } else {
            Timestamp(compaction.last_pass_ms).rfc3339()
        },
    ]);
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_replica_has_a_row_and_each_reason_is_given_once_for_a_partition() {
        let waiting = Compaction {
            state: "open_segment".into(),
            reason: "all is in the open segment".into(),
            reclaimed_bytes: 3 << 20,
            ..Default::default()
        };
        let replica = |node, compaction, error: &str| ReplicaCompaction {
            partition: 0,
            node,
            compaction,
            error: error.into(),
        };
        let replicas = vec![
            replica(1, Some(waiting.clone()), ""),
            replica(2, Some(waiting), ""),
            replica(3, None, "it does not answer"),
        ];
        let text = as_text(&TopicCompaction { replicas }, &NodeNamesById::example());
        assert_eq!(text.matches("3.0 MiB").count(), 2, "{text}");
        let reasons = "\n\npartition 0 on n1 (node 1): all is in the open segment\n\
                       partition 0 on node 3: it does not answer\n";
        assert!(text.ends_with(reasons), "{text}");
    }
}
