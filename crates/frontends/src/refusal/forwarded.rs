//! Reads the errors of a leader that a request was forwarded to, so that the client gets what the leader said.

use super::{DENIED, NOT_LEADER, Refusal, outcome_of};
use crate::peers::forward::RETRY_AFTER;
use duramen_api::partition::{LeaderHint, ProduceError, SequenceFault};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{DetailedReason, NodeId, Term};
use duramen_observe::metrics::Outcome;
use std::time::Duration;
use tonic::{Code, Status};
use tonic_types::StatusExt;

/// Reasons that describe the node which gives them. They are not true of the node that forwarded the request.
const OF_THAT_NODE: [&str; 2] = [NOT_LEADER, "STOPPING"];

impl Refusal {
    /// The refusal of the leader that a call was forwarded to.
    pub fn of_leader(status: Status) -> Self {
        let (code, message) = (status.code(), status.message());
        let mut refusal = match code {
            Code::Unavailable => Self::unavailable(message),
            _ => Self::new(code, reason_of_status(code), message),
        };
        refusal.definite = outcome_of(code) != Outcome::Failed;
        let details = status.get_error_details();
        let retry_after = details.retry_info().and_then(|info| info.retry_delay);
        refusal.retry_after = retry_after.or(refusal.retry_after);
        if let Some(info) = details.error_info()
            && !OF_THAT_NODE.contains(&info.reason.as_str())
        {
            refusal.reason = info.reason.clone().into();
            let code = info.metadata.get(DetailedReason::METADATA_KEY);
            refusal.detailed_reason = code.and_then(|code| DetailedReason::from_code(code));
            refusal.definite = info.metadata.get("definite").is_some_and(|said| said == "true");
        }
        refusal
    }
}

/// The reason for a status without details, which gRPC's libraries make themselves.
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

/// The error that the leader's front end had for a request of a `Produce` stream.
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
    // Older nodes send no reason, so the most common error of each code is the one without it.
    match (code, error.reason.as_str()) {
        (_, "TOO_LARGE") => ProduceError::TooLarge { message },
        (_, "READ_ONLY") => ProduceError::ReadOnly { message },
        (_, "STOPPED" | "STOPPING") => ProduceError::Stopped { message },
        (Code::InvalidArgument, _) => ProduceError::Invalid { message },
        (Code::PermissionDenied | Code::Unauthenticated, _) => ProduceError::Denied { message },
        (Code::FailedPrecondition, _) => ProduceError::Sequence { message, fault },
        (Code::ResourceExhausted, "DISK_FULL" | "") if retry_after_ms == 0 => {
            ProduceError::DiskFull { message }
        }
        (Code::ResourceExhausted, _) => ProduceError::Overloaded { message, retry_after },
        (Code::Unavailable, "QUARANTINED" | "") if retry_after_ms == 0 => {
            ProduceError::Quarantined { message }
        }
        // This includes a topic that the leader does not know yet, or no longer knows.
        _ => ProduceError::Restarting { message, retry_after },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_api::queue::QueueError;

    fn every_produce_error() -> Vec<ProduceError> {
        let (message, retry_after) = (|| "because".to_owned(), Duration::from_millis(7));
        let leader = LeaderHint { node: NodeId(2), rpc_addr: "n2:8400".into(), term: Term(5) };
        let sequence = |fault| ProduceError::Sequence { message: message(), fault };
        vec![
            ProduceError::Invalid { message: message() },
            ProduceError::TooLarge { message: message() },
            ProduceError::Overloaded { message: message(), retry_after },
            ProduceError::Restarting { message: message(), retry_after },
            ProduceError::Quarantined { message: message() },
            ProduceError::DiskFull { message: message() },
            ProduceError::NotLeader { message: message(), leader: None },
            ProduceError::NotLeader { message: message(), leader: Some(leader) },
            ProduceError::ReadOnly { message: message() },
            ProduceError::Denied { message: message() },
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
            let read = Refusal::of_leader(sent.clone().into());
            // Workers try again whenever the leader is unavailable.
            let is_unavailable = sent.code == Code::Unavailable;
            assert_eq!(read.retry_after.is_some(), sent.retry_after.is_some() || is_unavailable);
            let retry_after = sent.retry_after.or(read.retry_after);
            assert_eq!(read, Refusal { retry_after, fault: None, ..sent });
        }
        assert_eq!(Refusal::of_leader(Refusal::draining().into()).reason, "UNAVAILABLE");
    }
}
