//! A test harness that runs whole nodes within the process of a test, on real sockets.
//!
//! Tests can wait for nodes, inject faults, put load on them, crash them and start them again. Then they can check that
//! no acknowledged record is lost, that the right actors restarted in the right order, and that a stopped node leaked
//! nothing. The harness serves both duramen's own tests and those of programs that use duramen. `docs/build/testing.md`
//! is the guide.
//!
//! ```
//! use duramen::supervision::Fault;
//! use duramen::testing::{LoadPlan, TestNode, What};
//!
//! let node = TestNode::start();
//! let load = node.load(LoadPlan { producers: 4, consumers: 1, ..LoadPlan::default() });
//! load.await_acknowledged(20);
//!
//! // The log actor panics; its partition comes back as a whole.
//! let before = node.mark();
//! node.inject("log/0/log", Fault::Panic("injected".into()));
//! node.await_event_after(before, "log/0/raft", What::Started);
//! load.await_acknowledged(20);
//!
//! load.finish().assert_kept();
//! node.stop().assert_nothing_left();
//! ```
//!
//! The harness's functions block the calling thread. They never block a node, because each node has its own threads.
//! They can also be called from asynchronous tests.
//!
//! If a test panics while one of its nodes is running, the seeds and the last
//! messages of all its nodes are printed, in the order in which they were sent.

mod address;
mod builder;
mod chance;
mod cluster;
mod control;
mod failure_output;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod history;
mod leaks;
mod load;
mod node;
mod settle;
mod stopped;
mod switchable_disk;
mod wait;

#[cfg(test)]
mod checkpoint_tests;
#[cfg(test)]
mod join_tests;
#[cfg(test)]
mod retention_tests;
#[cfg(test)]
mod tests;

/// Makes the examples in `docs/build/testing.md` run as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/build/testing.md")]
struct TestingGuideDoctests;

pub use address::{GossipAddresses, Subnet, free_port};
pub use builder::TestNodeBuilder;
pub use chance::{SEED_VARIABLE, seed};
pub use cluster::Cluster;
pub use duramen_model::Chance;
pub use history::{Mark, What};
pub use leaks::Leak;
pub use load::{Ledger, Load, LoadPlan, Violation};
pub use node::TestNode;
pub use stopped::Stopped;
pub use wait::{
    PATIENCE, block_on, eventually, runtime, until, until_async, until_ok, until_ok_async,
};
