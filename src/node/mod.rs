//! A node in this process: [`Node::start`] builds it from its settings, and [`Node`] is its API. The binary is a thin
//! `main` on top.
//!
//! `start/` builds the supervision tree from the other modules of the crate, and `running.rs` has the methods of a
//! running node. `ARCHITECTURE.md` shows the tree, with the code of each part.

mod housekeeping;
mod running;
mod start;

#[doc(hidden)]
pub use crate::backup::restore;
pub use crate::clustering::{controller, peers};
pub use crate::mirror::MirrorPlan;
#[doc(hidden)]
pub use crate::ports;
#[doc(hidden)]
pub use crate::replicas::ReconcileError as PlantError;
pub use crate::replicas::{Partitions, ReconcileError};
pub use crate::tree::{NodeError, Trace};
pub use duramen_frontends::cluster::ClusterView;
#[doc(hidden)]
pub use start::offline;

use crate::actors::replicator::Peers;
use crate::clustering::ClusterHome;
use crate::clustering::handover::HandOver;
use crate::log::disk::{Disk, PatientDisk, RealDisk};
use crate::security::certificates::Certificates;
use arc_swap::ArcSwapOption;
use duramen_api::observe::ObserveApi;
use duramen_model::{Clock, SystemClock};
use duramen_observe::Hub;
use duramen_ops::audit::AuditLog;
use duramen_ops::crash::CrashStore;
use duramen_ops::data_dir::DataDir;
use duramen_ops::logger::LogControl;
use duramen_ops::settings::{Loaded, Settings};
use duramen_ops::telemetry::Telemetry;
use duramen_supervision::{ShardThreads, TreeHandle};
use slog::Logger;
use std::net::SocketAddr;
use std::sync::Arc;

/// What a node is started with beside its settings.
#[derive(Debug)]
pub struct Surroundings {
    /// Where the log is.
    pub disk: Arc<dyn Disk>,
    /// Measures every wait, and stamps records.
    pub clock: Arc<dyn Clock>,
    /// Where diagnostics go.
    pub logger: Logger,
    /// Changes the log levels while the node runs; `None` if they are fixed.
    pub log_control: Option<LogControl>,
    /// Seeds random choices; `None`: each start draws a seed from the operating system.
    pub seed: Option<u64>,
    /// Set for a mirror, which is part of no cluster.
    pub mirror: Option<MirrorPlan>,
}

impl Surroundings {
    /// The machine's disk and clock, and a logger whose level the node does not change.
    pub fn of(logger: Logger) -> Self {
        let (disk, clock) = (Arc::new(PatientDisk(RealDisk)), Arc::new(SystemClock::new()));
        Self { disk, clock, logger, log_control: None, seed: None, mirror: None }
    }
}

/// A running node. Dropping it without [`Node::shutdown`] is a crash as far as the disk is
/// concerned: nothing acknowledged is lost.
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
    pub(crate) ports: ports::Ports,
    pub(crate) kafka_advertised: Arc<ArcSwapOption<String>>,
    pub(crate) loaded: Arc<ArcSwapOption<Loaded>>,
    pub(crate) logger: Logger,
    pub(crate) telemetry: Option<Telemetry>,
    pub(crate) view: ClusterView,
    pub(crate) peers: Arc<Peers>,
    home: Option<Arc<ClusterHome>>,
    pub(crate) certificates: Option<Arc<Certificates>>,
    hand_over: HandOver,
    pub(crate) audit: AuditLog,
    /// Whether the node started outside any cluster, with none to join.
    pub(crate) is_new: bool,
}

impl Node {
    /// Starts a node on the current actix system and returns once its ports are open; recovery goes
    /// on meanwhile, see [`Node::ready`]. Must be called on a thread that runs an actix system.
    ///
    /// # Errors
    /// [`NodeError`]: nothing is left behind then.
    pub fn start(settings: &Settings, logger: Logger) -> Result<Self, NodeError> {
        Self::start_with(settings, Surroundings::of(logger))
    }
}
