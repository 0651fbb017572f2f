//! A policy consists of ACL rules for topics and of the roles of subjects. Its content is validated here, because every
//! node stores it permanently, and because commas and line breaks are significant in its text form.

use super::acl::{ALL_TOPICS, CLUSTER, KafkaAcl};
use super::action::{Action, Actions};
use duramen_model::{AUDIT_TOPIC, Disposition};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The maximum total number of ACLs and role assignments in one policy.
pub const RULES_MAX: usize = 20_000;
/// The prefix of all role names. A subject's name may not begin with it, so that a client cannot obtain a role's
/// permissions with a certificate in that role's name.
pub const ROLE_PREFIX: &str = "role:";
/// The wildcard. As a subject it matches every authenticated name, and as an object it matches every object.
pub const ANYONE: &str = "*";
/// The object on which `admin` permits taking backups, and nothing else.
pub const BACKUPS: &str = "_backups";
pub(super) const SUBJECT_BYTES_MAX: usize = 255;
pub(super) const TOPIC_BYTES_MAX: usize = 249;

/// Whether an ACL allows or denies. Of several effects, the greatest wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Effect {
    Allow,
    /// The ACL denies the request, even if other ACLs allow it.
    Deny,
}

impl Effect {
    /// Returns the effect's name, as it is written in a policy.
    pub fn name(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Deny => "deny",
        }
    }
}

/// An ACL rule, which allows a subject to perform actions on an object, or forbids that.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// The clients that the ACL applies to: a user name, `role:NAME`, or `*` for every authenticated client.
    pub subject: String,
    /// A topic, a topic prefix (`orders-*`), or `*` for everything, including requests that do not concern a topic. A
    /// Kafka ACL also stores its operation here; see [`KafkaAcl`].
    pub object: String,
    /// The actions that the rule covers.
    pub action: Actions,
    /// Whether the rule allows or denies the actions.
    pub effect: Effect,
}

/// The assignment of a role to a subject.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Membership {
    /// The name of the subject that gets the role. A role cannot be given to another role.
    pub subject: String,
    /// The role, written as `role:NAME`.
    pub role: String,
}

/// An access policy: the ACL rules, and the roles that subjects have.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// The ACLs. Their order is irrelevant, because a deny ACL always wins.
    #[serde(default)]
    pub rules: BTreeSet<Rule>,
    /// The roles of subjects.
    #[serde(default)]
    pub members: BTreeSet<Membership>,
}

/// The reason why a policy, or a part of it, is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PolicyError(pub(super) String);

impl PolicyError {
    /// Returns how to handle this error. It is always reported to the caller, who wrote the invalid policy.
    pub fn disposition(&self) -> Disposition {
        Disposition::TellCaller
    }
}

/// Whether this is a valid name of a subject: one short line, without characters that have a meaning in policies.
pub fn is_subject(name: &str) -> bool {
    is_name(name) && is_field(name)
}

/// Returns whether `name` is a valid subject in an operator's casbin files. This is less strict than [`is_subject`],
/// because those files can quote their fields, so a name such as `Doe, Jane` is valid there.
pub(super) fn is_name(name: &str) -> bool {
    (1..=SUBJECT_BYTES_MAX).contains(&name.len())
        && name != ANYONE
        && !name.starts_with(ROLE_PREFIX)
        && name.trim() == name
        && !name.contains(char::is_control)
}

/// Returns whether `text` can be written as a field of a policy's text and read back unchanged.
pub(super) fn is_field(text: &str) -> bool {
    let is_odd = |c: char| c.is_control() || matches!(c, ',' | '"' | '#' | '\u{2028}' | '\u{2029}');
    text.trim() == text && !text.contains(is_odd)
}

fn is_role(text: &str) -> bool {
    let name = text.strip_prefix(ROLE_PREFIX);
    name.is_some_and(|name| is_subject(name) && text.len() <= SUBJECT_BYTES_MAX)
}

pub(super) fn is_object(text: &str) -> bool {
    let name = text.strip_suffix(ANYONE).unwrap_or(text);
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    !text.is_empty() && name.len() <= TOPIC_BYTES_MAX && name.bytes().all(allowed)
}

