//! `duramen partition repair`: requests the replacement of each damaged replica, and waits until its partition is fully
//! replicated again.
//!
//! The cluster does the work, so the command can be interrupted at any time, and a second run waits for the same
//! repairs.

use super::{ReplicaCheckClient, is_retriable, place, replica_label, to_failure};
use crate::support::admin::{ClusterCommonArgs, with_admin_timeout};
use crate::support::duration::duration;
use crate::support::names::NodeNameMap;
use crate::support::progress::Progress;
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
    /// Repair only replicas on this node, given by name or number. With TOPIC/N, the replica is replaced even if no
    /// damage is known.
    #[arg(long)]
    node: Option<String>,
    /// Timeout: stop waiting when no repair has made progress for this long. The repairs continue in the cluster.
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = duration)]
    patience: Duration,
    #[command(flatten)]
    about: ClusterCommonArgs,
}

/// The output of the command.
#[derive(Debug, Default, Serialize)]
struct Report {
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
    goal: u64,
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
    seen: BTreeSet<u64>,
    report: Report,
    names: NodeNameMap,
}

pub(super) fn run(args: &PartitionRepairArgs) -> Result<(), Failure> {
    let is_one = args.place.as_ref().is_some_and(|(_, partition)| partition.is_some());
    let mut run =
        RepairTracker { is_forced: is_one && args.node.is_some(), ..RepairTracker::default() };
    let progress = Progress::begin(Some(0));
    let outcome = block_on(run.until_done(args, &progress));
    progress.end();
    let mut failures = outcome.err().into_iter().chain(run.failed.into_values());
    let first = failures.next();
    if first.is_none() || !run.report.repaired.is_empty() {
        run.names.print(args.about.shape, &run.report, as_text)?;
    }
    for further in failures {
        eprintln!("{further}\n");
    }
    first.map_or(Ok(()), Err)
}

