//! Tests several logs that share a journal on a simulated disk, with power cuts, failing disk calls and damaged files.

use super::harness::{clock, data, small, value};
use crate::control::{InjectedLogBug, with_injected};
use crate::disk::sim::{CrashMode, DiskCall, Errno, Fault};
use crate::disk::{Disk, SimDisk};
use crate::journal::{Journal, JournalFiles, JournalOptions, JournalTrouble, LogKey};
use crate::{Entry, EntryPayload, Log, LogError, ResetTo, batch};
use duramen_model::{Offset, RaftIndex, Term};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const DATA_DIR: &str = "/data";
/// Options for journal files of 2 KiB, so that a few journal syncs fill a file.
const OPTIONS: JournalOptions = JournalOptions { bytes_max: 8192, reserve_free_bytes: 0, seed: 7 };
const AGE_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
enum JournalTestAction {
    /// Appends to each of these logs, and makes the entries durable with one journal sync. Afterwards, a log also syncs
    /// its own segment if the journal asks it to.
    Round(&'static [u64]),
    /// Appends to this log and syncs its segment, without using the journal.
    Alone(u64),
    /// Appends to this log without any sync, as the weaker durability levels do.
    Weak(u64),
    /// Removes the last two entries of this log.
    Truncate(u64),
    Reset(u64),
    Checkpoint(u64),
    Delete(u64),
    /// The log is dropped without being closed, and opened again.
    Restart(u64),
    /// Expires the journal files whose age has reached [`AGE_MAX`]. The field is the current time in seconds. Open logs
    /// that still rely on those files for durability then sync their own segments.
    Expire(u64),
}

/// Returns the actions of the test workload. Log 3 is created half-way, log 2 is deleted, and log 1 is truncated before
/// the journal has ever asked it to sync.
fn script() -> Vec<JournalTestAction> {
    use JournalTestAction::*;
    let all = Round(&[0, 1, 2]);
    let mut steps = vec![all, all, Round(&[0]), Truncate(1), Round(&[0, 2]), Weak(0), all];
    steps.extend([Alone(2), all, Checkpoint(0), Round(&[0, 3]), Reset(2), Round(&[2, 3]), all]);
    steps.extend([Restart(0), all, Truncate(0), Alone(0), Delete(2)]);
    steps.extend([Round(&[0, 1, 3]); 7]);
    steps.extend([Round(&[0]); 12]);
    // First erase old journal files while a new one is being written, and then erase all journal files.
    let two = Round(&[0, 1]);
    steps.extend([
        two,
        Expire(0),
        Expire(5),
        two,
        Expire(6),
        two,
        two,
        Expire(11),
        Expire(12),
        two,
    ]);
    steps
}

/// The term and the value of each entry, by index.
type EntriesByIndex = BTreeMap<u64, (u64, Vec<u8>)>;

/// The entries that one log must hold after a crash, and those that it may hold.
#[derive(Debug, Clone, Default)]
struct ExpectedLogContent {
    entries: EntriesByIndex,
    /// The index of the last acknowledged entry, which must survive a crash.
    acknowledged: u64,
    term: u64,
    /// While a truncation or reset is in progress, the entries that the log had before it. After a crash, the log may
    /// hold either these or `entries`.
    before: Option<EntriesByIndex>,
}

struct JournalTestHarness {
    disk: SimDisk,
    journal: Arc<Journal>,
    logs: BTreeMap<u64, Log>,
    expected: BTreeMap<u64, ExpectedLogContent>,
    values: u64,
}

fn key(number: u64) -> LogKey {
    LogKey { group: number + 1, replica: 1 }
}

fn directory(number: u64) -> PathBuf {
    Path::new(DATA_DIR).join(format!("log-{number}"))
}

impl JournalTestHarness {
    fn start(
        disk: &SimDisk,
        expected: BTreeMap<u64, ExpectedLogContent>,
    ) -> Result<Self, LogError> {
        let exists = |found| expected.keys().any(|number| key(*number) == found);
        let journal = Journal::open(Arc::new(disk.clone()), Path::new(DATA_DIR), OPTIONS, exists)?;
        let disk = disk.clone();
        let journal = Arc::new(journal);
        Ok(Self { disk, journal, logs: BTreeMap::new(), expected, values: 0 })
    }