pub(super) fn check_object(text: &str) -> Result<(), PolicyError> {
    if is_object(text) {
        return Ok(());
    }
    Err(PolicyError(format!(
        "{:?} is not a valid object: give a topic, a topic prefix followed by * (orders-*), or *",
        sanitize_name(text)
    )))
}

/// Returns whether an ACL's object pattern matches a request's object, which is `*` if the request is not about a
/// topic.
pub(super) fn covers(rule: &str, requested: &str) -> bool {
    match rule.strip_suffix(ANYONE) {
        Some("") => true,
        Some(_) if rule == ALL_TOPICS => requested != ANYONE,
        Some(_) if rule == CLUSTER => requested == ANYONE,
        Some(beginning) => requested != ANYONE && requested.starts_with(beginning),
        None => rule == requested,
    }
}

impl Rule {
    /// Checks that the rule is valid.
    ///
    /// # Errors
    /// Returns a [`PolicyError`] that tells the rule's author what is invalid.
    pub fn check(&self) -> Result<(), PolicyError> {
        if self.subject != ANYONE && !is_subject(&self.subject) && !is_role(&self.subject) {
            return Err(invalid_subject_error(&self.subject));
        }
        KafkaAcl::of(self).map_or_else(|| check_object(&self.object), |acl| acl.check(self.effect))
    }

    /// Returns whether the rule applies to this action on a topic or the cluster.
    fn applies_to(&self, action: Action, object: &str) -> bool {
        let Some(acl) = KafkaAcl::of(self) else {
            return self.action.cover(action) && covers(&self.object, object);
        };
        acl.actions(self.effect).any(|own| own == action)
            && acl.object(action).is_some_and(|own| covers(own, object))
    }

    /// Checks that the rule's object and action can ever apply to a request. Stored rules are not checked.
    ///
    /// # Errors
    /// Returns a [`PolicyError`] that tells the rule's author why the rule would never apply.
    pub fn check_applies(&self) -> Result<(), PolicyError> {
        if self.object == AUDIT_TOPIC {
            return Err(PolicyError(format!(
                "\"{self}\" would never apply: {AUDIT_TOPIC} is read by subjects that may observe \
                 '*', and written by nodes only"
            )));
        }
        let action = match self.action {
            Actions::One(Action::Admin) if self.object == BACKUPS => return Ok(()),
            Actions::One(action) if !action.applies_to_topics() && self.object != ANYONE => action,
            _ => return Ok(()),
        };
        Err(PolicyError(format!(
            "\"{self}\" would never apply: {action} is about the node and the cluster, not about a \
             topic; write '*' in place of {}",
            self.object
        )))
    }
}

impl Membership {
    /// Checks that the membership is valid.
    ///
    /// # Errors
    /// Returns a [`PolicyError`] if the subject or the role is invalid.
    pub fn check(&self) -> Result<(), PolicyError> {
        if self.subject.starts_with(ROLE_PREFIX) || self.subject == ANYONE {
            return Err(PolicyError(format!(
                "{:?} cannot be given a role: roles are assigned to names, not to other roles or \
                 to everybody; give it the ACLs instead",
                sanitize_name(&self.subject)
            )));
        }
        if !is_subject(&self.subject) {
            return Err(invalid_subject_error(&self.subject));
        }
        if !is_role(&self.role) {
            return Err(PolicyError(format!(
                "{:?} is not a valid role: write role:NAME; roles are assigned to names, not to \
                 other roles",
                sanitize_name(&self.role)
            )));
        }
        Ok(())
    }
}

/// Sanitizes and truncates an unvalidated name so that errors can quote it.
pub(super) fn sanitize_name(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(60).collect()
}

fn invalid_subject_error(subject: &str) -> PolicyError {
    PolicyError(format!(
        "{:?} is not a valid subject: give a name of 1 to {SUBJECT_BYTES_MAX} bytes without \
         commas, quotes, # and control characters, role:NAME, or * for every authenticated client",
        sanitize_name(subject)
    ))
}

