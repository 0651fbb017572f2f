//! `SaslHandshake` and `SaslAuthenticate`: a client proves its name by a user's password (SCRAM, `PLAIN`) or by one of the
//! node's access tokens (`OAUTHBEARER`, or as the password of `PLAIN`).

use super::errors::{Code, OK};
use super::fields::Unanswerable;
use super::session::Session;
use crate::cluster::wait_until;
use crate::net::authenticator::{AuthContext, PendingScram};
use duramen_model::Proof;
use duramen_state::access::scram::{Scram, ScramError};
use duramen_state::access::{Denied, is_token};
use duramen_state::api::topics::TopicsApi;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use kafka_protocol::protocol::StrBytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Since then SASL's messages come in requests of their own. Before, they came as bare bytes, which this node does not
/// read.
const MESSAGES_IN_REQUESTS: i16 = 1;

/// How far a connection's sign-in is.
#[derive(Debug, Default)]
pub struct Sasl {
    mechanism: Option<Mechanism>,
    scram: Option<PendingScram>,
    /// Gets the first sign-in as a user, whose end closes the connection.
    pub signed_in: Option<oneshot::Sender<AuthContext>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mechanism {
    Plain,
    OauthBearer,
    Scram(Scram),
}

/// What a client's message shows.
#[cfg_attr(test, derive(Debug, PartialEq))]
enum Shown<'m> {
    Token(&'m str),
    Password { name: &'m str, password: &'m str },
    Scram(Scram, &'m str),
}

impl Mechanism {
    const ALL: [Self; 4] =
        [Self::Plain, Self::OauthBearer, Self::Scram(Scram::Sha256), Self::Scram(Scram::Sha512)];

    const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::OauthBearer => "OAUTHBEARER",
            Self::Scram(scram) => scram.name(),
        }
    }

    fn read(self, message: &str) -> Result<Shown<'_>, String> {
        match self {
            // [authorization id] NUL user name NUL password. A token alone says who the client is.
            Self::Plain => match message.splitn(4, '\0').collect::<Vec<_>>()[..] {
                [_, _, token, ..] if is_token(token) => Ok(Shown::Token(token)),
                [identity, name, password, ..] if !password.is_empty() => {
                    let is_own = identity.is_empty() || identity == name;
                    let shown = is_own.then_some(Shown::Password { name, password });
                    shown.ok_or_else(|| ScramError::OtherIdentity.to_string())
                }
                _ => Err("the message holds no password".into()),
            },
            Self::OauthBearer => {
                let token = bearer(message).map(Shown::Token);
                token.ok_or_else(|| "the message holds no `auth=Bearer TOKEN`".into())
            }
            Self::Scram(scram) => Ok(Shown::Scram(scram, message)),
        }
    }
}

/// The token in a message of `OAUTHBEARER`: a header, then pairs of key and value, each ended by the character 1.
fn bearer(message: &str) -> Option<&str> {
    let value = message.split('\u{1}').find_map(|pair| pair.strip_prefix("auth="))?;
    let (scheme, token) = value.split_once(' ')?;
    Some(token.trim()).filter(|token| scheme.eq_ignore_ascii_case("bearer") && !token.is_empty())
}

/// The names of the mechanisms that are offered.
pub fn mechanisms() -> Vec<&'static str> {
    Mechanism::ALL.map(Mechanism::name).into()
}

/// Agrees on the mechanism.
pub async fn handshake<T: TopicsApi>(
    session: &mut Session<T>,
    asked: SaslHandshakeRequest,
) -> SaslHandshakeResponse {
    let all = mechanisms().into_iter().map(StrBytes::from_static_str);
    let response = SaslHandshakeResponse::default().with_mechanisms(all.collect());
    let mechanism = Mechanism::ALL.into_iter().find(|known| known.name() == &*asked.mechanism);
    (session.sasl.mechanism, session.sasl.scram) = (mechanism, None);
    response.with_error_code(match mechanism {
        _ if session.version < MESSAGES_IN_REQUESTS => Code::UnsupportedVersion.code(),
        None => Code::UnsupportedSaslMechanism.code(),
        Some(_) => OK,
    })
}

