//! The quota RPCs of `duramen.v1.Admin`. The gRPC port checks the caller's permissions before it calls these handlers.

use super::AdminService;
use super::arguments::AdminCaller;
use crate::users;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_frontends::grpc::{GrpcResult, deadline};
use duramen_metadata::access::ANYONE;
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::{
    QuotaChange, QuotaName, QuotaOwner, QuotaRates, Quotas, RateChange, RateChanges,
};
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
    let owner = owner_of(&args.user, args.is_default, &args.client_id)?;
    let rates = rate_changes(&args);
    if rates == RateChanges::default() {
        return Err(
            Refusal::invalid("give a rate for writing, for reading, or for requests").into()
        );
    }
    change(admin, &caller, QuotaChange { owner: owner.clone(), rates: Some(rates) }).await?;
    if !admin.view.control.has_applied_own_changes() {
        return Err(admin.not_applied("the quota was set", "quota list").into());
    }
    let rates = admin.view.control.catalogue().quotas.stored(&owner);
    Ok(Response::new(quota_to_pb(&owner, rates)))
}

pub(super) fn rate_changes(request: &pb::SetQuotaRequest) -> RateChanges {
    let change = |rate| match rate {
        None => RateChange::Keep,
        Some(0) => RateChange::Remove,
        Some(rate) => RateChange::Set(rate),
    };
    RateChanges {
        write: change(request.write_bytes_per_second),
        read: change(request.read_bytes_per_second),
        requests: change(request.requests_per_second),
    }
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
    let owner = owner_of(&args.user, args.is_default, &args.client_id)?;
    change(admin, &caller, QuotaChange { owner, rates: None }).await?;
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

pub(super) fn all(quotas: &Quotas) -> Vec<pb::UserQuota> {
    quotas.iter().map(|(owner, rates)| quota_to_pb(owner, rates)).collect()
}

async fn change(
    admin: &AdminService,
    caller: &AdminCaller,
    change: QuotaChange,
) -> Result<(), Refusal> {
    let time = deadline::at_most(admin.wait_max, &caller.metadata);
    Ok(users::change_quota(&*admin.view.control, &caller.auth, change, time).await?)
}

/// Returns whose quota a request refers to. The default quota must be selected explicitly with `is_default`. If an empty
/// user name selected it, a script with an unset variable could throttle all clients by accident.
pub(super) fn owner_of(
    user: &str,
    is_default: bool,
    client_id: &str,
) -> Result<QuotaOwner, Refusal> {
    let user = match (user, is_default) {
        ("", true) => Some(QuotaName::Default),
        ("", false) if !client_id.is_empty() => None,
        (name, false) if !name.is_empty() => Some(QuotaName::Named(name.into())),
        _ => return Err(Refusal::invalid("name either a user or the default")),
    };
    let client_id =
        (!client_id.is_empty()).then(|| QuotaName::of(Some(client_id).filter(|id| *id != ANYONE)));
    Ok(QuotaOwner { user, client_id })
}

pub(super) fn quota_to_pb(owner: &QuotaOwner, rates: QuotaRates) -> pb::UserQuota {
    pb::UserQuota {
        user: owner.user_name().unwrap_or_default().into(),
        is_default: owner.user == Some(QuotaName::Default),
        client_id: owner.client_id.as_ref().map_or("", |id| id.name().unwrap_or(ANYONE)).into(),
        write_bytes_per_second: rates.write,
        read_bytes_per_second: rates.read,
        requests_per_second: rates.requests,
    }
}
