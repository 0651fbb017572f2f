//! A node under test, which a test can start, inspect, inject faults into, stop and restart.

use super::builder::{PersistentTestNodeState, TestNodeBuilder};
use super::control::{ControlThread, TestNodeHandles};
use super::history::{Mark, SupervisionEventDisplay, What};
use super::leaks::ResourceLeakChecker;
use super::load::{Load, LoadGeneratorTarget, LoadPlan};
use super::stopped::Stopped;
use super::switchable_disk::PowerSwitchedDisk;
use super::wait::{block_on, until_or};
use super::{failure_output, settle};
use crate::node::{ClusterView, Partitions};
use duramen_actors::handle::PartitionHandle;
use duramen_actors::replicator::Peers;
use duramen_api::partition::{Ack, PartitionApi, PartitionState, ProduceError, ReadError};
use duramen_log::disk::SimDisk;
use duramen_log::disk::sim::CrashMode;
use duramen_model::{Record, Timestamp};
use duramen_observe::{Entry, Hub, MessageFault, Outcome, Recorder};
use duramen_ops::settings::Settings;
use duramen_supervision::{
    ActorPath, Event, ExitReason, Fault, Kind, State, TreeError, TreeHandle, TreeStatus,
};
use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The number of recent supervision events that are included in a test's failure message.
const EVENTS_SHOWN: usize = 40;

/// One run of a node, from its start until it stops.
#[derive(Debug)]
pub(super) struct TestNodeIncarnation {
    pub(super) thread: ControlThread,
    pub(super) handles: TestNodeHandles,
    pub(super) disk: PowerSwitchedDisk,
}

/// A running node under test. Dropping it stops the node without further checks. If the test is panicking, dropping it
/// also prints the recent messages of the node's actors.
pub struct TestNode {
    /// The running node, which is `None` only while it is being stopped.
    pub(super) incarnation: Option<TestNodeIncarnation>,
    pub(super) installation: Option<PersistentTestNodeState>,
}

impl TestNode {
    /// Starts a node with default settings, on free loopback ports and in a temporary directory.
    ///
    /// # Panics
    /// Panics if the node does not start.
    pub fn start() -> Self {
        Self::builder().start()
    }

    /// Returns a builder with which a test configures a node before starting it.
    pub fn builder() -> TestNodeBuilder {
        TestNodeBuilder::new()
    }

    /// Returns the address of the gRPC port.
    pub fn rpc_addr(&self) -> SocketAddr {
        self.handles().rpc_addr
    }

    /// Returns the address of the HTTP port.
    pub fn http_addr(&self) -> SocketAddr {
        self.handles().http_addr
    }

    /// Returns the address of the Kafka port, for use as `bootstrap.servers`.
    ///
    /// # Panics
    /// Panics if the settings disable the Kafka port.
    pub fn kafka_addr(&self) -> SocketAddr {
        self.handles().kafka_addr.expect("the setting kafka.addr is none")
    }

    /// Returns the node's identity, which is stored in its data directory.
    pub fn node_id(&self) -> &str {
        &self.handles().node_id
    }

    /// Returns the node's data directory.
    pub fn data_dir(&self) -> &Path {
        &self.installation().settings.data_dir
    }

    /// Returns the settings that the node was started with.
    pub fn settings(&self) -> &Settings {
        &self.installation().settings
    }

    /// Returns the seed from which the node's random choices are derived.
    pub fn seed(&self) -> u64 {
        self.installation().seed
    }

    /// Returns a handle to partition 0 of the topic `log`, through which a test can read and write without a client.
    ///
    /// # Panics
    /// Panics if the node has no replica of that partition.
    pub fn log(&self) -> &PartitionHandle {
        self.handles().log().expect("this node has no replica of log/0")
    }

    /// Returns the node's view of its cluster.
    pub fn cluster(&self) -> &ClusterView {
        &self.handles().view
    }

