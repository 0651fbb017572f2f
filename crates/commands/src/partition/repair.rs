//! `duramen partition repair`: requests the replacement of each damaged replica, and waits until its partition is fully
//! replicated again.
//!
//! The cluster does the work, so the command can be interrupted at any time, and a second run waits for the same
//! repairs.

use super::{ReplicaIntegrityClient, is_retriable, place, replica_label, to_failure};
use crate::support::admin::{ClusterCommonArgs, with_admin_timeout};
use crate::support::duration::duration;
use crate::support::names::NodeNamesById;
use crate::support::progress::ProgressLine;
use crate::{Failure, FailureClass, block_on};
use clap::Args;
use duramen_client::wire::pb::duramen::v1::{RepairReplicaRequest, ReplicaCheck, ReplicaChecks};
use duramen_model::{Clock, SystemClock};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of partitions to repair at the same time. A partition lacks one replica during its repair.
const REPAIRS_MAX: usize = 8;

#[derive(Debug, Args)]
pub(super) struct PartitionRepairArgs {
    /// A topic, or one of its partitions.
    #[arg(value_name = "TOPIC[/N]", value_parser = place, required_unless_present = "all")]
    place: Option<(String, Option<u32>)>,
    /// Repair all reported damage, in all topics.
    #[arg(long, conflicts_with = "place")]
    all: bool,
    /// Repair only replicas on this node, given by name or id. If you also name a single partition (TOPIC/N), its
    /// replica on this node is replaced even if no damage is known.
    #[arg(long)]
    node: Option<String>,
    /// Timeout: stop waiting when no repair has made progress for this long. The repairs continue in the cluster.
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = duration)]
    patience: Duration,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

/// The output of the command.
#[derive(Debug, Default, Serialize)]
struct RepairReport {
    repaired: Vec<RepairedReplica>,
}

#[derive(Debug, Serialize)]
struct RepairedReplica {
    name: String,
    node: u32,
}

/// A partition whose repair has not completed yet.
#[derive(Debug)]
struct PendingPartitionRepair {
    /// The high watermark that all replicas of the partition must reach for the repair to count as complete.
    target_high_watermark: u64,
    /// The node id and incarnation of the replica being replaced. It is `None` if the command is only waiting for a
    /// membership change that was already in progress.
    replaced: Option<(u32, u32)>,
}

#[derive(Debug, Default)]
struct RepairTracker {
    /// The repairs in progress, by Raft group.
    pending: BTreeMap<u64, PendingPartitionRepair>,
    /// The Raft groups that cannot be repaired, with the reason.
    failed: BTreeMap<u64, Failure>,
    /// Whether a forced replacement is still outstanding. By naming both a partition and a node, the user forces the
    /// replacement of that replica even if it has no known damage.
    is_forced: bool,
    /// The Raft groups that have already been checked for a membership change in progress. Each group is checked once,
    /// so that the command does not wait for membership changes that somebody else starts later.
    checked_groups: BTreeSet<u64>,
    report: RepairReport,
    names: NodeNamesById,
}

pub(super) fn run(args: &PartitionRepairArgs) -> Result<(), Failure> {
    let is_one = args.place.as_ref().is_some_and(|(_, partition)| partition.is_some());
    let mut run =
        RepairTracker { is_forced: is_one && args.node.is_some(), ..RepairTracker::default() };
    let progress = ProgressLine::begin(Some(0));
    let outcome = block_on(run.until_done(args, &progress));
    progress.end();
    let mut failures = outcome.err().into_iter().chain(run.failed.into_values());
    let first = failures.next();
    if first.is_none() || !run.report.repaired.is_empty() {
        run.names.print(args.common.output_format, &run.report, as_text)?;
    }
    for further in failures {
        eprintln!("{further}\n");
    }
    first.map_or(Ok(()), Err)
}

fn as_text(report: &RepairReport, names: &NodeNamesById) -> String {
    let line = |replica: &RepairedReplica| {
        format!("{} on {} was replaced\n", replica.name, names.full(replica.node))
    };
    if report.repaired.is_empty() {
        "no damage is known; `duramen partition check` reads the files now\n".into()
    } else {
        report.repaired.iter().map(line).collect()
    }
}

