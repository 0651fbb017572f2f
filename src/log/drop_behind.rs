//! Releases the page cache behind the end of a log that nobody reads.
//!
//! Most of a node's replicas are followers. Under a bulk load, their data would push the data that consumers read out
//! of the cache. The kernel would also have to find new pages for each write, instead of reusing recent ones.

use super::commit_log::Log;
use std::ops::Range;

/// The newest bytes of a segment stay cached, because consumers and peers read them after a change of leader.
const CACHED_TAIL_BYTES: u64 = 4 << 20;
/// The alignment of a released range. Linux caches files in folios of up to this size, and evicts only whole ones.
const STEP_BYTES: u64 = 2 << 20;

impl Log {
    /// Releases the data that the last append, of `appended_bytes`, has moved out of the active segment's cached tail.
    pub fn drop_behind(&self, appended_bytes: u64) {
        let segment = &self.active.segment;
        self.active.release_cache(released_range(segment.extent().bytes, appended_bytes));
    }
}

fn released_range(end_bytes: u64, appended_bytes: u64) -> Range<u64> {
    let tail_start = |end: u64| end.saturating_sub(CACHED_TAIL_BYTES) / STEP_BYTES * STEP_BYTES;
    tail_start(end_bytes.saturating_sub(appended_bytes))..tail_start(end_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_release_everything_before_the_tail_exactly_once() {
        let mut end = 0;
        let mut released = 0;
        for bytes in [300_000, 1 << 20, 7_000_001].into_iter().cycle().take(30) {
            end += bytes;
            let range = released_range(end, bytes);
            assert_eq!(range.start, released);
            released = range.end;
            let cached = end - released;
            assert!(
                cached >= CACHED_TAIL_BYTES.min(end) && cached < CACHED_TAIL_BYTES + STEP_BYTES
            );
        }
    }

    #[test]
    fn an_append_that_began_in_the_previous_segment_releases_nothing() {
        assert!(released_range(1 << 20, 8 << 20).is_empty());
    }
}
