//! What a fault does to a request. `Produce` and `Fetch` call [`Session::inject`] themselves.

use super::rule::{Effect, RequestKind};
use crate::kafka::errors::Code;
use crate::kafka::fields::Unanswerable;
use crate::kafka::session::Session;
use crate::kafka::{groups, transactions};
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, EndTxnRequest, EndTxnResponse,
    HeartbeatRequest, HeartbeatResponse, OffsetCommitRequest, OffsetCommitResponse,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};

/// What is left to do for the handler of a request. The default: nothing.
#[derive(Debug, Default)]
pub struct Injected {
    pub has_fired: bool,
    error: Option<Code>,
    /// The error is for this topic alone.
    topic: Option<String>,
    pub loses_answer: bool,
}

impl Injected {
    /// The error with which the partitions of a topic are answered.
    pub fn error_for(&self, topic: Option<&str>) -> Option<Code> {
        self.error.filter(|_| self.topic.is_none() || self.topic.as_deref() == topic)
    }

    pub fn has_error(&self) -> bool {
        self.error.is_some()
    }

    /// The answer, unless it is to be lost.
    pub fn deliver<A>(&self, answer: A) -> Result<A, Unanswerable> {
        match self.loses_answer {
            true => Err(Unanswerable::NotNow("a requested fault loses the answer".into())),
            false => Ok(answer),
        }
    }
}

impl Session {
    /// Applies the first fault for a request of [`Session::client`], if there is one. `names` says whether the request
    /// has a topic.
    ///
    /// # Errors
    /// The connection is to close before the work.
    pub(in crate::kafka) async fn inject(
        &self,
        kind: RequestKind,
        names: impl Fn(&str) -> bool,
    ) -> Result<Injected, Unanswerable> {
        let Some(fault) = self.app.faults.fire(kind, &self.client, names) else {
            return Ok(Injected::default());
        };
        let disconnect = || Unanswerable::NotNow("a requested fault closes the connection".into());
        let fired = Injected { has_fired: true, ..Injected::default() };
        match fault.effect {
            Effect::Error(code) => Ok(Injected { error: Some(code), topic: fault.topic, ..fired }),
            Effect::LoseAnswer => Ok(Injected { loses_answer: true, ..fired }),
            Effect::Disconnect => Err(disconnect()),
            Effect::Delay(delay) => tokio::select! {
                () = tokio::time::sleep(delay) => Ok(fired),
                () = self.app.drain.clone().begun() => Err(disconnect()),
            },
        }
    }
}

pub async fn commit(
    session: &mut Session,
    mut asked: OffsetCommitRequest,
) -> Result<OffsetCommitResponse, Unanswerable> {
    let names = |name: &str| asked.topics.iter().any(|topic| topic.name.as_str() == name);
    let injected = session.inject(RequestKind::OffsetCommit, names).await?;
    let mut failed = Vec::new();
    asked.topics.retain(|topic| {
        let Some(code) = injected.error_for(Some(topic.name.as_str())) else { return true };
        let partitions = topic.partitions.iter().map(|partition| {
            let answer = OffsetCommitResponsePartition::default().with_error_code(code.code());
            answer.with_partition_index(partition.partition_index)
        });
        let answer = OffsetCommitResponseTopic::default().with_name(topic.name.clone());
        failed.push(answer.with_partitions(partitions.collect()));
        false
    });
    let mut answer = match injected.has_error() && asked.topics.is_empty() {
        true => OffsetCommitResponse::default(),
        false => groups::commit(session, asked).await,
    };
    answer.topics.extend(failed);
    injected.deliver(answer)
}

pub async fn commit_in_transaction(
    session: &mut Session,
    asked: TxnOffsetCommitRequest,
) -> Result<TxnOffsetCommitResponse, Unanswerable> {
    let names = |name: &str| asked.topics.iter().any(|topic| topic.name.as_str() == name);
    let injected = session.inject(RequestKind::OffsetCommit, names).await?;
    let error_for = |topic: &str| injected.error_for(Some(topic));
    injected.deliver(transactions::commit_positions(session, asked, error_for).await)
}

pub async fn heartbeat(
    session: &mut Session,
    asked: HeartbeatRequest,
) -> Result<HeartbeatResponse, Unanswerable> {
    let injected = session.inject(RequestKind::Heartbeat, |_| false).await?;
    injected.deliver(match injected.error {
        Some(code) => HeartbeatResponse::default().with_error_code(code.code()),
        None => groups::heartbeat(session, asked).await,
    })
}

pub async fn consumer_heartbeat(
    session: &mut Session,
    asked: ConsumerGroupHeartbeatRequest,
) -> Result<ConsumerGroupHeartbeatResponse, Unanswerable> {
    let injected = session.inject(RequestKind::Heartbeat, |_| false).await?;
    injected.deliver(match injected.error {
        Some(code) => ConsumerGroupHeartbeatResponse::default().with_error_code(code.code()),
        None => groups::consumer_heartbeat(session, asked).await,
    })
}

pub async fn end(
    session: &mut Session,
    asked: EndTxnRequest,
) -> Result<EndTxnResponse, Unanswerable> {
    let injected = session.inject(RequestKind::EndTxn, |_| false).await?;
    injected.deliver(match injected.error {
        Some(code) => EndTxnResponse::default().with_error_code(code.code()),
        None => transactions::end(session, asked).await,
    })
}
