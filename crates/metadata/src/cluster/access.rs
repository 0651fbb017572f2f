//! Access control of the cluster: the policy that all nodes agree on, and whether it is in force.

use super::command::{Command, Rejection, RejectionKind};
use crate::access::{
    ANYONE, Action, Actions, Denied, Effect, Policy, PolicyError, RULES_MAX, Rule,
};
use duramen_model::released_texts::NO_ACL;
use duramen_model::{Caller, DetailedReason, Feature};
use serde::{Deserialize, Serialize};
use std::mem::replace;

/// The limit under earlier protocols. Commands that it rejected stay in the controller's log, and must be rejected again
/// at every replay.
const EARLIER_RULES_MAX: usize = 1_000;

/// The cluster's replicated access control state: the policy, and whether it is enforced.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Access {
    /// A counter that increases with every change to access control.
    pub generation: u64,
    /// Whether the policy is in force. If so, everything that it does not permit is denied.
    pub is_on: bool,
    /// The ACLs and role assignments.
    pub policy: Policy,
    /// Whether a node without policy files must enforce the policy although `is_on` is false. It is set where the
    /// records come from a cluster whose protection could not be copied, and any `acl on` or `acl off` clears it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_policy: bool,
}

/// A change of access control.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessChange {
    /// Adds these ACLs and role assignments.
    Add(Policy),
    /// Removes these ACLs and role assignments.
    Remove(Policy),
    /// Replaces the policy.
    Load(Policy),
    /// Turns enforcement of the access policy on or off.
    Switch {
        /// Whether the policy should be in force.
        on: bool,
    },
}

impl AccessChange {
    /// Returns the changes that enable access control in a new cluster and give `admin` all permissions.
    pub fn first_for(admin: &str) -> Vec<Self> {
        let subject = admin.into();
        let object = ANYONE.into();
        let rule = Rule { subject, object, action: Actions::All, effect: Effect::Allow };
        vec![
            Self::Add(Policy { rules: [rule].into(), ..Policy::default() }),
            Self::Switch { on: true },
        ]
    }
}

/// The client that requested a catalogue command, recorded so that the command can be authorized again when it is
/// applied. The node that received the request checked it against the policy that the node knew then. The second check
/// uses the policy at the command's position in the controller's log.
///
/// No client is recorded for commands that nodes issue themselves, or that a node's own settings permit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OnBehalf {
    /// The client's authenticated name, or `None` for an anonymous client.
    pub subject: Option<String>,
    /// Whether the command is authorized against the policy even while access control is off for the cluster. This is
    /// set if the node that received the request is configured to always enforce the policy.
    #[serde(default)]
    pub always: bool,
}

impl From<PolicyError> for Rejection {
    fn from(error: PolicyError) -> Self {
        Self::invalid(error.to_string())
    }
}

impl Access {
    /// Checks that the client may issue this command. Every node reaches the same decision, because it depends only on
    /// the replicated policy.
    pub(super) fn authorize_command(
        &self,
        by: &OnBehalf,
        command: &Command,
        protocol: u32,
    ) -> Result<(), Rejection> {
        let Some((action, object)) = command.needs() else { return Ok(()) };
        if let Command::UndeleteTopic { name, .. } = command {
            return self.check(by, Action::Admin, ANYONE).or_else(|_| {
                self.check(by, Action::Consume, name.as_str())?;
                self.check(by, action, object)
            });
        }
        if action != Action::Alter {
            return self.check(by, action, object);
        }
        if Feature::StrictAccess.is_in(protocol) {
            return command.alterations().try_for_each(|action| self.check(by, action, object));
        }
        // Stored commands must keep their outcome, and earlier protocols took the two actions for one.
        self.check_with(by, action, object, |subject| {
            let both = [Action::Alter, Action::AlterConfigs].into_iter();
            let rules = both.flat_map(|action| self.policy.speaking(subject, action, object));
            rules.map(|rule| rule.effect).max() == Some(Effect::Allow)
        })
    }

    /// Checks that the client has this permission, if access control applies to it.
    pub(super) fn check(
        &self,
        by: &OnBehalf,
        action: Action,
        object: &str,
    ) -> Result<(), Rejection> {
        self.check_with(by, action, object, |subject| self.policy.permits(subject, action, object))
    }

