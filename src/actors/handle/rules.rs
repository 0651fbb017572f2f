//! Checks a request's records against the topic's rules, such as timestamp limits. This runs after the topic's plugins.

use super::PartitionHandle;
use super::check::{encoded_bytes_max, invalid};
use crate::partition::table::Placement;
use crate::raft::ProposalBody;
use bytes::Bytes;
use duramen_api::partition::PartitionApi;
use duramen_api::partition::{FaultKind, ProduceError, RECORD_FAULTS_MAX, RecordFault};
use duramen_log::batch::{
    self, BatchBuilder, BatchError, BatchLimits, DecompressedBatch, RecordShape, ValidBatches,
};
use duramen_metadata::cluster::RecordRules;
use duramen_metadata::cluster::acknowledged_copies;
use duramen_model::{Offset, Record, Timestamp};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The value that Kafka's clients write for a record without a timestamp.
const NO_TIMESTAMP: Timestamp = Timestamp(-1);
/// How far in the future a record's timestamp may be before the node reports that the timestamp delays retention.
const AHEAD_MS_MAX: i64 = 3_600_000;

impl PartitionHandle {
    /// Sets the topic's rules for the records of later requests, and whether the topic has time-based retention.
    pub fn set_record_rules(&self, rules: RecordRules, expires_by_age: bool) {
        self.inner.rules.store((rules != RecordRules::default()).then(|| Arc::new(rules)));
        self.inner.expires_by_age.store(expires_by_age, Ordering::Relaxed);
    }

    /// Returns the constraints that the topic imposes on new records, or `None` if it has none.
    pub(super) fn rules(&self) -> Option<RecordRules> {
        self.inner.rules.load().as_deref().copied()
    }

    pub(super) fn apply_record_rules(
        &self,
        body: ProposalBody,
    ) -> Result<ProposalBody, ProduceError> {
        let Some(rules) = self.rules() else { return Ok(body) };
        if let Some(wanted) = rules.copies_min
            && !matches!(body, ProposalBody::Copied(_) | ProposalBody::Marker(_))
        {
            self.check_copies(wanted)?;
        }
        if let Some(placement) = self.placement() {
            check_placement(placement, &body)?;
        }
        apply(&rules, body, self.inner.limits, self.inner.clock.wall())
    }

    /// Rejects records while a majority of the voters is smaller than the topic's `min.insync.replicas`.
    fn check_copies(&self, wanted: u64) -> Result<(), ProduceError> {
        let voters = self.inner.published.replica().members.voters.len() as u32;
        if u64::from(acknowledged_copies(voters)) >= wanted || self.leads().is_none() {
            return Ok(());
        }
        let message = format!(
            "the topic's min.insync.replicas needs {wanted} copies of each record, and the partition \
             has {voters} voting replicas: add nodes, or lower the setting"
        );
        Err(ProduceError::Overloaded { message, retry_after: Duration::from_secs(1) })
    }

    /// Returns the mapping of keys to partitions, if the topic is a table with several partitions.
    fn placement(&self) -> Option<Placement> {
        self.inner.published.table().map(|table| table.placement).filter(|it| it.partitions > 1)
    }

    /// Returns the records that exceed the node's size limit or, if `by_rules` is set, break a rule of the topic. The
    /// result is empty if the batches are damaged or too large as a whole.
    pub(super) fn find_invalid_records(&self, raw: &Bytes, by_rules: bool) -> Vec<RecordFault> {
        let rules =
            if by_rules { self.rules().unwrap_or_default() } else { RecordRules::default() };
        let limits = &self.inner.limits;
        let now = self.inner.clock.wall();
        let mut faults = Vec::new();
        let mut index = 0;
        let mut judge = |shape, time, bytes: usize| {
            let kind = if bytes > limits.record_bytes_max {
                Some(FaultKind::TooLarge)
            } else {
                broken_rule(&rules, shape, time, now)
            };
            if let Some(kind) = kind
                && faults.len() < RECORD_FAULTS_MAX
            {
                faults.push(RecordFault::new(index, kind));
            }
            index += 1;
        };
        let is_whole = raw.len() <= limits.batch_bytes_max
            && batch::each_shape(raw, limits, &mut judge).is_ok();
        if !is_whole {
            return Vec::new();
        }
        if by_rules && let Some(placement) = self.placement() {
            let misplaced = find_misplaced_keys(placement, raw).unwrap_or_default();
            faults.extend(
                misplaced
                    .into_iter()
                    .map(|(index, _)| RecordFault::new(index, FaultKind::Misplaced)),
            );
            faults.sort_by_key(|fault| fault.index);
            faults.dedup_by_key(|fault| fault.index);
            faults.truncate(RECORD_FAULTS_MAX);
        }
        faults
    }

