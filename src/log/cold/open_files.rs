//! Opens cold files when they are read, and keeps only a few of them open in the whole process.
//! This bounds the number of file descriptors and the memory for block tables, however many partitions there are.

use super::{ColdFile, ColdFileReader};
use crate::log::LogError;
use crate::log::disk::Disk;
use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

/// The maximum number of cold files that stay open between reads. Each open file keeps its block table in memory,
/// which takes 128 KiB for a 256 MiB file.
pub(super) const OPEN_FILES_MAX: usize = 64;

/// All cold files that this process keeps open. The next candidate for closing is at the front.
static OPEN: Mutex<VecDeque<Weak<ColdFileHandle>>> = Mutex::new(VecDeque::new());

/// A cold file that is opened on demand. All views that contain the file share this handle, and dropping the last of
/// them closes the file.
#[derive(Debug)]
pub(super) struct ColdFileHandle {
    pub file: ColdFile,
    pub path: PathBuf,
    reader: ArcSwapOption<ColdFileReader>,
    was_read: AtomicBool,
}

impl ColdFileHandle {
    pub fn new(directory: &Path, file: ColdFile) -> Arc<Self> {
        let path = directory.join(file.name());
        let reader = ArcSwapOption::empty();
        Arc::new(Self { file, path, reader, was_read: AtomicBool::new(false) })
    }

    /// Returns the reader if the file is open. Takes no lock.
    pub fn reader(&self) -> Option<Arc<ColdFileReader>> {
        self.was_read.store(true, Ordering::Relaxed);
        self.reader.load_full()
    }

    /// Returns the reader, and opens the file first if necessary, which blocks.
    pub fn open(self: &Arc<Self>, disk: &dyn Disk) -> Result<Arc<ColdFileReader>, LogError> {
        if let Some(reader) = self.reader() {
            return Ok(reader);
        }
        let reader = Arc::new(ColdFileReader::open(disk, &self.path, Some(&self.file))?);
        if self.reader.swap(Some(reader.clone())).is_none()
            && let Some(unused) = register_open_file(self)
        {
            unused.reader.store(None);
        }
        Ok(reader)
    }
}

/// Adds `opened` to the process-wide queue of open files. If the queue is full, evicts a file and returns it for the
/// caller to close. Recently read files get a second chance before they are evicted.
fn register_open_file(opened: &Arc<ColdFileHandle>) -> Option<Arc<ColdFileHandle>> {
    let mut open = OPEN.lock();
    open.retain(|file| file.strong_count() > 0);
    let mut unused = None;
    let mut chances = open.len();
    while open.len() >= OPEN_FILES_MAX {
        let Some(file) = open.pop_front().and_then(|file| file.upgrade()) else { continue };
        if chances > 0 && file.was_read.swap(false, Ordering::Relaxed) {
            chances -= 1;
            open.push_back(Arc::downgrade(&file));
        } else {
            unused = Some(file);
        }
    }
    open.push_back(Arc::downgrade(opened));
    unused
}
