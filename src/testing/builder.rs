//! Configures a node under test, and holds the state that survives its restarts.

use super::address::free_port;
use super::chance::seed;
use super::control::ControlThread;
use super::failure_output::RecordedActorMessages;
use super::node::{TestNode, TestNodeIncarnation};
use super::switchable_disk::PowerSwitchedDisk;
use super::wait::{PATIENCE, until_or};
use crate::node::{NodeError, Surroundings};
use duramen_api::partition::{PartitionApi, PartitionState};
use duramen_log::disk::{Disk, RealDisk, SimDisk};
use duramen_ops::logger::LogControl;
use duramen_ops::settings::{KafkaAddr, Settings};
use slog::{Logger, o};
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

/// The configuration of a node under test.
#[derive(Debug)]
pub struct TestNodeBuilder {
    settings: Settings,
    sim_disk: Option<SimDisk>,
    logger: Logger,
    log_control: Option<LogControl>,
    seed: u64,
    timeout: Duration,
    waits_until_settled: bool,
}

impl TestNodeBuilder {
    pub(super) fn new() -> Self {
        let mut settings = Settings::default();
        settings.rpc.addr = (Ipv4Addr::LOCALHOST, 0).into();
        settings.http.addr = (Ipv4Addr::LOCALHOST, 0).into();
        settings.gossip.addr = (Ipv4Addr::LOCALHOST, 0).into();
        settings.kafka.addr = KafkaAddr::At((Ipv4Addr::LOCALHOST, 0).into());
        settings.node.shards = Some(shards());
        settings.node.ballast_bytes = duramen_ops::settings::ByteSize(0);
        settings.shutdown.grace = Duration::from_secs(2);
        Self {
            settings,
            sim_disk: None,
            logger: Logger::root(slog::Discard, o!()),
            log_control: None,
            seed: seed(),
            timeout: PATIENCE,
            waits_until_settled: true,
        }
    }

    /// Changes the node's settings. The harness chooses the ports and the data directory.
    #[must_use]
    pub fn settings(mut self, change: impl FnOnce(&mut Settings)) -> Self {
        change(&mut self.settings);
        self
    }

    /// Stores the node's log on this simulated disk instead of the real file system.
    #[must_use]
    pub fn sim_disk(self, disk: &SimDisk) -> Self {
        Self { sim_disk: Some(disk.clone()), ..self }
    }

    /// Sets the node's logger. By default, nothing is logged.
    #[must_use]
    pub fn logger(self, logger: Logger) -> Self {
        Self { logger, ..self }
    }

    /// Lets `duramen log` show and set the log levels through `control`. By default, the node rejects that command.
    #[must_use]
    pub fn log_control(self, control: LogControl) -> Self {
        Self { log_control: Some(control), ..self }
    }

    /// Sets the seed for the node's random choices. By default, the function [`seed`] provides it.
    #[must_use]
    pub fn seed(self, seed: u64) -> Self {
        Self { seed, ..self }
    }

