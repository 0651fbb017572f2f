//! The node's journal: one sync makes the small appends of many logs durable. `docs/formats/journal.md` draws
//! the bytes.
//!
//! A log writes its entries to its segment as always, and copies them into the next *round* of the journal
//! ([`super::Log::stage`]). [`Journal::sync`] writes the round and syncs it. The copy stays until the log has synced
//! its segment. After a crash the log appends the copies that follow its last entry ([`super::Log::join`]).

mod ages;
mod erase;
mod files;
mod list;
mod member;
mod pins;
mod round;
mod writer;

pub use files::JournalFiles;
pub(super) use member::JournalMembership;
pub use writer::{Journal, JournalStatus, JournalTrouble};

use duramen_model::{GroupId, ReplicaId};
use std::path::{Path, PathBuf};

/// The maximum number of journal files.
const FILES_MAX: usize = 4;
/// The folder in the data directory that holds the journal files.
const FOLDER: &str = "journal";

/// Identifies a log in the journal. The log's own identity would not do, because an empty log picks a new one after a
/// power cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogKey {
    /// The Raft group, as [`GroupId::raw`].
    pub group: u64,
    /// The replica, as [`ReplicaId::raw`].
    pub replica: u64,
}

impl LogKey {
    /// The key of a replica's log.
    pub fn new(group: GroupId, replica: ReplicaId) -> Self {
        Self { group: group.raw(), replica: replica.raw() }
    }
}

/// The options of the journal.
#[derive(Debug, Clone, Copy)]
pub struct JournalOptions {
    /// The maximum total size of the files. With 0 the journal accepts no new copies, but existing ones are still
    /// replayed.
    pub bytes_max: u64,
    /// The free-space reserve. A journal file is added only if the free space is at least the reserve plus twice
    /// `bytes_max`.
    pub reserve_free_bytes: u64,
    /// A random number, which keeps users' records from looking like rounds.
    pub seed: u64,
}

impl JournalOptions {
    fn file_bytes(&self) -> u64 {
        self.bytes_max / FILES_MAX as u64
    }
}

fn file_path(data_dir: &Path, slot: usize) -> PathBuf {
    data_dir.join(FOLDER).join(format!("{slot}.journal"))
}
