//! Extracts the committed batches from a fetch response. This module does no I/O.

use bytes::Bytes;
use duramen_log::batch::{self, BatchError, BatchHeader, BatchLimits, DecompressedBatch};
use duramen_model::Offset;
use std::collections::BTreeSet;
use std::ops::Range;

/// The position of the magic byte, which is the same in all of Kafka's message formats.
const MAGIC_AT: usize = 16;
/// The magic byte of the record batch format that Kafka has used since version 0.11.
const MAGIC: u8 = 2;

#[derive(Debug, PartialEq, Eq)]
pub struct CommittedBatches {
    /// The committed batches, in the form in which a node stores them.
    pub batches: Vec<Bytes>,
    pub records: u64,
    /// The offset at which the next fetch starts.
    pub next: Offset,
    /// The header of the first fetched batch in the requested range, even if that batch is omitted from `batches`.
    pub first: Option<BatchHeader>,
    /// The last batch in the wanted range, as the broker sent it.
    pub last: Option<Bytes>,
}

/// Returns the batches of `records` that start before the end of `wanted`. Transaction markers, empty batches and the
/// batches of `aborted` transactions are omitted. Each aborted transaction is given by its first offset and its
/// producer id. An error includes the offset at which it occurred.
pub fn extract_committed(
    mut records: Bytes,
    mut aborted: Vec<(i64, i64)>,
    wanted: Range<Offset>,
    limits: &BatchLimits,
    masks_header_keys: bool,
) -> Result<CommittedBatches, (Offset, BatchError)> {
    aborted.sort_unstable_by(|batch_bytes, other| other.cmp(batch_bytes));
    let mut found = CommittedBatches {
        batches: Vec::new(),
        records: 0,
        next: wanted.start,
        first: None,
        last: None,
    };
    let mut aborting = BTreeSet::new();
    while found.next < wanted.end
        && let Some(&magic) = records.get(MAGIC_AT)
    {
        let header = match BatchHeader::parse(&records) {
            _ if magic != MAGIC => {
                return Err((
                    found.next,
                    BatchError::UnsupportedMagic { magic: magic.cast_signed() },
                ));
            }
            Ok(header) if header.length_bytes <= records.len() => header,
            // Kafka may truncate the last batch of a response at any byte.
            Ok(_) | Err(BatchError::Truncated { .. }) => break,
            Err(error) => return Err((found.next, error)),
        };
        if header.base_offset >= wanted.end {
            found.next = wanted.end;
            break;
        }
        let batch_bytes = records.split_to(header.length_bytes);
        let end = header.next_offset();
        let at = |error| (header.base_offset, error);
        while let Some((_, producer)) =
            aborted.pop_if(|(first, _)| i128::from(*first) < i128::from(end.0))
        {
            aborting.insert(producer);
        }
        if header.is_control()
            || header.is_transactional() && aborting.contains(&header.producer_id)
        {
            batch::verify_crc(&batch_bytes).map_err(at)?;
            if header.is_control() {
                aborting.remove(&header.producer_id);
            }
        } else if let Some(kept) =
            import(&batch_bytes, found.next, limits, masks_header_keys).map_err(at)?
        {
            found.records += u64::from(BatchHeader::parse(&kept).map_err(at)?.record_count);
            found.batches.push(kept);
        }
        found.next = found.next.max(end);
        found.first.get_or_insert(header);
        found.last = Some(batch_bytes);
    }
    Ok(found)
}

/// Validates a batch and converts it for a node. If `masks_header_keys` is set, header keys that are not UTF-8 are made
/// valid, because a node could not read such records.
fn import(
    bytes: &Bytes,
    from: Offset,
    limits: &BatchLimits,
    masks_header_keys: bool,
) -> Result<Option<Bytes>, BatchError> {
    match batch::imported(bytes, from, limits) {
        Err(BatchError::MalformedRecord { .. }) if masks_header_keys => {
            let header = batch::verify_crc(bytes)?;
            let masked = DecompressedBatch::new(&header, bytes)?.with_masked_header_keys()?;
            batch::imported(&masked, from, limits)
        }
        outcome => outcome,
    }
}
