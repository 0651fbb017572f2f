//! The contents of a simulated file: its durable bytes, and the changes that have not been synced yet.

use crate::kernel::rng::KernelRng;

/// The unit that the disk writes atomically.
const SECTOR_BYTES: usize = 512;

#[derive(Debug)]
pub(super) enum UnsyncedFileEdit {
    Write { at: usize, bytes: Vec<u8> },
    Resize(usize),
}

#[derive(Debug, Default)]
pub(super) struct SimulatedFileContent {
    /// The durable contents of the file. If `length` is larger, the rest of the file consists of zeros.
    pub(super) bytes: Vec<u8>,
    pub(super) length: usize,
    pub(super) unsynced: Vec<UnsyncedFileEdit>,
}

impl SimulatedFileContent {
    /// Returns the length that programs see, which includes the unsynced changes.
    pub(super) fn visible_length(&self) -> usize {
        self.unsynced.iter().fold(self.length, |length, edit| match edit {
            UnsyncedFileEdit::Write { at, bytes } => length.max(at + bytes.len()),
            UnsyncedFileEdit::Resize(length) => *length,
        })
    }

    pub(super) fn sync(&mut self) {
        for edit in std::mem::take(&mut self.unsynced) {
            match edit {
                UnsyncedFileEdit::Write { at, bytes } => self.write(at, &bytes),
                UnsyncedFileEdit::Resize(length) => self.resize(length),
            }
        }
    }

    /// Simulates torn writes: each unsynced sector and length change is randomly either persisted or lost.
    pub(super) fn tear(&mut self, rng: &mut KernelRng) {
        for edit in std::mem::take(&mut self.unsynced) {
            match edit {
                UnsyncedFileEdit::Write { mut at, bytes } => {
                    let (head, rest) =
                        bytes.split_at(bytes.len().min(SECTOR_BYTES - at % SECTOR_BYTES));
                    for sector in std::iter::once(head).chain(rest.chunks(SECTOR_BYTES)) {
                        if rng.one_in(2) {
                            self.write(at, sector);
                        }
                        at += sector.len();
                    }
                    if rng.one_in(2) {
                        self.length = self.length.max(at);
                    }
                }
                UnsyncedFileEdit::Resize(length) if rng.one_in(2) => self.resize(length),
                UnsyncedFileEdit::Resize(_) => {}
            }
        }
    }

    fn write(&mut self, at: usize, bytes: &[u8]) {
        let end = at + bytes.len();
        self.bytes.resize(self.bytes.len().max(end), 0);
        self.bytes[at..end].copy_from_slice(bytes);
        self.length = self.length.max(end);
    }

    fn resize(&mut self, length: usize) {
        self.bytes.truncate(length);
        self.length = length;
    }
}