fn as_text(report: &Report, names: &NodeNameMap) -> String {
    let line =
        |one: &RepairedReplica| format!("{} on {} was replaced\n", one.name, names.full(one.node));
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
        progress: &Progress,
    ) -> Result<(), Failure> {
        let replicas =
            ReplicaCheckClient::connect(&args.about, args.place.as_ref(), args.node.as_ref())
                .await?;
        self.names = NodeNameMap::of(&replicas.cluster);
        let mut all = replicas.fetch_checks(false).await?;
        let clock = SystemClock::new();
        let mut looks = 0;
        let mut before = Vec::new();
        let mut since = clock.monotonic();
        loop {
            let mut trouble = None;
            for partition in all.replicas.chunk_by(|a, b| a.group == b.group) {
                trouble = self.advance(&replicas, partition, all.node).await.err().or(trouble);
            }
            // The topic of a pending repair may have been deleted.
            self.pending.retain(|group, _| all.replicas.iter().any(|one| one.group == *group));
            if self.pending.is_empty() && trouble.is_none() {
                return self.finish(&all);
            }
            let now = self.show(&all, progress);
            if now != before {
                before = now;
                since = clock.monotonic();
            }
            loop {
                if clock.monotonic().saturating_sub(since) > args.patience {
                    return Err(trouble.unwrap_or_else(|| self.stall_failure(&all)));
                }
                crate::support::admin::pause_after(&mut looks).await;
                match replicas.fetch_checks(false).await {
                    Ok(newer) => break all = newer,
                    Err(failure) if is_retriable(&failure) => trouble = Some(failure),
                    Err(failure) => return Err(failure),
                }
            }
        }
    }

    /// Takes the next repair step for one partition. Only replicas on `node` are repaired, or those on any node if
    /// `node` is 0. An error means that the caller should retry the step.
    async fn advance(
        &mut self,
        replicas: &ReplicaCheckClient,
        partition: &[ReplicaCheck],
        node: u32,
    ) -> Result<(), Failure> {
        let group = partition[0].group;
        let name = &partition[0].name;
        let goal = partition.iter().map(|one| one.high_watermark).max().unwrap_or(0);
        if self.seen.insert(group) && is_changing(partition, goal) {
            self.pending.insert(group, PendingPartitionRepair { goal, replaced: None });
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
        let is_due = |one: &&ReplicaCheck| {
            (node == 0 || one.node == node) && (self.is_forced || !one.damage.is_empty())
        };
        // Replace a replica that is out of service first, because the serving replicas are needed for a majority.
        let Some(one) = partition.iter().filter(is_due).min_by_key(|one| one.serving) else {
            return Ok(());
        };
        if self.failed.contains_key(&group) || self.pending.len() >= REPAIRS_MAX {
            return Ok(());
        }
        let request = RepairReplicaRequest { group, node: one.node, incarnation: one.incarnation };
        let asked =
            async { replicas.admin().await?.repair_replica(request).await.map_err(to_failure) };
        match with_admin_timeout(asked).await {
            Ok(_) => {
                let replaced = Some((one.node, one.incarnation));
                self.pending.insert(group, PendingPartitionRepair { goal, replaced });
            }
            Err(failure) => {
                let is_final = failure.advice.is_none() || !is_retriable(&failure);
                let error = format!("{} was not repaired", replica_label(one, &self.names));
                let cause = failure
                    .cause
                    .map_or(failure.error.clone(), |it| format!("{}: {it}", failure.error));
                let failure = Failure { error, cause: Some(cause), ..failure };
                if !is_final {
                    // The request may have taken effect despite the error, so have the next poll check this Raft group
                    // again.
                    self.seen.remove(&group);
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
        let is_unknown = |one: &&ReplicaCheck| {
            (all.node == 0 || one.node == all.node)
                && !one.error.is_empty()
                && !self.failed.contains_key(&one.group)
        };
        let Some(one) = all.replicas.iter().find(is_unknown) else { return Ok(()) };
        Err(Failure::new(
            FailureClass::Temporary,
            format!("it is not known whether {} is damaged", replica_label(one, &self.names)),
        )
        .cause(one.error.clone())
        .advice("`duramen cluster health` lists the problems; then repeat the command"))
    }

    /// Updates the progress display. Returns a summary of the replicas' progress, which the caller compares between
    /// polls to detect that the repairs have stalled.
    fn show(&self, all: &ReplicaChecks, progress: &Progress) -> Vec<(u32, String, u64)> {
        let mut done = 0;
        let mut total = 0;
        let mut marks = Vec::new();
        for partition in all.replicas.chunk_by(|a, b| a.group == b.group) {
            let Some(pending) = self.pending.get(&partition[0].group) else { continue };
            let size = |one: &ReplicaCheck| one.size_bytes;
            let is_copied = partition.iter().all(|one| one.state != "leaving")
                && partition.len() >= partition[0].replicas_wanted as usize;
            total += partition.iter().map(size).max().unwrap_or(0);
            if is_copied {
                done += partition.iter().map(size).min().unwrap_or(0);
            }
            for one in partition {
                // Ignore the size of replicas that have caught up. They grow with new writes even if the repair is
                // stuck.
                let is_copying = one.state == "joining" || one.high_watermark < pending.goal;
                let mark = if is_copying { one.size_bytes + one.high_watermark } else { 0 };
                marks.push((one.incarnation, one.state.clone(), mark));
            }
        }
        let repaired = self.report.repaired.len();
        let pending = self.pending.len();
        progress.show(done, total, format!("{repaired} replicas replaced, {pending} under way"));
        marks
    }

    fn stall_failure(&self, all: &ReplicaChecks) -> Failure {
        let waiting: Vec<_> =
            all.replicas.iter().filter(|one| self.pending.contains_key(&one.group)).collect();
        let name = waiting.first().map_or("", |one| &one.name);
        let states = waiting.iter().filter(|one| one.name == name).map(|one| match &*one.error {
            "" if !one.damage.is_empty() => {
                format!("{}: {}, damaged", self.names.full(one.node), one.state)
            }
            "" => format!(
                "{}: {} at offset {}",
                self.names.full(one.node),
                one.state,
                one.high_watermark
            ),
            error => error.to_owned(),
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
/// not reached the high watermark `goal`. The last check is needed because a new replica may become a voter before it
/// has copied all records.
fn is_changing(partition: &[ReplicaCheck], goal: u64) -> bool {
    let is_copying = |one: &ReplicaCheck| {
        one.damage.is_empty()
            && (one.state == "joining" || one.serving && one.high_watermark < goal)
    };
    partition.len() < partition[0].replicas_wanted as usize
        || partition.iter().any(|one| one.state == "leaving")
        || partition.iter().max_by_key(|one| one.incarnation).is_some_and(is_copying)
}

impl PendingPartitionRepair {
    fn is_done(&self, partition: &[ReplicaCheck]) -> bool {
        let is_replaced = |one: &ReplicaCheck| self.replaced == Some((one.node, one.incarnation));
        let newest = partition.iter().max_by_key(|one| one.incarnation);
        partition.len() >= partition[0].replicas_wanted as usize
            && partition.iter().all(|one| one.state == "member" && !is_replaced(one))
            && newest.is_some_and(|one| one.serving && one.high_watermark >= self.goal)
    }
}
