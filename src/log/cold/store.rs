//! Loads and replaces a replica's list of cold files, and removes the files that are not in the list.

use super::copy::PARTIAL;
use super::file::EXTENSION;
use super::list::{NAME, PENDING_LIST_NAME, names};
use super::open_files::ColdFileHandle;
use super::writer::TEMPORARY;
use super::{
    ColdFile, ColdFileWriter, ColdList, ColdView, ColdWriterLimits, FinishedColdFile, remove,
};
use crate::commit_log::{sync_failed, write_failed};
use crate::disk::{Disk, OpenFileQueue, cold_file_queue};
use crate::trim::removed_at_once_max;
use crate::{LogError, Priority, ReadMode, ReadOutcome, SpaceAccount};
use arc_swap::ArcSwap;
use duramen_hooks::coverage_point;
use duramen_model::{Offset, Timestamp};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The maximum number of times that a read is retried because its file was replaced.
const READ_RETRIES_MAX: u32 = 8;

/// The cold files of one replica. Any thread may read. [`ColdFileStore::switch`], [`ColdFileStore::save_ahead`]
/// and [`ColdFileStore::reload`] may be called only by the thread that owns the log.
#[derive(Debug)]
pub struct ColdFileStore {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) directory: PathBuf,
    pub(super) space: Arc<SpaceAccount>,
    view: ArcSwap<ColdView>,
    open_files: Arc<OpenFileQueue>,
    /// A lock that is held while file names in the directory change. Readers never take it.
    pub(super) directory_lock: Mutex<()>,
    /// The names of the unlisted files that wait to be deleted. A snapshot can list such a name again, so these files
    /// count as missing, and whatever brings one back takes it out of this set. Lock this after `directory_lock`.
    pub(super) deferred_removals: Mutex<BTreeSet<String>>,
}

/// A new list of cold files that is not applied yet, with the file that it adds. Dropping the change removes that file.
#[derive(Debug)]
pub struct Change {
    /// The generation of the `ColdView` on which this change is based.
    generation: u64,
    list: ColdList,
    added: Option<Box<FinishedColdFile>>,
}

impl Change {
    pub(crate) fn new(from: &ColdView, list: ColdList, added: Option<FinishedColdFile>) -> Self {
        Self { generation: from.generation, list, added: added.map(Box::new) }
    }

    /// Returns the list of cold files as it will be once the change is applied.
    pub fn list(&self) -> &ColdList {
        &self.list
    }
}

impl ColdFileStore {
    /// Loads the list of cold files, and removes leftover files that are not in it. Creates no file, and blocks on disk
    /// I/O. Call [`crate::Log::open`] first, so that an interrupted reset of the log has been completed.
    ///
    /// # Errors
    /// The errors of [`ColdList::load`], and [`LogError::FileMissing`] if a listed file does not exist. In these cases
    /// no file has been removed.
    pub fn open(disk: Arc<dyn Disk>, directory: &Path) -> Result<Self, LogError> {
        let list = ColdList::default();
        let files = Vec::new();
        let view =
            ArcSwap::from_pointee(ColdView { disk: disk.clone(), list, files, generation: 0 });
        let space = Arc::new(SpaceAccount::new(Arc::clone(&disk), directory, 0));
        let directory = directory.to_owned();
        let open_files = cold_file_queue(disk.as_ref());
        let store = Self {
            disk,
            directory,
            space,
            view,
            open_files,
            directory_lock: Mutex::new(()),
            deferred_removals: Mutex::default(),
        };
        store.reload()?;
        Ok(store)
    }

    /// Makes the cold store claim disk space from `space`, the account that its log uses, instead of a private account.
    #[must_use]
    pub fn with_space(self, space: Arc<SpaceAccount>) -> Self {
        Self { space, ..self }
    }

    /// Returns the current view of the files. Takes no lock.
    pub fn view(&self) -> Arc<ColdView> {
        self.view.load_full()
    }

    /// Reads batches from the replica's current cold files. See [`ColdView::read`].
    ///
    /// # Errors
    /// As [`ColdView::read`].
    pub fn read(
        &self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
        mode: ReadMode,
    ) -> Result<ReadOutcome, LogError> {
        self.with_view(&|view| view.read(from, until, max_bytes, mode))
    }

