//! Reads a partition as it was at a backup's cut, the consistent set of end offsets that the backup covers.

use super::PartitionHandle;
use super::isolation::filter_visible_batches;
use crate::partition::settled::Settled;
use duramen_api::partition::{Chunk, PartitionApi, ReadError};
use duramen_model::Offset;

impl PartitionHandle {
    /// Returns a handle that also reads records that clients have deleted but that are still on disk.
    #[must_use]
    pub fn with_deleted(&self) -> Self {
        Self { shows_deleted: true, ..self.clone() }
    }

    /// Returns the offset below which compaction may have removed records.
    pub fn compacted_offset(&self) -> Offset {
        self.inner
            .published
            .history()
            .store()
            .map_or(Offset(0), |store| store.view().list().compacted)
    }

    /// Reads the batches from `from` to `end`. This replica must know that the range is committed.
    ///
    /// `open` lists the producer id and first offset of each transaction that was still open at `end`. The batches of
    /// those transactions are omitted, even if the transaction committed later.
    pub async fn read_at_cut(
        &self,
        from: Offset,
        end: Offset,
        open: &[(i64, Offset)],
        max_bytes: usize,
    ) -> Result<Chunk, ReadError> {
        self.readable()?;
        let bounds = Settled { stable: end, ..self.inner.published.settled() };
        let chunk = self.read_stored(from, bounds.high_watermark, max_bytes).await?;
        filter_visible_batches(chunk, from, &bounds, false, open)
    }
}
