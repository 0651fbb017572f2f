//! The task that builds a table replica's key index. It reads the existing records, and then follows new commits.

use super::handle::PartitionHandle;
use super::task::TracedTaskStep;
use crate::partition::table::{IndexState, StableOrUnstableSection, Table, keyed_records};
use duramen_api::partition::{Isolation, PartitionApi, ReadError};
use duramen_guards::Backoff;
use duramen_hooks::{coverage_point, knob};
use duramen_model::Offset;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const READ_BYTES: usize = 512 << 10;
/// The backoff between attempts to update the index while the replica is unavailable for reads.
const UNAVAILABLE_BACKOFF: Backoff =
    Backoff::doubling(Duration::from_millis(5), Duration::from_secs(1));
/// The backoff after a read error. It is long, because each retry rebuilds the index from the first record.
const ERROR_BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(300));
/// The interval between checks of whether enough memory is free to rebuild an evicted index.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The backoff between attempts to rebuild an evicted index even though no memory has been freed. The index may fit
/// by then, because keys may have been deleted since the eviction.
const NO_ROOM_BACKOFF: Backoff =
    Backoff::doubling(Duration::from_secs(15), Duration::from_secs(600));

/// Keeps the table's index up to date. Never returns.
pub async fn follow(table: Arc<Table>, partition: PartitionHandle) {
    let mut moves = partition.watch();
    let mut while_unavailable = UNAVAILABLE_BACKOFF;
    let mut after_error = ERROR_BACKOFF;
    let mut without_room = NO_ROOM_BACKOFF;
    loop {
        moves.mark_unchanged();
        let (state, generation) = table.state();
        let outcome = match state {
            IndexState::Building => step(&table, &partition, generation).await,
            IndexState::Ready => {
                without_room.reset();
                step(&table, &partition, generation).await
            }
            IndexState::NoRoom { bytes, .. } => {
                wake_index_waiters(&table, &partition);
                let _ =
                    timeout(without_room.next_pause(), wait_for_index_memory(&table, bytes)).await;
                table.reset(IndexState::Building);
                continue;
            }
            IndexState::Failed(_) => {
                wake_index_waiters(&table, &partition);
                sleep(after_error.next_pause()).await;
                table.reset(IndexState::Building);
                continue;
            }
        };
        match &outcome {
            Ok(_) => while_unavailable.reset(),
            // The index cannot advance, so mark it as not ready. Otherwise conditional writes would wait for it, and
            // would block the appends that are queued behind them.
            Err(ReadError::Unavailable { .. } | ReadError::OutOfRange { .. }) => {
                table.mark_building(generation);
            }
            Err(error) => table.reset(IndexState::Failed(error.to_string())),
        }
        wake_index_waiters(&table, &partition);
        match outcome {
            Ok(IndexCatchUpStatus::Behind) => tokio::task::yield_now().await,
            Ok(IndexCatchUpStatus::AtEnd) => tokio::select! {
                _ = moves.changed() => {}
                () = table.discarded() => {}
            },
            Err(_) => sleep(while_unavailable.next_pause()).await,
        }
    }
}

enum IndexCatchUpStatus {
    Behind,
    AtEnd,
}

/// Wakes everything that waits for the index.
fn wake_index_waiters(table: &Table, partition: &PartitionHandle) {
    if table.announce_change() {
        partition.index_changed();
    }
}

/// Waits until the index memory budget has `bytes` free, which is the size that the index had when it was evicted.
async fn wait_for_index_memory(table: &Table, bytes: usize) {
    loop {
        sleep(MEMORY_POLL_INTERVAL).await;
        if table.free_memory_bytes() >= bytes {
            return;
        }
    }
}

/// Reads the partition's next batches into the index, if there are any.
async fn step(
    table: &Arc<Table>,
    partition: &PartitionHandle,
    generation: u64,
) -> Result<IndexCatchUpStatus, ReadError> {
    // This check must come after the index's generation was read. If a snapshot install begins after the check, it then
    // changes the generation, and the records that are read here are discarded.
    partition.check_whole_history()?;
    let bounds = partition.published().settled();
    let start = partition.start_offset();
    let end_of = |section| table.end_of(section).max(start);
    let (section, isolation) = if end_of(StableOrUnstableSection::Stable) < bounds.stable {
        (StableOrUnstableSection::Stable, Isolation::Committed)
    } else {
        (StableOrUnstableSection::Unstable, Isolation::Everything)
    };
    let from = end_of(section);
    let mut end = from;
    if from < bounds.high_watermark {
        let step =
            TracedTaskStep::begin("IndexKeys", || format!("IndexKeys({section:?}, from {from})"));
        let read = read(table, partition, generation, section, isolation, from).await;
        step.end(read.is_ok());
        end = read?;
    } else if table.end_of(StableOrUnstableSection::Stable) < start {
        table.add(generation, StableOrUnstableSection::Stable, &[], start);
    }
    let is_at_end = end_of(StableOrUnstableSection::Unstable) >= bounds.high_watermark;
    let is_stable = section == StableOrUnstableSection::Unstable || end >= bounds.stable;
    if is_stable && (section == StableOrUnstableSection::Stable || is_at_end) {
        table.finish_section(generation, section, is_at_end);
    }
    coverage_point!("tables.index-partly-built", !is_stable);
    Ok(if is_stable && is_at_end { IndexCatchUpStatus::AtEnd } else { IndexCatchUpStatus::Behind })
}

/// Reads one chunk of records from offset `from`, and adds their keys to the given section of the index. Returns the
/// offset at which that section's next read starts.
async fn read(
    table: &Arc<Table>,
    partition: &PartitionHandle,
    generation: u64,
    section: StableOrUnstableSection,
    isolation: Isolation,
    from: Offset,
) -> Result<Offset, ReadError> {
    let bytes_max = knob!("tables.index-read-bytes", READ_BYTES, [256, 4 << 10]);
    let chunk = partition.read_advancing(from, bytes_max, isolation).await?;
    let table = Arc::clone(table);
    let end = chunk.next;
    let add = move |batches: &_| {
        table.add(generation, section, &keyed_records(batches, from)?, end);
        Ok(end)
    };
    partition.run_decoder(chunk, add).await
}
