//! `duramen group reset`: sets a group's committed offsets, or undoes the last reset.

use super::{RETRY_TIMEOUT, fetch_description, number, read_offsets, with_group_advice};
use crate::support::admin::ClusterCommonArgs;
use crate::support::path::path;
use crate::support::position::{ParsePositionError, parse as parse_position};
use crate::support::table::{align, time_ms};
use crate::support::text_file;
use crate::support::time::now;
use crate::{Failure, FailureClass, block_on};
use clap::{ArgGroup, Args};
use duramen_client::wire::pb::duramen::v1::{
    CommitPositionsRequest, CommitPositionsResponse, PartitionPosition, PositionChange,
};
use duramen_client::{ClientError, ClusterClient, Position, Target};
use duramen_model::escape::one_line;
use duramen_model::{Clock, DetailedReason, Offset, SystemClock};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tonic::Code;

#[derive(Debug, Args)]
#[group(skip)]
#[command(group(ArgGroup::new("source").required(true)))]
pub(super) struct GroupResetArgs {
    /// The group; it is created if it does not exist.
    name: String,
    /// The topic to reset, or one partition as TOPIC:N; can be repeated [default: all partitions for which the group
    /// has a committed offset].
    #[arg(long = "topic", value_name = "TOPIC[:N]", value_parser = parse_topic_partition)]
    places: Vec<(String, Option<u32>)>,
    /// The new committed offset: start, end, an offset, @TIME as in `duramen consume`, or -N or +N to move back or
    /// forward by N records, counted from the log's start if the group has no committed offset. The result is clamped
    /// to the log's offset range.
    #[arg(long, value_name = "POSITION", value_parser = reset_target, allow_hyphen_values = true, group = "source")]
    to: Option<OffsetResetTarget>,
    /// Take the offsets from a file with the lines TOPIC,PARTITION,OFFSET, or from standard input for `-`. They are
    /// clamped like those of --to.
    #[arg(long, value_name = "FILE", value_parser = path(), group = "source", conflicts_with = "places")]
    from_file: Option<PathBuf>,
    /// Return to the offsets before the last reset, whichever tool made it. A second --undo reverts the first.
    #[arg(long, group = "source", conflicts_with_all = ["places", "share"])]
    undo: bool,
    /// If the group does not exist, create a share group instead of a consumer group.
    #[arg(long)]
    share: bool,
    /// Only show what would change.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

fn parse_topic_partition(text: &str) -> Result<(String, Option<u32>), String> {
    match text.split_once(':') {
        None if !text.is_empty() => Ok((text.into(), None)),
        Some((topic, number)) if !topic.is_empty() => number
            .parse()
            .map(|number| (topic.into(), Some(number)))
            .map_err(|_| "expected TOPIC:NUMBER, for example orders:0".into()),
        _ => Err("expected a topic, or TOPIC:NUMBER".into()),
    }
}

/// The target of an offset reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OffsetResetTarget {
    /// An absolute position in the log.
    At(Position),
    /// A number of records relative to the current committed offset.
    By(i64),
}

fn reset_target(text: &str) -> Result<OffsetResetTarget, String> {
    let (sign, digits) = match text.split_at_checked(1) {
        Some(("-", digits)) => (-1, digits),
        Some(("+", digits)) => (1, digits),
        _ => {
            let position = parse_position(text, &now(&SystemClock::new()));
            return position.map(OffsetResetTarget::At).map_err(|ParsePositionError { .. }| {
                format!("{text:?} is none of start, end, an offset, @TIME, -N and +N")
            });
        }
    };
    let count =
        digits.parse::<u32>().map_err(|_| format!("{text:?} is not a valid number of records"))?;
    Ok(OffsetResetTarget::By(sign * i64::from(count)))
}

/// A partition's committed offset before and after a reset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct CommittedOffsetChange {
    topic: String,
    partition: u32,
    /// The offset as the group's client committed it, or `None` if there was no committed offset.
    before: Option<i64>,
    /// `None` if an undo removes the offset.
    after: Option<i64>,
}

#[derive(Debug, Serialize)]
struct OffsetResetReport {
    group: String,
    dry_run: bool,
    positions: Vec<CommittedOffsetChange>,
}

pub(super) fn run(args: GroupResetArgs) -> Result<(), Failure> {
    let positions = if args.undo { undo(&args) } else { reset(&args) }?;
    let report = OffsetResetReport { group: args.name, dry_run: args.dry_run, positions };
    args.common.output_format.print(&report, reset_as_text)
}

