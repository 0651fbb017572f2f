//! `duramen topic`: creates, lists, describes, alters, compacts, deletes and undeletes topics, and transfers leadership.

mod compact;
pub(crate) mod deletion;

use crate::support::admin::ClusterCommonArgs;
use crate::support::consent::UserConfirmation;
use crate::support::names::NodeNamesById;
use crate::support::table::{align, dash};
use crate::{Failure, FailureClass};
use clap::{Args, Subcommand};
use compact::TopicCompactArgs;
use deletion::{TopicDeleteArgs, TopicUndeleteArgs};
use duramen_client::wire::notes::two_replicas_warning;
use duramen_client::wire::pb::duramen::v1::{
    AlterTopicRequest, CreateTopicRequest, DescribeCompactionRequest, DescribeTopicRequest,
    ListTopicsRequest, ListTopicsResponse, PartitionPlacement, TopicCompaction, TopicDescription,
    TopicSettings, TransferLeaderRequest,
};
use duramen_metadata::cluster;
use duramen_model::DetailedReason;
use std::fmt::Write;
use std::time::Duration;
use tonic::Code;

/// The maximum time to wait for the leaders of a new topic, which allows for an election or two.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Arguments of `duramen topic`.
#[derive(Debug, Args)]
pub struct TopicArgs {
    #[command(subcommand)]
    action: TopicCommand,
}

#[derive(Debug, Subcommand)]
enum TopicCommand {
    /// Create a topic.
    #[command(after_help = settings_help())]
    Create(TopicCreateArgs),
    /// List all topics.
    List(TopicListArgs),
    /// Show where a topic's partitions and replicas are, and what compaction has reclaimed.
    Describe(TopicDescribeArgs),
    /// Add partitions, or change replicas or settings.
    #[command(after_help = settings_help())]
    Alter(TopicAlterArgs),
    /// Compact a topic now, on all replicas, including the records in its open segments.
    Compact(TopicCompactArgs),
    /// Delete a topic with all its records.
    ///
    /// If the cluster has a grace period (`duramen cluster deletion-grace`), the topic can be undeleted for that time.
    Delete(TopicDeleteArgs),
    /// Bring a deleted topic back, with its records, settings and committed offsets.
    Undelete(TopicUndeleteArgs),
    /// Move the leadership of a partition to another replica, and wait until it has moved.
    Transfer(TopicTransferArgs),
}

