//! Writes records by key. The raft actor checks the condition of a conditional write. If the actor cannot check it
//! yet, the write waits in this module.

use super::{IN_TRANSACTION, PartitionHandle, RETRY_AFTER, WAIT_MAX};
use crate::handle::check::{check_request, invalid};
use crate::partition::table::{KeyHash, KeyLookupResult, Table};
use crate::raft::{
    IndexChanged, KeyWritePrecondition, ProposalBody, Propose, ProposeIf, UnmetPrecondition,
};
use duramen_api::confirm::confirm_leadership;
use duramen_api::keys::{KeyValueRequestError, KeyWriteOutcome, KeyWriteRequest};
use duramen_api::partition::{PartitionApi, ProduceError};
use duramen_log::batch::BatchBuilder;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

impl PartitionHandle {
    pub(in crate::handle) async fn write(
        &self,
        write: KeyWriteRequest,
    ) -> Result<KeyWriteOutcome, KeyValueRequestError> {
        let KeyWriteRequest { record, condition, producer_sequence: number } = write;
        let mut builder = BatchBuilder::new().with_limits(self.inner.limits);
        if let Some((id, sequence)) = number {
            builder = builder.with_producer(id, 0, sequence);
        }
        builder.push(&record).map_err(invalid)?;
        let batch = builder.finish().expect("it holds a record");
        let bytes = batch.len_bytes();
        check_request(&self.inner.limits, bytes)?;
        self.check_memory(|| bytes)?;
        let Some(condition) = condition else {
            return Ok(KeyWriteOutcome::Stored(
                self.propose(ProposalBody::Resumed(batch), bytes)?.await?,
            ));
        };
        let table = self.table_for_conditions()?;
        let key = KeyHash::of(record.key.as_deref().unwrap_or_default());
        let until = Instant::now() + WAIT_MAX;
        loop {
            self.check_writable()?;
            let body = self.apply_record_rules(ProposalBody::Resumed(batch.clone()))?;
            let (reply, pending) = self.ack_channel();
            let thread = self.inner.raft.watch_thread();
            let (unmet, unmet_receiver) = oneshot::channel();
            let propose =
                Propose { body, bytes, answer: reply, permit: self.admit(bytes)?, position: None };
            self.send_proposal(ProposeIf {
                propose,
                precondition: Box::new(KeyWritePrecondition { key, condition, unmet }),
            })?;
            match thread.receive(unmet_receiver).await {
                None => return Ok(KeyWriteOutcome::Stored(pending.await?)),
                Some(UnmetPrecondition { found: Some(KeyLookupResult::Known(current)), term }) => {
                    let confirmed = confirm_leadership(self, term).await;
                    confirmed
                        .map_err(|_| retriable_error("no majority has confirmed this leader"))?;
                    return Ok(KeyWriteOutcome::Conflict(current));
                }
                Some(_) => self.until_known(table, key, until).await?,
            }
        }
    }

    /// Tells the raft actor that the table's index has changed, because proposals may be waiting for the index.
    pub fn index_changed(&self) {
        // A failure to send is ignored, because a raft actor that is down has no waiting proposals.
        let _ = self.inner.raft.complete(IndexChanged);
    }

    fn table_for_conditions(&self) -> Result<&Table, KeyValueRequestError> {
        if self.has_plugins() {
            let reason = "this table has plugins, which may change keys, so it takes no conditional writes: write \
                       without a condition, or remove the topic's plugins";
            return Err(KeyValueRequestError::NoConditions(reason.into()));
        }
        let table = self.inner.published.table();
        Ok(table.ok_or_else(|| {
            retriable_error("the replica has not learnt yet that its topic is a table")
        })?)
    }

    async fn until_known(
        &self,
        table: &Table,
        key: KeyHash,
        until: Instant,
    ) -> Result<(), KeyValueRequestError> {
        let mut changes = table.changes();
        loop {
            changes.mark_unchanged();
            let start = self.inner.published.deleted_before();
            let reason = match table.look_up(key, self.high_watermark(), start) {
                Some(KeyLookupResult::Known(_)) if Instant::now() < until => return Ok(()),
                Some(KeyLookupResult::Known(_) | KeyLookupResult::InTransaction) => IN_TRANSACTION,
                Some(KeyLookupResult::Behind) | None => "the index of keys is being built",
            };
            if let Some((reason, advice)) = table.status().state.trouble() {
                let message = format!(
                    "the partition's leader cannot evaluate conditions, because {reason}; {advice}"
                );
                return Err(KeyValueRequestError::NoConditions(message));
            }
            if Instant::now() >= until || timeout_at(until, changes.changed()).await.is_err() {
                return Err(retriable_error(reason).into());
            }
        }
    }
}

fn retriable_error(reason: &str) -> ProduceError {
    let message = format!("{reason}; nothing was stored: try again");
    ProduceError::Restarting { message, retry_after: RETRY_AFTER }
}
