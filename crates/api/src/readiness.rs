//! What a node reports about itself: its identity, and the condition of each of its subsystems.

/// The identity of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfo {
    /// The node's identity, kept in its data directory.
    pub node_id: String,
    /// Its name.
    pub name: String,
    /// Where clients reach its gRPC port, as `host:port`.
    pub rpc_addr: String,
    /// The program's version.
    pub version: String,
}

/// The condition of a subsystem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// Does its work.
    Ready,
    /// Does part of its work (a quarantined partition is read only); the node stays in service.
    Degraded,
    /// Does not do its work: the node is not ready.
    NotReady,
}

impl Condition {
    /// The name used in answers.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ready => "ok",
            Self::Degraded => "degraded",
            Self::NotReady => "not ready",
        }
    }
}

/// One subsystem's condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubsystemStatus {
    /// Its name, as in the supervision tree.
    pub subsystem: String,
    /// Its condition.
    pub condition: Condition,
    /// Why it is degraded or not ready; else empty.
    pub reason: String,
}

/// Reports the node's condition to front ends. Never blocks and
/// asks no actor, so that it answers while a shard hangs.
pub trait Readiness: Send + Sync + 'static {
    /// The condition of every subsystem.
    fn readiness(&self) -> Vec<SubsystemStatus>;

    /// Whether the node serves at all. Asked many times a second.
    fn is_ready(&self) -> bool {
        self.readiness().iter().all(|part| part.condition != Condition::NotReady)
    }
}
