//! The interface to the handlers of administrative requests, which are in `duramen-admin`. Those requests are still
//! listed in this crate's request table, so their permissions are checked before they reach a handler.
//!
//! This module also re-exports everything that those handlers need from the Kafka port.

pub use super::brokers::{broker_id, split};
pub use super::errors::{
    Code, KafkaError, OK, code_and_text, control_error_code, denial_error_code, read_error_code,
    topic_error_code,
};
pub use super::fields::FatalRequestError;
pub use super::frame::KafkaRequest;
pub use super::groups::GroupClientConnection;
pub use super::metadata::epoch;
pub use super::sasl::mechanisms;
pub use super::session::KafkaSession;
pub use super::share::{share_rejection, unexpected};
pub use super::table::{KafkaApiSpec, KafkaResponseFuture};
pub use super::topic_partitions::PARTITIONS_MAX;

/// Serves an administrative request, once all earlier requests of the connection have their responses.
pub type AdminHandler = for<'s> fn(
    &'s mut KafkaSession,
    KafkaRequest,
    &'static KafkaApiSpec,
) -> KafkaResponseFuture<'s>;

/// Passes a request to the port's [`AdminHandler`].
pub(super) fn dispatch_admin<'s>(
    session: &'s mut KafkaSession,
    request: KafkaRequest,
    api: &'static KafkaApiSpec,
) -> KafkaResponseFuture<'s> {
    let handler = session.app.admin;
    handler(session, request, api)
}
