//! The compactor actor. It queues the compaction runs of all replicas on a node and executes them one at a time, each
//! on a thread of its own.
//!
//! A replica gets exactly one result for every `QueuePass` that it sends. Normally that is the outcome of the
//! compaction run. If the actor stops before the run has begun, the reply channel is closed instead, and the replica
//! decides when to retry.

use super::log::history::compaction_run::CompactionRunTask;
use actix::prelude::*;
use duramen_history::CompactionRunOutcome;
use duramen_observe::{Mail, MailLoad, Recorder, Stamp};
use duramen_supervision::{
    ActorEnv, ActorRef, ActorThread, Admission, ChildSpec, ExitReason, InstanceAddr, Reply,
    Supervisor, contain, mail, receives,
};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, OnceLock};
use tokio::sync::OwnedMutexGuard;

/// The maximum number of queued or active compaction runs. Each replica has at most one.
const RUNS_MAX: usize = 1 << 16;
/// The mailbox capacity, which leaves room for one [`CancelPass`] per compaction run.
const MAILBOX_LEN_MAX: usize = 2 * RUNS_MAX;
/// The niceness of the compaction thread, relative to the threads that serve clients.
const NICENESS: i32 = 5;

/// Returns the compactor's restart policy, which is to always restart. A restart loses the queued compaction runs, but
/// the replicas request them again.
fn spec() -> ChildSpec {
    ChildSpec {
        admission: Admission { messages_max: RUNS_MAX, bytes_max: usize::MAX },
        mailbox_len_max: MAILBOX_LEN_MAX,
        ..ChildSpec::new("compactor")
    }
}

/// A handle to the node's compactor. It stays valid when the actor restarts.
#[derive(Debug)]
pub struct Compactor {
    pub actor: ActorRef<CompactorActor>,
    shared: Arc<SharedCompactorState>,
}

impl Compactor {
    /// Adds the actor below `root`. Call this before the partitions are added, so that it starts before them and stops
    /// after them.
    pub fn spawn(root: &Supervisor) -> Self {
        let shared = Arc::<SharedCompactorState>::default();
        let actor_state = Arc::clone(&shared);
        let actor = root.child(spec(), ActorThread::Control, move |_, env| {
            CompactorActor::new(env, Arc::clone(&actor_state))
        });
        Self { actor, shared }
    }

    /// Describes the active compaction run for `duramen ps`.
    pub fn activity(&self) -> Option<String> {
        let partition = self.shared.running_partition.lock().clone()?;
        Some(format!("compacts {partition}"))
    }
}

/// The compactor's state that survives a restart of the actor. A compaction thread may keep running across a restart.
#[derive(Debug, Default)]
struct SharedCompactorState {
    /// A compaction thread holds this lock until it has stopped writing. A new incarnation waits for the same lock, so
    /// its runs never overlap with a run of an earlier incarnation.
    run_lock: Arc<tokio::sync::Mutex<()>>,
    running_partition: Mutex<Option<String>>,
    /// Records the compaction runs for debugging, under the path `compactor/passes`.
    recorder: OnceLock<Arc<Recorder>>,
    /// Whether a panic in a compaction run has crashed the actor before. See [`PassPanicked`].
    has_reported_panic: AtomicBool,
}

/// Requests a compaction run. The reply is sent only after the run has stopped writing to the replica's files.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct QueuePass {
    pub task: CompactionRunTask,
    pub reply: Reply<CompactionRunOutcome>,
}

/// Cancels a compaction run that is still queued. A run that has begun needs no message, because it polls its cancel
/// flag.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct CancelPass {
    /// Identifies the compaction run by its [`CompactionRunTask::cancel`] flag, which the sender has already set.
    pub cancel: Arc<AtomicBool>,
}

/// A compaction run has panicked, and its replica has been notified of the failure.
///
/// The first such panic on a node crashes the actor, so that a crash report is written. Later panics do not crash it.
/// Otherwise a few replicas with bad data could exhaust the restart limit, and stop compaction for all replicas.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct PassPanicked {
    exit: ExitReason,
}

pub struct CompactorActor {
    env: ActorEnv<Self>,
    shared: Arc<SharedCompactorState>,
    recorder: Arc<Recorder>,
    /// The queued runs. Each entry holds a permit, so [`RUNS_MAX`] limits the length.
    queue: VecDeque<QueuePass>,
    is_waiting_for_run_lock: bool,
    /// The cancel flag of the latest compaction run since the actor started.
    last_cancel: Option<Arc<AtomicBool>>,
}

impl CompactorActor {
    fn new(env: ActorEnv<Self>, shared: Arc<SharedCompactorState>) -> Self {
        let recorder = Arc::clone(shared.recorder.get_or_init(|| env.recorder().below("passes")));
        Self {
            env,
            shared,
            recorder,
            queue: VecDeque::new(),
            is_waiting_for_run_lock: false,
            last_cancel: None,
        }
    }

    /// Starts the next queued compaction run as soon as no other run is active.
    fn schedule_next(&mut self, context: &mut Context<Self>) {
        if self.is_waiting_for_run_lock || self.queue.is_empty() {
            return;
        }
        self.is_waiting_for_run_lock = true;
        let locked = Arc::clone(&self.shared.run_lock).lock_owned().into_actor(self);
        context.spawn(locked.map(|run_guard, actor, context| {
            actor.is_waiting_for_run_lock = false;
            actor.start_next(run_guard, context);
            actor.schedule_next(context);
        }));
    }

