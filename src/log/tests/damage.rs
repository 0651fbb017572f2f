//! Tests how the log recovers from files that are truncated, bit-flipped, zeroed, swapped or mixed up.

use super::harness::*;
use crate::LogOptions;
use crate::control::{InjectedLogBug, with_injected};
use crate::disk::SimDisk;
use crate::segment::SegmentFileKind;
use duramen_model::{Chance, ManualClock, Offset, Timestamp};

/// Builds the files of a log with one segment. Each entry is synced separately, and the log is not closed cleanly.
fn one_segment(entries: u64) -> (Files, ExpectedLogState, LogOptions) {
    let options = LogOptions { segment_bytes_max: 1 << 20, ..small() };
    let (disk, model) = write(&options, entries);
    (files_of(&disk), model, options)
}

/// Builds the files of a log that has several segments and was not closed cleanly.
fn segments(entries: u64) -> (Files, ExpectedLogState, LogOptions) {
    let options = LogOptions { segment_bytes_max: 4096, ..small() };
    let (disk, model) = write(&options, entries);
    (files_of(&disk), model, options)
}

fn write(options: &LogOptions, entries: u64) -> (SimDisk, ExpectedLogState) {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, options).unwrap();
    let mut model = ExpectedLogState { term: 1, ..ExpectedLogState::default() };
    for number in 0..entries {
        let entry = match number % 5 {
            3 => model.propose_internal(),
            _ => model.propose(1 + number as usize % 3, 40),
        };
        log.append(&[entry]).unwrap();
        let _ = log.sync().unwrap();
    }
    (disk, model)
}

/// Returns the log's files as they are after a clean close, when the checkpoint covers all entries.
fn closed(files: &Files, options: &LogOptions) -> Files {
    let disk = disk_of(files);
    let (log, _) = open(&disk, options).unwrap();
    log.close().unwrap();
    files_of(&disk)
}

fn store(base: u64) -> String {
    SegmentFileKind::Store.name(Offset(base))
}

/// Returns the position of each frame in a segment's data file, followed by the end position of the last frame.
fn frame_places(store: &[u8]) -> Vec<usize> {
    let mut places = vec![0];
    loop {
        let at = *places.last().unwrap();
        let length = store.get(at..at + 8).map(|b| u64::from_be_bytes(b.try_into().unwrap()));
        match length {
            Some(length) if length > 0 => places.push(at + 8 + length as usize),
            _ => return places,
        }
    }
}

/// The content of a file after the point at which a write was torn.
#[derive(Clone, Copy)]
enum ContentAfterTornWrite {
    /// The file ends where the write was interrupted.
    Nothing,
    /// The rest of the file is zeros, because the file's new length reached the disk but the data did not.
    Zeros,
}

/// Simulates a torn write at every byte of the segment's last three entries. Fails unless recovery keeps exactly the
/// entries that are complete.
fn tear_all(behind: ContentAfterTornWrite) -> Result<(), String> {
    let (files, model, options) = one_segment(12);
    let name = store(0);
    let places = frame_places(&files[&name]);
    let end = *places.last().unwrap();
    for cut in places[places.len() - 4]..=end {
        let mut torn = files.clone();
        let bytes = torn.get_mut(&name).unwrap();
        match behind {
            ContentAfterTornWrite::Nothing => bytes.truncate(cut),
            ContentAfterTornWrite::Zeros => bytes[cut..].fill(0),
        }
        let is_whole = |frame: &&[usize]| {
            bytes.get(frame[0]..frame[1]) == files[&name].get(frame[0]..frame[1])
        };
        let lost = model.last() - places.windows(2).take_while(is_whole).count() as u64;
        let wanted =
            if lost == 0 { DamagedLogOpenOutcome::Whole } else { DamagedLogOpenOutcome::Cut(lost) };
        let opened = outcome_of_open(&torn, &model, &options);
        if opened != Ok(wanted) {
            return Err(format!("torn at {cut}: {opened:?}, not {wanted:?}"));
        }
    }
    Ok(())
}

#[test]
fn a_store_torn_at_any_byte_of_its_last_entries_keeps_the_longest_whole_prefix() {
    tear_all(ContentAfterTornWrite::Nothing).unwrap();
    tear_all(ContentAfterTornWrite::Zeros).unwrap();
}

