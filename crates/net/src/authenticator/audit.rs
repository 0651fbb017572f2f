//! Writes audit log entries for requests.

use super::CallerAuthorizer;
use super::passwords::FailedSignIn;
use duramen_metadata::access::{AuditEvent, Denied};
use duramen_model::Caller;

/// The message that replaces [`Denied::nobody`] on TLS ports, where its wording would be wrong.
const NO_CREDENTIALS: &str = "the client presented no certificate, password or token";

impl CallerAuthorizer {
    /// Records a denial in the metrics and the audit log, and returns the denial.
    pub(super) fn record_denial(&self, mut denied: Denied, what: &str) -> Denied {
        if self.has_tls() && denied == Denied::nobody() {
            denied = Denied::unauthenticated(NO_CREDENTIALS);
        }
        // This is how another node confirms that access control is on here, so no client has been denied.
        if self.is_relayed && self.caller.subject.is_none() && self.origin.2.ends_with("/Metadata")
        {
            return denied;
        }
        if let Some(authenticator) = &self.authenticator {
            authenticator.denials.record_denial(self.origin.1, &denied);
        }
        self.write_audit_entry("denied", what.to_owned(), denied.to_string());
        denied
    }

    /// Records a failed authentication with [`CallerAuthorizer::record_denial`]. The audit entry has no subject, because the
    /// name that the client gave was not verified.
    pub(super) fn record_failed_sign_in(
        &self,
        FailedSignIn { denied, user }: FailedSignIn,
    ) -> Denied {
        match user {
            Some(user) => self.record_denial(denied, &format!("authenticate as {user}")),
            None => self.record_denial(denied, "authenticate"),
        }
    }

    /// Writes an audit entry for a command that was denied when it was applied, rather than when its request arrived.
    pub fn audit_denied_command(&self, what: String, outcome: String) {
        self.write_audit_entry("denied", what, outcome);
    }

    /// Audits an administrative command and its outcome.
    pub fn audit_admin_action(&self, what: String, outcome: String) {
        self.write_audit_entry("act", what, outcome);
    }

    /// Writes an audit entry for a change that needs only a producer's or consumer's permissions. As with denials, the
    /// number of such entries per client is limited.
    pub fn audit_client_change(&self, what: String, outcome: String) {
        self.write_audit_entry("change", what, outcome);
    }

    fn write_audit_entry(&self, kind: &'static str, what: String, outcome: String) {
        let Some(audit) =
            self.authenticator.as_ref().and_then(|authenticator| authenticator.audit.as_ref())
        else {
            return;
        };
        let Caller { subject, peer, .. } = &self.caller;
        // Another node has no subject name, so identify it by the node name in its certificate.
        let node = || peer.as_ref().map(|name| format!("duramen://peer/{name}"));
        audit.record_event(AuditEvent {
            kind,
            subject: subject.as_ref().map(ToString::to_string).or_else(node),
            peer: self.origin.0.ip().to_string(),
            call: self.origin.2.to_string(),
            what,
            outcome,
        });
    }
}
