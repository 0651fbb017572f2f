//! The Kafka front end, which lets Kafka clients use a node unmodified. `docs/build/kafka.md` lists the features.
//! Start reading at `serve.rs` and `table.rs`.
//!
//! ```text
//! serve.rs        a connection: reads requests, and writes responses in the same order
//! ├─ frame.rs     length and header of requests and responses
//! ├─ memory.rs    when a large request may be read
//! ├─ faults/      injected errors, delays and lost responses, for testing clients
//! ├─ table.rs     one row for each supported request
//! ├─ decode/      decodes a request within a bounded amount of memory
//! ├─ admin.rs     passes administrative requests on to `duramen-admin`
//! └─ produce.rs, fetch/, metadata.rs, …   one module for each other request
//! ```
//!
//! Stored batches are Kafka record batches, so they pass in and out unchanged.

pub mod admin;
mod batch_rejection;
mod brokers;
mod decode;
mod errors;
mod faults;
mod features;
mod fetch;
mod fields;
mod first_elections;
mod frame;
#[cfg(any(debug_assertions, fuzzing))]
pub mod fuzz;
mod groups;
mod leader;
mod librdkafka;
mod memory;
mod metadata;
mod misdirected;
mod offsets;
mod operations;
mod pipelines;
mod produce;
mod producer_id;
mod producers;
mod racks;
mod redirect;
mod request_window;
mod sasl;
mod serve;
mod session;
mod share;
mod table;
mod topic_defaults;
mod topic_partitions;
mod topic_uuid;
mod topics;
mod transactions;
mod versions;

pub use brokers::NamedListener;
pub use faults::KafkaFaults;
pub use serve::KafkaFrontend;
pub use session::KafkaLimits;
pub use table::PROTOCOL;
pub use topic_defaults::TopicDefaults;
