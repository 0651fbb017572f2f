//! `duramen group`: lists and describes consumer groups, resets their committed offsets, and deletes them.

mod offsets_file;
mod reset;
mod share_group;

pub use offsets_file::read_offsets;

use crate::support::admin::ClusterCommonArgs;
use crate::support::consent::UserConfirmation;
use crate::support::names::NodeNamesById;
use crate::support::stdout;
use crate::support::table::{align, dash, time_ms};
use crate::{Failure, FailureClass, block_on};
use clap::{Args, Subcommand};
use duramen_client::wire::pb::duramen::v1::{
    Explanation, GroupDescription, GroupMember, GroupPartition, ListGroupsResponse,
};
use duramen_client::{ClientError, ClusterClient, GroupList};
use duramen_model::DetailedReason;
use duramen_model::escape::one_line;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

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
    /// Reset the committed offsets (positions) of a group that has no members, or undo the last reset.
    Reset(reset::GroupResetArgs),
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
struct GroupDeleteArgs {
    /// The group.
    name: String,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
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
        GroupCommand::Reset(reset) => reset::run(reset),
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
