//! The features that a seed uses, and the topic settings and records that follow from them.

use crate::plan::pick;
use duramen::log::batch::Compression;
use duramen::testing::Chance;
use duramen_model::{Clock, Header, Record, SystemClock, Timestamp};

pub const SEGMENT_BYTES: usize = 64 << 10;
pub const RETENTION_BYTES: usize = 128 << 10;
pub const HOUR_MS: i64 = 3_600_000;
/// The setting that turns tiering on.
pub const TIERING: (&str, &str) = ("local_retention_bytes", "64KiB");
pub const CODECS: [Compression; 5] = [
    Compression::None,
    Compression::Gzip,
    Compression::Snappy,
    Compression::Lz4,
    Compression::Zstd,
];

/// Timestamps lag behind the clock by up to this much, so they are not in offset order.
const TIMESTAMP_LAG_MS_MAX: u64 = 300;
/// With a retention time of an hour, this many batches at the start of each partition have already expired.
const EXPIRED_BATCHES: usize = 16;
const VALUE_BYTES_MIN: usize = 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    Unlimited,
    /// The limit is [`RETENTION_BYTES`].
    BySize,
    ByAge {
        age_ms: i64,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Storage {
    Segments,
    FixedLength,
    Tiered,
    /// Tiering is turned on while the load runs.
    TieredLater,
}

impl Storage {
    /// The choices of the workloads `pipelines` and `tiering`. Repetitions are weights.
    pub const LOCAL: &[Self] = &[Self::Segments, Self::Segments, Self::FixedLength];
    pub const TIERED: &[Self] = &[Self::Tiered, Self::Tiered, Self::TieredLater];
}

#[derive(Debug, Clone, Copy)]
pub struct Features {
    pub partitions: usize,
    pub storage: Storage,
    pub retention: Retention,
    pub deletes_records: bool,
    pub compression: Compression,
    /// The average size of a value.
    value_bytes: usize,
}

impl Features {
    pub fn draw(storages: &[Storage], chance: &mut Chance) -> Self {
        let storage = pick(chance, storages);
        // Only closed segments are uploaded, and small values would fill none.
        let value_sizes: &[usize] = if Storage::TIERED.contains(&storage) {
            &[1500, 3000, 3000]
        } else {
            &[100, 1500, 3000, 3000]
        };
        let by_age = Retention::ByAge { age_ms: pick(chance, &[4000, HOUR_MS, HOUR_MS]) };
        let retention = pick(chance, &[Retention::Unlimited, Retention::BySize, by_age]);
        // Rows are stored uncompressed, so the size of compressed batches would say nothing about the partition's.
        let is_compressed = storage != Storage::FixedLength && chance.coin();
        Self {
            partitions: pick(chance, &[1, 1, 2, 3]),
            storage,
            retention,
            deletes_records: chance.below(5) < 2,
            compression: if is_compressed { pick(chance, &CODECS) } else { Compression::None },
            value_bytes: pick(chance, value_sizes),
        }
    }

    pub fn is_tiered(&self) -> bool {
        Storage::TIERED.contains(&self.storage)
    }

    pub fn removes_records(&self) -> bool {
        self.deletes_records || self.retention != Retention::Unlimited
    }

    pub fn topic_settings(&self) -> Vec<(&'static str, String)> {
        let mut settings = vec![
            ("segment_bytes_max", format!("{}KiB", SEGMENT_BYTES >> 10)),
            ("message.timestamp.after.max.ms", HOUR_MS.to_string()),
        ];
        match self.retention {
            Retention::Unlimited => {}
            Retention::BySize => {
                settings.push(("retention_bytes", format!("{}KiB", RETENTION_BYTES >> 10)))
            }
            Retention::ByAge { age_ms } => {
                settings.push(("retention_age", format!("{}s", age_ms / 1000)))
            }
        }
        match self.storage {
            Storage::Segments | Storage::TieredLater => {}
            Storage::FixedLength => settings.push(("record_bytes", self.value_bytes.to_string())),
            Storage::Tiered => settings.push((TIERING.0, TIERING.1.into())),
        }
        settings
    }

    /// Returns a record whose value begins with the number of its batch and its index in that batch.
    pub fn record(&self, batch: usize, index: usize, chance: &mut Chance) -> Record {
        let is_fixed_length = self.storage == Storage::FixedLength;
        let length = if is_fixed_length {
            self.value_bytes
        } else {
            VALUE_BYTES_MIN + chance.below(2 * self.value_bytes as u64) as usize
        };
        // A value is mostly random, so that compressed batches also fill segments.
        let mut value = format!("{batch}/{index}/").into_bytes();
        while value.len() < length * 3 / 4 {
            value.extend(chance.next_u64().to_le_bytes());
        }
        value.resize(length, 0);
        let mut record = Record::of_value(value, self.timestamp(batch, chance));
        if !is_fixed_length && chance.coin() {
            record.key = Some("key".into());
            record
                .headers
                .push(Header { key: "header".into(), value: chance.coin().then(|| "".into()) });
        }
        record
    }

    fn timestamp(&self, batch: usize, chance: &mut Chance) -> Timestamp {
        let recent = now_ms() - chance.below(TIMESTAMP_LAG_MS_MAX) as i64;
        // Later segments have a few recent records among expired ones, and each of those must keep its segment.
        let is_expired = self.retention == Retention::ByAge { age_ms: HOUR_MS }
            && (batch < EXPIRED_BATCHES || chance.below(8) > 0);
        Timestamp(if is_expired { recent - 2 * HOUR_MS } else { recent })
    }
}

/// Returns the true wall-clock time. Only the clocks of nodes are ever wrong.
pub fn now_ms() -> i64 {
    SystemClock::new().wall().0
}