impl Policy {
    /// Returns whether the policy has neither ACLs nor role assignments.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty() && self.members.is_empty()
    }

    /// Checks that the policy is valid.
    ///
    /// # Errors
    /// [`PolicyError`]: an invalid rule or membership, or too many of them.
    pub fn check(&self) -> Result<(), PolicyError> {
        Self::check_count(self.count(), RULES_MAX)?;
        self.rules.iter().try_for_each(Rule::check)?;
        self.members.iter().try_for_each(Membership::check)
    }

    /// Returns the number of ACLs and role assignments.
    pub fn count(&self) -> usize {
        self.rules.len() + self.members.len()
    }

    pub(crate) fn check_count(count: usize, count_max: usize) -> Result<(), PolicyError> {
        if count > count_max {
            return Err(PolicyError(format!(
                "{count} ACLs and roles are too many, a policy has at most {count_max}: use roles \
                 and prefixes (orders-*)"
            )));
        }
        Ok(())
    }

    /// Returns the names by which an ACL can refer to a subject: its own, those of its roles, and `*`.
    pub(super) fn names_of<'a>(&'a self, subject: &'a str) -> BTreeSet<&'a str> {
        let first = Membership { subject: subject.to_owned(), role: String::new() };
        let own = self.members.range(first..).take_while(|member| member.subject == subject);
        let roles = own.map(|member| member.role.as_str());
        roles.filter(|role| role.starts_with(ROLE_PREFIX)).chain([subject, ANYONE]).collect()
    }

    /// Returns the ACLs that apply to a request. If there are none, the request is denied.
    pub fn speaking(&self, subject: &str, action: Action, object: &str) -> Vec<&Rule> {
        if !is_subject(subject) {
            return Vec::new();
        }
        let mut found = Vec::new();
        for name in self.names_of(subject) {
            // ACLs are sorted by subject and then by object, and no object is empty.
            let first = Rule {
                subject: name.to_owned(),
                object: String::new(),
                action: Actions::All,
                effect: Effect::Allow,
            };
            let own = self.rules.range(first..).take_while(|rule| rule.subject == name);
            found.extend(own.filter(|rule| rule.applies_to(action, object)));
        }
        found
    }

    /// Returns whether the rules permit the request. The result is the same as casbin's.
    pub fn permits(&self, subject: &str, action: Action, object: &str) -> bool {
        let matching = self.speaking(subject, action, object);
        !matching.is_empty() && matching.iter().all(|rule| rule.effect == Effect::Allow)
    }

    /// Returns whether at least one subject has the `admin` permission, and could therefore still change the policy.
    /// That includes subjects that only have the permission through an ACL for `*`.
    pub fn has_admin(&self) -> bool {
        let mut is_allowed_by_name: BTreeMap<&str, bool> = BTreeMap::new();
        for rule in self.rules.iter().filter(|rule| rule.applies_to(Action::Admin, ANYONE)) {
            *is_allowed_by_name.entry(&rule.subject).or_insert(true) &=
                rule.effect == Effect::Allow;
        }
        let is_admin = |subject: &str| {
            let names = self.names_of(subject).into_iter();
            let mut matching = names.filter_map(|name| is_allowed_by_name.get(name)).peekable();
            matching.peek().is_some() && matching.all(|is_allowed| *is_allowed)
        };
        let of_rules = is_allowed_by_name.keys().copied();
        let of_members = self.members.iter().map(|member| member.subject.as_str());
        let named: BTreeSet<&str> =
            of_rules.chain(of_members).filter(|name| is_subject(name)).collect();
        let mut others = (0..).map(|number| format!("somebody-{number}"));
        named.iter().any(|name| is_admin(name))
            || others
                .find(|name| !named.contains(name.as_str()))
                .is_some_and(|name| is_admin(&name))
    }
}

/// Formats the rule as a line of a policy's text.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (object, action) = self.object_and_action();
        write!(f, "p, {}, {object}, {action}, {}", self.subject, self.effect.name())
    }
}

/// Formats the role assignment as a line in casbin's CSV policy format.
impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "g, {}, {}", self.subject, self.role)
    }
}

/// Formats the policy as text in casbin's CSV format.
impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.rules.iter().try_for_each(|rule| writeln!(f, "{rule}"))?;
        self.members.iter().try_for_each(|member| writeln!(f, "{member}"))
    }
}
