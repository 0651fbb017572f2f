//! The subcommands of `duramen` that handle records or jobs, and the load generator. This crate is internal to duramen.
//! Start reading at `produce` or `consume`; `input` parses the files that `produce` reads.
//!
//! These subcommands are separate from `duramen-commands` so that only they need to be optimised. This crate must be
//! built at `opt-level` 2 or 3. At lower levels it would reuse the unoptimised instances of generic code that
//! `duramen-commands` exports.

pub mod bench;
pub mod consume;
pub mod input;
pub mod keys;
pub mod produce;
pub mod queue;
