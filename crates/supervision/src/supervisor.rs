//! Builds the supervision tree from supervisors and their children.

use super::exit::install_hook;
use super::hosted;
use super::instance::{self, ChildActorRunner, Factory};
use super::run::{SupervisionTree, SupervisionTreeCommand, SupervisionTreeMessage};
use super::slot::ActorSlot;
use super::tree::SharedSupervisionTreeState;
use super::{
    ActorEnv, ActorPath, ActorRef, ActorThread, Child, ChildSpec, Hosted, HostedContext, Kind,
    SupervisorSpec, TreeError, TreeHandle,
};
use actix::{Actor, Context};
use duramen_model::{Clock, SystemClock};
use duramen_observe::{CrashSink, Hub, HubLimits};
use slog::{Discard, Logger, o};
use std::sync::Arc;

/// The external dependencies of a supervision tree, such as its clock and logger.
#[derive(Clone, Debug)]
pub struct Environment {
    /// The clock for backoffs and restart windows.
    pub clock: Arc<dyn Clock>,
    /// Seeds the jitter of backoffs.
    pub seed: u64,
    /// The logger for exits and their consequences, each of which is logged once.
    pub logger: Logger,
    /// Records every actor's messages.
    pub hub: Arc<Hub>,
    /// Receives the crash reports.
    pub crashes: Option<Arc<dyn CrashSink>>,
}

impl Default for Environment {
    /// Uses the system clock and a fixed seed, and discards logs and crash reports.
    fn default() -> Self {
        let logger = Logger::root(Discard, o!());
        let hub = Hub::new(logger.clone(), None, HubLimits::default());
        Self { clock: Arc::new(SystemClock::new()), seed: 0, logger, hub, crashes: None }
    }
}

/// A handle for adding children to a supervisor, before or after the tree has started. A new child starts immediately
/// if its supervisor is running. The handle is cheap to clone.
#[derive(Clone, Debug)]
pub struct Supervisor {
    pub(super) shared: Arc<SharedSupervisionTreeState>,
    pub(super) id: u64,
    pub(super) path: ActorPath,
    /// Whether children added through this handle are vital: the supervisor escalates instead of quarantining them.
    pub(super) adds_vital: bool,
}

impl Supervisor {
    /// Creates the root of a new tree, without starting it.
    pub fn new(spec: SupervisorSpec, environment: Environment) -> Self {
        let shared = SharedSupervisionTreeState::new(environment);
        let path = ActorPath::root(&spec.name);
        let (id, slot_state) = shared
            .register(&path, None, Kind::Supervisor, spec.is_one_domain())
            .expect("the first name is free");
        let parent = None;
        let spec = Box::new(spec);
        let is_vital = false;
        let command =
            SupervisionTreeCommand::AddSupervisor { id, parent, spec, slot_state, is_vital };
        shared.inbox.send(SupervisionTreeMessage::Command(command));
        Self { shared, id, path, adds_vital: false }
    }

    /// Returns a handle to this supervisor that adds vital children. When a vital child exceeds the restart limit, the
    /// supervisor escalates, even if it quarantines its other children.
    #[must_use]
    pub fn vital(&self) -> Self {
        Self { adds_vital: true, ..self.clone() }
    }

    /// Adds a supervisor below this one.
    ///
    /// # Panics
    /// Panics if this supervisor already has a child with that name. See [`Supervisor::try_supervisor`].
    pub fn supervisor(&self, spec: SupervisorSpec) -> Self {
        self.try_supervisor(spec).expect("a supervisor's children have unique names")
    }

    /// Adds a supervisor below this one.
    ///
    /// # Errors
    /// Fails if this supervisor already has a child with that name.
    pub fn try_supervisor(&self, spec: SupervisorSpec) -> Result<Self, TreeError> {
        let path = self.path.child(&spec.name);
        let parent = Some(self.id);
        let (id, slot_state) =
            self.shared.register(&path, parent, Kind::Supervisor, spec.is_one_domain())?;
        let spec = Box::new(spec);
        self.shared.inbox.send(SupervisionTreeMessage::Command(
            SupervisionTreeCommand::AddSupervisor {
                id,
                parent,
                spec,
                slot_state,
                is_vital: self.adds_vital,
            },
        ));
        Ok(Self { shared: Arc::clone(&self.shared), id, path, adds_vital: false })
    }

