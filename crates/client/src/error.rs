//! The client's error types.

use crate::wire::convert::leader_keys;
use crate::wire::pb::duramen::v1 as pb;
use crate::wire::tls_rejection::TlsRejection;
use duramen_guards::{Classify, ErrorClass};
use duramen_model::{DetailedReason, Disposition};
use std::error::Error;
use std::fmt;
use std::time::Duration;
use tonic::{Code, ConnectError, Status};
use tonic_types::StatusExt;

/// An error in a request from a client to a node.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The address is invalid.
    #[error("\"{address}\" is not an address; expected host:port")]
    Address {
        /// The given address.
        address: String,
    },
    /// No connection could be made.
    #[error("cannot reach a duramen node at {address}")]
    Unavailable {
        /// The address.
        address: String,
        /// The cause.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The connection broke. The outcome of in-flight requests is unknown.
    #[error("the connection to {} was lost", if address.is_empty() { "the cluster" } else { address.as_str() })]
    Lost {
        /// The node's address; empty if the error is not about one node.
        address: String,
        /// The cause.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The node refused the request.
    #[error("{0}")]
    Refused(Refusal),
    /// The deadline passed without an acknowledgement.
    #[error(
        "no acknowledgement within {after:?}{}",
        if *.definite { "" } else { "; whether it is stored is unknown" }
    )]
    Deadline {
        /// The timeout that expired.
        after: Duration,
        /// Whether it is certain that nothing was stored. If false, the outcome is unknown.
        definite: bool,
        /// The last error before the deadline, if known.
        source: Option<Box<dyn Error + Send + Sync>>,
    },
    /// The node violated the protocol.
    #[error("the node violated the protocol: {what}")]
    Protocol {
        /// The violation.
        what: String,
    },
}

/// An error response from a node, with the reason why the request failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// A canonical gRPC status code.
    pub code: Code,
    /// The human-readable reason.
    pub message: String,
    /// The specific cause, for errors that programs need to tell from others with the same code.
    pub detailed_reason: Option<DetailedReason>,
    /// The delay after which a retry may succeed, if the node gave one.
    pub retry_after: Option<Duration>,
    /// Whether it is certain that nothing of the request was or will be stored. If false, the outcome is unknown.
    pub definite: bool,
    /// The partition's leader, if the request must be sent to another node.
    pub leader: Option<LeaderHint>,
}

/// The leader of a partition, as reported by another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderHint {
    /// The leader's node id.
    pub node: u32,
    /// The leader's address.
    pub address: String,
    /// The leader's term.
    pub term: u64,
}

impl LeaderHint {
    /// Converts the leader field of a response. Returns `None` if the response lacks the leader's id or address.
    pub(super) fn read(leader: Option<pb::Leader>) -> Option<Self> {
        let pb::Leader { node, rpc_addr, term } = leader?;
        (node != 0 && !rpc_addr.is_empty()).then_some(Self { node, address: rpc_addr, term })
    }
}

impl Refusal {
    /// Creates the error for a request that has had no effect, without a detailed reason, a delay or a leader.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            detailed_reason: None,
            retry_after: None,
            definite: true,
            leader: None,
        }
    }

    /// Returns whether the node refused the request for this reason.
    pub fn has_reason(&self, reason: DetailedReason) -> bool {
        self.detailed_reason == Some(reason)
    }

    /// Returns whether the node has rejected the call's access token.
    pub(crate) fn rejects_token(&self) -> bool {
        self.code == Code::Unauthenticated && self.has_reason(DetailedReason::Token)
    }

    /// Makes the rejection of an open call's token retriable, for a client that renews its token. If the token has not
    /// been renewed, the next call is rejected as it opens, and that rejection is final.
    pub(crate) fn allow_retry_with_new_token(&mut self) {
        if self.rejects_token() {
            self.code = Code::Unavailable;
            self.retry_after = Some(Duration::ZERO);
        }
    }

    /// Whether the node itself does not know if the request took effect.
    pub fn is_outcome_unknown(&self) -> bool {
        !self.definite && matches!(self.code, Code::Unknown | Code::DeadlineExceeded)
    }

    /// Returns whether the node may have started to process the request. The error message then says "failed" instead
    /// of "refused".
    pub fn may_be_interrupted(&self) -> bool {
        !self.definite && self.code == Code::Unavailable
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = match self {
            _ if self.is_outcome_unknown() => "outcome unknown",
            _ if self.may_be_interrupted() => "failed",
            _ => "refused",
        };
        write!(f, "{outcome}: {} ({:?})", self.message, self.code)
    }
}