    fn start_next(&mut self, run_guard: OwnedMutexGuard<()>, context: &Context<Self>) {
        // Spawn a thread even if the replica's log actor has stopped and there is nothing to compact. The task may hold
        // the last references to a deleted partition's files, and closing them must not block this actor.
        let Some(request) = self.queue.pop_front() else { return };
        // The request is sent only after the thread has been spawned, so that a failure to spawn can still be reported
        // through the request's reply.
        let (sender, receiver) = sync_channel::<CompactionThread>(1);
        let started = std::thread::Builder::new().name("duramen-compact".into()).spawn(move || {
            if let Ok(run) = receiver.recv() {
                run.run();
            }
        });
        if let Err(error) = started {
            request.reply.send(request.task.report_spawn_failure(error));
            return;
        }
        self.last_cancel = Some(Arc::clone(&request.task.cancel));
        let run = CompactionThread {
            request,
            run_guard,
            actor: self.env.addr(context),
            shared: Arc::clone(&self.shared),
            recorder: Arc::clone(&self.recorder),
        };
        // The send does not block, because the channel has room, and cannot fail, because the new thread is waiting to
        // receive.
        let _ = sender.send(run);
    }
}

impl Actor for CompactorActor {
    type Context = Context<Self>;
}

impl Drop for CompactorActor {
    /// Cancels the active compaction run and discards the queued ones. The active run's thread still sends its reply,
    /// whereas the reply channels of the queued runs are closed.
    fn drop(&mut self) {
        if let Some(cancel) = &self.last_cancel {
            cancel.store(true, Ordering::SeqCst);
        }
        let tasks: Vec<CompactionRunTask> =
            self.queue.drain(..).map(|request| request.task).collect();
        if !tasks.is_empty() {
            drop_in_background(tasks);
        }
    }
}

impl QueuePass {
    /// Replies that the run was cancelled before it began.
    fn abandon(self) {
        self.reply.send(CompactionRunOutcome::Abandoned { has_changed: false });
        drop_in_background(vec![self.task]);
    }
}

/// Drops tasks on the blocking pool. They may hold the last references to a deleted partition's files, and closing those
/// can block.
fn drop_in_background(tasks: Vec<CompactionRunTask>) {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn_blocking(move || drop(tasks));
    }
}

receives!(CompactorActor: QueuePass, CancelPass, PassPanicked);
mail!(QueuePass, CancelPass, PassPanicked);

impl fmt::Debug for QueuePass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({:?})", Self::NAME, self.task)
    }
}

impl Handler<QueuePass> for CompactorActor {
    type Result = ();

    fn handle(&mut self, request: QueuePass, context: &mut Self::Context) {
        // The `CancelPass` for this request may have arrived first.
        if request.task.cancel.load(Ordering::SeqCst) {
            request.abandon();
            return;
        }
        self.queue.push_back(request);
        self.schedule_next(context);
    }
}

impl Handler<CancelPass> for CompactorActor {
    type Result = ();

    fn handle(&mut self, CancelPass { cancel }: CancelPass, _: &mut Self::Context) {
        let index = self.queue.iter().position(|queued| Arc::ptr_eq(&queued.task.cancel, &cancel));
        if let Some(request) = index.and_then(|index| self.queue.remove(index)) {
            request.abandon();
        }
    }
}

impl Handler<PassPanicked> for CompactorActor {
    type Result = ();

    fn handle(&mut self, PassPanicked { exit }: PassPanicked, context: &mut Self::Context) {
        if !self.shared.has_reported_panic.swap(true, Ordering::Relaxed) {
            self.env.worker_died("pass", exit);
            context.stop();
        }
    }
}

/// The state that a compaction thread owns.
struct CompactionThread {
    request: QueuePass,
    run_guard: OwnedMutexGuard<()>,
    actor: InstanceAddr<CompactorActor>,
    shared: Arc<SharedCompactorState>,
    recorder: Arc<Recorder>,
}

impl CompactionThread {
    /// Executes the compaction run on the calling thread, and replies with its outcome.
    fn run(self) {
        let Self { request: QueuePass { task, reply }, run_guard, actor, shared, recorder } = self;
        // `nice` is per thread only on Linux. A failure is ignored, because compaction works at any priority.
        if cfg!(target_os = "linux") {
            let _ = rustix::process::nice(NICENESS);
        }
        *shared.running_partition.lock() = Some(task.partition.clone());
        let result = contain(|| {
            let stamp = Stamp::now(&**recorder.clock());
            let show = || format!("RunPass({task:?})");
            let _handled = recorder.begin_work(&stamp, "RunPass", MailLoad::default(), show);
            task.run()
        });
        *shared.running_partition.lock() = None;
        match result {
            Ok(outcome) => reply.send(outcome),
            Err(exit) => {
                reply.send(task.report_panic(&exit));
                actor.complete(PassPanicked { exit });
            }
        }
        drop(task);
        drop(run_guard);
    }
}
