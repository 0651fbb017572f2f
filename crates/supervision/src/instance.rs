//! One instance of an actor, from the factory call to the report of its exit.
//!
//! The actor's context is driven by our own future instead of actix's `start`. This lets us catch a panic with its
//! reason, and abort an actor. The future owns an `ReportActorExitOnDrop`, whose destructor reports the exit to the supervision
//! tree, so no exit goes unreported.

use super::address::{AddressOf, Child};
use super::control::{InstanceControl, SupervisorToActorCommand};
use super::env::ActorEnv;
use super::exit::contain;
use super::run::{SupervisionTreeMessage, TreeInboxSender};
use super::shard::{ActorThread, Shard};
use super::slot::{ActorSlot, InFlightRequests, RunningActorHandles, run_as};
use super::{ActorRef, ExitReason};
use actix::dev::ContextFut;
use actix::{Actor, ActorContext, AsyncContext, Context};
use duramen_observe::hang::HangSignal;
use duramen_observe::{CurrentActorMessage, MailboxLengthCounter, Reading, Recorder};
use futures_channel::mpsc;
use parking_lot::Mutex;
use slog::{Logger, o};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use tokio::sync::oneshot;

/// The state of an actor instance that both the instance and the supervision tree write to.
pub(super) struct SharedActorInstanceState {
    pub(super) account: Arc<InFlightRequests>,
    // `reason` and `final_stats` are boxed to save memory, because they stay empty until the instance exits.
    reason: Mutex<Option<Box<ExitReason>>>,
    final_stats: Mutex<Option<Box<ActorStatsAtExit>>>,
}

/// A snapshot of an actor instance's statistics for the crash report. The live statistics are cleared when it exits.
#[derive(Debug, Clone, Default)]
pub(super) struct ActorStatsAtExit {
    pub(super) reading: Reading,
    pub(super) in_flight: usize,
}

impl SharedActorInstanceState {
    /// Records the exit reason, unless one is already recorded.
    pub(super) fn set_reason(&self, reason: ExitReason) {
        self.reason.lock().get_or_insert_with(|| Box::new(reason));
    }

    /// Saves the actor's current statistics as its statistics at exit. Only the first call has an effect.
    pub(super) fn save_final_stats(&self, recorder: &Recorder) {
        self.final_stats.lock().get_or_insert_with(|| {
            let reading = recorder.reading();
            let in_flight = self.account.in_flight();
            Box::new(ActorStatsAtExit { reading, in_flight })
        });
    }

    pub(super) fn final_stats(&self) -> Option<ActorStatsAtExit> {
        self.final_stats.lock().as_deref().cloned()
    }

    fn reason(&self) -> ExitReason {
        self.reason.lock().as_deref().cloned().unwrap_or(ExitReason::Killed)
    }
}

/// Counters from which other threads can tell whether an actor is making progress or hangs.
#[derive(Default)]
pub(super) struct ActorLivenessCounters {
    pub(super) last_acked_ping: AtomicU64,
    pub(super) polls: AtomicU64,
    pub(super) hosted_calls: AtomicU64,
    pub(super) in_poll: AtomicBool,
    pub(super) thread_polls: Arc<AtomicU64>,
}

impl ActorLivenessCounters {
    fn enter(&self) -> PollInProgressGuard<'_> {
        self.count_in(&self.polls)
    }

    pub(super) fn enter_hosted_call(&self) -> PollInProgressGuard<'_> {
        self.count_in(&self.hosted_calls)
    }

    fn count_in(&self, counter: &AtomicU64) -> PollInProgressGuard<'_> {
        counter.fetch_add(1, Ordering::AcqRel);
        self.thread_polls.fetch_add(1, Ordering::AcqRel);
        self.in_poll.store(true, Ordering::Release);
        PollInProgressGuard { progress: self }
    }
}

pub(super) struct PollInProgressGuard<'a> {
    progress: &'a ActorLivenessCounters,
}