    /// Returns a handle to this node's replica of a partition, which a test can read and write without a client.
    ///
    /// # Panics
    /// Panics if the node has no replica of that partition.
    pub fn partition(&self, topic: &str, partition: u32) -> PartitionHandle {
        let found = self.partitions().get(topic, partition);
        found.unwrap_or_else(|| panic!("no replica of {topic}/{partition} is here"))
    }

    /// Returns the partitions that the node has replicas of.
    pub fn partitions(&self) -> &Partitions {
        &self.handles().partitions
    }

    /// Returns the node's connections to the other nodes of its cluster, which a test can cut.
    pub fn peers(&self) -> &Peers {
        &self.handles().peers
    }

    /// Returns the node's supervision tree.
    pub fn tree(&self) -> &TreeHandle {
        &self.handles().tree
    }

    /// Returns the flight recorders of the node's actors.
    pub fn hub(&self) -> &Arc<Hub> {
        &self.handles().hub
    }

    // Waiting

    /// Blocks until a condition holds.
    ///
    /// # Panics
    /// Panics on timeout, with a message that shows the state of all actors and the last events.
    pub fn until(&self, what: &str, mut holds: impl FnMut(&Self) -> bool) {
        self.until_some(what, |node| holds(node).then_some(()));
    }

    /// Like [`TestNode::until`], but waits for `find` to return a value.
    ///
    /// # Panics
    /// See [`TestNode::until`].
    pub fn until_some<T>(&self, what: &str, mut find: impl FnMut(&Self) -> Option<T>) -> T {
        let timeout = self.installation().timeout;
        until_or(timeout, || find(self), || format!("{what}\n{}", self.sight()))
    }

    /// Waits until the node has settled after startup: it has read the catalogue and recorded its version there, all
    /// replicas are running and have leaders, and queue shards and group coordinators are serving. Every start calls
    /// this.
    ///
    /// Conditions that a full or damaged disk makes impossible are skipped. A timeout panics only in duramen's own
    /// tests. For a node in a cluster of several nodes, the call returns immediately; use
    /// [`Cluster::until_settled`](super::Cluster::until_settled).
    pub fn until_settled(&self) {
        if self.installation().is_alone {
            settle::until_settled(&[self]);
        }
    }

    /// Waits until partition 0 of `log` accepts writes and reads.
    ///
    /// # Panics
    /// Panics on timeout.
    pub fn ready(&self) {
        self.until("the partition serves", |node| {
            let status = node.log().describe();
            status.state == PartitionState::Serving && status.reason.is_empty()
        });
    }

    /// Waits for the supervision event `what` of the actor or supervisor at `path`. A past event also counts if it
    /// happened since the node last started.
    ///
    /// # Panics
    /// Panics on timeout.
    pub fn await_event(&self, path: &str, what: What) -> Event {
        self.await_event_after(Mark::START, path, what)
    }

    /// Waits for a matching supervision event that happened after `mark`, a point in the event history.
    ///
    /// # Panics
    /// Panics on timeout.
    pub fn await_event_after(&self, mark: Mark, path: &str, what: What) -> Event {
        let path = self.path(path);
        let wanted = format!("an event {what:?} of {path}");
        self.until_some(&wanted, |node| node.handles().history.find(mark, &path, what))
    }

    /// Waits until an actor or supervisor has restarted, that is, until it runs with a generation above `generation`.
    ///
    /// # Panics
    /// Panics on timeout.
    pub fn await_life_after(&self, path: &str, generation: u64) {
        self.until(&format!("{path} runs in a generation after {generation}"), |node| {
            let place = node.place(path);
            place.generation > generation && place.state == State::Running
        });
    }

    // Inspection

    /// Returns the current point in the event history of the node's supervision tree.
    pub fn mark(&self) -> Mark {
        self.handles().history.mark()
    }

    /// Returns all supervision events that happened after `mark`, a point in the event history.
    ///
    /// # Panics
    /// Panics if events were missed, because the absence of an event then proves nothing.
    pub fn events_after(&self, mark: Mark) -> Vec<Event> {
        self.handles().history.since(mark)
    }

