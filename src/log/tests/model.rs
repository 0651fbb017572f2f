//! Compares the log with a simple in-memory model, over random sequences of appends, rolls, truncations
//! at both ends, resets, checkpoints, restarts and crashes.

use super::by_index::check_by_index;
use super::harness::*;
use crate::disk::SimDisk;
use crate::disk::sim::CrashMode;
use crate::{Log, LogOptions, ResetTo};
use duramen_model::{Offset, RaftIndex, Term};
use proptest::prelude::*;

#[derive(Debug, Clone)]
enum LogOperation {
    /// Appends entries, each given as a record count and a record size. A count of 0 makes an internal entry.
    Append(Vec<(usize, usize)>),
    Sync,
    /// Removes this many entries from the end of the log.
    TruncateAfter(u64),
    /// Removes the segments below an offset, which is given as a percentage of the log's end offset.
    TruncateBefore(u64),
    /// Resets the log to a Raft index and an offset, given as percentages of its last index and its end offset.
    Reset(u64, u64),
    Checkpoint,
    ZeroAhead,
    Reopen,
    Crash(CrashMode, u64),
}

fn step() -> impl Strategy<Value = LogOperation> {
    let entry = (0usize..4, 0usize..700);
    let mode = prop_oneof![Just(CrashMode::Clean), Just(CrashMode::Lost), Just(CrashMode::Torn),];
    prop_oneof![
        8 => proptest::collection::vec(entry, 1..6).prop_map(LogOperation::Append),
        4 => Just(LogOperation::Sync),
        1 => (0u64..8).prop_map(LogOperation::TruncateAfter),
        1 => (0u64..100).prop_map(LogOperation::TruncateBefore),
        1 => (0u64..150, 0u64..150).prop_map(|(index, offset)| LogOperation::Reset(index, offset)),
        1 => Just(LogOperation::Checkpoint),
        1 => Just(LogOperation::ZeroAhead),
        1 => Just(LogOperation::Reopen),
        1 => (mode, any::<u64>()).prop_map(|(mode, seed)| LogOperation::Crash(mode, seed)),
    ]
}

fn options() -> impl Strategy<Value = LogOptions> {
    (4096u64..20_000, 1u32..40, 0u64..3000, 1u32..20).prop_map(|(bytes, entries, zeros, step)| {
        LogOptions {
            segment_bytes_max: bytes,
            segment_entries_max: entries,
            zero_ahead_bytes: zeros,
            index_entries_step: step,
            ..small()
        }
    })
}

fn take(step: &LogOperation, log: &mut Log, model: &mut ExpectedLogState) {
    match step {
        LogOperation::Append(sizes) => {
            let entries: Vec<_> = sizes
                .iter()
                .map(|(records, bytes)| match records {
                    0 => model.propose_internal(),
                    records => model.propose(*records, *bytes),
                })
                .collect();
            log.append(&entries).unwrap();
        }
        LogOperation::Sync => model.durable = log.sync().unwrap().upto().0,
        LogOperation::TruncateAfter(back) => {
            let to = model.last().saturating_sub(*back);
            if to >= log.first_index().0 && model.next_after(to) > model.start.0 {
                log.truncate_after(RaftIndex(to)).unwrap();
                model.cut(to);
                model.term += 1;
            }
        }
        LogOperation::TruncateBefore(share) => {
            let upto = model.next_offset() * share / 100;
            let removed = log.truncate_before(Offset(upto)).unwrap();
            assert!(removed.log_start.0 <= upto.max(model.start.0));
            model.start = (removed.log_start.0, removed.log_start.0);
        }
        LogOperation::Reset(index, offset) => {
            let index = RaftIndex(model.last() * index / 100);
            let offset = Offset(if index.0 == 0 { 0 } else { model.next_offset() * offset / 100 });
            let term = Term(if index.0 == 0 { 0 } else { model.term });
            let start = ResetTo { index, term, offset };
            log.reset(start).unwrap();
            model.reset(start);
        }
        LogOperation::Checkpoint => log.checkpoint().unwrap(),
        LogOperation::ZeroAhead => drop(log.zero_ahead(2048).unwrap()),
        LogOperation::Reopen | LogOperation::Crash(..) => unreachable!("the caller's"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn any_history_leaves_what_a_plain_list_would(
        options in options(),
        steps in proptest::collection::vec(step(), 1..60),
    ) {
        let mut disk = SimDisk::new();
        let mut model = ExpectedLogState { term: 1, ..ExpectedLogState::default() };
        let (mut log, _) = open(&disk, &options).unwrap();
        for step in &steps {
            match step {
                LogOperation::Reopen => {
                    log.close().unwrap();
                    model.durable = model.last();
                    let (opened, recovered) = open(&disk, &options).unwrap();
                    log = opened;
                    model.check_recovered(&log, &recovered).unwrap();
                    prop_assert!(recovered.clean);
                }
                LogOperation::Crash(mode, seed) => {
                    disk = disk.crash(*seed, *mode);
                    let (opened, recovered) = open(&disk, &options).unwrap();
                    log = opened;
                    model.check_recovered(&log, &recovered).unwrap();
                    model.term += 1;
                }
                step => take(step, &mut log, &mut model),
            }
        }
        model.check(&log).unwrap();
        check_by_index(&log, &model).unwrap();
    }
}
