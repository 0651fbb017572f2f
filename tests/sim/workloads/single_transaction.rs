//! A Kafka transaction that writes one batch, for workloads that test how other features treat transactional records.

use crate::kafka::{Answered, Client, Target, topic_name};
use duramen::log::batch::BatchBuilder;
use duramen_model::Record;
use kafka_protocol::messages::*;

/// Short, so that a transaction that is left open at the end of the load does not hold up the checks.
const TIMEOUT_MS: i32 = 10_000;

pub struct SingleTransaction {
    id: TransactionalId,
    coordinator: Target,
    producer: InitProducerIdResponse,
    /// The offset of the first record.
    pub offset: i64,
}

impl SingleTransaction {
    /// Writes the records in a new epoch, which also aborts an earlier transaction that has failed.
    pub async fn write(
        client: &mut Client,
        topic: &'static str,
        partition: usize,
        records: &[Record],
    ) -> Answered<Self> {
        let name = format!("writes-{topic}");
        let id = TransactionalId(name.clone().into());
        let coordinator = Target::Transaction(name);
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(id.clone()))
            .with_transaction_timeout_ms(TIMEOUT_MS)
            .with_producer_id((-1).into())
            .with_producer_epoch(-1);
        let producer = client.ask(&coordinator, (4, init), |it| it.error_code).await?;

        let participant = add_partitions_to_txn_request::AddPartitionsToTxnTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition as i32]);
        let add = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(id.clone())
            .with_v3_and_below_producer_id(producer.producer_id)
            .with_v3_and_below_producer_epoch(producer.producer_epoch)
            .with_v3_and_below_topics(vec![participant]);
        let code_of = |it: &AddPartitionsToTxnResponse| {
            it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        };
        client.ask(&coordinator, (3, add), code_of).await?;

        let mut batch = BatchBuilder::new()
            .with_producer(producer.producer_id.0, producer.producer_epoch, 0)
            .transactional();
        records.iter().for_each(|record| batch.push(record).unwrap());
        let offset = client.produce(9, (topic, partition), batch, Some(id.clone())).await?;
        Ok(Self { id, coordinator, producer, offset })
    }

    pub fn producer_id(&self) -> i64 {
        self.producer.producer_id.0
    }

    pub async fn end(self, client: &mut Client, is_commit: bool) -> Answered {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.id)
            .with_producer_id(self.producer.producer_id)
            .with_producer_epoch(self.producer.producer_epoch)
            .with_committed(is_commit);
        client.ask(&self.coordinator, (3, request), |it| it.error_code).await.map(drop)
    }
}
