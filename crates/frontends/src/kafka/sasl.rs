//! Handles `SaslHandshake` and `SaslAuthenticate`. A client authenticates with a user's password (SCRAM, `PLAIN`) or
//! with one of the node's access tokens (`OAUTHBEARER`, or as the password of `PLAIN`).
//!
//! A client that uses version 0 of `SaslHandshake` sends its SASL messages as *raw tokens* instead of requests. A raw
//! token is a length and the message, without a request header or an error code. [`KafkaSession::sign_in`] verifies
//! the messages in both forms.

use super::errors::{Code, OK};
use super::fields::FatalRequestError;
use super::frame::ResponseFrame;
use super::session::KafkaSession;
use duramen_cluster::view::wait_briefly;
use duramen_metadata::access::scram::{Scram, ScramError};
use duramen_metadata::access::{Denied, TokenError, is_token};
use duramen_model::Proof;
use duramen_net::authenticator::{CallerAuthorizer, ScramExchangeAwaitingProof};
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A client that uses this version of `SaslHandshake` sends its SASL messages as raw tokens, without a request header.
const RAW_HANDSHAKE: i16 = 0;
/// The longest interval between two checks of whether an access token has expired. A single timer is not enough,
/// because it would not notice a jump of the wall clock.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a wrong SCRAM proof waits for its rejection once the limit on failed attempts is reached. A node cannot tell
/// an outdated password from a guess, so it keeps such clients from retrying, which leaves attempts for the others.
/// librdkafka gives up on a connection after 30 s.
const SCRAM_REJECTION_DELAY: Duration = Duration::from_secs(25);

/// The SASL state of a connection.
#[derive(Debug, Default)]
pub struct SaslState {
    mechanism: Option<SaslMechanism>,
    scram: Option<ScramExchangeAwaitingProof>,
    framing: SaslFraming,
    /// Passes the client's authentication to the code that closes the connection once that authentication becomes
    /// invalid. It is used at most once. See [`until_invalid`].
    pub signed_in: Option<oneshot::Sender<CallerAuthorizer>>,
}

/// The framing of SASL messages on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum SaslFraming {
    /// SASL messages are wrapped in `SaslAuthenticate` requests.
    #[default]
    Requests,
    /// SASL messages are sent as raw tokens, without a request header. No request is read until authentication is
    /// complete.
    RawTokens,
    /// The client has signed in with raw tokens, and cannot sign in again.
    RawCompleted,
}

impl SaslState {
    /// Whether the next frame is a raw token instead of a request.
    pub fn expects_raw_token(&self) -> bool {
        self.framing == SaslFraming::RawTokens
    }
}

/// The node's reply to a SASL message that it has accepted.
struct SaslServerMessage {
    message: String,
    /// The time within which the client must re-authenticate. Only set for credentials that the client can renew.
    lifetime: Option<Duration>,
}

/// The reason a SASL message was not accepted.
enum SignInError {
    Rejected(Code, String),
    /// The node cannot verify the message yet. Clients treat a rejection as final, so the connection is closed instead.
    NotKnownYet(Denied),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SaslMechanism {
    Plain,
    OauthBearer,
    Scram(Scram),
}

/// The credentials in a client's message.
#[cfg_attr(test, derive(Debug, PartialEq))]
enum PresentedCredentials<'m> {
    Token(&'m str),
    Password { name: &'m str, password: &'m str },
    Scram(Scram, &'m str),
}

impl SaslMechanism {
    const ALL: [Self; 4] =
        [Self::Plain, Self::OauthBearer, Self::Scram(Scram::Sha256), Self::Scram(Scram::Sha512)];

    const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::OauthBearer => "OAUTHBEARER",
            Self::Scram(scram) => scram.name(),
        }
    }

    fn read(self, message: &str) -> Result<PresentedCredentials<'_>, String> {
        match self {
            // The format is `[authorization id] NUL user name NUL password`. If the password is an access token, the
            // other fields are ignored, because the token identifies the client.
            Self::Plain => match message.splitn(4, '\0').collect::<Vec<_>>()[..] {
                [_, _, token, ..] if is_token(token) => Ok(PresentedCredentials::Token(token)),
                [identity, name, password, ..] if !password.is_empty() => {
                    let is_own = identity.is_empty() || identity == name;
                    let credentials =
                        is_own.then_some(PresentedCredentials::Password { name, password });
                    credentials.ok_or_else(|| ScramError::OtherIdentity.to_string())
                }
                _ => Err("the message holds no password".into()),
            },
            Self::OauthBearer => {
                let token = bearer(message).map(PresentedCredentials::Token);
                token.ok_or_else(|| "the message holds no `auth=Bearer TOKEN`".into())
            }
            Self::Scram(scram) => Ok(PresentedCredentials::Scram(scram, message)),
        }
    }
}

