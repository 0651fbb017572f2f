//! Diagnoses what is wrong with a node, and why. Nothing here waits for an actor, so diagnosis works while an actor
//! hangs.
//!
//! Start with [`explain`], the pure rules that turn observations into explanations. `explainer.rs` gathers those
//! observations. [`observer`] exposes the supervision tree, message taps and explanations to front ends. `alerts/`
//! raises alerts and reacts to them, `health/` finds the problems that this node reports to `cluster health`, and
//! `condition/` detects a stalled disk or a failed port.

pub(crate) mod alerts;
mod client_load;
pub(crate) mod condition;
pub mod explain;
pub(crate) mod explainer;
pub(crate) mod health;
pub mod observer;