    /// Returns the offsets and newest timestamp of the first segment that a far-future timestamp keeps from expiring,
    /// if any.
    pub(super) fn future_timestamp(&self) -> Option<(Range<Offset>, Timestamp)> {
        let view = self.view().ok()?;
        if !self.inner.expires_by_age.load(Ordering::Relaxed) {
            return None;
        }
        let ahead = Timestamp(self.inner.clock.wall().0.saturating_add(AHEAD_MS_MAX));
        view.first_segment_after(ahead, self.start_in(&view))
    }
}

/// Applies the topic's record rules to a produce request that arrives at `now`, and returns the records to store.
fn apply(
    rules: &RecordRules,
    body: ProposalBody,
    limits: BatchLimits,
    now: Timestamp,
) -> Result<ProposalBody, ProduceError> {
    match body {
        ProposalBody::Records(records) => {
            check_size(rules, records.iter().map(encoded_bytes_max))?;
            if let Some(shape) = records.iter().map(RecordShape::of).find(|it| !fits(rules, *it)) {
                return Err(record_shape_error(rules, shape));
            }
            if rules.is_append_time {
                let batches = into_batches(records, limits, now).map_err(invalid)?;
                return Ok(ProposalBody::Batches(batches.with_append_time(now)));
            }
            records.iter().try_for_each(|record| check_time(rules, record.timestamp, now))?;
            Ok(ProposalBody::Records(records))
        }
        ProposalBody::Batches(batches) => {
            to_batches(rules, batches, limits, now).map(ProposalBody::Batches)
        }
        ProposalBody::Resumed(batches) => {
            to_batches(rules, batches, limits, now).map(ProposalBody::Resumed)
        }
        ProposalBody::Transactional(..) if rules.value_bytes.is_some() => {
            let message = "a topic with record_bytes has no transactions: produce without one";
            Err(ProduceError::Invalid { message: message.into() })
        }
        ProposalBody::Transactional(batch, claim) => to_batches(rules, batch, limits, now)
            .map(|batch| ProposalBody::Transactional(batch, claim)),
        exempt @ (ProposalBody::Copied(_) | ProposalBody::Marker(_)) => Ok(exempt),
    }
}

fn to_batches(
    rules: &RecordRules,
    batches: ValidBatches,
    limits: BatchLimits,
    now: Timestamp,
) -> Result<ValidBatches, ProduceError> {
    check_size(rules, batches.batches().map(|(header, _)| header.length_bytes))?;
    if (rules.needs_key || rules.value_bytes.is_some())
        && let Some(shape) =
            batches.find_misshapen(&limits, &|shape| fits(rules, shape)).map_err(invalid)?
    {
        return Err(record_shape_error(rules, shape));
    }
    if rules.is_append_time {
        return Ok(batches.with_append_time(now));
    }
    check_time(rules, batches.max_timestamp(), now)?;
    // A batch header lacks the oldest timestamp, so the records must be decoded.
    if rules.before_ms_max.is_some() {
        for decoded in batch::records(batches.bytes().clone(), limits) {
            check_time(rules, decoded.map_err(invalid)?.1.timestamp, now)?;
        }
    }
    Ok(batches)
}

fn check_placement(placement: Placement, body: &ProposalBody) -> Result<(), ProduceError> {
    let other = match body {
        ProposalBody::Records(records) => {
            records.iter().find_map(|it| placement.elsewhere(it.key.as_deref()?))
        }
        ProposalBody::Batches(batches)
        | ProposalBody::Resumed(batches)
        | ProposalBody::Transactional(batches, _) => {
            find_misplaced_keys(placement, batches.bytes())
                .map_err(invalid)?
                .first()
                .map(|(_, other)| *other)
        }
        ProposalBody::Copied(_) | ProposalBody::Marker(_) => None,
    };
    let Some(other) = other else { return Ok(()) };
    let message = format!(
        "a key that was sent to partition {} of this table belongs to partition {other}, by the hash of Kafka's Java \
         client: set partitioner=murmur2_random in librdkafka and the clients built on it, --partition key in \
         `duramen produce`, or partition=key in HTTP; nothing was stored",
        placement.partition
    );
    Err(ProduceError::Invalid { message })
}

