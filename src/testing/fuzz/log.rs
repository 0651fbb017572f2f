//! Fuzzes the opening of a damaged log. One target edits any of the log's files, one edits only its index files, and
//! one uses arbitrary bytes as the log's only segment.

use super::disk::{
    CHECKPOINTED, FilesByName, MutatedLogFiles, apply_edits, directory, disk_of, entry, files_of,
    first_at, open, reference_log,
};
use duramen_log::batch::{BatchLimits, records};
use duramen_log::disk::SimDisk;
use duramen_log::frame::{FrameKind, HEADER_BYTES, verify};
use duramen_log::{Log, LogError, LogView, ReadMode, ReadOutcome, inspect};
use duramen_model::{Offset, RaftIndex, Record, Timestamp};
use std::sync::Arc;

/// Edits or removes `.index` and `.time` files. The log must still open and return every record, because those files
/// can be rebuilt from the segments.
pub(super) fn index(bytes: &[u8]) {
    let MutatedLogFiles { files, has_fixed_checksums: is_sealed } =
        apply_edits(bytes, |name| name.ends_with(".index") || name.ends_with(".time"));
    let disk = disk_of(&files);
    let (log, recovered) = open(&disk).expect("an index is rebuilt");
    let wanted = reference_log();
    assert_eq!(recovered.last_index, wanted.last, "all entries");
    assert_eq!(recovered.cut_bytes, 0, "an index says nothing of what must be cut");
    let view = log.view();
    let shown: Vec<_> =
        read_all_records(&view).expect("every place can be read").into_iter().collect();
    assert_eq!(shown.len(), wanted.values.len(), "all records");
    for ((offset, record), (at, value)) in shown.iter().zip(&wanted.values) {
        assert!(record.timestamp == *at && value_of(record) == value, "the record at {offset}");
    }
    for index in 1..=wanted.last.0 {
        let entry = view.entry(RaftIndex(index)).expect("every entry can be read");
        assert_eq!(entry.index, RaftIndex(index));
    }
    if is_sealed {
        return;
    }
    let step = (wanted.values.len() / 5).max(1);
    for (at, _) in wanted.values.iter().step_by(step) {
        let found = view.find_time(*at, view.next_offset()).expect("every place can be read");
        assert_eq!(found, first_at(*at), "what was written at {at:?}");
    }
}

/// Fuzzes recovery by applying the edits in `bytes` to any of a log's files. The log must either open, or report the
/// damage and change nothing. It must never truncate entries that were proven durable, or return data that was not
/// written. Opening it again must give the same result.
pub(super) fn recovery(bytes: &[u8]) {
    let MutatedLogFiles { files, has_fixed_checksums: is_sealed } = apply_edits(bytes, |_| true);
    let proven = last_proven_durable_index(&files);
    check_open(&files, |log, disk| {
        if is_sealed {
            return;
        }
        let last = log.last_index();
        assert!(last >= proven, "entry {proven} was proven durable, the log ends at {last}");
        if disk == LogFilesPresent::All {
            check_records_match_written(&log.view());
        }
    });
}

/// Opens a log whose only file is a segment's `.store` file with arbitrary bytes.
pub(super) fn store(bytes: &[u8]) {
    let name = format!("{:020}.store", 0);
    let sealed = sealed(bytes);
    for content in [bytes.to_vec(), sealed] {
        check_open(&FilesByName::from([(name.clone(), content)]), |_, _| {});
    }
}

#[derive(PartialEq, Eq, Clone, Copy)]
enum LogFilesPresent {
    /// The log has all its files.
    All,
    /// At least one of the log's files is missing.
    Partly,
}

