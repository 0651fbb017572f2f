//! A `Disk` wrapper that retries an operation for a while if it fails because too many files are open.
//!
//! A running log opens a file for each vote, checkpoint and new segment. A shortage of file descriptors usually clears
//! within moments, as connections close. Returning the error at once would take a healthy log out of service.

use super::{Disk, DiskFile};
use crate::error::is_out_of_files;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The delay before retrying a call that failed because too many files are open.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The number of attempts before the error is returned. They take ten seconds in total.
const TRIES_MAX: u32 = 500;
/// The number of parent directories that may be created along with a log's directory: one for the partition, one for
/// the topic, and the root directory of all partitions.
const PARENTS: usize = 3;

/// Wraps a disk, and retries the calls that fail because too many files are open.
#[derive(Debug, Clone, Copy, Default)]
pub struct PatientDisk<D>(pub D);

fn retry_while_out_of_files<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 1..TRIES_MAX {
        match call() {
            Err(error) if is_out_of_files(&error) => std::thread::sleep(RETRY_DELAY),
            outcome => return outcome,
        }
    }
    call()
}

impl<D: Disk> Disk for PatientDisk<D> {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut was_short = false;
        retry_while_out_of_files(|| {
            let made = self.0.create_dir_all(path);
            was_short |= made.is_err();
            made
        })?;
        // An earlier attempt may have created the directories and then failed to sync them. A retry that finds them
        // may skip that sync, so sync the parent directories here.
        let above = path.ancestors().skip(1).take(if was_short { PARENTS } else { 0 });
        above
            .filter(|parent| !parent.as_os_str().is_empty())
            .try_for_each(|parent| self.sync_dir(parent))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        retry_while_out_of_files(|| self.0.list(directory))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        retry_while_out_of_files(|| self.0.open(path))
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        retry_while_out_of_files(|| self.0.create_new(path))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        retry_while_out_of_files(|| self.0.sync_dir(directory))
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.0.free_bytes(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;

    #[test]
    fn a_call_that_finds_too_many_open_files_is_made_again_and_others_are_not() {
        let mut answers = vec![Err(Errno::NOSPC), Ok(7), Err(Errno::NFILE), Err(Errno::MFILE)];
        let mut call =
            || retry_while_out_of_files(|| Ok(answers.pop().expect("no further call")?));
        assert_eq!(call().unwrap(), 7);
        assert_eq!(call().unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert!(answers.is_empty());
    }
}
