//! Decodes the errors of a leader that a request was forwarded to, so that the client receives the leader's error.

use super::{DENIED, NOT_LEADER, Refusal, outcome_of};
use crate::peers::forward::RETRY_AFTER;
use duramen_api::partition::{LeaderHint, ProduceError, SequenceFault};
use duramen_api::producers::TransactionFault;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{DetailedReason, NodeId, Term, released_texts};
use duramen_observe::metrics::Outcome;
use std::time::Duration;
use tonic::{Code, Status};
use tonic_types::StatusExt;

/// The error reasons that describe the state of the responding node. A forwarding node must not pass them on, because
/// its client would take them to describe the forwarding node.
const NODE_SPECIFIC_REASONS: [&str; 2] = [NOT_LEADER, "STOPPING"];

impl Refusal {
    /// Converts the gRPC status with which a leader rejected a forwarded call into the error for this node's client.
    pub fn from_leader_status(status: Status) -> Self {
        let code = status.code();
        let message = status.message();
        let mut refusal = match code {
            Code::Unavailable => Self::unavailable(message),
            _ => Self::new(code, reason_of_status(code), message),
        };
        refusal.definite = outcome_of(code) != Outcome::Failed;
        let details = status.get_error_details();
        let retry_after = details.retry_info().and_then(|info| info.retry_delay);
        refusal.retry_after = retry_after.or(refusal.retry_after);
        if let Some(info) = details.error_info()
            && !NODE_SPECIFIC_REASONS.contains(&info.reason.as_str())
        {
            refusal.reason = info.reason.clone().into();
            let code = info.metadata.get(DetailedReason::METADATA_KEY);
            refusal.detailed_reason = code.and_then(|code| DetailedReason::from_code(code));
            refusal.definite = info.metadata.get("definite").is_some_and(|flag| flag == "true");
        }
        refusal
    }
}

/// Derives an error reason from the code of a gRPC status that has no error details, such as a library's status.
fn reason_of_status(code: Code) -> &'static str {
    match code {
        Code::InvalidArgument => "INVALID",
        Code::NotFound => "NOT_FOUND",
        Code::PermissionDenied => DENIED,
        Code::FailedPrecondition => "NOT_NOW",
        Code::ResourceExhausted => "OVERLOADED",
        _ => "FAILED",
    }
}

/// Reconstructs the leader's error for a request of a `Produce` stream.
pub(crate) fn produce_error(error: pb::Error) -> ProduceError {
    let pb::Error { message, retry_after_ms, .. } = error;
    let code = Code::from(error.code);
    if !error.definite {
        return match code {
            Code::DeadlineExceeded => ProduceError::Deadline,
            _ => ProduceError::Unknown { message },
        };
    }
    if let Some(pb::Leader { node, rpc_addr, term }) = error.leader {
        let hint = LeaderHint { node: NodeId(node), rpc_addr, term: Term(term) };
        return ProduceError::NotLeader { message, leader: (node > 0).then_some(hint) };
    }
    let retry_after = match retry_after_ms {
        0 => RETRY_AFTER,
        millis => Duration::from_millis(millis.into()),
    };
    let fault = match (error.producer_unknown, error.producer_fenced) {
        (true, _) => SequenceFault::Forgotten,
        (false, true) => SequenceFault::Fenced,
        (false, false) => SequenceFault::Gap,
    };
    let detailed_reason =
        released_texts::detailed_reason(error.detailed_reason.as_deref(), &message);
    match (code, error.reason.as_str()) {
        (_, "TOO_LARGE") => ProduceError::TooLarge { message, detailed_reason },
        (_, "READ_ONLY") => ProduceError::ReadOnly { message },
        (_, "STOPPED" | "STOPPING") => ProduceError::Stopped { message },
        (Code::InvalidArgument, _) => invalid_request_error(message, detailed_reason),
        (Code::PermissionDenied, _) => ProduceError::Denied { message, detailed_reason },
        // The rejected credentials are this node's, so the client must not be told to check its own.
        (Code::Unauthenticated, _) => ProduceError::Denied { message, detailed_reason: None },
        (Code::FailedPrecondition, _) => ProduceError::Sequence { message, fault },
        (Code::ResourceExhausted, "DISK_FULL") if retry_after_ms == 0 => {
            ProduceError::DiskFull { message }
        }
        (Code::ResourceExhausted, _) => ProduceError::Overloaded { message, retry_after },
        (Code::Unavailable, "QUARANTINED") if retry_after_ms == 0 => {
            ProduceError::Quarantined { message }
        }
        // Treat all other errors as retriable. That includes an unknown topic, which the leader may not have learned of
        // yet, or may already have removed.
        _ => ProduceError::Restarting { message, retry_after },
    }
}

