//! What clients may rely on at the front ends, over real sockets, with a partition in
//! memory whose failures and pauses the test chooses.

#![allow(clippy::unwrap_used, reason = "helpers of tests fail like tests")]

mod browsers;
mod echo;
mod forwarding;
mod grpc_duramen;
mod grpc_keys;
mod grpc_port;
mod grpc_proglog;
mod http_people;
mod http_port;
mod http_proglog;
mod http_records;
mod http_server;
mod http_spread;
pub mod kafka;
mod kafka_admin;
pub mod kafka_answers;
pub mod kafka_consumers;
mod kafka_create;
mod kafka_faults;
pub mod kafka_fetch;
pub mod kafka_groups;
mod kafka_listeners;
pub mod kafka_operators;
mod kafka_producers;
pub mod kafka_settings;
pub mod kafka_shares;
pub mod kafka_transactions;
mod limits;
mod links;
pub mod memory;
mod peer_links;
mod peer_nodes;
mod peers;
mod quotas;
mod raw_http2;
mod resets;
mod response_memory;
pub mod server;
mod topics;
mod unfinished;