/// Negative controls: the torn-write check must fail if recovery keeps a partial entry or drops a complete one.
#[test]
fn a_recovery_that_keeps_more_or_less_than_the_whole_prefix_is_caught() {
    let kept =
        with_injected(InjectedLogBug::IgnoreChecksums, || tear_all(ContentAfterTornWrite::Zeros));
    assert!(kept.is_err());
    for behind in [ContentAfterTornWrite::Nothing, ContentAfterTornWrite::Zeros] {
        let dropped = with_injected(InjectedLogBug::DropWholeFrame, || tear_all(behind));
        assert!(dropped.is_err());
    }
}

/// Truncates each index file at every byte in turn. Fails if the reopened log has lost any entry.
fn cut_indexes(
    files: &Files,
    model: &ExpectedLogState,
    options: &LogOptions,
) -> Result<(), String> {
    for name in files.keys().filter(|name| name.ends_with(".index")) {
        for cut in 0..files[name].len() {
            let mut files = files.clone();
            files.get_mut(name).unwrap().truncate(cut);
            let opened = outcome_of_open(&files, model, options);
            if opened != Ok(DamagedLogOpenOutcome::Whole) {
                return Err(format!("{name} cut at {cut}: {opened:?}"));
            }
        }
    }
    Ok(())
}

#[test]
fn an_index_cut_at_any_byte_or_gone_loses_nothing() {
    let (files, model, options) = segments(60);
    cut_indexes(&files, &model, &options).unwrap();
    for name in files.keys().filter(|name| name.ends_with(".index")) {
        let mut files = files.clone();
        files.remove(name);
        assert_eq!(
            outcome_of_open(&files, &model, &options),
            Ok(DamagedLogOpenOutcome::Whole),
            "{name} gone"
        );
    }
}

/// The log must lose no records if an index entry points far beyond the end of the data file. Each index entry has 12
/// bytes, of which the last eight are the file position.
#[test]
fn an_index_whose_places_no_file_can_have_loses_nothing() {
    let (files, model, options) = segments(60);
    for name in files.keys().filter(|name| name.ends_with(".index")) {
        let end = files[name].len();
        for (entry, place) in [(0, u64::MAX), (end / 12 - 1, u64::MAX), (end / 12 - 1, 1 << 40)] {
            let mut files = files.clone();
            let bytes = &mut files.get_mut(name).unwrap()[entry * 12 + 4..entry * 12 + 12];
            bytes.copy_from_slice(&place.to_be_bytes());
            let opened = outcome_of_open(&files, &model, &options);
            assert_eq!(
                opened,
                Ok(DamagedLogOpenOutcome::Whole),
                "{name}, entry {entry} at {place}"
            );
        }
    }
}

/// Negative control: the check must detect lost entries if recovery trusts a truncated index.
#[test]
fn a_recovery_that_trusts_a_cut_index_is_caught() {
    let (files, model, options) = segments(60);
    let outcome =
        with_injected(InjectedLogBug::TrustShortIndex, || cut_indexes(&files, &model, &options));
    assert!(outcome.is_err());
}

#[test]
fn a_store_cut_below_its_checkpoint_is_refused() {
    let (files, model, options) = one_segment(12);
    let files = closed(&files, &options);
    let end = *frame_places(&files[&store(0)]).last().unwrap();
    for cut in 0..end {
        let mut files = files.clone();
        files.get_mut(&store(0)).unwrap().truncate(cut);
        assert_eq!(
            outcome_of_open(&files, &model, &options),
            Ok(DamagedLogOpenOutcome::Refused),
            "cut at {cut}"
        );
    }
}

/// Flips each of `bits` in the file `name` in turn, and opens the damaged log. Fails if `allowed` rejects an outcome.
fn flip_all(
    files: &Files,
    name: &str,
    bits: impl Iterator<Item = usize>,
    model: &ExpectedLogState,
    options: &LogOptions,
    allowed: impl Fn(usize, DamagedLogOpenOutcome) -> bool,
) -> Result<(), String> {
    let mut files = files.clone();
    for bit in bits {
        files.get_mut(name).unwrap()[bit / 8] ^= 1 << (bit % 8);
        let opened = outcome_of_open(&files, model, options)
            .map_err(|e| format!("{name} bit {bit}: {e}"))?;
        if !allowed(bit / 8, opened) {
            return Err(format!("{name} bit {bit}: {opened:?}"));
        }
        files.get_mut(name).unwrap()[bit / 8] ^= 1 << (bit % 8);
    }
    Ok(())
}

