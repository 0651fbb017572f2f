//! The handle that inspects and controls a running tree, and waits for it to stop.

use super::run::{SupervisionTreeCommand, SupervisionTreeMessage, TreeInboxSender};
use super::slot::UntypedActorSlot;
use super::{
    ActorPath, Environment, Escalation, Event, EventKind, Fault, Kind, State, Supervisor, Tally,
    TreeError, TreeStatus,
};
use parking_lot::Mutex;
use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use tokio::sync::{broadcast, mpsc, oneshot, watch};

/// The number of events that a subscriber may lag behind before it loses the oldest.
const EVENTS_MAX: usize = 1024;

/// The lifecycle phase of the whole supervision tree.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum TreePhase {
    Starting,
    Up,
    Stopped(Result<(), Escalation>),
}

/// The state that handles, references and the running tree share.
pub(super) struct SharedSupervisionTreeState {
    pub(super) environment: Environment,
    pub(super) inbox: TreeInboxSender,
    /// The receiving end of the tree's input channel, until the tree takes it at its start.
    pub(super) inbox_receiver: Mutex<Option<mpsc::UnboundedReceiver<SupervisionTreeMessage>>>,
    pub(super) registry: Mutex<TreeMemberRegistry>,
    pub(super) events: broadcast::Sender<Event>,
    pub(super) tally: Mutex<Tally>,
    pub(super) phase: watch::Sender<TreePhase>,
    /// A weak reference that stays alive while the watchdog thread runs, for leak checks.
    pub(super) watchdog: Mutex<Weak<AtomicU64>>,
    ids: AtomicU64,
}

/// All actors and supervisors. A member is registered as soon as it is added, so that its name is reserved immediately.
#[derive(Default)]
pub(super) struct TreeMemberRegistry {
    members: BTreeMap<u64, TreeMember>,
    by_path: HashMap<ActorPath, u64>,
}

pub(super) struct TreeMember {
    parent: Option<u64>,
    kind: Kind,
    /// Whether this member is a supervisor whose children are quarantined together.
    is_one_domain: bool,
    slot_state: Arc<UntypedActorSlot>,
}

impl TreeMemberRegistry {
    pub(super) fn remove(&mut self, id: u64) {
        if let Some(member) = self.members.remove(&id) {
            self.by_path.remove(&member.slot_state.path);
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<UntypedActorSlot>> {
        self.members.values().map(|member| &member.slot_state)
    }
}

impl SharedSupervisionTreeState {
    pub(super) fn new(environment: Environment) -> Arc<Self> {
        // The channel is unbounded, but its traffic is limited to one start and one exit per instance, plus operators'
        // commands.
        let (sender, inbox_receiver) = mpsc::unbounded_channel();
        Arc::new(Self {
            environment,
            inbox: TreeInboxSender::new(sender),
            inbox_receiver: Mutex::new(Some(inbox_receiver)),
            registry: Mutex::default(),
            events: broadcast::channel(EVENTS_MAX).0,
            tally: Mutex::default(),
            phase: watch::channel(TreePhase::Starting).0,
            watchdog: Mutex::default(),
            ids: AtomicU64::new(1),
        })
    }

    /// Registers a new actor or supervisor, which reserves its path in the tree. Returns its id and state.
    pub(super) fn register(
        &self,
        path: &ActorPath,
        parent: Option<u64>,
        kind: Kind,
        is_one_domain: bool,
    ) -> Result<(u64, Arc<UntypedActorSlot>), TreeError> {
        let mut registry = self.registry.lock();
        if registry.by_path.contains_key(path) {
            return Err(TreeError::Exists { path: path.clone() });
        }
        let id = self.ids.fetch_add(1, Ordering::Relaxed);
        let slot_state = {
            let Environment { clock, hub, .. } = &self.environment;
            UntypedActorSlot::new(path.clone(), Arc::clone(clock), hub)
        };
        registry.by_path.insert(path.clone(), id);
        let member =
            TreeMember { parent, kind, is_one_domain, slot_state: Arc::clone(&slot_state) };
        registry.members.insert(id, member);
        Ok((id, slot_state))
    }

    pub(super) fn emit(&self, path: &ActorPath, generation: u64, kind: EventKind) {
        let at = self.environment.clock.monotonic();
        // The send fails if there are no subscribers, which is the usual case.
        drop(self.events.send(Event { path: path.clone(), generation, at, kind }));
    }

    fn find(&self, path: &ActorPath) -> Result<(u64, Kind), TreeError> {
        let registry = self.registry.lock();
        let id = registry.by_path.get(path).copied();
        let found = id.and_then(|id| Some((id, registry.members.get(&id)?.kind)));
        found.ok_or_else(|| TreeError::Unknown { path: path.clone() })
    }

    fn status(&self) -> Option<TreeStatus> {
        let now = self.environment.clock.monotonic();
        // Hold the lock only to copy the list, because the control thread needs it too.
        let members: Vec<_> = {
            let registry = self.registry.lock();
            let all = registry.members.iter();
            all.map(|(id, it)| (*id, it.parent, it.kind, Arc::clone(&it.slot_state))).collect()
        };
        let mut below: HashMap<u64, Vec<TreeStatus>> = HashMap::new();
        // Build the status from the leaves up. Children have greater ids than their parents, so descending order visits
        // every child before its parent.
        for (id, parent, kind, slot) in members.into_iter().rev() {
            let lifecycle = slot.lifecycle().clone();
            let mut children = below.remove(&id).unwrap_or_default();
            children.reverse();
            let status = TreeStatus {
                path: slot.path.clone(),
                kind,
                state: lifecycle.state,
                generation: lifecycle.generation,
                restarts: lifecycle.restarts,
                last_exit: lifecycle.last_exit.map(|exit| *exit),
                uptime: lifecycle.started_at.map(|at| now.saturating_sub(at)),
                in_flight: slot.in_flight(),
                refused: slot.refused(),
                children,
            };
            match parent {
                Some(parent) => below.entry(parent).or_default().push(status),
                None => return Some(status),
            }
        }
        None
    }
}

impl fmt::Debug for SharedSupervisionTreeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedSupervisionTreeState")
    }
}

