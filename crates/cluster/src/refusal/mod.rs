//! The protocol-independent error for a rejected request, and the conversions from the node's typed errors. gRPC sends
//! it as a call's status, or as an `error` field within a stream, and HTTP maps each code to a status. Start reading at
//! `Refusal`.

mod forwarded;
#[cfg(test)]
mod reason_tests;

pub(super) use forwarded::produce_error;

use crate::route::{RoutedAppendError, RoutedReadError};
use duramen_api::control::ControlError;
use duramen_api::current_topic::ResolveTopicError;
use duramen_api::groups::GroupError;
use duramen_api::keys::KeyValueRequestError;
use duramen_api::observe::ObserveError;
use duramen_api::partition::{LeaderHint, ProduceError, ReadError, SequenceFault};
use duramen_api::queue::QueueError;
use duramen_api::topics::{CATALOGUE_RETRY_AFTER, TopicError};
use duramen_client::wire::convert::leader_keys;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::access::Denied;
use duramen_metadata::cluster::RejectionKind;
use duramen_model::DetailedReason;
use duramen_net::call_limit::{self, TooManyCalls};
use duramen_net::quota::{QuotaKind, QuotaViolation};
use duramen_net::request_body::{self, RequestBodyReadError};
use duramen_net::response_memory::ResponseMemoryShortage;
use duramen_observe::metrics::Outcome;
use std::borrow::Cow;
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

/// The error reason when another node leads the partition or coordinates the group.
const NOT_LEADER: &str = "NOT_LEADER";

/// The retry delay for a group whose coordinator is starting.
const COORDINATOR_RETRY_AFTER: Duration = Duration::from_millis(200);

/// The error reason when the client lacks a permission.
const DENIED: &str = "DENIED";

/// Converts a leader hint to its protobuf message.
pub fn to_pb(leader: LeaderHint) -> pb::Leader {
    pb::Leader { node: leader.node.0, rpc_addr: leader.rpc_addr, term: leader.term.0 }
}

/// An error that is sent to the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    pub code: Code,
    /// A machine-readable code, more precise than `code` (`google.rpc.ErrorInfo.reason`).
    pub reason: Cow<'static, str>,
    pub message: String,
    pub retry_after: Option<Duration>,
    /// The specific case within `reason`, where programs need to distinguish several.
    detailed_reason: Option<DetailedReason>,
    definite: bool,
    /// The leader to which the client should send the request instead, if known.
    pub leader: Option<LeaderHint>,
    /// The reason an idempotent producer's batch is out of sequence.
    fault: Option<SequenceFault>,
}

impl Refusal {
    fn new(code: Code, reason: &'static str, message: impl Into<String>) -> Self {
        let reason = reason.into();
        let message = message.into();
        Self {
            code,
            reason,
            message,
            retry_after: None,
            detailed_reason: None,
            definite: true,
            leader: None,
            fault: None,
        }
    }

    pub fn has_reason(&self, reason: DetailedReason) -> bool {
        self.detailed_reason == Some(reason)
    }

    /// Sets the detailed reason.
    #[must_use]
    pub fn with_detailed_reason(self, reason: DetailedReason) -> Self {
        Self { detailed_reason: Some(reason), ..self }
    }

