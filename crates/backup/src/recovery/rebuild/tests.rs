//! Rebuilds of real directories.

use super::*;
use duramen_log::batch::{self, BatchBuilder, BatchHeader, BatchLimits, Marker, ValidBatches};
use duramen_log::{Entry, EntryPayload, Log, LogOptions, ReadMode, ReadOutcome};
use duramen_metadata::cluster::recovery::OFFSET_MARGIN;
use duramen_model::{RaftIndex, Record, SystemClock, Term, TopicName};
use tempfile::TempDir;

const OLD_TERM: Term = Term(3);
const NOW: Timestamp = Timestamp(5000);

fn batch_of(mut builder: BatchBuilder) -> ValidBatches {
    builder.push(&Record::of_value(vec![b'x'; 10_000], Timestamp(7))).unwrap();
    builder.finish().unwrap()
}

fn plain(count: usize) -> Vec<ValidBatches> {
    (0..count).map(|_| batch_of(BatchBuilder::new())).collect()
}

fn transactional(producer_id: i64) -> ValidBatches {
    batch_of(BatchBuilder::new().with_producer(producer_id, 0, 0).transactional())
}

fn marker(producer_id: i64, is_commit: bool) -> ValidBatches {
    Marker { producer_id, epoch: 0, number: 1, is_commit }.to_batch(NOW).unwrap()
}

fn damage(directory: &TempDir, position_bytes: u64) {
    let segment = RealDisk.open(&directory.path().join("00000000000000000000.store")).unwrap();
    segment.write_at(&[b"damage"], position_bytes).unwrap();
}

/// Writes a log with one entry for each batch, and six records in each segment.
fn survivor(batches: Vec<ValidBatches>) -> TempDir {
    let directory = TempDir::new().unwrap();
    let options = LogOptions {
        segment_bytes_max: 64 << 10,
        frame_bytes_max: 64 << 10,
        zero_ahead_bytes: 0,
        ..LogOptions::default()
    };
    let clock = Arc::new(SystemClock::new());
    let (mut log, _) =
        Log::open(Arc::new(RealDisk), clock, directory.path(), options, &mut |_, _| {}).unwrap();
    for batch in batches {
        let index = log.last_index().next();
        let payload = EntryPayload::Data(vec![batch]);
        log.append(&[Entry { term: OLD_TERM, index, payload }]).unwrap();
    }
    log.close().unwrap();
    directory
}

fn rebuild_from(source: Option<&TempDir>) -> ReplicaRebuild {
    let frozen = FrozenPartition {
        catalogue: Arc::default(),
        group: GroupId::LOG,
        topic: TopicName::new("log").unwrap(),
        partition: 0,
        service: None,
        deleted_before: Offset(0),
        source: source.map(|directory| (ReplicaId::FIRST, directory.path().to_owned())),
        salvages: false,
        known_end: Offset(0),
        term: OLD_TERM.after_restore(),
    };
    let service_inputs = ServiceInputs::default();
    ReplicaRebuild { disk: Arc::new(RealDisk), frozen, service_inputs, objects: None, now: NOW }
}

/// Returns the gap, and the offsets of the new replica's records. Checks the marker that a reader in the gap receives.
fn run(rebuild: &ReplicaRebuild) -> (Range<u64>, Vec<u64>) {
    let target = TempDir::new().unwrap();
    let gap = rebuild.write(target.path(), &|_| Ok(())).unwrap();
    let log = open_log(target.path(), GroupId::LOG, ReplicaId::FIRST, Offset(0)).unwrap();
    assert_eq!((log.offsets.end, log.last_term), (gap.end, rebuild.frozen.term));

    let read = log.cold.read(gap.start, gap.end, 1, ReadMode::Blocking).unwrap();
    let ReadOutcome::Chunk(chunk) = read else { panic!("no batch follows the gap") };
    let marker = BatchHeader::parse(&chunk.batches).unwrap();
    assert!(marker.is_control());
    assert_eq!((marker.next_offset(), marker.newest()), (gap.end, NOW));
    assert_eq!(marker.leader_epoch, 1_000_000);

    let mut offsets = Vec::new();
    let read = log.read_all(&mut |batch| {
        let records = batch::records(batch.clone(), BatchLimits::STORED);
        offsets.extend(records.map(|record| record.unwrap().0.0));
        Ok(())
    });
    read.unwrap();
    (gap.start.0..gap.end.0, offsets)
}