impl Drop for PollInProgressGuard<'_> {
    fn drop(&mut self) {
        self.progress.in_poll.store(false, Ordering::Release);
    }
}

/// The handle through which the supervision tree controls a running actor instance.
pub(super) struct ActorInstanceHandle {
    pub(super) generation: u64,
    pub(super) control: mpsc::UnboundedSender<SupervisorToActorCommand>,
    pub(super) kill: Option<oneshot::Sender<()>>,
    pub(super) state: Arc<SharedActorInstanceState>,
    pub(super) progress: Arc<ActorLivenessCounters>,
    /// The thread that the instance runs on, if that thread can be abandoned.
    pub(super) thread: Option<(Arc<Shard>, u64)>,
}

/// A type-erased child that the tree can start.
pub(super) trait StartableChildActor: Send {
    /// Starts an instance of the child. The instance's exit is reported to `inbox`.
    fn start(
        &self,
        id: u64,
        generation: u64,
        inbox: &TreeInboxSender,
        logger: &Logger,
    ) -> ActorInstanceHandle;
    /// Stops routing messages from the actor's references to the instance with this generation.
    fn retract(&self, generation: u64);
}

/// An actor together with its context.
pub(super) trait RunningActor {
    /// Runs other actors' code that has to come before [`RunningActor::poll`].
    fn before_poll(&self) {}
    /// Runs the actor until it has stopped.
    fn poll(&mut self, cx: &mut std::task::Context<'_>) -> Poll<()>;
    /// Stops the actor without calling its hooks.
    fn terminate(&mut self);
}

impl<A: Actor<Context = Context<A>>> RunningActor for ContextFut<A, Context<A>> {
    fn poll(&mut self, cx: &mut std::task::Context<'_>) -> Poll<()> {
        Future::poll(Pin::new(self), cx)
    }

    fn terminate(&mut self) {
        self.ctx().terminate();
    }
}

/// A new instance, and its address.
pub(super) type Launched<A> = (AddressOf<A>, Box<dyn RunningActor>);
pub(super) type Factory<A> = dyn Fn(ActorEnv<A>, InstanceControl) -> Launched<A> + Send + Sync;

/// Builds an instance that has a mailbox of its own.
pub(super) fn launch<A: Actor<Context = Context<A>>>(
    control: InstanceControl,
    build: impl FnOnce(&mut Context<A>) -> A,
) -> Launched<A> {
    let mut context = Context::<A>::new();
    let commands = control.attach::<A>(&mut context);
    context.spawn(commands);
    let actor = build(&mut context);
    (context.address(), Box::new(context.into_future(actor)))
}

/// The `StartableChildActor` for actors of type `A`.
pub(super) struct ChildActorRunner<A: Child> {
    pub(super) slot: Arc<ActorSlot<A>>,
    pub(super) mailbox_len_max: usize,
    pub(super) thread: ActorThread,
    pub(super) factory: Arc<Factory<A>>,
}

impl<A: Child> StartableChildActor for ChildActorRunner<A> {
    #[allow(clippy::disallowed_methods, reason = "an actor, whose exit the tree is told")]
    fn start(
        &self,
        id: u64,
        generation: u64,
        inbox: &TreeInboxSender,
        logger: &Logger,
    ) -> ActorInstanceHandle {
        let host = match &self.thread {
            ActorThread::Control => None,
            ActorThread::Shard(shard) => Some((Arc::clone(shard), shard.current())),
        };
        let polls = match &host {
            None => Arc::default(),
            Some((shard, _)) => shard.polls(),
        };
        let state = Arc::new(SharedActorInstanceState {
            account: InFlightRequests::open(),
            reason: Mutex::new(None),
            final_stats: Mutex::new(None),
        });
        let progress = Arc::new(ActorLivenessCounters {
            thread_polls: polls,
            ..ActorLivenessCounters::default()
        });
        // Avoid tokio's channel here. It preallocates room for 32 messages, which wastes memory with many idle actors.
        let (control, received) = mpsc::unbounded();
        let (kill, killed) = oneshot::channel();
        let init = Box::new(ActorInstanceStartArgs {
            exit_guard: ReportActorExitOnDrop {
                id,
                generation,
                slot: Arc::clone(&self.slot),
                state: Arc::clone(&state),
                inbox: inbox.clone(),
            },
            mailbox: MailboxLengthCounter::for_new_incarnation(self.slot.state.recorder()),
            control: received,
            killed,
            progress: Arc::clone(&progress),
            factory: Arc::clone(&self.factory),
            mailbox_len_max: self.mailbox_len_max,
            logger: logger
                .new(o!("actor" => self.slot.state.path.clone(), "generation" => generation)),
        });
        let thread = match host {
            None => {
                actix_rt::spawn(init.run());
                None
            }
            Some((shard, (thread, handle))) => {
                // The exit is reported even if the thread has died, because dropping the closure drops the exit guard.
                handle.spawn_fn(move || {
                    actix_rt::spawn(init.run());
                });
                Some((shard, thread))
            }
        };
        ActorInstanceHandle { generation, control, kill: Some(kill), state, progress, thread }
    }

