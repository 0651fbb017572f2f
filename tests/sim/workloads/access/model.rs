//! A model of the access policy over time, written from `docs/operate/access.md` and independent of the product's
//! evaluator.
//!
//! A node may enforce any recent version of the policy. So the model says what must happen only if all versions within
//! a window of time agree.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

pub const ROLE: &str = "role:staff";
/// Matches every subject, name or action.
pub const ANY: &str = "*";

pub type Window = RangeInclusive<Duration>;

/// When an ACL or a credential was in force. Each is added at most once, and removed at most once.
#[derive(Debug, Clone, Copy, Default)]
pub struct Lifetime {
    pub add_sent: Option<Duration>,
    pub add_acknowledged: Option<Duration>,
    pub removal_sent: Option<Duration>,
    pub removal_acknowledged: Option<Duration>,
}

impl Lifetime {
    pub const ALWAYS: Self = Self {
        add_sent: Some(Duration::ZERO),
        add_acknowledged: Some(Duration::ZERO),
        removal_sent: None,
        removal_acknowledged: None,
    };

    /// Returns whether it was in force throughout the window.
    pub fn is_certain(&self, window: &Window) -> bool {
        self.add_acknowledged.is_some_and(|at| at <= *window.start())
            && self.removal_sent.is_none_or(|at| at > *window.end())
    }

    /// Returns whether it may have been in force at some time in the window.
    pub fn is_possible(&self, window: &Window) -> bool {
        self.add_sent.is_some_and(|at| at <= *window.end())
            && self.removal_acknowledged.is_none_or(|at| at > *window.start())
    }
}

/// A line of the policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Line {
    Acl(Acl),
    /// Gives a subject the [`ROLE`].
    Member(&'static str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acl {
    pub subject: &'static str,
    /// A pattern such as `orders-*`, or in Kafka's terms, such as `group:shop`.
    pub object: &'static str,
    /// An action such as `consume`, or one of Kafka's operations, such as `Read`.
    pub operation: &'static str,
    pub is_deny: bool,
}

impl Line {
    pub const fn allow(
        subject: &'static str,
        object: &'static str,
        operation: &'static str,
    ) -> Self {
        Self::Acl(Acl { subject, object, operation, is_deny: false })
    }

    pub const fn deny(
        subject: &'static str,
        object: &'static str,
        operation: &'static str,
    ) -> Self {
        Self::Acl(Acl { subject, object, operation, is_deny: true })
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(subject) => write!(f, "g, {subject}, {ROLE}"),
            Self::Acl(Acl { subject, object, operation, is_deny }) => {
                let effect = if *is_deny { "deny" } else { "allow" };
                write!(f, "p, {subject}, {object}, {operation}, {effect}")
            }
        }
    }
}

#[derive(Debug, Clone)]
pub enum Resource {
    /// A topic or a namespace of the queue.
    Topic(&'static str),
    Cluster,
    Group(String),
    Transaction(String),
}

/// The permissions that a request needs.
#[derive(Debug, Clone)]
pub enum Requirement {
    Permission(&'static str, Resource),
    All(Vec<Requirement>),
    Any(Vec<Requirement>),
    /// This is enough, but a client without it may be served too.
    Sufficient(Box<Requirement>),
    /// No ACL can permit the request.
    Impossible,
}

impl Requirement {
    pub fn topic(action: &'static str, name: &'static str) -> Self {
        Self::Permission(action, Resource::Topic(name))
    }

    pub fn cluster(action: &'static str) -> Self {
        Self::Permission(action, Resource::Cluster)
    }

    pub fn group(action: &'static str, name: &str) -> Self {
        Self::Permission(action, Resource::Group(name.into()))
    }

    /// The permissions that make a topic appear in metadata.
    pub fn visible(name: &'static str) -> Self {
        Self::Any(["produce", "consume", "describe"].map(|action| Self::topic(action, name)).into())
    }

    pub fn and(self, other: Self) -> Self {
        Self::All(vec![self, other])
    }

    pub fn or(self, other: Self) -> Self {
        Self::Any(vec![self, other])
    }

    /// This is necessary, but a client with it may be denied too.
    pub fn or_more(self) -> Self {
        self.and(Self::Impossible.or_less())
    }

    pub fn or_less(self) -> Self {
        Self::Sufficient(Box::new(self))
    }
}

/// The action that a change of a topic's settings needs.
pub const ALTER_CONFIGS: &str = "alter-configs";

impl Acl {
    fn covers(&self, resource: &Resource) -> bool {
        let (kind, pattern) = self.object.split_once(':').unwrap_or(("", self.object));
        let name: &str = match (kind, resource) {
            ("" | "cluster", Resource::Cluster) => return pattern == ANY,
            ("" | "topic", Resource::Topic(name)) => name,
            ("group", Resource::Group(name)) | ("transaction", Resource::Transaction(name)) => name,
            _ => return false,
        };
        pattern.strip_suffix(ANY).map_or(pattern == name, |prefix| name.starts_with(prefix))
    }

