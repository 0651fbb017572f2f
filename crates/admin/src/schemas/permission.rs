//! Authorization in the schema registry. ACLs name a subject as if it were a topic. `admin` permits everything.

use super::error::RegistryApiError;
use super::request::{RegistryOperation, RegistrySettingKind};
use super::work::RegistryRequestHandler;
use duramen_api::schemas::GLOBAL;
use duramen_metadata::access::{ANYONE, Action, Denied};
use duramen_net::authenticator::CallerAuthorizer;
use std::collections::BTreeSet;

/// Returns the name under which ACLs refer to a subject: the topic for `TOPIC-key` and `TOPIC-value`, otherwise the
/// subject itself. Characters that an ACL cannot contain are replaced with `_`.
fn object(subject: &str) -> String {
    let topic = subject.strip_suffix("-value").or_else(|| subject.strip_suffix("-key"));
    let name = topic.filter(|topic| !topic.is_empty()).unwrap_or(subject);
    name.replace(|c: char| !c.is_ascii_alphanumeric() && !".-".contains(c), "_")
}

fn is_admin(auth: &CallerAuthorizer) -> Result<bool, Denied> {
    auth.permits(&[Action::Admin], ANYONE)
}

/// Checks that the client has the permission that `operation` needs on at least one subject. This preliminary check
/// runs on the node that receives the request, whose access settings may differ from the leader's. `operation` is
/// `None` for an invalid request.
pub fn admit(auth: &CallerAuthorizer, operation: Option<&RegistryOperation>) -> Result<(), Denied> {
    use RegistryOperation::{DeleteSubject, DeleteVersion, Register, Restore, Set, Unset};
    let actions: &[Action] = match operation {
        Some(
            Set(RegistrySettingKind::Level, subject) | Unset(RegistrySettingKind::Level, subject),
        ) if &**subject != GLOBAL => &[Action::Alter],
        Some(Set(..) | Unset(..) | Restore) => &[Action::Admin],
        Some(DeleteSubject(_) | DeleteVersion(..)) => &[Action::Delete],
        Some(Register(_)) => &[Action::Produce],
        _ => &[Action::Describe, Action::Produce, Action::Consume],
    };
    for action in actions {
        if is_admin(auth)? || auth.permits(&[*action], &auth.any_permitted_object(*action))? {
            return Ok(());
        }
    }
    match operation {
        Some(
            Register(subject)
            | DeleteSubject(subject)
            | DeleteVersion(subject, _)
            | Set(_, subject)
            | Unset(_, subject),
        ) if actions != [Action::Admin] => auth.check(actions[0], &object(subject)),
        _ => auth.check(actions[0], ANYONE),
    }
}

impl RegistryRequestHandler<'_> {
    pub fn check(&self, action: Action, subject: &str) -> Result<(), RegistryApiError> {
        if subject == GLOBAL || action == Action::Admin {
            return Ok(self.auth.check(Action::Admin, ANYONE)?);
        }
        if is_admin(self.auth)? { Ok(()) } else { Ok(self.auth.check(action, &object(subject))?) }
    }

    /// Whether the client may read all versions of a subject.
    pub fn may_read_subject(&self, subject: &str) -> Result<bool, RegistryApiError> {
        Ok(self.auth.may_see_topic(&object(subject))? || is_admin(self.auth)?)
    }

    pub fn check_may_read_subject(&self, subject: &str) -> Result<(), RegistryApiError> {
        if self.may_read_subject(subject)? { Ok(()) } else { self.check(Action::Describe, subject) }
    }

    /// Checks that the client may read a version. A client that may read a schema may also read the schemas that it
    /// references.
    pub fn check_may_read_version(
        &self,
        subject: &str,
        number: i32,
    ) -> Result<(), RegistryApiError> {
        if self.may_read_subject(subject)?
            || self.may_read_any_id(self.registry.referrers(subject, number).collect())?
        {
            return Ok(());
        }
        self.check(Action::Describe, subject)
    }

    pub fn check_may_read_id(&self, id: u32) -> Result<(), RegistryApiError> {
        if self.may_read_any_id(vec![id])? {
            return Ok(());
        }
        // The error must not reveal the subjects' names, which the client may not be allowed to know.
        Ok(self.auth.check(Action::Admin, ANYONE).map_err(|denied| match denied {
            Denied::Forbidden { subject, reason: None, .. } => {
                let reason = Some("it needs a permission on one of the schema's subjects".into());
                Denied::Forbidden {
                    subject,
                    action: Action::Describe,
                    object: format!("schema {id}"),
                    reason,
                }
            }
            other => other,
        })?)
    }

    fn may_read_any_id(&self, mut open: Vec<u32>) -> Result<bool, RegistryApiError> {
        let mut seen = BTreeSet::from_iter(open.iter().copied());
        while let Some(id) = open.pop() {
            for (subject, number) in self.registry.uses(id) {
                if self.may_read_subject(subject)? {
                    return Ok(true);
                }
                open.extend(self.registry.referrers(subject, number).filter(|id| seen.insert(*id)));
            }
        }
        Ok(false)
    }
}