fn reset(args: &GroupResetArgs) -> Result<Vec<CommittedOffsetChange>, Failure> {
    let GroupResetArgs { name, share, dry_run, common, .. } = args;
    let listed = args.from_file.as_deref().map(read_file).transpose()?;
    let changes = block_on(common.request_cluster(async |cluster| {
        let changes = plan(cluster, args, listed).await?;
        if !dry_run && !changes.is_empty() {
            let positions = changes.iter().map(|change| PartitionPosition {
                topic: change.topic.clone(),
                partition: change.partition,
                offset: change.after.map(i64::cast_unsigned),
            });
            let positions = positions.collect();
            commit(
                cluster,
                CommitPositionsRequest {
                    group: name.clone(),
                    positions,
                    share: *share,
                    ..Default::default()
                },
            )
            .await?;
        }
        Ok(changes)
    }));
    let changes = changes.map_err(|failure| with_group_advice(failure, name))?;
    if changes.is_empty() {
        let error = format!("group {name} has no committed offsets");
        return Err(Failure::new(FailureClass::BadInput, error).advice("name a topic with --topic"));
    }
    Ok(changes)
}

fn undo(
    GroupResetArgs { name, dry_run, common, .. }: &GroupResetArgs,
) -> Result<Vec<CommittedOffsetChange>, Failure> {
    let undone = block_on(common.request_cluster(async |cluster| {
        let trial = CommitPositionsRequest {
            group: name.clone(),
            undo: true,
            dry_run: true,
            ..Default::default()
        };
        let mut positions = Vec::new();
        // A consumer whose offset lies before the log's start may skip to its end.
        for PositionChange { topic, partition, .. } in commit(cluster, trial.clone()).await?.changes
        {
            let at = Target { topic, partition };
            let start = cluster.offset_of(&at, Position::Start, RETRY_TIMEOUT).await?;
            positions.push(PartitionPosition { topic: at.topic, partition, offset: Some(start.0) });
        }
        commit(cluster, CommitPositionsRequest { positions, dry_run: *dry_run, ..trial }).await
    }));
    let CommitPositionsResponse { changes, reset_at_ms, .. } = undone.map_err(|failure| {
        if failure.has_reason(DetailedReason::UnknownGroup) {
            return failure
                .advice("`duramen group list` shows all groups; a share group has no undo");
        }
        with_group_advice(failure, name)
    })?;
    if changes.is_empty() {
        return Err(Failure::new(
            FailureClass::BadInput,
            format!("group {name} has no reset to undo"),
        )
        .cause(
            "no reset is recorded, its topics were deleted, or the group has those offsets again",
        )
        .advice("`duramen audit tail` shows earlier resets, and --to sets an offset"));
    }
    let age_ms = u64::try_from(SystemClock::new().wall().0 - reset_at_ms).unwrap_or(0);
    eprintln!("note: this reverts the reset of {} ago", time_ms(Some(age_ms)));
    let changes = changes.into_iter().map(|PositionChange { topic, partition, before, after }| {
        CommittedOffsetChange { topic, partition, before, after }
    });
    Ok(changes.collect())
}

async fn commit(
    cluster: &ClusterClient,
    request: CommitPositionsRequest,
) -> Result<CommitPositionsResponse, ClientError> {
    let send = async |client: &duramen_client::Client| {
        client.groups().commit_positions(request.clone()).await
    };
    cluster.change_at_any(RETRY_TIMEOUT, send).await
}

fn read_file(file: &Path) -> Result<BTreeMap<Target, Offset>, Failure> {
    let name = file.display();
    let text = text_file::read(file)
        .map_err(|error| Failure::io(format!("cannot read {name}"), &error))?;
    let cause = match read_offsets(&text) {
        Ok(offsets) if !offsets.is_empty() => return Ok(offsets),
        Ok(_) => format!("{name} has no offsets"),
        Err((line, fault)) => format!("{name}:{line}: {fault}"),
    };
    Err(Failure::new(
        FailureClass::BadInput,
        "the file of offsets cannot be used; nothing was changed",
    )
    .cause(cause)
    .advice("write a line such as orders,0,1500 for each partition"))
}

/// Works out the new offsets: those of `--to`, or else those that a file has `listed`.
async fn plan(
    cluster: &ClusterClient,
    GroupResetArgs { name, places, to, .. }: &GroupResetArgs,
    listed: Option<BTreeMap<Target, Offset>>,
) -> Result<Vec<CommittedOffsetChange>, ClientError> {
    let known = match fetch_description(cluster, name).await {
        Err(error) if error.code() == Some(Code::NotFound) => {
            if !places.is_empty() || listed.is_some() {
                eprintln!("note: there is no group {} yet: a reset creates it", one_line(name));
            }
            Vec::new()
        }
        known => known?.partitions,
    };
    let before = known
        .into_iter()
        .filter_map(|at| Some((Target { topic: at.topic, partition: at.partition }, at.position?)));
    let before: BTreeMap<Target, i64> = before.collect();
    let targets: Vec<_> = match *to {
        Some(to) => partitions_to_reset(cluster, places, &before)
            .await?
            .into_iter()
            .map(|at| (at, to))
            .collect(),
        None => {
            let listed = listed.into_iter().flatten();
            listed
                .map(|(at, offset)| (at, OffsetResetTarget::At(Position::Offset(offset))))
                .collect()
        }
    };
    let mut changes = Vec::new();
    for (at, to) in targets {
        let before = before.get(&at).copied();
        let after = resolve_reset_offset(cluster, &at, before, to).await?;
        if let OffsetResetTarget::At(Position::Offset(wanted)) = to
            && wanted != after
        {
            eprintln!(
                "note: {}/{} has no offset {wanted}; the nearest is {after}",
                one_line(&at.topic),
                at.partition
            );
        }
        let after = Some(after.0.cast_signed());
        changes.push(CommittedOffsetChange {
            topic: at.topic,
            partition: at.partition,
            before,
            after,
        });
    }
    Ok(changes)
}

