//! Decides which files of an earlier backup an incremental backup reuses.

use super::{Partition, StoredFile};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::injected::{InjectedBug, is_injected};

/// The size at which a file is closed. A file is built in memory, because its header depends on all its bytes.
pub(super) const FILE_BYTES: u64 = 16 << 20;
/// The minimum number of consecutive small files that are merged into one, provided that the first is no larger than
/// the others combined. Frequent backups then leave at most a few dozen small files, and write each record at most
/// about ten times.
const MERGED_MIN: usize = 4;

/// Returns the files of `earlier` that can be reused as the beginning of the partition at `cut`. The records after them
/// must be read again.
pub(super) fn reusable(earlier: &Partition, cut: &pb::PartitionCut) -> Vec<StoredFile> {
    if earlier.start.0 > cut.start || earlier.stable.0 > cut.stable {
        return Vec::new();
    }
    // Above its stable offset, the earlier backup lacks the transactions that were open at the time.
    let whole = earlier.files.iter().filter(|it| it.end.0 > cut.start && it.end <= earlier.stable);
    let mut files: Vec<StoredFile> = whole.cloned().collect();
    let mut known_until = earlier.stable;
    if let Some(first) = first_to_merge(&files) {
        known_until = files[first].base;
        files.truncate(first);
    }
    // A compaction run may have removed a later tombstone for a key that these files still contain. The topic's current
    // settings do not reveal whether compaction has run.
    if cut.compacted > known_until.0 && !is_injected(InjectedBug::ShareCompactedFiles) {
        files.clear();
    }
    files
}

/// Returns how many of the newest reusable files must be compared with the partition, record by record. The second
/// argument identifies the earlier backups that the partition's leader remembers taking part in.
pub(super) fn files_to_compare(earlier_cut_id: u64, noted: Option<&pb::NotedCuts>) -> usize {
    match noted {
        // A node of an older version does not record the backups that it took part in. Comparing would make every
        // backup of such a node read all records twice.
        None => 0,
        Some(noted) if noted.since_start.contains(&earlier_cut_id) => 0,
        // The node remembers the earlier backup, so its disk was not rolled back. It has restarted since then, though,
        // and the end of a log may have been lost while it was down.
        Some(noted) if noted.before_start.contains(&earlier_cut_id) => 1,
        Some(_) => usize::MAX,
    }
}

fn first_to_merge(files: &[StoredFile]) -> Option<usize> {
    let small = files.iter().enumerate().rev().take_while(|(_, file)| file.bytes < FILE_BYTES / 2);
    let mut first = None;
    let mut later_bytes = 0;
    for (at, file) in small {
        if files.len() - at >= MERGED_MIN && file.bytes <= later_bytes {
            first = Some(at);
        }
        later_bytes += file.bytes;
    }
    first
}
