//! The lenient rules of 0.5.0, which hold until `duramen cluster finish-upgrade`:
//!
//! - A group or transactional id that no allow ACL matches is open to every client. Such an id belongs to its first user.
//! - Kafka's `Alter` and `AlterConfigs` grant each other.
//! - The `sub` of an identity provider's account is its name, without a prefix.
//!
//! A node records which clients rely on these rules, so that `finish-upgrade` can print the ACLs that they need. A
//! release that upgrades only from finished clusters can delete this module.

use super::acl::{AclResourceType, KafkaAcl, NAME_BYTES_MAX, Named};
use super::action::Action;
use super::evaluator::Evaluator;
use super::policy::{ANYONE, Effect, Policy, ROLE_PREFIX, RULES_MAX, Rule, is_field};
use super::token::PROVIDER_PREFIX;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of uses that a node records. A policy could not grant more one by one.
pub const USES_MAX: usize = RULES_MAX;

/// A client's use of a permission that the lenient rules may have granted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PermissionUse {
    /// The client's name. It is empty for a client that needs no ACL.
    pub subject: String,
    /// A resource as it is written in an ACL, such as `group:shop`.
    pub object: String,
    /// A Kafka operation, such as `Read`.
    pub operation: String,
}

/// What clients have done under the lenient rules since the node started.
#[derive(Debug, Clone, Default)]
pub struct RecordedUses {
    pub permissions: BTreeSet<PermissionUse>,
    /// The provider's accounts that have signed in, by their names without the prefix.
    pub provider_accounts: BTreeSet<String>,
    /// Whether uses were dropped, because there were more than [`USES_MAX`].
    pub is_incomplete: bool,
}

/// The lenient rules, with a record of their uses.
#[derive(Debug, Default)]
pub struct ReleasedRules(Mutex<RecordedUses>);

impl ReleasedRules {
    /// The sentence that describes these rules to an operator.
    pub(super) const DESCRIPTION: &str = "until `duramen cluster finish-upgrade`, a group or \
        transactional id without an ACL is open to every client";

    /// Returns whether these rules permit a request on a topic that the policy itself does not.
    pub(super) fn permits(policy: &Evaluator, subject: &str, action: Action, topic: &str) -> bool {
        let other = match action {
            Action::Alter => Action::AlterConfigs,
            Action::AlterConfigs => Action::Alter,
            _ => return false,
        };
        policy.effect(subject, action, topic).is_none() && policy.permits(subject, other, topic)
    }

    /// Returns whether these rules permit a request on a group or transactional id that the policy itself does not.
    pub(super) fn permits_named(
        policy: &Evaluator,
        subject: &str,
        action: Action,
        named: Named,
        name: &str,
    ) -> bool {
        policy.named_effect(subject, action, named, name).is_none() && !policy.reserves(named, name)
    }

    /// Returns whether `subject` is an account of the provider whose future name is denied, according to `effect`. A deny
    /// ACL for that name must not wait for the end of the upgrade.
    pub(super) fn denies_new_name(
        &self,
        policy: &Evaluator,
        subject: &str,
        effect: impl FnOnce(&str) -> Option<Effect>,
    ) -> bool {
        // Policy files do not tell a deny from a missing grant.
        let is_own = matches!(policy, Evaluator::Own(_));
        let is_account = is_own && self.0.lock().provider_accounts.contains(subject);
        is_account && effect(&format!("{PROVIDER_PREFIX}{subject}")) == Some(Effect::Deny)
    }

    /// Records that a client has used a permission.
    pub fn record(&self, subject: &str, action: Action, resource: AclResourceType, name: &str) {
        let used = PermissionUse::new(subject, action, resource, name);
        self.insert(used, |uses| &mut uses.permissions);
    }

    /// Records that an account of the identity provider has signed in.
    pub fn record_provider_account(&self, name: &str) {
        self.insert(name.to_owned(), |uses| &mut uses.provider_accounts);
    }