/// Inspects and controls a running tree, from any thread. Cheap to clone. Dropping it does not stop the tree.
#[derive(Clone, Debug)]
pub struct TreeHandle {
    pub(super) shared: Arc<SharedSupervisionTreeState>,
}

impl TreeHandle {
    /// Returns a snapshot of the whole tree. This works even if the control thread hangs.
    pub fn status(&self) -> TreeStatus {
        self.shared.status().expect("a tree has a root, and the root is never removed")
    }

    /// Returns the state of the actor or supervisor at `path`, or `None` if there is none. This works even if the
    /// control thread hangs.
    pub fn state(&self, path: &ActorPath) -> Option<State> {
        let registry = self.shared.registry.lock();
        let member = registry.members.get(registry.by_path.get(path)?)?;
        Some(member.slot_state.lifecycle().state.clone())
    }

    /// Returns each actor's shard number by path. Actors on the control thread are omitted.
    pub fn shards(&self) -> HashMap<String, u32> {
        let registry = self.shared.registry.lock();
        let on_shard = |slot: &Arc<UntypedActorSlot>| Some((*slot.shard.get()?, slot.path.clone()));
        registry.all().filter_map(on_shard).map(|(shard, path)| (path.to_string(), shard)).collect()
    }

    /// Returns the exit and restart counts so far. This works even if the control thread hangs.
    pub fn tally(&self) -> Tally {
        self.shared.tally.lock().clone()
    }

    /// Returns the root of the subtree that is quarantined together with `path`. For an actor whose siblings depend on
    /// one another, that is its supervisor. Otherwise it is `path` itself.
    pub fn fault_domain(&self, path: &ActorPath) -> ActorPath {
        let registry = self.shared.registry.lock();
        let member = |id: &u64| registry.members.get(id);
        let above = registry
            .by_path
            .get(path)
            .and_then(member)
            .filter(|member| member.kind == Kind::Actor)
            .and_then(|member| member.parent)
            .and_then(|parent| member(&parent))
            .filter(|parent| parent.is_one_domain);
        above.map_or_else(|| path.clone(), |parent| parent.slot_state.path.clone())
    }

    /// Subscribes to all future events. A subscriber that lags loses the oldest events, and is told how many.
    pub fn subscribe(&self) -> broadcast::Receiver<Event> {
        self.shared.events.subscribe()
    }

    /// Finds a supervisor, to add children to it.
    ///
    /// # Errors
    /// Fails if there is no supervisor at this path.
    pub fn supervisor(&self, path: &ActorPath) -> Result<Supervisor, TreeError> {
        let (id, kind) = self.shared.find(path)?;
        if kind == Kind::Actor {
            let path = path.clone();
            let state = "an actor".to_owned();
            return Err(TreeError::NotNow { path, verb: "add a child to", state });
        }
        Ok(Supervisor {
            shared: Arc::clone(&self.shared),
            id,
            path: path.clone(),
            adds_vital: false,
        })
    }

