//! A node in this process: [`Node::start`] builds it from its settings, and [`Node`] is its API. The binary is a thin
//! `main` on top.
//!
//! `start/` builds the supervision tree from the components of the other crates, and `running.rs` has the methods of a
//! running node. `ARCHITECTURE.md` shows the tree, and the code of each actor.

mod housekeeping;
mod running;
mod start;

use crate::ports;
pub use duramen_cluster::view::ClusterView;
pub use duramen_runtime::clustering::{controller, peers};
pub use duramen_runtime::mirror::MirrorPlan;
pub use duramen_runtime::replicas::{Partitions, ReconcileError};
pub use duramen_runtime::tree::{NodeError, Trace};
pub use start::offline;

use arc_swap::ArcSwapOption;
use duramen_actors::replicator::Peers;
use duramen_api::observe::ObserveApi;
use duramen_hooks::injected::injected_clock;
use duramen_log::disk::{Disk, PatientDisk, RealDisk};
use duramen_model::{Clock, SystemClock};
use duramen_observe::Hub;
use duramen_ops::audit::AuditLog;
use duramen_ops::crash::CrashStore;
use duramen_ops::data_dir::DataDir;
use duramen_ops::logger::LogControl;
use duramen_ops::settings::{Loaded, Settings};
use duramen_ops::telemetry::TelemetryExporterHandle;
use duramen_runtime::clustering::ClusterComponentStarter;
use duramen_runtime::clustering::handover::ShutdownLeadershipTransfer;
use duramen_runtime::security::certificates::NodeCertificates;
use duramen_supervision::{ShardThreads, TreeHandle};
use slog::Logger;
use std::net::SocketAddr;
use std::sync::Arc;

/// The dependencies and options that a node is started with, besides its settings.
#[derive(Debug)]
pub struct Surroundings {
    /// The disk that stores the logs.
    pub disk: Arc<dyn Disk>,
    /// The clock for all timeouts and for record timestamps.
    pub clock: Arc<dyn Clock>,
    /// The logger for diagnostics.
    pub logger: Logger,
    /// Changes the log levels while the node runs; `None` if they are fixed.
    pub log_control: Option<LogControl>,
    /// The seed for random choices. With `None`, each start draws a seed from the operating system.
    pub seed: Option<u64>,
    /// The topic to copy, if the node is a mirror. A mirror is not part of any cluster.
    pub mirror: Option<MirrorPlan>,
}

impl Surroundings {
    /// Creates surroundings with the real disk, the system clock and the given logger. The log levels are fixed.
    pub fn of(logger: Logger) -> Self {
        let disk = Arc::new(PatientDisk(RealDisk));
        Self { disk, clock: process_clock(), logger, log_control: None, seed: None, mirror: None }
    }
}

/// Returns the clock by which this process judges stored data: the system's, unless a test has shifted it.
pub fn process_clock() -> Arc<dyn Clock> {
    injected_clock().unwrap_or_else(|| Arc::new(SystemClock::new()))
}

/// A running node. Dropping it without calling [`Node::shutdown`] leaves the disk as a crash would, which loses nothing
/// that was acknowledged.
#[derive(Debug)]
pub struct Node {
    pub(crate) tree: TreeHandle,
    pub(crate) partitions: Partitions,
    shard_threads: ShardThreads,
    pub(crate) hub: Arc<Hub>,
    pub(crate) observer: Arc<dyn ObserveApi>,
    pub(crate) crashes: Arc<CrashStore>,
    pub(crate) data_dir: Arc<DataDir>,
    pub(crate) rpc_addr: SocketAddr,
    http_addr: SocketAddr,
    pub(crate) ports: ports::RunningFrontendPorts,
    pub(crate) kafka_advertised: Arc<ArcSwapOption<String>>,
    pub(crate) loaded_settings: Arc<ArcSwapOption<Loaded>>,
    pub(crate) logger: Logger,
    pub(crate) telemetry: Option<TelemetryExporterHandle>,
    pub(crate) view: ClusterView,
    pub(crate) peers: Arc<Peers>,
    formation_host: Option<Arc<ClusterComponentStarter>>,
    pub(crate) certificates: Option<Arc<NodeCertificates>>,
    hand_over: ShutdownLeadershipTransfer,
    pub(crate) audit: AuditLog,
    /// Whether, at startup, the node was not a member of a cluster and was not configured to join one.
    pub(crate) is_new: bool,
}

impl Node {
    /// Starts a node on the current actix system, and returns once its ports are open. Recovery continues in the
    /// background; see [`Node::ready`]. This must be called on a thread that runs an actix system.
    ///
    /// # Errors
    /// Returns a [`NodeError`] if the node cannot start, in which case nothing is left behind.
    pub fn start(settings: &Settings, logger: Logger) -> Result<Self, NodeError> {
        Self::start_with(settings, Surroundings::of(logger))
    }
}