#[test]
fn after_a_crash_each_flipped_bit_is_corruption_but_in_the_last_entry_which_is_cut() {
    let (files, model, options) = one_segment(14);
    let places = frame_places(&files[&store(0)]);
    let last = places[places.len() - 2];
    let end = places[places.len() - 1];
    let bits = (last - 1000) * 8..end * 8;
    flip_all(&files, &store(0), bits, &model, &options, |byte, opened| {
        opened
            == if byte < last {
                DamagedLogOpenOutcome::Refused
            } else {
                DamagedLogOpenOutcome::Cut(1)
            }
    })
    .unwrap();
    let zeros = (end * 8..files[&store(0)].len() * 8).step_by(13);
    flip_all(&files, &store(0), zeros, &model, &options, |_, opened| {
        opened == DamagedLogOpenOutcome::Whole
    })
    .unwrap();
}

#[test]
fn after_an_orderly_stop_no_flipped_bit_shows_wrong_bytes_or_cuts_anything() {
    let (files, model, options) = one_segment(14);
    let files = closed(&files, &options);
    let end = *frame_places(&files[&store(0)]).last().unwrap();
    flip_all(&files, &store(0), (0..end * 8).step_by(3), &model, &options, |_, opened| {
        matches!(opened, DamagedLogOpenOutcome::Refused | DamagedLogOpenOutcome::ReadRefused)
    })
    .unwrap();
}

#[test]
fn ten_thousand_flipped_bits_anywhere_in_a_log_of_several_segments_are_found() {
    const FLIPS: usize = 10_000;
    let (files, model, options) = segments(30);
    let mut dice = Chance::new(77);
    let ends = files.iter().filter(|(name, _)| name.ends_with(".store"));
    let ends: Vec<_> =
        ends.map(|(name, bytes)| (name, *frame_places(bytes).last().unwrap())).collect();
    assert!(ends.len() >= 2, "{ends:?}");
    let all: usize = ends.iter().map(|(_, end)| end).sum();
    for (name, end) in ends {
        let count = (FLIPS * end).div_ceil(all);
        let bits: Vec<_> = (0..count).map(|_| dice.below(end as u64 * 8) as usize).collect();
        flip_all(&files, name, bits.into_iter(), &model, &options, |_, opened| {
            matches!(
                opened,
                DamagedLogOpenOutcome::Refused
                    | DamagedLogOpenOutcome::ReadRefused
                    | DamagedLogOpenOutcome::Cut(1)
            )
        })
        .unwrap();
    }
}

#[test]
fn a_flipped_bit_in_an_index_or_a_time_index_changes_nothing_that_is_read() {
    let (files, model, options) = segments(36);
    for files in [files.clone(), closed(&files, &options)] {
        for name in files.keys().filter(|n| n.ends_with(".index") || n.ends_with(".time")) {
            let bits = (0..files[name].len() * 8).step_by(5);
            flip_all(&files, name, bits, &model, &options, |_, opened| {
                opened == DamagedLogOpenOutcome::Whole
            })
            .unwrap();
        }
    }
}

#[test]
fn each_flipped_bit_of_the_checkpoint_is_refused() {
    let (files, model, options) = one_segment(6);
    let files = closed(&files, &options);
    let bits = 0..files["checkpoint"].len() * 8;
    let refused = |_, opened| opened == DamagedLogOpenOutcome::Refused;
    flip_all(&files, "checkpoint", bits, &model, &options, refused).unwrap();
}

/// Negative control: the bit-flip check must detect wrong data if the log ignores checksums.
#[test]
fn a_recovery_that_ignores_checksums_is_caught() {
    let (files, model, options) = one_segment(14);
    let places = frame_places(&files[&store(0)]);
    let bits = (places[8] * 8..places[11] * 8).step_by(5);
    let outcome = with_injected(InjectedLogBug::IgnoreChecksums, || {
        flip_all(&files, &store(0), bits, &model, &options, |_, opened| {
            opened == DamagedLogOpenOutcome::Refused
        })
    });
    assert!(outcome.is_err());
}

