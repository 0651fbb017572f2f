//! Caches permission checks, so that each of the many requests on a stream can be authorized cheaply.

use super::{CallerAuthorizer, RequiredAccess};
use duramen_metadata::access::{Action, AuthorizationCache, Denied, truncate_object};
use duramen_model::{AUDIT_TOPIC, Caller};
use std::sync::Arc;
use tokio::sync::watch;

/// A [`CallerAuthorizer`] that caches recently granted permissions.
#[derive(Debug)]
pub struct CachedPermissions {
    auth: CallerAuthorizer,
    cache: Option<(AuthorizationCache, watch::Receiver<u64>)>,
    /// Whether the call claims that another node forwarded it. The claim is unverified, and any client can make it.
    is_forwarded: bool,
}

impl CallerAuthorizer {
    /// Creates the permission cache for a stream. `is_forwarded` means that each request names the client on whose
    /// behalf it is made.
    pub fn cached_permissions(&self, is_forwarded: bool) -> CachedPermissions {
        let cache = self.authenticator.as_ref().map(|authenticator| {
            (AuthorizationCache::new(authenticator.gate.clone()), authenticator.gate.watch())
        });
        CachedPermissions { auth: self.clone(), cache, is_forwarded }
    }
}

impl Clone for CachedPermissions {
    fn clone(&self) -> Self {
        self.auth.cached_permissions(self.is_forwarded)
    }
}

impl CachedPermissions {
    /// Like [`CallerAuthorizer::check`], but nearly free while the policy does not change.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn check(&mut self, action: Action, object: &str) -> Result<(), Denied> {
        let Some((decisions, _)) = &mut self.cache else { return Ok(()) };
        let auth = &self.auth;
        let decision = auth
            .check_credentials_valid()
            .and_then(|()| decisions.check(&auth.caller, action, object));
        decision.map_err(|denied| {
            auth.record_denial(denied, &format!("{action} {}", truncate_object(object)))
        })
    }

    /// Returns a generation number that changes whenever the access policy changes.
    pub fn generation(&self) -> u64 {
        self.cache.as_ref().map_or(0, |(decisions, _)| decisions.gate().generation())
    }

    /// Returns the authorizer that checks the caller's permissions.
    pub fn auth(&self) -> &CallerAuthorizer {
        &self.auth
    }

    /// Returns the client whose quota to charge, or `None` if another node forwards the requests and has already
    /// charged them.
    pub fn client(&self) -> Option<&CallerAuthorizer> {
        let is_client = !self.is_forwarded || !self.auth.may_claim_to_be_node();
        is_client.then_some(&self.auth)
    }

    /// Checks the permission that a method requires, as [`CallerAuthorizer::check_required_access`] does.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn check_required_access(&self, needed: RequiredAccess) -> Result<(), Denied> {
        self.auth.check_required_access(needed)
    }

    /// Checks the permission for a request that may have been forwarded. If the caller is another node, the check
    /// applies to the client `named`. For any other caller, `named` is ignored. Returns the name that was checked.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn check_for(
        &mut self,
        named: &str,
        action: Action,
        object: &str,
    ) -> Result<Arc<str>, Denied> {
        // A node forwards its own audit records without a client name, and needs no ACL for them. Without access
        // control, the caller does not have to prove that it is a node.
        let is_audit_record = self.is_forwarded
            && named.is_empty()
            && action == Action::Produce
            && object == AUDIT_TOPIC;
        if is_audit_record && (self.auth.is_node || !self.auth.is_access_control_on()) {
            return Ok(named.into());
        }
        if !(self.is_forwarded && self.auth.is_node) {
            self.check(action, object)?;
            return Ok(self.auth.caller.subject.clone().unwrap_or_default());
        }
        let subject: Option<Arc<str>> = (!named.is_empty()).then(|| named.into());
        let caller = Caller { subject: subject.clone(), ..Caller::nobody() };
        let Some((decisions, _)) = &mut self.cache else { return Ok(subject.unwrap_or_default()) };
        let decision = decisions.check(&caller, action, object);
        let on_behalf = || CallerAuthorizer { caller: caller.clone(), ..self.auth.clone() };
        decision.map_err(|denied| {
            on_behalf().record_denial(denied, &format!("{action} {}", truncate_object(object)))
        })?;
        Ok(subject.unwrap_or_default())
    }

    /// Resolves when the stream's permissions must be checked again, because the policy, the users or the token keys
    /// have changed, or because the caller's [token's lifetime](CallerAuthorizer::token_lifetime) has ended.
    ///
    /// Once the token has expired, every call resolves immediately, provided that access control is on. For a request
    /// that this process made itself, the future never resolves.
    pub async fn wait_for_change(&mut self) {
        let Some((_, changes)) = &mut self.cache else { return std::future::pending().await };
        let auth = &self.auth;
        let over = async {
            match auth.token_lifetime() {
                Some(left) if !left.is_zero() => tokio::time::sleep(left).await,
                Some(_) if auth.check_credentials_valid().is_err() => {}
                // The token has expired, but access control is off, so only a policy change matters.
                _ => std::future::pending().await,
            }
        };
        tokio::select! {
            // Waiting for a change cannot fail, because the channel's sender lives in the access gate, which this value
            // holds.
            _ = changes.changed() => {}
            () = over => {}
        }
    }
}
