//! `duramen group`: lists and describes consumer groups, resets their committed offsets, and deletes them.

mod share_group;

use crate::support::admin::ClusterCommonArgs;
use crate::support::consent::UserConfirmation;
use crate::support::names::NodeNamesById;
use crate::support::position::{ParsePositionError, parse as parse_position};
use crate::support::stdout;
use crate::support::table::{align, dash, time_ms};
use crate::support::time::now;
use crate::{Failure, FailureClass, block_on};
use clap::{Args, Subcommand};
use duramen_client::wire::pb::duramen::v1::{
    CommitPositionsRequest, Explanation, GroupDescription, GroupMember, GroupPartition,
    ListGroupsResponse, PartitionPosition,
};
use duramen_client::{ClientError, ClusterClient, GroupList, Position, Target};
use duramen_model::escape::one_line;
use duramen_model::{DetailedReason, Offset, SystemClock};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;
use tonic::Code;

/// The maximum time to spend finding a group's coordinator or a partition's leader.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// Arguments of `duramen group`.
#[derive(Debug, Args)]
pub struct GroupArgs {
    #[command(subcommand)]
    action: GroupCommand,
}

#[derive(Debug, Subcommand)]
enum GroupCommand {
    /// List all groups with their lag, the age of their unread records, and a diagnosis.
    List(GroupListArgs),
    /// Show a group's members, its diagnosis and its lag per partition. For a share group, also show in-flight,
    /// redelivered and dropped records.
    Describe(GroupDescribeArgs),
    /// Reset the committed offsets (positions) of a group that has no members.
    Reset(GroupResetArgs),
    /// Delete a group that has no members, along with its committed offsets.
    Delete(GroupDeleteArgs),
}

