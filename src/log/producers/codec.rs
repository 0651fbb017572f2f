//! The encoding of the producer table, which is used for its file and in Raft snapshots.
//!
//! Big-endian: limit u32 | applied u64 | producers u32 | per producer, by ascending id: id i64,
//! epoch i16, batches u8 (1 to 5) | per batch, oldest first: first sequence i32, last sequence i32,
//! base offset u64, latest timestamp i64. That is format 1. Once a partition has seen a transaction its table has
//! format 2, which appends the fields described in [`super::transactions_codec`].

use super::table::{BATCHES_KEPT, ProducerSequenceState, ProducerTable, RecentProducerBatch};
use super::transactions::PartitionTransactionTable;
use crate::stable;
use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use duramen_model::{Offset, Timestamp};
use std::collections::VecDeque;

const SNAPSHOT_MAGIC: [u8; 4] = *b"DPST";
/// The newest format version of the producer table, both in its file and in a Raft snapshot.
pub(super) const VERSION: u32 = 2;
const HEAD_BYTES: usize = 16;
const PRODUCER_BYTES: usize = 11;
const RECENT_BATCH_BYTES: usize = 24;
/// The highest value of `producers_max` that decoding accepts.
const LIMIT_MAX: u32 = 1 << 20;

/// An error in decoding a producer table.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProducersError {
    /// The bytes are damaged.
    #[error("producer table is damaged: {reason}")]
    Damaged {
        /// A description of the damage.
        reason: &'static str,
    },
    /// The bytes were written by a newer version of duramen.
    #[error(
        "producer table has format version {found}, this binary reads up to {supported}; use a newer duramen"
    )]
    UnknownVersion {
        /// The version found.
        found: u32,
        /// The highest format version that this binary can read.
        supported: u32,
    },
}

pub(super) fn damaged(reason: &'static str) -> ProducersError {
    ProducersError::Damaged { reason }
}

impl From<TryGetError> for ProducersError {
    fn from(_: TryGetError) -> Self {
        damaged("it is truncated")
    }
}

impl ProducerTable {
    /// Returns the oldest format version that can represent this table. Every release rejects a snapshot that states
    /// another version.
    pub(super) fn version(&self) -> u32 {
        if self.has_transactions() { VERSION } else { 1 }
    }

    /// Encodes the producer table. Equal tables always produce the same bytes.
    pub fn encode(&self) -> Bytes {
        let most = self.len() * (PRODUCER_BYTES + BATCHES_KEPT * RECENT_BATCH_BYTES);
        let mut bytes = BytesMut::with_capacity(HEAD_BYTES + most);
        bytes.put_u32(self.producers_max);
        bytes.put_u64(self.applied.0);
        bytes.put_u32(self.len() as u32);
        for (id, producer) in &self.producers {
            bytes.put_i64(*id);
            bytes.put_i16(producer.epoch);
            bytes.put_u8(producer.recent_batches.len() as u8);
            for recent_batches in &producer.recent_batches {
                bytes.put_i32(recent_batches.first_sequence);
                bytes.put_i32(recent_batches.last_sequence);
                bytes.put_u64(recent_batches.base_offset.0);
                bytes.put_i64(recent_batches.max_timestamp.0);
            }
        }
        if self.has_transactions() {
            self.transactions.encode(&mut bytes);
        }
        bytes.freeze()
    }

