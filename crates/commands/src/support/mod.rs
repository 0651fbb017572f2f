//! Code that the subcommands share: finding a node, credentials, argument parsers, output and failures. Start with
//! `address` for connecting, `exit` for errors and `shape` for output.
//!
//! This crate is not optimised in the `release` profile. A function here that is called for each record or job must be
//! generic or `#[inline]`, so that it is compiled in the optimised crate that calls it.

pub mod address;
pub mod admin;
pub mod command_span;
pub mod consent;
pub mod duration;
pub mod exit;
pub(crate) mod hook;
pub mod members;
pub(crate) mod names;
pub(crate) mod observer;
pub mod password;
pub mod path;
pub mod position;
pub mod progress;
pub mod secure;
pub mod shape;
pub mod stdout;
pub mod table;
pub(crate) mod text_file;
pub mod time;
pub mod wrong_port;
