//! The order in which the shards of a namespace deliver a queue's messages.
//!
//! The fairness keys of all shards take turns, so that the messages of one key (such as a tenant) cannot starve those of
//! another. In a key's turn, the shard with its highest-priority message delivers. Without fairness keys, the result is
//! therefore a merge by priority. If a shard has too many keys to list, the shards with several keys take turns instead.

use duramen_client::wire::pb::duramen::v1::ShardOffer;
use std::collections::BTreeMap;

/// The order in which a dequeue takes messages from queue shards.
#[derive(Debug, Default)]
pub struct ShardDeliveryOrder(Vec<OfferedMessage>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct OfferedMessage {
    rank: i64,
    shard: usize,
    /// The message's lane in its shard, or `None` if the shard chooses the lane.
    lane: Option<u32>,
}

/// What takes turns.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Competitor {
    /// The hash of a fairness key.
    Key(u32),
    Shard(usize),
}

impl ShardDeliveryOrder {
    /// Computes the delivery order of up to `limit` messages. `offers` describes each shard's next messages. `first`
    /// chooses which of a number of competitors has the first turn.
    pub fn of(offers: &[ShardOffer], first: impl FnOnce(usize) -> usize, limit: usize) -> Self {
        let are_keys_known = offers.iter().all(|offer| {
            offer.fairness_key.is_some() || offer.key_hashes.len() == offer.ranks.len()
        });
        let mut competitors = BTreeMap::<_, Vec<_>>::new();
        for (shard, offer) in offers.iter().enumerate() {
            let only_key = offer.fairness_key.as_ref().map(|key| crc32c::crc32c(key.as_bytes()));
            for (at, rank) in offer.ranks.iter().copied().enumerate() {
                let listed = |all: &[u32]| all.get(at).copied().filter(|_| are_keys_known);
                let key = only_key.or(listed(&offer.key_hashes));
                let message = OfferedMessage { rank, shard, lane: listed(&offer.lanes) };
                let competitor = key.map_or(Competitor::Shard(shard), Competitor::Key);
                competitors.entry(competitor).or_default().push(message);
            }
        }
        let count = competitors.len();
        let first = if count > 1 { first(count) } else { 0 };
        let mut order = Vec::new();
        for (place, mut messages) in competitors.into_values().enumerate() {
            messages.sort_unstable();
            let turn = (place + count - first) % count;
            order.extend(
                messages.into_iter().take(limit).enumerate().map(|(round, it)| (round, turn, it)),
            );
        }
        order.sort_unstable();
        Self(order.into_iter().take(limit).map(|(.., message)| message).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns how many of this dequeue's messages should come from the given queue shard.
    pub fn share(&self, shard: u32) -> u32 {
        self.0.iter().filter(|it| it.shard == shard as usize).count() as u32
    }

    /// Returns the lanes from which the given queue shard should take its share, in order.
    pub fn lanes(&self, shard: u32) -> Vec<u32> {
        self.0.iter().filter(|it| it.shard == shard as usize).filter_map(|it| it.lane).collect()
    }

    /// Merges the shards' messages into the delivery order. If a shard returned fewer messages than planned, its
    /// remaining positions are skipped.
    pub fn arrange<M>(&self, by_shard: Vec<Vec<M>>) -> Vec<M> {
        let mut by_shard: Vec<_> = by_shard.into_iter().map(Vec::into_iter).collect();
        self.0.iter().filter_map(|it| by_shard[it.shard].next()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(key: Option<&str>, ranks: &[i64]) -> ShardOffer {
        ShardOffer { ranks: ranks.into(), fairness_key: key.map(Into::into), ..Default::default() }
    }

    proptest::proptest! {
        #[test]
        fn without_fairness_keys_the_best_ranks_come_first(mut ranks: [Vec<i64>; 4], first in 0..4usize, limit: u8) {
            ranks.iter_mut().for_each(|ranks| ranks.sort_unstable());
            let offers = ranks.each_ref().map(|ranks| offer(Some(""), ranks));
            let mut best = ranks.concat();
            best.sort_unstable();
            best.truncate(limit.into());
            assert_eq!(ShardDeliveryOrder::of(&offers, |count| first % count, limit.into()).arrange(ranks.into()), best);
        }
    }

    #[test]
    fn old_messages_of_one_key_hold_up_no_other_key() {
        let offers = [offer(Some("a"), &[1, 2, 3]), offer(Some("b"), &[9]), offer(None, &[0, 0])];
        let order = ShardDeliveryOrder::of(&offers, |_| 0, 5);
        assert_eq!([0, 1, 2].map(|shard| order.share(shard)), [2, 1, 2]);
    }

    #[test]
    fn a_key_gets_one_turn_however_many_shards_have_it() {
        let large = crc32c::crc32c(b"large");
        let mut offers = vec![offer(Some("large"), &[1, 2, 3]); 11];
        let (lanes, key_hashes) = (vec![7, 8, 7, 8], vec![large, 5, large, 5]);
        offers.push(ShardOffer { lanes, key_hashes, ..offer(None, &[4, 90, 5, 91]) });
        let order = ShardDeliveryOrder::of(&offers, |_| 0, 4);
        assert_eq!((order.share(11), order.lanes(11)), (2, vec![8, 8]));
    }
}
