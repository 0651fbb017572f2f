//! The requests of a producer. It uses the protocol of KIP-890, in which a late request cannot affect a later
//! transaction.

use super::offsets::metadata_of;
use crate::kafka::{Answered, Client, Target, group_id, topic_name};
use duramen::log::batch::{BatchBuilder, Compression};
use duramen_model::Record;
use kafka_protocol::messages::*;
use std::collections::BTreeMap;

/// Longer than any run, so that only requests end transactions.
const TIMEOUT_MS: i32 = 30 * 60 * 1000;
/// The version of `EndTxn` that raises the epoch, and an earlier one.
pub const END_VERSION: i16 = 5;
pub const OLD_END_VERSION: i16 = 3;

/// A producer in one epoch.
#[derive(Debug, Clone)]
pub struct Producer {
    pub transactional_id: Option<String>,
    pub id: i64,
    pub epoch: i16,
    /// The next sequence number, by topic and partition.
    sequences: BTreeMap<(&'static str, usize), i32>,
}

impl Producer {
    pub fn idempotent(id: i64) -> Self {
        Self { transactional_id: None, id, epoch: 0, sequences: BTreeMap::new() }
    }

    /// Creates a producer that has yet to call [`Self::init`].
    pub fn transactional(transactional_id: String) -> Self {
        Self {
            transactional_id: Some(transactional_id),
            id: -1,
            epoch: -1,
            sequences: BTreeMap::new(),
        }
    }

    fn name(&self) -> Option<TransactionalId> {
        self.transactional_id.clone().map(|id| TransactionalId(id.into()))
    }

    fn coordinator(&self) -> Target {
        Target::Transaction(self.transactional_id.clone().unwrap())
    }

    fn in_epoch(&self, id: ProducerId, epoch: i16) -> Self {
        Self { id: id.0, epoch, sequences: BTreeMap::new(), ..self.clone() }
    }

    /// Aborts the open transaction, if any. Returns the producer in its next epoch.
    pub async fn init(&self, client: &mut Client) -> Answered<Self> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(self.name())
            .with_transaction_timeout_ms(TIMEOUT_MS)
            .with_producer_id(self.id.into())
            .with_producer_epoch(self.epoch);
        let response = client.ask(&self.coordinator(), (4, request), |it| it.error_code).await?;
        Ok(self.in_epoch(response.producer_id, response.producer_epoch))
    }

    /// Commits or aborts. With [`END_VERSION`], it returns the producer in its next epoch.
    pub async fn end(&self, client: &mut Client, version: i16, is_commit: bool) -> Answered<Self> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.name().unwrap())
            .with_producer_id(self.id.into())
            .with_producer_epoch(self.epoch)
            .with_committed(is_commit);
        let response =
            client.ask(&self.coordinator(), (version, request), |it| it.error_code).await?;
        Ok(self.in_epoch(response.producer_id, response.producer_epoch))
    }

    /// Writes one batch, and returns its offset.
    pub async fn write(
        &mut self,
        client: &mut Client,
        partition: (&'static str, usize),
        records: &[Record],
        compression: Compression,
    ) -> Answered<i64> {
        let mut batch = BatchBuilder::new().with_compression(compression).with_producer(
            self.id,
            self.epoch,
            self.sequences.get(&partition).copied().unwrap_or(0),
        );
        if self.transactional_id.is_some() {
            batch = batch.transactional();
        }
        records.iter().for_each(|record| batch.push(record).unwrap());
        let offset = client.produce(12, partition, batch, self.name()).await?;
        *self.sequences.entry(partition).or_default() += records.len() as i32;
        Ok(offset)
    }

    pub async fn commit_offset(
        &self,
        client: &mut Client,
        group: &str,
        (topic, index): (&str, usize),
        offset: i64,
    ) -> Answered {
        let partition = txn_offset_commit_request::TxnOffsetCommitRequestPartition::default()
            .with_partition_index(index as i32)
            .with_committed_offset(offset)
            .with_committed_metadata(Some(metadata_of(group).into()));
        let topic = txn_offset_commit_request::TxnOffsetCommitRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.name().unwrap())
            .with_producer_id(self.id.into())
            .with_producer_epoch(self.epoch)
            .with_group_id(group_id(group))
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic]);
        let target = Target::Group(group.into());
        client
            .ask(&target, (5, request), |it| it.topics[0].partitions[0].error_code)
            .await
            .map(drop)
    }
}
