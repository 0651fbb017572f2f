//! `duramen partition check`: makes the nodes verify the files of their replicas, and waits for the result.

use super::{ReplicaIntegrityClient, as_text, place, replica_label};
use crate::support::admin::ClusterCommonArgs;
use crate::support::names::NodeNamesById;
use crate::support::progress::ProgressLine;
use crate::{Failure, FailureClass, block_on};
use clap::Args;
use duramen_client::wire::pb::duramen::v1::{ReplicaCheck, ReplicaChecks};
use std::collections::BTreeMap;

#[derive(Debug, Args)]
pub(super) struct PartitionCheckArgs {
    /// A topic, one of its partitions, or `controller`. If omitted, everything is checked.
    #[arg(value_name = "TOPIC[/N]", value_parser = place)]
    place: Option<(String, Option<u32>)>,
    /// Check only the replicas on this node, given by name or number.
    #[arg(long)]
    node: Option<String>,
    /// Show only damage that was already detected, without reading any files.
    #[arg(long)]
    known: bool,
    /// Also download and verify the records that are only in the object store.
    #[arg(long, conflicts_with_all = ["known", "node"])]
    tiered: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

pub(super) fn run(args: &PartitionCheckArgs) -> Result<(), Failure> {
    let progress = if args.known { ProgressLine::none() } else { ProgressLine::begin(Some(0)) };
    let all = block_on(check(args, &progress));
    progress.end();
    let (all, names) = all?;
    names.print(args.common.output_format, &all, as_text)?;
    let damaged: Vec<_> =
        all.replicas.iter().filter(|replica| !replica.damage.is_empty()).collect();
    if let Some(first) = damaged.first() {
        let (error, place) = match damaged.len() {
            1 => (format!("{} is damaged", replica_label(first, &names)), &*first.name),
            count => (format!("{count} replicas are damaged"), "--all"),
        };
        return Err(Failure::new(FailureClass::Io, error)
            .advice(format!("duramen partition repair {place}")));
    }
    if args.tiered {
        report_tiered_damage(&all)?;
    }
    match all
        .replicas
        .iter()
        .find(|replica| !replica.error.is_empty() || !replica.check_error.is_empty())
    {
        None if args.tiered => require_tiered_checks(&all),
        None => Ok(()),
        Some(replica) => Err(Failure::new(
            FailureClass::Temporary,
            format!("{} was not checked", replica_label(replica, &names)),
        )
        .cause(format!("{}{}", replica.error, replica.check_error))
        .advice("`duramen cluster health` lists the problems; then check again")),
    }
}

/// Fails if a check has found damage in the object store.
fn report_tiered_damage(all: &ReplicaChecks) -> Result<(), Failure> {
    let damaged = all.replicas.iter().filter(|replica| !replica.tiered_damage.is_empty());
    let causes: Vec<_> =
        damaged.map(|replica| format!("{}: {}", replica.name, replica.tiered_damage)).collect();
    if causes.is_empty() {
        return Ok(());
    }
    Err(Failure::new(FailureClass::Io, "records in the object store are damaged")
        .cause(causes.join("; "))
        .advice("restore an intact version of the object, or restore the topic from a backup"))
}

/// Fails unless one replica of each partition has checked the records in the object store.
fn require_tiered_checks(all: &ReplicaChecks) -> Result<(), Failure> {
    for replicas in all.replicas.chunk_by(|one, next| one.group == next.group) {
        if !replicas.iter().any(|replica| replica.tiered_checked) {
            let error = format!("the tiered records of {} were not checked", replicas[0].name);
            return Err(Failure::new(FailureClass::Temporary, error)
                .cause("its leader has changed, or is missing")
                .advice("`duramen cluster health` lists the problems; then check again"));
        }
    }
    Ok(())
}

async fn check(
    args: &PartitionCheckArgs,
    progress: &ProgressLine,
) -> Result<(ReplicaChecks, NodeNamesById), Failure> {
    let mut replicas =
        ReplicaIntegrityClient::connect(&args.common, args.place.as_ref(), args.node.as_ref())
            .await?;
    replicas.request.tiered = args.tiered;
    let names = NodeNamesById::of(&replicas.cluster);
    let poll = async |start| {
        let mut all = replicas.fetch_checks(start).await?;
        all.replicas.retain(|replica| all.node == 0 || replica.node == all.node);
        Ok::<_, Failure>(all)
    };
    let mut all = poll(!args.known).await?;
    if all.replicas.is_empty() {
        return Err(Failure::new(
            FailureClass::BadInput,
            format!("{} has no such replica", names.full(all.node)),
        )
        .advice("`duramen topic describe TOPIC` shows where the replicas are"));
    }
    if args.known {
        return Ok((all, names));
    }
    let key = |replica: &ReplicaCheck| (replica.group, replica.node, replica.incarnation);
    let is_running = |replica: &ReplicaCheck| replica.check == "running";
    let mut polls = 0;
    while all.replicas.iter().any(is_running) {
        let sum = |of: fn(&ReplicaCheck) -> u64| all.replicas.iter().map(of).sum();
        let count = all.replicas.len();
        let left = all.replicas.iter().filter(|it| is_running(it)).count();
        let message = format!("{} of {count} replicas done", count - left);
        progress.show(
            sum(|replica| replica.checked_bytes),
            sum(|replica| replica.size_bytes),
            message,
        );
        crate::support::admin::sleep_before_next_poll(&mut polls).await;
        let now = poll(false).await?.replicas.into_iter().map(|replica| (key(&replica), replica));
        let mut now: BTreeMap<_, _> = now.collect();
        // Only track the replicas that received the request. A replica that has since left the cluster needs no check.
        all.replicas.retain_mut(|replica| {
            if is_running(replica) {
                let Some(newer) = now.remove(&key(replica)) else { return false };
                *replica = newer;
                if replica.check.is_empty() && replica.error.is_empty() {
                    replica.check_error = "its node has restarted meanwhile".into();
                }
            }
            true
        });
    }
    Ok((all, names))
}
