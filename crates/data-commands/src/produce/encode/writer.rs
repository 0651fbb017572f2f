//! Collects records into one batch per partition. The batches are emitted together as a run, which covers consecutive
//! input lines.

use super::{
    EmitRunFn, EncodeAbortReason, EncodeOptions, EncodedInputChunk, LargestInputLine,
    PartitionStrategy, PartitioningOptions, too_large,
};
use crate::input::InputRecord;
use duramen_client::partition_of_key;
use duramen_commands::{Failure, FailureClass};
use duramen_model::Timestamp;
use duramen_model::batch::{BatchBuilder, BatchError, HEADER_BYTES};
use std::collections::BTreeMap;

/// The maximum total size of the records that are buffered in the batches of all partitions.
const RUN_BYTES_MAX: usize = 16 << 20;

pub struct PerPartitionBatchBuilder {
    /// The batch being built for each partition. If all records go to a single partition, the only key is 0.
    builders: BTreeMap<u32, BatchBuilder>,
    options: EncodeOptions,
    records: u64,
    run_bytes: usize,
    /// The number of input bytes consumed since batches were last emitted.
    pub input_bytes: u64,
    largest: LargestInputLine,
    /// The input line on which the most recently added record ends.
    pub last_line: u64,
    /// The partition that round-robin partitioning chooses next.
    next_partition: u32,
}

impl PerPartitionBatchBuilder {
    pub fn new(options: &EncodeOptions) -> Self {
        Self {
            builders: BTreeMap::new(),
            options: options.clone(),
            records: 0,
            run_bytes: 0,
            input_bytes: 0,
            largest: LargestInputLine::default(),
            last_line: 0,
            next_partition: options.spread.map_or(0, |spread| spread.first_partition),
        }
    }

    /// Adds a record that occupies `input_bytes` bytes of the input.
    pub fn push(
        &mut self,
        entry: InputRecord<'_>,
        input_bytes: u64,
        now: Timestamp,
        send: EmitRunFn<'_>,
    ) -> Result<(), EncodeAbortReason> {
        let line = entry.line;
        let EncodeOptions { schemas, key, .. } = &self.options;
        let key = schemas
            .encode_key(line, entry.key.or(key.as_deref()))
            .map_err(EncodeAbortReason::Failed)?;
        let value = schemas.encode_value(line, entry.value).map_err(EncodeAbortReason::Failed)?;
        let entry = InputRecord {
            key: key.as_deref().or(entry.key),
            value: value.as_deref().or(entry.value),
            ..entry
        };
        let partition = self.choose_partition(&entry)?;
        let pushed = match self.push_to(partition, &entry, now) {
            Err(BatchError::Full) => {
                self.flush(send)?;
                self.push_to(partition, &entry, now)
            }
            pushed => pushed,
        };
        let bytes = pushed.map_err(|error| match error {
            BatchError::RecordTooLarge { record_bytes, record_bytes_max } => {
                too_large(line, record_bytes, record_bytes_max)
            }
            error => EncodeAbortReason::Failed(
                Failure::new(FailureClass::BadInput, format!("line {line} cannot be a record"))
                    .cause(error.to_string()),
            ),
        })?;
        self.input_bytes += input_bytes;
        self.run_bytes += bytes;
        self.records += 1;
        self.last_line = entry.last_line;
        if bytes >= self.largest.bytes {
            self.largest = LargestInputLine { line, bytes };
        }
        let builder = &self.builders[&partition];
        let is_full = builder.len() >= self.options.records_max
            || builder.estimated_bytes() >= self.options.bytes_max
            || self.run_bytes >= RUN_BYTES_MAX;
        if is_full { self.flush(send) } else { Ok(()) }
    }

    pub fn flush(&mut self, send: EmitRunFn<'_>) -> Result<(), EncodeAbortReason> {
        let records = std::mem::take(&mut self.records);
        if records == 0 {
            return Ok(());
        }
        self.run_bytes = 0;
        let input_bytes = std::mem::take(&mut self.input_bytes);
        let largest = std::mem::take(&mut self.largest);
        let is_partitioned = self.options.spread.is_some();
        let finished = self.builders.iter_mut().filter_map(|(partition, builder)| {
            let batch = builder.finish()?.into_bytes();
            Some((is_partitioned.then_some(*partition), batch))
        });
        let batches = finished.collect();
        let last_line = self.last_line;
        send(EncodedInputChunk { batches, records, input_bytes, largest, last_line })
    }

    /// Chooses the partition for a record. Returns the placeholder 0 if all records go to a single partition.
    fn choose_partition(&mut self, entry: &InputRecord<'_>) -> Result<u32, EncodeAbortReason> {
        let Some(PartitioningOptions { partitions, strategy: by, .. }) = self.options.spread else {
            return Ok(0);
        };
        match (by, entry.key.or(self.options.key.as_deref())) {
            (PartitionStrategy::Record, key) => {
                let of_key = || key.map_or(0, |key| partition_of_key(key, partitions.get()));
                let partition = entry.partition.unwrap_or_else(of_key);
                if partition < partitions.get() {
                    return Ok(partition);
                }
                let error = format!("line {} belongs to partition {partition}", entry.line);
                let last = partitions.get() - 1;
                Err(EncodeAbortReason::Failed(
                    Failure::new(FailureClass::BadInput, error)
                        .cause(format!("the topic's last partition is {last}"))
                        .advice(
                            "use a topic with as many partitions as the original, or repartition \
                             with --partition key, any or a number",
                        ),
                ))
            }
            (PartitionStrategy::Key, Some(key)) => Ok(partition_of_key(key, partitions.get())),
            _ => {
                let turn = self.next_partition % partitions;
                self.next_partition = turn + 1;
                Ok(turn)
            }
        }
    }

    /// Appends a record to a partition's batch. Returns the number of bytes added, not counting the batch header.
    fn push_to(
        &mut self,
        partition: u32,
        entry: &InputRecord<'_>,
        now: Timestamp,
    ) -> Result<usize, BatchError> {
        let compression = self.options.compression;
        let new = || BatchBuilder::new().with_compression(compression);
        let builder = self.builders.entry(partition).or_insert_with(new);
        let key = entry.key.or(self.options.key.as_deref());
        let own = entry.headers.iter().map(|header| (header.key.as_str(), header.value.as_deref()));
        let given = self.options.headers.iter();
        let given = given.map(|(name, value)| (name.as_str(), Some(value.as_slice())));
        let before = builder.estimated_bytes().max(HEADER_BYTES);
        builder.push_parts(key, entry.value, own.chain(given), entry.timestamp.unwrap_or(now))?;
        Ok(builder.estimated_bytes() - before)
    }
}