/// Verifies a message. From then on the connection acts for the name that it proves; a later sign-in must have the same.
/// A node that does not know the users closes the connection: clients take a rejection for final.
pub async fn authenticate<T: TopicsApi>(
    session: &mut Session<T>,
    asked: SaslAuthenticateRequest,
) -> Result<SaslAuthenticateResponse, Unanswerable> {
    let Some(mechanism) = session.sasl.mechanism else {
        return Ok(refused(Code::IllegalSaslState, "SaslHandshake comes first".into()));
    };
    let shown = match mechanism.read(std::str::from_utf8(&asked.auth_bytes).unwrap_or_default()) {
        Ok(shown) => shown,
        Err(message) => return Ok(refused(Code::SaslAuthenticationFailed, message)),
    };
    let (auth, answer) = match session.verified(&shown).await {
        Ok(verified) => verified,
        Err(denied @ Denied::NotKnownYet { .. }) => return Err(Unanswerable::denied(&denied)),
        Err(denied) => return Ok(refused(Code::SaslAuthenticationFailed, denied.to_string())),
    };
    let response = SaslAuthenticateResponse::default().with_auth_bytes(answer.into());
    // Without access control invalid credentials are no error. They change nothing either.
    let Some(auth) = auth.filter(|auth| auth.caller().proof == Proof::Token) else {
        return Ok(response);
    };
    let earlier = session.auth.caller();
    if earlier.proof == Proof::Token && earlier.subject != auth.caller().subject {
        let message = format!(
            "the connection belongs to {earlier}, and a new sign-in must have that name: open \
             another connection for {}",
            auth.caller()
        );
        session.auth.was_denied("authenticate".into(), message.clone());
        return Ok(refused(Code::SaslAuthenticationFailed, message));
    }
    if let Some(signed_in) = session.sasl.signed_in.take_if(|_| auth.is_user()) {
        // The receiver lives as long as the connection.
        let _ = signed_in.send(auth.clone());
    }
    // Clients that can get a new token do so in time, and authenticate again on the same connection.
    let lifetime = auth.token_lifetime().filter(|_| mechanism == Mechanism::OauthBearer);
    (session.pass, session.auth) = (auth.pass(false), auth);
    Ok(response.with_session_lifetime_ms(lifetime.map_or(0, |left| left.as_millis() as i64)))
}

fn refused(code: Code, message: String) -> SaslAuthenticateResponse {
    let response = SaslAuthenticateResponse::default().with_error_code(code.code());
    response.with_error_message(Some(message.into()))
}

impl<T: TopicsApi> Session<T> {
    /// Verifies a message. Returns the client, unless another message must follow, and the answer. Where too many
    /// attempts from this address failed, it waits: clients take a rejection for final.
    async fn verified(
        &mut self,
        shown: &Shown<'_>,
    ) -> Result<(Option<AuthContext>, String), Denied> {
        let until = Instant::now() + self.app.limits.request_deadline;
        let (connection, pending) = (&self.connection, self.sasl.scram.take());
        if !matches!(shown, Shown::Token(_)) {
            wait_until(|| connection.knows_users()).await;
        }
        let silently = |auth| (auth, String::new());
        loop {
            let verified = match (shown, &pending) {
                (Shown::Token(token), _) => connection.with_token(token).map(silently),
                (Shown::Password { name, password }, _) => {
                    connection.with_password(name, password).await.map(silently)
                }
                (Shown::Scram(_, last), Some(pending)) => connection.finish_scram(pending, last),
                (Shown::Scram(mechanism, first), None) => {
                    let (pending, answer) = connection.begin_scram(*mechanism, first)?;
                    self.sasl.scram = Some(pending);
                    return Ok((None, answer));
                }
            };
            match verified {
                Err(Denied::TooOften { retry_after }) if Instant::now() + retry_after < until => {
                    tokio::time::sleep(retry_after).await;
                }
                verified => return verified.map(|(auth, answer)| (Some(auth), answer)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_has_a_password_or_a_token_and_oauthbearer_a_token() {
        let plain = |message| Mechanism::Plain.read(message).ok();
        let token = "eyJhbGciOiJIUzI1NiJ9.e30.c2ln";
        let with_token = format!("root\0anyone\0{token}");
        assert_eq!(plain(&with_token), Some(Shown::Token(token)));
        for message in ["\0alice\0a.b.c", "alice\0alice\0a.b.c"] {
            assert_eq!(plain(message), Some(Shown::Password { name: "alice", password: "a.b.c" }));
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
