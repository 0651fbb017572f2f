//! Makes the consumer groups' committed offsets consistent with the restored partitions, by computing correcting
//! records to append to the internal topic that stores those offsets.

use super::LoweredPosition;
use bytes::Bytes;
use duramen_log::LogError;
use duramen_log::batch::{self, BatchLimits};
use duramen_model::{Clock, Offset, Record, SystemClock, TopicId, TopicName};
use duramen_services::groups::{CorrectedGroupRecord, correction};
use duramen_services::state_machine::KeyValueUpdate;
use std::collections::BTreeMap;
use std::ops::Range;

/// The id of each topic. For each of its partitions, the range from the end of its records to its first new offset.
pub(super) type TopicEndOffsets = BTreeMap<TopicName, (TopicId, Vec<Range<Offset>>)>;

/// The corrections for one partition of the consumer groups' internal topic, by record key. Only the newest record of
/// each key is considered.
#[derive(Debug, Default)]
pub(super) struct CommittedOffsetCorrections(BTreeMap<Bytes, CorrectedGroupRecord>);

impl CommittedOffsetCorrections {
    /// Scans the partition's next batches for records that need a correction.
    pub fn scan_batches(
        &mut self,
        batches: &Bytes,
        ends: &TopicEndOffsets,
    ) -> Result<(), LogError> {
        let end_of = |topic: &TopicName, partition: u32| {
            let (id, ends) = ends.get(topic)?;
            Some((*id, ends.get(partition as usize)?.clone()))
        };
        let mut offset = Offset(0);
        let now = SystemClock::new().wall();
        for read in batch::records(batches.clone(), BatchLimits::STORED) {
            let (at, record) = read.map_err(|source| LogError::Undecodable { offset, source })?;
            offset = at.next();
            let key = record.key.unwrap_or_default();
            match record.value.and_then(|value| correction(&key, &value, &end_of, now)) {
                // Copy the key, so that it does not keep the whole read buffer in memory.
                Some(needed) => self.0.insert(Bytes::copy_from_slice(&key), needed),
                None => self.0.remove(&key.0),
            };
        }
        Ok(())
    }

    /// Returns the correcting records to append to the consumer groups' internal topic, and a list of the committed
    /// offsets that those records lower.
    pub fn finish(self) -> (Vec<Record>, Vec<LoweredPosition>) {
        let now = SystemClock::new().wall();
        let mut records = Vec::new();
        let mut lowered = Vec::new();
        for (key, CorrectedGroupRecord { value, lowered: position }) in self.0 {
            if let Some((group, at, from, Offset(to))) = position {
                let topic = at.topic;
                let partition = at.partition;
                lowered.push(LoweredPosition { group, topic, partition, from, to });
            }
            records.push(KeyValueUpdate { key, value }.record(now));
        }
        (records, lowered)
    }
}