    fn log(&mut self, number: u64) -> Result<&mut Log, LogError> {
        if !self.logs.contains_key(&number) {
            let disk = Arc::new(self.disk.clone());
            let path = directory(number);
            let (mut log, mut found) = Log::open(disk, clock(), &path, small(), &mut |_, _| {})?;
            log.join(&self.journal, key(number), &mut found)?;
            assert_eq!(
                (found.last_index, found.next_offset),
                (log.last_index(), log.next_offset())
            );
            assert!(found.terms.last().is_none_or(|(_, term)| *term == log.last_term()));
            self.logs.insert(number, log);
        }
        Ok(self.logs.get_mut(&number).unwrap())
    }

    fn append(&mut self, number: u64) -> Result<Entry, LogError> {
        let index = self.log(number)?.last_index().0 + 1;
        self.values += 1;
        let expected = self.expected.entry(number).or_default();
        let term = expected.term + 1;
        let value = value(self.values, 180);
        expected.entries.insert(index, (term, value.clone()));
        let entry = data(index, term, &[value]);
        self.log(number)?.append_to_tail(std::slice::from_ref(&entry))?;
        Ok(entry)
    }

    fn acknowledge(&mut self, number: u64) -> Result<(), LogError> {
        let synced = self.log(number)?.sync_staged()?;
        self.expected.get_mut(&number).unwrap().acknowledged = synced.upto().0;
        Ok(())
    }

    fn round(&mut self, numbers: &[u64]) -> Result<(), LogError> {
        for number in numbers {
            let entry = self.append(*number)?;
            self.log(*number)?.stage(&[entry]);
        }
        let due = self.journal.sync();
        numbers.iter().try_for_each(|number| self.acknowledge(*number))?;
        let mut told = self.logs.iter_mut().filter(|(number, _)| due.contains(&key(**number)));
        told.try_for_each(|(_, log)| log.release_copies())
    }

    /// Truncates the log `number` after the entry `kept`. If `is_reset` is true, resets the log instead.
    fn cut(&mut self, number: u64, kept: u64, is_reset: bool) -> Result<(), LogError> {
        let expected = self.expected.get_mut(&number).unwrap();
        expected.before = Some(expected.entries.clone());
        expected.entries.retain(|index, _| *index <= kept && !is_reset);
        expected.acknowledged = expected.acknowledged.min(kept);
        expected.term += 1;
        let index = RaftIndex(kept);
        let term = Term(expected.term);
        if is_reset {
            self.log(number)?.reset(ResetTo { index, term, offset: Offset(1000) })?
        } else {
            self.log(number)?.truncate_after(index)?
        }
        self.expected.get_mut(&number).unwrap().before = None;
        Ok(())
    }

    fn take(&mut self, step: JournalTestAction) -> Result<(), LogError> {
        match step {
            JournalTestAction::Round(numbers) => self.round(numbers)?,
            JournalTestAction::Alone(number) => {
                self.append(number).and_then(|_| self.acknowledge(number))?
            }
            JournalTestAction::Weak(number) => drop(self.append(number)?),
            JournalTestAction::Truncate(number) | JournalTestAction::Reset(number) => {
                let kept = self.log(number)?.last_index().0 - 2;
                self.cut(number, kept, matches!(step, JournalTestAction::Reset(_)))?;
            }
            JournalTestAction::Checkpoint(number) => self.log(number)?.checkpoint()?,
            JournalTestAction::Delete(number) => {
                self.logs.remove(&number);
                self.expected.remove(&number);
                self.journal.release(key(number));
            }
            JournalTestAction::Restart(number) => drop(self.logs.remove(&number)),
            JournalTestAction::Expire(second)
                if self.journal.expire(Duration::from_secs(second), AGE_MAX) =>
            {
                let _tried_again = self.journal.erase_expired();
                let holders = self.journal.holders_of_expired();
                let mut told = self.logs.iter_mut().filter(|it| holders.contains(&key(*it.0)));
                told.try_for_each(|(_, log)| log.release_copies())?;
            }
            JournalTestAction::Expire(_) => {}
        }
        Ok(())
    }

