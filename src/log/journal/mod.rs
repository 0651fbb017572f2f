//! The node's journal, which makes the small appends of many logs durable with a single sync.
//! `docs/dev/formats/journal.md` describes the file format.
//!
//! A log keeps its new entries in memory ([`super::Log::append_to_tail`]), and copies them into the journal's next group
//! commit, called a *round* ([`super::Log::stage`]). [`Journal::sync`] writes and syncs the round. The journal keeps the
//! copies until the log has written and synced its segment. After any unclean stop, the log restores its missing entries
//! from them ([`super::Log::join`]).

mod ages;
mod erase;
mod files;
mod list;
pub mod marker;
mod member;
mod pins;
mod round;
mod writer;

pub use files::JournalFiles;
pub(super) use member::PerLogJournalHandle;
pub use writer::{Journal, JournalStatus, JournalTrouble};

use duramen_hooks::knob;
use duramen_model::{GroupId, ReplicaId};
use std::path::{Path, PathBuf};

/// The maximum number of journal files.
const FILES_MAX: usize = 4;
/// The folder in the data directory that holds the journal files.
const FOLDER: &str = "journal";

/// Identifies a log in the journal. The log id in the frame headers cannot serve as this key, because a log that a
/// power cut leaves empty chooses a new id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogKey {
    /// The Raft group, as [`GroupId::raw`].
    pub group: u64,
    /// The replica, as [`ReplicaId::raw`].
    pub replica: u64,
}

impl LogKey {
    /// Creates the key that identifies a replica's log in the journal.
    pub fn new(group: GroupId, replica: ReplicaId) -> Self {
        Self { group: group.raw(), replica: replica.raw() }
    }
}

/// The options of the journal.
#[derive(Debug, Clone, Copy)]
pub struct JournalOptions {
    /// The maximum total size of the journal files. If it is 0, the journal accepts no new entries, but the entries in
    /// existing files are still replayed.
    pub bytes_max: u64,
    /// The free-space reserve. A journal file is added only if the free space is at least the reserve plus twice
    /// `bytes_max`.
    pub reserve_free_bytes: u64,
    /// A random seed for the salts in the journal's headers. It keeps user data from being mistaken for such a header.
    pub seed: u64,
}

impl JournalOptions {
    fn file_bytes(&self) -> u64 {
        knob!("journal.file-bytes", self.bytes_max / FILES_MAX as u64, [16 << 10, 64 << 10])
    }
}

fn file_path(data_dir: &Path, slot: usize) -> PathBuf {
    data_dir.join(FOLDER).join(format!("{slot}.journal"))
}
