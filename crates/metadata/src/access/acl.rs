//! Kafka ACLs, each of which names an operation on a topic, a group, a transactional id or the cluster. They are stored
//! as the client sent them, and this module derives their effect.
//!
//! In a policy's text, a Kafka ACL is written as `p, alice, group:shop-*, Read, allow`. It is stored as a [`Rule`],
//! whose stored form has no field for the operation. The operation goes into the rule's object instead: the example
//! becomes a rule for all actions on the object `Read group:shop-*`.

use super::action::{Action, Actions};
use super::policy::{
    ANYONE, Effect, Policy, PolicyError, Rule, is_field, is_object, sanitize_name,
};
use duramen_model::AUDIT_TOPIC;

/// The ACL object (the resource pattern) that matches every topic. Unlike `*`, it does not cover the cluster.
pub(super) const ALL_TOPICS: &str = "topic:*";
/// The ACL object (the resource pattern) that matches the cluster but no topic.
pub(super) const CLUSTER: &str = "cluster:*";
/// The maximum length of a group name or a transactional id in an ACL.
pub(super) const NAME_BYTES_MAX: usize = 255;

/// A kind of resource whose names clients choose freely. Only Kafka ACLs and `admin` grant access to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Named {
    /// A consumer group.
    Group,
    /// A transactional id.
    Transaction,
}

impl Named {
    /// Splits an ACL object such as `group:shop` into its resource kind and name. Returns `None` if it names neither a
    /// group nor a transactional id.
    pub fn split(object: &str) -> Option<(Self, &str)> {
        match AclResourceType::split(object)? {
            (AclResourceType::Named(named), name) => Some((named, name)),
            _ => None,
        }
    }

    /// Formats a resource of this kind, for example as `group:shop`, for error messages and the audit log.
    pub fn object(self, name: &str) -> String {
        let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
        format!("{}:{}", AclResourceType::Named(self).name(), name.escape_debug())
    }
}

/// The resource type of a Kafka ACL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AclResourceType {
    Topic,
    Cluster,
    Named(Named),
}

impl AclResourceType {
    /// All resource types.
    pub const ALL: [Self; 4] =
        [Self::Topic, Self::Named(Named::Group), Self::Cluster, Self::Named(Named::Transaction)];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Cluster => "cluster",
            Self::Named(Named::Group) => "group",
            Self::Named(Named::Transaction) => "transaction",
        }
    }

    fn split(object: &str) -> Option<(Self, &str)> {
        let (kind, pattern) = object.split_once(':')?;
        Some((Self::ALL.into_iter().find(|resource| resource.name() == kind)?, pattern))
    }
}

/// A Kafka ACL operation. The discriminant is its code in the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    All = 2,
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12,
}

impl Operation {
    /// All operations, with their names.
    pub const ALL: [(Self, &'static str); 10] = [
        (Self::All, "All"),
        (Self::Read, "Read"),
        (Self::Write, "Write"),
        (Self::Create, "Create"),
        (Self::Delete, "Delete"),
        (Self::Alter, "Alter"),
        (Self::Describe, "Describe"),
        (Self::DescribeConfigs, "DescribeConfigs"),
        (Self::AlterConfigs, "AlterConfigs"),
        (Self::IdempotentWrite, "IdempotentWrite"),
    ];

    fn name(self) -> &'static str {
        Self::ALL.iter().find(|(operation, _)| *operation == self).map_or("", |(_, name)| name)
    }

    /// Parses an operation from its Kafka name, ignoring case. The duramen actions `consume`, `produce` and `*` are
    /// accepted as aliases of `Read`, `Write` and `All`.
    fn read(text: &str) -> Option<Self> {
        let text = match text {
            ANYONE => "All",
            "consume" => "Read",
            "produce" => "Write",
            text => text,
        };
        let found = Self::ALL.iter().find(|(_, name)| name.eq_ignore_ascii_case(text));
        found.map(|(operation, _)| *operation)
    }
}

/// The resource and the operation of a Kafka ACL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KafkaAcl<'r> {
    pub resource: AclResourceType,
    /// The resource names that the ACL matches: an exact name, a prefix followed by `*`, or `*` alone for all names.
    pub pattern: &'r str,
    pub operation: Operation,
}

