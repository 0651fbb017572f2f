//! `SaslHandshake` and `SaslAuthenticate`: a client proves its name by one of the node's access tokens. With `PLAIN` the
//! token is the password; with `OAUTHBEARER` it is what that mechanism is made for.

use super::errors::{Code, OK};
use super::session::Session;
use crate::net::authenticator::AuthContext;
use duramen_model::Proof;
use duramen_state::access::Denied;
use duramen_state::api::topics::TopicsApi;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use kafka_protocol::protocol::StrBytes;
use tokio::time::Instant;

/// Since then tokens come in requests of their own. Before, they came as bare bytes, which this node does not read.
const TOKENS_IN_REQUESTS: i16 = 1;

/// A way to send a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mechanism {
    Plain,
    OauthBearer,
}

impl Mechanism {
    const ALL: [Self; 2] = [Self::Plain, Self::OauthBearer];

    const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::OauthBearer => "OAUTHBEARER",
        }
    }

    /// The token in a client's message; `None` if the message does not have the mechanism's form.
    fn token(self, message: &str) -> Option<&str> {
        match self {
            // [authorization id] NUL user name NUL password. The token alone says who the client is.
            Self::Plain => message.split('\0').nth(2),
            // A header, then pairs of key and value, each ended by the character 1.
            Self::OauthBearer => {
                let value = message.split('\u{1}').find_map(|pair| pair.strip_prefix("auth="))?;
                let (scheme, token) = value.split_once(' ')?;
                scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
            }
        }
        .filter(|token| !token.is_empty())
    }
}

/// Agrees on the mechanism.
pub async fn handshake<T: TopicsApi>(
    session: &mut Session<T>,
    asked: SaslHandshakeRequest,
) -> SaslHandshakeResponse {
    let all = Mechanism::ALL.map(|known| StrBytes::from_static_str(known.name()));
    let response = SaslHandshakeResponse::default().with_mechanisms(all.into());
    session.mechanism = Mechanism::ALL.into_iter().find(|known| known.name() == &*asked.mechanism);
    response.with_error_code(match session.mechanism {
        _ if session.version < TOKENS_IN_REQUESTS => Code::UnsupportedVersion.code(),
        None => Code::UnsupportedSaslMechanism.code(),
        Some(_) => OK,
    })
}

/// Verifies the token. From then on the connection acts for the token's subject; a later token must have the same.
pub async fn authenticate<T: TopicsApi>(
    session: &mut Session<T>,
    asked: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    let response = SaslAuthenticateResponse::default();
    let refused = |code: Code, message: String| {
        response.clone().with_error_code(code.code()).with_error_message(Some(message.into()))
    };
    let Some(mechanism) = session.mechanism else {
        return refused(Code::IllegalSaslState, "SaslHandshake comes first".into());
    };
    let message = std::str::from_utf8(&asked.auth_bytes).ok();
    let Some(token) = message.and_then(|message| mechanism.token(message)) else {
        let message = match mechanism {
            Mechanism::Plain => "the password must be an access token (`duramen token new`)",
            Mechanism::OauthBearer => "the message holds no `auth=Bearer TOKEN`",
        };
        return refused(Code::SaslAuthenticationFailed, message.into());
    };
    let verified = session.verified(token).await;
    let earlier = Some(session.auth.caller()).filter(|caller| caller.proof == Proof::Token);
    match verified {
        // Without access control an invalid token is no error. It changes nothing either.
        Ok(auth) if earlier.is_some() && auth.caller().proof != Proof::Token => response,
        Ok(auth) if earlier.is_some_and(|earlier| earlier.subject != auth.caller().subject) => {
            let message = format!(
                "the connection belongs to {}, and a new token must have that name: open another \
                 connection for {}",
                session.auth.caller(),
                auth.caller()
            );
            session.auth.was_denied("authenticate".into(), message.clone());
            refused(Code::SaslAuthenticationFailed, message)
        }
        Err(denied) => refused(Code::SaslAuthenticationFailed, denied.to_string()),
        Ok(auth) => {
            // Clients that can get a new token do so in time, and authenticate again on the same connection.
            let lifetime = match mechanism {
                Mechanism::Plain => None,
                Mechanism::OauthBearer => auth.token_lifetime(),
            };
            (session.pass, session.auth) = (auth.pass(false), auth);
            let lifetime = lifetime.map_or(0, |left| left.as_millis() as i64);
            response.with_session_lifetime_ms(lifetime)
        }
    }
}

impl<T: TopicsApi> Session<T> {
    /// Verifies a token. Where too many from this address were invalid, a good one waits: clients take a rejection here
    /// for final.
    async fn verified(&self, token: &str) -> Result<AuthContext, Denied> {
        let until = Instant::now() + self.app.limits.request_deadline;
        loop {
            match self.connection.with_token(token) {
                Err(Denied::TooOften { retry_after }) if Instant::now() + retry_after < until => {
                    tokio::time::sleep(retry_after).await;
                }
                verified => return verified,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_the_password_or_the_bearer() {
        let token = |mechanism: Mechanism, message| mechanism.token(message);
        assert_eq!(token(Mechanism::Plain, "\0alice\0abc.def"), Some("abc.def"));
        assert_eq!(token(Mechanism::Plain, "alice\0alice\0abc"), Some("abc"));
        for odd in ["", "abc", "\0alice\0", "alice\0abc"] {
            assert_eq!(token(Mechanism::Plain, odd), None, "{odd:?}");
        }
        let bearer = "n,a=alice,\u{1}host=h\u{1}auth=Bearer abc.def\u{1}\u{1}";
        assert_eq!(token(Mechanism::OauthBearer, bearer), Some("abc.def"));
        for odd in
            ["", "n,,\u{1}\u{1}", "n,,\u{1}auth=Basic abc\u{1}\u{1}", "n,,\u{1}auth=Bearer \u{1}"]
        {
            assert_eq!(token(Mechanism::OauthBearer, odd), None, "{odd:?}");
        }
    }
}
