//! Verifies the tokens of requests, and remembers the valid ones.

use super::Authenticator;
use duramen_metadata::access::{Denied, TokenKeys, VerifiedToken};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

/// How many verified tokens are cached, so that their signatures are not checked for each call.
const TOKENS_MAX: usize = 4096;

/// A cache of the tokens that were verified with one set of keys.
#[derive(Debug, Default)]
pub(super) struct TokenCache {
    /// The keys that verified the cached tokens. A key change is detected by comparing pointers, which is safe because
    /// this reference prevents new keys from being allocated at the same address.
    keys: Option<Arc<TokenKeys>>,
    proven: HashMap<Box<str>, VerifiedToken>,
}

impl Authenticator {
    pub(super) fn verify_token(
        &self,
        shown: &[u8],
        source: IpAddr,
    ) -> Result<VerifiedToken, Denied> {
        let odd = |what: &str| Denied::Unauthenticated(what.into());
        let keys = self.tokens.load();
        let keys = keys.as_ref().ok_or_else(|| odd("this node accepts no tokens"))?;
        let token = std::str::from_utf8(shown).ok().and_then(|text| {
            let (scheme, token) = text.split_once(' ')?;
            scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
        });
        let Some(token) = token else {
            self.check_failure_limit(source, None)?;
            self.failures().record_failure(source, None, self.clock.monotonic());
            return Err(odd("the authorization is neither \"Bearer TOKEN\" nor Basic"));
        };
        let now = self.clock.wall();
        let are_these = |known: &Option<Arc<TokenKeys>>| {
            known.as_ref().is_some_and(|known| Arc::ptr_eq(known, keys))
        };
        {
            let mut good = self.good.lock();
            if !are_these(&good.keys) {
                *good = TokenCache { keys: Some(Arc::clone(keys)), proven: HashMap::new() };
            }
            if let Some(proven) = good.proven.get(token).filter(|proven| now < proven.until) {
                return Ok(proven.clone());
            }
        }
        // Throttle per token, so that a client that repeats an expired token does not slow others down.
        self.check_failure_limit(source, Some(token))?;
        match keys.verify(token, now) {
            Ok(proven) => {
                let mut good = self.good.lock();
                if good.proven.len() >= TOKENS_MAX {
                    good.proven.clear();
                }
                if are_these(&good.keys) {
                    good.proven.insert(token.into(), proven.clone());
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