/// Opens a log from `files`, and checks the invariants that must hold whatever the files contain.
fn check_open(files: &FilesByName, check: impl Fn(&Log, LogFilesPresent)) {
    let disk = disk_of(files);
    run_offline_tools(&disk);
    assert_eq!(files_of(&disk), *files, "reading changes nothing");
    let (log, recovered) = match open(&disk) {
        Ok(opened) => opened,
        Err(
            error @ (LogError::Corrupt { .. }
            | LogError::FileDamaged { .. }
            | LogError::UnknownVersion { .. }),
        ) => {
            assert_eq!(files_of(&disk), *files, "a failed open changed the files");
            let again = open(&disk).map(|_| ()).expect_err("as before");
            assert_eq!(again.to_string(), error.to_string(), "errors differ for the same bytes");
            return;
        }
        Err(error) => panic!("neither opened nor called damaged: {error}"),
    };
    let kept = if files.keys().eq(reference_log().files.keys()) {
        LogFilesPresent::All
    } else {
        LogFilesPresent::Partly
    };
    check(&log, kept);
    let bounds =
        |log: &Log| (log.first_index(), log.last_index(), log.log_start(), log.next_offset());
    let before = bounds(&log);
    let seen = read_all_records(&log.view()).map_err(|error| error.to_string());
    drop(log);
    let (log, again) = open(&disk).expect("what was opened opens again");
    assert_eq!(bounds(&log), before, "the second time as the first");
    assert_eq!(again.cut_bytes, 0, "what had to be cut is cut");
    assert_eq!(again.terms, recovered.terms, "the same terms");
    let seen_again = read_all_records(&log.view()).map_err(|error| error.to_string());
    assert!(seen_again == seen, "the same records");
    check_append_after_open(&disk, log);
}

/// Appends an entry and closes the log cleanly. The entry must be there when the log is reopened.
fn check_append_after_open(disk: &SimDisk, mut log: Log) {
    let next = log.last_index().next();
    let term = log.last_term().0.max(1);
    // The append is rejected only if the index or the term has reached its maximum.
    let Ok(appended) = log.append(&[entry(next.0, term, &[(Timestamp(1), b"more".to_vec())])])
    else {
        return;
    };
    let base = appended.placed[0].base;
    let _ = log.sync().expect("nothing fails");
    log.close().expect("nothing fails");
    let (log, recovered) = open(disk).expect("a log that was closed cleanly");
    assert_eq!((recovered.last_index, recovered.cut_bytes), (next, 0), "closed cleanly");
    let stored = log.view().entry(next).expect("it was synced");
    assert_eq!((stored.base, stored.records), (base, 1), "the entry that was added");
}

/// Runs the offline inspection tools, such as `inspect::verify`, on the log's files.
fn run_offline_tools(disk: &SimDisk) {
    let reports = inspect::verify(disk, directory()).map_err(|error| error.to_string());
    let again = inspect::verify(disk, directory()).map_err(|error| error.to_string());
    assert_eq!(reports, again, "results differ for the same files");
    let Ok(dump) = inspect::dump(Arc::new(disk.clone()), directory()) else { return };
    let mut frames = 0;
    for frame in dump {
        let frame = frame.expect("the disk fails nothing");
        frames += 1;
        if frame.header.kind == FrameKind::Data {
            let decoded = records(frame.payload, BatchLimits::default());
            assert!(decoded.count() as u64 <= u64::from(frame.header.records) + 1, "no more");
        }
    }
    let whole: u64 = reports.into_iter().flatten().map(|report| report.frames).sum();
    assert!(frames >= whole, "what is whole is shown: {frames} of {whole}");
}

/// Reads all records from the start of the log, and stops at the first error.
fn read_all_records(view: &LogView) -> Result<Vec<(Offset, Record)>, LogError> {
    let mut from = view.start();
    let until = view.next_offset();
    let mut found = Vec::new();
    while from < until {
        let ReadOutcome::Chunk(chunk) = view.read(from, until, 700, ReadMode::Blocking)? else {
            panic!("a blocking read at {from} gave nothing")
        };
        assert!(chunk.base <= from && chunk.next > from && chunk.next <= until, "{chunk:?}");
        for record in records(chunk.batches, BatchLimits::default()) {
            // Stop at records that are malformed despite a valid checksum. A real reader would get an error here.
            let Ok((offset, record)) = record else { break };
            if offset >= from {
                found.push((offset, record));
            }
        }
        from = chunk.next;
    }
    Ok(found)
}

fn value_of(record: &Record) -> &[u8] {
    record.value.as_deref().unwrap_or_default()
}

/// Checks that every readable record has the content that was originally written at its offset.
fn check_records_match_written(view: &LogView) {
    let Ok(shown) = read_all_records(view) else { return };
    for (offset, record) in shown {
        let (at, value) = &reference_log().values[offset.0 as usize];
        assert!(record.timestamp == *at && value_of(&record) == value, "the record at {offset}");
    }
}

