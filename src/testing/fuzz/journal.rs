//! Fuzzes the reading and replay of the journal. The input is written to a journal file after a header with valid
//! checksums, so that it reaches the entry parser. The same input is also parsed as the list of journal files.

use crc32c::crc32c;
use duramen_log::batch::BatchBuilder;
use duramen_log::disk::{Disk, SimDisk};
use duramen_log::journal::{Journal, JournalFiles, JournalOptions, LogKey};
use duramen_log::{Entry, EntryPayload, Log, LogOptions, stable};
use duramen_model::{ManualClock, RaftIndex, Record, Term, Timestamp};
use std::path::Path;
use std::sync::Arc;

const KEY: LogKey = LogKey { group: 1, replica: 1 };
const DATA_DIR: &str = "/data";
const FILE: &str = "/data/journal/0.journal";
const SIMULATED: &str = "a simulated disk without faults";

fn open_log(disk: &SimDisk) -> (Log, duramen_log::Recovered) {
    let clock = Arc::new(ManualClock::at(Timestamp(0)));
    let options = LogOptions { zero_ahead_bytes: 0, ..LogOptions::default() };
    Log::open(Arc::new(disk.clone()), clock, Path::new("/data/log"), options, &mut |_, _| {})
        .expect(SIMULATED)
}

fn write_list(disk: &SimDisk, content: &[u8]) {
    stable::write(disk, Path::new("/data/JOURNAL"), *b"DRjl", 1, content).expect(SIMULATED);
}

pub(super) fn run(bytes: &[u8]) {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new("/data/journal")).expect(SIMULATED);
    // The first 16 bytes of the header hold the salt and the position, which are both 0.
    let mut header = vec![0; 16];
    header.extend([bytes.len() as u32, crc32c(bytes)].map(u32::to_be_bytes).concat());
    header.extend(crc32c(&header).to_be_bytes());
    let file = disk.create_new(Path::new(FILE)).expect(SIMULATED);
    file.write_at(&[&header, bytes], 0).expect(SIMULATED);
    write_list(&disk, bytes);
    drop(JournalFiles::read(&disk, Path::new(DATA_DIR)));
    write_list(&disk, &[0, 0, 0, u64::MAX].map(u64::to_be_bytes).concat());
    let Ok(files) = JournalFiles::read(&disk, Path::new(DATA_DIR)) else { return };
    let (mut log, _) = open_log(&disk);
    if let Ok(replayed) = files.replay_into(&mut log, KEY) {
        drop(log);
        assert_eq!(open_log(&disk).1.last_index.0, replayed, "what is replayed can be read");
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let disk = SimDisk::new();
    let (mut log, mut recovered) = open_log(&disk);
    let options = JournalOptions { bytes_max: 1 << 16, reserve_free_bytes: 0, seed: 0 };
    let journal = Journal::open(Arc::new(disk.clone()), Path::new(DATA_DIR), options, |_| true);
    let journal = Arc::new(journal.expect(SIMULATED));
    log.join(&journal, KEY, &mut recovered).expect(SIMULATED);
    let mut builder = BatchBuilder::new();
    builder.push(&Record::of_value("a value", Timestamp(5))).expect("a small record");
    let batches = builder.finish().into_iter().collect();
    let payloads = [EntryPayload::Internal("own".into()), EntryPayload::Data(batches)];
    let entry = |(payload, index)| Entry { term: Term(1), index: RaftIndex(index), payload };
    let entries: Vec<Entry> = payloads.into_iter().zip(1..).map(entry).collect();
    log.append(&entries).expect(SIMULATED);
    assert!(log.stage(&entries));
    journal.sync();
    let mut round = [0; 512];
    disk.open(Path::new(FILE)).and_then(|file| file.read_at(&mut round, 0)).expect(SIMULATED);
    let body_bytes = u32::from_be_bytes([round[16], round[17], round[18], round[19]]) as usize;
    vec![round[28..28 + body_bytes].to_vec(), [9, 0, 9, 512].map(u64::to_be_bytes).concat()]
}