#[derive(Debug, Args)]
struct GroupListArgs {
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
struct GroupDescribeArgs {
    /// The group.
    name: String,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
#[group(skip)]
struct GroupResetArgs {
    /// The group; it is created if it does not exist.
    name: String,
    /// The topic to reset, or one partition as TOPIC:N; can be repeated [default: all partitions for which the group
    /// has a committed offset].
    #[arg(long = "topic", value_name = "TOPIC[:N]", value_parser = parse_topic_partition)]
    places: Vec<(String, Option<u32>)>,
    /// The new committed offset: start, end, an offset, @TIME as in `duramen consume`, or -N or +N to move back or
    /// forward by N records, counted from the log's start if the group has no committed offset. The result is clamped
    /// to the log's offset range.
    #[arg(long, value_name = "POSITION", value_parser = reset_target, allow_hyphen_values = true)]
    to: OffsetResetTarget,
    /// If the group does not exist, create a share group instead of a consumer group.
    #[arg(long)]
    share: bool,
    /// Only show what would change.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
struct GroupDeleteArgs {
    /// The group.
    name: String,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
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
    after: u64,
}

#[derive(Debug, Serialize)]
struct OffsetResetReport {
    group: String,
    dry_run: bool,
    positions: Vec<CommittedOffsetChange>,
}

/// Runs the subcommand.
pub fn run(args: GroupArgs) -> Result<(), Failure> {
    match args.action {
        GroupCommand::List(GroupListArgs { common }) => {
            let GroupList { groups, missing } =
                block_on(common.request_cluster(async |cluster| cluster.groups().await))?;
            common.output_format.print(&ListGroupsResponse { groups }, as_table)?;
            if missing.is_empty() {
                return Ok(());
            }
            let nodes = missing.join(", ");
            Err(Failure::new(FailureClass::Temporary, "groups may be missing from this list")
                .cause(format!("{nodes} is not responding, or is waiting for a coordinator"))
                .advice("repeat the command; `duramen cluster health` lists the problems"))
        }
        GroupCommand::Describe(GroupDescribeArgs { name, common }) => {
            let request = common.request_cluster(async |cluster| {
                Ok((fetch_description(cluster, &name).await?, NodeNamesById::of(cluster)))
            });
            let (group, names) =
                block_on(request).map_err(|failure| with_group_advice(failure, &name))?;
            names.print(common.output_format, &group, as_text)
        }
        GroupCommand::Reset(reset) => self::reset(reset),
        GroupCommand::Delete(GroupDeleteArgs { name, yes, common }) => {
            let what = format!("this deletes the group {name} with all its committed offsets");
            let consent = UserConfirmation::obtain(&what, &name, yes)?;
            let deleted = common.request_cluster(async |cluster| {
                cluster
                    .change_at_any(RETRY_TIMEOUT, async |client| {
                        client.groups().delete(&name).await
                    })
                    .await
            });
            block_on(deleted).map_err(|failure| with_group_advice(failure, &name))?;
            consent.print_note(&format!("group {name} was deleted with all its committed offsets"));
            if common.output_format.is_json() {
                return stdout::write_json(&format!("{}\n", serde_json::json!({"deleted": name})));
            }
            stdout::write_text(&format!("group {name} is deleted\n"))
        }
    }
}

/// Returns the reasons why a consumer group is not making progress, with the most serious reason first.
pub fn explain_group(name: &str, common: &ClusterCommonArgs) -> Result<Explanation, Failure> {
    let group =
        block_on(common.request_cluster(async |cluster| fetch_description(cluster, name).await));
    Ok(explanation(group.map_err(|failure| with_group_advice(failure, name))?))
}

fn explanation(group: GroupDescription) -> Explanation {
    let subject = format!("group/{}", group.group);
    let mut findings = group.findings.into_iter().map(|found| {
        // Report the diagnosis `fine` as `idle` or `lag`, because existing scripts recognise a healthy group by these
        // two reasons.
        let reason = match (&*found.kind, group.unread) {
            ("fine", Some(0)) => "idle".into(),
            ("fine", _) => "lag".into(),
            _ => found.kind,
        };
        Explanation {
            subject: subject.clone(),
            reason,
            sentence: found.sentence,
            since_ms: found.since_ms,
            advice: found.advice,
            ..Explanation::default()
        }
    });
    let worst = findings.next().unwrap_or_default();
    Explanation { also: findings.collect(), ..worst }
}

/// Fetches a group's description from whichever node coordinates it.
async fn fetch_description(
    cluster: &ClusterClient,
    name: &str,
) -> Result<GroupDescription, ClientError> {
    cluster.ask_group(RETRY_TIMEOUT, async |groups| groups.describe(name).await).await
}

/// Adds advice to a failure if the group is unknown or still has members.
fn with_group_advice(failure: Failure, name: &str) -> Failure {
    if failure.has_reason(DetailedReason::UnknownGroup) {
        return failure.advice("`duramen group list` shows all groups");
    }
    if failure.has_reason(DetailedReason::GroupNotEmpty) {
        return failure.advice(format!("`duramen group describe {name}` shows them"));
    }
    failure
}

fn reset(reset: GroupResetArgs) -> Result<(), Failure> {
    let GroupResetArgs { name, places, to, share, dry_run, common } = reset;
    let changes = block_on(common.request_cluster(async |cluster| {
        let known = match fetch_description(cluster, &name).await {
            Err(error) if error.code() == Some(Code::NotFound) => {
                if !places.is_empty() {
                    eprintln!(
                        "note: there is no group {} yet: a reset creates it",
                        one_line(&name)
                    );
                }
                Vec::new()
            }
            known => known?.partitions,
        };
        let before = known.into_iter().filter_map(|at| {
            Some((Target { topic: at.topic, partition: at.partition }, at.position?))
        });
        let before: BTreeMap<Target, i64> = before.collect();
        let mut changes = Vec::new();
        for at in partitions_to_reset(cluster, &places, &before).await? {
            let before = before.get(&at).copied();
            let after = resolve_reset_offset(cluster, &at, before, to).await?.0;
            changes.push(CommittedOffsetChange {
                topic: at.topic,
                partition: at.partition,
                before,
                after,
            });
        }
        if dry_run || changes.is_empty() {
            return Ok(changes);
        }
        let request = CommitPositionsRequest {
            group: name.clone(),
            positions: offsets_to_commit(&changes),
            share,
        };
        cluster
            .change_at_any(RETRY_TIMEOUT, async |client| {
                client.groups().commit_positions(request.clone()).await
            })
            .await?;
        Ok(changes)
    }));
    let positions = changes.map_err(|failure| with_group_advice(failure, &name))?;
    if positions.is_empty() {
        return Err(Failure::new(
            FailureClass::BadInput,
            format!("group {name} has no committed offsets"),
        )
        .advice("name a topic with --topic"));
    }
    common
        .output_format
        .print(&OffsetResetReport { group: name, dry_run, positions }, reset_as_text)
}

fn offsets_to_commit(changes: &[CommittedOffsetChange]) -> Vec<PartitionPosition> {
    let new = changes.iter().map(|changes| PartitionPosition {
        topic: changes.topic.clone(),
        partition: changes.partition,
        offset: Some(changes.after),
    });
    new.collect()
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
        let before = changes.before.map_or_else(dash, |before| before.to_string());
        vec![
            changes.topic.clone(),
            changes.partition.to_string(),
            before,
            changes.after.to_string(),
        ]
    }));
    let note =
        if *dry_run { format!("\nnothing was changed in group {group}\n") } else { String::new() };
    format!("{}{note}", align(&rows))
}

fn number(number: Option<impl ToString>) -> String {
    number.map_or_else(dash, |number| number.to_string())
}

