//! Enlists the partitions of a `Produce` request. A batch opens a transaction in its partition only with the number
//! that the coordinator gives, so a late batch cannot open one that nothing ends.

use super::code;
use crate::kafka::errors::Code;
use crate::kafka::session::Session;
use duramen_api::partition::PartitionApi;
use duramen_api::topics::Found;
use duramen_api::transactions::{Enlist, Participant, Producer, TransactionError};
use duramen_metadata::access::Action;
use duramen_model::batch::BatchHeader;

/// The producer of a batch, if the batch is part of a transaction.
pub fn transactional_producer(batch: &[u8]) -> Option<Producer> {
    let header = BatchHeader::parse(batch).ok().filter(BatchHeader::is_transactional)?;
    Some(Producer { id: header.producer_id, epoch: header.producer_epoch })
}

impl Session {
    /// The participant to enlist before a batch is proposed. `None` if the batch joins the transaction that is open
    /// there, or if the attempt to propose it will fail anyway.
    pub(in crate::kafka) fn to_enlist(
        &self,
        topic: &str,
        index: i32,
        producer: Producer,
    ) -> Result<Option<Participant>, Code> {
        let found = u32::try_from(index).ok().map(|index| self.app.topics.partition(topic, index));
        let may = self.auth.may(Action::Produce, topic);
        let Some(Ok(Found::Here(here))) = found.filter(|_| may) else { return Ok(None) };
        // Anybody who reads the topic learns the producer id. Only the coordinator knows whose it is.
        let is_accepted = !self.auth.is_judged() || self.producers.0.contains_key(&producer.id);
        if is_accepted && here.has_open_transaction(producer.id, producer.epoch) {
            return Ok(None);
        }
        if here.is_follower() {
            return Err(Code::NotLeaderOrFollower);
        }
        self.participant(topic, index).map(Some).map_err(of_batch)
    }

    /// Checks the rules for the id, and enlists the participants, if any. Returns the transaction's number.
    pub(in crate::kafka) async fn enlist(
        &mut self,
        id: &str,
        enlist: Enlist,
    ) -> Result<Option<u32>, (Code, String)> {
        let by = self.requester(id).map_err(|code| (of_batch(code), code.to_string()))?;
        if enlist.participants.is_empty() {
            return Ok(None);
        }
        let producer_id = enlist.producer.id;
        let enlisted = async { self.transactions()?.enlist(id, enlist, by).await }.await;
        let number = enlisted.map_err(|error: TransactionError| {
            self.note_refusal(id, error);
            (of_batch(code(error, false)), error.to_string())
        })?;
        self.producers.number_mut(producer_id);
        Ok(Some(number))
    }
}

/// Producers do not expect a coordinator's retriable codes for a batch. After this one they send it again.
fn of_batch(code: Code) -> Code {
    match code {
        Code::ConcurrentTransactions
        | Code::CoordinatorLoadInProgress
        | Code::CoordinatorNotAvailable
        | Code::NotCoordinator => Code::NotEnoughReplicas,
        code => code,
    }
}