/// Returns the index of the last entry that the edited files still prove to be durable. The proof must come from an
/// unmodified checkpoint, or from an unmodified frame at its original position.
fn last_proven_durable_index(files: &FilesByName) -> RaftIndex {
    let original = &reference_log().files;
    let is_kept = |name: &str| files.get(name) == original.get(name);
    let mut proven = if is_kept("checkpoint") { CHECKPOINTED } else { RaftIndex(0) };
    for (name, bytes) in original.iter().filter(|(name, _)| name.ends_with(".store")) {
        let Some(found) = files.get(name) else { continue };
        let mut at = 0;
        while let Ok(header) = verify(&bytes[at..]) {
            let end = at + header.frame_bytes as usize;
            if found.get(at..end) == Some(&bytes[at..end]) {
                proven = proven.max(header.durable);
            }
            at = end;
        }
    }
    proven
}

/// Turns the bytes into a sequence of frames with valid lengths and checksums.
fn sealed(bytes: &[u8]) -> Vec<u8> {
    let mut store = bytes.to_vec();
    let mut at = 0;
    while store.len() - at > HEADER_BYTES {
        let stated = u64::from_be_bytes(store[at..at + 8].try_into().expect("8 bytes"));
        let room = (store.len() - at) as u64;
        let length = if stated.saturating_add(8) <= room { stated + 8 } else { room } as usize;
        let end = at + length.max(HEADER_BYTES);
        super::frame::reseal(&mut store[at..end]);
        at = end;
    }
    store
}

/// Encodes one edit of a log file as fuzz input, in the format that [`apply_edits`] reads.
pub(super) fn edit(operation: u8, file: u8, place: u16, given: &[u8]) -> Vec<u8> {
    let [high, low] = place.to_be_bytes();
    [&[operation, file, high, low, given.len() as u8], given].concat()
}

pub(super) fn index_seeds() -> Vec<Vec<u8>> {
    vec![
        Vec::new(),
        edit(2, 0, 0, &[]),
        edit(1, 1, 13, &[]),
        edit(0, 0, 12, &[0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 7]),
        edit(6, 2, 16, &[255; 8]),
        edit(4, 0, 0, &[5; 9]),
        edit(5, 1, 24, &[0; 6]),
    ]
}

pub(super) fn recovery_seeds() -> Vec<Vec<u8>> {
    let names: Vec<&String> = reference_log().files.keys().collect();
    let of = |ending: &str, n: usize| {
        let ending = names.iter().enumerate().filter(|(_, name)| name.ends_with(ending));
        ending.map(|(at, _)| at as u8).nth(n).expect("there are three segments")
    };
    let checkpoint = of("checkpoint", 0);
    vec![
        Vec::new(),
        // The next three seeds truncate the last frames, truncate durable data, and flip a bit in a sealed segment.
        edit(1, of("store", 2), 700, &[]),
        edit(1, of("store", 2), 9, &[]),
        edit(6, of("store", 0), 300, &[1]),
        edit(5, of("store", 2), 60, &[0; 30]),
        edit(2, of("store", 1), 0, &[]),
        edit(2, checkpoint, 0, &[]),
        [edit(0, checkpoint, 40, &[0, 0, 0, 0, 0, 0, 0, 3]), edit(7, checkpoint, 0, &[])].concat(),
        [edit(0, of("store", 2), 30, &[1]), edit(8, of("store", 2), 30, &[])].concat(),
        edit(4, of("store", 2), 200, &[7; 40]),
    ]
}

pub(super) fn store_seeds() -> Vec<Vec<u8>> {
    use super::frame::frame;
    let three = [frame(1, 0, 0, b""), frame(2, 0, 2, b"a"), frame(3, 2, 1, b"b")].concat();
    let behind_zeros = [three.clone(), vec![0; 300]].concat();
    let behind_damage = [vec![7; 90], frame(2, 0, 1, b"a")].concat();
    let nested = frame(1, 0, 1, &frame(2, 0, 1, b"within"));
    vec![Vec::new(), vec![0; 64], three, behind_zeros, behind_damage, nested]
}
