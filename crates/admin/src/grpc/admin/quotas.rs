//! The quota RPCs of `duramen.v1.Admin`. The gRPC port checks the caller's permissions before it calls these handlers.

use super::AdminService;
use super::arguments::AdminCaller;
use crate::users;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_frontends::grpc::{GrpcResult, deadline};
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::{ByteRates, QuotaChange, RateChange, UserQuotas};
use std::num::NonZeroU64;
use tonic::{Request, Response};

pub(super) async fn set(
    admin: &AdminService,
    request: Request<pb::SetQuotaRequest>,
) -> GrpcResult<pb::UserQuota> {
    let (caller, args) = admin.split_mutating_request(request)?;
    if args.copy_bytes_per_second.is_some() {
        return set_copy_rate(admin, &caller, args).await;
    }
    let user = user_of(args.user, args.is_default)?;
    let [write, read] =
        [args.write_bytes_per_second, args.read_bytes_per_second].map(|rate| match rate {
            None => RateChange::Keep,
            Some(0) => RateChange::Remove,
            Some(rate) => RateChange::Set(rate),
        });
    if [write, read] == [RateChange::Keep; 2] {
        return Err(Refusal::invalid("give a rate for writing, for reading, or both").into());
    }
    change(admin, &caller, QuotaChange::Alter { user: user.clone(), write, read }).await?;
    if !admin.view.control.has_applied_own_changes() {
        return Err(admin.not_applied("the quota was set", "quota list").into());
    }
    let rates = admin.view.control.catalogue().quotas.stored(user.as_deref());
    Ok(Response::new(quota_to_pb(user, rates)))
}

async fn set_copy_rate(
    admin: &AdminService,
    caller: &AdminCaller,
    mut args: pb::SetQuotaRequest,
) -> GrpcResult<pb::UserQuota> {
    let rate = args.copy_bytes_per_second.take().and_then(NonZeroU64::new);
    if args != pb::SetQuotaRequest::default() {
        return Err(Refusal::invalid("set the quota for copies in a request of its own").into());
    }
    let time = deadline::at_most(admin.wait_max, &caller.metadata);
    users::change_option(&*admin.view.control, &caller.auth, OptionChange::CopyRate(rate), time)
        .await
        .map_err(Refusal::from)?;
    Ok(Response::new(pb::UserQuota::default()))
}

pub(super) async fn delete(
    admin: &AdminService,
    request: Request<pb::DeleteQuotaRequest>,
) -> GrpcResult<pb::DeleteQuotaResponse> {
    let (caller, args) = admin.split_mutating_request(request)?;
    let user = user_of(args.user, args.is_default)?;
    change(admin, &caller, QuotaChange::Delete { user }).await?;
    Ok(Response::new(pb::DeleteQuotaResponse {}))
}

pub(super) async fn list(
    admin: &AdminService,
    request: Request<pb::ListQuotasRequest>,
) -> GrpcResult<pb::ListQuotasResponse> {
    let time = deadline::at_most(admin.wait_max, request.metadata());
    let catalogue =
        users::confirm_catalogue(&*admin.view.control, time).await.map_err(Refusal::from)?;
    Ok(Response::new(pb::ListQuotasResponse {
        quotas: all(&catalogue.quotas),
        copy_bytes_per_second: catalogue.copy_bytes_per_second.map(NonZeroU64::get),
    }))
}

/// Returns the default quota, if there is one, and then those of the users.
pub(super) fn all(quotas: &UserQuotas) -> Vec<pb::UserQuota> {
    let default = (!quotas.default.is_empty()).then(|| quota_to_pb(None, quotas.default));
    let named = quotas.by_name.iter().map(|(user, rates)| quota_to_pb(Some(user.clone()), *rates));
    default.into_iter().chain(named).collect()
}

async fn change(
    admin: &AdminService,
    caller: &AdminCaller,
    change: QuotaChange,
) -> Result<(), Refusal> {
    let time = deadline::at_most(admin.wait_max, &caller.metadata);
    Ok(users::change_quota(&*admin.view.control, &caller.auth, change, time).await?)
}

/// Returns the user whose quota a request refers to, or `None` for the default quota. The default quota must be
/// selected explicitly with `is_default`. If an empty user name selected it, a script with an unset variable could
/// throttle all clients by accident.
pub(super) fn user_of(user: String, is_default: bool) -> Result<Option<String>, Refusal> {
    if user.is_empty() != is_default {
        return Err(Refusal::invalid("name either a user or the default"));
    }
    Ok((!is_default).then_some(user))
}

fn quota_to_pb(user: Option<String>, rates: ByteRates) -> pb::UserQuota {
    pb::UserQuota {
        is_default: user.is_none(),
        user: user.unwrap_or_default(),
        write_bytes_per_second: rates.write,
        read_bytes_per_second: rates.read,
    }
}
