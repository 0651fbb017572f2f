//! Decodes `ShareFetch` and `ShareAcknowledge` by hand. A client may send an acknowledgement type for each record, and
//! through `kafka-protocol` each of them would count towards the limit on a request's array items.

use crate::kafka::fields::{FatalRequestError, KafkaFieldReader};
use crate::kafka::topics::TopicUuid;
use duramen_api::groups::share::{ShareAckKind, ShareAcknowledgement};
use std::time::Duration;

/// The first version of the share requests that supports lock renewals and a strict limit on the number of records.
pub const RENEWS_SINCE: i16 = 2;
const RECORD_LIMIT: i8 = 1;
/// The acknowledgement types, indexed by their wire value.
const KINDS: [ShareAckKind; 5] = [
    ShareAckKind::Gap,
    ShareAckKind::Accept,
    ShareAckKind::Release,
    ShareAckKind::Reject,
    ShareAckKind::Renew,
];
/// The maximum number of acknowledged offset ranges in one request, after adjacent ranges of the same type are merged.
const ACKS_MAX: usize = 50_000;
/// The maximum number of records per share fetch. It must be low enough for the client to acknowledge each record
/// individually in a single request.
const RECORDS_MAX: u32 = 8_000;

/// A topic id and a partition index.
pub type TopicIdPartition = (TopicUuid, i32);
/// A partition's acknowledgements, or the reason they are invalid.
pub type PartitionAcks = Result<Vec<ShareAcknowledgement>, &'static str>;

#[derive(Debug, Default)]
pub struct ShareFetchOrAckRequest {
    pub group: String,
    pub member: String,
    pub epoch: i32,
    /// The limits of a `ShareFetch`, or `None` in a `ShareAcknowledge`.
    pub limits: Option<ShareFetchLimits>,
    pub renews: bool,
    pub partitions: Vec<(TopicIdPartition, PartitionAcks)>,
    pub forgotten: Vec<TopicIdPartition>,
}

/// The limits of a fetch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShareFetchLimits {
    pub wait: Duration,
    pub bytes_max: usize,
    pub records_max: u32,
    /// Whether `records_max` is enforced even in the middle of a batch.
    pub is_strict: bool,
}

impl ShareFetchOrAckRequest {
    pub fn read(
        mut message: KafkaFieldReader,
        version: i16,
        is_fetch: bool,
    ) -> Result<Self, FatalRequestError> {
        let mut text =
            || Ok::<_, FatalRequestError>(message.text()?.unwrap_or_default().to_string());
        let group = text()?;
        let member = text()?;
        let mut request = Self { group, member, epoch: message.i32()?, ..Self::default() };
        if is_fetch {
            let mut number = || message.i32().map(|number| number.max(0).cast_unsigned());
            // Ignore the request's `MinBytes` and `BatchSize` fields, which are only hints.
            let [wait, _, bytes_max, records_max, _] =
                [number()?, number()?, number()?, number()?, number()?];
            let is_strict = version >= RENEWS_SINCE && message.i8()? == RECORD_LIMIT;
            let wait = Duration::from_millis(wait.into());
            let bytes_max = bytes_max as usize;
            let records_max = records_max.min(RECORDS_MAX);
            request.limits = Some(ShareFetchLimits { wait, bytes_max, records_max, is_strict });
        }
        request.renews = version >= RENEWS_SINCE && message.i8()? != 0;
        let mut room = ACKS_MAX;
        for _ in 0..message.array_len()? {
            let topic = message.array()?;
            for _ in 0..message.array_len()? {
                let place = (topic, message.i32()?);
                request
                    .partitions
                    .push((place, read_acks(&mut message, request.renews, &mut room)?));
                message.skip_tagged_fields()?;
            }
            message.skip_tagged_fields()?;
        }
        for _ in 0..if is_fetch { message.array_len()? } else { 0 } {
            let topic = message.array()?;
            for _ in 0..message.array_len()? {
                request.forgotten.push((topic, message.i32()?));
            }
            message.skip_tagged_fields()?;
        }
        Ok(request)
    }

