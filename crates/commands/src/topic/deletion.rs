//! `duramen topic delete`, `topic undelete` and `topic list --deleted`.

use super::{as_text, check_has_leaders};
use crate::support::admin::ClusterCommonArgs;
use crate::support::consent::UserConfirmation;
use crate::support::table::align;
use crate::{Failure, FailureClass};
use clap::Args;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{DetailedReason, Timestamp, format_duration};
use serde_json::json;
use std::time::Duration;
use tonic::Code;

#[derive(Debug, Args)]
pub(super) struct TopicDeleteArgs {
    /// The topic.
    name: String,
    /// Erase the topic at once, without a grace period.
    #[arg(long)]
    purge: bool,
    /// Erase the topic with this id, which may be deleted already; `topic list --deleted` shows the ids.
    #[arg(long, value_name = "N", requires = "purge", value_parser = clap::value_parser!(u32).range(1..))]
    id: Option<u32>,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
pub(super) struct TopicUndeleteArgs {
    /// The name that the topic had.
    name: String,
    /// Give the topic another name. Its groups' committed offsets are then not restored.
    #[arg(long = "as", value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    new_name: Option<String>,
    /// The topic's id, from `topic list --deleted` [default: the topic of that name that was deleted last].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    id: Option<u32>,
    /// Replace the topic's retention_age, for example with 30d or none, so that its oldest records do not expire.
    #[arg(long, value_name = "TIME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    retention_age: Option<String>,
    /// Do not check whether records expire at once, and do not ask.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

pub(super) fn delete(args: TopicDeleteArgs) -> Result<(), Failure> {
    if args.purge {
        return purge(args);
    }
    let TopicDeleteArgs { name, yes, common, .. } = args;
    let what = format!("this deletes the topic {name} with all its records, on every node");
    let consent = UserConfirmation::obtain(&what, &name, yes)?;
    let request = pb::DeleteTopicRequest { name: name.clone() };
    let kept = common.request_blocking(async |admin| admin.delete_topic(request).await)?.kept;
    consent.print_note(&format!("topic {name} was deleted with all its records, on every node"));
    let mut deleted = json!({"deleted": name});
    if let Some(kept) = &kept {
        deleted["kept"] = json!(kept);
    }
    common.output_format.print(&deleted, |_| match &kept {
        Some(kept) => format!(
            "topic {name} is deleted; until {}, `duramen topic undelete {name}` brings it back\n",
            time(kept.purge_at_ms)
        ),
        None => format!("topic {name} is deleted\n"),
    })
}

fn purge(TopicDeleteArgs { name, id, yes, common, .. }: TopicDeleteArgs) -> Result<(), Failure> {
    let with_id = id.map(|id| format!(" (id {id})")).unwrap_or_default();
    let what = format!("this erases the topic {name}{with_id} on every node, and cannot be undone");
    let consent = UserConfirmation::obtain(&what, &name, yes)?;
    let request = pb::PurgeTopicRequest { name: name.clone(), id: id.unwrap_or(0) };
    let purged = common.request_blocking(async |admin| admin.purge_topic(request).await)?;
    consent.print_note(&format!("topic {name} was erased with all its records, on every node"));
    for pb::DeletedTopic { id, .. } in &purged.remaining {
        eprintln!(
            "note: a deleted topic {name} is still kept: `duramen topic delete {name} --purge \
             --id {id}` erases it"
        );
    }
    let output = json!({"deleted": name, "id": purged.id, "remaining": purged.remaining});
    common.output_format.print(&output, |_| format!("topic {name} (id {}) is erased\n", purged.id))
}

pub(super) fn undelete(args: TopicUndeleteArgs) -> Result<(), Failure> {
    let TopicUndeleteArgs { name, new_name, id, retention_age, yes, common } = args;
    let request = pb::UndeleteTopicRequest {
        name: name.clone(),
        id: id.unwrap_or(0),
        new_name: new_name.unwrap_or_default(),
        retention_age: retention_age.unwrap_or_default(),
        force: yes,
    };
    let undelete = |request: pb::UndeleteTopicRequest| {
        common.request_blocking_with_names(async |admin| admin.undelete_topic(request).await)
    };
    let (topic, names) = match undelete(request.clone()) {
        Err(preview) if preview.has_reason(DetailedReason::DeletesRecords) => {
            confirm_expiry(preview, &name)?;
            undelete(pb::UndeleteTopicRequest { force: true, ..request })
        }
        Err(taken) if taken.refusal.as_ref().is_some_and(|it| it.code == Code::AlreadyExists) => {
            Err(taken.advice("`duramen topic list --deleted` shows the deleted topics' ids"))
        }
        undeleted => undeleted,
    }?;
    if topic.name != name {
        eprintln!("note: {} has no committed offsets, because it has a new name", topic.name);
    }
    names.print(common.output_format, &topic, as_text)?;
    check_has_leaders(&topic, "undeleted")
}

/// Shows which records would expire, and asks at a terminal. A script must pass `--yes`.
fn confirm_expiry(preview: Failure, name: &str) -> Result<(), Failure> {
    let losses = preview.refusal.map_or(preview.error, |refusal| refusal.message);
    let advice = "to keep them, add a longer --retention-age, or start the nodes that are down";
    if UserConfirmation::without_asking(false).is_some() {
        return Err(Failure::new(FailureClass::BadInput, format!("{name} was not undeleted"))
            .cause(losses)
            .advice(format!("{advice}; to let them expire, add --yes")));
    }
    UserConfirmation::ask(&format!("{losses}\n{advice}"), name).map(drop)
}

pub(super) fn list(common: &ClusterCommonArgs) -> Result<(), Failure> {
    let request = pb::ListDeletedTopicsRequest {};
    let listed = common.request_blocking(async |admin| admin.list_deleted_topics(request).await)?;
    common.output_format.print(&listed, |listed| {
        let heads = ["TOPIC", "ID", "PARTITIONS", "DELETED", "KEPT UNTIL"];
        let rows = listed.topics.iter().map(|it| {
            let [deleted, until] = [it.deleted_at_ms, it.purge_at_ms].map(time);
            vec![it.name.clone(), it.id.to_string(), it.partitions.to_string(), deleted, until]
        });
        let rows: Vec<_> = [heads.map(String::from).to_vec()].into_iter().chain(rows).collect();
        let purges = listed.purged_early.iter().map(|it| {
            format!("{} (id {}) was purged early, because {}\n", it.name, it.id, it.purge_reason)
        });
        let purges = purges.collect::<Vec<_>>().concat();
        format!("{}\n{purges}{}", align(&rows), grace_sentence(listed.grace_ms))
    })
}

pub(crate) fn grace_sentence(grace_ms: u64) -> String {
    match grace_ms {
        0 => "a topic that is deleted now is erased at once\n".into(),
        ms => format!(
            "a topic that is deleted now can be undeleted for {}\n",
            format_duration(Duration::from_millis(ms))
        ),
    }
}

fn time(ms: i64) -> String {
    Timestamp(ms).rfc3339()
}
