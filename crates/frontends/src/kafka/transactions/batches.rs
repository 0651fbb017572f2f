//! Adds (enlists) the partitions of a `Produce` request to the producer's transaction.
//!
//! The coordinator gives each transaction of a producer a number, and a batch needs that number to open the transaction
//! in its partition. This prevents a delayed batch from opening a transaction that the coordinator would never end.

use super::code;
use crate::kafka::errors::Code;
use crate::kafka::session::KafkaSession;
use duramen_api::partition::PartitionApi;
use duramen_api::topics::LocalOrRemotePartition;
use duramen_api::transactions::{
    AddTxnParticipantsRequest, ProducerIdAndEpoch, TransactionError, TransactionParticipant,
};
use duramen_metadata::access::Action;
use duramen_model::batch::BatchHeader;

/// Returns a batch's producer, if the batch is transactional.
pub fn transactional_producer(batch: &[u8]) -> Option<ProducerIdAndEpoch> {
    let header = BatchHeader::parse(batch).ok().filter(BatchHeader::is_transactional)?;
    Some(ProducerIdAndEpoch { id: header.producer_id, epoch: header.producer_epoch })
}

impl KafkaSession {
    /// Returns the partition as a participant if it must be enlisted in the producer's transaction before a batch is
    /// proposed. Returns `None` if the transaction is already open in the partition, or if the batch will fail anyway.
    pub(in crate::kafka) fn to_enlist(
        &self,
        topic: &str,
        index: i32,
        producer: ProducerIdAndEpoch,
    ) -> Result<Option<TransactionParticipant>, Code> {
        let found = u32::try_from(index).ok().map(|index| self.app.topics.partition(topic, index));
        if !self.auth.may(Action::Produce, topic) {
            return Ok(None);
        }
        let Some(Ok(LocalOrRemotePartition::Here(here))) = found else { return Ok(None) };
        // With access control, only skip the coordinator if it has already accepted this producer on this connection.
        // Anybody who reads the topic can learn a producer id, and only the coordinator knows who owns it.
        let is_accepted =
            !self.auth.is_access_control_on() || self.producers.0.contains_key(&producer.id);
        if is_accepted && here.has_open_transaction(producer.id, producer.epoch) {
            return Ok(None);
        }
        if here.is_follower() {
            return Err(Code::NotLeaderOrFollower);
        }
        self.participant(topic, index).map(Some).map_err(batch_error_code)
    }

    /// Checks the ACLs for the transactional id, and adds the participants to its transaction. Returns the
    /// transaction's number, or `None` if the request has no participants.
    pub(in crate::kafka) async fn enlist(
        &mut self,
        id: &str,
        enlist: AddTxnParticipantsRequest,
    ) -> Result<Option<u32>, (Code, String)> {
        let by = self.requester(id).map_err(|code| (batch_error_code(code), code.to_string()))?;
        if enlist.participants.is_empty() {
            return Ok(None);
        }
        let producer_id = enlist.producer.id;
        let enlisted = async { self.transactions()?.enlist(id, enlist, by).await }.await;
        let number = enlisted.map_err(|error: TransactionError| {
            self.audit_rejection(id, error);
            (batch_error_code(code(error, false)), error.to_string())
        })?;
        self.producers.number_mut(producer_id);
        Ok(Some(number))
    }
}

/// Converts a transaction coordinator's error code for use in a `Produce` response. Producers do not expect the
/// coordinator's retriable codes there, so those become `NOT_ENOUGH_REPLICAS`, which makes them resend the batch.
fn batch_error_code(code: Code) -> Code {
    match code {
        Code::ConcurrentTransactions
        | Code::CoordinatorLoadInProgress
        | Code::CoordinatorNotAvailable
        | Code::NotCoordinator => Code::NotEnoughReplicas,
        code => code,
    }
}
