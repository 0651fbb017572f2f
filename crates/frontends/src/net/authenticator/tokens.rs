//! Verifies the tokens of requests, and remembers the valid ones.

use super::{Authenticator, CallerAuthorizer, ProviderKeys};
use arc_swap::ArcSwapOption;
use duramen_metadata::access::{Denied, KeyFingerprint, TokenError, TokenKeys, VerifiedToken};
use duramen_model::Timestamp;
use duramen_model::released_texts::FETCH_PROVIDER_KEY;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use slog::warn;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// How many verified tokens are cached, so that their signatures are not checked for each call.
const TOKENS_MAX: usize = 4096;
/// The maximum total size of the cached tokens.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// The minimum time between two warnings about tokens that were rejected for the same cause.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The keys that verify tokens. Each of the two sources has its own issuer, and works without the other.
#[derive(Debug, Default)]
pub struct TrustedTokenKeys {
    /// The keys from `access.token_keys_file`.
    pub file: ArcSwapOption<TokenKeys>,
    /// The keys of `access.oidc_issuer`.
    pub provider: Option<Arc<ProviderKeys>>,
}

impl TrustedTokenKeys {
    pub(super) fn hold(&self, key: &KeyFingerprint) -> bool {
        self.provider.as_ref().is_some_and(|keys| keys.hold(key))
            || self.file.load().as_ref().is_some_and(|keys| keys.hold(key))
    }

    /// Verifies a token with the keys of its issuer. Returns `None` if the provider's keys must be fetched first.
    fn verify(&self, token: &str, now: Timestamp) -> Option<Result<VerifiedToken, TokenError>> {
        let error_without_file = match &self.provider {
            Some(keys) => match keys.provider().check_issuer(token) {
                Ok(()) => return keys.verify(token, now),
                Err(error) => error,
            },
            None => TokenError::UnknownKey,
        };
        match self.file.load_full() {
            Some(keys) => Some(keys.verify(token, now)),
            None => Some(Err(error_without_file)),
        }
    }
}

/// The tokens whose signatures have been verified. An entry counts only while its key is still trusted.
#[derive(Debug, Default)]
pub(super) struct TokenCache {
    verified: HashMap<Box<str>, VerifiedToken>,
    /// The total size of the tokens in `verified`.
    bytes: usize,
}

impl TokenCache {
    fn insert(&mut self, token: &str, verified: VerifiedToken) {
        if self.verified.len() >= TOKENS_MAX || self.bytes >= CACHE_BYTES_MAX {
            self.verified.clear();
            self.bytes = 0;
        }
        self.verified.insert(token.into(), verified);
        self.bytes += token.len();
    }
}

impl Authenticator {
    /// Returns a request's token if its key must be fetched first; see [`Authenticator::wait_for_key_of`].
    pub fn token_without_key(&self, headers: &HeaderMap) -> Option<String> {
        let keys = self.token_keys.provider.as_ref()?;
        let token = bearer_token(headers.get(AUTHORIZATION)?.as_bytes())?;
        keys.lack_key_of(token).then(|| token.to_owned())
    }

    /// Waits briefly for the identity provider's keys if the token's key is missing. Ports call this before they
    /// authenticate a request, so that clients do not notice a rotation.
    pub async fn wait_for_key_of(&self, token: &str) {
        if let Some(keys) = &self.token_keys.provider
            && !self.is_open()
            && keys.lack_key_of(token)
        {
            // Boxing keeps this rare wait from enlarging the future of every request.
            Box::pin(keys.wait_for_key_of(token)).await;
        }
    }

    /// Returns why the identity provider's keys are missing or stale, if they are.
    pub fn provider_keys_problem(&self) -> Option<String> {
        self.token_keys.provider.as_ref()?.problem(self.clock.wall())
    }

    pub(super) fn provider_keys_age(&self) -> Duration {
        let keys = self.token_keys.provider.as_ref();
        keys.map_or(Duration::ZERO, |keys| keys.age(self.clock.wall()))
    }

    pub(super) fn verify_token(
        &self,
        header: &[u8],
        source: IpAddr,
    ) -> Result<VerifiedToken, Denied> {
        let unauthenticated = |what: &str| Denied::Unauthenticated(what.into());
        let keys = &self.token_keys;
        if keys.provider.is_none() && keys.file.load().is_none() {
            return Err(unauthenticated("this node accepts no tokens"));
        }
        let Some(token) = bearer_token(header) else {
            self.check_failure_limit(source, None)?;
            self.failures().record_failure(source, None, self.clock.monotonic());
            return Err(unauthenticated("the authorization is neither \"Bearer TOKEN\" nor Basic"));
        };
        let now = self.clock.wall();
        let cached = self.verified_tokens.lock().verified.get(token).cloned();
        if let Some(cached) = cached.filter(|cached| now < cached.until && keys.hold(&cached.key)) {
            return Ok(cached);
        }
        // Throttle per token, so that a client that repeats an expired token does not slow others down.
        self.check_failure_limit(source, Some(token))?;
        match keys.verify(token, now) {
            Some(Ok(verified)) => {
                self.verified_tokens.lock().insert(token, verified.clone());
                Ok(verified)
            }
            Some(Err(error)) => {
                let denied = self.token_denial(error);
                if matches!(denied, Denied::Unauthenticated(_)) {
                    self.failures().record_failure(source, Some(token), self.clock.monotonic());
                    self.warn_of_rejected_token(error, source);
                }
                Err(denied)
            }
            None => Err(Denied::NotKnownYet {
                subject: "the token's user".into(),
                reason: format!("it has not been able to {FETCH_PROVIDER_KEY} yet"),
            }),
        }
    }

