//! The RPCs of `duramen.v1.Admin` for the limits of prefixes. The gRPC port checks the permission to change them.

use super::AdminService;
use super::arguments::AdminCaller;
use crate::users;
use duramen_api::control::ControlError;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_frontends::grpc::{GrpcResult, deadline};
use duramen_metadata::access::{ANYONE, Action};
use duramen_metadata::cluster::TopicLimits;
use duramen_metadata::cluster::options::OptionChange;
use duramen_net::authenticator::CallerAuthorizer;
use tonic::{Request, Response};

pub(super) async fn set(
    admin: &AdminService,
    request: Request<pb::PrefixLimits>,
) -> GrpcResult<pb::PrefixLimits> {
    let (caller, args) = admin.split_mutating_request(request)?;
    let (prefix, limits) = from_pb(&args)?;
    limits.check(prefix).map_err(|rejection| Refusal::from(ControlError::Rejected(rejection)))?;
    change(admin, &caller, prefix, Some(limits)).await?;
    Ok(Response::new(to_pb(prefix, &limits)))
}

pub(super) async fn delete(
    admin: &AdminService,
    request: Request<pb::DeleteLimitsRequest>,
) -> GrpcResult<pb::DeleteLimitsResponse> {
    let (caller, args) = admin.split_mutating_request(request)?;
    change(admin, &caller, prefix_of(&args.prefix)?, None).await?;
    Ok(Response::new(pb::DeleteLimitsResponse {}))
}

pub(super) async fn list(
    admin: &AdminService,
    request: Request<pb::ListLimitsRequest>,
) -> GrpcResult<pb::ListLimitsResponse> {
    let auth = CallerAuthorizer::of(request.extensions());
    let time = deadline::at_most(admin.wait_max, request.metadata());
    users::confirm_catalogue(&*admin.view.control, time).await.map_err(Refusal::from)?;
    let catalogue = admin.view.control.catalogue_with_hidden();
    let sees_all =
        auth.permits(&[Action::Describe, Action::Admin], ANYONE).map_err(Refusal::from)?;
    let mut prefixes = Vec::new();
    for (prefix, limits) in catalogue.limits.iter() {
        if sees_all || auth.may_see_topic(prefix).map_err(Refusal::from)? {
            let usage = catalogue.usage_of(prefix);
            let limits = Some(to_pb(prefix, limits));
            prefixes.push(pb::LimitedPrefix {
                limits,
                topics: usage.topics,
                partitions: usage.partitions,
            });
        }
    }
    Ok(Response::new(pb::ListLimitsResponse { prefixes, is_complete: sees_all }))
}

async fn change(
    admin: &AdminService,
    caller: &AdminCaller,
    prefix: &str,
    limits: Option<TopicLimits>,
) -> Result<(), Refusal> {
    let time = deadline::at_most(admin.wait_max, &caller.metadata);
    let change = OptionChange::Limits { prefix: prefix.into(), limits };
    Ok(users::change_option(&*admin.view.control, &caller.auth, change, time).await?)
}

/// Returns the prefix that a pattern such as `orders-*` stands for. The star is required, so that an unset variable in a
/// script does not limit all topics.
pub(super) fn prefix_of(pattern: &str) -> Result<&str, Refusal> {
    let is_prefix = |prefix: &&str| TopicLimits::check_prefix(prefix).is_ok();
    pattern.strip_suffix(ANYONE).filter(is_prefix).ok_or_else(|| {
        Refusal::invalid(
            "write a prefix as the beginning of a topic's name followed by *, such as 'orders-*', or \
             as '*' for all topics",
        )
    })
}

pub(super) fn from_pb(limits: &pb::PrefixLimits) -> Result<(&str, TopicLimits), Refusal> {
    let converted = TopicLimits {
        topics_max: limits.topics_max,
        partitions_max: limits.partitions_max,
        replication_factor_min: limits.replication_factor_min,
        retention_ms_max: limits.retention_ms_max,
        retention_bytes_max: limits.retention_bytes_max,
        deletion_protection: limits.deletion_protection,
    };
    Ok((prefix_of(&limits.prefix)?, converted))
}

pub(super) fn to_pb(prefix: &str, limits: &TopicLimits) -> pb::PrefixLimits {
    pb::PrefixLimits {
        prefix: format!("{prefix}{ANYONE}"),
        topics_max: limits.topics_max,
        partitions_max: limits.partitions_max,
        replication_factor_min: limits.replication_factor_min,
        retention_ms_max: limits.retention_ms_max,
        retention_bytes_max: limits.retention_bytes_max,
        deletion_protection: limits.deletion_protection,
    }
}