impl ClientError {
    /// Converts the gRPC status of a failed call to a `ClientError`. The status was either sent by the node, or created
    /// locally by the transport when the connection broke or could not be reopened.
    pub(crate) fn of(status: Status, address: &str) -> Self {
        if let Some(source) = status.source() {
            let causes = || std::iter::successors(Some(source), |cause| (*cause).source());
            let address = address.into();
            let source = match TlsRejection::found_in(source) {
                Some(rejection) => rejection.into(),
                // Keep only the root cause, because the wrapping errors add no information.
                None => causes().last().unwrap_or(source).to_string().into(),
            };
            // The channel reconnects before it sends a request. If that fails, the request was not sent.
            return if causes().any(|cause| cause.is::<ConnectError>()) {
                Self::Unavailable { address, source }
            } else {
                Self::Lost { address, source }
            };
        }
        let details = status.get_error_details();
        let retry_after = details.retry_info().and_then(|info| info.retry_delay);
        let word = |key| details.error_info().and_then(|info| info.metadata.get(key));
        let definite_flag = word("definite");
        let number = |key| word(key).and_then(|text: &String| text.parse().ok()).unwrap_or(0);
        let leader = word(leader_keys::RPC_ADDR).map(|address| LeaderHint {
            node: u32::try_from(number(leader_keys::NODE)).unwrap_or(0),
            address: address.clone(),
            term: number(leader_keys::TERM),
        });
        // `definite` means that the request certainly stored nothing. If the node does not send this flag, infer it
        // from the status code: some codes are only ever returned before anything is appended.
        let definite = definite_flag.map_or(
            matches!(
                status.code(),
                Code::InvalidArgument | Code::NotFound | Code::OutOfRange | Code::Unimplemented
            ),
            |definite_flag| definite_flag == "true",
        );
        let detailed_reason =
            word(DetailedReason::METADATA_KEY).and_then(|code| DetailedReason::from_code(code));
        let refusal = Refusal::new(status.code(), status.message());
        Self::Refused(Refusal { detailed_reason, retry_after, definite, leader, ..refusal })
    }

    /// Creates the error for a node that has not responded in time to a request that changes nothing.
    pub(crate) fn silent(address: &str) -> Self {
        Self::Unavailable { address: address.into(), source: "the node does not respond".into() }
    }

    /// Like [`ClientError::of`], for the status that ends an open stream.
    pub(crate) fn of_stream(status: Status, address: &str, renews_token: bool) -> Self {
        let mut error = Self::of(status, address);
        if renews_token && let Self::Refused(refusal) = &mut error {
            refusal.allow_retry_with_new_token();
        }
        error
    }

    /// The permanent TLS failure that caused this error; `None` if it has another cause.
    pub fn turned_away(&self) -> Option<TlsRejection> {
        match self {
            Self::Unavailable { source, .. } | Self::Lost { source, .. } => {
                TlsRejection::found_in(source.as_ref())
            }
            _ => None,
        }
    }

    /// The node's address, if the connection to it broke or could not be made.
    pub(crate) fn failed_connection(&self) -> Option<&str> {
        match self {
            Self::Unavailable { address, .. } | Self::Lost { address, .. } => Some(address),
            _ => None,
        }
    }