    /// Creates the error for an invalid request.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, "INVALID", message)
    }

    /// Creates the error for a response that is larger than the client accepts.
    pub fn message_too_large(message: impl Into<String>) -> Self {
        Self::new(Code::ResourceExhausted, "MESSAGE_TOO_LARGE", message)
    }

    /// Creates the error for a client that expects a record at every offset, and has reached an offset without one.
    pub fn hole(at: duramen_model::Offset) -> Self {
        let message = format!(
            "compaction or a transaction has left offsets without a record near {at}, which this \
             client cannot read: upgrade it, or set FetchRequest.holes"
        );
        Self::new(Code::FailedPrecondition, "HOLE", message)
    }

    /// Creates the error for a node that is shutting down.
    pub fn draining() -> Self {
        Self::new(Code::Unavailable, "STOPPING", "the node is stopping; try again later")
    }

    /// Creates the error for a partition whose replica has left this node or was restarted.
    pub fn partition_stopped() -> Self {
        Self::new(Code::Unavailable, "STOPPED", "the partition has stopped; try again later")
    }

    /// Creates the error for a produce stream that has too many paused partitions.
    pub fn too_many_paused(max: usize) -> Self {
        let message = format!(
            "requests to {max} partitions of this stream are temporarily rejected, and no more \
             can be tracked; use several streams, or try again later"
        );
        Self::new(Code::ResourceExhausted, "OVERLOADED", message)
    }

    /// Creates the error for a read that did not complete before its deadline.
    pub fn read_deadline() -> Self {
        Self::new(Code::DeadlineExceeded, "DEADLINE", "the deadline passed; nothing was changed")
    }

    /// Creates the error for a search for keys that did not complete before its deadline.
    pub fn search_deadline() -> Self {
        let message = "the deadline passed before the search had ended, so it is not known whether the key exists: \
                       name its partition, or use a table (docs/build/keys.md)";
        Self::new(Code::DeadlineExceeded, "DEADLINE", message)
    }

    /// Creates the error for a request that the schema registry has not responded to, but may have executed.
    pub fn registry_timeout() -> Self {
        let message = "the schema registry did not respond, and may have executed the request: \
             `duramen schema list` shows its state";
        Self { definite: false, ..Self::new(Code::DeadlineExceeded, "DEADLINE", message) }
    }

    /// Creates the error for an administrative action that has not started by the request's deadline. The action is not
    /// cancelled, and runs later.
    pub fn action_deadline() -> Self {
        let message = "the deadline passed before the action started; see `duramen ps`";
        Self { definite: false, ..Self::new(Code::DeadlineExceeded, "DEADLINE", message) }
    }

    /// Creates the error for a change that was made, but whose effect was not observed in time.
    pub fn effect_not_seen(message: String) -> Self {
        Self { definite: false, ..Self::new(Code::DeadlineExceeded, "DEADLINE", message) }
    }

    /// Creates the error for a remote client that attempts an action which only clients on the node's own machine may
    /// take.
    pub fn unauthenticated_remote(peer: IpAddr) -> Self {
        let message = format!(
            "{peer} has read-only access: callers are not authenticated, so only those on the \
             node's own machine may make changes; connect from there, to its loopback address"
        );
        Self::new(Code::PermissionDenied, "NOT_THIS_MACHINE", message)
    }

    /// Creates the error for a change that an unauthenticated client requests through a proxy.
    pub fn unauthenticated_proxied() -> Self {
        let message = "clients of a proxy have read-only access: callers are not authenticated, so \
                       only those on the node's own machine may make changes; connect from there \
                       or through `ssh -L`, or turn on access control";
        Self::new(Code::PermissionDenied, "NOT_THIS_MACHINE", message.to_owned())
    }

    /// Creates the "not the leader" error in the form that clients of the `log.v1` API expect.
    pub fn log_v1_not_leader() -> Self {
        Self::new(Code::Unknown, NOT_LEADER, "node is not the leader")
    }

    /// Creates the error that redirects a client to the leader or coordinator, for a request that this node does not
    /// forward. `message` must name the other node.
    pub fn redirect(leader: LeaderHint, message: String) -> Self {
        Self { leader: Some(leader), ..Self::new(Code::Unavailable, NOT_LEADER, message) }
    }

    /// Returns whether the error only names the node that serves the request.
    pub fn is_redirect(&self) -> bool {
        self.leader.is_some()
    }

    /// Creates the error for a request that the current state of the cluster does not allow.
    pub fn failed_precondition(message: impl Into<String>) -> Self {
        Self::new(Code::FailedPrecondition, "NOT_NOW", message)
    }

    /// Creates the error for an object that does not exist in the cluster.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(Code::NotFound, "NOT_FOUND", message)
    }

    /// Creates the error for a request that may succeed if it is retried a little later.
    pub fn unavailable(message: impl Into<String>) -> Self {
        let retry_after = Some(COORDINATOR_RETRY_AFTER);
        Self { retry_after, ..Self::new(Code::Unavailable, "UNAVAILABLE", message) }
    }

    /// Creates a retriable error like [`Refusal::unavailable`], for a request that may have taken effect.
    pub fn interrupted(message: String) -> Self {
        Self { definite: false, ..Self::unavailable(message) }
    }

    /// Returns the human-readable message.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns whether the request was rejected because the client lacks a permission.
    pub fn is_denied(&self) -> bool {
        self.reason == DENIED
    }

    /// Returns whether the request failed because what it would create already exists.
    pub fn is_already_exists(&self) -> bool {
        self.code == Code::AlreadyExists
    }

    /// Returns the outcome to record in metrics.
    pub fn outcome(&self) -> Outcome {
        if self.definite { outcome_of(self.code) } else { Outcome::Failed }
    }

    /// Returns the delay after which the same request may succeed, if known.
    pub fn retry_after(&self) -> Option<Duration> {
        self.retry_after
    }

    /// Returns the message if the error was caused by an invalid request.
    pub fn invalid_request_message(&self) -> Option<&str> {
        matches!(self.code, Code::InvalidArgument | Code::NotFound).then_some(&self.message)
    }

    /// Converts the error to the `error` field of a stream's response.
    pub fn into_pb(self) -> pb::Error {
        let retry_after_ms = self
            .retry_after
            .map_or(0, |after| u32::try_from(after.as_millis()).unwrap_or(u32::MAX).max(1));
        // Set the field even if the leader is unknown, because its presence tells the client that another node leads.
        let leader = (self.reason == NOT_LEADER)
            .then(|| self.leader.map_or_else(pb::Leader::default, to_pb));
        pb::Error {
            code: self.code as i32,
            message: self.message,
            retry_after_ms,
            definite: self.definite,
            leader,
            producer_unknown: self.fault == Some(SequenceFault::Forgotten),
            producer_fenced: self.fault == Some(SequenceFault::Fenced),
            reason: self.reason.into_owned(),
            detailed_reason: Some(self.detailed_reason.map_or("", DetailedReason::code).into()),
        }
    }
}

