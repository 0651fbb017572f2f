//! Detects a file system that has run out of inodes. It still reports free bytes, but a node can create neither a
//! segment nor a vote file on it.

use rustix::fs::{StatVfs, statfs, statvfs};
use std::path::Path;

/// The number of inodes that are kept for votes, and for the files that deleting a topic replaces.
const RESERVE_INODES: u64 = 16;

/// Returns whether the file system of `path` is known to have too few free inodes. Blocks.
pub fn is_out_of_inodes(path: &Path) -> bool {
    statvfs(path).is_ok_and(|status| shows_shortage(&status, path))
}

/// Like [`is_out_of_inodes`], for a caller that already has the file system's status.
pub(super) fn shows_shortage(status: &StatVfs, path: &Path) -> bool {
    // A file system without a limit, such as btrfs, reports a total of 0. A FUSE driver may count its files and leave
    // the number of free inodes unset.
    let is_fuse = || statfs(path).is_ok_and(|status| status.f_type == 0x6573_5546);
    status.f_files > 0 && status.f_favail < RESERVE_INODES && !is_fuse()
}
