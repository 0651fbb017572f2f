//! Verifies the tokens of requests, and remembers the valid ones.

use super::decision::{Credential, Occasion, UNVERIFIED_SUBJECT, decide};
use super::{Authenticator, CallerAuthorizer, ProviderKeys};
use arc_swap::ArcSwapOption;
use duramen_metadata::access::{Denied, KeyFingerprint, TokenError, TokenKeys, VerifiedToken};
use duramen_model::released_texts::{FETCH_PROVIDER_KEY, THE_TOKEN};
use duramen_model::{DetailedReason, Timestamp};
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

    pub(super) fn have_released_names(&self) -> bool {
        self.provider.as_ref().is_some_and(|keys| keys.provider().name_claim == ["sub"])
            || self.file.load().as_ref().is_some_and(|keys| keys.has_released_names())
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

/// What a caller's authorizer keeps of a token, to check each later request of its stream or session.
#[derive(Debug, Clone, Copy)]
pub(super) struct AcceptedToken {
    pub until: Timestamp,
    /// The key that verified the token.
    pub key: KeyFingerprint,
    /// See [`Credential::Token`].
    pub is_needed_in_outage: bool,
    /// Whether the caller has the name that 0.5.0 gives it, which ends with the upgrade.
    pub has_released_name: bool,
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

    /// Verifies a token, and returns it with its subject.
    pub(super) fn accept_token(
        &self,
        header: &[u8],
        source: IpAddr,
        is_for_metrics: bool,
    ) -> Result<(Arc<str>, AcceptedToken), Denied> {
        let verified = self.verify_token(header, source)?;
        let VerifiedToken { subject, released_subject, until, key, .. } = verified;
        // A provider's account keeps its name without a prefix until the upgrade from 0.5.0 is finished.
        let released_name = released_subject.filter(|_| !self.gate.is_admin(&subject));
        let name_depends_on_upgrade = released_name.is_some();
        let standing = self.standing();
        let released = released_name.zip(self.gate.released_rules());
        let subject = released.as_ref().map_or(subject, |(name, _)| Arc::clone(name));
        let is_needed_in_outage = is_for_metrics || self.gate.is_admin(&subject);
        decide(
            standing,
            Occasion::SignIn,
            Credential::Token { is_needed_in_outage, name_depends_on_upgrade },
        )?;
        if let Some((name, rules)) = &released {
            rules.record_provider_account(name);
        }
        let has_released_name = released.is_some();
        Ok((subject, AcceptedToken { until, key, is_needed_in_outage, has_released_name }))
    }

    /// Returns what has become of a token that was accepted earlier.
    pub(super) fn examine_token(&self, token: &AcceptedToken) -> Credential {
        if self.clock.wall() >= token.until {
            Credential::OutOfTime(TokenError::Expired)
        } else if !self.token_keys.hold(&token.key) {
            let reason = format!("{THE_TOKEN}'s key is not trusted any more: get a new token");
            Credential::Invalid(Denied::token_rejected(reason))
        } else if token.has_released_name && self.gate.released_rules().is_none() {
            Credential::Renamed
        } else {
            Credential::Token {
                is_needed_in_outage: token.is_needed_in_outage,
                name_depends_on_upgrade: token.has_released_name,
            }
        }
    }

    fn verify_token(&self, header: &[u8], source: IpAddr) -> Result<VerifiedToken, Denied> {
        let keys = &self.token_keys;
        if keys.provider.is_none() && keys.file.load().is_none() {
            return Err(Denied::unauthenticated("this node accepts no tokens"));
        }
        let Some(token) = bearer_token(header) else {
            self.check_failure_limit(source, None)?;
            self.failures().record_failure(source, None, self.clock.monotonic());
            return Err(Denied::unauthenticated(
                "the authorization is neither \"Bearer TOKEN\" nor Basic",
            ));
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
                let credential = match error {
                    TokenError::Expired | TokenError::TooEarly => Credential::OutOfTime(error),
                    _ => Credential::Invalid(Denied::token_rejected(error.to_string())),
                };
                let denied = decide(self.standing(), Occasion::SignIn, credential)
                    .err()
                    .unwrap_or_else(Denied::nobody);
                if matches!(denied, Denied::Unauthenticated { .. }) {
                    self.failures().record_failure(source, Some(token), self.clock.monotonic());
                    self.warn_of_rejected_token(error, source);
                }
                Err(denied)
            }
            None => Err(Denied::NotKnownYet {
                subject: UNVERIFIED_SUBJECT.into(),
                reason: format!("it has not been able to {FETCH_PROVIDER_KEY} yet"),
                detailed_reason: Some(DetailedReason::ProviderKey),
            }),
        }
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
    /// Returns how long the token can be relied on, or `None` without a token.
    pub fn token_lifetime(&self) -> Option<Duration> {
        let (authenticator, token) = self.authenticator.as_ref().zip(self.token.as_ref())?;
        let limit = authenticator.standing().token_lifetime_max();
        let left_ms = token.until.0.saturating_sub(authenticator.clock.wall().0).max(0);
        Some(Duration::from_millis(left_ms as u64).min(limit))
    }

    /// Returns whether the caller's requests are rejected because its token has expired.
    pub fn has_expired_token(&self) -> bool {
        self.token_lifetime() == Some(Duration::ZERO) && self.is_access_control_on()
    }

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
