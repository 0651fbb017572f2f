//! Tests the entries that a log keeps in memory while the journal has them.

use super::harness::{clock, data, directory, read_all, store_path, value};
use crate::disk::sim::{CrashMode, DiskCall, Errno, Fault};
use crate::disk::{Disk, SimDisk};
use crate::journal::{Journal, JournalFiles, JournalOptions, LogKey};
use crate::{Log, LogError, LogOptions, ReadMode, ReadOutcome};
use duramen_model::memory::MemoryPool;
use duramen_model::{Chance, Offset, RaftIndex};
use std::path::Path;
use std::sync::Arc;

const DATA_DIR: &str = "/data";

struct JournaledLog {
    disk: SimDisk,
    journal: Arc<Journal>,
    log: Log,
    /// The values of the acknowledged records.
    values: Vec<Vec<u8>>,
}

impl JournaledLog {
    fn open(disk: &SimDisk, memory: &MemoryPool, values: Vec<Vec<u8>>) -> Self {
        let shared = || Arc::new(disk.clone());
        let options = LogOptions { reserve_free_bytes: 0, ..LogOptions::default() };
        let (mut log, mut found) =
            Log::open(shared(), clock(), directory(), options, &mut |_, _| {}).unwrap();
        let options = JournalOptions { bytes_max: 16 << 20, reserve_free_bytes: 0, seed: 7 };
        let journal = Journal::open(shared(), Path::new(DATA_DIR), options, |_| true).unwrap();
        let journal = Arc::new(journal.with_memory(memory));
        log.join(&journal, LogKey { group: 1, replica: 1 }, &mut found).unwrap();
        Self { disk: disk.clone(), journal, log, values }
    }

    /// Returns a log whose next append can use the journal.
    fn new(memory: &MemoryPool) -> Self {
        let mut log = Self::open(&SimDisk::new(), memory, Vec::new());
        log.append(100).unwrap();
        log
    }

    fn append(&mut self, bytes: usize) -> Result<(), LogError> {
        let index = self.log.last_index().0 + 1;
        let value = value(index, bytes);
        let entries = [data(index, 1, std::slice::from_ref(&value))];
        self.log.append_to_tail(&entries)?;
        self.log.stage(&entries);
        self.journal.sync();
        let _synced = self.log.sync_staged()?;
        self.values.push(value);
        Ok(())
    }

    fn calls(&self, call: DiskCall) -> u64 {
        self.disk.calls_on(call, store_path(0))
    }

    #[track_caller]
    fn assert_whole(&self) {
        let records = read_all(&self.log.view(), self.log.next_offset(), 20_000).unwrap();
        assert!(records.iter().map(|(_, value)| value).eq(&self.values));
    }

    /// Drops what is in memory, and keeps the page cache.
    fn kill(self) -> Self {
        Self::open(&self.disk, &MemoryPool::default(), self.values)
    }
}

#[test]
fn small_appends_share_writes_and_are_read_without_the_disk() {
    let mut log = JournaledLog::new(&MemoryPool::default());
    let writes = log.calls(DiskCall::Write);
    let reads = log.calls(DiskCall::Read);
    log.disk.set_cold(true);
    for offset in (1..1000).map(Offset) {
        log.append(1000).unwrap();
        let read = log.log.view().read(offset, offset.plus(1), 1 << 20, ReadMode::Cached);
        assert!(matches!(read, Ok(ReadOutcome::Chunk(_))), "{offset}: {read:?}");
    }
    assert_eq!(log.calls(DiskCall::Write) - writes, 4);
    assert_eq!(log.calls(DiskCall::Read), reads);
    assert!(log.log.written().upto() < log.log.last_index());
    log.assert_whole();
}

#[test]
fn any_mix_of_appends_syncs_cuts_and_kills_keeps_the_records() {
    for seed in 0..20 {
        let mut chance = Chance::new(seed);
        let mut log = JournaledLog::new(&MemoryPool::default());
        for _ in 0..60 {
            match chance.below(12) {
                0 => log = log.kill(),
                1 => log.log.write_tail().unwrap(),
                2 => log.log.checkpoint().unwrap(),
                3 => {
                    let kept = log.values.len().saturating_sub(chance.below(3) as usize);
                    log.log.truncate_after(RaftIndex(kept as u64)).unwrap();
                    log.values.truncate(kept);
                }
                4 => log.append(40_000).unwrap(),
                _ => log.append(10 + chance.below(12_000) as usize).unwrap(),
            }
            log.assert_whole();
            assert_eq!(log.log.compare_with_files(&log.disk, |path| path), Ok(()), "seed {seed}");
        }
        let disk = log.disk.after_crash(seed, CrashMode::Torn);
        JournaledLog::open(&disk, &MemoryPool::default(), log.values).assert_whole();
    }
}

