//! Checks a cold file by reading all its blocks as a reader does.

use super::uncached::PageCacheBypassingFile;
use super::{FileCheckOutcome, FileCheckStepOutcome, STEP_BYTES};
use crate::cold::{ColdFile, ColdFileReader, ColdFileStore};
use crate::{LogError, LogView, ReadMode, ReadOutcome};
use duramen_model::Offset;
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct ColdFileIntegrityCheck {
    log: Arc<LogView>,
    store: Arc<ColdFileStore>,
    file: ColdFile,
    reader: Option<ColdFileReader>,
    /// The offset at which the check continues. All records before it were found intact.
    pub next: Offset,
}

impl ColdFileIntegrityCheck {
    pub fn new(log: &Arc<LogView>, store: &Arc<ColdFileStore>, name: &str) -> Option<Self> {
        let file = *store.view().list().files.iter().find(|file| file.name() == name)?;
        let log = Arc::clone(log);
        let store = Arc::clone(store);
        Some(Self { log, store, file, reader: None, next: file.base })
    }

    /// Returns whether the file is still in the replica's list of cold files. A listed file is never deleted.
    pub fn is_current(&self) -> bool {
        self.store.view().list().files.contains(&self.file)
    }

    /// Checks the next blocks of the file. A failure leaves the check's position unchanged.
    pub fn step(&mut self) -> Result<FileCheckStepOutcome, LogError> {
        let reader = match &mut self.reader {
            Some(reader) => reader,
            none => {
                let path = self.log.directory.join(self.file.name());
                let handle = Arc::new(PageCacheBypassingFile::open(&*self.log.disk, &path)?);
                none.insert(ColdFileReader::of_handle(handle, &path, Some(&self.file))?)
            }
        };
        match reader.read(self.next, self.file.end, STEP_BYTES, ReadMode::Blocking)? {
            Some(ReadOutcome::Chunk(chunk)) if chunk.next > self.next => {
                self.next = chunk.next;
                Ok(FileCheckStepOutcome::Read(chunk.batches.len() as u64))
            }
            _ => Ok(FileCheckStepOutcome::Ended(FileCheckOutcome::Intact)),
        }
    }
}
