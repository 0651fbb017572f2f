//! Reads and writes *stable files*, which are small files that are replaced atomically, such as the checkpoint and
//! Raft's vote. A header with a length and a checksum lets a reader detect damage.
//!
//! Layout: magic (4), version (u32), content length (u64), CRC-32C of everything else (u32),
//! zero (u32), content. Big-endian.

use super::disk::Disk;
use super::error::{LogError, is_full};
use duramen_hooks::injected::{InjectedBug, is_injected};
use std::io;
use std::path::{Path, PathBuf};

const HEADER_BYTES: usize = 24;

/// Prefixes `content` with the header of a stable file, which holds the magic, version, length and checksum.
pub fn encode(magic: [u8; 4], version: u32, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + content.len());
    bytes.extend_from_slice(&magic);
    bytes.extend_from_slice(&version.to_be_bytes());
    bytes.extend_from_slice(&(content.len() as u64).to_be_bytes());
    bytes.extend_from_slice(&[0; 8]);
    bytes.extend_from_slice(content);
    let crc = checksum(&bytes);
    bytes[16..20].copy_from_slice(&crc.to_be_bytes());
    bytes
}

/// Verifies the header and checksum of a stable file, and returns its format version and content.
///
/// # Errors
/// Returns a human-readable reason, or the version if it is newer than `version_max`.
pub(super) fn decode(
    magic: [u8; 4],
    version_max: u32,
    bytes: &[u8],
) -> Result<(u32, Vec<u8>), ChecksummedFileDecodeError> {
    if bytes.len() < HEADER_BYTES {
        return Err(ChecksummedFileDecodeError::Reason("it is too short"));
    }
    let word = |at: usize| u32::from_be_bytes(bytes[at..at + 4].try_into().expect("4 bytes"));
    if bytes[..4] != magic {
        return Err(ChecksummedFileDecodeError::Reason("it is a file of another kind"));
    }
    if word(16) != checksum(bytes) {
        return Err(ChecksummedFileDecodeError::Reason("its checksum does not match"));
    }
    let length = u64::from_be_bytes(bytes[8..16].try_into().expect("8 bytes"));
    if length != (bytes.len() - HEADER_BYTES) as u64 || word(20) != 0 {
        return Err(ChecksummedFileDecodeError::Reason("its length does not match"));
    }
    if word(4) > version_max || word(4) == 0 {
        return Err(ChecksummedFileDecodeError::Version(word(4)));
    }
    Ok((word(4), bytes[HEADER_BYTES..].to_vec()))
}

pub(super) enum ChecksummedFileDecodeError {
    Reason(&'static str),
    Version(u32),
}

fn checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&bytes[..16]), &bytes[20..])
}

/// Atomically replaces the file at `path` with one that holds `content`, and blocks until the change is durable. A
/// crash leaves either the old or the new content.
///
/// # Errors
/// - [`LogError::DiskFull`]: the file keeps its old content.
/// - [`LogError::SyncFailed`], [`LogError::WriteFailed`]: the file may have either the old or the new content.
pub fn write(
    disk: &dyn Disk,
    path: &Path,
    magic: [u8; 4],
    version: u32,
    content: &[u8],
) -> Result<(), LogError> {
    let bytes = encode(magic, version, content);
    let temporary = temporary_path(path);
    let failed = |action| {
        let file = path.display().to_string();
        move |source: io::Error| LogError::WriteFailed { action, file, source }
    };
    let sync_failed = |source| LogError::SyncFailed { file: path.display().to_string(), source };
    if disk.exists(&temporary).map_err(failed("look-up"))? {
        disk.remove(&temporary).map_err(failed("removal"))?;
    }
    let fill = || {
        let file = disk.create_new(&temporary)?;
        file.write_at(&[&bytes], 0)?;
        Ok(file)
    };
    let file = match fill() {
        Ok(file) => file,
        Err(error) if is_full(&error) => {
            let _ = disk.remove(&temporary); // a leftover is removed by the next write
            let free_bytes = disk.free_bytes(path).unwrap_or(0);
            let needed_bytes = bytes.len() as u64;
            return Err(LogError::DiskFull { needed_bytes, free_bytes, reserve_bytes: 0 });
        }
        Err(error) => return Err(failed("write")(error)),
    };
    file.sync_data().map_err(sync_failed)?;
    // Close the file first, because syncing the directory needs another file descriptor. At the descriptor limit, logs
    // that each held one while waiting for a second would block each other.
    drop(file);
    disk.rename(&temporary, path).map_err(failed("rename"))?;
    if is_injected(InjectedBug::VoteNotSynced) && path.ends_with("vote") {
        return Ok(());
    }
    let directory = path.parent().unwrap_or(Path::new("."));
    disk.sync_dir(directory).map_err(sync_failed)
}

/// Reads a stable file that need not exist, and decodes its content. If decoding fails, the file is reported as
/// damaged. Blocks.
pub fn read_optional<T>(
    disk: &dyn Disk,
    path: &Path,
    magic: [u8; 4],
    version_max: u32,
    decode: impl FnOnce(u32, &[u8]) -> Result<T, String>,
) -> Result<Option<T>, LogError> {
    let (version, content) = match read(disk, path, magic, version_max) {
        Err(LogError::FileMissing { .. }) => return Ok(None),
        read => read?,
    };
    let damaged = |reason| LogError::FileDamaged { file: path.display().to_string(), reason };
    decode(version, &content).map(Some).map_err(damaged)
}

/// Reads the content of a stable file: its version and its bytes. Blocks.
///
/// # Errors
/// - [`LogError::FileMissing`]: no such file.
/// - [`LogError::FileDamaged`]: the checksum or the length does not match. A crash cannot cause this, because the file
///   is replaced by an atomic rename.
/// - [`LogError::UnknownVersion`], [`LogError::ReadFailed`].
pub fn read(
    disk: &dyn Disk,
    path: &Path,
    magic: [u8; 4],
    version_max: u32,
) -> Result<(u32, Vec<u8>), LogError> {
    let file = path.display().to_string();
    let failed = |source| LogError::ReadFailed { file: file.clone(), position_bytes: 0, source };
    if !disk.exists(path).map_err(failed)? {
        return Err(LogError::FileMissing { file });
    }
    let handle = disk.open(path).map_err(failed)?;
    let length = handle.len().map_err(failed)?;
    if length > 64 << 20 {
        return Err(LogError::FileDamaged { file, reason: "it is too long".into() });
    }
    let mut bytes = vec![0; length as usize];
    handle.read_at(&mut bytes, 0).map_err(failed)?;
    decode(magic, version_max, &bytes).map_err(|damage| match damage {
        ChecksummedFileDecodeError::Reason(reason) => {
            LogError::FileDamaged { file, reason: reason.into() }
        }
        ChecksummedFileDecodeError::Version(found) => {
            LogError::UnknownVersion { file, found, supported: version_max }
        }
    })
}

/// Returns the temporary path at which a file is written before it is renamed to `path`.
fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".tmp");
    PathBuf::from(name)
}