/// Returns the outcome to record in metrics for a call that ended with this code.
pub fn outcome_of(code: Code) -> Outcome {
    match code {
        Code::Ok => Outcome::Ok,
        Code::InvalidArgument | Code::NotFound | Code::OutOfRange | Code::Unimplemented => {
            Outcome::Invalid
        }
        Code::ResourceExhausted
        | Code::Unavailable
        | Code::FailedPrecondition
        | Code::Unauthenticated
        | Code::PermissionDenied => Outcome::Refused,
        _ => Outcome::Failed,
    }
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        let mut facts = HashMap::from([("definite".to_owned(), refusal.definite.to_string())]);
        if let Some(LeaderHint { node, rpc_addr, term }) = &refusal.leader {
            facts.insert(leader_keys::NODE.into(), node.0.to_string());
            facts.insert(leader_keys::RPC_ADDR.into(), rpc_addr.clone());
            facts.insert(leader_keys::TERM.into(), term.0.to_string());
        }
        if let Some(reason) = refusal.detailed_reason {
            facts.insert(DetailedReason::METADATA_KEY.into(), reason.code().into());
        }
        let mut details = ErrorDetails::with_error_info(refusal.reason, "duramen", facts);
        if let Some(after) = refusal.retry_after {
            details.set_retry_info(Some(after));
        }
        Status::with_error_details(refusal.code, refusal.message, details)
    }
}

