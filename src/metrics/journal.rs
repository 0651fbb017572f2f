//! The metrics of the journal, of the threads that write it, and of slow flushes.

use duramen_actors::log::IoPool;
use duramen_observe::metrics::Snapshot;
use duramen_observe::metrics::catalogue as of;

pub(super) fn read(snapshot: &mut Snapshot, io_pool: &IoPool) {
    let status = io_pool.journal().map(|journal| journal.status()).unwrap_or_default();
    for (family, value) in [
        (&of::LOG_THREADS, io_pool.threads() as u64),
        (&of::JOURNAL_SYNCS, status.syncs),
        (&of::JOURNAL_APPENDS, status.appends),
        (&of::JOURNAL_WRITTEN, status.written_bytes),
        (&of::JOURNAL_REUSED, status.reused_files),
        (&of::JOURNAL_REPLAYED, status.replayed_entries),
        (&of::JOURNAL_LOGS, status.logs as u64),
        (&of::JOURNAL_UNUSABLE, status.trouble.is_some().into()),
    ] {
        snapshot.number(family, &[], value as f64);
    }
    for (behind, count) in io_pool.background().counts() {
        snapshot.number(&of::SLOW_FLUSHES, &[behind], count as f64);
    }
}