/// Extracts the token from an `OAUTHBEARER` message, which is a header followed by key-value pairs, each terminated by
/// the byte 1.
fn bearer(message: &str) -> Option<&str> {
    let value = message.split('\u{1}').find_map(|pair| pair.strip_prefix("auth="))?;
    let (scheme, token) = value.split_once(' ')?;
    Some(token.trim()).filter(|token| scheme.eq_ignore_ascii_case("bearer") && !token.is_empty())
}

/// Returns the names of the supported mechanisms.
pub fn mechanisms() -> Vec<&'static str> {
    SaslMechanism::ALL.map(SaslMechanism::name).into()
}

/// Handles `SaslHandshake`, in which the client selects a SASL mechanism.
pub async fn handshake(
    session: &mut KafkaSession,
    request: SaslHandshakeRequest,
) -> SaslHandshakeResponse {
    let all = mechanisms().into_iter().map(StrBytes::from_static_str);
    let response = SaslHandshakeResponse::default().with_mechanisms(all.collect());
    let mechanism =
        SaslMechanism::ALL.into_iter().find(|known| known.name() == &*request.mechanism);
    let is_raw = session.version == RAW_HANDSHAKE;
    let has_signed_in = session.auth.caller().proof == Proof::Token;
    // As in Kafka, raw SASL tokens do not support re-authentication: they can neither follow nor be followed by another
    // authentication.
    let is_repeated = session.sasl.framing == SaslFraming::RawCompleted || is_raw && has_signed_in;
    if is_repeated {
        session.close_after_response = true;
        return response.with_error_code(Code::IllegalSaslState.code());
    }
    session.sasl.mechanism = mechanism;
    session.sasl.scram = None;
    if mechanism.is_none() {
        // Close the connection of a client that uses raw SASL tokens. It may already have sent a token, which must not
        // be read as a request.
        session.close_after_response = is_raw;
        return response.with_error_code(Code::UnsupportedSaslMechanism.code());
    }
    if is_raw {
        session.sasl.framing = SaslFraming::RawTokens;
    }
    response.with_error_code(OK)
}

/// Handles `SaslAuthenticate` by verifying the SASL message in the request.
///
/// # Errors
/// Fails if the node has not loaded the cluster's users or the token's key yet.
pub async fn authenticate(
    session: &mut KafkaSession,
    request: SaslAuthenticateRequest,
) -> Result<SaslAuthenticateResponse, FatalRequestError> {
    match session.sign_in(&request.auth_bytes).await {
        Ok(SaslServerMessage { message, lifetime }) => Ok(SaslAuthenticateResponse::default()
            .with_auth_bytes(message.into())
            .with_session_lifetime_ms(lifetime.map_or(0, |left| left.as_millis() as i64))),
        Err(SignInError::Rejected(code, message)) => Ok(rejection_response(code, message)),
        Err(SignInError::NotKnownYet(denied)) => Err(FatalRequestError::denied(&denied)),
    }
}

/// Verifies a raw SASL token from the client, and returns the node's reply, also framed as a raw token.
///
/// # Errors
/// Every authentication failure is fatal and closes the connection, because a raw token cannot carry an error code.
pub async fn authenticate_raw(
    session: &mut KafkaSession,
    token: &[u8],
) -> Result<ResponseFrame, FatalRequestError> {
    let reply = session.sign_in(token).await.map_err(|error| match error {
        SignInError::Rejected(_, reason) => {
            FatalRequestError::Invalid(format!("its SASL authentication failed: {reason}"))
        }
        SignInError::NotKnownYet(denied) => FatalRequestError::denied(&denied),
    })?;
    if session.sasl.scram.is_none() {
        session.sasl.framing = SaslFraming::RawCompleted;
        session.sasl.mechanism = None;
    }
    Ok(ResponseFrame::raw_token(reply.message.into()))
}

/// Resolves with the reason once an authentication is no longer valid, because the user was deleted, the password
/// changed, or the access token expired.
pub async fn until_invalid(auth: &CallerAuthorizer) -> Denied {
    while let Some(left) = auth.token_lifetime() {
        if auth.has_expired_token() {
            return Denied::token_rejected(TokenError::Expired.to_string());
        }
        let pause = if left.is_zero() { EXPIRY_CHECK_INTERVAL } else { left };
        tokio::time::sleep(pause.min(EXPIRY_CHECK_INTERVAL)).await;
    }
    auth.until_signed_out().await
}

fn rejection_response(code: Code, message: String) -> SaslAuthenticateResponse {
    let response = SaslAuthenticateResponse::default().with_error_code(code.code());
    response.with_error_message(Some(message.into()))
}

