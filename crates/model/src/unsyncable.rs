//! Workarounds for file systems that do not support directory syncs or macOS's `F_FULLFSYNC`.

use rustix::io::{Errno, retry_on_intr};
use std::fs::File;
use std::io;

const EBADF: i32 = 9;
const EINVAL: i32 = 22;

/// Returns whether the sync of a *directory* failed only because its file system does not support directory syncs.
///
/// VirtualBox shared folders, 9p and old CIFS report this as EINVAL, and some virtiofs mounts as EBADF. Neither code
/// means that the disk has failed, but the durability of directory entries then depends on the host. Do not use this
/// function for the sync of a *file*, where both codes are real errors.
pub fn offers_no_directory_sync(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(EINVAL | EBADF))
}

/// Like [`File::sync_all`], which uses `F_FULLFSYNC` on macOS, but falls back to `fsync` on file systems that lack it,
/// such as SMB.
///
/// # Errors
/// Returns the I/O error if the sync fails.
pub fn sync_all(file: &File) -> io::Result<()> {
    or_fsync(file.sync_all(), file)
}

/// Like [`File::sync_data`], but falls back to `fsync` on file systems that lack macOS's `F_FULLFSYNC`.
///
/// # Errors
/// Returns the I/O error if the sync fails.
pub fn sync_data(file: &File) -> io::Result<()> {
    or_fsync(file.sync_data(), file)
}

/// Falls back to `fsync` if `outcome` shows that the file system does not support the sync call. Other failures are
/// never retried, because a retry could report success even though the data was lost.
fn or_fsync(outcome: io::Result<()>, file: &File) -> io::Result<()> {
    match outcome {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOTSUP) => {
            Ok(retry_on_intr(|| rustix::fs::fsync(file))?)
        }
        outcome => outcome,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "any real file will do")]
    fn only_an_unsupported_sync_is_replaced_by_fsync() {
        let file = File::open(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")).unwrap();
        assert!(or_fsync(Err(Errno::NOTSUP.into()), &file).is_ok());
        for failure in [Errno::IO, Errno::NOSPC, Errno::INVAL] {
            let error = or_fsync(Err(failure.into()), &file).unwrap_err();
            assert_eq!(Errno::from_io_error(&error), Some(failure));
        }
    }

    #[test]
    fn a_failed_sync_differs_from_one_that_is_not_offered() {
        let is_excused = |errno| offers_no_directory_sync(&io::Error::from_raw_os_error(errno));
        assert!(is_excused(EINVAL) && is_excused(EBADF));
        let failures = [rustix::io::Errno::IO, rustix::io::Errno::NOSPC, rustix::io::Errno::ROFS];
        assert!(!failures.iter().any(|errno| is_excused(errno.raw_os_error())));
    }
}
