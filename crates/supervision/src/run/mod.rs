//! The running tree: one task on the control thread that receives events, passes them to each supervisor's policy, and
//! carries out the decisions.

mod commands;
mod crash;
mod decisions;
mod nodes;

use super::control::SupervisorToActorCommand;
use super::exit::contain;
use super::instance::{ActorInstanceHandle, StartableChildActor};
use super::policy::{
    ChildId, ChildrenWithChangedState, ReportedChildState, RestartPolicyStateMachine,
    SupervisorDecision,
};
use super::shard::Shard;
use super::slot::UntypedActorSlot;
use super::slow_threads::ThreadSamples;
use super::tree::{SharedSupervisionTreeState, TreePhase};
use super::watchdog::{
    ActorProgressSnapshot, ActorWatchdog, CONTROL_HEARTBEAT_INTERVAL, ControlThreadWatchdog,
    WatchdogDecision,
};
use super::{
    ActorPath, ChildSpec, Escalation, EventKind, ExitReason, Fault, State, SupervisorSpec,
    TreeError,
};
use duramen_model::{Chance, Timestamp};
use duramen_observe::PastExit;
use nodes::SupervisionTreeNodesById;
use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of timers that fire before other tasks get the control thread. Actors that started together are
/// also checked together, and there may be tens of thousands.
const TIMERS_PER_TURN_MAX: usize = 256;

type CommandReplySender = oneshot::Sender<Result<(), TreeError>>;

/// The sending end of the tree's input channel.
#[derive(Clone)]
pub(super) struct TreeInboxSender(mpsc::UnboundedSender<SupervisionTreeMessage>);

impl TreeInboxSender {
    pub(super) fn new(sender: mpsc::UnboundedSender<SupervisionTreeMessage>) -> Self {
        Self(sender)
    }

    pub(super) fn send(&self, input: SupervisionTreeMessage) {
        // The send fails only if the tree has stopped, and can then be ignored. Callers that wait for a reply do not
        // hang, because they also watch for the tree to stop.
        drop(self.0.send(input));
    }
}

/// A command or event that the tree receives.
pub(super) enum SupervisionTreeMessage {
    Command(SupervisionTreeCommand),
    Started { id: u64, generation: u64 },
    Exited { id: u64, generation: u64, reason: ExitReason },
}

pub(super) enum SupervisionTreeCommand {
    AddSupervisor {
        id: u64,
        parent: Option<u64>,
        spec: Box<SupervisorSpec>,
        slot_state: Arc<UntypedActorSlot>,
        is_vital: bool,
    },
    AddActor {
        id: u64,
        parent: u64,
        spec: Box<ChildSpec>,
        slot_state: Arc<UntypedActorSlot>,
        runner: Box<dyn StartableChildActor>,
        is_vital: bool,
    },
    Remove {
        id: u64,
        done: CommandReplySender,
    },
    Inject {
        id: u64,
        fault: Fault,
        done: CommandReplySender,
    },
    Restart {
        id: u64,
        done: CommandReplySender,
    },
    Quarantine {
        id: u64,
        reason: String,
        done: CommandReplySender,
    },
    Release {
        id: u64,
        done: CommandReplySender,
    },
    Shutdown,
}

struct TreeNode {
    parent: Option<u64>,
    slot_state: Arc<UntypedActorSlot>,
    /// The time at which this actor or supervisor was quarantined, by its own restart policy or by its parent's.
    quarantined_at: Timestamp,
    /// The most recent exits, oldest first.
    exits: VecDeque<PastExit>,
    kind: TreeNodeKind,
}

