//! Permissions on groups and transactional ids.

use super::CallerAuthorizer;
use duramen_metadata::access::{ANYONE, AclResourceType, Action, Denied, Named};
use duramen_model::Caller;

impl CallerAuthorizer {
    /// Checks that the caller may perform `action` on a consumer group or a transactional id.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn check_named(&self, action: Action, named: Named, name: &str) -> Result<(), Denied> {
        let decision = self.evaluate_named(action, named, name);
        decision.map_err(|denied| {
            self.record_denial(denied, &format!("{action} {}", named.object(name)))
        })?;
        if let Some(authenticator) = &self.authenticator {
            authenticator.gate.record_use(
                &self.caller,
                action,
                AclResourceType::Named(named),
                name,
            );
        }
        Ok(())
    }

    /// Returns whether the caller has a permission on a group or transactional id. A denial is neither counted nor
    /// audited.
    ///
    /// # Errors
    /// Fails if the node cannot evaluate the permission, for example because it does not know the access policy yet.
    pub fn permits_named(&self, action: Action, named: Named, name: &str) -> Result<bool, Denied> {
        match self.evaluate_named(action, named, name) {
            Err(Denied::Forbidden { reason: None, .. }) => Ok(false),
            decision => decision.map(|()| true),
        }
    }

    /// Returns whether the cluster's policy grants the permission on a consumer group or transactional id. Returns
    /// `false` for a name that is open to every client.
    pub fn is_granted(&self, action: Action, named: Named, name: &str) -> bool {
        let Some(authenticator) = &self.authenticator else { return false };
        authenticator.gate.restricts(named, name)
            && self.evaluate_named(action, named, name).is_ok()
    }

    /// Checks whether `subject`, rather than the caller, would be allowed to perform `action` on a consumer group or a
    /// transactional id.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn check_named_as(
        &self,
        subject: &str,
        action: Action,
        named: Named,
        name: &str,
    ) -> Result<(), Denied> {
        let Some(authenticator) = &self.authenticator else { return Ok(()) };
        let caller = Caller { subject: Some(subject.into()), ..Caller::nobody() };
        authenticator.gate.check_named(&caller, action, named, name)
    }

    /// Returns whether an ACL explicitly denies the caller `action` on a consumer group or a transactional id.
    pub fn is_denied(&self, action: Action, named: Named, name: &str) -> bool {
        let gate = self.authenticator.as_ref().map(|authenticator| &authenticator.gate);
        gate.is_some_and(|gate| gate.denies_named(&self.caller, action, named, name))
    }

    /// Returns whether the client may see a transactional id. It may see its own ids, those that an ACL grants it, and
    /// all ids if it may describe the cluster.
    ///
    /// # Errors
    /// [`Denied`], if this node cannot decide.
    pub fn may_see_transactional_id(&self, id: &str, owner: &str) -> Result<bool, Denied> {
        let is_own =
            owner == self.name() || self.is_granted(Action::Describe, Named::Transaction, id);
        Ok(self.permits_named(Action::Describe, Named::Transaction, id)?
            && (is_own || self.permits(&[Action::Describe], ANYONE)?))
    }

    fn evaluate_named(&self, action: Action, named: Named, name: &str) -> Result<(), Denied> {
        let Some(authenticator) = &self.authenticator else { return Ok(()) };
        self.check_credentials_valid()?;
        authenticator.gate.check_named(&self.caller, action, named, name)
    }
}