fn invalid_request_error(message: String, detailed_reason: Option<DetailedReason>) -> ProduceError {
    let fault = match detailed_reason {
        Some(DetailedReason::NotEnlisted) => TransactionFault::NotEnlisted,
        Some(DetailedReason::TransactionEnded) => TransactionFault::Ended,
        Some(DetailedReason::TransactionConflict) => TransactionFault::Conflict,
        Some(DetailedReason::InvalidTimestamp) => {
            return ProduceError::InvalidTimestamp { message };
        }
        Some(DetailedReason::Plugin) => return ProduceError::RejectedByPlugin { message },
        _ => return ProduceError::Invalid { message },
    };
    ProduceError::Transaction { message, fault }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_api::queue::QueueError;

    fn every_produce_error() -> Vec<ProduceError> {
        let message = || "because".to_owned();
        let retry_after = Duration::from_millis(7);
        let leader = LeaderHint { node: NodeId(2), rpc_addr: "n2:8400".into(), term: Term(5) };
        let sequence = |fault| ProduceError::Sequence { message: message(), fault };
        let transaction = |fault| ProduceError::Transaction { message: message(), fault };
        let denied = |detailed_reason| ProduceError::Denied { message: message(), detailed_reason };
        let of_record = Some(DetailedReason::RecordTooLarge);
        vec![
            ProduceError::Invalid { message: message() },
            // What a client or a plugin has put into a message must not decide its kind.
            ProduceError::Invalid { message: "the transaction has ended: or not".into() },
            ProduceError::InvalidTimestamp { message: message() },
            transaction(TransactionFault::NotEnlisted),
            transaction(TransactionFault::Ended),
            transaction(TransactionFault::Conflict),
            ProduceError::RejectedByPlugin { message: message() },
            ProduceError::TooLarge { message: message(), detailed_reason: of_record },
            ProduceError::too_large(message()),
            ProduceError::Overloaded { message: message(), retry_after },
            ProduceError::Restarting { message: message(), retry_after },
            ProduceError::Quarantined { message: message() },
            ProduceError::DiskFull { message: message() },
            ProduceError::NotLeader { message: message(), leader: None },
            ProduceError::NotLeader { message: message(), leader: Some(leader) },
            ProduceError::ReadOnly { message: message() },
            denied(None),
            denied(Some(DetailedReason::MissingPermission)),
            sequence(SequenceFault::Gap),
            sequence(SequenceFault::Fenced),
            sequence(SequenceFault::Forgotten),
            ProduceError::Stopped { message: message() },
            ProduceError::Unknown { message: message() },
            ProduceError::Deadline,
        ]
    }

    #[test]
    fn every_error_of_an_append_survives_the_round_trip() {
        for error in every_produce_error() {
            assert_eq!(produce_error(Refusal::from(error.clone()).into_pb()), error);
        }
    }

    #[test]
    fn an_error_of_an_older_node_keeps_its_code() {
        for error in every_produce_error() {
            let sent = Refusal::from(error).into_pb();
            let old = pb::Error { reason: String::new(), producer_fenced: false, ..sent.clone() };
            let read = Refusal::from(produce_error(old)).into_pb();
            assert_eq!((read.code, read.definite), (sent.code, sent.definite), "{sent:?}");
        }
    }

    #[test]
    fn every_refusal_of_a_call_survives_the_round_trip() {
        let of_queue = [
            QueueError::UnknownNamespace,
            QueueError::Full,
            QueueError::DiskFull,
            QueueError::Busy,
            QueueError::Interrupted,
        ];
        let of_appends = every_produce_error().into_iter().map(Refusal::from);
        let all = of_appends.chain(of_queue.map(Refusal::from));
        for sent in all.filter(|sent| sent.reason != NOT_LEADER) {
            let read = Refusal::from_leader_status(sent.clone().into());
            // Workers retry whenever the leader is unavailable.
            let is_unavailable = sent.code == Code::Unavailable;
            assert_eq!(read.retry_after.is_some(), sent.retry_after.is_some() || is_unavailable);
            let retry_after = sent.retry_after.or(read.retry_after);
            assert_eq!(read, Refusal { retry_after, fault: None, ..sent });
        }
        assert_eq!(Refusal::from_leader_status(Refusal::draining().into()).reason, "UNAVAILABLE");
    }
}