    fn retract(&self, generation: u64) {
        self.slot.retract(generation);
    }
}

/// Reports the instance's exit to the tree when dropped.
struct ReportActorExitOnDrop<A: Child> {
    id: u64,
    generation: u64,
    slot: Arc<ActorSlot<A>>,
    state: Arc<SharedActorInstanceState>,
    inbox: TreeInboxSender,
}

impl<A: Child> Drop for ReportActorExitOnDrop<A> {
    fn drop(&mut self) {
        self.slot.retract(self.generation);
        self.state.account.close();
        self.inbox.send(SupervisionTreeMessage::Exited {
            id: self.id,
            generation: self.generation,
            reason: self.state.reason(),
        });
    }
}

/// Everything that an instance needs to start. It is sent to the instance's thread.
struct ActorInstanceStartArgs<A: Child> {
    exit_guard: ReportActorExitOnDrop<A>,
    mailbox: Arc<MailboxLengthCounter>,
    control: mpsc::UnboundedReceiver<SupervisorToActorCommand>,
    killed: oneshot::Receiver<()>,
    progress: Arc<ActorLivenessCounters>,
    factory: Arc<Factory<A>>,
    mailbox_len_max: usize,
    logger: Logger,
}

impl<A: Child> ActorInstanceStartArgs<A> {
    /// Runs the actor instance. To save memory, `self` is boxed and consumed before the first `await`. The future of an
    /// `async fn` reserves space for its arguments for as long as it exists.
    async fn run(self: Box<Self>) {
        // Use `let ... else` rather than `if let`. With `if let`, the compiler would reserve space for two `ActorInstanceFuture`
        // values in this future, which wastes memory for every actor.
        let Some(instance) = self.begin() else { return };
        instance.await;
    }