    /// Searches the replica's current cold files for a record by timestamp. See [`ColdView::find_time_from`].
    ///
    /// # Errors
    /// As [`ColdView::find_time_from`].
    pub(crate) fn find_time_from(
        &self,
        at: Timestamp,
        first: Offset,
        until: Offset,
    ) -> Result<Option<Offset>, LogError> {
        self.with_view(&|view| view.find_time_from(at, first, until))
    }

    /// Applies `change`: durably replaces the list of cold files, and then removes the files that are no longer listed.
    /// If they are many, most are left to [`ColdFileStore::run_deferred_removals`]. Blocks on disk I/O.
    ///
    /// Returns false and does nothing if the change is stale. That is the case if the list was replaced after the
    /// change was prepared, or if retention has moved `log_start` past records that the change would bring back.
    ///
    /// # Errors
    /// After [`LogError::DiskFull`], nothing has changed. After other errors, a restart finds the old or the new list.
    pub fn switch(&self, change: Change, log_start: Offset) -> Result<bool, LogError> {
        let _guard = self.directory_lock.lock();
        let disk = self.disk.as_ref();
        let old = self.view();
        let Change { generation, list, added } = change;
        let is_overtaken = old.end() < log_start && list.start < log_start && !list.is_empty();
        if generation != old.generation || is_overtaken {
            return Ok(false);
        }
        // A new file is not needed if a file of its name is already listed, because equal names mean equal bytes.
        let added = added.filter(|added| !old.list.files.contains(&added.file));
        if let Some(added) = &added {
            self.rename_into_place(&added.temporary.path, &added.file)?;
            coverage_point!("cold.renamed-before-listed");
        }
        let priority = if added.is_none() { Priority::Freeing } else { Priority::Records };
        let written =
            self.space.using_ballast(priority, || list.write(disk, &self.directory.join(NAME)));
        if let Some(added) = added
            && written.as_ref().is_err_and(LogError::is_disk_full)
        {
            remove(disk, &self.directory.join(added.file.name()))?;
        }
        written?;
        coverage_point!("cold.list-replaced");
        let new = self.publish(list, &old.files);
        let mut gone = old.files.iter().filter(|listed| find(&new.files, &listed.file).is_none());
        for listed in gone.by_ref().take(removed_at_once_max()) {
            remove(disk, &listed.path)?;
        }
        self.deferred_removals.lock().extend(gone.map(|listed| listed.file.name()));
        Ok(true)
    }

    /// Returns whether [`ColdFileStore::switch`] has left files to delete. Blocks while one is being deleted.
    pub fn has_deferred_removals(&self) -> bool {
        !self.deferred_removals.lock().is_empty()
    }

    /// Deletes the files that [`ColdFileStore::switch`] has left, for as long as `is_wanted` holds. If that is cut short,
    /// [`ColdFileStore::open`] completes it. Any thread may call this, and it blocks on disk I/O.
    ///
    /// # Errors
    /// [`LogError::WriteFailed`].
    pub fn run_deferred_removals(&self, is_wanted: impl Fn() -> bool) -> Result<(), LogError> {
        while is_wanted() && self.remove_next_deferred()? {
            self.space.note_removal();
        }
        Ok(())
    }

    /// Returns false if no file is left. Holds both locks until the file is gone, so that it never counts as present.
    fn remove_next_deferred(&self) -> Result<bool, LogError> {
        let _guard = self.directory_lock.lock();
        let mut deferred = self.deferred_removals.lock();
        let Some(name) = deferred.pop_first() else { return Ok(false) };
        remove(self.disk.as_ref(), &self.directory.join(name))?;
        Ok(true)
    }

    /// Saves the cold file list of a Raft snapshot, which must be done before every reset of the log. The saved list
    /// takes effect only when the reset installs it. Blocks until the list is durable.
    ///
    /// # Errors
    /// [`LogError::FileMissing`] if a listed file has not been copied to this replica, and the errors of
    /// [`crate::stable::write`]. After an error, the log must not be reset.
    pub fn save_ahead(&self, list: &ColdList) -> Result<(), LogError> {
        let _guard = self.directory_lock.lock();
        self.check_present(list)?;
        if *list == ColdList::default() && !self.exists(NAME)? && !self.exists(PENDING_LIST_NAME)? {
            return Ok(());
        }
        list.write(self.disk.as_ref(), &self.directory.join(PENDING_LIST_NAME))
    }

