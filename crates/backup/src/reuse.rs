//! Decides which files of an earlier backup an incremental backup reuses.

use super::{Partition, StoredFile};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_hooks::{coverage_point, knob};

/// The target size of a backup's data files. Each file is built in memory, because its header depends on its content.
pub(super) const FILE_BYTES: u64 = 16 << 20;
/// The minimum number of consecutive small files that an incremental backup merges into one. They are merged only if
/// the first is no larger than the others combined. With this rule, frequent backups leave at most a few dozen small
/// files, and write each record at most about ten times.
const MERGED_MIN: usize = 4;

pub(super) fn file_bytes() -> u64 {
    knob!("backup.file-bytes", FILE_BYTES, [8 << 10, 64 << 10])
}

/// Returns the files of the `earlier` backup that a new backup with the offsets in `cut` can reuse. The records after
/// these files must be read from the cluster.
pub(super) fn reusable(earlier: &Partition, cut: &pb::PartitionCut) -> Vec<StoredFile> {
    if earlier.start.0 > cut.start || earlier.stable.0 > cut.stable {
        return Vec::new();
    }
    // Reuse only files below the earlier backup's last stable offset. Later files lack the records of the transactions
    // that were open during that backup.
    let whole = earlier.files.iter().filter(|it| it.end.0 > cut.start && it.end <= earlier.stable);
    let mut files: Vec<StoredFile> = whole.cloned().collect();
    let mut known_until = earlier.stable;
    if let Some(first) = first_to_merge(&files) {
        coverage_point!("backup.small-files-merged");
        known_until = files[first].base;
        files.truncate(first);
    }
    // Reuse nothing if compaction has advanced past these files. It may have removed the tombstone for a key that they
    // contain, and a restore would bring that key back. This applies even if the topic is no longer set to compact.
    if cut.compacted > known_until.0 && !is_injected(InjectedBug::ShareCompactedFiles) {
        files.clear();
    }
    files
}

/// Returns how many of the earlier backup's newest files must be compared with the partition before they are reused.
/// `recorded_cuts` identifies the backups that the partition's leader remembers taking part in.
pub(super) fn files_to_compare(earlier_cut_id: u64, recorded_cuts: &pb::NotedCuts) -> usize {
    if recorded_cuts.since_start.contains(&earlier_cut_id) {
        0
    } else if recorded_cuts.before_start.contains(&earlier_cut_id) {
        // The node remembers the earlier backup, so its disk was not rolled back. However, it has restarted since, and
        // may have lost the end of its log, so the newest file is compared.
        1
    } else {
        usize::MAX
    }
}

fn first_to_merge(files: &[StoredFile]) -> Option<usize> {
    let small =
        files.iter().enumerate().rev().take_while(|(_, file)| file.bytes < file_bytes() / 2);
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
