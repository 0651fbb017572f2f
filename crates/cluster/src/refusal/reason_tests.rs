//! Tests that each error's detailed reason reaches the client, also through a forwarding node and beside nodes of 0.5.0.

use super::{Refusal, produce_error};
use duramen_api::control::ControlError;
use duramen_api::groups::GroupError;
use duramen_api::partition::{ProduceError, ReadError};
use duramen_api::producers::TransactionFault;
use duramen_api::queue::QueueError;
use duramen_api::topics::TopicError;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::access::{Action, Denied, TokenError};
use duramen_metadata::cluster::{Rejection, RejectionKind};
use duramen_model::{DetailedReason, released_texts};
use std::time::Duration;
use tonic::{Code, Status};
use tonic_types::StatusExt;

/// Checks the gRPC status that `error` converts to, both before and after another node has forwarded that status.
#[track_caller]
fn check_status(error: impl Into<Refusal>, code: Code, reason: &str, detailed: DetailedReason) {
    let direct = Status::from(error.into());
    let forwarded = Status::from(Refusal::from_leader_status(direct.clone()));
    for status in [direct, forwarded] {
        let info = status.get_details_error_info().unwrap();
        assert_eq!((status.code(), &*info.reason), (code, reason));
        assert_eq!(info.metadata["detailed_reason"], detailed.code());
    }
}

/// Also checks the error as part of a `Produce` stream, where version 0.5.0 recognises it by its text.
#[track_caller]
fn check_stream(error: impl Into<Refusal>, code: Code, reason: &str, detailed: DetailedReason) {
    let refusal = error.into();
    check_status(refusal.clone(), code, reason, detailed);
    let sent = refusal.into_pb();
    assert_eq!(sent.detailed_reason.as_deref(), Some(detailed.code()));
    assert_eq!(released_texts::detailed_reason(None, &sent.message), Some(detailed));
}

#[test]
fn errors_about_records_have_their_reasons() {
    for (error, detailed) in [
        (ProduceError::invalid_timestamp("old"), DetailedReason::InvalidTimestamp),
        (TransactionFault::NotEnlisted.error("7"), DetailedReason::NotEnlisted),
        (TransactionFault::Ended.error("7"), DetailedReason::TransactionEnded),
        (TransactionFault::Conflict.error("7"), DetailedReason::TransactionConflict),
    ] {
        check_stream(error.clone(), Code::InvalidArgument, "INVALID", detailed);
        let of_0_5_0 =
            pb::Error { detailed_reason: None, ..Refusal::from(error.clone()).into_pb() };
        assert_eq!(produce_error(of_0_5_0), error);
    }
    let unknown = TopicError::unknown_topic("orders", std::iter::once("log"));
    check_stream(unknown, Code::NotFound, "UNKNOWN_TOPIC", DetailedReason::UnknownTopic);
    let in_store = ReadError::Unavailable {
        message: "any words".into(),
        retry_after: Duration::from_secs(1),
        detailed_reason: Some(DetailedReason::InObjectStore),
    };
    check_status(in_store, Code::Unavailable, "UNAVAILABLE", DetailedReason::InObjectStore);
}

#[test]
fn denials_have_their_reasons() {
    let forbidden = |reason: Option<&str>| Denied::Forbidden {
        subject: "ada".into(),
        action: Action::Produce,
        object: "log".into(),
        reason: reason.map(Into::into),
    };
    let denied = Code::PermissionDenied;
    check_stream(forbidden(None), denied, "DENIED", DetailedReason::MissingPermission);
    check_stream(forbidden(Some("no")), denied, "DENIED", DetailedReason::Forbidden);
    for error in [TokenError::Unreadable, TokenError::Signature, TokenError::Expired] {
        let denied = Denied::token_rejected(error.to_string());
        check_stream(denied, Code::Unauthenticated, "UNAUTHENTICATED", DetailedReason::Token);
    }
}

#[test]
fn errors_of_groups_and_the_queue_have_their_reasons() {
    let unknown = GroupError::UnknownGroup;
    check_status(unknown, Code::NotFound, "UNKNOWN_GROUP", DetailedReason::UnknownGroup);
    let in_use = GroupError::NonEmptyGroup;
    check_status(in_use, Code::FailedPrecondition, "NOT_NOW", DetailedReason::GroupNotEmpty);
    // A colon in the group's name does not mean that no ACL would help.
    let lacks = GroupError::missing_permission("ada not permitted to consume group:team: a".into());
    let denied = Code::PermissionDenied;
    check_status(lacks.clone(), denied, "DENIED", DetailedReason::MissingPermission);
    check_status(lacks.for_subscription(), denied, "DENIED", DetailedReason::SubscriptionDenied);
    let unknown = QueueError::UnknownNamespace;
    check_status(unknown, Code::NotFound, "UNKNOWN_NAMESPACE", DetailedReason::UnknownNamespace);
    assert!(QueueError::NameTaken.to_string().starts_with(released_texts::status::NAME_TAKEN));
}

#[test]
fn a_rejected_command_keeps_its_reason_between_nodes() {
    let detailed_reason = Some(DetailedReason::UnknownUser);
    let typed =
        Rejection { detailed_reason, ..Rejection::new(RejectionKind::NotFound, "any words") };
    let untyped = Rejection::new(RejectionKind::Invalid, "there is no user ada");
    for sent in [&typed, &untyped] {
        let json = serde_json::to_string(sent).unwrap();
        assert_eq!(serde_json::from_str::<Rejection>(&json).unwrap(), *sent);
    }
    let of_0_5_0 = r#"{"kind":"NotFound","message":"there is no user ada"}"#;
    for rejection in [typed, serde_json::from_str(of_0_5_0).unwrap()] {
        let error = ControlError::from(rejection);
        check_status(error, Code::NotFound, "NOT_FOUND", DetailedReason::UnknownUser);
    }
}