    fn insert<T: Ord>(&self, item: T, set_of: fn(&mut RecordedUses) -> &mut BTreeSet<T>) {
        let mut uses = self.0.lock();
        let set = set_of(&mut uses);
        if set.len() < USES_MAX {
            set.insert(item);
        } else if !set.contains(&item) {
            uses.is_incomplete = true;
        }
    }

    /// Returns what has been recorded.
    pub fn uses(&self) -> RecordedUses {
        self.0.lock().clone()
    }
}

impl PermissionUse {
    /// Describes a use in the terms of an ACL. If an ACL cannot name the resource, it gets the longest prefix that can.
    pub fn new(subject: &str, action: Action, resource: AclResourceType, name: &str) -> Self {
        let short = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
        let is_odd = |c: char| c == '*' || c != ' ' && !is_field(c.encode_utf8(&mut [0; 4]));
        let prefix = short.split(is_odd).next().unwrap_or_default();
        let prefix = if prefix.starts_with(' ') { "" } else { prefix.trim_end() };
        let wildcard = if prefix == name && !name.is_empty() { "" } else { ANYONE };
        let operation = match action {
            Action::Consume => "Read",
            Action::Produce => "Write",
            Action::Delete => "Delete",
            Action::Alter => "Alter",
            Action::AlterConfigs => "AlterConfigs",
            _ => "Describe",
        };
        Self {
            subject: subject.to_owned(),
            object: format!("{}:{prefix}{wildcard}", resource.name()),
            operation: operation.to_owned(),
        }
    }

    /// Returns whether the client consumes or produces, unlike a dashboard that only describes a group.
    pub fn is_active(&self) -> bool {
        ["Read", "Write"].contains(&self.operation.as_str())
    }

    /// Returns whether `policy` would stop permitting this use when the lenient rules end. That is not so if it grants
    /// the use, or if the operator has meanwhile denied it, or chosen another client to consume or produce under
    /// that name.
    pub fn would_break(&self, policy: &Evaluator) -> bool {
        let Self { subject, object, operation } = self;
        let Ok(rule) = Rule::read(subject, object, operation, Effect::Allow) else { return false };
        let Some(acl) = KafkaAcl::of(&rule) else { return false };
        let Some(action) = acl.actions(Effect::Allow).next() else { return false };
        let name = acl.pattern;
        match acl.resource {
            AclResourceType::Named(named) => {
                let is_taken = self.is_active() && policy.grants_to_anybody(action, named, name);
                !policy.permits_named(subject, action, named, name)
                    && policy.named_effect(subject, action, named, name).is_none()
                    && !is_taken
            }
            _ => ReleasedRules::permits(policy, subject, action, name),
        }
    }
}

impl Policy {
    /// Returns the subjects that have a deny ACL of their own or through a role, each with those ACLs.
    pub fn denies_by_subject(&self) -> BTreeMap<&str, Vec<&Rule>> {
        let mut denies = BTreeMap::<&str, Vec<_>>::new();
        for rule in self.rules.iter().filter(|rule| rule.effect == Effect::Deny) {
            denies.entry(&rule.subject).or_default().push(rule);
        }
        for member in &self.members {
            if let Some(of_role) = denies.get(member.role.as_str()).cloned() {
                denies.entry(&member.subject).or_default().extend(of_role);
            }
        }
        denies.retain(|subject, _| *subject != ANYONE && !subject.starts_with(ROLE_PREFIX));
        denies
    }

    /// Returns the ACLs and roles that the subject `from` has and the subject `to` lacks, made out to `to`.
    #[must_use]
    pub fn missing_copies(&self, from: &str, to: &str) -> Self {
        let rules = self.rules.iter().filter(|rule| rule.subject == from).cloned();
        let rules = rules.map(|rule| Rule { subject: to.to_owned(), ..rule });
        let members = self.members.iter().filter(|member| member.subject == from).cloned();
        let members = members.map(|member| super::Membership { subject: to.to_owned(), ..member });
        Self {
            rules: rules.filter(|rule| !self.rules.contains(rule)).collect(),
            members: members.filter(|member| !self.members.contains(member)).collect(),
        }
    }
}
