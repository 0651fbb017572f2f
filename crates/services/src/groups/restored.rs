//! The corrections that group records need when they are restored into a new cluster.

use super::stored::{self, GroupRecordKey};
use super::{pending, share};
use bytes::Bytes;
use duramen_api::groups::TopicPartition;
use duramen_model::{Offset, Timestamp, TopicId, TopicName};
use std::ops::Range;

/// The age above which a restored offset's commit time is reset to the time of the restore. Without this, the offsets
/// in an old backup would expire immediately.
const RENEWED_AFTER_MS: i64 = 24 * 60 * 60 * 1_000;

/// A correction to a restored group record. It is appended with the same key, so that it supersedes that record.
#[derive(Debug, PartialEq, Eq)]
pub struct CorrectedGroupRecord {
    /// The corrected value. `None` removes the key.
    pub value: Option<Bytes>,
    /// Set if a committed offset was lowered to its partition's end. Holds the group, the partition, and the old and
    /// new offsets.
    pub lowered: Option<(String, TopicPartition, i64, Offset)>,
}

/// Looks up the id of a topic, and the gap from the end of a partition's records to its first new offset.
pub type EndOffsetLookup<'e> = &'e dyn Fn(&TopicName, u32) -> Option<(TopicId, Range<Offset>)>;

/// Returns the correction that a restored group record needs, if any. Offsets of topics that no longer exist need none,
/// because the coordinator removes them itself.
pub fn correction(
    key: &[u8],
    value: &[u8],
    end_of: EndOffsetLookup<'_>,
    now: Timestamp,
) -> Option<CorrectedGroupRecord> {
    // Drop pending offsets, because their transaction's marker will never arrive. Drop the offsets before a reset too,
    // which may lie beyond the restored records.
    if key.first() == Some(&pending::KIND)
        || matches!(stored::read_key(key), Ok(GroupRecordKey::Reset(_)))
    {
        return Some(CorrectedGroupRecord { value: None, lowered: None });
    }
    if let Some((value, ahead)) = share::correct_restored_record(key, value, end_of) {
        let lowered = ahead.map(|(group, topic, partition, from, to)| {
            (group.into(), TopicPartition { topic, partition }, from.cast_signed(), to)
        });
        return Some(CorrectedGroupRecord { value, lowered });
    }
    let Ok(GroupRecordKey::Offset(group, at) | GroupRecordKey::ParkedOffset(group, (_, at))) =
        stored::read_key(key)
    else {
        return None;
    };
    let mut committed = stored::read_offset(value).ok()?;
    let (_, Range { start: records_end, end }) = end_of(&at.topic, at.partition)
        .filter(|(topic, _)| committed.topic.is_none_or(|own| own == *topic))?;
    let from = committed.committed.offset;
    let to = i64::try_from(end.0).ok()?;
    // A group that had read everything continues after the gap, so that Kafka's tools show no lag.
    if from != to && from >= records_end.0.cast_signed() {
        committed.committed.offset = to;
        committed.committed.leader_epoch = -1;
    } else if now.0.saturating_sub(committed.committed_at.0) < RENEWED_AFTER_MS {
        return None;
    }
    committed.committed_at = now;
    let lowered = (from > to).then_some((group, at, from, end));
    Some(CorrectedGroupRecord { value: Some(stored::encode_offset(&committed)), lowered })
}

#[cfg(test)]
mod tests {
    use super::super::committed_offsets::CommittedOffsetEntry;
    use super::*;
    use duramen_api::groups::CommittedOffset;

    #[test]
    fn pending_positions_go_and_others_are_lowered_or_renewed() {
        let at = TopicPartition { topic: TopicName::new("orders").unwrap(), partition: 0 };
        let key = stored::offset_key("g", &at);
        let now = Timestamp(RENEWED_AFTER_MS);
        let value = |offset, at, topic| {
            let position = CommittedOffset { offset, leader_epoch: -1, text: "text".into() };
            let topic = Some(TopicId(topic));
            stored::encode_offset(&CommittedOffsetEntry {
                committed: position,
                committed_at: at,
                topic,
                stores_topic: true,
            })
        };
        let corrected = |key: &[u8], value: Bytes| {
            correction(key, &value, &|_, _| Some((TopicId(2), Offset(5)..Offset(5))), now)
        };
        assert_eq!(corrected(&key, value(5, now, 2)), None);
        assert_eq!(corrected(&key, value(9, now, 1)), None, "of a deleted topic with that name");
        let renewed = Some(value(5, now, 2));
        let lowered = Some(("g".into(), at, 9, Offset(5)));
        let expected = CorrectedGroupRecord { value: renewed.clone(), lowered };
        assert_eq!(corrected(&key, value(9, now, 2)), Some(expected));
        let expected = CorrectedGroupRecord { value: renewed, lowered: None };
        assert_eq!(corrected(&key, value(5, Timestamp(0), 2)), Some(expected));
        let expected = CorrectedGroupRecord { value: None, lowered: None };
        assert_eq!(corrected(&[pending::KIND, 0], Bytes::new()), Some(expected));
    }
}
