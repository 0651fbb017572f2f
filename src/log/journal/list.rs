//! The file `JOURNAL`, which lists the journal's valid files, oldest first. It is stored outside the journal's folder,
//! so that losing either the list or the whole folder is detected.

use super::FILES_MAX;
use crate::disk::Disk;
use crate::{LogError, stable};
use bytes::{Buf, BufMut};
use std::path::{Path, PathBuf};

const MAGIC: [u8; 4] = *b"DRjl";
const VERSION: u32 = 1;
/// The placeholder that the list stores as the length of a journal file that is still being written.
const OPEN: u64 = u64::MAX;

/// An entry of the `JOURNAL` list, which describes one use of a reusable journal file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct JournalFileListEntry {
    /// The number that identifies the journal file: `N` in its name, `N.journal`.
    pub slot: usize,
    /// A value that changes each time the file is reused, so that leftover data is not mistaken for current data.
    pub salt: u64,
    /// The length of the synced data, or `None` if the file is still being written and may end in a torn write.
    pub end_bytes: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct JournalFileList {
    /// The salt most recently assigned to a journal file, from which the next salt is derived.
    pub salt: u64,
    pub files: Vec<JournalFileListEntry>,
}

impl JournalFileList {
    pub fn path(data_dir: &Path) -> PathBuf {
        data_dir.join("JOURNAL")
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_u64(self.salt);
        for file in &self.files {
            bytes.put_u64(file.slot as u64);
            bytes.put_u64(file.salt);
            bytes.put_u64(file.end_bytes.unwrap_or(OPEN));
        }
        bytes
    }

    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut list = Self { salt: bytes.try_get_u64().ok()?, files: Vec::new() };
        while !bytes.is_empty() {
            let slot = usize::try_from(bytes.try_get_u64().ok()?).ok()?;
            if slot >= FILES_MAX || list.files.iter().any(|file| file.slot == slot) {
                return None;
            }
            let salt = bytes.try_get_u64().ok()?;
            let end = bytes.try_get_u64().ok()?;
            list.files.push(JournalFileListEntry {
                slot,
                salt,
                end_bytes: (end != OPEN).then_some(end),
            });
        }
        Some(list)
    }

    /// Replaces the `JOURNAL` file with this list, and blocks until the change is durable.
    pub fn write(&self, disk: &dyn Disk, data_dir: &Path) -> Result<(), LogError> {
        stable::write(disk, &Self::path(data_dir), MAGIC, VERSION, &self.encode())
    }

    /// Reads the list of journal files from the `JOURNAL` file. Returns `None` if that file does not exist.
    pub fn read(disk: &dyn Disk, data_dir: &Path) -> Result<Option<Self>, LogError> {
        let path = Self::path(data_dir);
        stable::read_optional(disk, &path, MAGIC, VERSION, |_, content| {
            Self::decode(content).ok_or_else(|| "its fields are inconsistent".into())
        })
    }
}
