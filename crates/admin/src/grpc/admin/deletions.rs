//! The RPCs of `duramen.v1.Admin` that delete, undelete and purge topics.

use super::AdminService;
use super::arguments::{check_not_internal, topic_name};
use crate::users;
use duramen_api::control::ControlError;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_frontends::grpc::{GrpcResult, deadline};
use duramen_metadata::access::{ANYONE, Action};
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::{Catalogue, Command, Deletion, EarlyPurge, PurgeCause, Topic};
use duramen_model::{DetailedReason, Feature, NodeId, Timestamp, TopicId, TopicName};
use duramen_net::authenticator::CallerAuthorizer;
use std::num::NonZeroU64;
use std::sync::Arc;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response};

pub(super) async fn delete(
    admin: &AdminService,
    request: Request<pb::DeleteTopicRequest>,
) -> GrpcResult<pb::DeleteTopicResponse> {
    let (caller, args) = admin.split_mutating_request(request)?;
    let name = name_to_delete(&caller.auth, &args.name)?;
    let catalogue = admin.view.whole_catalogue().await.map_err(Refusal::from)?;
    check_not_internal(&catalogue, &name)?;
    let time = deadline::at_most(admin.wait_max, &caller.metadata);
    let command = crate::topic_deletion::command(&*admin.view.control, name.clone(), time).await;
    let command = command.map_err(Refusal::from)?;
    let id = if let Command::DeleteTopicById { id, .. } = command { Some(id) } else { None };
    admin.change(&caller, command).await?;
    let catalogue = admin.view.control.catalogue_with_hidden();
    let kept = id.and_then(|id| deleted_named(&catalogue, &name, id.0).next()).map(to_pb);
    Ok(Response::new(pb::DeleteTopicResponse { kept }))
}

pub(super) async fn purge(
    admin: &AdminService,
    request: Request<pb::PurgeTopicRequest>,
) -> GrpcResult<pb::PurgeTopicResponse> {
    let (caller, args) = admin.split_mutating_request(request)?;
    let name = name_to_delete(&caller.auth, &args.name)?;
    let catalogue = confirmed(admin, &caller.metadata).await?;
    let live = catalogue.topics.get(&name).filter(|topic| [0, topic.id.0].contains(&args.id));
    let deleted = deleted_named(&catalogue, &name, args.id).next().map(|(topic, _)| topic.id);
    let id = match (live, deleted) {
        (Some(topic), _) => check_not_internal(&catalogue, &name).map(|()| topic.id)?,
        (None, Some(id)) if args.id != 0 => id,
        (None, None) => return Err(not_deleted(&catalogue, &name, args.id).into()),
        // Otherwise repeating a purge would erase another topic.
        (None, Some(_)) => {
            let ids = deleted_named(&catalogue, &name, 0).map(|(topic, _)| topic.id.0.to_string());
            return Err(Refusal::failed_precondition(format!(
                "the topic {name} is deleted already, and is kept for its grace period: to erase it, \
                 add --id with its id ({})",
                ids.collect::<Vec<_>>().join(" or ")
            ))
            .into());
        }
    };
    let command = if catalogue.supports(Feature::Undelete) {
        Command::PurgeTopic { name: name.clone(), id }
    } else {
        Command::DeleteTopic { name: name.clone() }
    };
    admin.change(&caller, command).await?;
    let remaining = deleted_named(&catalogue, &name, 0).filter(|(it, _)| it.id != id);
    Ok(Response::new(pb::PurgeTopicResponse {
        id: id.0,
        remaining: remaining.map(to_pb).collect(),
    }))
}

pub(super) async fn undelete(
    admin: &AdminService,
    request: Request<pb::UndeleteTopicRequest>,
) -> GrpcResult<pb::TopicDescription> {
    let (caller, args) = admin.split_mutating_request(request)?;
    let name = topic_name(&args.name)?;
    let to = if args.new_name.is_empty() { name.clone() } else { topic_name(&args.new_name)? };
    if !caller.auth.permits(&[Action::Admin], ANYONE).map_err(Refusal::from)? {
        caller.auth.check(Action::Consume, name.as_str()).map_err(Refusal::from)?;
        caller.auth.check(Action::Create, to.as_str()).map_err(Refusal::from)?;
    }
    let retention_age = Some(args.retention_age).filter(|age| !age.is_empty()).map(|age| {
        let age = super::check_text_length(age, "retention_age")?;
        (admin.setting_to_store)("retention_age", &age).map_err(Refusal::invalid)
    });
    let retention_age = retention_age.transpose()?;
    let catalogue = confirmed(admin, &caller.metadata).await?;
    let found = deleted_named(&catalogue, &name, args.id).next_back();
    let id = found.ok_or_else(|| not_deleted(&catalogue, &name, args.id))?.0.id;
    let at = Timestamp::default();
    let command = Command::UndeleteTopic { name, id, to: to.clone(), retention_age, at };
    // The trial comes first, so that nobody is asked to confirm what would be rejected.
    let mut after = Catalogue::clone(&catalogue);
    after.apply(&command).map_err(|rejection| Refusal::from(ControlError::Rejected(rejection)))?;
    if let Some(topic) = after.topics.get(&to).filter(|_| !args.force) {
        admin.check_undelete_keeps_records(&to, topic).await?;
    }
    admin.change(&caller, command).await?;
    Ok(Response::new(admin.describe_led(&caller, &to, "undeleted").await?))
}

