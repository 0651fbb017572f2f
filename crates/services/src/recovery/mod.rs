//! The services' share in recovering partitions that have lost their majority.
//!
//! A recovered partition may have lost the end of its log, while the other partitions still reflect what was in it.
//! [`settle_transactions`] runs before any such partition reopens, and [`RecoveryCorrections`] adds records to each
//! rebuilt partition of an internal topic. Both can be repeated after a crash.

mod corrections;
mod transactions;

pub use corrections::RecoveryCorrections;
pub use transactions::{AffectedTransaction, settle_transactions};
