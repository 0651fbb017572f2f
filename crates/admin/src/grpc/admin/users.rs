//! The user management RPCs of `duramen.v1.Admin`. The gRPC port checks the caller's permissions before it calls these
//! handlers.

use super::AdminService;
use crate::users;
use duramen_api::control::ControlError;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_frontends::grpc::{GrpcResult, deadline};
use duramen_metadata::access::is_token;
use duramen_metadata::access::scram::PASSWORD_BYTES_MAX;
use duramen_metadata::cluster::{UserChange, check_user_name};
use duramen_net::authenticator::alter_user;
use tonic::{Request, Response};

pub(super) async fn set(
    admin: &AdminService,
    request: Request<pb::SetUserRequest>,
) -> GrpcResult<pb::SetUserResponse> {
    let (caller, pb::SetUserRequest { name, password }) = admin.split_mutating_request(request)?;
    check_name(&name)?;
    check_password(&password)?;
    let time = deadline::at_most(admin.wait_max, &caller.metadata);
    let stored =
        admin.view.control.catalogue().users.by_name.get(&name).map(|user| user.keys.clone());
    let keys = caller.auth.derive_password_keys(password, stored.unwrap_or_default()).await;
    let change = alter_user(name, Vec::new(), keys.map_err(Refusal::from)?);
    users::change(&*admin.view.control, &caller.auth, change, time).await.map_err(Refusal::from)?;
    Ok(Response::new(pb::SetUserResponse {}))
}

pub(super) async fn delete(
    admin: &AdminService,
    request: Request<pb::DeleteUserRequest>,
) -> GrpcResult<pb::DeleteUserResponse> {
    let (caller, pb::DeleteUserRequest { name }) = admin.split_mutating_request(request)?;
    check_name(&name)?;
    let change = UserChange::Delete { name };
    let time = deadline::at_most(admin.wait_max, &caller.metadata);
    users::change(&*admin.view.control, &caller.auth, change, time).await.map_err(Refusal::from)?;
    Ok(Response::new(pb::DeleteUserResponse {}))
}

pub(super) async fn list(
    admin: &AdminService,
    request: Request<pb::ListUsersRequest>,
) -> GrpcResult<pb::ListUsersResponse> {
    let time = deadline::at_most(admin.wait_max, request.metadata());
    let all = users::confirm_catalogue(&*admin.view.control, time).await.map_err(Refusal::from)?;
    let users = all.users.by_name.iter().map(|(name, user)| pb::UserDescription {
        name: name.clone(),
        mechanisms: user.keys.iter().map(|keys| keys.mechanism.name().into()).collect(),
    });
    Ok(Response::new(pb::ListUsersResponse { users: users.collect() }))
}

pub(super) fn check_name(name: &str) -> Result<(), Refusal> {
    check_user_name(name).map_err(|rejection| ControlError::Rejected(rejection).into())
}

/// Checks that the password can be sent over every protocol.
pub(super) fn check_password(password: &str) -> Result<(), Refusal> {
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) || password.contains(char::is_control) {
        return Err(Refusal::invalid(format!(
            "a password must have 1 to {PASSWORD_BYTES_MAX} bytes, and no control characters"
        )));
    }
    if is_token(password) {
        return Err(Refusal::invalid(
            "SASL PLAIN would take this password for a token: choose another",
        ));
    }
    Ok(())
}
