//! The API of a running node: its components, its state, and its shutdown.

use super::{ClusterView, Node};
use crate::ports::readiness::CATALOGUE_TIMEOUT;
use duramen_actors::handle::PartitionHandle;
use duramen_actors::replicator::Peers;
use duramen_api::control::{until_catalogue, until_complete};
use duramen_api::observe::ObserveApi;
use duramen_api::partition::PartitionState;
use duramen_api::presence::PresenceBoard;
use duramen_model::FIRST_TOPIC;
use duramen_observe::Hub;
use duramen_ops::crash::CrashStore;
use duramen_ops::data_dir::DataDir;
use duramen_ops::settings::{HostPort, Loaded};
use duramen_runtime::replicas::partition::RunningReplica;
use duramen_runtime::replicas::{Partitions, journal};
use duramen_runtime::tree::CLOSE_GRACE;
use duramen_supervision::{ShardThreads, TreeHandle};
use slog::warn;
use std::any::Any;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

impl Node {
    /// Reads the certificates again, even if the files are unchanged. If they cannot be used,
    /// the current ones stay in force. Blocks briefly.
    pub fn reload_certificates(&self) {
        if let Some(certificates) = &self.certificates {
            certificates.reload(true);
        }
    }

    /// Returns the state of the cluster's nodes according to gossip.
    pub fn presence(&self) -> &PresenceBoard {
        &self.view.presence
    }

    /// The node's view of its cluster.
    pub fn cluster(&self) -> &ClusterView {
        &self.view
    }

    /// Returns the replicators, the actors that send this node's Raft messages. There is one for each other node.
    pub fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    /// Returns the address of the gRPC port.
    pub fn rpc_addr(&self) -> SocketAddr {
        self.rpc_addr
    }

    /// Returns the address of the HTTP port.
    pub fn http_addr(&self) -> SocketAddr {
        self.http_addr
    }

    /// Returns the address of the Kafka port, or `None` if it is disabled.
    pub fn kafka_addr(&self) -> Option<SocketAddr> {
        self.ports.addr("kafka")
    }

    /// Returns the address of the DNS port, or `None` if it is disabled.
    pub fn dns_addr(&self) -> Option<SocketAddr> {
        self.ports.addr("dns")
    }

    /// All ports for clients.
    pub fn ports(&self) -> &crate::ports::RunningFrontendPorts {
        &self.ports
    }

    /// Sets the address that this node advertises to Kafka clients from now on. With `None`, each client is given the
    /// address that it connected to. Other nodes learn of the change only at the next start.
    pub fn advertise_kafka(&self, addr: Option<&HostPort>) {
        self.kafka_advertised.store(addr.map(|addr| Arc::new(addr.to_string())));
    }

    /// Returns the node's unique id, which is stored in its data directory.
    pub fn node_id(&self) -> &str {
        self.data_dir.node_id()
    }

    /// The data directory.
    pub fn data_dir(&self) -> &DataDir {
        &self.data_dir
    }

    /// Returns partition 0 of the topic `log`, for appending, reading and describing it without a network.
    ///
    /// # Panics
    /// Panics if this node has no replica of that partition. See [`Node::partitions`].
    pub fn log(&self) -> PartitionHandle {
        let log = self.partitions.get(FIRST_TOPIC, 0);
        log.expect("this node has no replica of log/0")
    }

    /// Returns the partitions that this node has replicas of.
    pub fn partitions(&self) -> &Partitions {
        &self.partitions
    }

    /// Returns the handle for inspecting, subscribing to and controlling the supervision tree.
    pub fn tree(&self) -> &TreeHandle {
        &self.tree
    }

    /// Returns the hub through which the messages that actors handle are recorded and streamed to `duramen tap`.
    pub fn hub(&self) -> &Arc<Hub> {
        &self.hub
    }

    /// Returns the API through which front ends show the node's internal state and carry out an operator's actions.
    pub fn observer(&self) -> &Arc<dyn ObserveApi> {
        &self.observer
    }

    /// Returns the store for crash reports.
    pub fn crashes(&self) -> &Arc<CrashStore> {
        &self.crashes
    }

    /// Returns a handle to the node's shard threads, including those that were abandoned because they hung.
    pub fn shard_threads(&self) -> ShardThreads {
        self.shard_threads.clone()
    }

    /// Returns named weak references to the node's shared state, so that tests can detect leaks. Each referenced value
    /// must be freed once the node has stopped and all the node's handles are dropped.
    pub fn traces(&self) -> Vec<(&'static str, Weak<dyn Any + Send + Sync>)> {
        let mut traces = self.tree.traces();
        traces.extend(self.partitions.traces());
        traces
    }

