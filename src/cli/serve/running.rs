//! Runs a node: starts it, announces that it is ready, handles signals, and stops it.

use super::reload::ConfigReloader;
use super::temporary::{StdinWatcher, TemporaryNodeStartupPlan};
use super::{greeting, joining};
use crate::cli::allocator;
use duramen::node::{MirrorPlan, Node, Surroundings};
use duramen_api::partition::PartitionState;
use duramen_commands::{Failure, FailureClass};
use duramen_ops::logger::LoggerHandle;
use duramen_ops::notify::ServiceManagerNotifier;
use duramen_ops::settings::{Settings, show_duration};
use duramen_ops::signals::{SignalAction, StopSignal, UnixSignalListener};
use slog::{Logger, crit, info, warn};
use std::pin::pin;
use std::time::Duration;

/// The interval at which the progress of recovery is reported to the service manager.
const RECOVERY_NOTICE_INTERVAL: Duration = Duration::from_secs(3);

/// Runs a node from startup to shutdown, inside an actix system. `startup` is given only for `--temporary`.
pub(super) async fn serve(
    reloader: ConfigReloader,
    mirror: Option<MirrorPlan>,
    startup: Option<TemporaryNodeStartupPlan>,
    mut input: StdinWatcher,
    logger: &Logger,
    handle: &LoggerHandle,
) -> Result<(), Failure> {
    // Install the handlers first, so that a signal during startup leads to a clean shutdown instead of killing the
    // process.
    let mut signals = UnixSignalListener::listen()
        .map_err(|error| Failure::io("cannot listen for signals", &error))?;
    let settings = reloader.settings().clone();
    let grace = settings.shutdown.grace;
    let notifier = ServiceManagerNotifier::new(logger.clone());
    let log_control = Some(handle.control());
    let surroundings = Surroundings { log_control, mirror, ..Surroundings::of(logger.clone()) };
    let node = Node::start_with(&settings, surroundings).map_err(super::failure::not_started)?;
    node.show_settings(reloader.loaded());
    let mut running = RunningNode { node: &node, settings, reloader, notifier, logger, handle };
    let ended = tokio::select! {
        ended = running.handle_signals(&mut signals, startup) => ended,
        () = input.closed() => {
            info!(logger, "draining"; "reason" => "standard input has closed");
            Ok(())
        }
    };
    running.notifier.stopping();
    node.data_dir().remove_ports();
    tokio::select! {
        () = node.shutdown(grace) => {
            info!(logger, "duramen has stopped");
            ended
        }
        signal = second_stop(&mut signals) => {
            Err(Failure::new(FailureClass::Signal(signal), "stopped before everything was closed")
                .cause(format!("it received a second signal ({signal})"))
                .advice("nothing: acknowledged records are stored, and the next start recovers \
                         them"))
        }
    }
}

/// Waits for a second stop signal.
async fn second_stop(signals: &mut UnixSignalListener) -> StopSignal {
    loop {
        if let SignalAction::Drain(signal) | SignalAction::LeaveNow(signal) = signals.next().await {
            return signal;
        }
    }
}

struct RunningNode<'n> {
    node: &'n Node,
    settings: Settings,
    reloader: ConfigReloader,
    notifier: ServiceManagerNotifier,
    logger: &'n Logger,
    handle: &'n LoggerHandle,
}