    /// Adds an actor. `factory` is called on `thread` at each start; a panic in it
    /// counts as a crash. It must not block longer than the child's `hang_after`.
    ///
    /// # Panics
    /// Panics if this supervisor already has a child with that name. See [`Supervisor::try_child`].
    pub fn child<A: Actor<Context = Context<A>>>(
        &self,
        spec: ChildSpec,
        thread: ActorThread,
        factory: impl Fn(&mut Context<A>, ActorEnv<A>) -> A + Send + Sync + 'static,
    ) -> ActorRef<A> {
        self.try_child(spec, thread, factory).expect("a supervisor's children have unique names")
    }

    /// Adds an actor like [`Supervisor::child`], but returns an error instead of panicking.
    ///
    /// # Errors
    /// Fails if this supervisor already has a child with that name.
    pub fn try_child<A: Actor<Context = Context<A>>>(
        &self,
        spec: ChildSpec,
        thread: ActorThread,
        factory: impl Fn(&mut Context<A>, ActorEnv<A>) -> A + Send + Sync + 'static,
    ) -> Result<ActorRef<A>, TreeError> {
        let launch = move |env, control| instance::launch(control, |context| factory(context, env));
        self.add_actor(spec, thread, Arc::new(launch))
    }

    /// Like [`Supervisor::try_child`], for an actor that shares a mailbox with the others of its type on `thread`.
    ///
    /// # Errors
    /// Fails if this supervisor already has a child with that name.
    pub fn try_hosted_child<A: Hosted>(
        &self,
        spec: ChildSpec,
        thread: ActorThread,
        factory: impl Fn(&mut HostedContext<A>, ActorEnv<A>) -> A + Send + Sync + 'static,
    ) -> Result<ActorRef<A>, TreeError> {
        let launch = move |env, control| hosted::launch(env, control, &factory);
        self.add_actor(spec, thread, Arc::new(launch))
    }

    fn add_actor<A: Child>(
        &self,
        spec: ChildSpec,
        thread: ActorThread,
        factory: Arc<Factory<A>>,
    ) -> Result<ActorRef<A>, TreeError> {
        let path = self.path.child(&spec.name);
        let parent = self.id;
        let (id, slot_state) = self.shared.register(&path, Some(parent), Kind::Actor, false)?;
        if let ActorThread::Shard(shard) = &thread {
            slot_state.shard.get_or_init(|| shard.number());
        }
        let slot = ActorSlot::<A>::new(Arc::clone(&slot_state), spec.admission);
        let actor = ActorRef::new(Arc::clone(&slot));
        let mailbox_len_max = spec.mailbox_len_max;
        let runner = ChildActorRunner { slot, mailbox_len_max, thread, factory };
        let spec = Box::new(spec);
        let runner = Box::new(runner);
        let is_vital = self.adds_vital;
        let command =
            SupervisionTreeCommand::AddActor { id, parent, spec, slot_state, runner, is_vital };
        self.shared.inbox.send(SupervisionTreeMessage::Command(command));
        Ok(actor)
    }

    /// Returns the supervisor's path.
    pub fn path(&self) -> &ActorPath {
        &self.path
    }

    /// Returns a handle to the tree. This also works before the tree has started.
    pub fn handle(&self) -> TreeHandle {
        TreeHandle { shared: Arc::clone(&self.shared) }
    }

    /// Starts the whole tree on the current thread's actix system. The current thread becomes the control thread.
    ///
    /// # Panics
    /// Panics if the tree was already started, or if there is no actix system on this thread.
    #[allow(clippy::disallowed_methods, reason = "the tree itself")]
    pub fn start(&self) -> TreeHandle {
        install_hook();
        let inbox_receiver =
            self.shared.inbox_receiver.lock().take().expect("a tree is started once");
        actix_rt::spawn(SupervisionTree::new(Arc::clone(&self.shared), inbox_receiver).run());
        self.handle()
    }
}