    /// Waits until the node's replicas have finished recovery. Returns `Serving`, or the state of a replica that is not
    /// serving.
    ///
    /// In a single-node cluster, this also waits up to `CATALOGUE_TIMEOUT` until the node has read the catalogue and
    /// therefore knows all topics.
    pub async fn ready(&self) -> PartitionState {
        let partitions = self.partitions.registry();
        let deadline = Instant::now() + CATALOGUE_TIMEOUT;
        partitions.wait_until_recovered().await;
        let _ = tokio::time::timeout_at(deadline, self.until_catalogue_read()).await;
        let mut migration = partitions.watch_migration();
        drop(
            tokio::time::timeout_at(deadline, migration.wait_for(|is_migrating| !is_migrating))
                .await,
        );
        // Wait again, because reading the catalogue may have started further replicas, which also have to recover.
        partitions.wait_until_recovered().await;
        let out = partitions.states().into_iter().find(|state| *state != PartitionState::Serving);
        out.unwrap_or(PartitionState::Serving)
    }

    async fn until_catalogue_read(&self) {
        let control = &*self.view.control;
        let is_done = || !self.reads_its_catalogue();
        let controller = || Some(self.formation_host.as_ref()?.group()?.handle.clone());
        until_catalogue(control, |_| is_done() || controller().is_some()).await;
        let Some(controller) = controller() else { return };
        tokio::select! {
            () = until_catalogue(control, |_| is_done()) => {}
            () = controller.wait_until(is_done) => {}
        }
    }

    /// Returns whether the node is still reading its catalogue, and can finish doing so without other nodes.
    fn reads_its_catalogue(&self) -> bool {
        let control = &self.view.control;
        if self.is_new || control.image().has_loaded() || control.image().joining().is_some() {
            return false;
        }
        let group = self.formation_host.as_ref().map(|home| home.group());
        group.is_some_and(|group| {
            group.is_none_or(|group| {
                let (state, reason) = group.handle.state();
                // Waiting is pointless while the controller's replica is quarantined or short of disk space.
                let is_held_up = state == PartitionState::Quarantined
                    || state == PartitionState::Serving && !reason.is_empty();
                !is_held_up && group.handle.published().replica().members.voters.len() < 2
            })
        })
    }

    /// Waits until the node is a member of its cluster and its catalogue is current. Never returns if no cluster
    /// accepts the node.
    pub async fn settled(&self) {
        until_complete(&*self.view.control).await;
    }

    /// Waits until the root supervisor gives up restarting a failed component, and returns the reason.
    pub async fn failed(&self) -> String {
        match self.tree.outcome().await {
            Err(escalation) => escalation.to_string(),
            // A shutdown is not a failure, so stay pending until the caller drops this future.
            Ok(()) => std::future::pending().await,
        }
    }

    /// Shuts the node down gracefully. Leadership moves to other nodes, new connections are refused, open requests get
    /// the configured grace period, and the log is flushed and closed.
    ///
    /// The leaderships, the actors and the log each get at most `grace` plus a few seconds. Work that is still unfinished
    /// is abandoned, which loses no acknowledged record.
    pub async fn shutdown(self, grace: Duration) {
        self.hand_over.run(grace).await;
        self.ports.close_with_frontends();
        let stop_timeout = grace + 3 * CLOSE_GRACE;
        let stopped = tokio::time::timeout(stop_timeout, self.tree.shutdown());
        let is_late = tokio::select! {
            stopped = stopped => stopped.is_err(),
            () = self.hand_over.keep_transferring() => false,
        };
        if is_late {
            warn!(self.logger, "the grace period has expired"; "grace" => ?grace);
        }
        let is_open = |group: &RunningReplica| !group.plan.is_closed();
        let are_closed = || {
            let controller = self.formation_host.as_ref().and_then(|home| home.group());
            self.partitions.registry().are_closed() && !controller.as_ref().is_some_and(is_open)
        };
        if !poll_until(grace, are_closed).await {
            warn!(self.logger, "a log was not closed in time; it will be recovered");
        }
        let closed = journal::close(&self.partitions, &self.logger);
        if tokio::time::timeout(CLOSE_GRACE, closed).await.is_err() {
            warn!(self.logger, "the journal was not closed in time; the next start reads it");
        }
        if !poll_until(CLOSE_GRACE, || self.crashes.is_idle()).await {
            warn!(self.logger, "the last crash report was not written in time");
        }
        if !poll_until(CLOSE_GRACE, || self.audit.is_idle()).await {
            warn!(self.logger, "the last lines of the audit log were not written in time");
        }
        if let Some(telemetry) = self.telemetry {
            telemetry.shutdown(grace.max(CLOSE_GRACE)).await;
        }
    }

    /// Makes `/observe/settings` show these settings and their origins. Until this is called, it shows the settings
    /// that the node was started with.
    pub fn show_settings(&self, loaded: &Loaded) {
        self.loaded_settings.store(Some(Arc::new(loaded.clone())));
    }
}

/// Polls for the end of work on blocking threads, which send no signal. Returns `false` if the timeout elapses first.
async fn poll_until(within: Duration, is_true: impl Fn() -> bool) -> bool {
    let until = async {
        while !is_true() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(within, until).await.is_ok()
}
