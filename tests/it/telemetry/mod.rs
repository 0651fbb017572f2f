//! What operators may rely on: documented metrics, traces that span client, front end,
//! log and flush, and a node that works the same without a collector.

pub mod collector;
pub mod metrics;
mod traces;