    /// Asserts that the `wanted` events occurred after the mark, in this order. Other events may occur between them.
    ///
    /// # Panics
    /// Panics if the events did not occur in this order.
    pub fn assert_order(&self, mark: Mark, wanted: &[(&str, What)]) {
        let events = self.events_after(mark);
        let mut rest = events.iter();
        for (number, (path, what)) in wanted.iter().enumerate() {
            let path = self.path(path);
            let found = rest.any(|event| event.path == path && What::of(&event.kind) == *what);
            assert!(
                found,
                "event {} of {}, {what:?} of {path}, does not come where it should:\n{}",
                number + 1,
                wanted.len(),
                show(&events)
            );
        }
    }

    /// Returns how often an actor or supervisor has started since `mark`, a point in the event history.
    ///
    /// # Panics
    /// See [`TestNode::events_after`].
    pub fn restarts_after(&self, mark: Mark, path: &str) -> usize {
        let path = self.path(path);
        let starts = |event: &&Event| event.path == path && What::of(&event.kind) == What::Started;
        self.events_after(mark).iter().filter(starts).count()
    }

    /// Returns the paths of all the node's actors.
    pub fn actors(&self) -> Vec<ActorPath> {
        let status = self.tree().status();
        flatten_tree(&status)
            .into_iter()
            .filter(|place| place.kind == Kind::Actor)
            .map(|place| place.path.clone())
            .collect()
    }

    /// Resolves a full path or a path suffix, such as `log/0/raft`, to the full path of an actor or supervisor.
    ///
    /// # Panics
    /// Panics unless exactly one path matches.
    pub fn path(&self, path: &str) -> ActorPath {
        self.place(path).path
    }