impl KafkaSession {
    /// Processes one SASL message from the client. Once authentication is complete, the connection acts as the
    /// authenticated principal, and any re-authentication must be for the same principal.
    async fn sign_in(&mut self, message: &[u8]) -> Result<SaslServerMessage, SignInError> {
        let failed = |reason| SignInError::Rejected(Code::SaslAuthenticationFailed, reason);
        let Some(mechanism) = self.sasl.mechanism else {
            let reason = "SaslHandshake must be sent first".into();
            return Err(SignInError::Rejected(Code::IllegalSaslState, reason));
        };
        let credentials =
            mechanism.read(str::from_utf8(message).unwrap_or_default()).map_err(failed)?;
        let (auth, message) =
            self.verify_credentials(&credentials).await.map_err(|denied| match denied {
                Denied::NotKnownYet { .. } => SignInError::NotKnownYet(denied),
                _ => failed(denied.to_string()),
            })?;
        // Without access control, invalid credentials are ignored.
        let Some(auth) = auth.filter(|auth| auth.caller().proof == Proof::Token) else {
            return Ok(SaslServerMessage { message, lifetime: None });
        };
        let earlier = self.auth.caller();
        if earlier.proof == Proof::Token && earlier.subject != auth.caller().subject {
            let reason = format!(
                "the connection belongs to {earlier}, and re-authentication must use that name: \
                 open another connection for {}",
                auth.caller()
            );
            self.auth.audit_denied_command("authenticate".into(), reason.clone());
            return Err(failed(reason));
        }
        // Have the connection closed when these credentials become invalid. This applies to users, and to clients that
        // send raw SASL tokens, which cannot renew an access token. Other clients with an access token re-authenticate
        // on the same connection, even if the token expired while they were idle.
        if (auth.is_user() || self.sasl.expects_raw_token())
            && let Some(signed_in) = self.sasl.signed_in.take()
        {
            // Sending cannot fail, because the receiver lives as long as the connection.
            let _ = signed_in.send(auth.clone());
        }
        let is_renewable = mechanism == SaslMechanism::OauthBearer;
        let lifetime = if is_renewable { auth.token_lifetime() } else { None };
        self.auth = auth.signing_in_again();
        self.permissions = self.auth.cached_permissions(false);
        Ok(SaslServerMessage { message, lifetime })
    }

    /// Verifies the credentials in a SASL message. Returns the client's identity and the reply to send. The identity is
    /// `None` if the SASL exchange needs another message.
    ///
    /// If too many attempts from the client's address have failed, this method waits instead of rejecting the attempt
    /// at once, because clients treat a rejection as final.
    async fn verify_credentials(
        &mut self,
        credentials: &PresentedCredentials<'_>,
    ) -> Result<(Option<CallerAuthorizer>, String), Denied> {
        let started_at = Instant::now();
        let until = started_at + self.app.limits.request_deadline;
        let connection = &self.connection;
        let pending = self.sasl.scram.take();
        if let PresentedCredentials::Token(token) = credentials {
            connection.wait_for_key_of(token).await;
        } else {
            wait_briefly(connection.wait_until(|| connection.knows_users())).await;
        }
        let silently = |auth| (auth, String::new());
        let mut was_limited = false;
        loop {
            let verified = match (credentials, &pending) {
                (PresentedCredentials::Token(token), _) => {
                    connection.with_token(token).map(silently)
                }
                (PresentedCredentials::Password { name, password }, _) => {
                    connection.with_password(name, password).await.map(silently)
                }
                (PresentedCredentials::Scram(_, last), Some(pending)) => {
                    connection.finish_scram(pending, last)
                }
                (PresentedCredentials::Scram(mechanism, first), None) => {
                    let (pending, response) = connection.begin_scram(*mechanism, first)?;
                    self.sasl.scram = Some(pending);
                    return Ok((None, response));
                }
            };
            match verified {
                Err(Denied::TooOften { retry_after }) if Instant::now() + retry_after < until => {
                    was_limited = true;
                    tokio::time::sleep(retry_after).await;
                }
                Err(denied @ Denied::Unauthenticated { .. })
                    if was_limited && pending.is_some() =>
                {
                    tokio::time::sleep_until(until.min(started_at + SCRAM_REJECTION_DELAY)).await;
                    return Err(denied);
                }
                verified => return verified.map(|(auth, response)| (Some(auth), response)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_has_a_password_or_a_token_and_oauthbearer_a_token() {
        let plain = |message| SaslMechanism::Plain.read(message).ok();
        let token = "eyJhbGciOiJIUzI1NiJ9.e30.c2ln";
        let with_token = format!("root\0anyone\0{token}");
        assert_eq!(plain(&with_token), Some(PresentedCredentials::Token(token)));
        for message in ["\0alice\0a.b.c", "alice\0alice\0a.b.c"] {
            assert_eq!(
                plain(message),
                Some(PresentedCredentials::Password { name: "alice", password: "a.b.c" })
            );
        }
        for odd in ["", "abc", "\0alice\0", "alice\0abc", "root\0alice\0abc"] {
            assert_eq!(plain(odd), None, "{odd:?}");
        }
        let message = "n,a=alice,\u{1}host=h\u{1}auth=Bearer abc.def\u{1}\u{1}";
        assert_eq!(bearer(message), Some("abc.def"));
        for odd in
            ["", "n,,\u{1}\u{1}", "n,,\u{1}auth=Basic abc\u{1}\u{1}", "n,,\u{1}auth=Bearer \u{1}"]
        {
            assert_eq!(bearer(odd), None, "{odd:?}");
        }
    }
}
