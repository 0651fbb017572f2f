//! Diagnoses what is wrong with a node, and why. Nothing here waits for an actor, so diagnosis works while an actor
//! hangs.
//!
//! Start with [`explain`], the pure rules that turn facts into one sentence; `explainer.rs` gathers the node's facts
//! for them. [`observer`] serves the tree, taps and explanations to front ends. `alerts/` raises alerts and reacts,
//! `health/` is this node's share of `cluster health`, and `condition/` notices a stalled disk or a failed port.

pub(crate) mod alerts;
pub(crate) mod condition;
pub mod explain;
pub(crate) mod explainer;
pub(crate) mod health;
pub mod observer;
pub mod service_failures;
