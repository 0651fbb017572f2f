//! Picks the committed batches out of the answer to a fetch. Pure.

use crate::log::batch::{self, BatchError, BatchHeader, BatchLimits};
use bytes::Bytes;
use duramen_model::Offset;
use std::collections::BTreeSet;
use std::ops::Range;

/// Where every format of Kafka has its version, and the only one since Kafka 0.11.
const MAGIC_AT: usize = 16;
const MAGIC: u8 = 2;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Committed {
    /// As a node stores them.
    pub batches: Vec<Bytes>,
    pub records: u64,
    /// Where the next fetch begins.
    pub next: Offset,
    /// The header of the first batch in the wanted range, whether or not it is kept.
    pub first: Option<BatchHeader>,
    /// The last such batch, as the broker sent it.
    pub last: Option<Bytes>,
}

/// The batches of `records` that begin before the end of `wanted`, without markers, empty batches, and those of the
/// `aborted` transactions, each given by its first offset and its producer. An error comes with the offset at it.
pub(crate) fn committed(
    mut records: Bytes,
    mut aborted: Vec<(i64, i64)>,
    wanted: Range<Offset>,
    limits: &BatchLimits,
) -> Result<Committed, (Offset, BatchError)> {
    aborted.sort_unstable_by(|one, other| other.cmp(one));
    let mut found =
        Committed { batches: Vec::new(), records: 0, next: wanted.start, first: None, last: None };
    let mut aborting = BTreeSet::new();
    while let Some(&magic) = records.get(MAGIC_AT).filter(|_| found.next < wanted.end) {
        let header = match BatchHeader::parse(&records) {
            _ if magic != MAGIC => {
                return Err((
                    found.next,
                    BatchError::UnsupportedMagic { magic: magic.cast_signed() },
                ));
            }
            Ok(header) if header.length_bytes <= records.len() => header,
            // Kafka cuts its answer at any byte.
            Ok(_) | Err(BatchError::Truncated { .. }) => break,
            Err(error) => return Err((found.next, error)),
        };
        if header.base_offset >= wanted.end {
            found.next = wanted.end;
            break;
        }
        let (one, end) = (records.split_to(header.length_bytes), header.next_offset());
        let at = |error| (header.base_offset, error);
        while let Some((_, producer)) =
            aborted.pop_if(|(first, _)| i128::from(*first) < i128::from(end.0))
        {
            aborting.insert(producer);
        }
        if header.is_control()
            || header.is_transactional() && aborting.contains(&header.producer_id)
        {
            batch::verify_crc(&one).map_err(at)?;
            if header.is_control() {
                aborting.remove(&header.producer_id);
            }
        } else if let Some(kept) = batch::imported(&one, found.next, limits).map_err(at)? {
            found.records += u64::from(BatchHeader::parse(&kept).map_err(at)?.record_count);
            found.batches.push(kept);
        }
        found.next = found.next.max(end);
        found.first.get_or_insert(header);
        found.last = Some(one);
    }
    Ok(found)
}
