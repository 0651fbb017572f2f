//! The infrastructure shared by all front ends: listeners, the TLS handshake, the connection table, authentication, the
//! memory of requests and responses, and draining. Start reading at `listener.rs` and `authenticator/mod.rs`.

mod acceptor;
pub mod authenticator;
pub mod bound_socket;
pub mod browser;
pub mod call_limit;
mod certificate_watch;
pub mod clients;
pub mod connections;
pub mod counted;
pub(crate) mod denials;
pub mod drain;
pub mod drain_on_drop;
pub mod floods;
pub mod handshake;
pub mod listener;
pub mod per_thread;
pub mod proxy;
pub mod quota;
pub mod request_body;
pub mod response_memory;
pub mod shards;
mod sources;
pub mod stream;
mod takeover;