impl From<ProduceError> for Refusal {
    fn from(error: ProduceError) -> Self {
        let (code, reason) = match &error {
            ProduceError::Invalid { .. }
            | ProduceError::InvalidTimestamp { .. }
            | ProduceError::Transaction { .. }
            | ProduceError::RejectedByPlugin { .. } => (Code::InvalidArgument, "INVALID"),
            ProduceError::TooLarge { .. } => (Code::InvalidArgument, "TOO_LARGE"),
            ProduceError::Overloaded { .. } => (Code::ResourceExhausted, "OVERLOADED"),
            ProduceError::Restarting { .. } => (Code::Unavailable, "RESTARTING"),
            ProduceError::Quarantined { .. } => (Code::Unavailable, "QUARANTINED"),
            ProduceError::DiskFull { .. } => (Code::ResourceExhausted, "DISK_FULL"),
            ProduceError::NotLeader { .. } => (Code::Unavailable, NOT_LEADER),
            ProduceError::ReadOnly { .. } => (Code::FailedPrecondition, "READ_ONLY"),
            ProduceError::Denied { .. } => (Code::PermissionDenied, DENIED),
            ProduceError::Sequence { .. } => (Code::FailedPrecondition, "SEQUENCE"),
            ProduceError::Stopped { .. } => (Code::Unavailable, "STOPPED"),
            // An unknown outcome must not be reported as `UNAVAILABLE`, because clients retry that automatically and
            // would store records twice.
            ProduceError::Unknown { .. } => (Code::Unknown, "OUTCOME_UNKNOWN"),
            ProduceError::Deadline => (Code::DeadlineExceeded, "DEADLINE"),
        };
        let message = error.to_string();
        let retry_after = error.retry_after();
        let definite = error.is_definite();
        let detailed_reason = error.detailed_reason();
        let (leader, fault) = match error {
            ProduceError::NotLeader { leader, .. } => (leader, None),
            ProduceError::Sequence { fault, .. } => (None, Some(fault)),
            _ => (None, None),
        };
        let refusal = Self::new(code, reason, message);
        Self { retry_after, detailed_reason, definite, leader, fault, ..refusal }
    }
}

impl From<ReadError> for Refusal {
    fn from(error: ReadError) -> Self {
        let (code, reason, retry_after) = match &error {
            ReadError::OutOfRange { .. } => (Code::OutOfRange, "OUT_OF_RANGE", None),
            ReadError::Corrupt { .. } => (Code::DataLoss, "CORRUPT", None),
            ReadError::Unavailable { retry_after, .. } => {
                (Code::Unavailable, "UNAVAILABLE", Some(*retry_after))
            }
            ReadError::Elsewhere { .. } => (Code::FailedPrecondition, "ELSEWHERE", None),
            ReadError::Io { .. } => (Code::Internal, "IO", None),
        };
        let detailed_reason = match error {
            ReadError::Unavailable { detailed_reason, .. } => detailed_reason,
            _ => None,
        };
        Self { retry_after, detailed_reason, ..Self::new(code, reason, error.to_string()) }
    }
}

impl From<KeyValueRequestError> for Refusal {
    fn from(error: KeyValueRequestError) -> Self {
        match error {
            KeyValueRequestError::Read(error) => error.into(),
            KeyValueRequestError::Produce(error) => error.into(),
            KeyValueRequestError::InTransaction { retry_after } => {
                ReadError::unavailable(error.to_string(), retry_after).into()
            }
            KeyValueRequestError::NoConditions(reason) => Self::failed_precondition(reason),
            KeyValueRequestError::TooLarge => {
                Self::new(Code::InvalidArgument, "TOO_LARGE", error.to_string())
            }
        }
    }
}

