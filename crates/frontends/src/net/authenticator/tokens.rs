//! Verifies the tokens of requests, and remembers the valid ones.

use super::Authenticator;
use duramen_metadata::access::{Denied, TokenKeys, VerifiedToken};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

/// How many verified tokens are cached, so that their signatures are not checked for each call.
const TOKENS_MAX: usize = 4096;
/// The maximum total size of the cached tokens.
const CACHE_BYTES_MAX: usize = 16 << 20;

/// A cache of the tokens that were verified with one set of keys.
#[derive(Debug, Default)]
pub(super) struct TokenCache {
    /// The keys that verified the cached tokens. A key change is detected by comparing pointers, which is safe because
    /// this reference prevents new keys from being allocated at the same address.
    keys: Option<Arc<TokenKeys>>,
    verified: HashMap<Box<str>, VerifiedToken>,
    /// The total size of the tokens in `verified`.
    bytes: usize,
}

impl Authenticator {
    pub(super) fn verify_token(
        &self,
        header: &[u8],
        source: IpAddr,
    ) -> Result<VerifiedToken, Denied> {
        let unauthenticated = |what: &str| Denied::Unauthenticated(what.into());
        let keys = self.token_keys.load();
        let keys = keys.as_ref().ok_or_else(|| unauthenticated("this node accepts no tokens"))?;
        let token = std::str::from_utf8(header).ok().and_then(|text| {
            let (scheme, token) = text.split_once(' ')?;
            scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
        });
        let Some(token) = token else {
            self.check_failure_limit(source, None)?;
            self.failures().record_failure(source, None, self.clock.monotonic());
            return Err(unauthenticated("the authorization is neither \"Bearer TOKEN\" nor Basic"));
        };
        let now = self.clock.wall();
        let are_these = |known: &Option<Arc<TokenKeys>>| {
            known.as_ref().is_some_and(|known| Arc::ptr_eq(known, keys))
        };
        {
            let mut good = self.verified_tokens.lock();
            if !are_these(&good.keys) {
                *good = TokenCache { keys: Some(Arc::clone(keys)), ..TokenCache::default() };
            }
            if let Some(proven) = good.verified.get(token).filter(|proven| now < proven.until) {
                return Ok(proven.clone());
            }
        }
        // Throttle per token, so that a client that repeats an expired token does not slow others down.
        self.check_failure_limit(source, Some(token))?;
        match keys.verify(token, now) {
            Ok(proven) => {
                let mut good = self.verified_tokens.lock();
                if good.verified.len() >= TOKENS_MAX || good.bytes >= CACHE_BYTES_MAX {
                    good.verified.clear();
                    good.bytes = 0;
                }
                if are_these(&good.keys) {
                    good.verified.insert(token.into(), proven.clone());
                    good.bytes += token.len();
                }
                Ok(proven)
            }
            Err(error) => {
                self.failures().record_failure(source, Some(token), self.clock.monotonic());
                Err(Denied::Unauthenticated(error.to_string()))
            }
        }
    }
}