/// Finds up to `RECORD_FAULTS_MAX` records whose keys belong to another partition. Returns each record's index in the
/// request, and the partition that it belongs to.
fn find_misplaced_keys(
    placement: Placement,
    batches: &Bytes,
) -> Result<Vec<(u32, u32)>, BatchError> {
    let mut found = Vec::new();
    let mut index = 0;
    for one in batch::batches(batches) {
        let (header, bytes) = one?;
        DecompressedBatch::new(&header, &bytes)?.each(&mut |record| {
            let other = record.key.and_then(|key| placement.elsewhere(key));
            if let Some(other) = other
                && found.len() < RECORD_FAULTS_MAX
            {
                found.push((index, other));
            }
            index += 1;
        })?;
    }
    Ok(found)
}

fn broken_rule(
    rules: &RecordRules,
    shape: RecordShape,
    time: Timestamp,
    now: Timestamp,
) -> Option<FaultKind> {
    if !fits(rules, shape) {
        let is_fixed_length = rules.value_bytes.is_some();
        return Some(if is_fixed_length { FaultKind::NotFixedLength } else { FaultKind::NoKey });
    }
    if rules.is_append_time {
        return None;
    }
    exceeded_limit(rules, time, now).map(|_| FaultKind::Timestamp)
}

/// Returns whether a record has the shape that the topic requires. A fixed-length topic allows only a value of the
/// configured size, with no key or headers. Other topics may require a key.
fn fits(rules: &RecordRules, shape: RecordShape) -> bool {
    match rules.value_bytes {
        Some(bytes) => {
            shape.value_bytes == Some(bytes as usize) && !shape.has_key && !shape.has_headers
        }
        None => shape.has_key || !rules.needs_key,
    }
}

fn record_shape_error(rules: &RecordRules, shape: RecordShape) -> ProduceError {
    let message = match (rules.value_bytes, shape.value_bytes) {
        (None, _) => "a record has no key, and this topic is compacted by key: give every record \
                      a key; nothing was stored"
            .into(),
        (Some(bytes), None) => format!(
            "a record has no value, and this topic's record_bytes is {bytes}: send values of \
             exactly that length; nothing was stored"
        ),
        (Some(bytes), Some(found)) if found != bytes as usize => format!(
            "a value has {found} bytes, and this topic's record_bytes is {bytes}: send values of \
             exactly that length; nothing was stored"
        ),
        (Some(_), Some(_)) => "a record has a key or headers, and a topic with record_bytes keeps \
                               only values: leave them out; nothing was stored"
            .into(),
    };
    ProduceError::Invalid { message }
}

fn check_size(
    rules: &RecordRules,
    mut sizes: impl Iterator<Item = usize>,
) -> Result<(), ProduceError> {
    let Some(max) = rules.bytes_max else { return Ok(()) };
    let Some(bytes) = sizes.find(|bytes| *bytes as u64 > max) else { return Ok(()) };
    let message = format!(
        "a batch of {bytes} bytes is too large for this topic, whose max.message.bytes is {max}; \
         send smaller batches (`duramen produce --batch-bytes`)"
    );
    Err(ProduceError::too_large(message))
}

/// If a timestamp is too far from `now`, returns the direction ("before" or "after") and the limit that it exceeds.
fn exceeded_limit(
    rules: &RecordRules,
    time: Timestamp,
    now: Timestamp,
) -> Option<(&'static str, u64)> {
    let (side, max) =
        if time < now { ("before", rules.before_ms_max) } else { ("after", rules.after_ms_max) };
    max.filter(|max| time != NO_TIMESTAMP && time.0.abs_diff(now.0) > *max).map(|max| (side, max))
}

fn check_time(rules: &RecordRules, time: Timestamp, now: Timestamp) -> Result<(), ProduceError> {
    let Some((side, max)) = exceeded_limit(rules, time, now) else { return Ok(()) };
    let reason = format!(
        "{time} is more than {max} ms {side} the node's time {now} (the topic's \
         message.timestamp.{side}.max.ms); give milliseconds since 1970, and check the clocks"
    );
    Err(ProduceError::invalid_timestamp(&reason))
}

fn into_batches(
    records: Vec<Record>,
    limits: BatchLimits,
    timestamp: Timestamp,
) -> Result<ValidBatches, BatchError> {
    let mut builder = BatchBuilder::new().with_limits(limits);
    let mut batches = Vec::new();
    for record in records {
        let record = Record { timestamp, ..record };
        if builder.push(&record).is_err() {
            batches.extend(builder.finish());
            builder.push(&record)?;
        }
    }
    batches.extend(builder.finish());
    ValidBatches::join(batches).ok_or(BatchError::Empty)
}
