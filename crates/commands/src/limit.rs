//! `duramen limit`: manages the limits on the topics whose names have a prefix.

use crate::Failure;
use crate::support::admin::ClusterCommonArgs;
use crate::support::duration::duration;
use crate::support::table::{align, dash};
use clap::{Args, Subcommand};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::access::ANYONE;
use duramen_model::DetailedReason;
use duramen_model::escape::one_line;
use duramen_ops::settings::{ByteSize, show_duration};
use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

/// Arguments of `duramen limit`.
#[derive(Debug, Args)]
pub struct LimitArgs {
    #[command(subcommand)]
    command: LimitCommand,
}

#[derive(Debug, Subcommand)]
enum LimitCommand {
    /// Set limits for a prefix. An omitted limit is left unchanged, and `none` removes one. No existing topic changes.
    Set {
        /// The beginning of the topics' names followed by *, such as 'orders-*'.
        #[arg(value_parser = pattern)]
        prefix: String,
        #[command(flatten)]
        changes: LimitChanges,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
    /// List the limits, and how much of them is used.
    List(ClusterCommonArgs),
    /// Delete all limits of a prefix.
    Delete {
        /// The prefix, such as 'orders-*'.
        #[arg(value_parser = pattern)]
        prefix: String,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct LimitChanges {
    /// Maximum number of topics and queue namespaces.
    #[arg(long, value_name = "N")]
    topics_max: Option<OrNone<u32>>,
    /// Maximum number of partitions of all these topics together.
    #[arg(long, value_name = "N")]
    partitions_max: Option<OrNone<u32>>,
    /// Minimum replication factor.
    #[arg(long, value_name = "N")]
    replication_factor_min: Option<OrNone<u32>>,
    /// Maximum retention_age, such as 30d. Topics must then set their own, unless they are only compacted.
    #[arg(long, value_name = "TIME")]
    retention_age_max: Option<OrNone<Age>>,
    /// Maximum retention_bytes of each partition, such as 50GiB. Topics must then set their own, likewise.
    #[arg(long, value_name = "SIZE")]
    retention_bytes_max: Option<OrNone<ByteSize>>,
    /// Whether deleting such a topic is rejected, also for administrators.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    deletion_protection: Option<bool>,
}

/// A flag's value, or the word `none`.
#[derive(Debug, Clone, Copy)]
struct OrNone<T>(Option<T>);

impl<T: FromStr<Err: Display>> FromStr for OrNone<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let value = (text != "none").then(|| text.parse()).transpose();
        value.map(Self).map_err(|error| format!("{error}; `none` removes the limit"))
    }
}

#[derive(Debug, Clone, Copy)]
struct Age(Duration);

impl FromStr for Age {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        duration(text).map(Self)
    }
}

impl LimitChanges {
    fn applied_to(self, before: pb::PrefixLimits) -> pb::PrefixLimits {
        pb::PrefixLimits {
            prefix: before.prefix,
            topics_max: self.topics_max.map_or(before.topics_max, |it| it.0),
            partitions_max: self.partitions_max.map_or(before.partitions_max, |it| it.0),
            replication_factor_min: self
                .replication_factor_min
                .map_or(before.replication_factor_min, |it| it.0),
            retention_ms_max: self
                .retention_age_max
                .map_or(before.retention_ms_max, |it| it.0.map(|Age(age)| age.as_millis() as u64)),
            retention_bytes_max: self
                .retention_bytes_max
                .map_or(before.retention_bytes_max, |it| it.0.map(ByteSize::bytes)),
            deletion_protection: self.deletion_protection.unwrap_or(before.deletion_protection),
        }
    }
}

/// Returns the prefix that a pattern such as `orders-*` stands for. The star is required, so that a name is not mistaken
/// for a prefix, and an unset variable not for all names.
pub(crate) fn prefix(pattern: &str) -> Result<String, String> {
    let is_prefix = |prefix: &&str| !prefix.contains(ANYONE) && prefix.trim() == *prefix;
    let prefix = pattern.strip_suffix(ANYONE).filter(is_prefix).map(String::from);
    prefix.ok_or_else(|| {
        "expected a prefix followed by *, such as 'orders-*', or '*' for all names".into()
    })
}