    /// Reloads the list of cold files after a reset of the log, and removes all unlisted files. Blocks on disk I/O.
    ///
    /// # Errors
    /// As [`ColdFileStore::open`].
    pub fn reload(&self) -> Result<(), LogError> {
        let _guard = self.directory_lock.lock();
        let disk = self.disk.as_ref();
        let list = ColdList::load(disk, &self.directory)?;
        self.check_present(&list)?;
        let mut unlisted = names(disk, &self.directory)?;
        let listed: Vec<String> = list.files.iter().map(ColdFile::name).collect();
        unlisted.retain(|name| {
            let whole = [TEMPORARY, PARTIAL].iter().find_map(|ending| name.strip_suffix(ending));
            match whole {
                Some(whole) => {
                    whole.ends_with(EXTENSION) || whole == NAME || whole == PENDING_LIST_NAME
                }
                None => ColdFile::is_name(name) && listed.binary_search(name).is_err(),
            }
        });
        self.publish(list, &[]);
        if !unlisted.is_empty() {
            // Make the list durable before removing files. After a process crash it may still be unsynced, so a power
            // cut could bring back the previous list, which may need these files.
            self.sync_directory()?;
            coverage_point!("cold.unlisted-files-found");
        }
        unlisted.iter().try_for_each(|name| remove(disk, &self.directory.join(name)))
    }

    /// Returns a writer for a new cold file that begins at `base`. Pass the finished file to [`Change::new`].
    pub(crate) fn writer(&self, base: Offset, shape: ColdWriterLimits) -> ColdFileWriter {
        ColdFileWriter::new(self, base, shape)
    }

    /// Durably renames a complete, synced file to its final name. The caller holds `directory_lock`.
    pub(super) fn rename_into_place(&self, from: &Path, file: &ColdFile) -> Result<(), LogError> {
        // Create the list file before the first cold file appears. Startup can then treat cold files without a list
        // as damage, and never mistakes them for leftovers to remove.
        if !self.exists(NAME)? {
            self.view().list.write(self.disk.as_ref(), &self.directory.join(NAME))?;
        }
        let renamed = self.disk.rename(from, &self.directory.join(file.name()));
        renamed.map_err(|source| super::write_error(self.disk.as_ref(), from, 0, source))?;
        self.deferred_removals.lock().remove(&file.name());
        self.sync_directory()
    }

    pub(super) fn exists(&self, name: &str) -> Result<bool, LogError> {
        let path = self.directory.join(name);
        self.disk.exists(&path).map_err(|source| write_failed("look-up", &path, source))
    }

    fn sync_directory(&self) -> Result<(), LogError> {
        self.disk.sync_dir(&self.directory).map_err(|source| sync_failed(&self.directory, source))
    }

    fn check_present(&self, list: &ColdList) -> Result<(), LogError> {
        let Some(gone) = self.missing(list)?.first().map(ColdFile::name) else { return Ok(()) };
        Err(LogError::FileMissing { file: self.directory.join(gone).display().to_string() })
    }

    /// Publishes `list` to readers as a new view. Reuses the handles in `known`, so that open files stay open.
    fn publish(&self, list: ColdList, known: &[Arc<ColdFileHandle>]) -> Arc<ColdView> {
        let listed = |file: &ColdFile| {
            find(known, file).cloned().unwrap_or_else(|| {
                ColdFileHandle::new(&self.directory, *file, Arc::clone(&self.open_files))
            })
        };
        let files = list.files.iter().map(listed).collect();
        let generation = self.view().generation + 1;
        let view = Arc::new(ColdView { disk: self.disk.clone(), list, files, generation });
        duramen_hooks::injected::check_invariants(|| {
            [(view.list.is_ordered(), "the offsets of a list of cold files are in order")]
        });
        self.view.store(view.clone());
        view
    }

    fn with_view<T>(&self, read: &dyn Fn(&ColdView) -> Result<T, LogError>) -> Result<T, LogError> {
        for _ in 0..READ_RETRIES_MAX {
            let view = self.view();
            match read(&view) {
                Err(LogError::FileMissing { .. }) if self.view().generation != view.generation => {}
                outcome => return outcome,
            }
        }
        read(&self.view())
    }
}

fn find<'f>(files: &'f [Arc<ColdFileHandle>], file: &ColdFile) -> Option<&'f Arc<ColdFileHandle>> {
    let place = files.partition_point(|listed| listed.file.base < file.base);
    files.get(place).filter(|listed| listed.file == *file)
}
