//! Tests that gRPC errors stay compatible between releases. Released programs must recognise this node's errors, and
//! this node must pass on the errors of older nodes.

use super::Refusal;
use duramen_api::append::AppendError;
use duramen_api::groups::GroupError;
use duramen_api::partition::{ProduceError, ReadError};
use duramen_api::producers::TransactionFault;
use duramen_api::queue::QueueError;
use duramen_api::topics::TopicError;
use duramen_metadata::access::{Action, Denied, TokenError};
use duramen_model::DetailedReason;
use duramen_model::released_texts::{self, indicates};
use std::collections::HashMap;
use std::time::Duration;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

/// A predicate with which an earlier release recognises an error message. The texts are copied from those releases.
type ReleasedMatcher = fn(&str) -> bool;

fn detailed_reason(status: &Status) -> Option<DetailedReason> {
    let info = status.get_details_error_info()?;
    DetailedReason::from_code(info.metadata.get("detailed_reason")?)
}

/// Checks the gRPC status that `error` converts to, both before and after another node has forwarded that status.
#[track_caller]
fn check(
    error: impl Into<Refusal>,
    code: Code,
    released_reason: &str,
    reason: DetailedReason,
    released_matcher: ReleasedMatcher,
) {
    let direct = Status::from(error.into());
    let forwarded = Status::from(Refusal::from_leader_status(direct.clone()));
    for status in [direct, forwarded] {
        assert!(released_matcher(status.message()), "{status:?}");
        assert_eq!(status.code(), code);
        assert_eq!(status.get_details_error_info().unwrap().reason, released_reason);
        assert_eq!(detailed_reason(&status), Some(reason));
        assert!(indicates(status.message(), reason), "{status:?}");
    }
}

#[test]
fn released_programs_recognise_errors_about_records() {
    let invalid = |error: ProduceError, reason, matcher: ReleasedMatcher| {
        check(error, Code::InvalidArgument, "INVALID", reason, matcher);
    };
    // Since commit 765f2046, nodes recognise these errors by their text, so the text must not change.
    invalid(ProduceError::invalid_timestamp("old"), DetailedReason::InvalidTimestamp, |message| {
        message.starts_with("a record's timestamp is out of range: ")
    });
    invalid(
        TransactionFault::Conflict.error("7"),
        DetailedReason::TransactionConflict,
        |message| message.starts_with("the batch conflicts with a transaction: "),
    );
    // Since commit 765f2046, the client recognises this error by its text, so the text must not change.
    let message = released_texts::IN_OBJECT_STORE.into();
    let in_store = ReadError::Unavailable { message, retry_after: Duration::from_secs(1) };
    check(in_store, Code::Unavailable, "UNAVAILABLE", DetailedReason::InObjectStore, |message| {
        message.contains("the partition's old records are in the object store")
    });
    // Since commit c6aee65, the CLI recognises this error by its text, so the text must not change.
    let unknown = TopicError::unknown_topic("orders", std::iter::once("log"));
    check(unknown, Code::NotFound, "UNKNOWN_TOPIC", DetailedReason::UnknownTopic, |message| {
        message.starts_with("there is no topic")
    });
}

#[test]
fn released_programs_recognise_denials() {
    let forbidden = |reason: Option<&str>| Denied::Forbidden {
        subject: "ada".into(),
        action: Action::Produce,
        object: "log".into(),
        reason: reason.map(Into::into),
    };
    // Since commit c6aee65, the CLI recognises these errors by their text, so the text must not change.
    let denied = Code::PermissionDenied;
    check(forbidden(None), denied, "DENIED", DetailedReason::MissingPermission, |message| {
        message.split_once(" not permitted to ").is_some_and(|(_, asked)| !asked.contains(": "))
    });
    check(forbidden(Some("no")), denied, "DENIED", DetailedReason::Forbidden, |message| {
        message.split_once(" not permitted to ").is_some_and(|(_, asked)| asked.contains(": "))
    });
    let unauthenticated = |message: String, reason, matcher: ReleasedMatcher| {
        let denied = Denied::Unauthenticated(message);
        check(denied, Code::Unauthenticated, "UNAUTHENTICATED", reason, matcher);
    };
    for error in [TokenError::Unreadable, TokenError::Signature, TokenError::Expired] {
        unauthenticated(error.to_string(), DetailedReason::Token, |message| {
            message.starts_with("the token")
        });
    }
}

#[test]
fn released_programs_recognise_errors_of_groups_and_the_queue() {
    // Since commit 3a22a1c, the CLI recognises these errors by their text, so the text must not change.
    let unknown = GroupError::UnknownGroup;
    check(unknown, Code::NotFound, "UNKNOWN_GROUP", DetailedReason::UnknownGroup, |message| {
        message.contains("no such group")
    });
    let in_use = GroupError::NonEmptyGroup;
    check(in_use, Code::FailedPrecondition, "NOT_NOW", DetailedReason::GroupNotEmpty, |message| {
        message.contains("has members")
    });
    let unknown = QueueError::UnknownNamespace;
    let reason = DetailedReason::UnknownNamespace;
    check(unknown, Code::NotFound, "UNKNOWN_NAMESPACE", reason, |message| {
        message.contains("no such namespace")
    });
    // Since commit 765f2046, the Python package recognises this error by its text, so the text must not change.
    assert!(QueueError::NameTaken.to_string().starts_with("there is a topic of this name"));
}

#[test]
fn a_colon_in_the_name_of_a_group_does_not_mean_that_no_acl_helps() {
    let denied = GroupError::Denied("ada not permitted to consume to group:team: a".into());
    assert_eq!(detailed_reason(&Refusal::from(denied).into()), None);
}

#[test]
fn an_older_leader_sends_no_code_and_its_text_is_passed_on() {
    let message = "there is no such namespace: `duramen queue namespace create NAME` makes one";
    let metadata = HashMap::from([("definite".to_owned(), "true".to_owned())]);
    let details = ErrorDetails::with_error_info("UNKNOWN_NAMESPACE", "duramen", metadata);
    let old = Status::with_error_details(Code::NotFound, message, details);
    let forwarded = Status::from(Refusal::from_leader_status(old));
    assert_eq!(forwarded.message(), message);
    assert!(indicates(forwarded.message(), DetailedReason::UnknownNamespace));
}

#[test]
fn an_older_leader_rejects_a_timestamp_by_its_text_alone() {
    let sent = duramen_client::wire::pb::duramen::v1::Error {
        code: Code::InvalidArgument as i32,
        message: "a record's timestamp is out of range: too old".into(),
        definite: true,
        ..Default::default()
    };
    let error = AppendError::from(super::produce_error(sent));
    assert_eq!(error, AppendError::InvalidTimestamp { reason: "too old".into() });
}
