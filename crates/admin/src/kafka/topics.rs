//! `DeleteTopics`, and helpers shared by the requests that change topics. Any node accepts these requests.

use duramen_api::control::ControlError;
use duramen_cluster::peers::router::change_concurrently;
use duramen_cluster::view::wait_for_catalogue;
use duramen_frontends::kafka::admin::{
    Code, KafkaError, KafkaSession, code_and_text, control_error_code, denial_error_code,
};
use duramen_metadata::access::Action;
use duramen_metadata::cluster::Command;
use duramen_metadata::cluster::planner::nodes_to_avoid;
use duramen_model::TopicName;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse};
use kafka_protocol::protocol::StrBytes;
use std::time::Duration;
use tokio::time::Instant;
use uuid::Uuid;

pub const NAMED_TWICE: &str = "the request names the topic more than once";

/// The time by which a request must get its response.
#[derive(Clone, Copy)]
pub struct Deadline(Instant);

impl Deadline {
    pub fn time_remaining(self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }
}

pub fn topic_error_to_kafka(error: &ControlError) -> KafkaError {
    (control_error_code(error), error.to_string())
}

/// Checks that the client may change a topic. While access control is off, unauthenticated clients on other machines
/// are rejected, unless the node's settings allow them.
pub fn check_may_change(
    session: &KafkaSession,
    action: Action,
    topic: &str,
) -> Result<TopicName, KafkaError> {
    if session.is_untrusted_remote() {
        let message =
            "topics can only be changed from the node's own machine, or with a certificate";
        return Err((Code::ClusterAuthorizationFailed, message.into()));
    }
    let denied =
        |denied: duramen_metadata::access::Denied| (denial_error_code(&denied), denied.to_string());
    session.auth.check(action, topic).map_err(denied)?;
    if session.app.is_internal(topic) {
        let message = "the nodes keep the state of consumer groups in this topic";
        return Err((Code::TopicAuthorizationFailed, message.into()));
    }
    TopicName::new(topic).map_err(|error| (Code::InvalidTopicException, error.to_string()))
}

/// Makes the controller's checks for the command of a `validate_only` request, which never reaches the controller.
pub fn check_trial(session: &KafkaSession, command: &Command) -> Result<(), KafkaError> {
    let catalogue = session.app.control.catalogue_with_hidden();
    let snapshot = session.app.topics.cluster_snapshot();
    let absent = || nodes_to_avoid(&catalogue, &snapshot, command, &[]);
    let checked = catalogue
        .check_copies_min(command)
        .and_then(|()| catalogue.check_limits(command))
        .and_then(|()| snapshot.check_replica_memory(&catalogue, command, absent));
    checked.map_err(|rejection| topic_error_to_kafka(&rejection.into()))
}

/// Waits briefly for this node's catalogue to catch up, and fails if it does not. Right after the node starts, its
/// catalogue may be arbitrarily stale.
pub async fn until_current(session: &KafkaSession) -> Result<(), KafkaError> {
    if wait_for_catalogue(&*session.app.control).await {
        return Ok(());
    }
    let message = "this node does not know all topics yet: retry, or try another node";
    Err((Code::NotController, message.into()))
}

/// Converts a request's `timeout_ms` to a deadline, capped at the node's request timeout. A value of 0, which clients
/// send if they do not want to wait for leaders, selects the node's timeout.
pub fn deadline_of(session: &KafkaSession, timeout_ms: i32) -> Deadline {
    let longest = session.app.limits.request_deadline;
    let requested_timeout =
        u64::try_from(timeout_ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis);
    Deadline(
        Instant::now()
            + requested_timeout.map_or(longest, |requested_timeout| requested_timeout.min(longest)),
    )
}

async fn delete_one(
    session: &KafkaSession,
    request: &DeleteTopicState,
    deadline: Deadline,
) -> Result<(String, Uuid), KafkaError> {
    let unknown = |code: Code| (code, code.to_string());
    let name = match &request.name {
        Some(name) => name.to_string(),
        None if request.topic_id.is_nil() => {
            return Err((Code::InvalidRequest, "give the topic's name or its id".into()));
        }
        None => {
            // Treat a topic that the client may not see as unknown. Topic ids are predictable, and an authorization
            // error would reveal the topic's name.
            let uses = [Action::Delete, Action::Describe];
            let name = session.app.name(request.topic_id.into_bytes());
            let name = name.filter(|name| session.auth.permits(&uses, name) != Ok(false));
            name.ok_or_else(|| unknown(Code::UnknownTopicId))?.to_string()
        }
    };
    let topic = check_may_change(session, Action::Delete, &name)?;
    let number = session.app.control.catalogue().topics.get(name.as_str()).map(|known| known.id.0);
    let id = number.map_or(Uuid::nil(), |number| Uuid::from_bytes(session.app.id_of(number)));
    if !request.topic_id.is_nil() && request.topic_id != id {
        let message = "the id is not that of the named topic: give only one of them";
        return Err((Code::InvalidRequest, message.into()));
    }
    let deleted = async {
        let time = session.app.limits.request_deadline;
        let command = crate::topic_deletion::command(&*session.app.control, topic, time).await?;
        session.change_within(command, deadline.time_remaining()).await
    };
    let deleted = deleted.await;
    deleted.map(|()| (name, id)).map_err(|error| topic_error_to_kafka(&error))
}

/// Deletes topics with all their records.
pub async fn delete_topics(
    session: &mut KafkaSession,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let named = request.topic_names.into_iter();
    let named = named.map(|name| DeleteTopicState::default().with_name(Some(name)));
    let topics: Vec<_> = request.topics.into_iter().chain(named).collect();
    let deadline = deadline_of(session, request.timeout_ms);
    let deletions = topics.iter().map(|topic| delete_one(session, topic, deadline)).collect();
    let outcomes = change_concurrently(deletions).await;
    let mut responses = Vec::with_capacity(topics.len());
    for (topic, deleted) in topics.into_iter().zip(outcomes) {
        let (code, message) = code_and_text(&deleted);
        let (name, id) = match deleted {
            Ok((name, id)) => (Some(StrBytes::from(name).into()), id),
            Err(_) => (topic.name, topic.topic_id),
        };
        responses.push(
            DeletableTopicResult::default()
                .with_name(name)
                .with_topic_id(id)
                .with_error_code(code)
                .with_error_message(message),
        );
    }
    DeleteTopicsResponse::default().with_responses(responses)
}
