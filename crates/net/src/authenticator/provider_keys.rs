//! The keys that a node has fetched from its identity provider. Requests read them and ask for newer ones, and a
//! background task does the fetching.
//!
//! A token whose key is missing may come from a rotation that the node has not seen yet, and Kafka's clients take a
//! rejection as final. Such a token is therefore rejected only after a successful fetch that began after it arrived.

use arc_swap::ArcSwapOption;
use duramen_metadata::access::{
    IdentityProvider, KeyFingerprint, TokenError, TokenKeys, VerifiedToken,
};
use duramen_model::Timestamp;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// How long a request waits for its token's key before it gets a retriable error. Clients' timeouts are longer.
const KEY_WAIT_MAX: Duration = Duration::from_secs(3);
/// The maximum number of remembered tokens whose key was missing. Forgetting one only delays its rejection.
const KEYLESS_TOKENS_MAX: usize = 4096;
/// The age from which keys are reported as stale. By then, several refreshes have failed.
const STALE_AGE: Duration = Duration::from_secs(15 * 60);

/// The last good key set of an identity provider. It never expires, so an outage of the provider locks nobody out.
#[derive(Debug)]
pub struct ProviderKeys {
    provider: IdentityProvider,
    keys: ArcSwapOption<FetchedKeys>,
    status: watch::Sender<FetchStatus>,
    /// Maps the hash of a token whose key was missing to the number of the first fetch after its arrival.
    keyless_tokens: Mutex<HashMap<u64, u64>>,
    fetch_requests: Notify,
}

#[derive(Debug)]
struct FetchedKeys {
    keys: TokenKeys,
    /// The number of the fetch that returned the keys, or 0 for saved keys.
    fetch: u64,
}

/// The progress of the fetches, which are numbered from 1.
#[derive(Debug)]
struct FetchStatus {
    last_begun: u64,
    last_finished: u64,
    /// The time at which the keys were fetched, or the node started if there are none.
    fetched_at: Timestamp,
    last_error: Option<String>,
}

impl ProviderKeys {
    /// Creates the state of a starting node, which has no keys yet.
    pub fn new(provider: IdentityProvider, now: Timestamp) -> Self {
        let status =
            FetchStatus { last_begun: 0, last_finished: 0, fetched_at: now, last_error: None };
        Self {
            provider,
            keys: ArcSwapOption::empty(),
            status: watch::Sender::new(status),
            keyless_tokens: Mutex::default(),
            fetch_requests: Notify::new(),
        }
    }

    /// Returns the provider's configuration.
    pub fn provider(&self) -> &IdentityProvider {
        &self.provider
    }

    /// Waits until a token suggests that the provider has newer keys.
    pub async fn until_fetch_requested(&self) {
        self.fetch_requests.notified().await;
    }

    /// Must be called before each fetch. Fetches must not overlap.
    pub fn begin_fetch(&self) {
        self.status.send_modify(|status| status.last_begun += 1);
    }

    /// Replaces the keys with the result of the current fetch or, before the first fetch, with saved ones.
    pub fn install(&self, keys: TokenKeys, fetched_at: Timestamp) {
        let fetch = self.status.borrow().last_begun;
        self.keys.store(Some(Arc::new(FetchedKeys { keys, fetch })));
        self.status.send_modify(|status| {
            status.last_finished = status.last_begun;
            status.fetched_at = fetched_at;
            status.last_error = None;
        });
    }

    /// Records that the current fetch has failed. The keys stay in force.
    pub fn record_failure(&self, error: String) {
        self.status.send_modify(|status| {
            status.last_finished = status.last_begun;
            status.last_error = Some(error);
        });
    }

    /// Returns the time since the keys were fetched, or since the node started if there are none.
    pub(super) fn age(&self, now: Timestamp) -> Duration {
        let millis = now.0.saturating_sub(self.status.borrow().fetched_at.0);
        Duration::from_millis(u64::try_from(millis).unwrap_or(0))
    }

    /// Returns why the keys are missing, unusable or stale, or `None` if they are recent.
    pub(super) fn problem(&self, now: Timestamp) -> Option<String> {
        let last_error = self.status.borrow().last_error.clone();
        if self.age(now) >= STALE_AGE {
            Some(last_error.unwrap_or_else(|| "no recent fetch has finished".into()))
        } else if let Some(fetched) = &*self.keys.load() {
            fetched.keys.check_usable().err().map(|error| error.to_string())
        } else {
            last_error
        }
    }

    pub(super) fn hold(&self, key: &KeyFingerprint) -> bool {
        self.keys.load().as_ref().is_some_and(|it| it.keys.hold(key))
    }

    /// Returns whether the token claims to be the provider's, but names a key that the node does not have.
    pub(super) fn lack_key_of(&self, token: &str) -> bool {
        let is_missing = self.keys.load().as_ref().is_none_or(|it| it.keys.lack_key_of(token));
        is_missing && self.provider.check_issuer(token).is_ok()
    }