impl RepairTracker {
    async fn until_done(
        &mut self,
        args: &PartitionRepairArgs,
        progress: &ProgressLine,
    ) -> Result<(), Failure> {
        let replicas =
            ReplicaIntegrityClient::connect(&args.common, args.place.as_ref(), args.node.as_ref())
                .await?;
        self.names = NodeNamesById::of(&replicas.cluster);
        let mut all = replicas.fetch_checks(false).await?;
        let clock = SystemClock::new();
        let mut polls = 0;
        let mut before = Vec::new();
        let mut since = clock.monotonic();
        loop {
            let mut last_failure = None;
            for partition in all.replicas.chunk_by(|a, b| a.group == b.group) {
                last_failure =
                    self.advance(&replicas, partition, all.node).await.err().or(last_failure);
            }
            // The topic of a pending repair may have been deleted.
            self.pending
                .retain(|group, _| all.replicas.iter().any(|replica| replica.group == *group));
            if self.pending.is_empty() && last_failure.is_none() {
                return self.finish(&all);
            }
            let now = self.show(&all, progress);
            if now != before {
                before = now;
                since = clock.monotonic();
            }
            loop {
                if clock.monotonic().saturating_sub(since) > args.patience {
                    return Err(last_failure.unwrap_or_else(|| self.stall_failure(&all)));
                }
                crate::support::admin::sleep_before_next_poll(&mut polls).await;
                match replicas.fetch_checks(false).await {
                    Ok(newer) => break all = newer,
                    Err(failure) if is_retriable(&failure) => last_failure = Some(failure),
                    Err(failure) => return Err(failure),
                }
            }
        }
    }

    /// Takes the next repair step for one partition. Only replicas on `node` are repaired, or those on any node if
    /// `node` is 0. An error means that the caller should retry the step.
    async fn advance(
        &mut self,
        replicas: &ReplicaIntegrityClient,
        partition: &[ReplicaCheck],
        node: u32,
    ) -> Result<(), Failure> {
        let group = partition[0].group;
        let name = &partition[0].name;
        let target_high_watermark =
            partition.iter().map(|replica| replica.high_watermark).max().unwrap_or(0);
        if self.checked_groups.insert(group) && is_changing(partition, target_high_watermark) {
            self.pending
                .insert(group, PendingPartitionRepair { target_high_watermark, replaced: None });
        }
        if let Some(pending) = self.pending.get(&group) {
            if !pending.is_done(partition) {
                return Ok(());
            }
            let repaired =
                pending.replaced.map(|(node, _)| RepairedReplica { name: name.clone(), node });
            self.report.repaired.extend(repaired);
            self.pending.remove(&group);
        }
        let is_due = |replica: &&ReplicaCheck| {
            (node == 0 || replica.node == node) && (self.is_forced || !replica.damage.is_empty())
        };
        // Replace a replica that is out of service first, because the serving replicas are needed for a majority.
        let Some(replica) = partition.iter().filter(is_due).min_by_key(|replica| replica.serving)
        else {
            return Ok(());
        };
        if self.failed.contains_key(&group) || self.pending.len() >= REPAIRS_MAX {
            return Ok(());
        }
        let request =
            RepairReplicaRequest { group, node: replica.node, incarnation: replica.incarnation };
        let result =
            async { replicas.admin().await?.repair_replica(request).await.map_err(to_failure) };
        match with_admin_timeout(result).await {
            Ok(_) => {
                let replaced = Some((replica.node, replica.incarnation));
                self.pending
                    .insert(group, PendingPartitionRepair { target_high_watermark, replaced });
            }
            Err(failure) => {
                let is_final = failure.advice.is_none() || !is_retriable(&failure);
                let error = format!("{} was not repaired", replica_label(replica, &self.names));
                let cause = failure
                    .cause
                    .map_or(failure.error.clone(), |it| format!("{}: {it}", failure.error));
                let failure = Failure { error, cause: Some(cause), ..failure };
                if !is_final {
                    // The request may have taken effect despite the error, so have the next poll check this Raft group
                    // again.
                    self.checked_groups.remove(&group);
                    return Err(failure);
                }
                self.failed.insert(group, failure);
            }
        }
        self.is_forced = false;
        Ok(())
    }