    /// Opens all logs and checks that they hold the expected entries. The entries that were recovered then become the
    /// baseline for the next check.
    fn check(&mut self) -> Result<(), String> {
        for (number, expected) in self.expected.clone() {
            let log = self.log(number).map_err(|error| format!("log {number}: {error}"))?;
            let found = entries_of(log);
            let last = log.last_index().0;
            let is_start_of = |all: &EntriesByIndex| found.iter().eq(all.range(..=last));
            let is_right =
                is_start_of(&expected.entries) || expected.before.iter().any(is_start_of);
            if last < expected.acknowledged || !is_right {
                let found = found.keys();
                let acknowledged = expected.acknowledged;
                return Err(format!("log {number} has {found:?}; {acknowledged} was acknowledged"));
            }
            let entries = found;
            let term = expected.term + 1;
            self.expected.insert(
                number,
                ExpectedLogContent { entries, acknowledged: last, term, before: None },
            );
        }
        Ok(())
    }

    /// Simulates a power cut, checks the recovered logs, and returns a harness for the recovered state.
    fn after_crash(&self, seed: u64, mode: CrashMode) -> Result<Self, String> {
        let disk = self.disk.after_crash(seed, mode);
        let mut next = Self::start(&disk, self.expected.clone()).map_err(|it| it.to_string())?;
        next.values = self.values;
        next.check().map(|()| next)
    }
}

fn entries_of(log: &Log) -> EntriesByIndex {
    let read = |index| {
        let entry = log.view().entry(RaftIndex(index)).unwrap();
        let (_, record) =
            batch::records(entry.payload, Default::default()).next().unwrap().unwrap();
        (index, (entry.term.0, record.value.unwrap().to_vec()))
    };
    (log.first_index().0..=log.last_index().0).map(read).collect()
}

fn new_machine() -> JournalTestHarness {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new(DATA_DIR)).unwrap();
    JournalTestHarness::start(&disk, BTreeMap::new()).unwrap()
}

/// Runs the script with a power cut at every `stride`-th disk change in turn. Returns the total number of entries
/// replayed from the journal, or an error for the first loss of data.
fn cut_everywhere(stride: usize) -> Result<u64, String> {
    let mut whole = new_machine();
    script().into_iter().try_for_each(|step| whole.take(step)).map_err(|it| it.to_string())?;
    let mut replayed = 0;
    for point in (1..=whole.disk.mutations()).step_by(stride) {
        let mut machine = new_machine();
        machine.disk.stop_after(point);
        let _stopped = script().into_iter().try_for_each(|step| machine.take(step));
        for mode in CrashMode::ALL {
            let at = |error| format!("{mode:?} after change {point}: {error}");
            let mut next = machine.after_crash(point, mode).map_err(at)?;
            replayed += next.journal.status().replayed_entries;
            if mode == CrashMode::ALL[point as usize % 3] {
                // Append twice, because the first append after opening a log may bypass the journal.
                (0..2).try_for_each(|_| next.round(&[0, 1])).map_err(|it| at(it.to_string()))?;
                next.after_crash(point, CrashMode::Lost).map_err(at)?;
            }
        }
    }
    Ok(replayed)
}

#[test]
fn a_power_cut_at_any_write_loses_no_acknowledged_entry_and_brings_back_no_removed_one() {
    let mut machine = new_machine();
    script().into_iter().for_each(|step| machine.take(step).unwrap());
    let status = machine.journal.status();
    assert!(status.reused_files >= 4 && status.appends > status.syncs, "{status:?}");
    assert!(machine.logs[&0].view().segments() > 1, "a log rolls");
    assert!(cut_everywhere(1).unwrap() > 100, "entries come from the journal");
}

#[test]
fn control_each_rule_of_the_journal_is_needed() {
    use InjectedLogBug::*;
    for bug in [JournalNotSynced, JournalAfterGap, ReuseNeededFiles, CutsNotCounted, IgnoreRemains]
    {
        let outcome = with_injected(bug, || match bug {
            ReuseNeededFiles => quiet_log_among_busy_ones().map(|_| 0),
            IgnoreRemains => power_cut_after_an_unsynced_truncation().map(|_| 0),
            _ => cut_everywhere(3),
        });
        assert!(outcome.is_err(), "{bug:?} goes unnoticed");
    }
}

