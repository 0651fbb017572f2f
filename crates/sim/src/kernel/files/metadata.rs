//! Normalises the file system metadata that would differ between runs or machines.

use super::ROOT;
use crate::kernel::error;
use crate::kernel::time::WALL_START;
use std::ffi::CStr;

const HIDDEN: [&str; 2] = ["/proc", "/sys"];
const BLOCK_BYTES: i64 = super::space::BLOCK_BYTES as i64;
const BLOCKS: u64 = 1 << 26;

/// Translates a simulated path into a real one, by mapping [`ROOT`] to the real working directory. Returns `None` if
/// the simulation hides the path from the program.
pub(crate) fn real_path(path: &CStr) -> Option<&CStr> {
    let is_below = |top: &str| {
        path.to_bytes()
            .strip_prefix(top.as_bytes())
            .is_some_and(|rest| matches!(rest, [] | [b'/', ..]))
    };
    if !is_below(ROOT) {
        return (!HIDDEN.into_iter().any(is_below)).then_some(path);
    }
    Some(if path.count_bytes() > ROOT.len() + 1 { &path[ROOT.len() + 1..] } else { c"." })
}

pub(crate) fn working_directory(out: &mut [u8]) -> i64 {
    let Some(out) = out.get_mut(..=ROOT.len()) else { return error(libc::ERANGE) };
    out.copy_from_slice(&[ROOT.as_bytes(), &[0]].concat());
    out.len() as i64
}

/// Normalises a `statx` result: all timestamps are the start of the simulation, and files have no holes.
pub(crate) fn normalize_statx(status: &mut libc::statx) {
    let libc::statx { stx_atime, stx_btime, stx_ctime, stx_mtime, .. } = status;
    for time in [stx_atime, stx_btime, stx_ctime, stx_mtime] {
        time.tv_sec = WALL_START.as_secs() as i64;
        time.tv_nsec = 0;
    }
    if u32::from(status.stx_mode) & libc::S_IFMT == libc::S_IFDIR {
        status.stx_size = BLOCK_BYTES as u64;
    }
    status.stx_blocks = status.stx_size.div_ceil(512);
}

/// Normalises a `statfs` result: every disk is an ext4 file system that is half empty, unless a test has changed it.
pub(crate) fn normalize_statfs(space: &mut libc::statfs) {
    let (total, unused) = super::space::reported_blocks().unwrap_or((BLOCKS, BLOCKS / 2));
    let free = super::space::free_blocks().unwrap_or(unused);
    space.f_type = libc::EXT4_SUPER_MAGIC;
    space.f_bsize = BLOCK_BYTES;
    space.f_frsize = BLOCK_BYTES;
    space.f_blocks = total;
    space.f_bfree = free;
    space.f_bavail = free;
    space.f_files = BLOCKS;
    space.f_ffree = BLOCKS / 2;
}

/// Sorts the entries from one `getdents64` call by name, so that their order does not depend on the real file system.
/// This sorts the whole directory only if it fits into one call, which holds up to 500 short names.
pub(crate) fn sort_entries(buffer: &mut [u8]) {
    const LENGTH_AT: usize = 16;
    const NAME_AT: usize = 19;
    let mut entries = Vec::new();
    let mut rest = &*buffer;
    while !rest.is_empty() {
        let length = u16::from_ne_bytes([rest[LENGTH_AT], rest[LENGTH_AT + 1]]);
        let (entry, later) = rest.split_at(length.into());
        entries.push(entry);
        rest = later;
    }
    entries.sort_by_key(|entry| &entry[NAME_AT..]);
    let sorted = entries.concat();
    buffer.copy_from_slice(&sorted);
}
