//! The content of a simulated file. It is sparse and cheap to clone, because one test may examine the state of the disk
//! after thousands of different crashes.

use super::SECTOR_BYTES;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The size of a page. Clones of an image share whole pages, and used disk space is counted in pages.
pub(super) const PAGE_BYTES: u64 = 4096;

type Page = [u8; PAGE_BYTES as usize];

/// The bytes `[0, len)` of a file. Missing pages read as zeros.
#[derive(Debug, Clone, Default)]
pub(super) struct SparseFileImage {
    len: u64,
    pages: BTreeMap<u64, Arc<Page>>,
}

impl SparseFileImage {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn has_page(&self, page: u64) -> bool {
        self.pages.contains_key(&page)
    }

    /// Returns the number of pages that are present from `first` on.
    pub(super) fn pages_from(&self, first: u64) -> u64 {
        self.pages.range(first..).count() as u64
    }

    /// Returns the numbers of the sectors from byte `start` on, skipping the holes of the sparse file.
    pub(super) fn sectors_from(&self, start: u64) -> impl Iterator<Item = u64> {
        let first = start / SECTOR_BYTES;
        self.pages
            .range(start / PAGE_BYTES..)
            .flat_map(|(page, _)| {
                let sectors = PAGE_BYTES / SECTOR_BYTES;
                page * sectors..(page + 1) * sectors
            })
            .filter(move |sector| *sector >= first)
    }

    /// Fills `target` with the bytes at position `at`. Bytes beyond the end of the file read as zeros.
    pub(super) fn read(&self, at: u64, target: &mut [u8]) {
        for_pages(at, target.len(), |page, in_page, range| {
            let count = range.len();
            match self.pages.get(&page) {
                Some(bytes) => target[range].copy_from_slice(&bytes[in_page..in_page + count]),
                None => target[range].fill(0),
            }
        });
    }

    /// Writes `source` at position `at`, and extends the image if necessary.
    pub(super) fn write(&mut self, at: u64, source: &[u8]) {
        for_pages(at, source.len(), |page, in_page, range| {
            let page = self.pages.entry(page).or_insert_with(|| Arc::new([0; PAGE_BYTES as usize]));
            let count = range.len();
            Arc::make_mut(page)[in_page..in_page + count].copy_from_slice(&source[range]);
        });
        if !source.is_empty() {
            self.len = self.len.max(at + source.len() as u64);
        }
    }

    /// Truncates the image, or extends it with zeros.
    pub(super) fn set_len(&mut self, len: u64) {
        if len < self.len {
            let mut cut = self.pages.split_off(&(len / PAGE_BYTES));
            let in_page = (len % PAGE_BYTES) as usize;
            if in_page > 0
                && let Some(mut last) = cut.remove(&(len / PAGE_BYTES))
            {
                Arc::make_mut(&mut last)[in_page..].fill(0);
                self.pages.insert(len / PAGE_BYTES, last);
            }
        }
        self.len = len;
    }

    /// Copies one sector from another image, up to the length of this one.
    pub(super) fn copy_sector(&mut self, from: &Self, sector: u64) {
        let at = sector * SECTOR_BYTES;
        let count = SECTOR_BYTES.min(self.len.saturating_sub(at)) as usize;
        let page = at / PAGE_BYTES;
        if count == 0 || (!from.has_page(page) && !self.has_page(page)) {
            return;
        }
        let mut bytes = [0; SECTOR_BYTES as usize];
        from.read(at, &mut bytes);
        self.write(at, &bytes[..count]);
    }

    /// Inverts one bit.
    pub(super) fn flip(&mut self, at: u64, bit: u8) {
        let mut byte = [0];
        self.read(at, &mut byte);
        self.write(at, &[byte[0] ^ (1 << bit)]);
    }
}

/// Splits the `count` bytes at position `at` along page boundaries. For each piece, calls `each` with the page number,
/// the position within that page, and the piece's range within `0..count`.
fn for_pages(at: u64, count: usize, mut each: impl FnMut(u64, usize, std::ops::Range<usize>)) {
    let mut done = 0;
    while done < count {
        let position = at + done as u64;
        let in_page = (position % PAGE_BYTES) as usize;
        let here = (PAGE_BYTES as usize - in_page).min(count - done);
        each(position / PAGE_BYTES, in_page, done..done + here);
        done += here;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Debug, Clone)]
    enum FileWriteOrResize {
        Write(u64, Vec<u8>),
        SetLen(u64),
    }

    fn step() -> impl Strategy<Value = FileWriteOrResize> {
        let bytes = proptest::collection::vec(any::<u8>(), 0..5000);
        prop_oneof![
            (0u64..10_000, bytes).prop_map(|(at, bytes)| FileWriteOrResize::Write(at, bytes)),
            (0u64..12_000).prop_map(FileWriteOrResize::SetLen),
        ]
    }

    proptest! {
        #[test]
        fn an_image_holds_what_a_plain_vector_would(steps in proptest::collection::vec(step(), 1..12)) {
            let mut image = SparseFileImage::default();
            let mut plain: Vec<u8> = Vec::new();
            for step in steps {
                match step {
                    FileWriteOrResize::Write(at, bytes) => {
                        image.write(at, &bytes);
                        let end = at as usize + bytes.len();
                        if !bytes.is_empty() && plain.len() < end {
                            plain.resize(end, 0);
                        }
                        if !bytes.is_empty() {
                            plain[at as usize..end].copy_from_slice(&bytes);
                        }
                    }
                    FileWriteOrResize::SetLen(len) => {
                        image.set_len(len);
                        plain.resize(len as usize, 0);
                    }
                }
                let mut read = vec![1; plain.len()];
                image.read(0, &mut read);
                prop_assert_eq!(image.len(), plain.len() as u64);
                prop_assert!(read == plain);
            }
        }
    }
}