impl<'r> KafkaAcl<'r> {
    /// Returns the Kafka ACL that `rule` stores, or `None` if it stores none.
    pub fn of(rule: &'r Rule) -> Option<Self> {
        let (operation, object) = rule.object.split_once(' ')?;
        let (operation, _) = Operation::ALL.into_iter().find(|(_, name)| *name == operation)?;
        let (resource, pattern) = AclResourceType::split(object)?;
        (rule.action == Actions::All).then_some(Self { resource, pattern, operation })
    }

    /// Returns the `Rule` that stores this ACL, without validating it.
    pub fn rule(&self, subject: &str, effect: Effect) -> Rule {
        let (object, operation) = self.fields();
        let object = format!("{operation} {object}");
        Rule { subject: subject.to_owned(), object, action: Actions::All, effect }
    }

    /// Returns the object and action fields of this ACL in a policy's text.
    pub(super) fn fields(&self) -> (String, &'static str) {
        (format!("{}:{}", self.resource.name(), self.pattern), self.operation.name())
    }

    /// Returns the actions that the operation directly grants, or `None` if the resource has no such operation.
    fn own_actions(&self) -> Option<&'static [Action]> {
        use AclResourceType::{Cluster, Topic};
        use Action::{Admin, Alter, AlterConfigs, Consume, Create, Delete, Describe, Produce};
        use Named::{Group, Transaction};
        use Operation as Op;
        Some(match (self.resource, self.operation) {
            (_, Op::Describe) | (Topic | Cluster, Op::DescribeConfigs) => &[Describe],
            (Topic, Op::All) => &[Produce, Consume, Create, Alter, AlterConfigs, Delete, Describe],
            (Topic | AclResourceType::Named(Group), Op::Read) => &[Consume],
            (Topic | AclResourceType::Named(Transaction), Op::Write) => &[Produce],
            (Topic | Cluster, Op::Create) => &[Create],
            (Topic | AclResourceType::Named(Group), Op::Delete) => &[Delete],
            (Topic, Op::Alter) => &[Alter],
            (Topic, Op::AlterConfigs) => &[AlterConfigs],
            (Cluster, Op::All) => &[Admin, Create, Describe],
            (Cluster, Op::Alter) => &[Admin],
            (AclResourceType::Named(Group), Op::All) => &[Consume, Delete, Describe],
            (AclResourceType::Named(Transaction), Op::All) => &[Produce, Describe],
            // These operations grant no action: every client may be an idempotent producer, and no client can change
            // the settings of the cluster or of a group.
            (Cluster, Op::AlterConfigs | Op::IdempotentWrite)
            | (AclResourceType::Named(Group), Op::DescribeConfigs | Op::AlterConfigs) => &[],
            _ => return None,
        })
    }

    /// Returns the actions that this ACL allows or denies. As in Kafka, a client that may use a resource may also
    /// describe it.
    pub(super) fn actions(&self, effect: Effect) -> impl Iterator<Item = Action> + use<> {
        let implies_describe = effect == Effect::Allow
            && !matches!(self.operation, Operation::Create | Operation::IdempotentWrite);
        let own = self.own_actions().unwrap_or_default().iter().copied();
        own.chain(implies_describe.then_some(Action::Describe))
    }

    /// Returns the topic pattern or the cluster object to which this ACL applies for `action`. Returns `None` for
    /// groups and transactional ids.
    pub(super) fn object(&self, action: Action) -> Option<&'r str> {
        match self.resource {
            AclResourceType::Topic if self.pattern == ANYONE => Some(ALL_TOPICS),
            AclResourceType::Topic => Some(self.pattern),
            AclResourceType::Cluster if action == Action::Create => Some(ALL_TOPICS),
            AclResourceType::Cluster => Some(CLUSTER),
            AclResourceType::Named(_) => None,
        }
    }

    /// Checks that this ACL can be written in a policy's text and can be enforced.
    pub(super) fn check(&self, effect: Effect) -> Result<(), PolicyError> {
        let pattern = self.pattern;
        let kind = self.resource.name();
        let operation = self.operation;
        let name = pattern.strip_suffix(ANYONE).unwrap_or(pattern);
        let is_name = !pattern.is_empty() && name.len() <= NAME_BYTES_MAX && is_field(pattern);
        let fault = match self.resource {
            AclResourceType::Topic if !is_object(pattern) => {
                format!("{:?} is neither a topic name nor a prefix of one", sanitize_name(pattern))
            }
            AclResourceType::Topic if pattern == AUDIT_TOPIC => {
                format!("ACLs do not apply to {AUDIT_TOPIC}: reading it needs observe on '*'")
            }
            AclResourceType::Cluster if pattern != ANYONE => {
                format!("write the cluster as {CLUSTER}")
            }
            AclResourceType::Named(_) if !is_name || name.ends_with(ANYONE) => format!(
                "an ACL cannot name the {kind} {:?}: give 1 to {NAME_BYTES_MAX} bytes without \
                 commas, quotes, #, control characters, and leading or trailing spaces; or a \
                 prefix",
                sanitize_name(pattern)
            ),
            _ if self.own_actions().is_none() => {
                format!("a {kind} has no operation {}", operation.name())
            }
            _ if operation == Operation::IdempotentWrite && effect == Effect::Deny => {
                "IdempotentWrite cannot be denied: deny Write on the topics instead".into()
            }
            _ => return Ok(()),
        };
        Err(PolicyError(fault))
    }
}

