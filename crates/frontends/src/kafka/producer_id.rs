//! Handles `InitProducerId`, which gives a producer the id that partitions use to deduplicate its batches.

use super::session::KafkaSession;
use super::transactions;
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse};

/// Handles `InitProducerId`. A request with a transactional id goes to the transaction coordinator.
///
/// Any other producer gets the top 63 bits of a version 4 UUID as its id. Because 59 of those bits are random, ids are
/// unique in practice, and the node need not store which ones it has issued.
pub async fn handle_init_producer_id(
    session: &mut KafkaSession,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    if let Some(id) = &request.transactional_id {
        return transactions::init(session, id, &request).await;
    }
    let id = (uuid::Uuid::new_v4().as_u128() >> 65) as i64;
    InitProducerIdResponse::default().with_producer_id(id.into()).with_producer_epoch(0)
}
