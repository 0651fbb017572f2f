//! Decodes stored batches for readers that want single records.

use super::PartitionHandle;
use duramen_api::partition::{Chunk, Page, PartitionApi, ReadError};
use duramen_log::batch::{self, BatchLimits};
use duramen_model::{Header, Offset, Record};

impl PartitionHandle {
    /// Returns the next records at or after `from`. Skips offsets that have no record, until it finds a record or
    /// reaches the last stable offset.
    pub(super) async fn next_records(
        &self,
        mut from: Offset,
        max_records: usize,
        max_bytes: usize,
    ) -> Result<Vec<(Offset, Record)>, ReadError> {
        loop {
            let page = self.read_page(from, max_records, max_bytes).await?;
            if !page.records.is_empty() || page.next <= from {
                return Ok(page.records);
            }
            from = page.next;
            // Yield to the other tasks on this thread, because reads from the page cache never suspend.
            tokio::task::yield_now().await;
        }
    }
}

/// Decodes the chunk's records, starting at `from`. Stops at `max_records` or `max_bytes`, but always includes the
/// first record. `max_bytes` applies to the decoded size, which can be many times the size of a compressed batch.
pub(super) fn decode(
    chunk: Chunk,
    from: Offset,
    max_records: usize,
    max_bytes: usize,
) -> Result<Page, ReadError> {
    let mut records = Vec::new();
    let mut bytes = 0;
    for item in batch::records(chunk.batches, BatchLimits::STORED) {
        let (offset, record) =
            item.map_err(|error| ReadError::Corrupt { message: error.to_string() })?;
        if offset < from {
            continue;
        }
        bytes += payload_bytes(&record);
        if !records.is_empty() && (records.len() >= max_records || bytes > max_bytes) {
            return Ok(Page { records, next: offset });
        }
        records.push((offset, record));
    }
    Ok(Page { records, next: chunk.next.max(from) })
}

fn payload_bytes(record: &Record) -> usize {
    let part = |payload: &Option<duramen_model::Payload>| payload.as_deref().map_or(0, <[u8]>::len);
    // Count the size of the struct too, because even an empty record header takes memory.
    let header = |h: &Header| size_of::<Header>() + h.key.len() + part(&h.value);
    let headers: usize = record.headers.iter().map(header).sum();
    part(&record.key) + part(&record.value) + headers
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_log::batch::{BatchBuilder, Compression};
    use duramen_model::Timestamp;

    fn chunk(batches: &bytes::Bytes, next: u64) -> Chunk {
        Chunk { batches: batches.clone(), base: Offset(0), next: Offset(next), records: 0 }
    }

    #[test]
    fn a_page_continues_at_the_first_record_left_out_or_after_the_hole_at_its_end() {
        let mut builder = BatchBuilder::new();
        (0..3).for_each(|_| builder.push(&Record::of_value("v", Timestamp(1))).unwrap());
        let batches = builder.finish().unwrap().stamped(Offset(10), 1).into_bytes();
        let page = |from, records| {
            let page = decode(chunk(&batches, 20), Offset(from), records, 99);
            page.map(|page| (page.records.len(), page.next.0)).unwrap()
        };
        assert_eq!([page(4, 2), page(4, 3), page(13, 3)], [(2, 12), (3, 20), (0, 20)]);
    }

    #[test]
    fn a_compressed_batch_is_decoded_no_further_than_asked_for() {
        let mut builder = BatchBuilder::new().with_compression(Compression::Zstd);
        for _ in 0..100 {
            builder.push(&Record::of_value(vec![7; 1000], Timestamp(1))).unwrap();
        }
        let batches = builder.finish().unwrap().stamped(Offset(0), 1).into_bytes();
        assert!(batches.len() < 2000, "it was compressed to {}", batches.len());
        let offsets = |from, max_records, max_bytes| {
            let found = decode(chunk(&batches, 100), Offset(from), max_records, max_bytes);
            found.unwrap().records.iter().map(|(offset, _)| offset.0).collect::<Vec<_>>()
        };
        assert_eq!(offsets(0, 1000, 3500), [0, 1, 2]);
        assert_eq!(offsets(98, 1000, 3500), [98, 99]);
        assert_eq!(offsets(5, 1000, 1), [5], "at least one");
        assert_eq!(offsets(5, 2, 1 << 20), [5, 6]);
    }

    #[test]
    fn headers_without_content_count_in_what_an_answer_may_hold() {
        const HEADERS: usize = 1_000;
        let mut builder = BatchBuilder::new();
        for _ in 0..10 {
            let headers = (0..HEADERS).map(|_| ("", None));
            builder.push_parts(None, None, headers, Timestamp(0)).unwrap();
        }
        let batches = builder.finish().unwrap().into_bytes();
        let read = |records: usize| {
            let bytes_max = records * HEADERS * size_of::<Header>();
            decode(chunk(&batches, 10), Offset(0), 100, bytes_max).unwrap().records
        };
        assert_eq!((read(0).len(), read(3).len(), read(10).len()), (1, 3, 10));
    }
}