    /// Returns the denial for a token that this node finds invalid. Clients treat [`Denied::Unauthenticated`] as final,
    /// so a rejection that may only be due to this node's clock is retriable instead.
    pub(super) fn token_denial(&self, error: TokenError) -> Denied {
        let is_due_to_time = matches!(error, TokenError::Expired | TokenError::TooEarly);
        // A node that has no policy yet may not know either that it has peers.
        if is_due_to_time && (!self.clock.is_confirmed() || self.gate.waits_for().is_some()) {
            return Denied::NotKnownYet {
                subject: "the token's user".into(),
                reason: "the token is not valid by its clock, which the cluster has not confirmed"
                    .into(),
            };
        }
        Denied::Unauthenticated(error.to_string())
    }

    fn warn_of_rejected_token(&self, error: TokenError, source: IpAddr) {
        let now = self.clock.monotonic();
        let mut due_times = self.token_warnings_due.lock();
        let due = due_times.entry(error).or_default();
        if now >= *due {
            *due = now + WARNING_INTERVAL;
            warn!(self.logger, "a token is not accepted"; "peer" => %source, "error" => %error);
        }
    }
}

impl CallerAuthorizer {
    /// See [`Authenticator::wait_for_key_of`].
    pub async fn wait_for_key_of(&self, token: &str) {
        if let Some(authenticator) = &self.authenticator {
            authenticator.wait_for_key_of(token).await;
        }
    }
}

/// Returns the token in the value of an `authorization` header.
fn bearer_token(header: &[u8]) -> Option<&str> {
    let (scheme, token) = std::str::from_utf8(header).ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::authenticator::{Credentials, INTERNAL};
    use duramen_client::wire::peer::PeerProof;
    use duramen_metadata::access::{
        Action, Gate, Policies, PolicyState, RequiredTokenClaims, SigningKeys,
        TokenSigningAlgorithm, new_token,
    };
    use duramen_model::{Caller, Clock, ManualClock};
    use slog::{Discard, Logger, o};
    use std::net::SocketAddr;
    use std::sync::atomic::{AtomicBool, Ordering};

    const HOUR: Duration = Duration::from_secs(3600);

    #[derive(Debug)]
    struct ConfirmableClock {
        time: ManualClock,
        is_confirmed: AtomicBool,
    }

    impl Clock for ConfirmableClock {
        fn monotonic(&self) -> Duration {
            self.time.monotonic()
        }

        fn wall(&self) -> Timestamp {
            self.time.wall()
        }

        fn is_confirmed(&self) -> bool {
            self.is_confirmed.load(Ordering::Relaxed)
        }
    }

    fn policies(cluster: PolicyState) -> Policies {
        Policies { cluster, admins: ["root".into()].into(), ..Policies::default() }
    }

    #[test]
    fn an_expiry_is_final_only_at_a_node_that_has_the_clusters_time_and_policy() {
        let key = SigningKeys::generate(TokenSigningAlgorithm::Hs256, "test").unwrap();
        let claims = RequiredTokenClaims::default();
        let issued_at = Timestamp(1_700_000_000_000);
        let token = new_token(&key, "root", &claims, issued_at, HOUR).unwrap();
        let header = format!("Bearer {token}");
        let file = ArcSwapOption::from_pointee(TokenKeys::read(&key.for_nodes(), claims).unwrap());
        let clock = Arc::new(ConfirmableClock {
            time: ManualClock::at(issued_at),
            is_confirmed: AtomicBool::new(false),
        });
        let gate = Gate::new(policies(PolicyState::Unknown("starting".into())));
        let authenticator = Authenticator::new(
            gate.clone(),
            Arc::new(TrustedTokenKeys { file, provider: None }),
            PeerProof::default(),
            false,
            Arc::clone(&clock) as Arc<dyn Clock>,
            None,
            Logger::root(Discard, o!()),
        );
        let authenticate = || {
            let credentials =
                Credentials { authorization: Some(header.as_bytes()), ..Credentials::default() };
            let peer = SocketAddr::from(([127, 0, 0, 1], 1));
            authenticator.authenticate(credentials, &Caller::nobody(), peer, (&INTERNAL, ""))
        };
        // An administrator must be able to work at a node that hears no peer.
        let stream = authenticate().unwrap();
        assert_eq!(stream.check(Action::Consume, "log"), Ok(()));

        clock.time.advance(2 * HOUR);
        for (has_time, has_policy) in [(false, false), (true, false), (false, true), (true, true)] {
            clock.is_confirmed.store(has_time, Ordering::Relaxed);
            let state = if has_policy { PolicyState::Broken } else { PolicyState::Unknown };
            gate.set(policies(state("only administrators are permitted".into())));
            for result in [authenticate().map(drop), stream.check(Action::Consume, "log")] {
                match result {
                    Err(Denied::Unauthenticated(_)) if has_time && has_policy => {}
                    Err(Denied::NotKnownYet { .. }) if !(has_time && has_policy) => {}
                    other => panic!("time: {has_time}, policy: {has_policy}: {other:?}"),
                }
            }
        }
    }
}