/// Returns the partitions to reset: those in `places`, or by default all that have a committed offset.
async fn partitions_to_reset(
    cluster: &ClusterClient,
    places: &[(String, Option<u32>)],
    before: &BTreeMap<Target, i64>,
) -> Result<Vec<Target>, ClientError> {
    if places.is_empty() {
        return Ok(before.keys().cloned().collect());
    }
    let mut wanted = Vec::new();
    for (topic, partition) in places {
        let partitions = match partition {
            Some(partition) => *partition..partition.saturating_add(1),
            // For an unknown topic, assume one partition. The offset lookup in that partition then reports the error.
            None => 0..cluster.partitions_within(topic, RETRY_TIMEOUT).await?.unwrap_or(1),
        };
        wanted.extend(partitions.map(|partition| Target { topic: topic.clone(), partition }));
    }
    wanted.sort_unstable();
    wanted.dedup();
    Ok(wanted)
}

/// Returns the new committed offset for a partition, clamped to the bounds of its log.
async fn resolve_reset_offset(
    cluster: &ClusterClient,
    at: &Target,
    before: Option<i64>,
    to: OffsetResetTarget,
) -> Result<Offset, ClientError> {
    let offset_of = async |position| cluster.offset_of(at, position, RETRY_TIMEOUT).await;
    let (base, shift) = match to {
        OffsetResetTarget::At(Position::Offset(offset)) => (Some(offset), 0),
        OffsetResetTarget::At(position) => return offset_of(position).await,
        OffsetResetTarget::By(count) => {
            (before.and_then(|before| u64::try_from(before).ok()).map(Offset), count)
        }
    };
    let start = offset_of(Position::Start).await?;
    let end = offset_of(Position::End).await?;
    Ok(shift_within_log(base, shift, start, end))
}

/// Adds `shift` to `base`, or to the log's start if there is no base, and clamps the result to the log's bounds.
fn shift_within_log(base: Option<Offset>, shift: i64, start: Offset, end: Offset) -> Offset {
    let shifted = base.unwrap_or(start).0.saturating_add_signed(shift);
    Offset(shifted.clamp(start.0, end.0.max(start.0)))
}

fn reset_as_text(done: &OffsetResetReport) -> String {
    let OffsetResetReport { group, dry_run, positions } = done;
    let mut rows = vec![["TOPIC", "PARTITION", "BEFORE", "AFTER"].map(String::from).to_vec()];
    rows.extend(positions.iter().map(|changes| {
        vec![
            changes.topic.clone(),
            changes.partition.to_string(),
            number(changes.before),
            number(changes.after),
        ]
    }));
    let note =
        if *dry_run { format!("\nnothing was changed in group {group}\n") } else { String::new() };
    format!("{}{note}", align(&rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_a_place_in_the_log_or_a_shift() {
        for (text, expected) in [
            ("start", OffsetResetTarget::At(Position::Start)),
            ("17", OffsetResetTarget::At(Position::Offset(Offset(17)))),
            ("-10", OffsetResetTarget::By(-10)),
            ("+3", OffsetResetTarget::By(3)),
        ] {
            assert_eq!(reset_target(text), Ok(expected), "{text}");
        }
        for wrong in ["", "-", "+x", "soon", "-1.5", "--1"] {
            assert!(reset_target(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_shift_without_a_committed_offset_counts_from_the_start_of_the_log() {
        let shifted = |base, shift| shift_within_log(base, shift, Offset(100), Offset(200));
        assert_eq!(shifted(None, 3), Offset(103));
        assert_eq!(shifted(None, -3), Offset(100));
        assert_eq!(shifted(Some(Offset(150)), -3), Offset(147));
        assert_eq!(shifted(Some(Offset(150)), 70), Offset(200));
    }

    #[test]
    fn a_place_is_a_topic_or_one_of_its_partitions() {
        assert_eq!(parse_topic_partition("orders"), Ok(("orders".into(), None)));
        assert_eq!(parse_topic_partition("orders:3"), Ok(("orders".into(), Some(3))));
        for wrong in ["", ":3", "orders:", "orders:x"] {
            assert!(parse_topic_partition(wrong).is_err(), "{wrong}");
        }
    }
}