/// Checks that an idle log's entry survives a power cut, even after busy logs have written enough to reuse the journal
/// files. The idle log is dropped before it syncs its segment, so the journal has the entry's only durable copy.
fn quiet_log_among_busy_ones() -> Result<JournalTestHarness, String> {
    let mut machine = new_machine();
    machine.round(&[0, 1]).unwrap();
    machine.logs.remove(&1);
    (0..40).for_each(|_| machine.round(&[0, 2]).unwrap());
    machine.after_crash(0, CrashMode::Lost)
}

#[test]
fn a_log_that_is_not_open_keeps_its_copies_and_the_other_files_are_reused() {
    let machine = quiet_log_among_busy_ones().unwrap();
    assert_eq!(machine.logs[&1].last_index(), RaftIndex(1));
}

#[test]
fn a_background_sync_frees_only_the_files_without_later_entries() {
    let mut machine = new_machine();
    machine.round(&[0, 1]).unwrap();
    // Log 1 always has an entry in the journal that its last sync has missed.
    for _ in 0..8 {
        let synced = machine.log(1).unwrap().begin_sync().unwrap().run().unwrap();
        machine.round(&[0, 1]).unwrap();
        machine.log(1).unwrap().finish_sync(&synced);
        assert!(machine.logs[&1].needs_journal());
    }
    machine.logs.remove(&1);
    (0..20).for_each(|_| machine.round(&[0, 2]).unwrap());
    assert_eq!(machine.after_crash(0, CrashMode::Lost).map(drop), Ok(()));
}

#[test]
fn after_any_failed_sync_nothing_acknowledged_is_lost() {
    let files = ["0.journal", "1.journal", "JOURNAL", "JOURNAL.tmp", "journal", "cuts.tmp"];
    let store = "log-0/00000000000000000000.store";
    let mut failures = 0;
    for (file, nth) in files.into_iter().chain([store]).flat_map(|file| [(file, 1), (file, 2)]) {
        for call in [DiskCall::Sync, DiskCall::SyncDir, DiskCall::Write] {
            let mut machine = new_machine();
            machine.disk.fail(Fault::nth(call, nth).on(file));
            let outcome = script().into_iter().try_for_each(|step| machine.take(step));
            let trouble = machine.journal.status().trouble;
            if file.to_lowercase().contains("journal") {
                assert!(outcome.is_ok(), "logs go on without the journal: {file}, {outcome:?}");
            }
            failures += u32::from(matches!(trouble, Some(JournalTrouble::Failed(_))));
            for mode in CrashMode::ALL {
                let after = machine.after_crash(nth, mode).map(drop);
                assert_eq!(after, Ok(()), "{call:?} {nth} on {file}, {mode:?}");
            }
        }
    }
    assert!(failures >= 12, "{failures}");
}

#[test]
fn a_log_whose_sync_lost_entries_takes_them_from_the_journal_while_the_node_runs() {
    let mut machine = new_machine();
    (0..2).for_each(|_| machine.round(&[0, 1]).unwrap());
    let stale = machine.append(0).unwrap();
    assert!(machine.log(0).unwrap().stage(&[stale]));
    machine.disk.fail(Fault::nth(DiskCall::Sync, 1));
    machine.log(0).unwrap().sync().unwrap_err();
    machine.logs.remove(&0);
    let store = directory(0).join("00000000000000000000.store");
    machine.disk.open(&store).unwrap().drop_cache().unwrap();
    machine.check().unwrap();
    assert_eq!(machine.journal.status().replayed_entries, 2);
    // This journal sync also writes the stale entry 3 that was staged before the log was reopened.
    machine.round(&[0]).unwrap();
    machine.after_crash(0, CrashMode::Lost).unwrap();
}

#[test]
fn a_truncation_that_a_kill_left_unsynced_is_not_undone_by_a_later_power_cut() {
    power_cut_after_an_unsynced_truncation().unwrap();
}

