//! Where partitions end, wherever they are led: with that, a group's position says how much it has yet to read.

use super::groups::{Position, TopicPartition};
use duramen_model::Offset;
use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::pin::Pin;

// The name in earlier releases.
#[doc(hidden)]
pub use PendingEnds as Ending;

/// The pending ends of partitions, in the order in which they were asked for.
pub type PendingEnds = Pin<Box<dyn Future<Output = Vec<Option<Offset>>> + Send>>;

/// Finds out where partitions end. Callable from any thread.
pub trait EndsApi: Send + Sync + fmt::Debug {
    /// One past the newest committed record of each partition that this node leads; `None` for the others.
    fn here(&self, partitions: &[TopicPartition]) -> Vec<Option<Offset>>;

    /// The same for all partitions, from the nodes that lead them. `None` where the leader cannot be asked.
    fn ends(&self, partitions: Vec<TopicPartition>) -> PendingEnds;
}

/// The ends of partitions that several groups may read: each is asked for once.
#[derive(Debug, Default)]
pub struct KnownEnds(HashMap<TopicPartition, Option<Offset>>);

impl KnownEnds {
    /// Asks for those that are not known yet.
    pub async fn learn<'p>(
        &mut self,
        api: &dyn EndsApi,
        partitions: impl Iterator<Item = &'p TopicPartition>,
    ) {
        let missing = partitions.filter(|at| !self.0.contains_key(at));
        let missing: BTreeSet<&TopicPartition> = missing.collect();
        if !missing.is_empty() {
            let missing: Vec<TopicPartition> = missing.into_iter().cloned().collect();
            let ends = api.ends(missing.clone()).await;
            self.0.extend(missing.into_iter().zip(ends));
        }
    }

    /// One past the newest record of a partition, if it was learned.
    pub fn end(&self, at: &TopicPartition) -> Option<Offset> {
        self.0.get(at).copied().flatten()
    }

    /// How many records lie between a group's position and the end.
    pub fn lag(&self, at: &TopicPartition, position: &Position) -> Option<u64> {
        let next = u64::try_from(position.offset).ok()?;
        Some(self.end(at)?.0.saturating_sub(next))
    }
}
