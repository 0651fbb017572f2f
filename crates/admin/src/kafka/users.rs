//! `DescribeUserScramCredentials` and `AlterUserScramCredentials`, which manage the same users as the command
//! `duramen user`. Both requests need the `admin` permission.

use crate::users;
use duramen_api::control::ControlError;
use duramen_frontends::kafka::admin::{
    Code, KafkaError, KafkaSession, code_and_text, control_error_code,
};
use duramen_metadata::access::scram::{SaltedKeys, Scram};
use duramen_metadata::access::{ANYONE, Action, Denied};
use duramen_metadata::cluster::{RejectionKind, USERS_MAX, UserChange, Users, check_user_name};
use duramen_model::Proof;
use duramen_net::authenticator::alter_user;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeMap;
use tokio::time::Instant;

/// The requested changes for one user: for each mechanism, either new keys or `None` to remove the keys.
type ScramCredentialChanges<'r> = Vec<(i8, Option<&'r ScramCredentialUpsertion>)>;

/// Returns Kafka's numeric code for a SCRAM mechanism.
fn number(mechanism: Scram) -> i8 {
    match mechanism {
        Scram::Sha256 => 1,
        Scram::Sha512 => 2,
    }
}

fn user_error_to_kafka(error: ControlError) -> KafkaError {
    let code = match &error {
        ControlError::Rejected(rejection) if rejection.kind == RejectionKind::NotFound => {
            Code::ResourceNotFound
        }
        ControlError::Rejected(rejection) if rejection.kind == RejectionKind::Denied => {
            Code::ClusterAuthorizationFailed
        }
        other => control_error_code(other),
    };
    (code, error.to_string())
}

/// Checks that the client may manage users. While access control is off, unauthenticated clients on other machines are
/// rejected, unless the node's settings allow them.
fn check_may_manage_users(session: &KafkaSession) -> Result<(), KafkaError> {
    let is_unauthenticated =
        session.auth.caller().proof == Proof::None && !session.route.is_local_client;
    if is_unauthenticated
        && !session.auth.is_access_control_on()
        && !session.app.limits.allows_anonymous_admin
    {
        let message =
            "users can only be managed from the node's own machine, or with a certificate";
        return Err((Code::ClusterAuthorizationFailed, message.into()));
    }
    session.auth.check(Action::Admin, ANYONE).map_err(|denied| match denied {
        Denied::NotKnownYet { .. } => (Code::NotController, denied.to_string()),
        _ => (Code::ClusterAuthorizationFailed, denied.to_string()),
    })
}

/// Lists the SCRAM mechanisms and iteration counts of the named users, or of all users if the request names none.
pub async fn describe(
    session: &mut KafkaSession,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let all = match check_may_manage_users(session) {
        Ok(()) => {
            let confirmed = users::confirm_catalogue(
                &*session.app.control,
                session.app.limits.request_deadline,
            );
            confirmed.await.map_err(user_error_to_kafka)
        }
        Err(refusal) => Err(refusal),
    };
    let (code, text) = code_and_text(&all);
    let response = DescribeUserScramCredentialsResponse::default();
    let results = all.map_or_else(|_| Vec::new(), |all| descriptions(&all.users, &request));
    response.with_error_code(code).with_error_message(text).with_results(results)
}

fn descriptions(
    all: &Users,
    request: &DescribeUserScramCredentialsRequest,
) -> Vec<DescribeUserScramCredentialsResult> {
    let mut is_repeated = BTreeMap::<&str, bool>::new();
    for user in request.users.iter().flatten() {
        is_repeated.entry(&user.name).and_modify(|again| *again = true).or_default();
    }
    if is_repeated.is_empty() {
        is_repeated.extend(all.by_name.keys().map(|name| (name.as_str(), false)));
    }
    let results = is_repeated.into_iter().map(|(name, is_repeated)| {
        let user = match all.by_name.get(name) {
            _ if is_repeated => {
                Err((Code::DuplicateResource, "the request names the user twice".into()))
            }
            Some(user) => Ok(user),
            None => Err((Code::ResourceNotFound, "there is no such user".into())),
        };
        let (code, text) = code_and_text(&user);
        let infos = user.iter().flat_map(|user| &user.keys).map(|keys| {
            let info = CredentialInfo::default().with_mechanism(number(keys.mechanism));
            info.with_iterations(keys.iterations as i32)
        });
        DescribeUserScramCredentialsResult::default()
            .with_user(StrBytes::from_string(name.into()))
            .with_error_code(code)
            .with_error_message(text)
            .with_credential_infos(infos.collect())
    });
    results.collect()
}

/// Removes and sets SCRAM credentials. The changes for each user are applied atomically.
pub async fn alter(
    session: &mut KafkaSession,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let mut by_user = BTreeMap::<&str, ScramCredentialChanges<'_>>::new();
    for deletion in &request.deletions {
        by_user.entry(&deletion.name).or_default().push((deletion.mechanism, None));
    }
    for upsertion in &request.upsertions {
        by_user.entry(&upsertion.name).or_default().push((upsertion.mechanism, Some(upsertion)));
    }
    let mut allowed = check_may_manage_users(session);
    if allowed.is_ok() && by_user.len() > USERS_MAX {
        allowed = Err((Code::InvalidRequest, format!("a request names at most {USERS_MAX} users")));
    }
    let until = Instant::now() + session.app.limits.request_deadline;
    let mut results = Vec::new();
    for (name, wanted) in by_user {
        let left = until.saturating_duration_since(Instant::now());
        let outcome = match allowed.clone().and_then(|()| change(name, &wanted)) {
            Ok(change) => users::change(&*session.app.control, &session.auth, change, left)
                .await
                .map_err(user_error_to_kafka),
            Err(refusal) => Err(refusal),
        };
        let (code, text) = code_and_text(&outcome);
        let result = AlterUserScramCredentialsResult::default()
            .with_user(StrBytes::from_string(name.into()));
        results.push(result.with_error_code(code).with_error_message(text));
    }
    AlterUserScramCredentialsResponse::default().with_results(results)
}

fn change(name: &str, wanted: &ScramCredentialChanges<'_>) -> Result<UserChange, KafkaError> {
    let unacceptable = |message| (Code::UnacceptableCredential, message);
    check_user_name(name).map_err(|rejection| unacceptable(rejection.message))?;
    let mut remove = Vec::new();
    let mut set = Vec::new();
    for (at, (request, upsertion)) in wanted.iter().enumerate() {
        let Some(mechanism) = Scram::ALL.into_iter().find(|known| number(*known) == *request)
        else {
            let message = "the mechanisms are SCRAM-SHA-256 and SCRAM-SHA-512";
            return Err((Code::UnsupportedSaslMechanism, message.into()));
        };
        if wanted[..at].iter().any(|(earlier, _)| earlier == request) {
            let message = format!("the request changes the user's {} twice", mechanism.name());
            return Err((Code::DuplicateResource, message));
        }
        let Some(new) = upsertion else {
            remove.push(mechanism);
            continue;
        };
        let iterations = u32::try_from(new.iterations).unwrap_or(0);
        let keys =
            SaltedKeys::of_salted_password(mechanism, iterations, &new.salt, &new.salted_password);
        set.push(keys.map_err(unacceptable)?);
    }
    Ok(alter_user(name.into(), remove, set))
}
