//! Appends the results of finished messages to their topics. The leader of a shard does so as an idempotent producer,
//! and numbers the results in the shard's log: one that is sent again after a crash is stored once.

use super::hosts::Hosts;
use super::topics::NodeTopics;
use crate::api::partition::{PendingAck, ProduceError, SequenceFault};
use crate::api::queue::ToProduce;
use crate::frontends::route::{NotTaken, Route, ToAppend};
use crate::log::batch::BatchBuilder;
use crate::model::{Chance, Record, with_causes};
use crate::services::host::ServiceHandle;
use crate::services::queue::{Answer, Outgoing, Request, Shard};
use futures_util::future::join_all;
use slog::{Logger, warn};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// How often a leader looks for results that an earlier leader has left, and tries again what failed.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a leader may take to answer. Then the result is sent again, with the same number.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Keeps the ids of these producers apart from other numbers that are drawn from small seeds.
const PRODUCERS: u64 = 0x7175_6575_6500_0000;

/// See the module.
#[derive(Clone)]
pub(super) struct QueueResults {
    pub hosts: Arc<Hosts<Shard>>,
    pub route: Route<NodeTopics>,
    /// A message was finished with a result.
    pub wanted: Arc<Notify>,
    pub logger: Logger,
}

impl QueueResults {
    /// Appends results for as long as the node runs.
    pub async fn run(self) {
        loop {
            let hosts = self.hosts.all();
            let appended = join_all(hosts.iter().map(|host| self.append_next(host))).await;
            if appended.contains(&true) {
                continue;
            }
            tokio::select! {
                () = self.wanted.notified() => {}
                () = tokio::time::sleep(LOOK_INTERVAL) => {}
            }
        }
    }

    /// Appends the next results of a shard. Returns whether there may be more to do at once.
    async fn append_next(&self, host: &ServiceHandle<Shard>) -> bool {
        // Only then is a topic that is not there a deleted one.
        if !self.route.topics.control().is_current() {
            return false;
        }
        // An error means that another node leads the shard.
        let Ok(Answer::Outgoing(next)) = host.ask(Request::Outgoing).await else { return false };
        let pending: Vec<_> = next.iter().map(|outgoing| self.append(outgoing)).collect();
        let (mut appended, mut forgotten, mut failed) = (Vec::new(), Vec::new(), BTreeSet::new());
        for (outgoing, pending) in next.iter().zip(pending) {
            let ToProduce { topic, partition, .. } = outgoing.produce;
            let outcome = match pending {
                Ok(Some(pending)) => {
                    let answered = tokio::time::timeout(ANSWER_MAX, pending).await;
                    let answered = answered.unwrap_or(Err(ProduceError::Deadline));
                    answered.map(drop).map_err(NotTaken::from)
                }
                Ok(None) => Ok(()),
                Err(error) => Err(error),
            };
            // Only the first failure of a partition counts: a result that may be stored must keep its number.
            if outcome.is_err() && !failed.insert((topic, partition)) {
                continue;
            }
            match outcome {
                Ok(()) => appended.push(outgoing.id.xid),
                Err(NotTaken::Produce(ProduceError::Sequence {
                    fault: SequenceFault::Forgotten,
                    ..
                })) => forgotten.push((topic, partition)),
                // It would never be accepted, and those behind it wait.
                Err(NotTaken::Produce(
                    error @ (ProduceError::Denied { .. }
                    | ProduceError::Invalid { .. }
                    | ProduceError::TooLarge { .. }),
                )) => {
                    warn!(self.logger, "the result of a message is lost: its topic rejects it";
                        "topic" => topic, "partition" => partition, "message" => %outgoing.id,
                        "error" => with_causes(&error));
                    appended.push(outgoing.id.xid);
                    forgotten.push((topic, partition));
                }
                Err(error) => {
                    warn!(self.logger, "the result of a message is not appended yet";
                        "topic" => topic, "partition" => partition, "error" => with_causes(&error));
                }
            }
        }
        let is_progress = !appended.is_empty() || !forgotten.is_empty();
        if is_progress {
            let _ = host.ask(Request::Appended(appended, forgotten)).await;
        }
        is_progress
    }

    /// Begins to append a result; `None` if its topic was deleted.
    fn append(
        &self,
        Outgoing { id, produce, at, sequence: (epoch, sequence) }: &Outgoing,
    ) -> Result<Option<PendingAck>, NotTaken> {
        let catalogue = self.route.topics.control().catalogue();
        let topic = catalogue.topics.iter().find(|(_, topic)| topic.id.0 == produce.topic);
        let Some((name, _)) = topic else {
            warn!(self.logger, "the result of a message is lost: its topic was deleted";
                "topic" => produce.topic, "message" => %id);
            return Ok(None);
        };
        let producer = (Chance::new(PRODUCERS ^ u64::from(id.shard)).next_u64() >> 1) as i64;
        let mut batch = BatchBuilder::new().with_producer(producer, *epoch, *sequence);
        let record = Record {
            key: produce.key.clone(),
            value: produce.value.clone(),
            timestamp: *at,
            headers: Vec::new(),
        };
        // A result was small enough for the shard's log.
        let batch = batch.push(&record).ok().and_then(|()| batch.finish());
        let Some(batch) = batch else { return Ok(None) };
        let what = ToAppend::Batches(batch.into_bytes());
        let forward_for = Some(produce.on_behalf_of.as_str());
        self.route.append(name.as_str(), produce.partition, what, forward_for, None).map(Some)
    }
}
