//! Checks a produce request against the limits of its partition.

use bytes::Bytes;
use duramen_api::partition::ProduceError;
use duramen_log::batch::{self, BatchError, BatchLimits, HEADERS_MAX, ValidBatches};
use duramen_model::released_texts::RECORD_LIMIT;
use duramen_model::{DetailedReason, Record};

/// Validates the records, and returns an upper bound on their encoded size in a batch.
pub(super) fn check_records(
    limits: &BatchLimits,
    records: &[Record],
) -> Result<usize, ProduceError> {
    let mut bytes = 0;
    for record in records {
        if record.headers.len() > HEADERS_MAX {
            let problem = "it has too many headers; at most 65536 are accepted";
            return Err(invalid(BatchError::MalformedRecord { record: 0, problem }));
        }
        let record_bytes = encoded_bytes_max(record);
        if record_bytes > limits.record_bytes_max {
            let record_bytes_max = limits.record_bytes_max;
            return Err(invalid(BatchError::RecordTooLarge { record_bytes, record_bytes_max }));
        }
        bytes += record_bytes;
    }
    if records.is_empty() {
        return Err(ProduceError::Invalid {
            message: "a request needs at least one record".into(),
        });
    }
    check_request(limits, bytes)?;
    Ok(bytes)
}

/// Fully validates the record batches that a client has sent.
pub(super) fn check_batches(
    limits: &BatchLimits,
    raw: Bytes,
) -> Result<ValidBatches, ProduceError> {
    check_request(limits, raw.len())?;
    let whole = batch::validate(raw, limits).map_err(invalid)?;
    // Validation may have compressed batches again.
    check_request(limits, whole.len_bytes())?;
    if whole.batch_count() > 1 && whole.producers().next().is_some() {
        let message =
            "a batch with a producer id must be alone in its request: send one request for each";
        return Err(ProduceError::Invalid { message: message.into() });
    }
    Ok(whole)
}

/// Checks the total size of a request. A request becomes one entry, so the limit for one batch applies to all of its
/// batches together.
pub(crate) fn check_request(limits: &BatchLimits, batch_bytes: usize) -> Result<(), ProduceError> {
    let batch_bytes_max = limits.batch_bytes_max;
    if batch_bytes > batch_bytes_max {
        return Err(invalid(BatchError::BatchTooLarge { batch_bytes, batch_bytes_max }));
    }
    Ok(())
}

/// Converts a batch error into the error for its producer.
pub(crate) fn invalid(error: BatchError) -> ProduceError {
    let message = match &error {
        BatchError::RecordTooLarge { .. } => {
            format!("{error} {RECORD_LIMIT}; send smaller ones")
        }
        BatchError::BatchTooLarge { .. } | BatchError::DecompressedTooLarge { .. } => {
            format!("{error} (log.batch_bytes_max)")
        }
        _ => error.to_string(),
    };
    match error {
        BatchError::RecordTooLarge { .. } => ProduceError::TooLarge {
            message,
            detailed_reason: Some(DetailedReason::RecordTooLarge),
        },
        BatchError::BatchTooLarge { .. }
        | BatchError::DecompressedTooLarge { .. }
        | BatchError::SnappyBlockTooLarge { .. } => ProduceError::too_large(message),
        _ => ProduceError::Invalid { message },
    }
}

/// Returns an upper bound on a record's size in a batch: its key, value and headers, plus the largest possible
/// encoding overhead.
pub(super) fn encoded_bytes_max(record: &Record) -> usize {
    const FRAMING: usize = 48;
    const PART: usize = 10;
    let part = |payload: &Option<duramen_model::Payload>| payload.as_deref().map_or(0, <[u8]>::len);
    let headers: usize =
        record.headers.iter().map(|h| 2 * PART + h.key.len() + part(&h.value)).sum();
    FRAMING + part(&record.key) + part(&record.value) + headers
}
