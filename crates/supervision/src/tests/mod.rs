//! Tests of the tree on a real actix system, covering what callers see and what happens after each kind of exit. The
//! tests wait for the tree's events instead of sleeping.

mod exits;
mod hangs;
mod hosted;
mod outcomes;
mod trees;

use super::*;
use actix::{Actor, ActorContext, Context, Handler, Message, System};
use duramen_model::Disposition;
use parking_lot::Mutex;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::broadcast;

const LONG: Duration = Duration::from_secs(30);

/// Blocks a thread until the test drops the sending end.
type ThreadBlocker = std::sync::mpsc::Receiver<()>;

fn gate() -> (std::sync::mpsc::Sender<()>, ThreadBlocker) {
    std::sync::mpsc::channel()
}

/// An actor that adds numbers, and misbehaves in various ways on request.
struct Adder {
    sum: u64,
    env: ActorEnv<Adder>,
    owed: Vec<Reply<u64>>,
    on_stop: StopBehavior,
    stops: Arc<Mutex<Vec<String>>>,
}

#[derive(Clone, Copy, PartialEq)]
enum StopBehavior {
    Obey,
    Refuse,
    Panic,
}

impl Actor for Adder {
    type Context = Context<Self>;

    fn stopping(&mut self, _: &mut Self::Context) -> actix::Running {
        match self.on_stop {
            StopBehavior::Refuse => actix::Running::Continue,
            StopBehavior::Obey | StopBehavior::Panic => actix::Running::Stop,
        }
    }

    fn stopped(&mut self, _: &mut Self::Context) {
        self.stops.lock().push(self.env.path().to_string());
        assert!(self.on_stop != StopBehavior::Panic, "panic in stopped");
    }
}

#[derive(Debug)]
enum Ask {
    Add(u64, Reply<u64>),
    /// Keeps the `Reply` without ever sending it.
    Owe(Reply<u64>),
    Panic(Reply<u64>),
    PanicLater(Reply<u64>),
    Block(ThreadBlocker, Reply<u64>),
    /// Makes the actor wait for itself forever.
    Deadlock,
    Fail(&'static str, Disposition),
    /// Blocks, then sends a message to another actor and reports the result. The send must fail on an abandoned thread.
    BlockThenTell(ThreadBlocker, ActorRef<Adder>, std::sync::mpsc::Sender<Result<(), Refused>>),
    Forget,
}

impl Message for Ask {
    type Result = ();
}

mail!(Ask);
receives!(Adder: Ask);

impl Handler<Ask> for Adder {
    type Result = ();

    fn handle(&mut self, ask: Ask, ctx: &mut Self::Context) {
        match ask {
            Ask::Add(amount, reply) => {
                self.sum += amount;
                reply.send(self.sum);
            }
            Ask::Owe(reply) => self.owed.push(reply),
            Ask::Panic(_reply) => panic!("boom in handler"),
            Ask::PanicLater(reply) => {
                use actix::{AsyncContext, WrapFuture};
                let later = async move {
                    tokio::task::yield_now().await;
                    let _reply = reply;
                    panic!("boom in future")
                };
                ctx.spawn(later.into_actor(self));
            }
            Ask::Block(gate, reply) => {
                gate.recv().ok();
                reply.send(0);
            }
            Ask::Deadlock => {
                use actix::{AsyncContext, WrapFuture};
                ctx.wait(std::future::pending::<()>().into_actor(self));
            }
            Ask::Fail(reason, disposition) => {
                self.env.fail(reason, disposition);
                ctx.stop();
            }
            Ask::BlockThenTell(gate, other, outcome) => {
                gate.recv().ok();
                outcome.send(other.complete(Ask::Forget)).ok();
            }
            Ask::Forget => self.owed.clear(),
        }
    }
}

fn adder() -> impl Fn(&mut Context<Adder>, ActorEnv<Adder>) -> Adder + Send + Sync + 'static {
    adder_that(StopBehavior::Obey, Arc::default())
}

fn adder_that(
    on_stop: StopBehavior,
    stops: Arc<Mutex<Vec<String>>>,
) -> impl Fn(&mut Context<Adder>, ActorEnv<Adder>) -> Adder + Send + Sync + 'static {
    move |_, env| Adder { sum: 0, env, owed: Vec::new(), on_stop, stops: Arc::clone(&stops) }
}

fn spec(name: &'static str) -> ChildSpec {
    let backoff =
        Backoff { min: Duration::from_millis(1), max: Duration::from_millis(20), jitter: 0.0 };
    ChildSpec { backoff, shutdown_grace: LONG, hang_after: LONG, ..ChildSpec::new(name) }
}

fn plan(name: &'static str, strategy: Strategy, restarts_max: u32) -> SupervisorSpec {
    SupervisorSpec {
        intensity: Intensity { restarts_max, window: Duration::from_secs(60) },
        ..SupervisorSpec::new(name, strategy, Exhausted::Escalate)
    }
}

fn root(plan: SupervisorSpec) -> Supervisor {
    Supervisor::new(plan, Environment::default())
}

/// A running supervision tree, together with a record of the events that it has emitted.
struct TreeWithEventLog {
    tree: TreeHandle,
    news: broadcast::Receiver<Event>,
    events: Vec<Event>,
}

impl TreeWithEventLog {
    async fn start(root: &Supervisor) -> Self {
        let tree = root.start();
        let mut watched = Self { news: tree.subscribe(), tree, events: Vec::new() };
        watched.tree.ready().await.unwrap();
        watched.catch_up();
        watched
    }

    fn catch_up(&mut self) {
        while let Ok(event) = self.news.try_recv() {
            self.events.push(event);
        }
    }

    /// Waits for the next event about `path` that satisfies `predicate`. Events that earlier calls consumed are ignored.
    async fn until(&mut self, path: &ActorPath, predicate: impl Fn(&Event) -> bool) -> Event {
        let found = async {
            loop {
                let event = self.news.recv().await.unwrap();
                self.events.push(event.clone());
                if event.path == *path && predicate(&event) {
                    return event;
                }
            }
        };
        let found = tokio::time::timeout(LONG, found).await;
        found.unwrap_or_else(|_| panic!("nothing of the kind of {path} in {:#?}", self.events))
    }

    async fn started(&mut self, actor: &ActorRef<Adder>, generation: u64) {
        let this =
            |event: &Event| event.kind == EventKind::Started && event.generation == generation;
        self.until(actor.path(), this).await;
    }

    async fn exit_of(&mut self, path: &ActorPath) -> ExitReason {
        let exited = |event: &Event| matches!(event.kind, EventKind::Exited { .. });
        match self.until(path, exited).await.kind {
            EventKind::Exited { reason } => reason,
            other => panic!("{other:?}"),
        }
    }

    fn count(&mut self, path: &ActorPath, kind: &EventKind) -> usize {
        self.catch_up();
        self.events.iter().filter(|event| event.path == *path && event.kind == *kind).count()
    }
}

async fn add(actor: &ActorRef<Adder>, amount: u64) -> Result<u64, AskError> {
    actor.ask(8, LONG, |reply| Ask::Add(amount, reply)).await
}

/// Runs a test on an actix system of its own.
fn on_system(test: impl Future<Output = ()> + 'static) {
    System::new().block_on(test);
}

#[allow(clippy::disallowed_methods, reason = "procfs, not a file of the log")]
fn threads() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("Threads:")).unwrap();
    line.trim().parse().unwrap()
}
