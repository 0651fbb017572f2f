//! A model of a machine's disk, which tracks the state that would survive a power cut.
//!
//! The model guarantees only what POSIX does. Bytes are durable after a sync of their file. A created, renamed or
//! removed name, including that of a directory, is durable after a sync of its parent directory. A rename is atomic.

use super::PowerCutDataLoss;
use super::content::{SimulatedFileContent, UnsyncedFileEdit};
use crate::kernel::rng::KernelRng;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::Path;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Inode(usize);

/// Identifies a directory entry by the directory's inode and the entry's name.
pub(super) type DirectoryEntryKey = (Inode, OsString);

#[derive(Debug)]
struct DirectoryEntryChange {
    inode: Inode,
    removed: Option<DirectoryEntryKey>,
    added: Option<DirectoryEntryKey>,
}

#[derive(Debug)]
pub(super) struct SimulatedDisk {
    /// The content of each inode, or `None` for a directory.
    contents: Vec<Option<SimulatedFileContent>>,
    names: BTreeMap<DirectoryEntryKey, Inode>,
    durable_names: BTreeMap<DirectoryEntryKey, Inode>,
    unsynced_names: Vec<DirectoryEntryChange>,
}

impl DirectoryEntryChange {
    fn apply(&self, names: &mut BTreeMap<DirectoryEntryKey, Inode>) {
        if let Some(entry) = &self.removed {
            names.remove(entry);
        }
        if let Some(entry) = &self.added {
            names.insert(entry.clone(), self.inode);
        }
    }

    fn directories(&self) -> impl Iterator<Item = Inode> {
        self.removed.iter().chain(&self.added).map(|(directory, _)| *directory)
    }
}

impl SimulatedDisk {
    pub(super) const ROOT_INODE: Inode = Inode(0);

    pub(super) fn new() -> Self {
        let (names, durable_names) = Default::default();
        Self { contents: vec![None], names, durable_names, unsynced_names: Vec::new() }
    }

    pub(super) fn find(&self, entry: &DirectoryEntryKey) -> Option<Inode> {
        self.names.get(entry).copied()
    }

    /// Returns the length of each file that has a name.
    pub(super) fn file_lengths(&self) -> impl Iterator<Item = usize> {
        let files = self.names.values().filter_map(|inode| self.contents[inode.0].as_ref());
        files.map(SimulatedFileContent::visible_length)
    }

    pub(super) fn create(&mut self, entry: DirectoryEntryKey, is_directory: bool) -> Inode {
        let inode = Inode(self.contents.len());
        self.contents.push((!is_directory).then(SimulatedFileContent::default));
        self.change_name(inode, None, Some(entry));
        inode
    }

    pub(super) fn change_name(
        &mut self,
        inode: Inode,
        removed: Option<DirectoryEntryKey>,
        added: Option<DirectoryEntryKey>,
    ) {
        let change = DirectoryEntryChange { inode, removed, added };
        change.apply(&mut self.names);
        self.unsynced_names.push(change);
    }

    pub(super) fn edit(&mut self, inode: Inode, edit: UnsyncedFileEdit) {
        if let Some(content) = &mut self.contents[inode.0] {
            content.unsynced.push(edit);
        }
    }

    pub(super) fn sync(&mut self, inode: Inode) {
        if let Some(content) = &mut self.contents[inode.0] {
            return content.sync();
        }
        // Syncing a directory makes a rename between two directories durable in both of them, together with all earlier
        // changes in the other directory.
        let mut directories = vec![inode];
        let mut covered = Vec::new();
        for at in (0..self.unsynced_names.len()).rev() {
            if self.unsynced_names[at].directories().any(|it| directories.contains(&it)) {
                directories.extend(self.unsynced_names[at].directories());
                covered.push(self.unsynced_names.remove(at));
            }
        }
        covered.iter().rev().for_each(|change| change.apply(&mut self.durable_names));
    }

    pub(super) fn cut_power(&mut self, cut: PowerCutDataLoss, rng: &mut KernelRng) {
        for change in std::mem::take(&mut self.unsynced_names) {
            if cut == PowerCutDataLoss::Torn && rng.one_in(2) {
                change.apply(&mut self.durable_names);
            }
        }
        for content in self.contents.iter_mut().flatten() {
            match cut {
                PowerCutDataLoss::Torn => content.tear(rng),
                PowerCutDataLoss::Lost => content.unsynced.clear(),
            }
        }
    }

    /// Recreates the durable contents of `directory` as real files at `path`, after a power cut. Also copies them to
    /// the simulated disk that replaces this one. `to` is that disk and the target directory on it.
    #[allow(clippy::disallowed_methods, reason = "real files are the page cache")]
    pub(super) fn restore(
        &self,
        directory: Inode,
        path: &Path,
        to: (&mut Self, Inode),
    ) -> io::Result<()> {
        let (new, new_directory) = to;
        std::fs::create_dir(path)?;
        let entries = self.durable_names.range((directory, OsString::new())..);
        for ((_, name), inode) in entries.take_while(|((parent, _), _)| *parent == directory) {
            let content = &self.contents[inode.0];
            let copy = new.create((new_directory, name.clone()), content.is_none());
            if let Some(SimulatedFileContent { bytes, length, .. }) = content {
                let mut file = std::fs::File::create(path.join(name))?;
                file.write_all(bytes)?;
                file.set_len(*length as u64)?;
                new.edit(copy, UnsyncedFileEdit::Write { at: 0, bytes: bytes.clone() });
                new.edit(copy, UnsyncedFileEdit::Resize(*length));
                new.sync(copy);
            } else {
                self.restore(*inode, &path.join(name), (new, copy))?;
            }
        }
        new.sync(new_directory);
        Ok(())
    }
}
