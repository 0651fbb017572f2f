//! The cuts that this node has seen, kept in its data directory. By them a backup knows that the directory was not put
//! back from a copy since an earlier one.

use crate::log::disk::Disk;
use crate::log::{LogError, stable};
use duramen_client::wire::pb::duramen::v1 as pb;
use parking_lot::Mutex;
use std::path::Path;

const NAME: &str = "backup-cuts";
const MAGIC: [u8; 4] = *b"DCUT";
const VERSION: u32 = 1;
/// So many are kept. A backup that builds on an older cut compares all records.
const CUTS_MAX: usize = 1024;

/// Read from the disk at the first cut.
#[derive(Default)]
pub(super) struct NotedCuts(Mutex<Option<pb::NotedCuts>>);

impl NotedCuts {
    /// Adds a cut. Returns all, and whether they were saved. Blocks. A file that cannot be read counts as empty.
    pub fn note(
        &self,
        disk: &dyn Disk,
        directory: &Path,
        cut_id: u64,
    ) -> (pb::NotedCuts, Result<(), LogError>) {
        let (path, mut cuts) = (directory.join(NAME), self.0.lock());
        let cuts = cuts.get_or_insert_with(|| {
            let (_, bytes) = stable::read(disk, &path, MAGIC, VERSION).unwrap_or_default();
            let ids = bytes.as_chunks::<8>().0.iter().map(|id| u64::from_be_bytes(*id));
            pb::NotedCuts { before_start: ids.collect(), since_start: Vec::new() }
        });
        let pb::NotedCuts { before_start, since_start } = &mut *cuts;
        since_start.push(cut_id);
        since_start.drain(..since_start.len().saturating_sub(CUTS_MAX));
        before_start.drain(..(before_start.len() + since_start.len()).saturating_sub(CUTS_MAX));
        let ids = before_start.iter().chain(since_start.iter());
        let bytes: Vec<u8> = ids.flat_map(|id| id.to_be_bytes()).collect();
        (cuts.clone(), stable::write(disk, &path, MAGIC, VERSION, &bytes))
    }
}