impl From<ObserveError> for Refusal {
    fn from(error: ObserveError) -> Self {
        let (code, reason) = match &error {
            ObserveError::UnknownPlace { .. } => (Code::NotFound, "UNKNOWN_PLACE"),
            ObserveError::AmbiguousPlace { .. } => (Code::InvalidArgument, "AMBIGUOUS_PLACE"),
            ObserveError::Invalid { .. } => (Code::InvalidArgument, "INVALID"),
            ObserveError::NotNow { .. } => (Code::FailedPrecondition, "NOT_NOW"),
            ObserveError::TooManyTaps(_) => (Code::ResourceExhausted, "TOO_MANY_TAPS"),
            ObserveError::ForeignLogger => (Code::FailedPrecondition, "FOREIGN_LOGGER"),
            ObserveError::Ended => (Code::Unavailable, "STOPPED"),
        };
        Self::new(code, reason, error.to_string())
    }
}

impl From<Denied> for Refusal {
    fn from(denied: Denied) -> Self {
        let (code, reason, retry_after) = match &denied {
            Denied::Unauthenticated { .. } => (Code::Unauthenticated, "UNAUTHENTICATED", None),
            Denied::Forbidden { .. } | Denied::OnlyNode | Denied::NotNode { .. } => {
                (Code::PermissionDenied, DENIED, None)
            }
            Denied::TooOften { retry_after } => {
                (Code::ResourceExhausted, "TOO_OFTEN", Some(*retry_after))
            }
            Denied::NotKnownYet { .. } => {
                (Code::Unavailable, "POLICY_NOT_KNOWN_YET", Some(CATALOGUE_RETRY_AFTER))
            }
        };
        let detailed_reason = denied.detailed_reason();
        Self { retry_after, detailed_reason, ..Self::new(code, reason, denied.to_string()) }
    }
}

impl From<RequestBodyReadError> for Refusal {
    fn from(error: RequestBodyReadError) -> Self {
        let (code, reason, retry_after) = match &error {
            RequestBodyReadError::OverBudget { .. } => {
                (Code::ResourceExhausted, "OVERLOADED", Some(request_body::RETRY_AFTER))
            }
            RequestBodyReadError::TooLarge { .. } => (Code::ResourceExhausted, "TOO_LARGE", None),
            RequestBodyReadError::TimedOut(_) => (Code::DeadlineExceeded, "DEADLINE", None),
            RequestBodyReadError::Truncated { .. } => (Code::InvalidArgument, "CUT_OFF", None),
            RequestBodyReadError::Broken(_) => (Code::Unknown, "BROKEN", None),
        };
        Self { retry_after, ..Self::new(code, reason, error.to_string()) }
    }
}

impl From<TooManyCalls> for Refusal {
    fn from(error: TooManyCalls) -> Self {
        let refusal = Self::new(Code::ResourceExhausted, "OVERLOADED", error.to_string());
        Self { retry_after: Some(call_limit::RETRY_AFTER), ..refusal }
    }
}

impl From<ResponseMemoryShortage> for Refusal {
    fn from(error: ResponseMemoryShortage) -> Self {
        let refusal = Self::new(Code::ResourceExhausted, "OVERLOADED", error.to_string());
        Self { retry_after: Some(request_body::RETRY_AFTER), ..refusal }
    }
}

impl From<QuotaViolation> for Refusal {
    fn from(error: QuotaViolation) -> Self {
        let reason = match error.quota {
            QuotaKind::Requests | QuotaKind::UserRequests => "REQUEST_QUOTA",
            QuotaKind::Bytes | QuotaKind::WriteBytes | QuotaKind::ReadBytes => "BYTE_QUOTA",
        };
        let refusal = Self::new(Code::ResourceExhausted, reason, error.to_string());
        Self { retry_after: Some(error.retry_after), ..refusal }
    }
}

impl From<RoutedAppendError> for Refusal {
    fn from(error: RoutedAppendError) -> Self {
        match error {
            RoutedAppendError::Quota(error) => error.into(),
            RoutedAppendError::Topic(error) => error.into(),
            RoutedAppendError::Produce(error) => error.into(),
        }
    }
}

