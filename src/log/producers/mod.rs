//! Idempotent producers, as in KIP-98. Remembers the last batches of each producer, to
//! recognise a batch that is sent again, and to reject one that is out of order.
//!
//! Only [`save`], [`save_ahead`] and [`load`] do I/O. The producer table is a function of the committed log. Replicas
//! that apply the same entries hold equal tables, although they may forget old producers at different times.
//! Therefore only committed entries may be applied to a table that is saved or sent. A leader checks new batches
//! against a copy, to which it also applies the entries in flight.

mod aborted;
mod codec;
mod comparison;
mod eviction;
mod file;
mod table;
mod transactions;
mod transactions_codec;

pub use aborted::{Aborted, AbortedWithin};
pub use codec::{ProducersError, read_snapshot_state, snapshot_state};
pub use eviction::{PRODUCER_MEMORY_BYTES, base_limit};
pub use file::load_matching;
pub(super) use file::{PENDING_TABLE_NAME, install_snapshot_table};
pub use file::{load, save, save_ahead};
pub use table::{BATCHES_KEPT, PRODUCERS_MAX, ProducerTable, Verdict};
pub use transactions::{PartitionTransactionsSnapshot, ProducerTransactionState};

#[cfg(test)]
mod tests;
#[cfg(test)]
mod transactions_tests;