    fn includes(&self, action: &str) -> bool {
        let own = match self.operation {
            ANY | "All" => return true,
            "Create" => return action == "create",
            "Alter" if self.object == "cluster:*" => "admin",
            "Alter" => "alter",
            "AlterConfigs" => ALTER_CONFIGS,
            "alter" => return action == "alter" || action == ALTER_CONFIGS,
            "Read" => "consume",
            "Write" => "produce",
            "Delete" => "delete",
            "Describe" => "describe",
            native => return action == native,
        };
        action == own || action == "describe" && !self.is_deny
    }
}

#[derive(Debug)]
pub struct Entry {
    pub line: Line,
    pub lifetime: Lifetime,
    /// No attempt to add the line can still arrive, so a removal would be final.
    pub is_removable: bool,
}

/// Returns whether the request must be permitted or must be denied, or `None` if both are correct.
pub fn expectation(
    entries: &[Entry],
    window: &Window,
    subject: &str,
    requirement: &Requirement,
) -> Option<bool> {
    let decide =
        |is_lenient| Evaluation { entries, window, subject, is_lenient }.meets(requirement);
    let strict = decide(false);
    (strict == decide(true)).then_some(strict)
}

struct Evaluation<'a> {
    entries: &'a [Entry],
    window: &'a Window,
    subject: &'a str,
    /// Resolves every uncertainty in favour of the client, rather than against it.
    is_lenient: bool,
}

impl Evaluation<'_> {
    fn meets(&self, requirement: &Requirement) -> bool {
        match requirement {
            Requirement::Permission(action, resource) => self.permits(action, resource),
            Requirement::All(all) => all.iter().all(|one| self.meets(one)),
            Requirement::Any(any) => any.iter().any(|one| self.meets(one)),
            Requirement::Sufficient(enough) => self.is_lenient || self.meets(enough),
            Requirement::Impossible => false,
        }
    }

    fn permits(&self, action: &str, resource: &Resource) -> bool {
        if self.has_acl(true, action, resource) {
            return false;
        }
        let is_granted = self.has_acl(false, action, resource);
        if matches!(resource, Resource::Topic(_) | Resource::Cluster) {
            return is_granted;
        }
        is_granted || self.permits("admin", &Resource::Cluster)
    }

    fn has_acl(&self, is_deny: bool, action: &str, resource: &Resource) -> bool {
        let has_role = self
            .has_line(!is_deny, |line| matches!(line, Line::Member(name) if name == self.subject));
        self.has_line(!is_deny, |line| {
            let Line::Acl(acl) = line else { return false };
            let applies =
                [self.subject, ANY].contains(&acl.subject) || acl.subject == ROLE && has_role;
            applies && acl.is_deny == is_deny && acl.includes(action) && acl.covers(resource)
        })
    }

    fn has_line(&self, helps_client: bool, matches: impl Fn(Line) -> bool) -> bool {
        let counts = if helps_client == self.is_lenient {
            Lifetime::is_possible
        } else {
            Lifetime::is_certain
        };
        self.entries.iter().any(|entry| counts(&entry.lifetime, self.window) && matches(entry.line))
    }
}

/// Shows on a small policy that the model demands both outcomes, and neither during a change.
pub fn prove() {
    let at = Duration::from_secs;
    let revoked = Lifetime {
        removal_sent: Some(at(10)),
        removal_acknowledged: Some(at(12)),
        ..Lifetime::ALWAYS
    };
    let entries = [
        (Line::Member("ada"), revoked),
        (Line::allow(ROLE, "topic:a*", "Read"), Lifetime::ALWAYS),
        (Line::deny(ANY, "ab", "consume"), Lifetime::ALWAYS),
        (Line::allow("bob", "group:g", "Read"), revoked),
    ]
    .map(|(line, lifetime)| Entry { line, lifetime, is_removable: true });
    for (second, requirement, expected) in [
        (5, Requirement::topic("consume", "a"), Some(true)),
        (5, Requirement::topic("produce", "a"), Some(false)),
        (5, Requirement::topic("consume", "ab"), Some(false)),
        (5, Requirement::topic("describe", "ab"), Some(true)),
        (5, Requirement::group("consume", "g"), Some(false)),
        (11, Requirement::topic("consume", "a"), None),
        (13, Requirement::topic("consume", "a"), Some(false)),
        (13, Requirement::group("consume", "g"), Some(false)),
    ] {
        let found = expectation(&entries, &(at(second)..=at(second)), "ada", &requirement);
        assert_eq!(found, expected, "{requirement:?} at {second} s");
    }
}