fn pattern(text: &str) -> Result<String, String> {
    prefix(text).map(|_| text.into())
}

/// Runs the subcommand.
pub fn run(args: LimitArgs) -> Result<(), Failure> {
    match args.command {
        LimitCommand::Set { prefix, changes, common } => set(prefix, changes, &common),
        LimitCommand::List(common) => {
            let listed = common.request_blocking(async |admin| {
                admin.list_limits(pb::ListLimitsRequest {}).await
            })?;
            common.output_format.print(&listed, |listed| table(&listed.prefixes))?;
            if !listed.is_complete {
                eprintln!("note: only the prefixes within which you may use topics are listed");
            }
            Ok(())
        }
        LimitCommand::Delete { prefix, common } => {
            let request = pb::DeleteLimitsRequest { prefix: prefix.clone() };
            common.request_blocking(async |admin| admin.delete_limits(request).await).map_err(
                |failure| {
                    if failure.has_reason(DetailedReason::UnknownLimit) {
                        return failure.advice("`duramen limit list` shows all limits");
                    }
                    failure
                },
            )?;
            let text = format!("the limits of {} are deleted\n", one_line(&prefix));
            common.output_format.print(&serde_json::json!({ "deleted": prefix }), |_| text)
        }
    }
}

fn set(prefix: String, changes: LimitChanges, common: &ClusterCommonArgs) -> Result<(), Failure> {
    let none = pb::PrefixLimits { prefix: prefix.clone(), ..Default::default() };
    let limits = common.request_blocking(async |admin| {
        let listed = admin.list_limits(pb::ListLimitsRequest {}).await?.prefixes.into_iter();
        let before = listed.filter_map(|it| it.limits).find(|it| it.prefix == prefix);
        let after = changes.applied_to(before.clone().unwrap_or_else(|| none.clone()));
        if after == none && before.is_some() {
            admin.delete_limits(pb::DeleteLimitsRequest { prefix }).await.map(|_| after)
        } else {
            admin.set_limits(after).await
        }
    })?;
    common.output_format.print(&limits, |limits| align(&[heads(), row(limits, None)]))
}

fn table(prefixes: &[pb::LimitedPrefix]) -> String {
    if prefixes.is_empty() {
        return "no limits; `duramen limit set 'PREFIX*' --partitions-max 500` sets one\n".into();
    }
    let rows = prefixes.iter().filter_map(|it| Some(row(it.limits.as_ref()?, Some(it))));
    align(&std::iter::once(heads()).chain(rows).collect::<Vec<_>>())
}

fn heads() -> Vec<String> {
    let heads =
        ["PREFIX", "TOPICS", "PARTITIONS", "MIN REPLICAS", "MAX AGE", "MAX BYTES", "PROTECTED"];
    heads.map(String::from).to_vec()
}

fn row(limits: &pb::PrefixLimits, usage: Option<&pb::LimitedPrefix>) -> Vec<String> {
    let count = |used: Option<u32>, max: Option<u32>| match (used, max) {
        (Some(used), Some(max)) => format!("{used} of {max}"),
        (Some(used), None) => used.to_string(),
        (None, max) => max.map_or_else(dash, |max| format!("up to {max}")),
    };
    vec![
        limits.prefix.clone(),
        count(usage.map(|it| it.topics), limits.topics_max),
        count(usage.map(|it| it.partitions), limits.partitions_max),
        limits.replication_factor_min.map_or_else(dash, |min| min.to_string()),
        limits.retention_ms_max.map_or_else(dash, |ms| show_duration(Duration::from_millis(ms))),
        limits.retention_bytes_max.map_or_else(dash, |bytes| ByteSize(bytes).to_string()),
        if limits.deletion_protection { "yes" } else { "no" }.into(),
    ]
}