enum TreeNodeKind {
    Supervisor {
        policy: RestartPolicyStateMachine,
        /// The actor that caused this supervisor to give up.
        failed_actor: Option<ActorPath>,
    },
    Actor {
        runner: Box<dyn StartableChildActor>,
        hang_after: Duration,
        shutdown_grace: Duration,
        instance: Option<(ActorInstanceHandle, Box<ActorWatchdog>)>,
        /// The generation of the latest instance of this actor that is known to have exited.
        last_exited_generation: u64,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SupervisionTimerEvent {
    /// The backoff of a supervisor's crashed child has expired.
    Wake { supervisor: u64 },
    /// The time that an actor instance was given to stop has expired.
    StopTimeout { id: u64, generation: u64, aborted: bool },
    /// It is time to check whether an actor instance is still making progress.
    Check { id: u64, generation: u64 },
    /// The control thread's heartbeat is due.
    Heartbeat,
}

/// A sentinel child id that stands for all children of a supervisor. It sorts before every real id.
const ALL_CHILDREN: ChildId = 0;

/// The state of the running tree.
pub(super) struct SupervisionTree {
    shared: Arc<SharedSupervisionTreeState>,
    inbox: mpsc::UnboundedReceiver<SupervisionTreeMessage>,
    nodes: SupervisionTreeNodesById,
    root: u64,
    timers: BinaryHeap<Reverse<(Duration, SupervisionTimerEvent)>>,
    rng: Chance,
    /// The highest generation of any removed child. A child that is added again under the same path continues from this
    /// value, because generations serve as fencing tokens for disk writes and must never be reused.
    generation_floor: u64,
    removals: HashMap<u64, Vec<CommandReplySender>>,
    pending_decisions: VecDeque<(u64, SupervisorDecision)>,
    /// The supervisor and child pairs whose published state may be outdated. [`ALL_CHILDREN`] stands for every child of the
    /// supervisor.
    stale: BTreeSet<(u64, ChildId)>,
    outcome: Option<Result<(), Escalation>>,
    watchdog: ControlThreadWatchdog,
}

/// Publishes the tree's outcome when dropped, no matter how the tree's task exits.
struct PublishTreeOutcomeOnDrop {
    shared: Arc<SharedSupervisionTreeState>,
    outcome: Result<(), Escalation>,
}

impl PublishTreeOutcomeOnDrop {
    fn new(shared: Arc<SharedSupervisionTreeState>) -> Self {
        let path = ActorPath::root("tree");
        let reason = "the supervision tree's task exited".to_owned();
        Self { shared, outcome: Err(Escalation { path, reason }) }
    }
}

impl Drop for PublishTreeOutcomeOnDrop {
    fn drop(&mut self) {
        for slot_state in self.shared.registry.lock().all() {
            if !slot_state.is_quarantined() {
                slot_state.set_state(State::Stopped);
            }
        }
        self.shared.phase.send_replace(TreePhase::Stopped(self.outcome.clone()));
    }
}

impl SupervisionTree {
    pub(super) fn new(
        shared: Arc<SharedSupervisionTreeState>,
        inbox: mpsc::UnboundedReceiver<SupervisionTreeMessage>,
    ) -> Self {
        let watch = ControlThreadWatchdog::start(shared.environment.logger.clone());
        *shared.watchdog.lock() = watch.trace();
        Self {
            rng: Chance::new(shared.environment.seed),
            shared,
            inbox,
            nodes: SupervisionTreeNodesById::default(),
            root: 0,
            timers: BinaryHeap::new(),
            generation_floor: 0,
            removals: HashMap::new(),
            pending_decisions: VecDeque::new(),
            stale: BTreeSet::new(),
            outcome: None,
            watchdog: watch,
        }
    }

    /// Runs the supervision tree until the root supervisor has shut down or has given up on a failure.
    pub(super) async fn run(mut self) {
        let mut outcome_guard = PublishTreeOutcomeOnDrop::new(Arc::clone(&self.shared));
        // Process the inbox first. It already holds the commands that add the root supervisor and its initial children.
        while let Ok(input) = self.inbox.try_recv() {
            self.receive(input);
        }
        self.arm(CONTROL_HEARTBEAT_INTERVAL, SupervisionTimerEvent::Heartbeat);
        let now = self.now();
        self.nodes[self.root].slot_state.lifecycle().generation = 1;
        self.decide(self.root, |policy, _| policy.start(now));
        loop {
            self.apply_decisions();
            if let Some(outcome) = self.outcome.take() {
                outcome_guard.outcome = outcome;
                return;
            }
            let now = self.now();
            let wait = self.timers.peek().map_or(CONTROL_HEARTBEAT_INTERVAL, |Reverse((at, _))| {
                at.saturating_sub(now).min(CONTROL_HEARTBEAT_INTERVAL)
            });
            tokio::select! {
                biased;
                input = self.inbox.recv() => {
                    if let Some(input) = input {
                        self.receive(input);
                    }
                }
                () = tokio::time::sleep(wait) => {}
            }
            self.fire_timers();
        }
    }

    fn now(&self) -> Duration {
        self.shared.environment.clock.monotonic()
    }

    fn arm(&mut self, after: Duration, timer: SupervisionTimerEvent) {
        let at = self.now() + after;
        self.timers.push(Reverse((at, timer)));
    }

    fn receive(&mut self, input: SupervisionTreeMessage) {
        match input {
            SupervisionTreeMessage::Command(command) => self.execute(command),
            SupervisionTreeMessage::Started { id, generation } => {
                self.actor_started(id, generation)
            }
            SupervisionTreeMessage::Exited { id, generation, reason } => {
                self.actor_exited(id, generation, reason)
            }
        }
        self.apply_decisions();
    }

    /// Passes an event to a supervisor's policy and queues the decisions for [`SupervisionTree::apply_decisions`].
    fn decide(
        &mut self,
        supervisor: u64,
        event: impl FnOnce(&mut RestartPolicyStateMachine, Duration) -> Vec<SupervisorDecision>,
    ) {
        let now = self.now();
        if let Some(TreeNode { kind: TreeNodeKind::Supervisor { policy, .. }, .. }) =
            self.nodes.get_mut(supervisor)
        {
            let decisions = event(policy, now);
            self.pending_decisions
                .extend(decisions.into_iter().map(|decision| (supervisor, decision)));
            match policy.take_changed() {
                ChildrenWithChangedState::All => {
                    self.stale.insert((supervisor, ALL_CHILDREN));
                }
                ChildrenWithChangedState::Only(children) => {
                    self.stale.extend(children.into_iter().map(|child| (supervisor, child)));
                }
            }
        }
    }

    /// Carries out the supervisors' queued decisions, including any further decisions that result, and then publishes
    /// the children's new states.
    fn apply_decisions(&mut self) {
        while let Some((supervisor, decision)) = self.pending_decisions.pop_front() {
            self.carry_out(supervisor, decision);
        }
        let mut whole = None;
        for (supervisor, child) in std::mem::take(&mut self.stale) {
            if child == ALL_CHILDREN {
                whole = Some(supervisor);
                self.publish(supervisor);
            } else if whole != Some(supervisor) {
                self.publish_child(supervisor, child);
            }
        }
    }

    fn fire_timers(&mut self) {
        let now = self.now();
        let samples = &mut ThreadSamples::default();
        for _ in 0..TIMERS_PER_TURN_MAX {
            if self.timers.peek().is_none_or(|Reverse((at, _))| *at > now) {
                return;
            }
            let Some(Reverse((_, timer))) = self.timers.pop() else { return };
            match timer {
                SupervisionTimerEvent::Wake { supervisor } => {
                    self.decide(supervisor, RestartPolicyStateMachine::wake)
                }
                SupervisionTimerEvent::StopTimeout { id, generation, aborted } => {
                    self.handle_stop_timeout(id, generation, aborted, samples);
                }
                SupervisionTimerEvent::Check { id, generation } => {
                    self.check_progress(id, generation, samples)
                }
                SupervisionTimerEvent::Heartbeat => {
                    self.watchdog.beat();
                    self.arm(CONTROL_HEARTBEAT_INTERVAL, SupervisionTimerEvent::Heartbeat);
                }
            }
            self.apply_decisions();
        }
    }

    /// Publishes the states of all children, as the policy sees them.
    fn publish(&self, supervisor: u64) {
        let Some(TreeNode { kind: TreeNodeKind::Supervisor { policy, .. }, .. }) =
            self.nodes.get(supervisor)
        else {
            return;
        };
        for child in policy.children() {
            self.publish_child(supervisor, child);
        }
    }

    fn publish_child(&self, supervisor: u64, id: ChildId) {
        let (Some(node), Some(child)) = (self.nodes.get(supervisor), self.nodes.get(id)) else {
            return;
        };
        let TreeNodeKind::Supervisor { policy, .. } = &node.kind else { return };
        let mine = node.slot_state.lifecycle().state.clone();
        let since = match &mine {
            State::Quarantined { since, .. } => *since,
            _ => child.quarantined_at,
        };
        let mut state = match policy.view(id) {
            ReportedChildState::Starting => State::Starting,
            ReportedChildState::Running => State::Running,
            ReportedChildState::Stopping => State::Stopping,
            ReportedChildState::Restarting { until } => State::Restarting { until },
            ReportedChildState::Quarantined { reason } => State::Quarantined { reason, since },
            ReportedChildState::Stopped if policy.is_down() => match mine {
                // The policy also reports a child as stopped if its supervisor has not started yet. Show `Stopped` only
                // if the supervisor is running, and otherwise show the supervisor's own state.
                State::Running => State::Stopped,
                other => other,
            },
            ReportedChildState::Stopped => State::Stopped,
        };
        if let TreeNodeKind::Supervisor { policy, .. } = &child.kind
            && let Some(reason) = policy.quarantined()
            && !matches!(state, State::Quarantined { .. })
        {
            let reason = reason.to_owned();
            let since = child.quarantined_at;
            state = State::Quarantined { reason, since };
        }
        if child.slot_state.set_state(state) {
            self.publish(id);
        }
    }
}
