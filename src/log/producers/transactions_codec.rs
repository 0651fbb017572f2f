//! The encoding of transactions, which format 2 of the producer table appends to the bytes of format 1.
//!
//! Big-endian: producers u32 (at least 1) | per producer, by ascending id: id i64, epoch i16, number of the last
//! marker u32, its time i64, open u8 (0 or 1), and if open: epoch i16, first offset u64, since i64 | aborted u32 |
//! per aborted transaction, by ascending marker: producer id i64, first offset u64, the marker's offset u64.

use super::aborted::AbortedTransactionRange;
use super::codec::{ProducersError, damaged};
use super::transactions::{PartitionTransactionTable, TransactionalProducerEntry};
use crate::batch::OpenTransaction;
use bytes::{Buf, BufMut, BytesMut};
use duramen_model::{Offset, Timestamp};
use std::sync::Arc;

impl PartitionTransactionTable {
    pub(super) fn encode(&self, bytes: &mut BytesMut) {
        bytes.put_u32(self.producers.len() as u32);
        let mut all_open = self.open.iter().peekable();
        for (id, producer) in &self.producers {
            bytes.put_i64(*id);
            bytes.put_i16(producer.epoch);
            bytes.put_u32(producer.last_marker);
            bytes.put_i64(producer.marked_at.0);
            let open = all_open.next_if(|open| open.producer_id == *id);
            bytes.put_u8(u8::from(open.is_some()));
            if let Some(open) = open {
                bytes.put_i16(open.epoch);
                bytes.put_u64(open.first_offset.0);
                bytes.put_i64(open.since.0);
            }
        }
        bytes.put_u32(self.aborted.len() as u32);
        for range in self.aborted.iter() {
            bytes.put_i64(range.producer_id);
            bytes.put_u64(range.first.0);
            bytes.put_u64(range.marker.0);
        }
    }

    /// Decodes the transactions. All offsets must lie below `applied`.
    pub(super) fn decode(bytes: &mut &[u8], applied: Offset) -> Result<Self, ProducersError> {
        let mut all = Self::default();
        let mut before = -1;
        for _ in 0..bytes.try_get_u32()? {
            let producer_id = bytes.try_get_i64()?;
            let producer = TransactionalProducerEntry {
                epoch: bytes.try_get_i16()?,
                last_marker: bytes.try_get_u32()?,
                marked_at: Timestamp(bytes.try_get_i64()?),
            };
            let is_open = bytes.try_get_u8()?;
            if producer_id <= before || producer.epoch < 0 || is_open > 1 {
                return Err(damaged("a transactional producer is invalid"));
            }
            before = producer_id;
            all.producers.insert(producer_id, producer);
            if is_open == 0 {
                all.idle.insert((producer.marked_at, producer_id));
                continue;
            }
            let epoch = bytes.try_get_i16()?;
            let first_offset = Offset(bytes.try_get_u64()?);
            let since = Timestamp(bytes.try_get_i64()?);
            if !(0..=producer.epoch).contains(&epoch) || first_offset >= applied {
                return Err(damaged("an open transaction is invalid"));
            }
            Arc::make_mut(&mut all.open).push(OpenTransaction {
                producer_id,
                epoch,
                first_offset,
                since,
            });
        }
        if all.producers.is_empty() {
            return Err(damaged("it has trailing bytes"));
        }
        let mut before = Offset(0);
        for _ in 0..bytes.try_get_u32()? {
            let producer_id = bytes.try_get_i64()?;
            let first = Offset(bytes.try_get_u64()?);
            let marker = Offset(bytes.try_get_u64()?);
            if producer_id < 0 || marker <= first.max(before) || marker >= applied {
                return Err(damaged("an aborted transaction is invalid"));
            }
            before = marker;
            all.aborted.push(AbortedTransactionRange { producer_id, first, marker });
        }
        Ok(all)
    }
}
