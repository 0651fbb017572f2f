//! The order in which the shards of a namespace deliver a queue's messages.
//!
//! The shards are visited round-robin, so that the messages of one fairness key (such as a tenant) cannot starve those
//! of another. Several shards may each offer only messages of the same fairness key, or only messages without a key.
//! Whenever it is the turn of one of those shards, the one among them with the highest-priority message delivers.
//! Without fairness keys, the result is therefore a merge by priority.

use duramen_client::wire::pb::duramen::v1::ShardOffer;

/// The order in which a dequeue takes messages from queue shards, as one shard number for each message.
#[derive(Debug, Default)]
pub struct ShardDeliveryOrder(Vec<usize>);

impl ShardDeliveryOrder {
    /// Computes the delivery order of up to `limit` messages. `offers` describes each shard's next messages, and the
    /// round-robin starts at shard `first`.
    pub fn of(offers: &[ShardOffer], first: usize, limit: usize) -> Self {
        let limit = limit.min(offers.iter().map(|offer| offer.ranks.len()).sum());
        let mut left: Vec<&[i64]> = offers.iter().map(|offer| &offer.ranks[..]).collect();
        let order = (0..offers.len()).cycle().skip(first).filter_map(|turn| {
            left[turn].first()?;
            let key = &offers[turn].fairness_key;
            let competes = |shard: &usize| {
                *shard == turn || key.is_some() && offers[*shard].fairness_key == *key
            };
            let shards = (0..offers.len()).filter(competes);
            let (_, best) =
                shards.filter_map(|shard| Some((*left[shard].first()?, shard))).min()?;
            left[best] = &left[best][1..];
            Some(best)
        });
        Self(order.take(limit).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns how many of this dequeue's messages should come from the given queue shard.
    pub fn share(&self, shard: u32) -> u32 {
        self.0.iter().filter(|known| **known == shard as usize).count() as u32
    }

    /// Merges the shards' messages into the delivery order. If a shard returned fewer messages than planned, its
    /// remaining positions are skipped.
    pub fn arrange<M>(&self, by_shard: Vec<Vec<M>>) -> Vec<M> {
        let mut by_shard: Vec<_> = by_shard.into_iter().map(Vec::into_iter).collect();
        self.0.iter().filter_map(|shard| by_shard[*shard].next()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(key: Option<&str>, ranks: &[i64]) -> ShardOffer {
        ShardOffer { ranks: ranks.into(), fairness_key: key.map(Into::into) }
    }

    proptest::proptest! {
        #[test]
        fn without_fairness_keys_the_best_ranks_come_first(mut ranks: [Vec<i64>; 4], first in 0..4usize, limit: u8) {
            ranks.iter_mut().for_each(|ranks| ranks.sort_unstable());
            let offers = ranks.each_ref().map(|ranks| offer(Some(""), ranks));
            let mut best = ranks.concat();
            best.sort_unstable();
            best.truncate(limit.into());
            assert_eq!(ShardDeliveryOrder::of(&offers, first, limit.into()).arrange(ranks.into()), best);
        }
    }

    #[test]
    fn old_messages_of_one_key_hold_up_no_other_key() {
        let offers = [offer(Some("a"), &[1, 2, 3]), offer(Some("b"), &[9]), offer(None, &[0, 0])];
        assert_eq!(ShardDeliveryOrder::of(&offers, 0, 10).0, [0, 1, 2, 0, 2, 0]);
    }
}
