//! File systems that cannot sync a directory.

use std::io;

const EBADF: i32 = 9;
const EINVAL: i32 = 22;

/// Whether the sync of a *directory* failed only because its file system offers none: EINVAL on
/// folders shared by VirtualBox, 9p and old CIFS, EBADF on some virtiofs. The disk is not at
/// fault: names there are as durable as the host makes them. For a *file* both are real errors.
pub fn offers_no_directory_sync(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(EINVAL | EBADF))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_sync_differs_from_one_that_is_not_offered() {
        let is_excused = |errno| offers_no_directory_sync(&io::Error::from_raw_os_error(errno));
        assert!(is_excused(EINVAL) && is_excused(EBADF));
        let failures = [rustix::io::Errno::IO, rustix::io::Errno::NOSPC, rustix::io::Errno::ROFS];
        assert!(!failures.iter().any(|errno| is_excused(errno.raw_os_error())));
    }
}
