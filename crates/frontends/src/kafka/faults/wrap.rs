//! Applies faults to the requests that the request table marks with `faults`. The table calls [`wrap`] only while a
//! fault is armed, and the handlers know nothing of faults.

use super::inject::InjectedFaultEffects;
use super::rule::FaultableRequestKind;
use crate::kafka::errors::Code;
use crate::kafka::fields::FatalRequestError;
use crate::kafka::session::KafkaSession;
use futures_util::future::BoxFuture;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, EndTxnRequest, EndTxnResponse,
    HeartbeatRequest, HeartbeatResponse, OffsetCommitRequest, OffsetCommitResponse,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};

/// The function that handles a Kafka request when no fault is injected.
type Handler<Q, R> = for<'s> fn(&'s mut KafkaSession, Q) -> BoxFuture<'s, R>;

/// Handles a request with `handler`, and applies the first injected fault that matches the request.
///
/// # Errors
/// Fails if the fault closes the connection, which can happen before or after the handler has run.
pub async fn wrap<Q: FaultInjectableRequest<R>, R>(
    session: &mut KafkaSession,
    request: Q,
    handler: Handler<Q, R>,
) -> Result<R, FatalRequestError> {
    let injected = session.inject(Q::KIND, |name| request.has_topic(name)).await?;
    let Some(code) = injected.error() else {
        return injected.deliver(handler(session, request).await);
    };
    let (errors, remainder) = request.fail(code, &injected);
    match remainder {
        Some(remainder) => Ok(Q::merge(errors, handler(session, remainder).await)),
        None => Ok(errors),
    }
}

/// A Kafka request into which faults can be injected. `R` is its response type.
pub trait FaultInjectableRequest<R>: Sized {
    /// The request kind that a fault must target in order to apply to this request.
    const KIND: FaultableRequestKind;

    /// Returns whether the request includes the named topic, so that a fault limited to that topic applies.
    fn has_topic(&self, _name: &str) -> bool {
        false
    }

    /// Fails the parts of the request that the injected error applies to. Returns the error response for those parts,
    /// and the remainder of the request, if any, which still has to be handled.
    fn fail(self, code: Code, injected: &InjectedFaultEffects) -> (R, Option<Self>);

    /// Merges the injected errors with the response for the topics that the fault did not affect. The default returns
    /// only the errors, because a request without topics fails as a whole.
    fn merge(errors: R, _response: R) -> R {
        errors
    }
}

impl FaultInjectableRequest<HeartbeatResponse> for HeartbeatRequest {
    const KIND: FaultableRequestKind = FaultableRequestKind::Heartbeat;

    fn fail(self, code: Code, _: &InjectedFaultEffects) -> (HeartbeatResponse, Option<Self>) {
        (HeartbeatResponse::default().with_error_code(code.code()), None)
    }
}

impl FaultInjectableRequest<ConsumerGroupHeartbeatResponse> for ConsumerGroupHeartbeatRequest {
    const KIND: FaultableRequestKind = FaultableRequestKind::Heartbeat;

    fn fail(
        self,
        code: Code,
        _: &InjectedFaultEffects,
    ) -> (ConsumerGroupHeartbeatResponse, Option<Self>) {
        (ConsumerGroupHeartbeatResponse::default().with_error_code(code.code()), None)
    }
}

impl FaultInjectableRequest<EndTxnResponse> for EndTxnRequest {
    const KIND: FaultableRequestKind = FaultableRequestKind::EndTxn;

    fn fail(self, code: Code, _: &InjectedFaultEffects) -> (EndTxnResponse, Option<Self>) {
        (EndTxnResponse::default().with_error_code(code.code()), None)
    }
}

/// Implements `FaultInjectableRequest` for the two offset commit requests, which have the same fields but distinct types.
macro_rules! offset_commit_target {
    ($request:ty, $response:ty, $topic:ty, $partition:ty) => {
        impl FaultInjectableRequest<$response> for $request {
            const KIND: FaultableRequestKind = FaultableRequestKind::OffsetCommit;

            fn has_topic(&self, name: &str) -> bool {
                self.topics.iter().any(|topic| topic.name.as_str() == name)
            }

            fn fail(
                mut self,
                code: Code,
                injected: &InjectedFaultEffects,
            ) -> ($response, Option<Self>) {
                let mut errors = <$response>::default();
                let failed_topics = self.topics.extract_if(.., |topic| {
                    injected.error_for(Some(topic.name.as_str())).is_some()
                });
                for topic in failed_topics {
                    let partitions = topic.partitions.iter().map(|partition| {
                        <$partition>::default()
                            .with_partition_index(partition.partition_index)
                            .with_error_code(code.code())
                    });
                    let response = <$topic>::default().with_partitions(partitions.collect());
                    errors.topics.push(response.with_name(topic.name));
                }
                let has_remainder = !self.topics.is_empty();
                (errors, has_remainder.then_some(self))
            }

            fn merge(errors: $response, mut response: $response) -> $response {
                response.topics.extend(errors.topics);
                response
            }
        }
    };
}

offset_commit_target!(
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetCommitResponseTopic,
    OffsetCommitResponsePartition
);
offset_commit_target!(
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
    TxnOffsetCommitResponseTopic,
    TxnOffsetCommitResponsePartition
);