/// Returns damaged copies of `files`, one for each way to zero a 512-byte block of the file `name`, overwrite it with
/// another block, or swap two blocks.
fn mixed_blocks(files: &Files, name: &str, blocks: usize) -> Vec<(usize, String, Files)> {
    let block = |number: usize| number * 512..(number + 1) * 512;
    let mut all = Vec::new();
    let mut push = |last: usize, what: String, change: &dyn Fn(&mut Vec<u8>)| {
        let mut mixed = files.clone();
        change(mixed.get_mut(name).unwrap());
        all.push((last, what, mixed));
    };
    for first in 0..blocks {
        push(first, format!("block {first} zeroed"), &|bytes| bytes[block(first)].fill(0));
        for second in (0..blocks).filter(|second| *second != first) {
            push(second, format!("block {first} also at {second}"), &|bytes| {
                bytes.copy_within(block(first), second * 512);
            });
            push(first.max(second), format!("blocks {first} and {second} swapped"), &|bytes| {
                let one = bytes[block(first)].to_vec();
                let other = bytes[block(second)].to_vec();
                bytes[block(first)].copy_from_slice(&other);
                bytes[block(second)].copy_from_slice(&one);
            });
        }
    }
    all
}

/// Checks how an uncleanly closed log recovers from zeroed, overwritten or swapped blocks in its data file. Fails at
/// the first damaged copy from `mixed_blocks` that recovery handles wrongly.
fn mix_all(files: &Files, model: &ExpectedLogState, options: &LogOptions) -> Result<(), String> {
    let name = store(0);
    let places = frame_places(&files[&name]);
    let blocks = places.last().unwrap() / 512;
    let last_frame = places[places.len() - 2];
    for (last_block, what, mixed) in mixed_blocks(files, &name, blocks) {
        let opened = outcome_of_open(&mixed, model, options);
        // Recovery can tell this damage from a torn write only if an intact frame follows it and proves that the
        // damaged data had been synced. No checkpoint provides that proof here.
        let is_detectable = last_frame >= (last_block + 1) * 512;
        let right = match opened {
            Ok(DamagedLogOpenOutcome::Refused) => true,
            Ok(DamagedLogOpenOutcome::Cut(_)) => !is_detectable,
            _ => false,
        };
        if !right {
            return Err(format!("{what}: {opened:?}"));
        }
    }
    Ok(())
}

#[test]
fn zeroed_swapped_and_doubled_blocks_are_never_taken_for_data() {
    let (files, model, options) = one_segment(40);
    mix_all(&files, &model, &options).unwrap();
    let files = closed(&files, &options);
    let blocks = frame_places(&files[&store(0)]).last().unwrap() / 512;
    for (_, what, mixed) in mixed_blocks(&files, &store(0), blocks) {
        let opened = outcome_of_open(&mixed, &model, &options);
        assert!(
            matches!(
                opened,
                Ok(DamagedLogOpenOutcome::Refused | DamagedLogOpenOutcome::ReadRefused)
            ),
            "{what}: {opened:?}"
        );
    }
}

/// Negative controls: the check must fail if recovery truncates the log at any damage, or accepts damaged data.
#[test]
fn a_recovery_that_cuts_what_was_durable_or_ignores_checksums_is_caught() {
    let (files, model, options) = one_segment(40);
    for bug in [InjectedLogBug::StopAtDamage, InjectedLogBug::IgnoreChecksums] {
        let outcome = with_injected(bug, || mix_all(&files, &model, &options));
        assert!(outcome.is_err(), "{bug:?}");
    }
}

/// Appends a copy of each frame in turn to the data file. Fails if recovery accepts the stale copy as a new entry.
fn repeat_all(files: &Files, model: &ExpectedLogState, options: &LogOptions) -> Result<(), String> {
    let name = store(0);
    let places = frame_places(&files[&name]);
    for frame in places.windows(2) {
        let mut stale = files.clone();
        let bytes = stale.get_mut(&name).unwrap();
        bytes.truncate(*places.last().unwrap());
        bytes.extend_from_within(frame[0]..frame[1]);
        let opened = outcome_of_open(&stale, model, options);
        if opened != Ok(DamagedLogOpenOutcome::Whole) {
            return Err(format!("{frame:?} again: {opened:?}"));
        }
    }
    Ok(())
}