fn power_cut_after_an_unsynced_truncation() -> Result<JournalTestHarness, String> {
    let mut machine = new_machine();
    machine.take(JournalTestAction::Alone(0)).unwrap();
    machine.take(JournalTestAction::Checkpoint(0)).unwrap();
    let kept_bytes = machine.log(0).unwrap().view().size_bytes();
    machine.take(JournalTestAction::Alone(0)).unwrap();
    // Perform all steps of a truncation except its final sync.
    machine.logs.remove(&0).unwrap().record_truncation().unwrap();
    let store = directory(0).join("00000000000000000000.store");
    machine.disk.open(&store).unwrap().set_len(kept_bytes).unwrap();
    machine.expected.get_mut(&0).unwrap().term += 1;
    machine.round(&[0, 1]).unwrap();
    assert_eq!(machine.expected[&0].acknowledged, 2);
    machine.after_crash(0, CrashMode::Lost)
}

#[test]
fn files_shrink_at_their_next_use_after_the_size_was_lowered() {
    let mut machine = new_machine();
    let disk = machine.disk.clone();
    let larger = JournalOptions { bytes_max: 1 << 16, ..OPTIONS };
    let journal = Journal::open(Arc::new(disk), Path::new(DATA_DIR), larger, |_| true).unwrap();
    machine.journal = Arc::new(journal);
    (0..8).for_each(|_| machine.round(&[0, 1]).unwrap());
    let mut machine = machine.after_crash(0, CrashMode::Lost).unwrap();
    (0..2).for_each(|_| machine.round(&[0, 1]).unwrap());
    let file = machine.disk.open(Path::new("/data/journal/0.journal")).unwrap();
    assert_eq!(file.len().unwrap(), OPTIONS.bytes_max / 4);
    machine.after_crash(0, CrashMode::Lost).unwrap();
}

#[test]
fn without_room_logs_sync_by_themselves_and_the_journal_is_used_again_later() {
    let mut machine = new_machine();
    machine.round(&[0, 1]).unwrap();
    machine.disk.fail(Fault::nth(DiskCall::Write, 1).on("0.journal").with(Errno::NoSpace));
    machine.round(&[0, 1]).unwrap();
    assert_eq!(machine.journal.status().trouble, Some(JournalTrouble::NoRoom));
    machine.after_crash(0, CrashMode::Torn).unwrap();
    (0..130).for_each(|_| machine.round(&[0, 1]).unwrap());
    assert_eq!(machine.journal.status().trouble, None);
    machine.after_crash(0, CrashMode::Lost).unwrap();
}

#[test]
fn an_orderly_stop_leaves_nothing_to_read() {
    let mut machine = new_machine();
    (0..5).for_each(|_| machine.round(&[0, 1]).unwrap());
    std::mem::take(&mut machine.logs).into_values().for_each(|log| log.close().unwrap());
    machine.journal.close().unwrap();
    let next = machine.after_crash(0, CrashMode::Lost).unwrap();
    assert_eq!((next.journal.status().files, files(&next)), (0, vec![]));
}

fn files(machine: &JournalTestHarness) -> Vec<String> {
    machine.disk.list(&Path::new(DATA_DIR).join("journal")).unwrap()
}

/// Returns whether any journal file still contains the record value that was generated from `number`.
fn has_copy(machine: &JournalTestHarness, number: u64) -> bool {
    files(machine).iter().any(|name| {
        let file = machine.disk.open(&Path::new(DATA_DIR).join("journal").join(name)).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(&mut bytes, 0).unwrap();
        bytes.windows(180).any(|window| window == value(number, 180))
    })
}

#[test]
fn a_file_is_erased_at_its_age_unless_a_log_that_is_not_open_needs_it() {
    let mut machine = new_machine();
    for step in [
        JournalTestAction::Round(&[0, 1]),
        JournalTestAction::Restart(1),
        JournalTestAction::Expire(0),
        JournalTestAction::Expire(4),
    ] {
        machine.take(step).unwrap();
    }
    assert_eq!(machine.journal.holders_of_expired(), []);
    (5..8).for_each(|second| machine.take(JournalTestAction::Expire(second)).unwrap());
    assert_eq!((machine.journal.holders_of_expired(), has_copy(&machine, 1)), (vec![key(1)], true));

    // After a restart, the journal does not know how old its files are, so it must expire them at once.
    let mut machine = machine.after_crash(0, CrashMode::Lost).unwrap();
    machine.take(JournalTestAction::Expire(0)).unwrap();
    assert!(files(&machine).is_empty());
    assert!(!machine.journal.expire(Duration::MAX, AGE_MAX), "nothing is left to do");
    machine.after_crash(0, CrashMode::Lost).unwrap();
}

