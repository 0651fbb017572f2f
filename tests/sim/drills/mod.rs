//! Drills that use up a cluster's redundancy or bandwidth. Any further fault could then cause an outage or lose
//! records, so a drill runs alone, on the cluster that a seed's faults and actions have left behind.

pub mod full_links;
pub mod losses;
mod shrinks;
pub mod zones;

use crate::cluster::Cluster;
use crate::operator::maintenance;
use crate::plan::Shape;
use crate::scenario::{PATIENCE, within};
use crate::story;
use duramen::testing::Chance;
use std::time::Duration;

pub const COUNTERS: [&str; 5] = [
    losses::NODES_LOST,
    losses::ZONES_LOST,
    shrinks::DAMAGED_SHRINKS,
    shrinks::CRASHES,
    full_links::LINKS_FILLED,
];

/// The share of seeds for each drill. A cluster with zones that draws none gets [`Drill::LoseWhatHealthAllows`].
const SEEDS_ONE_IN: u64 = 12;
/// A cluster that has moved no replica for this long is at rest.
const REST_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Drill {
    /// A zone fails, or as many nodes as `cluster health` says that the cluster tolerates.
    LoseWhatHealthAllows,
    /// A replication factor is lowered to 1 while a replica is known to be damaged.
    ShrinkDamagedTopic,
    /// A node with a slow disk crashes just after it has become a partition's only voter.
    CrashAfterShrink,
    /// Bulk producers offer more than slow links can carry. [`crate::slow_links`] decides which seeds get it.
    FillLinks,
    /// All nodes whose maintenance the cluster accepts lose power together.
    Maintenance,
}

impl Drill {
    pub const ALL: [Self; 5] = [
        Self::LoseWhatHealthAllows,
        Self::ShrinkDamagedTopic,
        Self::CrashAfterShrink,
        Self::FillLinks,
        Self::Maintenance,
    ];
    pub const NODES_MIN: usize = 3;

    pub fn draw(chance: &mut Chance, shape: &Shape) -> Option<Self> {
        let drawn = Self::ALL.get(chance.below(SEEDS_ONE_IN) as usize).copied();
        let drawn = drawn.filter(|drill| *drill != Self::FillLinks);
        drawn.or(shape.layout.has_shared_zones().then_some(Self::LoseWhatHealthAllows))
    }

    /// Runs the drill if the cluster has enough nodes, and leaves the cluster whole.
    pub async fn run(self, cluster: &Cluster, chance: &mut Chance) {
        if cluster.nodes().len() < Self::NODES_MIN {
            return;
        }
        story::say(format!("the drill {self:?} begins"));
        let drill = async {
            match self {
                Self::LoseWhatHealthAllows => {
                    zones::expect_spread(cluster).await;
                    losses::lose_what_health_allows(cluster, chance).await;
                }
                Self::ShrinkDamagedTopic => shrinks::shrink_damaged_topic(cluster, chance).await,
                Self::CrashAfterShrink => shrinks::crash_after_shrink(cluster, chance).await,
                Self::Maintenance => maintenance::stop_all_that_may(cluster, chance).await,
                Self::FillLinks => {
                    // A planned transfer may leave outcomes unknown, so only the scripts count them.
                    Box::pin(full_links::BulkLoad::draw(chance).run(cluster)).await;
                }
            }
            cluster.until_whole().await;
        };
        within(PATIENCE * 2, "the drill ends", drill).await;
    }
}