#[test]
fn stale_and_doubled_frames_behind_the_end_are_cut_not_read() {
    let (files, model, options) = one_segment(12);
    repeat_all(&files, &model, &options).unwrap();
}

/// Negative control: the stale-frame check must fail if recovery accepts any frame with a valid checksum.
#[test]
fn a_recovery_that_takes_stale_frames_is_caught() {
    let (files, model, options) = one_segment(12);
    let outcome =
        with_injected(InjectedLogBug::TakeStaleFrames, || repeat_all(&files, &model, &options));
    assert!(outcome.is_err());
}

#[test]
fn zeros_behind_the_end_are_the_end() {
    let (files, model, options) = one_segment(12);
    for extra in [1, 100, 4096, 1 << 20] {
        let mut longer = files.clone();
        let bytes = longer.get_mut(&store(0)).unwrap();
        bytes.resize(bytes.len() + extra, 0);
        assert_eq!(
            outcome_of_open(&longer, &model, &options),
            Ok(DamagedLogOpenOutcome::Whole),
            "{extra} zeros"
        );
    }
}

#[test]
fn a_segment_that_is_missing_empty_or_another_is_refused() {
    let (files, model, options) = segments(60);
    let stores: Vec<String> =
        files.keys().filter(|name| name.ends_with(".store")).cloned().collect();
    assert!(stores.len() >= 3);
    let sealed = &stores[..stores.len() - 1];
    for name in sealed {
        let mut empty = files.clone();
        empty.get_mut(name).unwrap().clear();
        assert_eq!(
            outcome_of_open(&empty, &model, &options),
            Ok(DamagedLogOpenOutcome::Refused),
            "{name} empty"
        );
        for other in stores.iter().filter(|other| *other != name) {
            let mut mixed = files.clone();
            let bytes = mixed[other].clone();
            mixed.insert(name.clone(), bytes);
            let opened = outcome_of_open(&mixed, &model, &options);
            assert_eq!(opened, Ok(DamagedLogOpenOutcome::Refused), "{other} as {name}");
        }
    }
    for name in &sealed[1..] {
        let mut missing = files.clone();
        missing.remove(name);
        assert_eq!(
            outcome_of_open(&missing, &model, &options),
            Ok(DamagedLogOpenOutcome::Refused),
            "{name} missing"
        );
    }
    let closed = closed(&files, &options);
    for name in &stores {
        let mut missing = closed.clone();
        missing.remove(name);
        assert_eq!(
            outcome_of_open(&missing, &model, &options),
            Ok(DamagedLogOpenOutcome::Refused),
            "{name} missing"
        );
    }
}

/// A record's value may contain the frames of another log. If the write of that record is torn, recovery must not
/// mistake the embedded frames for its own.
#[test]
fn a_log_stored_as_a_record_is_not_taken_for_frames_of_this_log() {
    let (inner, _, _) = one_segment(40);
    let inner = inner[&store(0)].clone();
    // Use a different creation time, so that this log gets a different id from the embedded one.
    let clock = std::sync::Arc::new(ManualClock::at(Timestamp(NOW.0 + 1)));
    let options = LogOptions { segment_bytes_max: 1 << 20, frame_bytes_max: 1 << 20, ..small() };
    let disk = SimDisk::new();
    let (mut log, _) = open_at(&disk, &options, clock).unwrap();
    let mut model = ExpectedLogState { term: 1, ..ExpectedLogState::default() };
    log.append(&[model.propose(1, 10)]).unwrap();
    let _ = log.sync().unwrap();
    log.append(&[data(2, 1, &[inner])]).unwrap();
    let mut files = files_of(&disk);
    let bytes = files.get_mut(&store(0)).unwrap();
    let at = frame_places(bytes)[1] + 100;
    bytes[at] ^= 1;
    model.propose(1, 10);
    assert_eq!(outcome_of_open(&files, &model, &options), Ok(DamagedLogOpenOutcome::Cut(1)));
    // Negative control: if recovery ignores log ids, the embedded frames make the torn entry appear to have been
    // synced.
    let opened =
        with_injected(InjectedLogBug::IgnoreIdentity, || outcome_of_open(&files, &model, &options));
    assert_ne!(opened, Ok(DamagedLogOpenOutcome::Cut(1)));
}
