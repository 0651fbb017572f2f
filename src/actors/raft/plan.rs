//! What a replica is built from, at the start and after each restart.

use crate::log::batch::BatchLimits;
use crate::partition::gather::GatherOptions;
use crate::partition::groups::Wanted;
use crate::partition::peers::PeerPost;
use crate::partition::published::Published;
use duramen_api::leadership::Leadership;
use duramen_model::{Durability, GroupId, NodeId, ReplicaId};
use duramen_observe::Instruments;
use duramen_observe::metrics::LogMetrics;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

/// Settings of the actor.
#[derive(Debug, Clone, Copy)]
pub struct RaftOptions {
    /// When to start a flush.
    pub gather: GatherOptions,
    /// An entry accepts no further proposal beyond this many bytes.
    pub entry_bytes_max: usize,
    /// The most that the log stores in one entry (unit: bytes of batches).
    pub payload_bytes_max: usize,
    /// The limits that proposals were checked against.
    pub limits: BatchLimits,
    /// How safe committed records are.
    pub durability: Durability,
    /// The unit of the two below.
    pub tick: Duration,
    /// The election timeout: a follower that hears no leader for one to two times this long stands for election.
    pub election_ticks: usize,
    /// How often a leader sends heartbeats.
    pub heartbeat_ticks: usize,
    /// About how much a message to a peer may hold (unit: bytes of entries).
    pub message_bytes_max: u64,
    /// How many messages with entries may be in flight to one peer.
    pub inflight_max: usize,
    /// Entries kept in memory for peers, beyond those that are not in the log yet (unit: bytes).
    pub tail_bytes_max: u64,
    /// The seed of its random choices.
    pub seed: u64,
}

/// The part of [`RaftOptions`] that a topic's settings can change while its replicas run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EntryLimits {
    pub entry_bytes_max: usize,
    pub payload_bytes_max: usize,
    pub durability: Durability,
}

impl EntryLimits {
    pub fn of(options: &RaftOptions) -> Self {
        let RaftOptions { entry_bytes_max, payload_bytes_max, durability, .. } = *options;
        Self { entry_bytes_max, payload_bytes_max, durability }
    }
}

/// What a replica is built from; the same for every generation.
#[derive(Debug)]
pub struct RaftPlan {
    pub group: GroupId,
    /// Which replica it is.
    pub me: ReplicaId,
    /// The voters that the group begins with. Used only while there is no vote file.
    pub founders: Vec<ReplicaId>,
    /// The state that it publishes.
    pub published: Arc<Published>,
    /// Where it reports its leader, and asks for permission to stand for election.
    pub leadership: Arc<Leadership>,
    /// The replicas that the group should have.
    pub wanted: Wanted,
    /// A partition's replica with a higher incarnation is newer than `wanted`.
    pub planned_incarnation: Arc<AtomicU32>,
    /// Sends messages to its peers.
    pub post: Arc<dyn PeerPost>,
    pub options: RaftOptions,
    /// Metrics and traces of the node.
    pub instruments: Instruments,
    pub metrics: Arc<LogMetrics>,
}

impl RaftPlan {
    /// The limits that apply now. Those in `options` are the ones that the replica started with.
    pub(super) fn entry_limits(&self) -> EntryLimits {
        self.published.entry_limits().unwrap_or_else(|| EntryLimits::of(&self.options))
    }

    /// A node, for people.
    pub(super) fn name_of(&self, node: NodeId) -> String {
        self.leadership.names().of(node)
    }
}