    pub fn has_acks(&self) -> bool {
        self.partitions.iter().any(|(_, acks)| acks.as_ref().map_or(true, |all| !all.is_empty()))
    }
}

fn read_acks(
    message: &mut KafkaFieldReader,
    renews: bool,
    room: &mut usize,
) -> Result<PartitionAcks, FatalRequestError> {
    let mut acks = Ok(Vec::new());
    for _ in 0..message.array_len()? {
        // The acknowledgement types are an array of `int8`, which can be read as a bytes field because the encoding is
        // the same.
        let first = message.i64()?;
        let last = message.i64()?;
        let kinds = message.blob()?;
        message.skip_tagged_fields()?;
        acks = acks.and_then(|mut all| {
            add(&mut all, first, last, &kinds.unwrap_or_default(), renews, room).map(|()| all)
        });
    }
    Ok(acks)
}

/// Adds the acknowledgements for the offsets `first..=last` to `acks`. `kinds` holds either a single acknowledgement
/// type for all these offsets, or one type for each offset.
fn add(
    acks: &mut Vec<ShareAcknowledgement>,
    first: i64,
    last: i64,
    kinds: &[u8],
    renews: bool,
    room: &mut usize,
) -> Result<(), &'static str> {
    let mut next = first.cast_unsigned();
    let end = last.cast_unsigned().wrapping_add(1);
    if first < 0 || last < first || acks.last().is_some_and(|before| next < before.0.end) {
        return Err("acknowledgements must be in the order of their offsets, and not overlap");
    }
    if kinds.len() != 1 && kinds.len() as u64 != end - next {
        return Err("a batch of acknowledgements must have one type, or one for each offset");
    }
    for same in kinds.chunk_by(PartialEq::eq) {
        let kind =
            KINDS.get(usize::from(same[0])).filter(|kind| renews || **kind != ShareAckKind::Renew);
        let kind =
            kind.ok_or("an acknowledgement has an unknown type, or renews without IsRenewAck")?;
        *room = room.checked_sub(1).ok_or("a request has at most 50,000 acknowledgements")?;
        let until = if kinds.len() == 1 { end } else { next + same.len() as u64 };
        acks.push(ShareAcknowledgement(next..until, *kind));
        next = until;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(batch: (i64, i64), kinds: &[u8], renews: bool) -> PartitionAcks {
        let mut acks = vec![ShareAcknowledgement(0..2, ShareAckKind::Accept)];
        let mut room = ACKS_MAX;
        add(&mut acks, batch.0, batch.1, kinds, renews, &mut room).map(|()| acks.split_off(1))
    }

    #[test]
    fn a_batch_that_breaks_a_rule_is_rejected() {
        assert_eq!(
            read((2, i64::MAX), &[4], true),
            Ok(vec![ShareAcknowledgement(2..1 << 63, ShareAckKind::Renew)])
        );
        let broken: [((i64, i64), &[u8]); 7] = [
            ((1, 3), &[1]),
            ((-1, 3), &[1]),
            ((3, 2), &[1]),
            ((2, 3), &[]),
            ((2, 4), &[1, 2]),
            ((2, 3), &[5]),
            ((2, 3), &[1, 4]),
        ];
        for (batch, kinds) in broken {
            assert!(read(batch, kinds, false).is_err(), "{batch:?} {kinds:?}");
        }
    }

    proptest! {
        #[test]
        fn each_offset_keeps_its_kind(first in 2..99_i64, kinds in prop::collection::vec(0..5_u8, 1..40)) {
            let acks = read((first, first + kinds.len() as i64 - 1), &kinds, true).unwrap();
            let each = acks.into_iter().flat_map(|ShareAcknowledgement(offsets, kind)| offsets.map(move |at| (at, kind)));
            let expected = (first as u64..).zip(kinds.iter().map(|kind| KINDS[usize::from(*kind)]));
            prop_assert_eq!(each.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        }
    }
}
