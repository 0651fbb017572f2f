//! Reads that bypass the page cache (`O_DIRECT`): they show what the device holds, and evict nothing.

use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The largest device block size that is supported. The address, position and length of a direct read must be multiples
/// of the block size.
const BLOCK_BYTES: usize = 4096;
/// The maximum number of bytes that one call reads.
const PART_BYTES_MAX: usize = 2 << 20;

/// Fills `buffer` from the device. Falls back to the page cache if the file system has no direct reads.
pub(super) fn read_at(file: &File, buffer: &mut [u8], position_bytes: u64) -> io::Result<()> {
    let flags = fcntl_getfl(file)?;
    let read = fcntl_setfl(file, flags | OFlags::DIRECT)
        .and_then(|()| read_blocks(file, buffer, position_bytes));
    fcntl_setfl(file, flags)?;
    match read {
        Ok(true) => Ok(()),
        Ok(false) => Err(io::ErrorKind::UnexpectedEof.into()),
        Err(Errno::INVAL | Errno::OPNOTSUPP) => file.read_exact_at(buffer, position_bytes),
        Err(error) => Err(error.into()),
    }
}

/// Fills `rest` from `position_bytes`. Direct I/O must be aligned, so this reads the enclosing blocks into an aligned
/// buffer and copies from there. Returns `Ok(false)` if the file ends too early.
fn read_blocks(file: &File, mut rest: &mut [u8], mut position_bytes: u64) -> Result<bool, Errno> {
    let mut memory = vec![0; rest.len().min(PART_BYTES_MAX) + 3 * BLOCK_BYTES];
    let address = memory.as_ptr().addr();
    let aligned = &mut memory[address.next_multiple_of(BLOCK_BYTES) - address..];
    while !rest.is_empty() {
        let skipped = (position_bytes % BLOCK_BYTES as u64) as usize;
        let wanted = rest.len().min(PART_BYTES_MAX);
        let blocks = &mut aligned[..(skipped + wanted).next_multiple_of(BLOCK_BYTES)];
        let count = match rustix::io::pread(file, &mut *blocks, position_bytes - skipped as u64) {
            Ok(count) if count <= skipped => return Ok(false),
            Ok(count) => wanted.min(count - skipped),
            Err(Errno::INTR) => continue,
            Err(error) => return Err(error),
        };
        let (filled, later) = rest.split_at_mut(count);
        filled.copy_from_slice(&blocks[skipped..skipped + count]);
        rest = later;
        position_bytes += count as u64;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_range_is_read_as_it_was_written() {
        let written: Vec<u8> = (0..PART_BYTES_MAX + 9000).map(|at| (at % 251) as u8).collect();
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&written, 0).unwrap();
        let end = written.len();
        for range in [0..0, 0..1, 4095..4097, 4096..8192, 7..end, end - 1..end] {
            let mut found = vec![0; range.len()];
            read_at(&file, &mut found, range.start as u64).unwrap();
            assert!(found == written[range.clone()], "{range:?}");
        }
        let beyond = read_at(&file, &mut [0; 2], end as u64 - 1).unwrap_err();
        assert_eq!(beyond.kind(), io::ErrorKind::UnexpectedEof);
    }
}