impl From<RoutedReadError> for Refusal {
    fn from(error: RoutedReadError) -> Self {
        match error {
            RoutedReadError::Quota(error) => error.into(),
            RoutedReadError::Topic(error) => error.into(),
            RoutedReadError::Read(error) => error.into(),
        }
    }
}

impl From<ControlError> for Refusal {
    fn from(error: ControlError) -> Self {
        let message = error.to_string();
        let (code, reason) = match &error {
            ControlError::Rejected(rejection) => match rejection.kind {
                RejectionKind::Exists => (Code::AlreadyExists, "EXISTS"),
                RejectionKind::NotFound => (Code::NotFound, "NOT_FOUND"),
                RejectionKind::Invalid => (Code::InvalidArgument, "INVALID"),
                RejectionKind::NotNow => (Code::FailedPrecondition, "NOT_NOW"),
                RejectionKind::Foreign => (Code::PermissionDenied, "FOREIGN"),
                RejectionKind::Denied => (Code::PermissionDenied, DENIED),
            },
            ControlError::Unavailable { .. } => (Code::Unavailable, "NO_CONTROLLER"),
            ControlError::Unknown { .. } => (Code::Unknown, "OUTCOME_UNKNOWN"),
            ControlError::Invalid { .. } => (Code::InvalidArgument, "INVALID"),
        };
        let mut refusal = Self::new(code, reason, message);
        if let ControlError::Rejected(rejection) = &error {
            refusal.detailed_reason = rejection.detailed_reason;
        }
        refusal.definite = !matches!(error, ControlError::Unknown { .. });
        if let ControlError::Unavailable { retry_after, .. } = error {
            refusal.retry_after = Some(retry_after);
        }
        refusal
    }
}

impl From<GroupError> for Refusal {
    fn from(error: GroupError) -> Self {
        let (code, reason, retry_after) = match &error {
            GroupError::UnknownGroup => (Code::NotFound, "UNKNOWN_GROUP", None),
            GroupError::Denied { .. } => (Code::PermissionDenied, DENIED, None),
            GroupError::PolicyUnknown(_) => {
                (Code::Unavailable, "POLICY_NOT_KNOWN_YET", Some(CATALOGUE_RETRY_AFTER))
            }
            GroupError::InvalidSessionTimeout
            | GroupError::InvalidGroupId
            | GroupError::InvalidMember
            | GroupError::PositionTextTooLong => (Code::InvalidArgument, "INVALID", None),
            GroupError::GroupFull | GroupError::TooManyPositions | GroupError::TooManyGroups => {
                (Code::ResourceExhausted, "TOO_MANY", None)
            }
            GroupError::NotCoordinator | GroupError::Loading => {
                (Code::Unavailable, "NO_COORDINATOR", Some(COORDINATOR_RETRY_AFTER))
            }
            GroupError::UnknownMember
            | GroupError::IllegalGeneration
            | GroupError::RebalanceInProgress
            | GroupError::FencedInstance
            | GroupError::InconsistentProtocol
            | GroupError::MemberIdRequired { .. }
            | GroupError::NonEmptyGroup
            | GroupError::NoGroups { .. }
            | GroupError::Newer => (Code::FailedPrecondition, "NOT_NOW", None),
        };
        let detailed_reason = match error {
            GroupError::UnknownGroup => Some(DetailedReason::UnknownGroup),
            GroupError::NonEmptyGroup => Some(DetailedReason::GroupNotEmpty),
            GroupError::Denied { detailed_reason, .. } => detailed_reason,
            _ => None,
        };
        Self { retry_after, detailed_reason, ..Self::new(code, reason, error.to_string()) }
    }
}

