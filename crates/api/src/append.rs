//! The data of an append.

use bytes::Bytes;
use duramen_model::Record;

/// The data of one append. Each variant corresponds to a `propose_` method of `PartitionApi`.
#[derive(Debug)]
pub enum AppendRequest {
    /// Decoded records.
    Records(Vec<Record>),
    /// Whole record batches.
    Batches(Bytes),
    /// Whole record batches whose idempotent producer may continue at their sequence number, even if the partition has
    /// no state for that producer.
    Resumed(Bytes),
    /// One batch of a transaction.
    Transactional {
        /// The batch.
        raw: Bytes,
        /// The number of the transaction to which the coordinator has added this partition. With `None`, the batch
        /// joins the producer's open transaction.
        transaction_number: Option<u32>,
        /// Whether the producer may continue at this batch's sequence number if the partition has no state for it.
        may_resume: bool,
    },
}
