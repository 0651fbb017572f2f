//! The interface to the handlers of administrative requests, which are in `duramen-admin`. Those requests are still
//! listed in this crate's request table, so their permissions are checked before they reach a handler.
//!
//! The re-exports are all that those handlers use of the Kafka port.

pub use super::brokers::{broker_id, split};
pub use super::errors::{
    Code, KafkaError, OK, code_and_text, of_control, of_denied, of_read, of_topic,
};
pub use super::fields::Unanswerable;
pub use super::frame::Request;
pub use super::groups::Connection;
pub use super::metadata::epoch;
pub use super::sasl::mechanisms;
pub use super::session::Session;
pub use super::share::{refusal as share_refusal, unexpected};
pub use super::table::{Answering, Api};
pub use super::topic_partitions::PARTITIONS_MAX;

/// Serves an administrative request, once all earlier requests of the connection have their responses.
pub type AdminHandler = for<'s> fn(&'s mut Session, Request, &'static Api) -> Answering<'s>;

/// Passes a request to the port's [`AdminHandler`].
pub(super) fn pass_on<'s>(
    session: &'s mut Session,
    request: Request,
    api: &'static Api,
) -> Answering<'s> {
    let handler = session.app.admin;
    handler(session, request, api)
}