#[derive(Debug, Args)]
struct TopicCreateArgs {
    /// The topic's name: 1 to 249 of the characters A-Z a-z 0-9 . _ -
    name: String,
    /// Number of partitions.
    #[arg(short, long, value_name = "N", default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..))]
    partitions: u32,
    /// Number of replicas of each partition. If the cluster has fewer nodes, the missing replicas are added as nodes
    /// join [default: the node's setting cluster.replication_factor].
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    replication_factor: Option<u32>,
    /// Set one of the topic settings that are listed below; can be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, String)>,
    /// Do not wait until each partition has a leader.
    #[arg(long)]
    no_wait: bool,
    /// Succeed without a change if the topic exists, whatever its partitions and settings are.
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
struct TopicListArgs {
    /// List the deleted topics that can be undeleted instead.
    #[arg(long)]
    deleted: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
struct TopicDescribeArgs {
    /// The topic.
    name: String,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
#[group(skip)]
struct TopicAlterArgs {
    /// The topic.
    name: String,
    /// The new number of partitions; it can only grow.
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    partitions: Option<u32>,
    /// Number of replicas of each partition.
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    replication_factor: Option<u32>,
    /// Set one of the topic settings that are listed below; KEY= removes the value, so each node's own value applies.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, String)>,
    /// Do not check whether the new settings delete records, and do not ask.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
struct TopicTransferArgs {
    /// The partition, for example orders/0.
    #[arg(value_name = "TOPIC/PARTITION", value_parser = parse_topic_partition)]
    place: (String, u32),
    /// The new leader: a node's name, number or UUID [default: any replica that is up to date].
    #[arg(long, value_name = "NODE", default_value = "", hide_default_value = true)]
    to: String,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

/// Shows what a change would delete, and asks at a terminal. A script must pass `--yes`.
fn confirm_deletion(preview: Failure, name: &str) -> Result<(), Failure> {
    let losses = preview.refusal.map_or(preview.error, |refusal| refusal.message);
    if UserConfirmation::without_asking(false).is_some() {
        return Err(Failure::new(FailureClass::BadInput, format!("{name} was not changed"))
            .cause(losses)
            .advice("check the values and their units; to delete these records, add --yes"));
    }
    UserConfirmation::ask(&losses, name).map(drop)
}

fn settings_help() -> String {
    format!("Topic settings:\n  {}", cluster::all_topic_setting_names().join(", "))
}

pub(crate) fn parse_topic_partition(text: &str) -> Result<(String, u32), String> {
    let parts = text.rsplit_once('/').filter(|(topic, _)| !topic.is_empty());
    let place = parts.and_then(|(topic, number)| Some((topic.to_owned(), number.parse().ok()?)));
    place.ok_or_else(|| "expected TOPIC/NUMBER, for example orders/0".into())
}

fn setting(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.into(), value.into())),
        _ => Err("expected KEY=VALUE, for example retention_age=7d".into()),
    }
}

/// Runs the subcommand.
pub fn run(args: TopicArgs) -> Result<(), Failure> {
    match args.action {
        TopicCommand::Create(TopicCreateArgs {
            name,
            partitions,
            replication_factor,
            settings,
            no_wait,
            if_not_exists,
            common,
        }) => {
            let settings = Some(TopicSettings { values: settings.into_iter().collect() });
            let replication_factor = replication_factor.unwrap_or(0);
            let request =
                CreateTopicRequest { name: name.clone(), partitions, replication_factor, settings };
            let retry_timeout = if no_wait { Duration::ZERO } else { LEADER_WAIT_TIMEOUT };
            let created = common.request_blocking_with_names(async |admin| {
                admin.create_led_topic(request, retry_timeout).await
            });
            if created.as_ref().is_err_and(Failure::is_committed_change) {
                warn_of_two_replicas(&name, replication_factor);
            }
            let refusal = created.as_ref().err().and_then(|failure| failure.refusal.as_ref());
            if if_not_exists && refusal.is_some_and(|it| it.code == Code::AlreadyExists) {
                eprintln!("note: {name} exists, and was not changed");
                let existing = serde_json::json!({"exists": name});
                return common.output_format.print(&existing, |_| String::new());
            }
            let (created, names) = created?;
            warn_of_two_replicas(&created.name, created.replication_factor);
            names.print(common.output_format, &created, as_text)?;
            if no_wait { Ok(()) } else { check_has_leaders(&created, "created") }
        }
        TopicCommand::List(TopicListArgs { deleted: true, common }) => deletion::list(&common),
        TopicCommand::List(TopicListArgs { deleted: false, common }) => {
            let (listed, names) = common.request_blocking_with_names(async |admin| {
                admin.list_topics(ListTopicsRequest {}).await
            })?;
            names.print(common.output_format, &listed, |listed, _| as_table(listed))
        }
        TopicCommand::Describe(one) => describe(one),
        TopicCommand::Alter(TopicAlterArgs {
            name,
            partitions,
            replication_factor,
            settings,
            yes,
            common,
        }) => {
            let ends_compact = would_end_compact(&common, &name, &settings);
            let keys: Vec<_> = settings.iter().map(|(key, _)| key.clone()).collect();
            let request = AlterTopicRequest {
                name: name.clone(),
                partitions: partitions.unwrap_or(0),
                replication_factor: replication_factor.unwrap_or(0),
                settings: Some(TopicSettings { values: settings.into_iter().collect() }),
                force: yes,
            };
            let alter = |request: AlterTopicRequest| {
                common.request_blocking_with_names(async |admin| admin.alter_topic(request).await)
            };
            let altered = match alter(request.clone()) {
                Err(preview) if preview.has_reason(DetailedReason::DeletesRecords) => {
                    confirm_deletion(preview, &name)?;
                    alter(AlterTopicRequest { force: true, ..request })
                }
                altered => altered,
            };
            let may_remove_records = match &altered {
                Ok((topic, _)) => !settings_of(topic).only_reports_compact(),
                Err(failure) => failure.is_committed_change(),
            };
            if ends_compact && may_remove_records {
                eprintln!(
                    "warning: Kafka's clients saw {name} as compact, and now retention removes its \
                     records; to keep them: duramen topic alter {name} --set cleanup=compact"
                );
            }
            if let Some(factor) = replication_factor
                && altered.as_ref().err().is_none_or(Failure::is_committed_change)
            {
                warn_of_two_replicas(&name, factor);
            }
            let (topic, names) = altered?;
            for note in keys.iter().filter_map(|key| space_note(&topic, key)) {
                eprintln!("note: {note}");
            }
            names.print(common.output_format, &topic, as_text)
        }
        TopicCommand::Compact(args) => compact::run(args),
        TopicCommand::Delete(args) => deletion::delete(args),
        TopicCommand::Undelete(args) => deletion::undelete(args),
        TopicCommand::Transfer(TopicTransferArgs { place: (topic, partition), to, common }) => {
            let request = TransferLeaderRequest { topic: topic.clone(), partition, to };
            let (done, names) = common
                .request_blocking_with_names(async |admin| admin.transfer_leader(request).await)?;
            let leader = done.leader;
            let response =
                serde_json::json!({"topic": topic, "partition": partition, "leader": leader});
            names.print(common.output_format, &response, |_, names| {
                format!("{} is now the leader of {topic}/{partition}\n", names.full(leader))
            })
        }
    }
}

fn warn_of_two_replicas(topic: &str, replication_factor: u32) {
    if let Some(warning) = two_replicas_warning([(topic, replication_factor)]) {
        eprintln!("warning: {}", duramen_model::escape::one_line(&warning));
    }
}

/// A topic, and the compaction status of its replicas if the topic is compacted or has fixed-length records.
#[derive(serde::Serialize)]
struct TopicDescribeOutput {
    #[serde(flatten)]
    topic: TopicDescription,
    #[serde(skip_serializing_if = "Option::is_none")]
    compaction: Option<TopicCompaction>,
}

fn describe(TopicDescribeArgs { name, common }: TopicDescribeArgs) -> Result<(), Failure> {
    let (described, names) = common.request_blocking_with_names(async |admin| {
        let topic = admin.describe_topic(DescribeTopicRequest { name: name.clone() }).await?;
        let settings = settings_of(&topic);
        let mut compaction = None;
        if settings.asks_compaction() || settings.record_bytes().is_some() {
            match admin.describe_compaction(DescribeCompactionRequest { name }).await {
                Ok(known) => compaction = Some(known),
                Err(error) => {
                    let error = duramen_model::escape::one_line(&error.to_string()).to_string();
                    eprintln!("note: the state of its compaction is not known: {error}");
                }
            }
        }
        Ok(TopicDescribeOutput { topic, compaction })
    })?;
    names.print(
        common.output_format,
        &described,
        |TopicDescribeOutput { topic, compaction }, names| match compaction {
            Some(compaction) => {
                format!("{}\n{}", as_text(topic, names), compact::as_text(compaction, names))
            }
            None => as_text(topic, names),
        },
    )
}

/// Fails if any partition of a new or undeleted topic has no leader.
pub(crate) fn check_has_leaders(created: &TopicDescription, verb: &str) -> Result<(), Failure> {
    let leaderless = created.partitions.iter().filter(|partition| partition.leader == 0);
    let count = leaderless.count();
    if count == 0 {
        return Ok(());
    }
    let name = &created.name;
    let all = created.partitions.len();
    let text =
        format!("topic {name} was {verb}, but {count} of its {all} partitions have no leader");
    Err(Failure::new(FailureClass::Temporary, text).advice(format!(
        "`duramen topic describe {name}` shows the leaders, `duramen cluster health` the problems"
    )))
}

pub(crate) fn as_table(listed: &ListTopicsResponse) -> String {
    let heads = ["TOPIC", "ID", "PARTITIONS", "REPLICAS", "WITHOUT LEADER"];
    let mut rows = vec![heads.map(String::from).to_vec()];
    for topic in &listed.topics {
        let leaderless = topic.partitions.iter().filter(|partition| partition.leader == 0).count();
        rows.push(vec![
            topic.name.clone(),
            topic.id.to_string(),
            topic.partitions.len().to_string(),
            replica_count(topic),
            if leaderless == 0 { dash() } else { leaderless.to_string() },
        ]);
    }
    align(&rows)
}

/// Formats the replication factor. If a partition has fewer replicas, their number comes first, as in `1/3`. An
/// internal topic with the highest factor has as many replicas as the cluster can hold, so none is missing.
fn replica_count(topic: &TopicDescription) -> String {
    let wanted = topic.replication_factor as usize;
    let counts = topic.partitions.iter().map(|partition| {
        partition.replicas.iter().filter(|replica| replica.state != "joining").count()
    });
    let is_widest = settings_of(topic).0.contains_key(cluster::INTERNAL)
        && topic.replication_factor == cluster::REPLICATION_MAX;
    match counts.min() {
        Some(fewest) if fewest < wanted && is_widest => format!("{fewest} (up to {wanted})"),
        Some(fewest) if fewest < wanted => format!("{fewest}/{wanted}"),
        _ => wanted.to_string(),
    }
}

pub(crate) fn as_text(topic: &TopicDescription, names: &NodeNamesById) -> String {
    let partitions = topic.partitions.len();
    let mut text = format!(
        "topic {} (id {}): {partitions} partition{}, {} replicas wanted of each\n",
        topic.name,
        topic.id,
        if partitions == 1 { "" } else { "s" },
        topic.replication_factor
    );
    let settings = settings_of(topic);
    for (key, value) in &settings.0 {
        let is_idle = settings.is_without_effect(key)
            || key.starts_with("retention_") && !settings.has_retention();
        let mut note = String::from(if is_idle { " (no effect)" } else { "" });
        if cluster::kafka_ranges::range_violation(key, value).is_some() {
            note.push_str(" (out of range)");
        }
        let value = if cluster::is_unlimited(key, value) { "none" } else { value.as_str() };
        writeln!(text, "  {key} = {value}{note}").expect("writing to a String cannot fail");
    }
    text += &compact_note(topic).unwrap_or_default();
    let mut rows = vec![["PARTITION", "LEADER", "TERM", "REPLICAS"].map(String::from).to_vec()];
    rows.extend(topic.partitions.iter().map(|partition| row(partition, names)));
    format!("{text}\n{}", align(&rows))
}

fn settings_of(topic: &TopicDescription) -> cluster::TopicSettings {
    let values = topic.settings.iter().flat_map(|settings| settings.values.clone());
    cluster::TopicSettings(values.collect())
}

/// Returns whether these setting changes may stop the topic from being reported to Kafka clients with the cleanup
/// policy `compact`. Some topics are reported that way only because they keep all records, and a retention limit
/// ends that.
fn would_end_compact(common: &ClusterCommonArgs, name: &str, changes: &[(String, String)]) -> bool {
    let sets = |prefix: &str| changes.iter().any(|(key, _)| key.starts_with(prefix));
    if !sets("retention_") || sets(cluster::CLEANUP) {
        return false;
    }
    // Ignore a failed lookup, because a client may be permitted to alter a topic that it may not describe.
    let request = DescribeTopicRequest { name: name.into() };
    let before = common.request_blocking(async |admin| admin.describe_topic(request).await);
    before.is_ok_and(|topic| settings_of(&topic).looks_compacted())
}

/// Returns a note on when a new size limit will free disk space, and how to free it sooner.
fn space_note(topic: &TopicDescription, key: &str) -> Option<String> {
    let name = &topic.name;
    let settings = settings_of(topic);
    let value = settings.0.get(key)?;
    if cluster::UNLIMITED.iter().any(|(_, unlimited)| unlimited == value) {
        return None;
    }
    let when = match key {
        cluster::LOCAL_RETENTION_BYTES => {
            "records beyond this limit are removed from the nodes once they are in the object \
             store"
                .into()
        }
        "retention_bytes" if !settings.has_retention() => {
            return Some(format!("{key} frees no space while the topic's cleanup lacks delete"));
        }
        "retention_bytes" => format!(
            "closed segments beyond this limit are deleted within a minute. A file of more than a \
             quarter of the limit stays until the newer records alone reach the limit.\n      \
             The open segment stays until it is full (segment_bytes_max). On a nearly full disk, \
             this deletes it with all its records: duramen topic alter {name} --set \
             segment_age_max=1s, and once it is gone, --set segment_age_max="
        ),
        _ => return None,
    };
    Some(format!("{when}\n      `duramen explain partition {name}/0` shows what is left to free"))
}

/// Returns a note that explains how to enable compaction, for a topic that Kafka clients see as `compact` although it
/// is not compacted. Only the user knows whether the topic is meant to be compacted.
pub(crate) fn compact_note(topic: &TopicDescription) -> Option<String> {
    let name = &topic.name;
    let settings = settings_of(topic);
    settings.only_reports_compact().then(|| {
        let cleanup = settings.compacting_cleanup();
        let keeps =
            if cleanup.contains("delete") { "is not compacted" } else { "keeps all records" };
        format!(
            "{name} {keeps}, and Kafka's clients see it as compact; if that is intended: \
             duramen topic alter {name} --set cleanup={cleanup}\n"
        )
    })
}

/// Formats a partition's row. Replicas that are not ordinary members are shown with their state.
fn row(partition: &PartitionPlacement, names: &NodeNamesById) -> Vec<String> {
    let replicas: Vec<String> = partition
        .replicas
        .iter()
        .map(|replica| match replica.state.as_str() {
            "member" | "" => names.short(replica.node),
            state => format!("{} ({state})", names.short(replica.node)),
        })
        .collect();
    vec![
        partition.partition.to_string(),
        names.short(partition.leader),
        partition.term.to_string(),
        replicas.join(" "),
    ]
}