fn survey_of(directory: &TempDir) -> Survey {
    survey(directory.path(), GroupId::LOG, ReplicaId::FIRST, Offset(0)).unwrap()
}

#[test]
fn records_keep_their_offsets_and_new_ones_start_above_all_known_offsets() {
    let source = survivor(plain(3));
    let Survey { last_term, last_index, end, damage, .. } = survey_of(&source);
    assert_eq!((last_term, last_index, end, damage), (OLD_TERM, RaftIndex(3), Offset(3), None));
    let mut rebuild = rebuild_from(Some(&source));
    assert_eq!(run(&rebuild), (3..3 + OFFSET_MARGIN, vec![0, 1, 2]));
    rebuild.frozen.known_end = Offset(10);
    assert_eq!(run(&rebuild).0, 3..10 + OFFSET_MARGIN);
    rebuild.service_inputs.known_end = Offset(20);
    assert_eq!(run(&rebuild).0, 3..20 + OFFSET_MARGIN);
}

#[test]
fn an_absurd_committed_offset_does_not_exhaust_the_offsets() {
    let mut rebuild = rebuild_from(None);
    rebuild.service_inputs.known_end = Offset(i64::MAX as u64);
    let (gap, records) = run(&rebuild);
    assert!(records.is_empty() && gap.start == 0 && gap.end < 1 << 53, "{gap:?}");
}

#[test]
fn an_open_transaction_is_kept_only_with_proof_of_its_commit() {
    let source =
        survivor(vec![transactional(1), marker(1, false), transactional(1), transactional(2)]);
    let mut rebuild = rebuild_from(Some(&source));
    assert!(run(&rebuild).1.is_empty());
    rebuild.service_inputs.committed_producers.insert(1);
    assert_eq!(run(&rebuild).1, [2]);
}

#[test]
fn the_store_takes_precedence_over_the_survivor() {
    let source = survivor(plain(3));
    let mut rebuild = rebuild_from(Some(&source));
    for (uploaded, end, local) in [(2, 3, vec![2]), (8, 8, vec![])] {
        let name = format!("{:020}-{uploaded:020}-7-0123abcd.cold", 0);
        let mut entries = std::iter::once((name.as_str(), 100));
        rebuild.objects = Some(PartitionObjectListing::new(&mut entries));
        assert_eq!(run(&rebuild), (end..end + OFFSET_MARGIN, local));
    }
}

#[test]
fn damage_is_reported_and_salvaging_keeps_the_records_around_it() {
    let source = survivor(plain(14));
    damage(&source, 25_000);
    let survey = survey_of(&source);
    assert!(survey.damage.is_some() && survey.end == Offset(14), "{survey:?}");

    let mut rebuild = rebuild_from(Some(&source));
    let refused = rebuild.write(TempDir::new().unwrap().path(), &|_| Ok(()));
    assert!(matches!(refused, Err(RestoreError::Unreadable { .. })));
    rebuild.frozen.salvages = true;
    assert_eq!(run(&rebuild).1, Vec::from_iter((0..2).chain(3..14)));
}

#[test]
fn salvaging_drops_a_transaction_that_a_damaged_entry_may_have_aborted() {
    let mut batches = vec![transactional(1), transactional(2), transactional(1), marker(1, true)];
    batches.extend(plain(8));
    let source = survivor(batches);
    damage(&source, 15_000);
    let mut rebuild = rebuild_from(Some(&source));
    rebuild.frozen.salvages = true;
    assert_eq!(run(&rebuild).1[..2], [2, 4]);
}