#[test]
fn an_expired_file_that_an_append_replaces_is_freed_in_the_background() {
    let mut machine = new_machine();
    // Four journal syncs fill the first file.
    (0..4).for_each(|_| machine.round(&[0]).unwrap());
    assert!(!machine.journal.expire(Duration::ZERO, AGE_MAX));
    assert!(machine.journal.expire(AGE_MAX, AGE_MAX));
    machine.log(0).unwrap().release_copies().unwrap();

    machine.round(&[0]).unwrap();
    assert!(!has_copy(&machine, 4));
    assert!(machine.journal.expire(AGE_MAX, AGE_MAX), "the removed file is still open");
    machine.journal.erase_expired().unwrap();
    assert!(!machine.journal.expire(AGE_MAX, AGE_MAX), "nothing is left to do");
    machine.after_crash(0, CrashMode::Lost).unwrap();
}

#[test]
fn a_busy_journal_erases_its_files_too() {
    let mut machine = new_machine();
    for second in 0..40 {
        machine.take(JournalTestAction::Round(&[0])).unwrap();
        assert!(has_copy(&machine, machine.values));
        machine.take(JournalTestAction::Expire(second)).unwrap();
        // One value is written per second, so a value's number gives its age.
        let old = machine.values.saturating_sub(AGE_MAX.as_secs() + 1);
        assert!(!has_copy(&machine, old), "at {second} s");
    }
}

#[test]
fn damage_before_the_last_round_and_a_missing_part_refuse_the_start() {
    let mut machine = new_machine();
    (0..6).for_each(|_| machine.round(&[0]).unwrap());
    let read = |change: &dyn Fn(&SimDisk)| {
        let disk = machine.disk.after_crash(0, CrashMode::Lost);
        change(&disk);
        let copies = |files: JournalFiles| files.logs().map(|(_, copies)| copies).sum::<usize>();
        JournalFiles::read(&disk, Path::new(DATA_DIR)).map(copies).map_err(|it| it.to_string())
    };
    assert_eq!(read(&|_| ()), Ok(6));
    // Each journal sync wrote 512 bytes, so file 0 holds four syncs and file 1 holds two. All of these positions
    // precede the last sync, so damage there cannot be a torn write and must be reported.
    for (file, byte) in [(0, 3), (0, 200), (0, 1600), (1, 20), (1, 100)] {
        let path = format!("/data/journal/{file}.journal");
        let error = read(&|disk| disk.flip_bit(&path, byte, 0)).unwrap_err();
        assert!(error.contains(&path), "{error}");
    }
    assert_eq!(read(&|disk| disk.flip_bit("/data/journal/1.journal", 600, 0)), Ok(5), "torn");
    for path in ["/data/JOURNAL", "/data/journal/0.journal"] {
        let error = read(&|disk| disk.remove(Path::new(path)).unwrap()).unwrap_err();
        assert!(error.contains(path) && error.contains("missing"), "{error}");
    }
}

#[test]
fn replay_ignores_the_reserve_and_lowered_limits_and_keeps_raft_s_own_entries() {
    let mut machine = new_machine();
    machine.round(&[0]).unwrap();
    let payload = EntryPayload::Internal("members".into());
    let own = [Entry { term: Term(4), index: RaftIndex(2), payload }];
    machine.log(0).unwrap().append(&own).unwrap();
    assert!(machine.log(0).unwrap().stage(&own));
    machine.journal.sync();
    let disk = machine.disk.after_crash(0, CrashMode::Lost);
    disk.set_capacity(1 << 20);
    let mut options = small();
    options.frame_bytes_max = 100;
    options.reserve_free_bytes = 1 << 30;
    let opened = Log::open(Arc::new(disk.clone()), clock(), &directory(0), options, &mut |_, _| {});
    let (mut log, _) = opened.unwrap();
    let files = JournalFiles::read(&disk, Path::new(DATA_DIR)).unwrap();
    assert_eq!(files.replay_into(&mut log, key(0)).unwrap(), 2);
    assert_eq!(&log.view().entry(RaftIndex(2)).unwrap().payload[..], b"members");
}