impl RunningNode<'_> {
    /// Handles signals while the node runs. Returns `Ok` when a stop is requested, or an error if the node fails.
    async fn handle_signals(
        &mut self,
        signals: &mut UnixSignalListener,
        startup: Option<TemporaryNodeStartupPlan>,
    ) -> Result<(), Failure> {
        let node = self.node;
        let notifier = self.notifier.clone();
        let settings = self.settings.clone();
        let logger = self.logger;
        // If the node is already a cluster member, this is a restart. It cannot have become one during this start,
        // because the controller runs on this thread and has not been scheduled yet.
        let is_restart = node.data_dir().cluster().is_some();
        let mut announced = pin!(async {
            announce(node, &notifier, logger).await;
            match startup {
                Some(startup) => return Box::pin(startup.run(node, &settings, is_restart)).await,
                None => greeting::print(node, &settings).await,
            }
            Ok(())
        });
        let mut failed = pin!(node.failed());
        let mut watchdog = pin!(notifier.feed_watchdog(async || !node.tree().status().is_empty()));
        let mut memory_trimmer = pin!(allocator::give_back(|| node.partitions().appended_bytes()));
        let mut no_node_to_join =
            pin!(joining::no_node_to_join(node, self.settings.gossip.clone()));
        let mut is_announced = false;
        let mut is_watched = true;
        loop {
            tokio::select! {
                request = signals.next() => match request {
                    SignalAction::Drain(signal) | SignalAction::LeaveNow(signal) => {
                        info!(self.logger, "draining"; "signal" => %signal,
                            "grace" => show_duration(self.settings.shutdown.grace));
                        return Ok(());
                    }
                    SignalAction::Reload => self.reload(is_announced),
                    SignalAction::DumpTree => self.dump_tree(),
                    SignalAction::ReopenFiles => info!(self.logger, "there are no log files to reopen"),
                },
                reason = &mut failed => {
                    if node.cluster().control.image().is_given_up() {
                        return Err(given_up_failure());
                    }
                    crit!(self.logger, "the node gives up"; "reason" => &reason);
                    return Err(Failure::new(FailureClass::Runtime, "the node gave up").cause(reason)
                        .advice("the log lines above show the cause; a restart recovers from disk"));
                }
                failure = &mut no_node_to_join => return Err(failure),
                outcome = &mut announced, if !is_announced => {
                    outcome?;
                    is_announced = true;
                }
                () = &mut watchdog, if is_watched => is_watched = false,
                never = &mut memory_trimmer => match never {},
            }
        }
    }

    fn reload(&mut self, is_announced: bool) {
        self.notifier.reloading();
        self.node.reload_certificates();
        self.reloader.reload(self.handle, self.logger);
        self.node.show_settings(self.reloader.loaded());
        self.node.advertise_kafka(self.reloader.settings().kafka.advertised_addr.as_ref());
        // Tell the service manager that the reload is over. The same notification also means that the node is ready, so
        // it must not be sent during startup.
        if is_announced {
            self.notifier.ready("serving");
        }
    }

    fn dump_tree(&self) {
        let root = self.node.tree().status();
        let mut places = vec![&root];
        while let Some(place) = places.pop() {
            info!(self.logger, "tree"; "actor" => %place.path, "state" => %place.state,
                "life" => place.generation, "restarts" => place.restarts,
                "in_flight" => place.in_flight, "refused" => place.refused);
            places.extend(place.children.iter().rev());
        }
    }
}

/// Reports the progress of recovery, then announces that the node is ready.
async fn announce(node: &Node, notifier: &ServiceManagerNotifier, logger: &Logger) {
    let mut ready = pin!(node.ready());
    let mut recovering = tokio::time::interval(RECOVERY_NOTICE_INTERVAL);
    let state = loop {
        tokio::select! {
            biased;
            state = &mut ready => break state,
            _ = recovering.tick() => {
                notifier.extend_start(RECOVERY_NOTICE_INTERVAL * 10);
                let all = node.partitions().list();
                let handles =
                    all.iter().filter_map(|(topic, n, _)| node.partitions().get(topic.as_str(), *n));
                let mut states = handles.map(|partition| partition.state());
                if let Some((state, reason)) =
                    states.find(|(state, _)| *state != PartitionState::Serving)
                {
                    notifier.status(&format!("{} {reason}", state.name()));
                }
            }
        }
    };
    if let Err(error) = node.data_dir().write_addresses(node.ports().addresses()) {
        // This is not fatal. The node must serve even on a full disk, and its addresses are also logged below.
        warn!(logger, "cannot write ports.json to the data directory"; "error" => %error);
    }
    notifier.ready(state.name());
    info!(logger, "ready"; "state" => state.name(), "node_id" => node.node_id(), node.ports());
    for (listener, addr) in node.ports().listeners() {
        info!(logger, "a further listener is open"; "listener" => listener, "addr" => %addr);
    }
}

fn given_up_failure() -> Failure {
    Failure::new(
        FailureClass::Config,
        "this node was given up as lost by `duramen cluster recover`",
    )
    .advice(
        "start it with an empty --data-dir to join as a new node; `duramen recover` can still read \
         the old directory",
    )
}
