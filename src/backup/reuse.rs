//! Decides which files of an earlier backup a later one shares.

use super::{Partition, StoredFile};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::injected::{InjectedBug, is_injected};

/// A file is closed once it has this size. It is built in memory, because its header depends on all its bytes.
pub(super) const FILE_BYTES: u64 = 16 << 20;
/// So many small files in a row are written again as one, if the first is not larger than the others together. Frequent
/// backups then leave a few dozen small files at most, and write a record about ten times at most.
const MERGED_MIN: usize = 4;

/// The first files of the partition at `cut`. The records after them must be read.
pub(super) fn reusable(earlier: &Partition, cut: &pb::PartitionCut) -> Vec<StoredFile> {
    if earlier.start.0 > cut.start || earlier.stable.0 > cut.stable {
        return Vec::new();
    }
    // Above its stable offset the earlier backup lacks the transactions that were open.
    let whole = earlier.files.iter().filter(|it| it.end.0 > cut.start && it.end <= earlier.stable);
    let mut files: Vec<StoredFile> = whole.cloned().collect();
    let mut known_until = earlier.stable;
    if let Some(first) = first_to_merge(&files) {
        known_until = files[first].base;
        files.truncate(first);
    }
    // A pass may have removed a tombstone after them, whose key they still have. The topic's present settings do not
    // say whether one has run.
    if cut.compacted > known_until.0 && !is_injected(InjectedBug::ShareCompactedFiles) {
        files.clear();
    }
    files
}

/// How many of the newest reusable files are compared with the partition, record by record. `noted`: the cuts that the
/// partition's leader has seen.
pub(super) fn doubtful(earlier_cut_id: u64, noted: Option<&pb::NotedCuts>) -> usize {
    match noted {
        // An older node never knows, and each backup would read all records twice.
        None => 0,
        Some(noted) if noted.since_start.contains(&earlier_cut_id) => 0,
        // Its disk is no older than the cut, but the end of a log may have been lost while it was down.
        Some(noted) if noted.before_start.contains(&earlier_cut_id) => 1,
        Some(_) => usize::MAX,
    }
}

fn first_to_merge(files: &[StoredFile]) -> Option<usize> {
    let small = files.iter().enumerate().rev().take_while(|(_, file)| file.bytes < FILE_BYTES / 2);
    let (mut first, mut later_bytes) = (None, 0);
    for (at, file) in small {
        if files.len() - at >= MERGED_MIN && file.bytes <= later_bytes {
            first = Some(at);
        }
        later_bytes += file.bytes;
    }
    first
}
