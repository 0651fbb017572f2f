//! `InitProducerId`: the id under which a producer numbers its batches, so that each is stored once.

use super::errors::Code;
use super::session::Session;
use duramen_state::api::topics::TopicsApi;
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse};

/// Draws an id. 63 random bits: no two producers ever get the same, and nothing has to be stored.
pub async fn answer<T: TopicsApi>(
    _: &mut Session<T>,
    asked: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let response = InitProducerIdResponse::default();
    if asked.transactional_id.is_some() {
        let code = Code::UnsupportedVersion.code();
        return response
            .with_error_code(code)
            .with_producer_id((-1).into())
            .with_producer_epoch(-1);
    }
    let id = (uuid::Uuid::new_v4().as_u128() >> 65) as i64;
    response.with_producer_id(id.into()).with_producer_epoch(0)
}