pub(super) async fn list(
    admin: &AdminService,
    request: Request<pb::ListDeletedTopicsRequest>,
) -> GrpcResult<pb::ListDeletedTopicsResponse> {
    let auth = CallerAuthorizer::of(request.extensions());
    let catalogue = confirmed(admin, request.metadata()).await?;
    let sees_all = auth.permits(&[Action::Admin], ANYONE).map_err(Refusal::from)?;
    let visible = |all: Vec<pb::DeletedTopic>| {
        if sees_all {
            return Ok(all);
        }
        let actions = [Action::Describe, Action::Consume, Action::Delete];
        let permitted = auth.filter_permitted(&actions, &all, |topic| topic.name.as_str());
        Ok::<_, Refusal>(permitted?.into_iter().cloned().collect())
    };
    let purged = catalogue.deletions.early_purges.iter().map(|it| purged_to_pb(&catalogue, it));
    Ok(Response::new(pb::ListDeletedTopicsResponse {
        topics: visible(catalogue.deleted_topics().map(to_pb).collect())?,
        purged_early: visible(purged.collect())?,
        grace_ms: catalogue.deletions.grace_ms.map_or(0, NonZeroU64::get),
    }))
}

pub(super) async fn set_grace(
    admin: &AdminService,
    request: Request<pb::DeletionGrace>,
) -> GrpcResult<pb::DeletionGrace> {
    let (caller, args) = admin.split_mutating_request(request)?;
    let time = deadline::at_most(admin.wait_max, &caller.metadata);
    let change = OptionChange::DeletionGrace(NonZeroU64::new(args.grace_ms));
    let changed = users::change_option(&*admin.view.control, &caller.auth, change, time).await;
    changed.map_err(Refusal::from)?;
    Ok(Response::new(args))
}

/// Parses a topic's name, and checks that the caller may delete it.
fn name_to_delete(auth: &CallerAuthorizer, name: &str) -> Result<TopicName, Refusal> {
    let name = topic_name(name)?;
    auth.check(Action::Delete, name.as_str())?;
    Ok(name)
}

/// Returns the current catalogue, with the deleted topics.
async fn confirmed(admin: &AdminService, call: &MetadataMap) -> Result<Arc<Catalogue>, Refusal> {
    let time = deadline::at_most(admin.wait_max, call);
    users::confirm_catalogue(&*admin.view.control, time).await?;
    Ok(admin.view.control.catalogue_with_hidden())
}

/// Returns the deleted topics that had this name and, unless it is 0, have this id. The oldest deletion comes first.
fn deleted_named<'c>(
    catalogue: &'c Catalogue,
    name: &TopicName,
    id: u32,
) -> impl DoubleEndedIterator<Item = (&'c Topic, &'c Deletion)> {
    let all = catalogue.deleted_topics();
    all.filter(move |(topic, deletion)| deletion.name == *name && [0, topic.id.0].contains(&id))
}

/// Explains why [`deleted_named`] has found nothing.
fn not_deleted(catalogue: &Catalogue, name: &TopicName, id: u32) -> Refusal {
    let mut purges = catalogue.deletions.early_purges.iter().rev();
    let purge = purges.find(|it| it.deletion.name == *name && [0, it.topic.0].contains(&id));
    let live = catalogue.topics.get(name).filter(|it| [0, it.id.0].contains(&id));
    let reason = match (live, purge) {
        (_, Some(purge)) => format!(
            "the one with the id {} was purged early, because {}",
            purge.topic.0,
            catalogue.describe_purge_cause(purge.cause)
        ),
        (Some(_), None) => "the topic with that name is in use".into(),
        (None, None) if catalogue.deletions.grace_ms.is_none() => {
            "this cluster erases deleted topics at once, until `duramen cluster deletion-grace 24h` \
             sets a grace period"
                .into()
        }
        (None, None) => "`duramen topic list --deleted` shows those that are kept".into(),
    };
    let with_id = if id == 0 { String::new() } else { format!(" with the id {id}") };
    Refusal::not_found(format!("there is no deleted topic {name}{with_id}: {reason}"))
        .with_detailed_reason(DetailedReason::UnknownTopic)
}

fn to_pb((topic, deletion): (&Topic, &Deletion)) -> pb::DeletedTopic {
    pb::DeletedTopic { partitions: topic.partitions.len() as u32, ..describe(topic.id, deletion) }
}

fn purged_to_pb(catalogue: &Catalogue, purge: &EarlyPurge) -> pb::DeletedTopic {
    let purge_reason = catalogue.describe_purge_cause(purge.cause);
    pb::DeletedTopic { purge_reason, ..describe(purge.topic, &purge.deletion) }
}

fn describe(topic: TopicId, deletion: &Deletion) -> pb::DeletedTopic {
    pb::DeletedTopic {
        name: deletion.name.to_string(),
        id: topic.0,
        deleted_at_ms: deletion.deleted_at.0,
        purge_at_ms: deletion.purge_at.0,
        ..pb::DeletedTopic::default()
    }
}

/// Returns a warning for each deleted topic that the removal of `node` has purged.
pub(super) fn purged_with(catalogue: &Catalogue, node: NodeId) -> impl Iterator<Item = String> {
    let purges = catalogue.deletions.early_purges.iter();
    purges.filter(move |purge| purge.cause == PurgeCause::NodeRemoved(node)).map(|purge| {
        let cause = catalogue.describe_purge_cause(purge.cause);
        format!("the deleted topic {} was purged, because {cause}", purge.deletion.name)
    })
}