    /// Fails if the requested replica does not exist, or if the state of a selected replica is unknown.
    fn finish(&self, all: &ReplicaChecks) -> Result<(), Failure> {
        if self.is_forced {
            return Err(Failure::new(
                FailureClass::BadInput,
                format!("{} has no such replica", self.names.full(all.node)),
            )
            .advice("`duramen topic describe TOPIC` shows where the replicas are"));
        }
        let is_unknown = |replica: &&ReplicaCheck| {
            (all.node == 0 || replica.node == all.node)
                && !replica.error.is_empty()
                && !self.failed.contains_key(&replica.group)
        };
        let Some(replica) = all.replicas.iter().find(is_unknown) else { return Ok(()) };
        Err(Failure::new(
            FailureClass::Temporary,
            format!("it is not known whether {} is damaged", replica_label(replica, &self.names)),
        )
        .cause(replica.error.clone())
        .advice("`duramen cluster health` lists the problems; then repeat the command"))
    }

    /// Updates the progress display. Returns a summary of the replicas' progress, which the caller compares between
    /// polls to detect that the repairs have stalled.
    fn show(&self, all: &ReplicaChecks, progress: &ProgressLine) -> Vec<(u32, String, u64)> {
        let mut done = 0;
        let mut total = 0;
        let mut marks = Vec::new();
        for partition in all.replicas.chunk_by(|a, b| a.group == b.group) {
            let Some(pending) = self.pending.get(&partition[0].group) else { continue };
            let size = |replica: &ReplicaCheck| replica.size_bytes;
            let is_copied = partition.iter().all(|replica| replica.state != "leaving")
                && partition.len() >= partition[0].replicas_wanted as usize;
            total += partition.iter().map(size).max().unwrap_or(0);
            if is_copied {
                done += partition.iter().map(size).min().unwrap_or(0);
            }
            for replica in partition {
                // Ignore the size of replicas that have caught up. They grow with new writes even if the repair is
                // stuck.
                let is_copying = replica.state == "joining"
                    || replica.high_watermark < pending.target_high_watermark;
                let mark = if is_copying { replica.size_bytes + replica.high_watermark } else { 0 };
                marks.push((replica.incarnation, replica.state.clone(), mark));
            }
        }
        let repaired = self.report.repaired.len();
        let pending = self.pending.len();
        progress.show(done, total, format!("{repaired} replicas replaced, {pending} under way"));
        marks
    }

    fn stall_failure(&self, all: &ReplicaChecks) -> Failure {
        let waiting: Vec<_> = all
            .replicas
            .iter()
            .filter(|replica| self.pending.contains_key(&replica.group))
            .collect();
        let name = waiting.first().map_or("", |replica| &replica.name);
        let states = waiting.iter().filter(|replica| replica.name == name).map(|replica| {
            match &*replica.error {
                "" if !replica.damage.is_empty() => {
                    format!("{}: {}, damaged", self.names.full(replica.node), replica.state)
                }
                "" => format!(
                    "{}: {} at offset {}",
                    self.names.full(replica.node),
                    replica.state,
                    replica.high_watermark
                ),
                error => error.to_owned(),
            }
        });
        Failure::new(FailureClass::Temporary, format!("the repair of {name} makes no progress"))
            .cause(states.collect::<Vec<_>>().join("; "))
            .advice(format!(
                "`duramen explain partition {name}`; the cluster continues the repair, and the \
                 same command waits for it again"
            ))
    }
}

/// Returns whether a membership change of the partition is unfinished: a replica is joining, leaving or missing, or has
/// not reached the high watermark `target_high_watermark`. The last check is needed because a new replica may become a voter before it
/// has copied all records.
fn is_changing(partition: &[ReplicaCheck], target_high_watermark: u64) -> bool {
    let is_copying = |replica: &ReplicaCheck| {
        replica.damage.is_empty()
            && (replica.state == "joining"
                || replica.serving && replica.high_watermark < target_high_watermark)
    };
    partition.len() < partition[0].replicas_wanted as usize
        || partition.iter().any(|replica| replica.state == "leaving")
        || partition.iter().max_by_key(|replica| replica.incarnation).is_some_and(is_copying)
}

impl PendingPartitionRepair {
    fn is_done(&self, partition: &[ReplicaCheck]) -> bool {
        let is_replaced =
            |replica: &ReplicaCheck| self.replaced == Some((replica.node, replica.incarnation));
        let newest = partition.iter().max_by_key(|replica| replica.incarnation);
        partition.len() >= partition[0].replicas_wanted as usize
            && partition.iter().all(|replica| replica.state == "member" && !is_replaced(replica))
            && newest.is_some_and(|replica| {
                replica.serving && replica.high_watermark >= self.target_high_watermark
            })
    }
}
