//! Handles holes, which are offsets without a record, for clients that expect consecutive offsets.

use duramen_api::partition::Chunk;
use duramen_cluster::refusal::Refusal;
use duramen_model::{Offset, batch};

/// Truncates a chunk that was read at `from` to the batches before its first hole (an offset without a record).
///
/// # Errors
/// Fails if the hole is at `from`, or in the batch that contains `from`.
pub fn before_hole(chunk: Chunk, from: Offset) -> Result<Chunk, Refusal> {
    let is_dense = chunk.base <= from && chunk.base.plus(chunk.records) == chunk.next;
    if is_dense || chunk.next <= from {
        return Ok(chunk);
    }
    let mut base = from;
    let mut next = from;
    let mut bytes = 0..0;
    for (header, _) in batch::batches(&chunk.batches).flatten() {
        let end = bytes.end + header.length_bytes;
        if header.next_offset() <= from {
            bytes = end..end;
            continue;
        }
        let is_dense = header.base_offset.plus(header.record_count.into()) == header.next_offset();
        if header.base_offset > next || !is_dense {
            break;
        }
        base = base.min(header.base_offset);
        next = header.next_offset();
        bytes.end = end;
    }
    if next == from {
        return Err(Refusal::hole(from));
    }
    Ok(Chunk { batches: chunk.batches.slice(bytes), base, next, records: next.0 - base.0 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::batch::BatchBuilder;
    use duramen_model::{Record, Timestamp};

    /// Builds a chunk with a batch of two records at each of `bases`.
    fn chunk(bases: &[u64], next: u64) -> Chunk {
        let batch = |base: &u64| {
            let mut builder = BatchBuilder::new();
            (0..2).for_each(|_| builder.push(&Record::of_value("v", Timestamp(1))).unwrap());
            builder.finish().unwrap().stamped(Offset(*base), 1).into_bytes()
        };
        Chunk {
            batches: bases.iter().flat_map(batch).collect(),
            base: Offset(bases.first().copied().unwrap_or(next)),
            next: Offset(next),
            records: 2 * bases.len() as u64,
        }
    }

    #[test]
    fn a_client_that_expects_no_holes_gets_all_before_the_first_one_and_then_an_error() {
        let cut = |bases, next, from| before_hole(chunk(bases, next), Offset(from));
        assert_eq!(cut(&[4, 6], 8, 5), Ok(chunk(&[4, 6], 8)));
        assert_eq!(cut(&[4, 6, 9], 11, 5), Ok(chunk(&[4, 6], 8)));
        assert_eq!(cut(&[4, 6], 9, 4), Ok(chunk(&[4, 6], 8)));
        assert_eq!(cut(&[1, 4, 6], 8, 5), Ok(chunk(&[4, 6], 8)), "an earlier hole does not count");
        assert_eq!(cut(&[], 9, 9), Ok(chunk(&[], 9)), "the end is no hole");
        for bases in [&[9][..], &[], &[6, 9]] {
            assert_eq!(cut(bases, 11, 8), Err(Refusal::hole(Offset(8))));
        }
    }
}