    /// Stops the actor or supervisor at `path`, waits for it to exit, and removes it.
    ///
    /// # Errors
    /// Fails if there is nothing at this path, or if the path is the root.
    pub async fn remove(&self, path: &ActorPath) -> Result<(), TreeError> {
        self.command(path, |id, done| SupervisionTreeCommand::Remove { id, done }).await
    }

    /// Injects a fault into an actor, within its own task.
    ///
    /// # Errors
    /// Fails if there is no live actor at this path.
    pub async fn inject(&self, path: &ActorPath, fault: Fault) -> Result<(), TreeError> {
        self.command(path, |id, done| SupervisionTreeCommand::Inject { id, fault, done }).await
    }

    /// Restarts the actor or supervisor at `path`, together with its dependents. This does not count as a crash.
    /// Returns once the restart has begun.
    ///
    /// # Errors
    /// Fails if there is nothing at this path, or if the actor or supervisor is quarantined or stopping.
    pub async fn restart(&self, path: &ActorPath) -> Result<(), TreeError> {
        self.command(path, |id, done| SupervisionTreeCommand::Restart { id, done }).await
    }

    /// Quarantines the fault domain of `path`, which stops it and rejects its callers from now on.
    ///
    /// # Errors
    /// Fails if there is nothing at this path.
    pub async fn quarantine(
        &self,
        path: &ActorPath,
        reason: impl Into<String>,
    ) -> Result<(), TreeError> {
        let reason = reason.into();
        self.command(path, |id, done| SupervisionTreeCommand::Quarantine { id, reason, done }).await
    }

    /// Releases the fault domain of this path from quarantine.
    ///
    /// # Errors
    /// Fails if there is nothing at this path, or if its fault domain is not quarantined.
    pub async fn release(&self, path: &ActorPath) -> Result<(), TreeError> {
        self.command(path, |id, done| SupervisionTreeCommand::Release { id, done }).await
    }

    /// Returns named weak references to the tree's resources, for leak checks. Each resource must be freed once the
    /// tree has stopped and its handles are dropped.
    pub fn traces(&self) -> Vec<(&'static str, Weak<dyn Any + Send + Sync>)> {
        let shared = Arc::downgrade(&self.shared);
        let watchdog = self.shared.watchdog.lock().clone();
        vec![("the supervision tree", shared), ("the watchdog's thread", watchdog)]
    }

    /// Waits until each of the tree's initial actors and supervisors has either started once or been quarantined.
    ///
    /// # Errors
    /// Fails if the root supervisor gives up first.
    pub async fn ready(&self) -> Result<(), Escalation> {
        match self.wait_for_phase(|phase| *phase != TreePhase::Starting).await {
            TreePhase::Stopped(outcome) => outcome,
            TreePhase::Starting | TreePhase::Up => Ok(()),
        }
    }

    /// Stops the tree and waits for it to exit. Children are stopped gracefully in reverse order. A child that does not
    /// stop is aborted, and then abandoned with its thread.
    ///
    /// # Errors
    /// Fails if the root supervisor has already given up.
    pub async fn shutdown(&self) -> Result<(), Escalation> {
        self.shared.inbox.send(SupervisionTreeMessage::Command(SupervisionTreeCommand::Shutdown));
        self.outcome().await
    }

    /// Waits for the tree to stop.
    ///
    /// # Errors
    /// Fails if the tree stopped because the root supervisor gave up.
    pub async fn outcome(&self) -> Result<(), Escalation> {
        match self.wait_for_phase(|phase| matches!(phase, TreePhase::Stopped(_))).await {
            TreePhase::Stopped(outcome) => outcome,
            TreePhase::Starting | TreePhase::Up => unreachable!("the tree has stopped"),
        }
    }

    async fn wait_for_phase(&self, predicate: impl FnMut(&TreePhase) -> bool) -> TreePhase {
        let mut stages = self.shared.phase.subscribe();
        let phase = stages.wait_for(predicate).await;
        phase.expect("this handle keeps the sender alive").clone()
    }

    async fn command(
        &self,
        path: &ActorPath,
        make: impl FnOnce(u64, oneshot::Sender<Result<(), TreeError>>) -> SupervisionTreeCommand,
    ) -> Result<(), TreeError> {
        let (id, _) = self.shared.find(path)?;
        let (done, response) = oneshot::channel();
        self.shared.inbox.send(SupervisionTreeMessage::Command(make(id, done)));
        tokio::select! {
            biased;
            response = response => response.unwrap_or(Err(TreeError::Ended)),
            _ = self.outcome() => Err(TreeError::Ended),
        }
    }
}