    /// Sets the timeout for waiting on conditions. The default is 30 seconds.
    #[must_use]
    pub fn patience(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Makes `start` return as soon as recovery has finished, without waiting for the node to settle. Use this to test
    /// a node's behaviour right after startup.
    #[must_use]
    pub fn unsettled(self) -> Self {
        Self { waits_until_settled: false, ..self }
    }

    /// Starts the node and waits until recovery has finished, successfully or not. Then calls
    /// [`TestNode::until_settled`].
    ///
    /// # Panics
    /// Panics if the node does not start.
    pub fn start(self) -> TestNode {
        self.try_start().unwrap_or_else(|error| panic!("the node does not start: {error}"))
    }

    /// Like [`TestNodeBuilder::start`], but returns an error instead of panicking.
    ///
    /// # Errors
    /// Returns the error that prevented the node from starting.
    pub fn try_start(self) -> Result<TestNode, NodeError> {
        let Self {
            mut settings,
            sim_disk,
            logger,
            log_control,
            seed,
            timeout,
            waits_until_settled: settles,
        } = self;
        let directory = TempDir::with_prefix("duramen-test-")
            .expect("a test needs a directory for temporary files");
        settings.data_dir = directory.path().join("data");
        let story = RecordedActorMessages::begin(seed);
        let is_alone = !settings.gossip.joins();
        PersistentTestNodeState {
            _directory: directory,
            settings,
            sim_disk,
            logger,
            log_control,
            seed,
            timeout,
            message_log: story,
            is_alone,
        }
        .start(settles)
    }
}

/// The state of a node under test that survives its restarts.
#[derive(Debug)]
pub(super) struct PersistentTestNodeState {
    pub(super) _directory: TempDir,
    pub(super) settings: Settings,
    pub(super) sim_disk: Option<SimDisk>,
    pub(super) logger: Logger,
    log_control: Option<LogControl>,
    pub(super) seed: u64,
    pub(super) timeout: Duration,
    pub(super) message_log: Arc<RecordedActorMessages>,
    /// Whether the node is a single-node cluster: it has no join addresses, and was the only member whenever it
    /// stopped.
    pub(super) is_alone: bool,
}

impl PersistentTestNodeState {
    pub(super) fn start(self, settles: bool) -> Result<TestNode, NodeError> {
        let disk: Arc<dyn Disk> = match &self.sim_disk {
            Some(disk) => Arc::new(disk.clone()),
            None => Arc::new(RealDisk),
        };
        let machine = PowerSwitchedDisk::new(disk);
        let surroundings = || Surroundings {
            disk: Arc::new(machine.clone()),
            seed: Some(self.seed),
            log_control: self.log_control.clone(),
            ..Surroundings::of(self.logger.clone())
        };
        let (thread, handles) = loop {
            let (settings, ports) = with_free_ports(&self.settings);
            match ControlThread::start(settings, surroundings()) {
                // Retry with new ports, because another process took this one after `free_port` had checked it.
                Err(NodeError::Listen { addr, source, .. })
                    if source.kind() == ErrorKind::AddrInUse && ports.contains(&addr.port()) => {}
                started => break started?,
            }
        };
        self.message_log.attach_hub(&handles.hub);
        let node = TestNode {
            incarnation: Some(TestNodeIncarnation { thread, handles, disk: machine }),
            installation: Some(self),
        };
        // Wait for recovery with the default timeout. A test may set a shorter one, but only for its own waits.
        let is_over = || {
            let state = node.log_if_here().map(|log| log.describe().state);
            let is_under_way =
                matches!(state, Some(PartitionState::Recovering | PartitionState::Restarting));
            (!is_under_way).then_some(())
        };
        until_or(PATIENCE, is_over, || format!("recovery is over\n{}", node.sight()));
        if settles {
            node.until_settled();
        }
        Ok(node)
    }
}

/// Replaces port 0 in the client addresses with ports from [`free_port`]. Returns the new settings and those ports.
fn with_free_ports(settings: &Settings) -> (Settings, Vec<u16>) {
    let mut settings = settings.clone();
    let mut ports = Vec::new();
    let kafka = match &mut settings.kafka.addr {
        KafkaAddr::At(addr) => Some(addr),
        KafkaAddr::Auto | KafkaAddr::Off => None,
    };
    for addr in [&mut settings.rpc.addr, &mut settings.http.addr].into_iter().chain(kafka) {
        if addr.port() == 0 {
            addr.set_port(free_port());
            ports.push(addr.port());
        }
    }
    (settings, ports)
}

/// Returns the number of shard threads, from `DURAMEN_NODE_SHARDS`. The default is 1, so that a test behaves the same
/// on every machine.
fn shards() -> u32 {
    let Ok(text) = std::env::var("DURAMEN_NODE_SHARDS") else { return 1 };
    let count = text.trim().parse();
    count.unwrap_or_else(|_| panic!("DURAMEN_NODE_SHARDS=\"{text}\" is not a number; try 3"))
}
