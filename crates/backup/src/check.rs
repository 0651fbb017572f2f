//! Reads the files of a backup, and compares them with its manifest.

use super::layout::{DAMAGE_SUFFIX, DATA};
use super::{BackupError, Manifest, Partition, ReadBack, StoredFile};
use bytes::Bytes;
use duramen_store::{Object, Store};
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of files that are read concurrently.
const READS_MAX: usize = 4;
/// The maximum number of concurrent requests for a file's length.
const SIZE_REQUESTS_MAX: usize = 16;
/// The number of a backup's oldest files that are probed individually to see whether they are readable. A listing does
/// not reveal that a file has moved to an archive storage class.
const OLDEST_PROBED_MAX: usize = 64;
/// The approximate total size of the files that [`ReadBack::Sample`] reads.
const SAMPLE_BYTES: u64 = 64 << 20;
/// A sampled file counts as at least this size, which bounds the number of requests.
const SAMPLED_FILE_BYTES_MIN: u64 = 256 << 10;

/// The thoroughness of a backup check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VerifyDepth {
    /// Checks that each file exists, has the expected length and is not archived. This costs one listing and a one-byte
    /// read of some files.
    Sizes,
    /// Also verifies the checksum of each file.
    Contents,
}

/// The data files of all backups, sorted by key.
pub(super) struct BackupDataFileListing(pub Vec<Object>);

impl BackupDataFileListing {
    pub async fn of(store: &Store) -> Result<Self, BackupError> {
        Ok(Self(store.list(DATA).await?))
    }

    pub fn position(&self, key: &str) -> Option<usize> {
        self.0.binary_search_by(|object| object.key.as_str().cmp(key)).ok()
    }

    pub fn bytes(&self, key: &str) -> Option<u64> {
        self.position(key).map(|at| self.0[at].bytes)
    }
}

fn check_length(object: String, file: &StoredFile, found: Option<u64>) -> Result<(), BackupError> {
    match found {
        None => Err(BackupError::Missing { object }),
        Some(bytes) if bytes == file.bytes => Ok(()),
        Some(bytes) => {
            let reason = format!("it has {bytes} bytes, the manifest says {}", file.bytes);
            Err(BackupError::Damaged { object, reason })
        }
    }
}

/// Checks the sizes of all files, and the contents of those that `read_back` selects. Returns each problem with the
/// index of its partition, sorted by that index.
pub(super) async fn find_unusable_files(
    store: &Store,
    partitions: &[Partition],
    read_back: ReadBack,
) -> Result<Vec<(usize, BackupError)>, BackupError> {
    if partitions.iter().all(|partition| partition.files.is_empty()) {
        return Ok(Vec::new());
    }
    let listing = BackupDataFileListing::of(store).await?;
    let mut faults = check_file_sizes(store, &listing, partitions).await?;
    let mut files = files_to_read(&listing, partitions, read_back);
    files.retain(|(at, _)| faults.binary_search_by_key(at, |(faulty, _)| *faulty).is_err());
    let reads = stream::iter(files)
        .map(|(at, file)| async move { (at, load(store, &partitions[at], file).await.err()) });
    let mut reads = reads.buffered(READS_MAX);
    while let Some((at, error)) = reads.next().await {
        match error {
            Some(error) if error.is_of_store() => return Err(error),
            Some(error) => faults.push((at, error)),
            None => {}
        }
    }
    faults.sort_by_key(|(at, _)| *at);
    Ok(faults)
}

