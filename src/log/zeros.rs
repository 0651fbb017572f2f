//! Writes runs of zeros without allocating a buffer of their size.

use super::disk::DiskFile;
use std::io;

static PIECE: [u8; 64 << 10] = [0; 64 << 10];

/// Writes `parts` followed by `bytes` zeros. The zeros are split over several writes, because Linux would cache one
/// large write as one large folio. Every later small write and sync in that folio would have to process all its blocks.
pub(super) fn write_after(
    file: &dyn DiskFile,
    parts: &[&[u8]],
    bytes: u64,
    position_bytes: u64,
) -> io::Result<()> {
    let mut pieces = self::parts(bytes).into_iter();
    let Some(first) = pieces.next() else { return file.write_at(parts, position_bytes) };
    let parts = [parts, &[first]].concat();
    file.write_at(&parts, position_bytes)?;
    let mut end = position_bytes + parts.iter().map(|part| part.len() as u64).sum::<u64>();
    for piece in pieces {
        file.write_at(&[piece], end)?;
        end += piece.len() as u64;
    }
    Ok(())
}

/// Returns slices for a vectored write that together hold `bytes` zeros.
pub(super) fn parts(bytes: u64) -> Vec<&'static [u8]> {
    let piece = PIECE.len() as u64;
    let mut parts: Vec<&'static [u8]> = vec![&PIECE; (bytes / piece) as usize];
    let rest = (bytes % piece) as usize;
    if rest > 0 {
        parts.push(&PIECE[..rest]);
    }
    parts
}
