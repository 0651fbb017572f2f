//! The subcommands of `duramen` that handle records or jobs, and the load generator. Internal to duramen.
//!
//! They are apart from `duramen-commands` so that only they need to be optimised. This crate must be built at level 2
//! or 3: at lower levels it would reuse the unoptimised instances of generic code that `duramen-commands` exports.

pub mod bench;
pub mod consume;
pub mod input;
pub mod keys;
pub mod produce;
pub mod queue;
