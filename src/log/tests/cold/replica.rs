//! A test replica that operates a log and its cold files as a node does, and generators of batches to append to it.

use crate::batch::ValidBatches;
use crate::batch::{self, BatchBuilder, BatchHeader, BatchLimits, Compression, Marker};
use crate::cold::{ColdFile, ColdFileStore, ColdList};
use crate::compact::{
    CompactionBacklogSizes, CompactionMode, CompactionRun, CompactionStepOutcome,
    TopicCompactionRules,
};
use crate::disk::{Disk, SimDisk};
use crate::tests::harness::{NOW, directory, open, small};
use crate::{Entry, EntryPayload, Log, LogError, ReadMode, ReadOutcome, ResetTo};
use bytes::Bytes;
use duramen_model::{Chance, Offset, RaftIndex, Record, Term, Timestamp};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The producer whose transactions are all aborted.
pub const ABORTED: i64 = 13;
pub const HOUR: Duration = Duration::from_secs(3600);
pub const ALL: Offset = Offset(u64::MAX);

/// The latest offset and value of each key that is not deleted. A record without a key uses its offset as the key.
pub type LatestValues = BTreeMap<Vec<u8>, (Offset, Vec<u8>)>;

pub fn is_aborted(header: &BatchHeader) -> bool {
    header.producer_id == ABORTED && !header.is_control()
}

pub fn hours(count: i64) -> Timestamp {
    Timestamp(NOW.0 + count * 3_600_000)
}

/// Returns compaction settings for tests, with cold files of only a few batches and an hour of tombstone retention.
pub fn rules(mode: CompactionMode) -> TopicCompactionRules {
    TopicCompactionRules {
        tombstone_retention: HOUR,
        file_bytes_max: 1500,
        reserve_free_bytes: 0,
        ..TopicCompactionRules::new(mode)
    }
}

/// Builds a batch from space-separated records. Each is `key=value`, `key` for a tombstone, or `=value` for no key.
pub fn batch_of(mut builder: BatchBuilder, records: &str, at: Timestamp) -> ValidBatches {
    for (step, record) in (0..).zip(records.split(' ')) {
        let (key, value) = record.split_once('=').map_or((record, None), |(k, v)| (k, Some(v)));
        let key = Some(key.as_bytes()).filter(|key| !key.is_empty());
        builder.push_parts(key, value.map(str::as_bytes), [], Timestamp(at.0 + step)).unwrap();
    }
    builder.finish().unwrap()
}

pub fn plain(records: &str) -> ValidBatches {
    batch_of(BatchBuilder::new(), records, NOW)
}

pub fn transactional(producer_id: i64, records: &str) -> ValidBatches {
    batch_of(BatchBuilder::new().with_producer(producer_id, 0, 0).transactional(), records, NOW)
}

pub fn marker(producer_id: i64) -> ValidBatches {
    let is_commit = producer_id != ABORTED;
    Marker { producer_id, epoch: 0, number: 1, is_commit }.to_batch(NOW).unwrap()
}

/// Generates random batches over 24 keys, which mix values, tombstones, records without a key and transactions.
pub fn history(seed: u64, batches: usize) -> Vec<ValidBatches> {
    let mut dice = Chance::new(seed);
    let mut history = Vec::new();
    while history.len() < batches {
        let records: Vec<String> = (0..=dice.below(4))
            .map(|_| match (dice.below(24), dice.below(20)) {
                (_, 0) => format!("={}", dice.next_u64()),
                (key, 1..6) => format!("k{key}"),
                (key, _) => format!("k{key}={:060}", dice.next_u64()),
            })
            .collect();
        let records = records.join(" ");
        match dice.below(10) {
            0 => history.extend([transactional(ABORTED, &records), marker(ABORTED)]),
            1 => history.extend([transactional(7, &records), marker(7)]),
            2 => {
                let builder = BatchBuilder::new().with_compression(Compression::Snappy);
                history.push(batch_of(builder, &records, NOW));
            }
            _ => history.push(plain(&records)),
        }
    }
    history
}

/// Returns the committed records in `batches`, each with its offset.
pub fn committed(batches: impl IntoIterator<Item = Bytes>) -> Vec<(Offset, Record)> {
    let wanted = batches.into_iter().filter(|one| {
        let header = batch::verify_crc(one).unwrap();
        assert!(header.record_count > 0, "an empty batch");
        !header.is_control() && !is_aborted(&header)
    });
    wanted.flat_map(|one| batch::records(one, BatchLimits::default())).map(Result::unwrap).collect()
}

/// Returns the batches of `history` with the offsets that a log would assign to them.
pub fn stamped(history: &[ValidBatches]) -> Vec<Bytes> {
    let mut next = Offset(0);
    let stamp = |one: &ValidBatches| {
        let base = next;
        next = base.plus(u64::from(one.record_count()));
        one.clone().stamped(base, 1).into_bytes()
    };
    history.iter().map(stamp).collect()
}

pub fn fold(batches: Vec<Bytes>) -> LatestValues {
    let mut map = LatestValues::new();
    for (offset, record) in committed(batches) {
        let key = record.key.map_or(offset.0.to_be_bytes().to_vec(), |key| key.to_vec());
        match record.value {
            Some(value) => map.insert(key, (offset, value.to_vec())),
            None => map.remove(&key),
        };
    }
    map
}

pub struct Replica {
    pub disk: SimDisk,
    pub log: Log,
    pub cold: Arc<ColdFileStore>,
}