/// Returns the files that `read_back` selects, each with the index of its partition. A file with a damage mark is read
/// instead of being rejected, because it may have been repaired since.
fn files_to_read<'p>(
    listing: &BackupDataFileListing,
    partitions: &'p [Partition],
    read_back: ReadBack,
) -> Vec<(usize, &'p StoredFile)> {
    let mut files = Vec::new();
    for (at, partition) in partitions.iter().enumerate() {
        files.extend(partition.files.iter().map(|file| (at, file)));
    }
    let mut bytes_left = match read_back {
        ReadBack::Marked | ReadBack::InTurn { .. } => 0,
        ReadBack::Sample => {
            let first = uuid::Uuid::new_v4().as_fields().0 as usize % files.len().max(1);
            files.rotate_left(first);
            SAMPLE_BYTES
        }
        ReadBack::Reused | ReadBack::All => u64::MAX,
    };
    files.retain(|&(at, file)| {
        let is_sampled = bytes_left > 0 || has_turn(file, read_back);
        bytes_left = bytes_left.saturating_sub(file.bytes.max(SAMPLED_FILE_BYTES_MIN));
        is_sampled || listing.position(&damage_mark_key(&partitions[at], file)).is_some()
    });
    files
}

/// Returns whether a file's daily turn has come. Its checksum chooses the time of day.
fn has_turn(file: &StoredFile, read_back: ReadBack) -> bool {
    const DAY_SECONDS: u64 = 24 * 60 * 60;
    let ReadBack::InTurn { from, seconds } = read_back else { return false };
    (u64::from(file.crc) + DAY_SECONDS - from % DAY_SECONDS) % DAY_SECONDS < seconds
}

pub(super) fn damage_mark_key(partition: &Partition, file: &StoredFile) -> String {
    format!("{}{DAMAGE_SUFFIX}", partition.key(file))
}

/// Marks the files that [`check`] has reported as damaged in `faults`, so that no later backup reuses them.
///
/// # Errors
/// The store failed, or is read-only.
pub async fn mark_damaged(
    store: &Store,
    manifest: &Manifest,
    faults: &[BackupError],
) -> Result<(), BackupError> {
    let damaged: BTreeSet<&str> = faults
        .iter()
        .filter_map(|fault| match fault {
            BackupError::Damaged { object, .. } => Some(object.as_str()),
            _ => None,
        })
        .collect();
    for (partition, file) in manifest.files() {
        if damaged.contains(store.name(&partition.key(file)).as_str()) {
            store.put(&damage_mark_key(partition, file), Bytes::new()).await?;
        }
    }
    Ok(())
}

/// Returns an error for each file that is missing, archived or of the wrong length, with the index of its partition.
/// The result is sorted by that index.
async fn check_file_sizes(
    store: &Store,
    listing: &BackupDataFileListing,
    partitions: &[Partition],
) -> Result<Vec<(usize, BackupError)>, BackupError> {
    let numbered = partitions.iter().enumerate();
    let mut files: Vec<_> = numbered
        .flat_map(|(at, partition)| {
            partition.files.iter().map(move |it| (partition.key(it), at, it))
        })
        .collect();
    files.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    // A listing does not reveal whether an object is archived. Lifecycle rules archive by age and may skip small
    // objects, so probe the oldest files and the largest file of each backup.
    let mut largest = BTreeMap::new();
    for (_, _, file) in &files {
        let bytes = largest.entry(file.backup.as_str()).or_insert(0);
        *bytes = file.bytes.max(*bytes);
    }
    let mut to_probe = Vec::new();
    let mut others = Vec::new();
    for (age, (key, at, file)) in files.into_iter().enumerate() {
        let is_largest = largest.get(file.backup.as_str()) == Some(&file.bytes);
        if is_largest {
            largest.remove(file.backup.as_str());
        }
        if is_largest || age < OLDEST_PROBED_MAX || listing.bytes(&key) != Some(file.bytes) {
            to_probe.push((key, at, file))
        } else {
            others.push((key, at, file))
        }
    }
    let mut faults = request_file_sizes(store, listing, to_probe).await?;
    if faults.iter().any(|(_, fault)| matches!(fault, BackupError::Store(_))) {
        faults.extend(request_file_sizes(store, listing, others).await?);
    }
    faults.sort_by_key(|(at, _)| *at);
    Ok(faults)
}

