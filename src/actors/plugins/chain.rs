//! Passes the records of a produce request through each of the topic's plugins, in the configured order.

use super::{Plugin, Plugins};
use crate::handle::invalid;
use crate::raft::{BatchTransactionInfo, ProposalBody};
use duramen_api::partition::ProduceError;
use duramen_api::plugins::PluginError;
use duramen_client::wire::plugin::{PluginConnection, PluginDecision};
use duramen_log::batch::{self, BatchBuilder, BatchError, BatchLimits, ValidBatches};
use duramen_model::released_texts::THE_PLUGIN;
use duramen_model::{Record, TopicName};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// After a plugin call fails, queued requests and those that arrive within this time get the same error without a call.
/// They then neither wait for a hung plugin one by one, nor overtake the failed request before its producer retries it.
/// If the topic skips unavailable plugins, no request fails, so only a timeout starts this pause.
pub(super) const FAILURE_BACKOFF: Duration = Duration::from_millis(100);
/// The time for which `duramen explain` reports a plugin failure, unless a call to that plugin succeeds sooner.
const FAILURE_RECENT: Duration = Duration::from_secs(60);
/// The maximum number of records in a request that goes through plugins. This bounds memory use, because a record that
/// takes a few bytes in a batch can take hundreds once it is decoded.
const RECORDS_MAX: u32 = 200_000;

/// The sequence of plugins that process a partition's records before they are stored.
#[derive(Debug)]
pub struct Chain {
    /// All plugins of the node.
    pub plugins: Arc<Plugins>,
    /// The names of the topic's plugins.
    pub names: Vec<String>,
    /// Topic and partition.
    pub place: (TopicName, u32),
    /// The timeout of each call to a plugin.
    pub deadline: Duration,
    /// Whether an unavailable plugin is skipped, so that the records are stored without passing through it.
    pub skips: bool,
    /// The limits of the partition's batches.
    pub limits: BatchLimits,
    /// The plugins whose last call failed.
    pub failures: Mutex<BTreeMap<String, Failure>>,
}

/// A failed call to a plugin.
#[derive(Debug)]
pub struct Failure {
    at: Instant,
    error: PluginError,
    /// Whether this failure suspends calls to the plugin for [`FAILURE_BACKOFF`].
    pauses: bool,
}

impl Chain {
    /// Runs the plugins on a request, and returns the body to store. Batches that no plugin changes keep their bytes.
    pub(super) async fn apply(
        &self,
        body: ProposalBody,
        arrived_at: Instant,
    ) -> Result<ProposalBody, ProduceError> {
        if self.names.is_empty() {
            return Ok(body);
        }
        let mut claim = BatchTransactionInfo::default();
        let (batches, as_body): (_, fn(ValidBatches, BatchTransactionInfo) -> ProposalBody) =
            match body {
                ProposalBody::Records(mut records) => {
                    self.transform(&mut records, arrived_at).await?;
                    return Ok(ProposalBody::Records(records));
                }
                ProposalBody::Batches(batches) => {
                    (batches, |batches, _| ProposalBody::Batches(batches))
                }
                ProposalBody::Resumed(batches) => {
                    (batches, |batches, _| ProposalBody::Resumed(batches))
                }
                ProposalBody::Transactional(batch, claimed) => {
                    claim = claimed;
                    (batch, ProposalBody::Transactional)
                }
                unchanged @ (ProposalBody::Copied(_) | ProposalBody::Marker(_)) => {
                    return Ok(unchanged);
                }
            };
        if batches.record_count() > RECORDS_MAX {
            let message = format!(
                "a topic with plugins takes at most {RECORDS_MAX} records in a request; send smaller batches"
            );
            return Err(ProduceError::too_large(message));
        }
        let decoded = batch::records(batches.bytes().clone(), self.limits);
        let records: Result<_, _> = decoded.map(|item| item.map(|(_, record)| record)).collect();
        let mut records = records.map_err(invalid)?;
        if !self.transform(&mut records, arrived_at).await? {
            return Ok(as_body(batches, claim));
        }
        rebuild(&batches, &records, self.limits)
            .map(|batches| as_body(batches, claim))
            .map_err(invalid)
    }