/// Whether a pattern for groups or transactional ids matches a name.
pub(super) fn matches(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix(ANYONE).map_or(pattern == name, |prefix| name.starts_with(prefix))
}

impl Rule {
    /// Parses a rule from the fields of a line in a policy's text.
    ///
    /// # Errors
    /// [`PolicyError`]: there is no such action, or the rule is invalid.
    pub fn read(
        subject: &str,
        object: &str,
        action: &str,
        effect: Effect,
    ) -> Result<Self, PolicyError> {
        let unknown = |known: &[&str]| {
            let action = sanitize_name(action);
            let known = known.join(", ");
            PolicyError(format!("there is no action {action:?}; there are {known}, and * for all"))
        };
        let rule = if let Some((resource, pattern)) = AclResourceType::split(object) {
            let operation = Operation::read(action);
            let operation = operation.ok_or_else(|| unknown(&Operation::ALL.map(|one| one.1)))?;
            KafkaAcl { resource, pattern, operation }.rule(subject, effect)
        } else {
            let action = action.parse().map_err(|()| unknown(&Action::ALL.map(Action::name)))?;
            // Reject objects such as `Read group:shop`. That is how Kafka ACLs are stored internally, but it is not
            // valid in a policy's text.
            super::policy::check_object(object)?;
            Self { subject: subject.to_owned(), object: object.to_owned(), action, effect }
        };
        rule.check().map(|()| rule)
    }

    /// Returns the object and the action as a policy's text has them.
    pub fn object_and_action(&self) -> (String, String) {
        match KafkaAcl::of(self).map(|acl| acl.fields()) {
            Some((object, operation)) => (object, operation.into()),
            None => (self.object.clone(), self.action.to_string()),
        }
    }
}

impl Policy {
    /// Returns whether the policy contains a Kafka ACL.
    pub fn has_acls(&self) -> bool {
        self.rules.iter().any(|rule| KafkaAcl::of(rule).is_some())
    }

    /// Returns the ACLs that apply to a request on a group or a transactional id. If there are none of their own, those
    /// for `admin` apply.
    pub fn speaking_on_named(
        &self,
        subject: &str,
        action: Action,
        named: Named,
        name: &str,
    ) -> Vec<&Rule> {
        let names = self.names_of(subject);
        let applies = |rule: &&Rule| {
            let is_about = |acl: KafkaAcl<'_>| {
                acl.resource == AclResourceType::Named(named)
                    && matches(acl.pattern, name)
                    && acl.actions(rule.effect).any(|own| own == action)
            };
            names.contains(rule.subject.as_str()) && KafkaAcl::of(rule).is_some_and(is_about)
        };
        let own: Vec<_> = self.rules.iter().filter(applies).collect();
        if own.is_empty() { self.speaking(subject, Action::Admin, ANYONE) } else { own }
    }
}
