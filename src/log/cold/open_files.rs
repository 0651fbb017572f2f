//! Opens cold files when they are read. The disk's cache keeps only a few of them open, which bounds the number of file
//! descriptors and the memory for block tables, however many partitions there are.

use super::{ColdFile, ColdFileReader};
use crate::LogError;
use crate::disk::{Disk, FileSlot, OpenFileQueue};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A cold file that is opened on demand. All views that contain the file share this handle, and dropping the last of
/// them closes the file.
#[derive(Debug)]
pub(super) struct ColdFileHandle {
    pub file: ColdFile,
    pub path: PathBuf,
    reader: Arc<FileSlot<ColdFileReader>>,
    open_files: Arc<OpenFileQueue>,
}

impl ColdFileHandle {
    pub fn new(directory: &Path, file: ColdFile, open_files: Arc<OpenFileQueue>) -> Arc<Self> {
        let path = directory.join(file.name());
        Arc::new(Self { file, path, reader: FileSlot::new(None), open_files })
    }

    /// Returns the reader if the file is open. Takes no lock.
    pub fn reader(&self) -> Option<Arc<ColdFileReader>> {
        self.reader.get()
    }

    /// Returns the reader, and opens the file first if necessary, which blocks.
    pub fn open(&self, disk: &dyn Disk) -> Result<Arc<ColdFileReader>, LogError> {
        if let Some(reader) = self.reader() {
            return Ok(reader);
        }
        let reader = ColdFileReader::open(disk, &self.path, Some(&self.file))?;
        Ok(self.open_files.fill(&self.reader, reader))
    }
}