    /// The status code, if the node refused the request.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Refused(refusal) => Some(refusal.code),
            _ => None,
        }
    }

    /// Whether it is certain that nothing of the request was or will be stored.
    pub fn is_definite(&self) -> bool {
        match self {
            Self::Address { .. } | Self::Unavailable { .. } => true,
            Self::Lost { .. } | Self::Protocol { .. } => false,
            Self::Refused(refusal) => refusal.definite,
            Self::Deadline { definite, .. } => *definite,
        }
    }

    /// Returns whether the node responded, but currently cannot get the records from its object store.
    pub fn waits_for_store(&self) -> bool {
        self.has_reason(DetailedReason::InObjectStore)
    }

    /// Whether a node refused the request for this reason.
    pub fn has_reason(&self, reason: DetailedReason) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.has_reason(reason))
    }

    /// Whether the deadline passed while a node was refusing the request for this reason.
    pub fn has_expired_with_reason(&self, reason: DetailedReason) -> bool {
        let Self::Deadline { source: Some(last), .. } = self else { return false };
        last.downcast_ref::<Self>().is_some_and(|last| last.has_reason(reason))
    }

    /// Whether the requested offset does not exist.
    pub fn is_out_of_range(&self) -> bool {
        matches!(self, Self::Refused(Refusal { code: Code::OutOfRange, .. }))
    }

    /// Returns who must act on this error, which is always the caller.
    pub fn disposition(&self) -> Disposition {
        match self {
            Self::Address { .. }
            | Self::Unavailable { .. }
            | Self::Lost { .. }
            | Self::Refused(_)
            | Self::Deadline { .. }
            | Self::Protocol { .. } => Disposition::TellCaller,
        }
    }
}

/// Classifies errors for retries. The classification is only valid for read-only calls and idempotent appends.
impl Classify for ClientError {
    fn class(&self) -> ErrorClass {
        match self {
            _ if self.turned_away().is_some() => ErrorClass::Permanent,
            Self::Unavailable { .. } | Self::Lost { .. } => ErrorClass::Retryable,
            Self::Refused(refusal) => refusal.class(),
            Self::Address { .. } | Self::Deadline { .. } | Self::Protocol { .. } => {
                ErrorClass::Permanent
            }
        }
    }

    fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Refused(refusal) => refusal.retry_after,
            _ => None,
        }
    }
}

impl Classify for Refusal {
    fn class(&self) -> ErrorClass {
        let may_pass =
            self.retry_after.is_some() || self.leader.is_some() || self.code == Code::Unavailable;
        if may_pass { ErrorClass::Retryable } else { ErrorClass::Permanent }
    }

    fn retry_after(&self) -> Option<Duration> {
        self.retry_after
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashMap;
    use tonic_types::ErrorDetails;

    const MESSAGE: &str =
        "the partition's old records are in the object store, and it does not answer";

    fn unavailable(message: &str, detailed_reason: Option<&str>) -> ClientError {
        let metadata: HashMap<String, String> =
            detailed_reason.iter().map(|code| ("detailed_reason".into(), (*code).into())).collect();
        let details = ErrorDetails::with_error_info("UNAVAILABLE", "duramen", metadata);
        ClientError::of(Status::with_error_details(Code::Unavailable, message, details), "n1:8400")
    }

    #[test]
    fn a_status_is_not_recognised_by_its_text() {
        assert!(!unavailable(MESSAGE, None).waits_for_store());
    }

    #[test]
    fn a_status_with_a_code_is_recognised_whatever_its_text() {
        assert!(unavailable("other words", Some("IN_OBJECT_STORE")).waits_for_store());
        assert!(!unavailable("other words", Some("UNKNOWN_TOPIC")).waits_for_store());
    }

    #[test]
    fn neither_a_known_nor_an_unknown_code_changes_the_message() {
        let expected = unavailable(MESSAGE, None).to_string();
        for code in ["IN_OBJECT_STORE", "OF_A_LATER_RELEASE"] {
            assert_eq!(unavailable(MESSAGE, Some(code)).to_string(), expected);
        }
    }
}
