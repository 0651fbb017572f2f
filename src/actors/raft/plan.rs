//! The inputs for building a replica, at startup and after each restart.

use super::SharedHeartbeats;
use crate::groups::Wanted;
use crate::partition::ack_hold::AckHold;
use crate::partition::gather::GatherOptions;
use crate::partition::peers::PeerPost;
use crate::partition::published::{Published, TopicAppendSettings};
use crate::partition::rollback::RollbackFlag;
use duramen_api::live::LiveCluster;
use duramen_log::batch::BatchLimits;
use duramen_model::memory::MemoryPool;
use duramen_model::{Durability, GroupId, NodeId, ReplicaId};
use duramen_observe::Instruments;
use duramen_observe::metrics::LogMetrics;
use duramen_raft::HeartbeatTiming;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

/// Settings of the actor.
#[derive(Debug, Clone, Copy)]
pub struct RaftOptions {
    /// The policy for how long to collect proposals before flushing them to disk.
    pub gather: GatherOptions,
    /// The size in bytes beyond which no further proposal is added to a Raft entry.
    pub entry_bytes_max: usize,
    /// The maximum size of the batches that the log stores in one entry, in bytes.
    pub payload_bytes_max: usize,
    /// The limits against which record batches were validated before they were proposed.
    pub limits: BatchLimits,
    /// The durability of committed records.
    pub durability: Durability,
    /// The duration of a tick, which is the unit of `election_ticks` and `heartbeat_ticks`.
    pub tick: Duration,
    /// The election timeout. A follower starts an election after one to two such timeouts without word from a leader.
    pub election_ticks: usize,
    /// The interval between a leader's heartbeats.
    pub heartbeat_ticks: usize,
    /// The approximate maximum size of the entries in one message to a peer, in bytes.
    pub message_bytes_max: u64,
    /// The maximum number of messages with entries in flight to one peer.
    pub inflight_max: usize,
    /// The size limit, in bytes, of the cache of recent entries for peers. Entries that are not in the log yet are kept
    /// regardless of this limit.
    pub tail_bytes_max: u64,
    /// The seed for the replica's random choices.
    pub seed: u64,
}

impl RaftOptions {
    pub(super) fn timing(&self) -> HeartbeatTiming {
        HeartbeatTiming {
            tick: self.tick,
            interval: self.tick * self.heartbeat_ticks as u32,
            election_timeout: self.tick * self.election_ticks as u32,
        }
    }

    pub fn append_settings(&self) -> TopicAppendSettings {
        let Self { entry_bytes_max, payload_bytes_max, durability, .. } = *self;
        TopicAppendSettings { entry_bytes_max, payload_bytes_max, durability }
    }
}

/// The inputs for building a replica, which are the same for every incarnation of its actor.
#[derive(Debug)]
pub struct RaftPlan {
    pub group: GroupId,
    /// The id of this replica.
    pub me: ReplicaId,
    /// The initial voters of the Raft group. They are used only if the replica has not saved a vote file yet.
    pub founders: Vec<ReplicaId>,
    /// The state that the replica shares with the rest of the node, such as its high watermark.
    pub published: Arc<Published>,
    /// The node's registry of leaders, which also grants permission to stand for election.
    pub live: Arc<LiveCluster>,
    /// The replicas that the Raft group should have according to the catalogue.
    pub wanted: Wanted,
    /// The highest replica incarnation that the catalogue had assigned when `wanted` was last updated. A member of a
    /// partition's group with a higher incarnation was added later, so it must not be removed for being absent from
    /// `wanted`.
    pub planned_incarnation: Arc<AtomicU32>,
    pub heartbeats: Arc<SharedHeartbeats>,
    pub rollback: Arc<RollbackFlag>,
    /// Lets a backup delay acknowledgements.
    pub ack_hold: Arc<AckHold>,
    /// The memory that the producer tables of all replicas on this node share.
    pub producer_memory: MemoryPool,
    /// The memory in which a leader caches entries for its followers.
    pub cache_memory: MemoryPool,
    /// Sends messages to the replica's peers.
    pub peers: Arc<dyn PeerPost>,
    pub options: RaftOptions,
    /// Metrics and traces of the node.
    pub instruments: Instruments,
    pub metrics: Arc<LogMetrics>,
}

impl RaftPlan {
    /// Returns the current entry limits, which differ from those in `options` if the topic's settings have changed.
    pub(super) fn entry_limits(&self) -> TopicAppendSettings {
        self.published.entry_limits().unwrap_or_else(|| self.options.append_settings())
    }

    /// Returns the human-readable name of a node.
    pub(super) fn name_of(&self, node: NodeId) -> String {
        self.live.image.now().node_name(node)
    }
}
