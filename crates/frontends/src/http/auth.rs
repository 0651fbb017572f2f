//! Authenticates and authorizes each request of the HTTP port. Permissions on topics are checked by the handlers.

use super::admin::AdminRoutes;
use super::error::HttpError;
use super::request_metrics::{PROTOCOL, outcome_of_response};
use crate::calls::{basic_auth_header, client_labels, credentials};
use crate::grpc::ConnectedClient;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use duramen_metadata::access::Action;
use duramen_net::authenticator::{Authenticator, Credentials, RequiredAccess};
use duramen_net::quota::ClientQuotaEnforcer;
use std::sync::Arc;

const METRICS: &str = "/metrics";

/// The state of the [`admit`] middleware.
#[derive(Clone)]
pub struct AuthMiddlewareState {
    pub authenticator: Arc<Authenticator>,
    pub quotas: ClientQuotaEnforcer,
    pub admin: Arc<dyn AdminRoutes>,
}

/// Returns the permission that a request to this path requires.
pub(super) fn required_access(path: &str) -> RequiredAccess {
    match path {
        "/livez" | "/readyz" => RequiredAccess::Nothing,
        METRICS => RequiredAccess::Cluster(Action::Observe),
        "/v1/faults" => RequiredAccess::Cluster(Action::Admin),
        path if path.starts_with("/observe/") => RequiredAccess::Cluster(Action::Observe),
        // The path is either unknown, or belongs to a topic whose handler checks the permission.
        _ => RequiredAccess::Authenticated,
    }
}

/// Passes an authorized request to the next handler with its `CallerAuthorizer`, and responds to an unauthorized request
/// with the error.
pub async fn admit(
    State(AuthMiddlewareState { authenticator, quotas, admin }): State<AuthMiddlewareState>,
    mut request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path().to_owned();
    let path = path.as_str();
    let may_be_console = path == "/" || path.starts_with("/console/");
    if may_be_console && let Some(file) = admin.console_file(&request) {
        return file;
    }
    let needed = required_access(path);
    if needed == RequiredAccess::Nothing {
        return next.run(request).await;
    }
    let authenticator = if path == METRICS { authenticator.for_metrics() } else { authenticator };
    // Strip the key from the path, because the path appears in the audit log and keys are user data.
    let key = super::keys::split_key_path(path).map_or("", |(_, key)| key);
    let call = format!("{} {}", request.method(), &path[..path.len() - key.len()]);
    let client = request.extensions_mut().remove();
    let ConnectedClient { peer, caller, slot, responses, .. } =
        client.expect("each connection adds its client");
    let call_info = (&PROTOCOL, &*call);
    let keyless_token = authenticator.token_without_key(request.headers());
    if let Some(token) = keyless_token {
        authenticator.wait_for_key_of(&token).await;
    }
    let password_result = match basic_auth_header(request.headers()) {
        Some(header) => Some(authenticator.check_basic(header.as_bytes(), peer).await),
        None => None,
    };
    let credentials = Credentials {
        password: password_result.as_ref(),
        is_for_metrics: path == METRICS,
        ..credentials(request.headers())
    };
    let admitted =
        authenticator.authenticate(credentials, &caller, peer, call_info).and_then(|auth| {
            // Reject a node-only certificate, except that nodes may read metrics while access control is off.
            if path != METRICS || auth.is_access_control_on() {
                auth.check_is_client()?;
            }
            auth.check_required_access(needed).map(|()| auth)
        });
    let reject = |error: HttpError| {
        if super::schemas::serves(path) {
            super::schemas::rejection(&error)
        } else {
            error.into_response()
        }
    };
    let mut auth = match admitted {
        Ok(auth) => auth,
        Err(denied) => return reject(denied.into()),
    };
    quotas.open_account(&mut auth, &slot, client_labels(request.headers()));
    let account = auth.account().cloned();
    let within_quota = account.as_ref().map_or(Ok(()), |account| {
        account.record_request();
        if needed.is_subject_to_quota() { account.admit_request() } else { Ok(()) }
    });
    request.extensions_mut().insert(auth);
    request.extensions_mut().insert(responses);
    let _open = slot.call().authorized();
    let response = match within_quota {
        Ok(()) => next.run(request).await,
        Err(violation) => reject(violation.into()),
    };
    if let Some(account) = account {
        account.record_outcome(outcome_of_response(&response));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_probes_need_nothing() {
        for path in ["/livez", "/readyz"] {
            assert_eq!(required_access(path), RequiredAccess::Nothing);
        }
        for path in
            ["/", "/metrics", "/observe/tree", "/observe/", "/v1/topics/x/records", "/livez/"]
        {
            assert_ne!(required_access(path), RequiredAccess::Nothing, "{path}");
        }
    }
}
