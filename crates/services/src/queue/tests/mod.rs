//! Tests of a shard without a node: messages, time and the log are plain values.

mod failures;
mod messages;
mod random;
mod results;
mod shards;
mod world;