    /// Runs the records through all plugins, and returns whether any plugin changed them.
    async fn transform(
        &self,
        records: &mut Vec<Record>,
        arrived_at: Instant,
    ) -> Result<bool, ProduceError> {
        let mut is_changed = false;
        for name in &self.names {
            let verdict = self.call_plugin(name, records, arrived_at).await;
            if let Ok(plugin) = self.plugins.get(name) {
                count(plugin, &verdict);
            }
            match verdict {
                Ok(PluginDecision::Accepted) => {}
                Ok(PluginDecision::Changed(changed)) => (*records, is_changed) = (changed, true),
                Ok(PluginDecision::Rejected(reason)) => {
                    let message = format!("{THE_PLUGIN}{name} rejects the records: {reason}");
                    return Err(ProduceError::RejectedByPlugin { message });
                }
                Err(_) if self.skips => {}
                Err(error) => {
                    let message = format!("nothing was stored, because {error}");
                    return Err(ProduceError::Restarting { message, retry_after: FAILURE_BACKOFF });
                }
            }
        }
        Ok(is_changed)
    }

    async fn call_plugin(
        &self,
        name: &str,
        records: &[Record],
        arrived_at: Instant,
    ) -> Result<PluginDecision, PluginError> {
        let is_paused = |last: &&Failure| last.pauses && arrived_at < last.at + FAILURE_BACKOFF;
        if let Some(last) = self.failures().get(name).filter(is_paused) {
            return Err(last.error.clone());
        }
        let (topic, partition) = &self.place;
        let call = |to: PluginConnection| to.transform(topic.as_str(), *partition, records);
        let start_wait = if self.skips { Duration::ZERO } else { self.deadline };
        let started_at = Instant::now();
        let verdict =
            async { self.plugins.get(name)?.call(start_wait, self.deadline, call).await }.await;
        match &verdict {
            Ok(_) => self.failures().remove(name),
            Err(error) => {
                // If the topic skips unavailable plugins, records are stored unchecked while calls are paused. Pause
                // only after a timeout in that case, so that one bad request cannot disable the plugin for others.
                let pauses = !self.skips || started_at.elapsed() >= self.deadline;
                self.failures().insert(
                    name.into(),
                    Failure { at: Instant::now(), error: error.clone(), pauses },
                )
            }
        };
        verdict
    }

    /// If a plugin has failed recently, describes the failure and its effect on records.
    pub fn trouble(&self) -> Option<String> {
        let failures = self.failures();
        let Failure { error, .. } =
            failures.values().find(|last| last.at.elapsed() < FAILURE_RECENT)?;
        let outcome = if self.skips { "stored unchecked" } else { "rejected" };
        Some(format!("records are {outcome}, because {error}"))
    }

    fn failures(&self) -> MutexGuard<'_, BTreeMap<String, Failure>> {
        self.failures.lock()
    }
}

fn count(plugin: &Plugin, verdict: &Result<PluginDecision, PluginError>) {
    match verdict {
        Ok(PluginDecision::Accepted | PluginDecision::Changed(_)) => plugin.accepted.one(),
        Ok(PluginDecision::Rejected(_)) => plugin.rejected.one(),
        Err(_) => plugin.unavailable.one(),
    }
}

/// Rebuilds `batches` with the `records` that the plugins returned. Each batch keeps its codec, transaction, producer
/// and sequence number, so that a producer's retry is still recognised as a duplicate.
fn rebuild(
    batches: &ValidBatches,
    records: &[Record],
    limits: BatchLimits,
) -> Result<ValidBatches, BatchError> {
    let mut records = records.iter();
    let mut rebuilt = Vec::new();
    for (header, bytes) in batches.batches() {
        let mut builder =
            BatchBuilder::new().with_limits(limits).with_compression(header.compression()?);
        if let Some(of) = batch::producers_of(&bytes).next() {
            builder = builder.with_producer(of.producer_id, of.epoch, of.first_sequence);
        }
        if header.is_transactional() {
            builder = builder.transactional();
        }
        for record in records.by_ref().take(header.record_count as usize) {
            builder.push(record)?;
        }
        rebuilt.extend(builder.finish());
    }
    Ok(ValidBatches::join(rebuilt).expect("there are as many records as in the valid batches"))
}
