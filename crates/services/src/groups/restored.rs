//! The corrections that group records need when they are restored into a new cluster.

use super::stored::{self, Key};
use super::{pending, share};
use bytes::Bytes;
use duramen_api::groups::TopicPartition;
use duramen_model::{Offset, Timestamp, TopicId, TopicName};

/// An offset older than this counts as committed at the time of the restore. Otherwise the offsets of an old backup
/// would expire immediately.
const RENEWED_AFTER_MS: i64 = 24 * 60 * 60 * 1_000;

/// The record to append after the newest record of a key.
#[derive(Debug, PartialEq, Eq)]
pub struct Correction {
    /// The corrected value. `None` removes the key.
    pub value: Option<Bytes>,
    /// The group, partition, old value and new value of a committed offset that was beyond its partition's end.
    pub lowered: Option<(String, TopicPartition, i64, Offset)>,
}

/// Looks up the id of a topic and the end offset of one of its partitions.
pub type EndOf<'e> = &'e dyn Fn(&TopicName, u32) -> Option<(TopicId, Offset)>;

/// Returns the correction that a record needs, if any. The coordinator itself removes the offsets of topics that no
/// longer exist.
pub fn correction(
    key: &[u8],
    value: &[u8],
    end_of: EndOf<'_>,
    now: Timestamp,
) -> Option<Correction> {
    // Drop pending offsets, because their transaction's marker will never arrive.
    if key.first() == Some(&pending::KIND) {
        return Some(Correction { value: None, lowered: None });
    }
    if let Some((value, ahead)) = share::restored(key, value, end_of) {
        let lowered = ahead.map(|(group, topic, partition, from, to)| {
            (group.into(), TopicPartition { topic, partition }, from.cast_signed(), to)
        });
        return Some(Correction { value, lowered });
    }
    let Ok(Key::Position(group, at)) = stored::read_key(key) else { return None };
    let mut committed = stored::read_position(value).ok()?;
    let (_, end) = end_of(&at.topic, at.partition)
        .filter(|(topic, _)| committed.topic.is_none_or(|own| own == *topic))?;
    let (from, to) = (committed.position.offset, i64::try_from(end.0).ok()?);
    if from > to {
        (committed.position.offset, committed.position.leader_epoch) = (to, -1);
    } else if now.0.saturating_sub(committed.at.0) < RENEWED_AFTER_MS {
        return None;
    }
    committed.at = now;
    let lowered = (from > to).then_some((group, at, from, end));
    Some(Correction { value: Some(stored::position(&committed)), lowered })
}

#[cfg(test)]
mod tests {
    use super::super::positions::Committed;
    use super::*;
    use duramen_api::groups::CommittedOffset;

    #[test]
    fn pending_positions_go_and_others_are_lowered_or_renewed() {
        let at = TopicPartition { topic: TopicName::new("orders").unwrap(), partition: 0 };
        let (key, now) = (stored::position_key("g", &at), Timestamp(RENEWED_AFTER_MS));
        let value = |offset, at, topic| {
            let position = CommittedOffset { offset, leader_epoch: -1, text: "text".into() };
            let topic = Some(TopicId(topic));
            stored::position(&Committed { position, at, topic, stores_topic: true })
        };
        let corrected = |key: &[u8], value: Bytes| {
            correction(key, &value, &|_, _| Some((TopicId(2), Offset(5))), now)
        };
        assert_eq!(corrected(&key, value(5, now, 2)), None);
        assert_eq!(corrected(&key, value(9, now, 1)), None, "of a deleted topic with that name");
        let (renewed, lowered) = (Some(value(5, now, 2)), Some(("g".into(), at, 9, Offset(5))));
        let expected = Correction { value: renewed.clone(), lowered };
        assert_eq!(corrected(&key, value(9, now, 2)), Some(expected));
        let expected = Correction { value: renewed, lowered: None };
        assert_eq!(corrected(&key, value(5, Timestamp(0), 2)), Some(expected));
        let expected = Correction { value: None, lowered: None };
        assert_eq!(corrected(&[pending::KIND, 0], Bytes::new()), Some(expected));
    }
}