    /// Requests a fetch for a token whose key is missing, and waits briefly for its outcome.
    pub(super) async fn wait_for_key_of(&self, token: &str) {
        let fetch = self.request_fetch(token);
        let mut status = self.status.subscribe();
        let outcome =
            status.wait_for(|status| status.last_finished >= fetch || !self.lack_key_of(token));
        // After a timeout, the token's verification gives a retriable error.
        let _ = tokio::time::timeout(KEY_WAIT_MAX, outcome).await;
    }

    /// Verifies a token of the provider. Returns `None` if only a further fetch can tell whether it is valid.
    pub(super) fn verify(
        &self,
        token: &str,
        now: Timestamp,
    ) -> Option<Result<VerifiedToken, TokenError>> {
        let (result, last_successful) = match self.keys.load_full() {
            Some(fetched) => (fetched.keys.verify(token, now), fetched.fetch),
            None => (Err(TokenError::UnknownKey), 0),
        };
        match result {
            Err(TokenError::UnknownKey) => {
                let fetch = self.request_fetch(token);
                (last_successful >= fetch).then_some(result)
            }
            Err(TokenError::Signature) => {
                // The provider may have replaced a key without giving it a new id.
                self.fetch_requests.notify_one();
                Some(result)
            }
            _ => Some(result),
        }
    }

    /// Requests a fetch, and returns the number of the first fetch after the token's first arrival.
    fn request_fetch(&self, token: &str) -> u64 {
        let next_fetch = self.status.borrow().last_begun + 1;
        self.fetch_requests.notify_one();
        let mut tokens = self.keyless_tokens.lock();
        if tokens.len() >= KEYLESS_TOKENS_MAX {
            tokens.clear();
        }
        let hash = tokens.hasher().hash_one(token);
        *tokens.entry(hash).or_insert(next_fetch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::access::{
        RequiredTokenClaims, SigningKeys, TokenSigningAlgorithm, new_token,
    };

    const NOW: Timestamp = Timestamp(1_700_000_000_000);

    fn without_keys() -> ProviderKeys {
        let required_claims = RequiredTokenClaims::default();
        ProviderKeys::new(IdentityProvider { required_claims, name_claim: vec!["sub".into()] }, NOW)
    }

    fn key(kid: &str) -> SigningKeys {
        SigningKeys::generate(TokenSigningAlgorithm::EdDsa, kid).unwrap()
    }

    fn token(key: &SigningKeys, name: &str) -> String {
        new_token(key, name, &RequiredTokenClaims::default(), NOW, Duration::from_secs(60)).unwrap()
    }

    fn install(keys: &ProviderKeys, key: &SigningKeys) {
        keys.install(keys.provider().read_keys(&key.for_nodes()).unwrap(), NOW);
    }

    #[test]
    fn an_unknown_key_is_rejected_only_after_a_successful_fetch_that_began_later() {
        let keys = without_keys();
        let [old, new] = ["old", "new"].map(key);
        let early = token(&new, "ada");
        keys.begin_fetch();
        assert_eq!(keys.verify(&early, NOW), None);
        install(&keys, &old);
        assert_eq!(keys.verify(&early, NOW), None, "the fetch began before the token arrived");
        keys.begin_fetch();
        keys.record_failure("down".into());
        assert_eq!(keys.verify(&early, NOW), None, "the fetch failed");
        assert!(keys.verify(&token(&old, "ada"), NOW).unwrap().is_ok());
        keys.begin_fetch();
        install(&keys, &old);
        assert_eq!(keys.verify(&early, NOW), Some(Err(TokenError::UnknownKey)));
        assert_eq!(keys.verify(&token(&new, "bob"), NOW), None, "the key may exist by now");
    }

    #[test]
    fn a_set_without_a_usable_key_withdraws_the_earlier_ones_and_is_a_problem_at_once() {
        let keys = without_keys();
        let leaked = key("leaked");
        install(&keys, &leaked);
        let fingerprint = keys.verify(&token(&leaked, "ada"), NOW).unwrap().unwrap().key;
        let unsupported = r#"{"keys": [{"kty": "RSA", "alg": "PS256", "n": "AQAB", "e": "AQAB"}]}"#;
        keys.install(keys.provider().read_keys(unsupported).unwrap(), NOW);
        assert!(!keys.hold(&fingerprint));
        assert!(!matches!(keys.verify(&token(&leaked, "ada"), NOW), Some(Ok(_))));
        assert!(keys.problem(NOW).unwrap().contains("none of them can be used"));
    }

    #[test]
    fn a_failed_fetch_is_a_problem_only_without_recent_keys() {
        let keys = without_keys();
        assert_eq!(keys.problem(NOW), None);
        keys.record_failure("down".into());
        assert_eq!(keys.problem(NOW).as_deref(), Some("down"));
        install(&keys, &key("k1"));
        keys.record_failure("down".into());
        assert_eq!(keys.problem(NOW), None);
        assert_eq!(keys.problem(Timestamp(NOW.0 + 3_600_000)).as_deref(), Some("down"));
    }
}
