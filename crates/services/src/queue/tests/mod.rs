//! Tests of a queue shard without a running node. The tests supply the time and keep the log in memory.

mod failures;
mod messages;
mod random;
mod results;
mod shards;
mod world;
