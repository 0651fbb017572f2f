//! Background tasks of a node. Like front ends, they are restarted after a panic and stopped when the node stops. A
//! task that keeps crashing is quarantined. If it was added through [`Supervisor::vital`], the node exits instead.

use super::CLOSE_GRACE;
use duramen_actors::task::{
    self as task_actor, DrainSignal, ServeFuture, TaskActor, TaskFutureFactory,
};
use duramen_supervision::{ActorThread, Supervisor, TreeError};
use futures_util::FutureExt;
use std::future::Future;

pub use duramen_actors::task::is_large;
pub use duramen_actors::task::{TracedTaskStep, blocking, blocking_if_large};

/// Spawns a task on the control thread, as a child of `root`. `work` is called each time the task starts or restarts.
pub fn spawn<F: Future<Output = ()> + 'static>(
    root: &Supervisor,
    name: &'static str,
    work: impl Fn() -> F + Send + Sync + 'static,
) {
    spawn_on(root, name, ActorThread::Control, work);
}

/// Spawns a task that makes the node exit, with the reason that the task returns.
pub fn spawn_fatal<F: Future<Output = String> + 'static>(
    root: &Supervisor,
    name: &'static str,
    work: impl Fn() -> F + Send + Sync + 'static,
) {
    let serve = TaskFutureFactory::or_out_of_service(move |draining| {
        until_stopped(draining, work().map(Err))
    });
    let spec = task_actor::spec(name, CLOSE_GRACE);
    let _ = root
        .vital()
        .child(spec, ActorThread::Control, move |_, env| TaskActor::new(env, serve.clone()));
}

/// Like [`spawn`], but on the given thread.
pub(crate) fn spawn_on<F: Future<Output = ()> + 'static>(
    root: &Supervisor,
    name: &'static str,
    place: ActorThread,
    work: impl Fn() -> F + Send + Sync + 'static,
) {
    try_spawn(root, name.into(), place, work).expect("task names are unique within a node");
}

/// Like [`spawn_on`], but for a task that is added and removed at runtime. Fails if the name is taken.
pub(crate) fn try_spawn<F: Future<Output = ()> + 'static>(
    parent: &Supervisor,
    name: String,
    place: ActorThread,
    work: impl Fn() -> F + Send + Sync + 'static,
) -> Result<(), TreeError> {
    let work = move || -> ServeFuture { Box::pin(work().map(Ok)) };
    try_spawn_boxed(parent, name, place, Box::new(work))
}

/// The non-generic part of [`try_spawn`], which is compiled once instead of once per task.
fn try_spawn_boxed(
    parent: &Supervisor,
    name: String,
    place: ActorThread,
    work: Box<dyn Fn() -> ServeFuture + Send + Sync>,
) -> Result<(), TreeError> {
    let serve = TaskFutureFactory::new(move |draining| until_stopped(draining, work()));
    let spec = task_actor::spec("", CLOSE_GRACE).named(name);
    parent.try_child(spec, place, move |_, env| TaskActor::new(env, serve.clone())).map(drop)
}

/// Runs `work` until it completes or the node stops.
pub(crate) fn until_stopped(
    mut draining: DrainSignal,
    work: impl Future<Output = Result<(), String>> + 'static,
) -> ServeFuture {
    Box::pin(async move {
        tokio::select! {
            ended = work => ended,
            // An error means that the actor is gone, in which case this future is dropped too.
            _ = draining.wait_for(|wanted| *wanted) => Ok(()),
        }
    })
}