impl Replica {
    pub fn open(disk: &SimDisk) -> Result<Self, LogError> {
        let (log, _) = open(disk, &small())?;
        let cold = Arc::new(ColdFileStore::open(Arc::new(disk.clone()), directory())?);
        Ok(Self { disk: disk.clone(), log, cold })
    }

    pub fn with(batches: &[ValidBatches]) -> Self {
        let mut replica = Self::open(&SimDisk::new()).unwrap();
        replica.append(batches).unwrap();
        replica
    }

    /// Appends one entry for each batch, and syncs.
    pub fn append(&mut self, batches: &[ValidBatches]) -> Result<(), LogError> {
        let entry = |(index, batch): (u64, &ValidBatches)| Entry {
            term: Term(1),
            index: RaftIndex(index),
            payload: EntryPayload::Data(vec![batch.clone()]),
        };
        let entries: Vec<_> = (self.log.last_index().0 + 1..).zip(batches).map(entry).collect();
        if !entries.is_empty() {
            self.log.append(&entries)?;
        }
        self.log.sync().map(drop)
    }

    /// Appends the batches of `history` that the replica does not have yet.
    pub fn follow(&mut self, history: &[ValidBatches]) -> Result<(), LogError> {
        self.append(history.get(self.log.last_index().0 as usize..).unwrap_or_default())
    }

    pub fn backlog(
        &self,
        rules: &TopicCompactionRules,
        stable: Offset,
        now: Timestamp,
    ) -> CompactionBacklogSizes {
        CompactionBacklogSizes::measure(&self.log.view(), &self.cold.view(), rules, stable, now)
            .unwrap()
    }

    /// Closes the open segment, and prepares a compaction run over all eligible records.
    pub fn pass(
        &mut self,
        rules: &TopicCompactionRules,
        now: Timestamp,
    ) -> Result<CompactionRun, LogError> {
        self.log.close_segment()?;
        let until =
            CompactionBacklogSizes::measure(&self.log.view(), &self.cold.view(), rules, ALL, now)?
                .until;
        Ok(CompactionRun::new(self.log.view(), self.cold.clone(), rules.clone(), until))
    }

    pub fn compact(
        &mut self,
        rules: &TopicCompactionRules,
        now: Timestamp,
    ) -> Result<(), LogError> {
        let mut pass = self.pass(rules, now)?;
        loop {
            match pass.step(now, &is_aborted, &mut |_| true)? {
                CompactionStepOutcome::Switch(change) => {
                    assert!(self.cold.switch(change, self.log.log_start())?)
                }
                CompactionStepOutcome::Finished => return Ok(()),
                other => panic!("{other:?}"),
            }
            self.cold.run_deferred_removals(|| true)?;
            self.log.release(self.cold.view().end())?;
        }
    }

    /// Drops all data, and installs the leader's snapshot.
    pub fn install(&mut self, leader: &Self) -> Result<(), LogError> {
        let list = ColdList::decode(&leader.cold.view().list().encode()).unwrap();
        for file in self.cold.missing(&list)? {
            let mut incoming = self.cold.receive(&file)?;
            while !incoming.is_complete() {
                let bytes = leader.cold.read_raw(&file.name(), incoming.position_bytes(), 700)?;
                incoming.write(&bytes, 0)?;
            }
            incoming.finish()?;
        }
        self.cold.save_ahead(&list)?;
        let index = RaftIndex(leader.log.first_index().0 - 1);
        let offset = leader.log.log_start();
        self.log.reset(ResetTo { index, term: Term(1), offset })?;
        self.cold.reload()
    }

    pub fn start(&self) -> Offset {
        self.cold.view().start_with(self.log.log_start())
    }

    /// Reads all of the replica's batches, `max_bytes` at a time.
    pub fn batches(&self, max_bytes: usize) -> Vec<Bytes> {
        let mut from = self.start();
        let mut found = Vec::new();
        while from < self.log.next_offset() {
            let outcome = if from < self.log.log_start() {
                self.cold.read(from, ALL, max_bytes, ReadMode::Blocking)
            } else {
                self.log.view().read(from, ALL, max_bytes, ReadMode::Blocking)
            };
            let Ok(ReadOutcome::Chunk(chunk)) = outcome else { panic!("{outcome:?} at {from}") };
            assert!(chunk.next > from, "{chunk:?} at {from}");
            let batches: Vec<_> = batch::batches(&chunk.batches).map(Result::unwrap).collect();
            let records = batches.iter().map(|(header, _)| u64::from(header.record_count));
            assert_eq!(records.sum::<u64>(), chunk.records);
            found.extend(batches.into_iter().map(|(_, bytes)| bytes));
            from = chunk.next;
        }
        found
    }

    /// Formats each committed record as `offset:key=value`, for use in assertions.
    pub fn text(&self) -> String {
        let text =
            |part: Option<&[u8]>| String::from_utf8(part.unwrap_or_default().to_vec()).unwrap();
        let show = |(offset, record): (Offset, Record)| {
            let sign = if record.value.is_some() { "=" } else { "" };
            format!(
                "{offset}:{}{sign}{}",
                text(record.key.as_deref()),
                text(record.value.as_deref())
            )
        };
        committed(self.batches(4096)).into_iter().map(show).collect::<Vec<_>>().join(" ")
    }

    pub fn files(&self) -> Vec<ColdFile> {
        self.cold.view().list().files.clone()
    }

    /// Asserts that the cold files on disk are exactly those in the replica's list of cold files.
    pub fn check_tidy(&self) {
        let mut names = self.disk.list(directory()).unwrap();
        names.retain(|name| name.contains("cold") && name != "cold");
        assert_eq!(names, self.files().iter().map(ColdFile::name).collect::<Vec<_>>());
    }
}
