//! Compaction: moves the records of sealed segments into [`super::cold`] files, and leaves out those
//! that nobody needs. Plain code over a disk; time is an argument.
//!
//! [`Backlog`] says whether a pass is due. A [`Pass`] works in steps, each of which writes at most one
//! file that is not listed, and hands a new list to its caller. So a crash at any point leaves a valid list.
//!
//! Invariants: files are rewritten oldest first, so a tombstone outlives the values that it deletes.
//! The last record or marker stays, so that consumers reach the end. No empty batch is written.

mod backlog;
mod by_key;
mod convert;
mod key_map;
mod pass;
mod rules;
mod source;

pub use backlog::{Backlog, Verdict, Wait};
pub(crate) use key_map::key_hash;
pub use pass::{Pass, Progress, Step};
pub use rules::{Mode, Rules};
