//! Copies cold files between replicas: the sender's raw reads, and the receiver's resumable writes.

use super::list::names;
use super::{ColdFile, ColdFileReader, ColdFileStore, ColdList};
use super::{SYNC_BYTES, corrupt, read_failed, remove, write_error};
use crate::disk::DiskFile;
use crate::{LogError, ReadMode};
use bytes::Bytes;
use duramen_hooks::coverage_point;
use std::path::PathBuf;
use std::sync::Arc;

pub(super) const PARTIAL: &str = ".part";
/// The maximum number of bytes that one raw read returns.
const RAW_BYTES_MAX: usize = 4 << 20;

/// A cold file that is being received. If it is dropped, the partial file stays until the replica restarts.
#[derive(Debug)]
pub struct IncomingColdFile {
    store: Arc<ColdFileStore>,
    file: ColdFile,
    path: PathBuf,
    /// The partial file, or `None` if an intact file with the final name already exists.
    handle: Option<Arc<dyn DiskFile>>,
    position_bytes: u64,
}

impl ColdFileStore {
    /// Reads raw bytes of a cold file, to send them to another replica. The bytes are not verified here, because the
    /// receiver verifies the whole file. Returns no bytes at the end of the file. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`LogError::FileMissing`] if `name` is not in the list of cold files, and the errors of [`ColdFileReader::open`].
    pub fn read_raw(
        &self,
        name: &str,
        position_bytes: u64,
        max_bytes: usize,
    ) -> Result<Bytes, LogError> {
        let view = self.view();
        let listed =
            view.files.iter().find(|listed| listed.path.file_name() == Some(name.as_ref()));
        let listed = listed.ok_or_else(|| LogError::FileMissing { file: name.to_owned() })?;
        let start = position_bytes.min(listed.file.bytes);
        let bytes = (listed.file.bytes - start).min(max_bytes.min(RAW_BYTES_MAX) as u64);
        let read = listed
            .open(self.disk.as_ref())?
            .read_unverified(start..start + bytes, ReadMode::Blocking)?;
        Ok(read.map(|read| read.share(0..bytes as usize)).unwrap_or_default())
    }

    /// Returns the cold files in `list` that this replica lacks, judging only by file name. A file that waits to be
    /// deleted counts as missing. Blocks on disk I/O.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn missing(&self, list: &ColdList) -> Result<Vec<ColdFile>, LogError> {
        let mut missing = list.files.clone();
        if !missing.is_empty() {
            let deferred = self.deferred_removals.lock();
            let mut names = names(self.disk.as_ref(), &self.directory)?;
            names.retain(|name| !deferred.contains(name));
            missing.retain(|file| names.binary_search(&file.name()).is_err());
        }
        Ok(missing)
    }

    /// Starts or resumes receiving a cold file from another replica. If this replica already has an intact copy, the
    /// returned transfer is already complete. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`LogError::DiskFull`], [`LogError::WriteFailed`], [`LogError::ReadFailed`].
    pub fn receive(self: &Arc<Self>, file: &ColdFile) -> Result<IncomingColdFile, LogError> {
        let disk = self.disk.as_ref();
        let name = file.name();
        let partial = format!("{name}{PARTIAL}");
        let path = self.directory.join(&partial);
        let here = ColdFileReader::open(disk, &self.directory.join(name), Some(file));
        let (handle, position_bytes) = match here.and_then(|reader| reader.verify()) {
            Ok(()) => (None, file.bytes),
            Err(_) => {
                let opened =
                    if self.exists(&partial)? { disk.open(&path) } else { disk.create_new(&path) };
                let handle =
                    opened.map_err(|source| write_error(disk, &path, file.bytes, source))?;
                let length = handle.len().map_err(|source| read_failed(&path, 0, source))?;
                (Some(handle), length.min(file.bytes))
            }
        };
        Ok(IncomingColdFile { store: self.clone(), file: *file, path, handle, position_bytes })
    }

    /// Removes received cold files, complete or partial, that are no longer needed. A file is kept if it is in `wanted`
    /// or in this replica's own list. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`LogError::WriteFailed`], [`LogError::ReadFailed`].
    pub fn discard_copies(&self, wanted: &ColdList) -> Result<(), LogError> {
        let _changing = self.directory_lock.lock();
        // Each of these files is either wanted again, or removed below.
        self.deferred_removals.lock().clear();
        let disk = self.disk.as_ref();
        let view = self.view();
        let kept: Vec<String> =
            wanted.files.iter().chain(&view.list.files).map(ColdFile::name).collect();
        for name in names(disk, &self.directory)? {
            let whole = name.strip_suffix(PARTIAL).unwrap_or(&name);
            if ColdFile::is_name(whole) && !kept.iter().any(|kept| kept == whole) {
                remove(disk, &self.directory.join(&name))?;
            }
        }
        Ok(())
    }
}

impl IncomingColdFile {
    /// Returns the position of the next byte to request from the sender.
    pub fn position_bytes(&self) -> u64 {
        self.position_bytes
    }

    /// Returns whether all bytes have been received.
    pub fn is_complete(&self) -> bool {
        self.position_bytes == self.file.bytes
    }

    /// Appends received bytes to the partial file. Blocks on disk I/O.
    ///
    /// # Errors
    /// - [`LogError::Corrupt`] if the bytes would exceed the file's expected length.
    /// - [`LogError::DiskFull`] if the write would leave less than `reserve_bytes` of disk space free.
    /// - [`LogError::WriteFailed`] for other I/O errors.
    pub fn write(&mut self, bytes: &[u8], reserve_bytes: u64) -> Result<(), LogError> {
        let disk = self.store.disk.as_ref();
        let count = bytes.len() as u64;
        let end = self.position_bytes + count;
        let handle = if end <= self.file.bytes { self.handle.as_ref() } else { None };
        let Some(handle) = handle else {
            return Err(corrupt(&self.path, self.file.bytes, "more was sent than the file has"));
        };
        let _claim = self.store.space.claim_above(count, reserve_bytes)?;
        let failed = |source| write_error(disk, &self.path, count, source);
        handle.write_at(&[bytes], self.position_bytes).map_err(failed)?;
        if end / SYNC_BYTES > self.position_bytes / SYNC_BYTES {
            self.sync(handle.as_ref())?;
        }
        self.position_bytes = end;
        Ok(())
    }

    /// Verifies the whole file, and durably renames it to its final name. Blocks.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if verification fails. The partial file is then removed, and the transfer must start over.
    /// I/O errors of the disk are also returned.
    pub fn finish(self) -> Result<(), LogError> {
        let Some(handle) = &self.handle else { return Ok(()) };
        let disk = self.store.disk.as_ref();
        self.sync(handle.as_ref())?;
        let opened = ColdFileReader::open(disk, &self.path, Some(&self.file));
        if let Err(error) = opened.and_then(|reader| reader.verify()) {
            remove(disk, &self.path)?;
            return Err(error);
        }
        coverage_point!("cold.copy-verified");
        let _changing = self.store.directory_lock.lock();
        self.store.rename_into_place(&self.path, &self.file)
    }

    /// Syncs the partial file. Removes it if the sync fails, because its content on disk is then unknown and the copy
    /// must not be resumed.
    fn sync(&self, handle: &dyn DiskFile) -> Result<(), LogError> {
        let disk = self.store.disk.as_ref();
        let Err(source) = handle.sync_data() else { return Ok(()) };
        remove(disk, &self.path)?;
        Err(write_error(disk, &self.path, self.file.bytes, source))
    }
}