    /// Decodes the result of [`ProducerTable::encode`]. Memory use is bounded by the input's length, even if the counts
    /// in it are corrupt.
    ///
    /// # Errors
    /// [`ProducersError::Damaged`]: the bytes are not a valid table.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, ProducersError> {
        let producers_max = bytes.try_get_u32()?;
        let applied = Offset(bytes.try_get_u64()?);
        let count = bytes.try_get_u32()?;
        if producers_max == 0 || producers_max > LIMIT_MAX {
            return Err(damaged("its limit is invalid"));
        }
        if applied.0 > i64::MAX as u64 {
            return Err(damaged("its end offset is invalid"));
        }
        let mut table = Self { applied, ..Self::new(producers_max) };
        let mut before = -1;
        for _ in 0..count {
            let id = bytes.try_get_i64()?;
            if id <= before {
                return Err(damaged("its producers are not in order"));
            }
            before = id;
            let (producer, last) = decode_producer(&mut bytes, applied)?;
            table.producers.insert(id, producer);
            if table.by_last_offset.insert(last, id).is_some() {
                return Err(damaged("two producers have a batch at the same offset"));
            }
        }
        if !bytes.is_empty() {
            table.transactions = PartitionTransactionTable::decode(&mut bytes, applied)?;
            table.by_last_offset.retain(|_, id| !table.transactions.producers.contains_key(id));
        }
        if table.by_last_offset.len() > producers_max as usize {
            return Err(damaged("its limit is invalid"));
        }
        if bytes.is_empty() { Ok(table) } else { Err(damaged("it has trailing bytes")) }
    }
}

/// Decodes one producer, and the offset of its last batch.
fn decode_producer(
    bytes: &mut &[u8],
    applied: Offset,
) -> Result<(ProducerSequenceState, Offset), ProducersError> {
    let epoch = bytes.try_get_i16()?;
    let count = bytes.try_get_u8()?;
    if epoch < 0 || !(1..=BATCHES_KEPT).contains(&usize::from(count)) {
        return Err(damaged("a producer's epoch or number of batches is invalid"));
    }
    let mut recent_batches = VecDeque::with_capacity(BATCHES_KEPT);
    let mut next = Offset(0);
    for _ in 0..count {
        let batch = RecentProducerBatch {
            first_sequence: bytes.try_get_i32()?,
            last_sequence: bytes.try_get_i32()?,
            base_offset: Offset(bytes.try_get_u64()?),
            max_timestamp: Timestamp(bytes.try_get_i64()?),
        };
        if batch.first_sequence < 0 || batch.last_sequence < 0 {
            return Err(damaged("a batch's sequence is negative"));
        }
        if batch.base_offset < next || batch.base_offset >= applied {
            return Err(damaged("a batch's offset is invalid"));
        }
        next = batch.base_offset.next();
        recent_batches.push_back(batch);
    }
    Ok((ProducerSequenceState { epoch, recent_batches }, Offset(next.0 - 1)))
}

/// Encodes the state in a Raft snapshot, with a checksum: the offset of the next record, and the producer table.
///
/// The table must include all batches below `offset`. It may also include later ones, because the follower's table
/// ignores batches that were already applied.
pub fn snapshot_state(offset: Offset, table: &ProducerTable) -> Bytes {
    let mut content = BytesMut::new();
    content.put_u64(offset.0);
    content.put_slice(&table.encode());
    stable::encode(SNAPSHOT_MAGIC, table.version(), &content).into()
}

/// Decodes the result of [`snapshot_state`], as received from a peer.
///
/// # Errors
/// [`ProducersError`] if the bytes are not a valid snapshot state.
pub fn read_snapshot_state(bytes: Bytes) -> Result<(Offset, ProducerTable), ProducersError> {
    let (version, content) =
        stable::decode(SNAPSHOT_MAGIC, VERSION, &bytes).map_err(|damage| match damage {
            stable::ChecksummedFileDecodeError::Reason(reason) => damaged(reason),
            stable::ChecksummedFileDecodeError::Version(found) => {
                ProducersError::UnknownVersion { found, supported: VERSION }
            }
        })?;
    let mut content = &content[..];
    let offset = Offset(content.try_get_u64()?);
    let table = ProducerTable::decode(content)?;
    if offset.0 > i64::MAX as u64 {
        return Err(damaged("its start offset is invalid"));
    }
    if version != table.version() {
        return Err(damaged("its content does not match its format version"));
    }
    Ok((offset, table))
}
