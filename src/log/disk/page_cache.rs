//! System calls that control the page cache. Only Linux has them; elsewhere every read goes through the cache, and may
//! block.

use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::ops::Range;

/// Reads from the page cache, and fails with `AGAIN` instead of waiting for the device. Fails with `OPNOTSUPP` or
/// `NOSYS` if the system does not support such reads.
#[cfg(target_os = "linux")]
pub(super) fn read_cached(file: &File, buffer: &mut [u8], position: u64) -> Result<usize, Errno> {
    let buffer = &mut [io::IoSliceMut::new(buffer)];
    rustix::io::preadv2(file, buffer, position, rustix::io::ReadWriteFlags::NOWAIT)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn read_cached(_: &File, _: &mut [u8], _: u64) -> Result<usize, Errno> {
    Err(Errno::OPNOTSUPP)
}

/// Evicts a file from the page cache, so that the next reads come from the device.
#[cfg(target_os = "linux")]
pub(super) fn evict(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn evict(_: &File) -> io::Result<()> {
    Ok(())
}

/// Evicts a range's clean pages from the page cache. A failure is harmless, because they then merely stay cached.
#[cfg(target_os = "linux")]
pub(super) fn release(file: &File, range: Range<u64>) {
    // To the kernel, a length of zero would mean the rest of the file.
    if let Some(bytes) = std::num::NonZeroU64::new(range.end.saturating_sub(range.start)) {
        let _ = rustix::fs::fadvise(file, range.start, Some(bytes), rustix::fs::Advice::DontNeed);
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) fn release(_: &File, _: Range<u64>) {}

/// Starts to write a range of a file to the device, and does not wait for it. The next sync reports any failure.
#[cfg(target_os = "linux")]
pub(super) fn write_back(file: &File, range: Range<u64>) {
    use std::os::fd::AsRawFd;
    let (Ok(from), Ok(bytes)) = (range.start.try_into(), (range.end - range.start).try_into())
    else {
        return;
    };
    // SAFETY: the call takes no pointer, and the descriptor is open while `file` is borrowed.
    unsafe { libc::sync_file_range(file.as_raw_fd(), from, bytes, libc::SYNC_FILE_RANGE_WRITE) };
}

#[cfg(not(target_os = "linux"))]
pub(super) fn write_back(_: &File, _: Range<u64>) {}

#[cfg(target_os = "linux")]
pub(super) use super::direct::read_at as read_direct;

#[cfg(not(target_os = "linux"))]
pub(super) fn read_direct(file: &File, buffer: &mut [u8], position: u64) -> io::Result<()> {
    std::os::unix::fs::FileExt::read_exact_at(file, buffer, position)
}
