//! The state that all of a node's threads share about its cluster.

use super::cluster_time::ClusterTime;
use super::conditions::NodeHealthTable;
use super::image::ImageChannel;
use super::leadership::Leadership;
use super::pacing::CopyPacer;
use super::target_confirmations::TargetConfirmations;
use duramen_model::{Clock, SystemClock};
use std::sync::Arc;

/// The image, and beside it what changes too often to be part of the image.
#[derive(Debug)]
pub struct LiveCluster {
    pub image: ImageChannel,
    pub leaders: Leadership,
    /// The health that each node has reported, which determines the nodes that should lead.
    pub conditions: NodeHealthTable,
    /// The time of day on which the cluster agrees.
    pub time: Arc<ClusterTime>,
    /// The pacer for the copies that bring replicas up to date.
    pub copies: CopyPacer,
    /// The requests of this node's leaders to confirm their target replicas.
    pub target_confirmations: TargetConfirmations,
}

impl LiveCluster {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            image: ImageChannel::default(),
            time: Arc::new(ClusterTime::new(Arc::clone(&clock))),
            leaders: Leadership::new(clock),
            conditions: NodeHealthTable::default(),
            copies: CopyPacer::default(),
            target_confirmations: TargetConfirmations::default(),
        }
    }
}

impl Default for LiveCluster {
    fn default() -> Self {
        Self::new(Arc::new(SystemClock::new()))
    }
}
