//! Filters lists, such as that of topics, by the caller's permissions. An entry is omitted only if the access policy
//! denies it. If the node cannot evaluate the policy, the request fails instead of returning an incomplete list.

use super::CallerAuthorizer;
use duramen_metadata::access::{ANYONE, Action, Denied};

impl CallerAuthorizer {
    /// The permissions that each allow a client to see a topic.
    pub const TOPIC_ACTIONS: [Action; 3] = [Action::Produce, Action::Consume, Action::Describe];

    /// Returns whether the caller may perform at least one of `actions` on `object`. A denial is not recorded in the
    /// metrics or the audit log.
    ///
    /// # Errors
    /// Fails if the node does not know the access policy or cannot use it, or if the caller's token has expired.
    pub fn permits(&self, actions: &[Action], object: &str) -> Result<bool, Denied> {
        let Some(authenticator) = &self.authenticator else { return Ok(true) };
        self.check_credentials_valid()?;
        let mut forbidden = None;
        for action in actions {
            match authenticator.gate.check(&self.caller, *action, object) {
                Ok(()) => return Ok(true),
                Err(denied @ Denied::Forbidden { .. }) => forbidden = Some(denied),
                Err(denied) => return Err(denied),
            }
        }
        // A policy that cannot be used forbids everything. In that case return the denial, which explains the problem,
        // instead of hiding the entry.
        if let Some(denied) = forbidden
            && authenticator.gate.rejects_all().is_some()
        {
            return Err(denied);
        }
        Ok(false)
    }

    /// Returns whether a topic is visible to the caller. Any of the permissions in `TOPIC_ACTIONS` makes it visible.
    ///
    /// # Errors
    /// Returns the errors of [`CallerAuthorizer::permits`].
    pub fn may_see_topic(&self, topic: &str) -> Result<bool, Denied> {
        self.permits(&Self::TOPIC_ACTIONS, topic)
    }

    /// Filters a list by the caller's permissions. An entry is kept if the caller may perform at least one of `actions`
    /// on the entry's topic.
    ///
    /// # Errors
    /// Returns the errors of [`CallerAuthorizer::permits`].
    pub fn filter_permitted<E>(
        &self,
        actions: &[Action],
        entries: impl IntoIterator<Item = E>,
        topic_of: impl Fn(&E) -> &str,
    ) -> Result<Vec<E>, Denied> {
        let mut visible = Vec::new();
        for entry in entries {
            if self.permits(actions, topic_of(&entry))? {
                visible.push(entry);
            }
        }
        Ok(visible)
    }

    /// Checks that the node knows the access policy, and can therefore authorize the caller's requests.
    ///
    /// # Errors
    /// Returns [`Denied::NotKnownYet`] if it does not.
    pub fn check_policy_known(&self) -> Result<(), Denied> {
        match self.permits(&[Action::Describe], ANYONE) {
            Err(denied @ Denied::NotKnownYet { .. }) => Err(denied),
            _ => Ok(()),
        }
    }

    /// Returns any one object, such as a topic, on which the caller may perform `action`, or `*` if there is none.
    /// Checking the permission on the result shows whether the caller may perform `action` at all.
    pub fn any_permitted_object(&self, action: Action) -> String {
        let gate = self.authenticator.as_ref().map(|authenticator| &authenticator.gate);
        gate.map_or_else(|| ANYONE.to_owned(), |gate| gate.some_object(&self.caller, action))
    }
}
