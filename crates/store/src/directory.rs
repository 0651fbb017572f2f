//! An object store in a directory, with one file for each object.
//!
//! An upload writes to a locked file in `.uploads`, which it then syncs and renames. If the process is killed, its
//! locks are released, so the next upload or deletion can recognise the leftover files and remove them. The directory
//! backend of `object_store` is not used because it would hide such files and never remove them.
//!
//! Only the owner may read the files, because a backup holds all records and the users' credentials.
#![expect(clippy::disallowed_methods, reason = "these files are not part of a log")]

use crate::backend::{BackendObjectWriter, ObjectStoreBackend};
use crate::error::{BackendError, StoreErrorKind};
use crate::{LISTED_OBJECTS_MAX, Object, READ_BYTES_MAX};
use async_trait::async_trait;
use bytes::Bytes;
use duramen_model::{offers_no_directory_sync, sync_all};
use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufWriter, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const UPLOADS: &str = ".uploads";
const PART_BYTES: usize = 1 << 20;
/// The timeout of one file system operation, which can hang on a network file system whose server is gone.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(300);
/// The time without writes after which an upload's temporary file counts as abandoned, even if it is still locked.
const UPLOAD_IDLE_MAX: Duration = Duration::from_secs(24 * 3600);
/// The maximum number of attempts to move a finished upload to its final path. An attempt can fail because a concurrent
/// deletion removes the destination folder while it is still empty.
const RENAME_TRIES_MAX: usize = 5;

pub(crate) struct DirectoryBackend {
    root: Arc<Path>,
}

impl DirectoryBackend {
    pub fn new(root: &str) -> Self {
        Self { root: Path::new(root).into() }
    }

    /// Runs `step` on a thread that may block, with a timeout of `OPERATION_TIMEOUT`.
    async fn run<T: Send + 'static>(
        &self,
        step: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, BackendError> {
        let root = Arc::clone(&self.root);
        let (done, result) = tokio::sync::oneshot::channel();
        let task =
            move || drop(done.send(step(&root).map_err(|error| classify_io_error(&root, &error))));
        // The task is boxed so that tokio's generic task code is instantiated only once.
        tokio::task::spawn_blocking(Box::new(task) as Box<dyn FnOnce() + Send>);
        match tokio::time::timeout(OPERATION_TIMEOUT, result).await {
            Ok(Ok(result)) => result,
            _ => Err(BackendError::new(
                StoreErrorKind::Unavailable,
                "the file system does not respond",
            )),
        }
    }
}

#[async_trait]
impl ObjectStoreBackend for DirectoryBackend {
    async fn create(&self) -> Result<(), BackendError> {
        // A missing parent directory must not be reported as a missing object.
        let named = |error| if is_absent(&error) { io::Error::other(error) } else { error };
        self.run(move |root| create_root(root).map_err(named)).await
    }

    fn writer(self: Arc<Self>, key: String) -> Box<dyn BackendObjectWriter> {
        Box::new(FileWriter { directory: self, key, file: None })
    }

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, BackendError> {
        let key = key.to_owned();
        self.run(move |root| read(&root.join(key), range))
            .await?
            .ok_or_else(BackendError::too_large)
    }

    async fn size(&self, key: &str) -> Result<u64, BackendError> {
        let key = key.to_owned();
        self.run(move |root| file_size(&fs::metadata(root.join(key))?)).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Object>, BackendError> {
        let mut folders = vec![prefix.to_owned()];
        let prefix = prefix.to_owned();
        self.run(move |root| {
            let mut objects = Vec::new();
            while let Some(folder) = folders.pop() {
                let below = match read_folder(root, &folder, &mut objects) {
                    // Skip an unreadable subfolder, which probably belongs to another user. If it does hold our
                    // objects, a request for one of them reports the error.
                    Err(error)
                        if error.kind() == ErrorKind::PermissionDenied && folder != prefix =>
                    {
                        continue;
                    }
                    below => below?,
                };
                folders.extend(below.into_iter().map(|folder| folder + "/"));
            }
            Ok(objects)
        })
        .await
    }

    async fn list_prefixes(&self, prefix: &str) -> Result<Vec<String>, BackendError> {
        let prefix = prefix.to_owned();
        self.run(move |root| read_folder(root, &prefix, &mut Vec::new())).await
    }

    async fn delete(&self, key: &str) -> Result<(), BackendError> {
        let key = key.to_owned();
        self.run(move |root| delete(root, &key)).await
    }

    async fn copy(&self, from: &str, to: &str) -> Result<(), BackendError> {
        let from = from.to_owned();
        let to = to.to_owned();
        self.run(move |root| {
            let mut source = File::open(root.join(from))?;
            let mut target = UploadTempFile::create(root)?;
            io::copy(&mut source, &mut target.file)?;
            target.publish(root, &to)
        })
        .await
    }
}

struct FileWriter {
    directory: Arc<DirectoryBackend>,
    key: String,
    file: Option<UploadTempFile>,
}

#[async_trait]
impl BackendObjectWriter for FileWriter {
    fn part_bytes(&self) -> usize {
        PART_BYTES
    }

