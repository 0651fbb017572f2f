//! Reads the subjects of new ACLs, so that no ACL is stored that cannot match a client. A deny ACL of that kind would
//! leave its topic open.

use super::policy::{ANYONE, Policy, PolicyError, sanitize_name};
use std::collections::BTreeSet;

/// The prefix of a principal in Kafka's notation.
pub const KAFKA_PRINCIPAL_PREFIX: &str = "User:";

/// Returns the name that a subject stands for. Kafka's `User:bob` is `bob`.
///
/// # Errors
/// Fails if the subject can match no client.
pub fn read_subject(text: &str) -> Result<&str, PolicyError> {
    let name = text.strip_prefix(KAFKA_PRINCIPAL_PREFIX).unwrap_or(text);
    let reason = if name != ANYONE && name.ends_with(ANYONE) {
        "a subject cannot be a prefix: give the clients a role, or write * for all of them"
    } else if name.starts_with("CN=") {
        "a certificate's principal is a plain name: write it without CN="
    } else if name.starts_with("Group:") || name.starts_with(KAFKA_PRINCIPAL_PREFIX) {
        "write a client's name, or role:NAME"
    } else {
        return Ok(name);
    };
    Err(PolicyError(format!("{:?} would match no client; {reason}", sanitize_name(text))))
}

impl Policy {
    /// Returns the subjects that match no client. Only earlier releases could store them.
    pub fn unmatchable_subjects(&self) -> BTreeSet<&str> {
        let of_rules = self.rules.iter().map(|rule| rule.subject.as_str());
        let of_members = self.members.iter().map(|member| member.subject.as_str());
        of_rules.chain(of_members).filter(|subject| read_subject(subject) != Ok(subject)).collect()
    }
}