    /// Builds the actor, or returns `None` if that fails. The exit guard is dropped last, after the rest of the
    /// instance.
    fn begin(self) -> Option<ActorInstanceFuture<A>> {
        let Self {
            exit_guard,
            mailbox,
            control,
            killed,
            progress,
            factory,
            mailbox_len_max,
            logger,
        } = self;
        let state = Arc::clone(&exit_guard.state);
        let control = InstanceControl {
            commands: control,
            progress: Arc::clone(&progress),
            account: Arc::clone(&state.account),
            admission: exit_guard.slot.admission,
            mailbox_len_max,
        };
        let env = ActorEnv {
            me: ActorRef::new(Arc::clone(&exit_guard.slot)),
            generation: exit_guard.generation,
            state: Arc::clone(&state),
            mailbox: Arc::clone(&mailbox),
            clock: Arc::clone(&exit_guard.slot.state.clock),
            logger,
        };
        let built = contain(|| {
            let _run = run_as(state.account.instance_id());
            let _scope = duramen_observe::enter(CurrentActorMessage::of_actor(
                exit_guard.slot.state.recorder().path(),
            ));
            let _in = progress.enter();
            factory(env, control)
        });
        match built {
            Err(reason) => {
                state.set_reason(reason);
                None
            }
            Ok((addr, actor)) => {
                let generation = exit_guard.generation;
                let account = Arc::clone(&state.account);
                exit_guard.slot.publish(RunningActorHandles {
                    generation,
                    addr,
                    account,
                    mailbox,
                    hang_signal: HangSignal::current(),
                });
                let actor = Some(actor);
                let killed = Some(killed);
                Some(ActorInstanceFuture {
                    actor,
                    killed,
                    progress,
                    has_started: false,
                    exit_guard,
                })
            }
        }
    }
}

/// The future that drives an actor. It completes once the actor has been dropped.
struct ActorInstanceFuture<A: Child> {
    actor: Option<Box<dyn RunningActor>>,
    killed: Option<oneshot::Receiver<()>>,
    progress: Arc<ActorLivenessCounters>,
    has_started: bool,
    /// The guard that reports the exit. It must be the last field, so that it is dropped after the actor.
    exit_guard: ReportActorExitOnDrop<A>,
}

impl<A: Child> ActorInstanceFuture<A> {
    fn exit_with(&mut self, reason: ExitReason) -> Poll<()> {
        let reason = self.drop_actor(reason);
        self.exit_guard.state.set_reason(reason);
        Poll::Ready(())
    }

    fn is_killed(&mut self, cx: &mut std::task::Context<'_>) -> bool {
        let Some(killed) = &mut self.killed else { return false };
        match Pin::new(killed).poll(cx) {
            Poll::Pending => false,
            Poll::Ready(Ok(())) => true,
            Poll::Ready(Err(_)) => {
                self.killed = None;
                false
            }
        }
    }

    /// Drops the actor. After a crash, its `stopping` and `stopped` hooks are not called, because its state may be
    /// inconsistent.
    fn drop_actor(&mut self, reason: ExitReason) -> ExitReason {
        let Some(mut actor) = self.actor.take() else { return reason };
        self.exit_guard.state.save_final_stats(self.exit_guard.slot.state.recorder());
        let dropped = contain(|| {
            if reason.is_crash() {
                actor.terminate();
            }
            drop(actor);
        });
        match dropped {
            Err(second) if !reason.is_crash() => second,
            _ => reason,
        }
    }
}

impl<A: Child> Future for ActorInstanceFuture<A> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut std::task::Context<'_>) -> Poll<()> {
        let this = &mut *self;
        this.actor.iter().for_each(|actor| actor.before_poll());
        let _run = run_as(this.exit_guard.state.account.instance_id());
        let _scope = duramen_observe::enter(CurrentActorMessage::of_actor(
            this.exit_guard.slot.state.recorder().path(),
        ));
        let progress = Arc::clone(&this.progress);
        let _in = progress.enter();
        if this.is_killed(cx) {
            return this.exit_with(ExitReason::Killed);
        }
        let Some(actor) = &mut this.actor else { return this.exit_with(ExitReason::Killed) };
        match contain(|| actor.poll(cx)) {
            Ok(Poll::Ready(())) => this.exit_with(ExitReason::Normal),
            Err(reason) => this.exit_with(reason),
            Ok(Poll::Pending) => {
                if !this.has_started {
                    this.has_started = true;
                    let id = this.exit_guard.id;
                    let generation = this.exit_guard.generation;
                    this.exit_guard.inbox.send(SupervisionTreeMessage::Started { id, generation });
                }
                Poll::Pending
            }
        }
    }
}

impl<A: Child> Drop for ActorInstanceFuture<A> {
    fn drop(&mut self) {
        if self.actor.is_some() {
            // The thread is exiting while the actor is still alive.
            let reason = self.drop_actor(ExitReason::Killed);
            self.exit_guard.state.set_reason(reason);
        }
    }
}
