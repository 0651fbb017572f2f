//! A node's view of its cluster, and its ways to the other nodes. Front ends and the runtime share both. Internal to
//! duramen.
//!
//! Start reading at [`view::ClusterView`], and then at [`peers::router`], which brings a request to its leader.
//! [`route`] does that for appends. [`groups`], [`storage`] and [`transactions`] hold the calls of their features.

pub mod groups;
pub mod kafka_labels;
pub mod peers;
pub mod refusal;
pub mod route;
pub mod storage;
pub mod transactions;
pub mod view;