fn as_table(listed: &ListGroupsResponse) -> String {
    let heads = ["GROUP", "TYPE", "STATE", "MEMBERS", "LAG", "UNREAD", "OLDEST", "FINDING"];
    let mut rows = vec![heads.map(String::from).to_vec()];
    rows.extend(listed.groups.iter().map(|known| {
        vec![
            known.group.clone(),
            known.group_type.clone(),
            known.state.clone(),
            known.members.to_string(),
            number(known.lag),
            number(known.unread),
            time_ms(known.oldest_unread_ms),
            known.findings.first().map_or_else(dash, |worst| worst.kind.clone()),
        ]
    }));
    align(&rows)
}

fn as_text(group: &GroupDescription, names: &NodeNamesById) -> String {
    let mut text = format!(
        "group {}: {}, lag {}, unread {}, generation {}, coordinated by {}\n",
        one_line(&group.group),
        group.state,
        number(group.lag),
        number(group.unread),
        group.generation,
        names.full(group.coordinator)
    );
    let assignor = if group.assignor.is_empty() { dash() } else { group.assignor.clone() };
    let kind = &group.group_type;
    writeln!(text, "type: {}, assignor: {}", one_line(kind), one_line(&assignor))
        .expect("a string");
    if !group.rebalanced_because.is_empty() {
        writeln!(text, "last rebalance: {}", one_line(&group.rebalanced_because))
            .expect("a string");
    }
    for found in &group.findings {
        let since = found.since_ms.map(|ms| format!(" for {}", time_ms(Some(ms))));
        let kind = one_line(&found.kind);
        let since = since.unwrap_or_default();
        writeln!(text, "{kind}{since}: {}", one_line(&found.sentence)).expect("a string");
    }
    if group.group_type == "share" {
        return format!("{text}{}", share_group::tables(group));
    }
    if !group.members.is_empty() {
        let heads = ["MEMBER", "CLIENT", "HOST", "PARTITIONS"].map(String::from).to_vec();
        let members = group.members.iter().map(|member| member_row(member, &group.partitions));
        let rows: Vec<_> = std::iter::once(heads).chain(members).collect();
        write!(text, "\n{}", align(&rows)).expect("writing to a String cannot fail");
    }
    let heads = ["TOPIC", "PARTITION", "POSITION", "END", "LAG", "MEMBER", "UNREAD", "OLDEST"];
    let mut rows = vec![heads.map(String::from).to_vec()];
    let mut partitions: Vec<_> = group.partitions.iter().chain(&group.other_partitions).collect();
    partitions.sort_by_key(|at| (&at.topic, at.partition));
    rows.extend(partitions.into_iter().map(|at| {
        let member = if at.member.is_empty() { dash() } else { at.member.clone() };
        vec![
            at.topic.clone(),
            at.partition.to_string(),
            number(at.position),
            number(at.end),
            number(at.lag),
            member,
            number(at.unread),
            time_ms(at.oldest_unread_ms),
        ]
    }));
    format!("{text}\n{}", align(&rows))
}

fn member_row(member: &GroupMember, partitions: &[GroupPartition]) -> Vec<String> {
    let own = partitions.iter().filter(|at| at.member == member.id);
    let mut topics: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    own.for_each(|at| topics.entry(&at.topic).or_default().push(at.partition));
    let topics = topics.into_iter().map(|(topic, partitions)| {
        let partitions: Vec<String> = partitions.iter().map(ToString::to_string).collect();
        format!("{topic}:{}", partitions.join(","))
    });
    let topics: Vec<String> = topics.collect();
    let topics = if topics.is_empty() { dash() } else { topics.join(" ") };
    vec![member.id.clone(), member.client.clone(), member.host.clone(), topics]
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

    #[test]
    fn a_description_shows_members_with_their_partitions_and_the_lag() {
        let partition = |partition, member: &str| GroupPartition {
            topic: "orders".into(),
            partition,
            position: Some(3),
            end: Some(10),
            lag: Some(7),
            member: member.into(),
            ..Default::default()
        };
        let member = GroupMember { id: "m1".into(), client: "c".into(), ..Default::default() };
        let text = as_text(
            &GroupDescription {
                group: "billing".into(),
                state: "Stable".into(),
                members: vec![member],
                partitions: vec![partition(0, "m1"), partition(1, "m1"), partition(2, "")],
                lag: Some(21),
                ..Default::default()
            },
            &NodeNamesById::example(),
        );
        assert!(text.starts_with("group billing: Stable, lag 21, "), "{text}");
        assert!(text.contains("orders:0,1\n"), "{text}");
        assert!(text.contains("orders  2          3         10   7    -  "), "{text}");
    }
}