impl From<QueueError> for Refusal {
    fn from(error: QueueError) -> Self {
        let (code, reason) = match &error {
            QueueError::UnknownNamespace => (Code::NotFound, "UNKNOWN_NAMESPACE"),
            QueueError::UnknownMessage(_) | QueueError::InOtherQueue { .. } => {
                (Code::NotFound, "UNKNOWN_MESSAGE")
            }
            QueueError::NameTaken => (Code::AlreadyExists, "EXISTS"),
            QueueError::Full => (Code::ResourceExhausted, "TOO_MANY"),
            QueueError::DiskFull => (Code::ResourceExhausted, "DISK_FULL"),
            QueueError::NotNow(_)
            | QueueError::NotDeadLetter { .. }
            | QueueError::Leased { .. } => (Code::FailedPrecondition, "NOT_NOW"),
            QueueError::Interrupted => return Self::interrupted(error.to_string()),
            QueueError::Busy | QueueError::ResultsFull | QueueError::NotKnownYet => {
                return Self::unavailable(error.to_string());
            }
        };
        let refusal = Self::new(code, reason, error.to_string());
        match error {
            QueueError::UnknownNamespace => {
                refusal.with_detailed_reason(DetailedReason::UnknownNamespace)
            }
            QueueError::UnknownMessage(_)
            | QueueError::InOtherQueue { .. }
            | QueueError::NotDeadLetter { .. }
            | QueueError::Leased { .. } => {
                refusal.with_detailed_reason(DetailedReason::QueueMessage)
            }
            _ => refusal,
        }
    }
}

impl From<ResolveTopicError> for Refusal {
    fn from(error: ResolveTopicError) -> Self {
        match error {
            ResolveTopicError::Topic(error) => error.into(),
            ResolveTopicError::Unconfirmed { ref topic }
            | ResolveTopicError::NotCaughtUp { ref topic }
            | ResolveTopicError::Recreated { ref topic } => Self {
                message: error.to_string(),
                ..TopicError::NotKnownYet { topic: topic.clone() }.into()
            },
        }
    }
}

impl From<TopicError> for Refusal {
    fn from(error: TopicError) -> Self {
        let (code, reason, retry_after) = match &error {
            TopicError::Name(_) => (Code::InvalidArgument, "INVALID_NAME", None),
            TopicError::NotKnownYet { .. } => {
                (Code::Unavailable, "CATALOGUE_BEHIND", Some(CATALOGUE_RETRY_AFTER))
            }
            TopicError::UnknownTopic { .. } => (Code::NotFound, "UNKNOWN_TOPIC", None),
            TopicError::UnknownPartition { .. } => (Code::NotFound, "UNKNOWN_PARTITION", None),
        };
        let refusal = Self { retry_after, ..Self::new(code, reason, error.to_string()) };
        match error {
            TopicError::UnknownTopic { .. } => {
                refusal.with_detailed_reason(DetailedReason::UnknownTopic)
            }
            _ => refusal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overload_tells_when_to_retry_in_both_forms() {
        let retry_after = Duration::from_millis(25);
        let error = ProduceError::Overloaded { message: "64 MiB wait".into(), retry_after };
        let refusal = Refusal::from(error);
        let field = refusal.clone().into_pb();
        assert_eq!((field.code, field.retry_after_ms, field.definite), (8, 25, true));
        let status = Status::from(refusal);
        assert_eq!(status.code(), Code::ResourceExhausted);
        let details = status.get_error_details();
        assert_eq!(details.retry_info().unwrap().retry_delay, Some(retry_after));
        assert_eq!(details.error_info().unwrap().reason, "OVERLOADED");
    }

    #[test]
    fn an_unknown_outcome_is_never_a_code_that_clients_retry_by_themselves() {
        for error in [ProduceError::Unknown { message: "died".into() }, ProduceError::Deadline] {
            let field = Refusal::from(error).into_pb();
            assert!(!field.definite);
            assert!([2, 4].contains(&field.code), "{}", field.code);
        }
    }

    #[test]
    fn a_short_pause_is_not_rounded_down_to_no_pause() {
        let retry_after = Duration::from_micros(10);
        let error = ProduceError::Restarting { message: "back soon".into(), retry_after };
        assert_eq!(Refusal::from(error).into_pb().retry_after_ms, 1);
    }
}
