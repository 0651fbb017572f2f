//! The commit log library. [`Log`] is the writer: it is synchronous, has a single owner, and works on a [`disk::Disk`]
//! and a clock. Any number of threads read through a [`LogView`], and never wait for a write. Start reading in `commit_log.rs` for
//! writes, and in `view.rs` for reads.
//!
//! Terms: a *record batch* is a group of records in Kafka's format, and a *frame* is one Raft entry on disk. A *store*
//! is a data file of frames, a *segment* is a store with its index and time index, and the *log* is all segments.
//! `docs/dev/formats/segment.md` describes the file format.
//!
//! The writer, owned by one thread that may block:
//! ```text
//! Log::open(disk: Arc<dyn Disk>, clock: Arc<dyn Clock>, directory: &Path, options: LogOptions,
//!           progress: &mut dyn FnMut(u64, u64)) -> Result<(Log, Recovered), LogError>
//! log.view() -> Arc<LogView>
//! log.append(&[Entry]) -> Result<Appended, LogError>      nothing is durable yet
//! log.sync() -> Result<Synced, LogError>                  the only way to a Synced
//! log.written() -> Written                                the weaker levels
//! log.truncate_after(RaftIndex) -> Result<(), LogError>   log.truncate_before(Offset) -> Result<Removed, _>
//! log.retain(committed: Offset) -> Result<Removed, _>     log.checkpoint() -> Result<(), _>
//! log.reset(ResetTo) -> Result<(), _>                     drops all; goes on after a snapshot
//! log.zero_ahead(budget_bytes: u64) -> Result<bool, _>    true: more to do when idle again
//! log.close(self) -> Result<(), _>
//! log.{next_offset, first_index, last_index, durable_index, log_start, last_term, is_poisoned}()
//! ```
//! The code that applies entries tracks idempotent producers in a [`producers::ProducerTable`].
//!
//! The readers:
//! ```text
//! view.read(from: Offset, until: Offset, max_bytes: usize, ReadMode) -> Result<ReadOutcome, LogError>
//! view.entry(RaftIndex) -> Result<StoredEntry, LogError>
//! view.entries(first: RaftIndex, count_max: u64, bytes_max: u64) -> Result<Vec<StoredEntry>, LogError>
//! view.fit(low: RaftIndex, high: RaftIndex, bytes_max: u64) -> u64   from memory
//! view.end_of(RaftIndex) -> Option<Offset>                           from memory
//! view.find_time(at: Timestamp, until: Offset) -> Result<Offset, LogError>
//! view.start() -> Offset   view.next_offset() -> Offset (written, maybe not durable)
//! view.size_bytes() -> u64   view.segments() -> usize
//! ```

#![warn(missing_docs)]

pub mod cold;
pub mod compact;
pub mod disk;
pub mod frame;
pub mod inspect;
pub mod journal;
pub mod producers;
pub mod scrub;
pub mod stable;

mod active;
mod background;
mod buffer;
mod cancellable_write;
mod checkpoint;
mod chunk;
mod commit_log;
mod consistency;
#[doc(hidden)]
pub mod control;
mod drop_behind;
mod early_roll;
mod entries;
mod entry;
mod error;
mod frame_part;
mod health;
mod idle;
mod index;
mod local;
pub mod loss_marker;
mod options;
mod reconfigure;
mod recovery;
mod recovery_plan;
mod reset;
mod roll;
mod scan;
mod seek;
mod segment;
mod space;
mod spare;
mod tail;
mod time_index;
mod to_object;
pub mod token_file;
mod trim;
mod view;
mod zeros;

pub use active::TAIL_APPEND_BYTES_MAX;
pub use background::{SegmentSync, SyncedPosition};
pub use cancellable_write::CancellableWrite;
pub use commit_log::Log;
pub use duramen_model::batch;
pub use early_roll::{FILES_PER_RETENTION, is_surplus, is_surplus_segment, segment_bytes_for};
pub use entry::{
    Appended, Chunk, Entry, EntryPayload, Placed, ReadMode, ReadOutcome, Recovered, Removed,
    ResetTo, StoredEntry, Synced, Written,
};
pub use error::LogError;
pub use error::is_full;
pub use local::Local;
pub(crate) use local::LocalRecordReader;
pub use local::{LocallyReadBatches, LogAndColdFileReader, LogOrColdFileReadError};
pub use options::LogOptions;
pub use space::FreeSpaceWaiter;
pub use space::RESUME_BYTES;
pub use space::{Priority, SpaceAccount, SpaceClaim};
pub use trim::RetentionInputs;
pub use view::LogView;

#[cfg(test)]
mod tests;
