//! Background tasks of the node, supervised like front ends: restarted after a panic, ended when the node stops. One
//! that keeps crashing is taken out of service, unless it is added through [`Supervisor::vital`].

use super::CLOSE_GRACE;
use crate::actors::task::{self as task_actor, Draining, Serve, Serving, TaskActor};
use duramen_supervision::{ActorThread, Supervisor, TreeError};
use futures_util::FutureExt;
use std::future::Future;

pub(crate) use crate::actors::task::{Step, blocking};

/// Adds a task below `root`, on the control thread. `work` is called at each start.
pub(crate) fn spawn<F: Future<Output = ()> + 'static>(
    root: &Supervisor,
    name: &'static str,
    work: impl Fn() -> F + Send + Sync + 'static,
) {
    spawn_on(root, name, ActorThread::Control, work);
}

/// As [`spawn`], on the given thread.
pub(crate) fn spawn_on<F: Future<Output = ()> + 'static>(
    root: &Supervisor,
    name: &'static str,
    place: ActorThread,
    work: impl Fn() -> F + Send + Sync + 'static,
) {
    try_spawn(root, name.into(), place, work).expect("the tasks of a node have names of their own");
}

/// As [`spawn_on`], for a task that comes and goes. Fails if the name is taken.
pub(crate) fn try_spawn<F: Future<Output = ()> + 'static>(
    parent: &Supervisor,
    name: String,
    place: ActorThread,
    work: impl Fn() -> F + Send + Sync + 'static,
) -> Result<(), TreeError> {
    let work = move || -> Serving { Box::pin(work().map(Ok)) };
    try_spawn_boxed(parent, name, place, Box::new(work))
}

/// The part of [`try_spawn`] that is compiled once, instead of once for each task.
fn try_spawn_boxed(
    parent: &Supervisor,
    name: String,
    place: ActorThread,
    work: Box<dyn Fn() -> Serving + Send + Sync>,
) -> Result<(), TreeError> {
    let serve = Serve::new(move |draining| until_stopped(draining, work()));
    let spec = task_actor::spec("", CLOSE_GRACE).named(name);
    parent.try_child(spec, place, move |_, env| TaskActor::new(env, serve.clone())).map(drop)
}

/// Works until the node stops, or until the work ends.
pub(crate) fn until_stopped(
    mut draining: Draining,
    work: impl Future<Output = Result<(), String>> + 'static,
) -> Serving {
    Box::pin(async move {
        tokio::select! {
            ended = work => ended,
            // An error means that the actor is gone, and this future with it.
            _ = draining.wait_for(|wanted| *wanted) => Ok(()),
        }
    })
}
