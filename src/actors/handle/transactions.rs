//! Proposes transactional batches and markers, and reports a partition's transactions and producers.

use super::check::{check_request, invalid};
use super::{PartitionHandle, RETRY_AFTER};
use crate::raft::{BatchTransactionInfo, ListProducers, ProposalBody};
use bytes::Bytes;
use duramen_api::partition::{PartitionApi, PendingAck, ProduceError, ReadError};
use duramen_api::producers::{Marker, OpenTransaction, ProducerState};
use duramen_log::batch::validate_transactional;
use tokio::sync::oneshot;

impl PartitionHandle {
    pub(super) fn propose_claimed(
        &self,
        raw: Bytes,
        claim: BatchTransactionInfo,
    ) -> Result<PendingAck, ProduceError> {
        check_request(&self.inner.limits, raw.len())?;
        let batch = validate_transactional(raw, &self.inner.limits).map_err(invalid)?;
        if batch.batch_count() > 1 {
            let message =
                "a transactional batch goes alone in its request: send one request for each";
            return Err(ProduceError::Invalid { message: message.into() });
        }
        let bytes = batch.len_bytes();
        self.propose(ProposalBody::Transactional(batch, claim), bytes)
    }

    pub(super) fn end_transaction(&self, marker: Marker) -> Result<PendingAck, ProduceError> {
        let batch =
            marker.to_batch(self.inner.clock.wall()).ok_or_else(|| ProduceError::Invalid {
                message: format!(
                    "{marker:?} has a negative id or epoch, or a number outside 1 to {}",
                    i32::MAX
                ),
            })?;
        let bytes = batch.len_bytes();
        self.propose(ProposalBody::Marker(batch), bytes)
    }

    pub(crate) fn is_open(&self, producer_id: i64, epoch: i16) -> bool {
        self.inner.published.transactions().view().is_some_and(|view| {
            let found = view.open.binary_search_by_key(&producer_id, |open| open.producer_id);
            found.is_ok_and(|at| view.open[at].epoch == epoch)
        })
    }

    pub(super) fn list_open(&self) -> Vec<OpenTransaction> {
        let view = self.inner.published.transactions().view();
        let mut open = view.map(|view| view.open.to_vec()).unwrap_or_default();
        open.sort_unstable_by_key(|open| open.first_offset);
        open
    }

    /// Returns the age of an open transaction.
    pub fn age_ms(&self, open: &OpenTransaction) -> i64 {
        self.inner.clock.wall().0.saturating_sub(open.since.0)
    }

    pub(super) async fn list_producers(&self) -> Result<Vec<ProducerState>, ReadError> {
        self.readable()?;
        let unavailable = |message| ReadError::unavailable(message, RETRY_AFTER);
        let (response_tx, response_rx) = oneshot::channel();
        let thread = self.inner.raft.watch_thread();
        let sent = self.inner.raft.tell(ListProducers { answer: response_tx });
        sent.map_err(|refused| unavailable(refused.to_string()))?;
        let producers = thread.receive(response_rx).await;
        producers.ok_or_else(|| unavailable("the partition is being recovered".into()))
    }
}