    /// Returns the status of the actor or supervisor at `path`.
    ///
    /// # Panics
    /// See [`TestNode::path`].
    pub fn place(&self, path: &str) -> TreeStatus {
        let status = self.tree().status();
        let all = flatten_tree(&status);
        let ends = |place: &&&TreeStatus| {
            let rest = place.path.as_str().strip_suffix(path);
            rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('/'))
        };
        match all.iter().filter(ends).collect::<Vec<_>>()[..] {
            [place] => (*place).clone(),
            ref found => panic!(
                "{} places are called {path}; there are:\n{}",
                found.len(),
                all.iter().map(|place| format!("  {}\n", place.path)).collect::<String>()
            ),
        }
    }

    /// Returns the generation of an actor or supervisor, a number that increases with each restart.
    ///
    /// # Panics
    /// See [`TestNode::path`].
    pub fn generation(&self, path: &str) -> u64 {
        self.place(path).generation
    }

    /// Returns the most recent exit reason of an actor or supervisor.
    ///
    /// # Panics
    /// See [`TestNode::path`].
    pub fn last_exit(&self, path: &str) -> Option<ExitReason> {
        self.place(path).last_exit
    }

    /// Returns the flight recorder of the actor at `path`, or of an actor's worker such as `log/0/log/flush`.
    ///
    /// # Panics
    /// Panics unless exactly one recorder matches.
    pub fn recorder(&self, path: &str) -> Arc<Recorder> {
        let all = self.hub().recorders();
        let ends = |recorder: &&Arc<Recorder>| {
            let rest = recorder.path_text().strip_suffix(path);
            rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('/'))
        };
        match all.iter().filter(ends).collect::<Vec<_>>()[..] {
            [recorder] => Arc::clone(recorder),
            ref found => panic!(
                "{} recorders are called {path}; there are:\n{}",
                found.len(),
                all.iter().map(|one| format!("  {}\n", one.path_text())).collect::<String>()
            ),
        }
    }

    /// Waits until an actor's flight recorder has an entry for `message` with the given outcome, and returns the entry.
    ///
    /// # Panics
    /// Panics on timeout.
    pub fn await_message(&self, path: &str, message: &str, outcome: Outcome) -> Entry {
        let recorder = self.recorder(path);
        let wanted = format!("{path} has {message} on record as {}", outcome.name());
        self.until_some(&wanted, |_| {
            let ring = recorder.ring();
            ring.into_iter().find(|entry| entry.message == message && entry.outcome == outcome)
        })
    }

    /// Returns a human-readable description of the state of all actors and the last events.
    pub fn sight(&self) -> String {
        let mut text = format!("seed {}\n", self.seed());
        if let Some(status) = self.handles().log().map(PartitionApi::describe) {
            text += &format!("log/0: {} {}\n", status.state.name(), status.reason);
        }
        for problem in self.cluster().status().troubles {
            text += &format!("  {problem}\n");
        }
        for place in flatten_tree(&self.tree().status()) {
            let TreeStatus { path, state, generation, in_flight, refused, .. } = place;
            text += &format!(
                "  {path}: {state}, generation {generation}, {in_flight} in flight, {refused} \
                 refused\n"
            );
        }
        let (events, missed) = self.handles().history.recent_events(EVENTS_SHOWN);
        text += &show(&events);
        match missed {
            0 => text,
            missed => format!("{text}({missed} events were missed)\n"),
        }
    }

    // Fault injection

    /// Injects a fault that takes effect inside an actor's own task. Returns the point in the event history just before
    /// the injection, so that the test can wait for the resulting events.
    ///
    /// # Panics
    /// Panics if there is no such actor, or if it is not running before the timeout.
    pub fn inject(&self, path: &str, fault: Fault) -> Mark {
        let full = self.path(path);
        let mark = self.mark();
        self.until_some(&format!("{full} is running"), |node| {
            match block_on(node.tree().inject(&full, fault.clone())) {
                Ok(()) => Some(()),
                Err(TreeError::NotNow { .. }) => None,
                Err(error) => panic!("{error}"),
            }
        });
        mark
    }

    /// Injects a fault into the handling of the actor's `n`-th message with this name, counted from now. The actor
    /// panics, delays the message or drops it, as `fault` specifies.
    ///
    /// # Panics
    /// Panics if there is no such actor.
    pub fn on_message(&self, path: &str, message: &str, n: u32, fault: MessageFault) {
        self.recorder(path).plan_nth(Some(message), fault, n);
    }

    /// Returns the simulated disk that holds the node's log.
    ///
    /// # Panics
    /// Panics if the node was started without one. See [`TestNodeBuilder::sim_disk`].
    pub fn sim_disk(&self) -> &SimDisk {
        let disk = self.installation().sim_disk.as_ref();
        disk.expect("the node was built with sim_disk(…), to be able to fail it")
    }

    // Clients

    /// Appends one record to partition 0 of the topic `log`, and waits for the acknowledgement.
    ///
    /// # Errors
    /// Returns the error that a producer would get.
    pub fn append(&self, value: impl Into<Vec<u8>>) -> Result<Ack, ProduceError> {
        let record = Record::of_value(value.into(), Timestamp(0));
        block_on(self.log().propose_records(vec![record])?)
    }

    /// Returns the values of all committed records in partition 0 of the topic `log`.
    ///
    /// # Errors
    /// Returns the error that a consumer would get.
    pub fn values(&self) -> Result<Vec<Vec<u8>>, ReadError> {
        let log = self.log();
        // Wait for the high watermark, because a partition starts serving shortly before it learns that offset.
        self.until_some("it is known how much is committed", |_| {
            let read = block_on(log.read_records(log.start_offset(), 1, 1));
            let serves = log.describe().state == PartitionState::Serving;
            match read {
                Err(ReadError::Unavailable { .. }) if serves => None,
                Ok(_) | Err(_) => Some(()),
            }
        });
        let mut from = log.start_offset();
        let end = log.stable_offset();
        let mut values = Vec::new();
        while from < end {
            let page = block_on(log.read_page(from, 10_000, 1 << 20))?;
            let records = page.records.into_iter();
            values.extend(records.map(|(_, record)| record.value.unwrap_or_default().to_vec()));
            from = page.next;
        }
        Ok(values)
    }

    /// Starts a background workload that produces to and consumes from this node over gRPC.
    pub fn load(&self, plan: LoadPlan) -> Load {
        Load::start(LoadGeneratorTarget::at(self.rpc_addr()), plan, self.installation().timeout)
    }

    // Stopping

    /// Stops the node gracefully.
    ///
    /// # Panics
    /// Panics if the node does not stop in time.
    pub fn stop(mut self) -> Stopped {
        let grace = self.settings().shutdown.grace;
        self.end(Some(grace))
    }

    /// Crashes the node as if its process had been killed. The disk is switched off first, so that no further write
    /// reaches a file. Returns once the node's threads have exited.
    ///
    /// # Panics
    /// Panics if the node's threads do not exit in time.
    pub fn crash(mut self) -> Stopped {
        self.incarnation().disk.switch_off();
        let stopped = self.end(None);
        stopped.await_threads();
        stopped
    }

    /// Crashes the node as if the power had been cut. The mode and the seed determine how much unsynced data survives.
    ///
    /// # Panics
    /// Panics if the node's log is not on a simulated disk, or if its threads do not exit in time.
    pub fn power_cut(mut self, mode: CrashMode) -> Stopped {
        let after = self.sim_disk().crash(self.seed(), mode);
        let mut stopped = self.end(None);
        stopped.await_threads();
        stopped.sim_disk(after);
        stopped
    }

    /// Collects the resources to check for leaks after the node has stopped.
    pub(super) fn leak_checker(&self) -> ResourceLeakChecker {
        let PersistentTestNodeState { settings, sim_disk, .. } = self.installation();
        ResourceLeakChecker::of(self.handles(), &settings.data_dir, sim_disk.clone())
    }

    fn end(&mut self, grace: Option<Duration>) -> Stopped {
        let remains = self.leak_checker();
        let incarnation = self.incarnation.take().expect("a node ends once");
        let mut installation = self.installation.take().expect("taken together");
        let TestNodeIncarnation { thread, handles, disk: _ } = incarnation;
        installation.is_alone &= handles.view.control.catalogue().nodes.len() <= 1;
        let timeout = installation.timeout + 2 * grace.unwrap_or_default();
        let is_over = thread.end(grace, timeout);
        installation.message_log.save_entries();
        drop(handles);
        let stopped = Stopped { installation: Some(installation), leak_checker: remains };
        assert!(is_over, "the node did not end within {timeout:?}");
        stopped
    }

    pub(super) fn log_if_here(&self) -> Option<&PartitionHandle> {
        self.handles().log()
    }

    fn incarnation(&self) -> &TestNodeIncarnation {
        self.incarnation.as_ref().expect("a node that is stopped is consumed")
    }

    fn handles(&self) -> &TestNodeHandles {
        &self.incarnation().handles
    }

    fn installation(&self) -> &PersistentTestNodeState {
        self.installation.as_ref().expect("a node that is stopped is consumed")
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        failure_output::print_if_panicking();
        if let Some(TestNodeIncarnation { thread, .. }) = self.incarnation.take() {
            // Ignore whether the node stops in time. Only `stop`, `crash` and `power_cut` check that.
            thread.end(Some(Duration::ZERO), Duration::from_secs(10));
        }
    }
}

impl fmt::Debug for TestNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TestNode({})", self.rpc_addr())
    }
}

pub(super) fn flatten_tree(status: &TreeStatus) -> Vec<&TreeStatus> {
    let mut all = vec![status];
    let mut next = 0;
    while let Some(place) = all.get(next).copied() {
        all.extend(&place.children);
        next += 1;
    }
    all
}

fn show(events: &[Event]) -> String {
    events.iter().map(|event| format!("{}\n", SupervisionEventDisplay(event))).collect()
}
