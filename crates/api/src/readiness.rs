//! A node's report about itself: its identity, and the condition of each of its subsystems.

use futures_util::future::BoxFuture;

/// The identity of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfo {
    /// The node's unique id, which is stored in its data directory.
    pub node_id: String,
    /// The node's name.
    pub name: String,
    /// The address at which clients reach the node's gRPC port, as `host:port`.
    pub rpc_addr: String,
    /// The version of the node's binary.
    pub version: String,
}

/// Whether a subsystem of the node is working fully, partly or not at all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SubsystemReadiness {
    /// The subsystem is fully working.
    Ready,
    /// The subsystem is partly working, for example because a quarantined partition is read-only. The node stays in
    /// service.
    Degraded,
    /// The subsystem is not working, so the node is not ready.
    NotReady,
}

impl SubsystemReadiness {
    /// Returns the name used in API responses.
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
    /// The subsystem's name, as in the supervision tree.
    pub subsystem: String,
    /// The subsystem's condition.
    pub condition: SubsystemReadiness,
    /// The reason why the subsystem is degraded or not ready. Empty otherwise.
    pub reason: String,
}

/// Reports the node's condition to front ends. Implementations never block and never call an actor, so that they still
/// respond while a shard thread hangs.
pub trait ReadinessReporter: Send + Sync + 'static {
    /// The condition of every subsystem.
    fn readiness(&self) -> Vec<SubsystemStatus>;

    /// Returns whether the node can serve requests at all. Called many times per second.
    fn is_ready(&self) -> bool {
        self.readiness().iter().all(|part| part.condition != SubsystemReadiness::NotReady)
    }

    /// Checks whether the node's replicas have caught up since it started. The error gives the reason if not. Unlike the
    /// other methods, this one calls actors, but it resolves within a second.
    fn check_caught_up(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }
}