/// Requests the length of each file from the store, and returns the problems found.
async fn request_file_sizes(
    store: &Store,
    listing: &BackupDataFileListing,
    files: Vec<(String, usize, &StoredFile)>,
) -> Result<Vec<(usize, BackupError)>, BackupError> {
    let sizes = stream::iter(&files).map(|(key, ..)| store.size(key)).buffered(SIZE_REQUESTS_MAX);
    let mut responses = sizes.zip(stream::iter(&files));
    let mut faults = Vec::new();
    while let Some((size, (key, at, file))) = responses.next().await {
        let checked = match size {
            Ok(bytes) => check_length(store.name(key), file, Some(bytes)),
            Err(error)
                if error.is_not_found()
                    || error.may_be_absent() && listing.position(key).is_none() =>
            {
                check_length(store.name(key), file, None)
            }
            Err(error) => Err(error.into()),
        };
        match checked {
            Err(error) if error.is_of_store() => return Err(error),
            checked => faults.extend(checked.err().map(|fault| (*at, fault))),
        }
    }
    Ok(faults)
}

/// Reads a file and verifies its length and checksum against the manifest.
///
/// # Errors
/// [`BackupError::Missing`], [`BackupError::Damaged`], or the store failed.
pub async fn load(
    store: &Store,
    partition: &Partition,
    file: &StoredFile,
) -> Result<Bytes, BackupError> {
    let key = partition.key(file);
    let object = store.name(&key);
    let bytes = match store.get(&key).await {
        Err(error) if error.is_not_found() => return Err(BackupError::Missing { object }),
        read => read?,
    };
    check_length(object.clone(), file, Some(bytes.len() as u64))?;
    if crc32c::crc32c(&bytes) != file.crc {
        return Err(BackupError::Damaged { object, reason: "its checksum does not match".into() });
    }
    Ok(bytes)
}

/// Returns an error for each file of a backup that is missing, damaged or archived. `progress` is called with the
/// number of bytes checked so far.
///
/// # Errors
/// The store failed, so it is unknown whether the backup is intact.
pub async fn check(
    store: &Store,
    manifest: &Manifest,
    depth: VerifyDepth,
    progress: &mut dyn FnMut(u64),
) -> Result<Vec<BackupError>, BackupError> {
    if depth == VerifyDepth::Sizes {
        let listing = BackupDataFileListing::of(store).await?;
        let faults = check_file_sizes(store, &listing, &manifest.partitions).await?;
        return Ok(faults.into_iter().map(|(_, fault)| fault).collect());
    }
    let read =
        |(partition, file)| async move { (file, load(store, partition, file).await.map(drop)) };
    let mut reads = stream::iter(manifest.files()).map(read).buffered(READS_MAX);
    let mut faults = Vec::new();
    let mut done_bytes = 0u64;
    while let Some((file, outcome)) = reads.next().await {
        match outcome {
            Err(error) if error.is_of_store() => return Err(error),
            outcome => faults.extend(outcome.err()),
        }
        done_bytes = done_bytes.saturating_add(file.bytes);
        progress(done_bytes);
    }
    Ok(faults)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::sample;

    #[test]
    fn hourly_backups_read_each_reused_file_once_a_day() {
        const HOUR: u64 = 60 * 60;
        let checksums = [0, 3_599, 3_600, 86_399, 86_400, u32::MAX];
        let mut partitions = sample().partitions;
        let file = partitions[0].files[0].clone();
        partitions[0].files = checksums.map(|crc| StoredFile { crc, ..file.clone() }).into();
        let listing = BackupDataFileListing(Vec::new());
        let mut read = Vec::new();
        for hour in 0..24 {
            let turn = ReadBack::InTurn { from: 1_800_000_123 + hour * HOUR, seconds: HOUR };
            read.extend(files_to_read(&listing, &partitions, turn).iter().map(|(_, it)| it.crc));
        }
        read.sort_unstable();
        assert_eq!(read, checksums);
    }
}
