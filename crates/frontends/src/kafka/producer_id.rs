//! `InitProducerId`: the id under which a producer numbers its batches, so that each is stored once.

use super::session::KafkaSession;
use super::transactions;
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse};

/// Generates a producer id from the top 63 bits of a version 4 UUID, 59 of which are random. That makes ids unique in
/// practice, so nothing has to be stored.
pub async fn handle_init_producer_id(
    session: &mut KafkaSession,
    asked: InitProducerIdRequest,
) -> InitProducerIdResponse {
    if let Some(id) = &asked.transactional_id {
        return transactions::init(session, id, &asked).await;
    }
    let id = (uuid::Uuid::new_v4().as_u128() >> 65) as i64;
    InitProducerIdResponse::default().with_producer_id(id.into()).with_producer_epoch(0)
}