#[test]
fn tails_take_an_eighth_of_the_pool_and_return_it() {
    for pool_bytes in [0, 256 << 10] {
        let memory = MemoryPool::new(pool_bytes);
        let mut log = JournaledLog::new(&memory);
        let mut most_bytes = 0;
        for _ in 0..100 {
            log.append(1000).unwrap();
            most_bytes = most_bytes.max(memory.used_bytes());
        }
        log.log.write_tail().unwrap();
        assert_eq!((most_bytes, memory.used_bytes()), (pool_bytes / 8, 0));
        log.assert_whole();
    }
}

#[test]
fn a_disk_that_fills_up_rejects_appends_and_still_takes_the_tail() {
    let mut log = JournaledLog::new(&MemoryPool::default());
    (0..50).for_each(|_| log.append(1000).unwrap());
    log.disk.set_capacity(log.disk.used_bytes());
    let rejection = std::iter::repeat_with(|| log.append(1000)).find_map(Result::err).unwrap();
    assert!(rejection.is_disk_full() && !log.log.is_poisoned(), "{rejection}");
    let _synced = log.log.sync().unwrap();
    log.kill().assert_whole();
}

#[test]
fn a_lost_tail_is_replayed_on_a_full_disk() {
    let mut log = JournaledLog::new(&MemoryPool::default());
    (0..50).for_each(|_| log.append(1000).unwrap());
    log.disk.set_capacity(log.disk.used_bytes());
    let log = log.kill();
    assert!(log.journal.status().replayed_entries >= 50);
    log.assert_whole();
}

#[test]
fn a_tail_that_cannot_be_written_stays_readable_and_is_replayed() {
    for errno in [Errno::Io, Errno::NoSpace] {
        let mut log = JournaledLog::new(&MemoryPool::default());
        (0..5).for_each(|_| log.append(1000).unwrap());
        log.disk.fail(Fault::every(DiskCall::Write).on(store_path(0)).with(errno));
        assert!(matches!(log.log.write_tail(), Err(LogError::WriteFailed { .. })));
        assert!(log.log.is_poisoned());
        log.assert_whole();
        log.disk.heal();
        let log = log.kill();
        assert!(log.journal.status().replayed_entries > 0);
        log.assert_whole();
    }
}

#[test]
fn deleting_the_journal_is_noticed_unless_it_was_closed() {
    for is_closed in [false, true] {
        let mut log = JournaledLog::new(&MemoryPool::default());
        log.append(1000).unwrap();
        if is_closed {
            log.log.close().and_then(|()| log.journal.close()).unwrap();
        }
        let disk = log.disk.after_crash(0, CrashMode::Lost);
        let check = || JournalFiles::read(&disk, Path::new(DATA_DIR));
        check().unwrap();
        disk.remove(&Path::new(DATA_DIR).join("JOURNAL")).unwrap();
        let _erased = disk.remove(&Path::new(DATA_DIR).join("journal/0.journal"));
        assert_eq!(check().is_ok(), is_closed);
    }
}

#[test]
fn an_append_that_must_not_block_either_makes_no_disk_call_or_changes_nothing() {
    let mut log = JournaledLog::new(&MemoryPool::default());
    let kinds =
        [DiskCall::Write, DiskCall::Sync, DiskCall::SetLen, DiskCall::Allocate, DiskCall::Map];
    let disk_calls = |disk: &SimDisk| kinds.map(|call| disk.calls(call));
    let mut chance = Chance::new(1);
    let mut taken = 0;
    for _ in 0..2_000 {
        let index = log.log.last_index();
        let bytes = 1 + chance.below(600) as usize;
        let value = value(index.0 + 1, bytes);
        let entries = [data(index.0 + 1, 1, std::slice::from_ref(&value))];
        let calls = disk_calls(&log.disk);
        let appended = log.log.try_append_to_tail(&entries);
        assert_eq!(disk_calls(&log.disk), calls);
        if let Some(appended) = appended {
            appended.unwrap();
            assert!(log.log.stage(&entries));
            log.journal.sync();
            log.values.push(value);
            taken += 1;
        } else {
            assert_eq!(log.log.last_index(), index);
            log.append(bytes).unwrap();
        }
    }
    assert!((1_800..2_000).contains(&taken), "{taken}");
    log.kill().assert_whole();
}