    async fn write(&mut self, part: Vec<Bytes>) -> Result<(), BackendError> {
        let file = self.file.take();
        self.file = Some(self.directory.run(move |root| append(root, file, &part)).await?);
        Ok(())
    }

    async fn finish(&mut self, part: Vec<Bytes>) -> Result<(), BackendError> {
        let file = self.file.take();
        let key = self.key.clone();
        self.directory.run(move |root| append(root, file, &part)?.publish(root, &key)).await
    }
}

/// The locked temporary file of an upload in progress. Dropping the value removes the file from `.uploads`.
struct UploadTempFile {
    file: File,
    path: PathBuf,
}

impl UploadTempFile {
    fn create(root: &Path) -> io::Result<Self> {
        create_folder(&root.join(UPLOADS))?;
        remove_abandoned_uploads(root);
        // The name is random because processes on several machines may share the directory.
        let path = root.join(format!("{UPLOADS}/{:016x}", RandomState::new().hash_one(0)));
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        // A failure to lock is ignored. On a file system without locks, an upload counts as abandoned only after
        // `UPLOAD_IDLE_MAX`.
        let _ = file.try_lock();
        Ok(Self { file, path })
    }

    fn publish(self, root: &Path, key: &str) -> io::Result<()> {
        sync_all(&self.file)?;
        let folders: Vec<_> = Path::new(key).ancestors().skip(1).map(|f| root.join(f)).collect();
        let rename = || {
            folders.iter().rev().skip(1).try_for_each(|folder| create_folder(folder))?;
            fs::rename(&self.path, root.join(key))
        };
        let is_final = |result: &io::Result<()>| !result.as_ref().is_err_and(is_absent);
        let renamed = (0..RENAME_TRIES_MAX).map(|_| rename()).find(is_final);
        renamed.unwrap_or_else(|| Err(io::Error::other("the unfinished upload was removed")))?;
        // Sync every ancestor: another process may have created a folder without having synced its parent yet.
        folders.iter().try_for_each(|folder| sync_folder(&File::open(folder)?))
    }
}

impl Drop for UploadTempFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

fn append(
    root: &Path,
    upload: Option<UploadTempFile>,
    part: &[Bytes],
) -> io::Result<UploadTempFile> {
    let upload = upload.map_or_else(|| UploadTempFile::create(root), Ok)?;
    let mut writer = BufWriter::with_capacity(64 << 10, &upload.file);
    part.iter().try_for_each(|bytes| writer.write_all(bytes))?;
    writer.flush()?;
    drop(writer);
    Ok(upload)
}

/// Removes the files of uploads that appear to be abandoned. Removing a live upload by mistake loses no data, because
/// that upload then fails.
fn remove_abandoned_uploads(root: &Path) {
    // The folder changes with every upload, so its time is a recent reading of the file server's clock. This machine's
    // clock may be far ahead of that, and would make the running uploads of all machines look old.
    let now = fs::metadata(root.join(UPLOADS)).and_then(|folder| folder.modified()).ok();
    for entry in fs::read_dir(root.join(UPLOADS)).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        let idle = metadata.modified().ok().and_then(|time| now?.duration_since(time).ok());
        let open = || File::options().write(true).open(entry.path());
        // A missing lock does not prove that an empty file is abandoned, because its creator may be about to lock it.
        let is_unlocked = metadata.len() > 0 && open().is_ok_and(|file| file.try_lock().is_ok());
        if is_unlocked || idle.is_some_and(|idle| idle > UPLOAD_IDLE_MAX) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn create_root(root: &Path) -> io::Result<()> {
    let root = std::path::absolute(root)?;
    let missing = root.ancestors().take_while(|folder| !folder.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(&root)?;
    root.ancestors().skip(1).take(missing).try_for_each(|parent| sync_folder(&File::open(parent)?))
}

fn sync_folder(folder: &File) -> io::Result<()> {
    match sync_all(folder) {
        Err(error) if offers_no_directory_sync(&error) => Ok(()),
        result => result,
    }
}

fn create_folder(path: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

/// Reads a range of a file. Returns `None` if the result would exceed `READ_BYTES_MAX`.
fn read(path: &Path, range: Option<Range<u64>>) -> io::Result<Option<Bytes>> {
    let mut file = File::open(path)?;
    let size = file_size(&file.metadata()?)?;
    let range = range.unwrap_or(0..size);
    let wanted = range.end.min(size).saturating_sub(range.start);
    if wanted > READ_BYTES_MAX {
        return Ok(None);
    }
    file.seek(SeekFrom::Start(range.start.min(size)))?;
    let mut bytes = Vec::with_capacity(wanted as usize);
    file.take(wanted).read_to_end(&mut bytes)?;
    Ok(Some(bytes.into()))
}

fn file_size(metadata: &fs::Metadata) -> io::Result<u64> {
    if metadata.is_file() { Ok(metadata.len()) } else { Err(ErrorKind::NotFound.into()) }
}

/// Adds the folder's files to `objects`, and returns its subfolders.
fn read_folder(root: &Path, prefix: &str, objects: &mut Vec<Object>) -> io::Result<Vec<String>> {
    let mut folders = Vec::new();
    let entries = match fs::read_dir(root.join(prefix)) {
        Err(error) if is_absent(&error) && root.is_dir() => return Ok(folders),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        // Skip unfinished uploads, and `lost+found`, which is at the top of most volumes and only root may read.
        let is_ours = |name: &&str| ![UPLOADS, "lost+found"].contains(name);
        let Some(name) = name.to_str().filter(is_ours) else { continue };
        // Follow symbolic links as a read does, but skip dangling links and cycles.
        let is_link = entry.file_type().is_ok_and(|kind| kind.is_symlink());
        let metadata = match fs::metadata(entry.path()) {
            Err(error) if is_absent(&error) || is_link => continue,
            Ok(_) if is_link && is_link_cycle(&entry.path()) => continue,
            metadata => metadata?,
        };
        let key = format!("{prefix}{name}");
        if objects.len() + folders.len() >= LISTED_OBJECTS_MAX {
            return Err(io::Error::other(format!("more than {LISTED_OBJECTS_MAX} files")));
        } else if metadata.is_dir() {
            folders.push(key);
        } else if metadata.is_file() {
            let fraction_ms = metadata.mtime_nsec() / 1_000_000;
            let modified_ms = metadata.mtime().saturating_mul(1000).saturating_add(fraction_ms);
            objects.push(Object { key, bytes: metadata.len(), modified_ms });
        }
    }
    Ok(folders)
}

/// Returns whether a symbolic link points back to a folder that contains it, so that following the link would loop.
fn is_link_cycle(link: &Path) -> bool {
    let Ok(target) = link.canonicalize() else { return true };
    let mut passed = link.ancestors().skip(1).filter_map(|folder| folder.canonicalize().ok());
    passed.any(|folder| folder.starts_with(&target))
}

/// Deletes an object and any folders that become empty. The deletion is synced to disk. Otherwise a backup's deleted
/// manifest could reappear after a crash, although the files that it lists are gone.
fn delete(root: &Path, key: &str) -> io::Result<()> {
    remove_abandoned_uploads(root);
    fs::remove_file(root.join(key))?;
    for folder in Path::new(key).ancestors().skip(1) {
        let path = root.join(folder);
        if folder.as_os_str().is_empty() || fs::remove_dir(&path).is_err() {
            match File::open(path) {
                Err(error) if is_absent(&error) => {}
                folder => return sync_folder(&folder?),
            }
        }
    }
    Ok(())
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn classify_io_error(root: &Path, error: &io::Error) -> BackendError {
    match error.kind() {
        _ if is_absent(error) && root.is_dir() => BackendError::not_found(),
        _ if is_absent(error) => {
            BackendError::new(StoreErrorKind::MissingStore, "the store's directory does not exist")
                .with_advice("check the path, and create or mount it")
        }
        ErrorKind::PermissionDenied => BackendError::new(StoreErrorKind::Denied, error.to_string())
            .with_advice("check the owner and the mode of the directory and its files"),
        ErrorKind::ReadOnlyFilesystem => {
            BackendError::new(StoreErrorKind::Denied, error.to_string())
                .with_advice("mount it for writing; under systemd, add it to ReadWritePaths")
        }
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            BackendError::new(StoreErrorKind::Unavailable, error.to_string())
                .with_advice("make room on its disk")
        }
        _ => BackendError::new(StoreErrorKind::Unavailable, error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_of_an_upload_is_measured_by_the_clock_of_the_file_system() {
        let root = tempfile::tempdir().unwrap();
        let upload = UploadTempFile::create(root.path()).unwrap();
        let folder = File::open(root.path().join(UPLOADS)).unwrap();
        let written_at = std::time::UNIX_EPOCH + UPLOAD_IDLE_MAX;
        upload.file.set_modified(written_at).unwrap();
        for (idle, is_kept) in [(Duration::ZERO, true), (2 * UPLOAD_IDLE_MAX, false)] {
            folder.set_modified(written_at + idle).unwrap();
            remove_abandoned_uploads(root.path());
            assert_eq!(upload.path.exists(), is_kept);
        }
    }

    #[test]
    fn a_file_system_without_a_sync_of_folders_is_excused_and_a_denial_names_no_keys() {
        // The pipe stands in for a folder on a file system that cannot sync folders. Both fail with the same error.
        let pipe = File::from(std::os::fd::OwnedFd::from(io::pipe().unwrap().0));
        assert!(pipe.sync_all().is_err() && sync_folder(&pipe).is_ok());
        let denied = classify_io_error(Path::new("."), &ErrorKind::PermissionDenied.into());
        assert!(
            denied
                .into_store_error(String::new())
                .take_advice()
                .unwrap()
                .contains("the owner and the mode")
        );
    }
}
