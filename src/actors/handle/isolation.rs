//! Filters a read according to its isolation level, which may hide open transactions, aborted transactions and markers.

use super::PartitionHandle;
use crate::partition::settled::Settled;
use duramen_api::confirm::catch_up_to;
use duramen_api::partition::{Chunk, Isolation, PartitionApi, ReadError};
use duramen_log::batch::BatchHeader;
use duramen_model::Offset;
use std::ops::Range;

impl PartitionHandle {
    /// Returns whether every offset certainly holds a visible record. Tiered objects and restored cold files may contain
    /// transaction markers even if this replica has never seen a transaction.
    pub(crate) fn is_plain(&self, bounds: &Settled) -> bool {
        let published = &self.inner.published;
        !bounds.has_transactions
            && published.tier().is_none()
            && published.history().view().is_none()
    }

    pub(super) async fn read_visible(
        &self,
        from: Offset,
        max_bytes: usize,
        isolation: Isolation,
    ) -> Result<Chunk, ReadError> {
        self.note_reader();
        catch_up_to(self, from).await?;
        if !self.inner.published.is_bounded() {
            self.readable()?;
        }
        let bounds = self.inner.published.settled();
        if self.is_plain(&bounds) || isolation == Isolation::Everything {
            return self.read_stored(from, bounds.high_watermark, max_bytes).await;
        }
        // Read up to the high watermark and filter afterwards, because the log returns whole entries and the last
        // stable offset may lie inside one. Read nothing if `from` has already reached the last stable offset.
        let is_unstable = (bounds.stable..bounds.high_watermark).contains(&from);
        let until = if is_unstable { from } else { bounds.high_watermark };
        let chunk = self.read_stored(from, until, max_bytes).await?;
        filter_visible_batches(
            chunk,
            from,
            &bounds,
            isolation == Isolation::CommittedWithMarkers,
            &[],
        )
    }
}

/// Returns the committed batches of a chunk that was read at `from`. The data is copied only if a batch between two
/// visible ones is removed. `open` lists additional transactions to hide, by producer id and first offset.
pub(crate) fn filter_visible_batches(
    chunk: Chunk,
    from: Offset,
    bounds: &Settled,
    has_markers: bool,
    open: &[(i64, Offset)],
) -> Result<Chunk, ReadError> {
    let next = chunk.next.min(bounds.stable).max(from);
    let aborted = bounds.aborted.within(chunk.base..next);
    let mut runs: Vec<Range<usize>> = Vec::new();
    let mut at = 0;
    let mut base = None;
    let mut records = 0;
    while at < chunk.batches.len() {
        let header =
            BatchHeader::parse(&chunk.batches[at..]).map_err(|error| ReadError::Corrupt {
                message: format!("a batch at or after offset {from} cannot be read: {error}"),
            })?;
        if header.base_offset >= bounds.stable {
            break;
        }
        let end = (at + header.length_bytes).min(chunk.batches.len());
        let is_in = |&(producer, first): &(i64, Offset)| {
            header.is_transactional()
                && header.producer_id == producer
                && header.base_offset >= first
        };
        let is_seen = if header.is_control() {
            has_markers
        } else {
            !aborted.holds(&header) && !open.iter().any(is_in)
        };
        if is_seen {
            base.get_or_insert(header.base_offset);
            records += u64::from(header.record_count);
            match runs.last_mut().filter(|run| run.end == at) {
                Some(run) => run.end = end,
                None => runs.push(at..end),
            }
        }
        at = end;
    }
    let batches = match &runs[..] {
        [run] => chunk.batches.slice(run.clone()),
        _ => runs.into_iter().map(|run| &chunk.batches[run]).collect::<Vec<_>>().concat().into(),
    };
    Ok(Chunk { batches, base: base.unwrap_or(next), next, records })
}