    fn check_with(
        &self,
        by: &OnBehalf,
        action: Action,
        object: &str,
        permits: impl FnOnce(&str) -> bool,
    ) -> Result<(), Rejection> {
        if !self.is_on && !by.always {
            return Ok(());
        }
        let subject = by.subject.as_deref();
        if subject.is_some_and(permits) {
            return Ok(());
        }
        let caller = Caller { subject: subject.map(Into::into), ..Caller::nobody() };
        let subject = caller.to_string();
        let object = object.to_owned();
        let reason = None;
        let denied = Denied::Forbidden { subject, action, object, reason };
        let detailed_reason = denied.detailed_reason();
        Err(Rejection { kind: RejectionKind::Denied, message: denied.to_string(), detailed_reason })
    }

    /// Applies a change that was stored under the given cluster protocol. A rejected change has no effect.
    pub(super) fn apply(&mut self, change: &AccessChange, protocol: u32) -> Result<(), Rejection> {
        self.apply_to_policy(change, protocol)?;
        // This is no new generation, because 0.5.0 does not know the field and would count differently.
        self.needs_policy &= !matches!(change, AccessChange::Switch { .. });
        Ok(())
    }

    fn apply_to_policy(&mut self, change: &AccessChange, protocol: u32) -> Result<(), Rejection> {
        let Some(change) = self.effective_change(change, protocol)? else {
            return self.check_has_admin();
        };
        // Change the policy in place, because copying a large one for each command would slow a replay down.
        let undo = self.perform(change);
        if let Err(rejection) = self.check_has_admin() {
            self.perform(undo);
            return Err(rejection);
        }
        self.generation += 1;
        Ok(())
    }

    /// Validates a change, and returns the part of it that is not in effect yet, if any.
    fn effective_change(
        &self,
        change: &AccessChange,
        protocol: u32,
    ) -> Result<Option<AccessChange>, Rejection> {
        let count_max =
            if Feature::LargePolicies.is_in(protocol) { RULES_MAX } else { EARLIER_RULES_MAX };
        let has = &self.policy;
        match change {
            AccessChange::Add(more) => {
                let new = Policy {
                    rules: &more.rules - &has.rules,
                    members: &more.members - &has.members,
                };
                Policy::check_count(has.count() + new.count(), count_max)?;
                new.check()?;
                Ok((!new.is_empty()).then_some(AccessChange::Add(new)))
            }
            AccessChange::Remove(less) => {
                if !less.rules.is_subset(&has.rules) || !less.members.is_subset(&has.members) {
                    return Err(Rejection::unknown(
                        DetailedReason::UnknownAcl,
                        format!("{NO_ACL}; nothing was removed"),
                    ));
                }
                Ok((!less.is_empty()).then(|| change.clone()))
            }
            AccessChange::Load(policy) => {
                Policy::check_count(policy.count(), count_max)?;
                policy.check()?;
                Ok((policy != has).then(|| change.clone()))
            }
            AccessChange::Switch { on } => Ok((*on != self.is_on).then(|| change.clone())),
        }
    }

    /// Makes an effective change, and returns the change that undoes it.
    fn perform(&mut self, change: AccessChange) -> AccessChange {
        match change {
            AccessChange::Add(more) => {
                self.policy.rules.extend(more.rules.iter().cloned());
                self.policy.members.extend(more.members.iter().cloned());
                AccessChange::Remove(more)
            }
            AccessChange::Remove(less) => {
                for rule in &less.rules {
                    self.policy.rules.remove(rule);
                }
                for member in &less.members {
                    self.policy.members.remove(member);
                }
                AccessChange::Add(less)
            }
            AccessChange::Load(policy) => AccessChange::Load(replace(&mut self.policy, policy)),
            AccessChange::Switch { on } => {
                AccessChange::Switch { on: replace(&mut self.is_on, on) }
            }
        }
    }

    fn check_has_admin(&self) -> Result<(), Rejection> {
        if self.is_on && !self.policy.has_admin() {
            return Err(Rejection::new(
                RejectionKind::NotNow,
                "nobody could change the policy any more: give somebody admin first, as in \
                 `duramen acl add NAME '*' admin`; a deny ACL takes precedence",
            ));
        }
        Ok(())
    }
}
