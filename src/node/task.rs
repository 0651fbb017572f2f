//! Background tasks of the node, supervised like front ends: restarted after a panic, ended when the node stops. One
//! that keeps crashing is taken out of service, unless it is added through [`Supervisor::vital`].

use super::CLOSE_GRACE;
use crate::actors::frontend::{self, Draining, FrontendActor, Serve, Serving};
use crate::supervision::{ActorThread, Supervisor};
use std::future::Future;

/// Adds a task below `root`, on the control thread. `work` is called at each start.
pub(super) fn spawn<F: Future<Output = ()> + 'static>(
    root: &Supervisor,
    name: &'static str,
    work: impl Fn() -> F + Send + Sync + 'static,
) {
    spawn_on(root, name, ActorThread::Control, work);
}

/// As [`spawn`], on the given thread.
pub(super) fn spawn_on<F: Future<Output = ()> + 'static>(
    root: &Supervisor,
    name: &'static str,
    place: ActorThread,
    work: impl Fn() -> F + Send + Sync + 'static,
) {
    let serve = Serve::new(move |draining| {
        let work = work();
        until_stopped(draining, async {
            work.await;
            Ok(())
        })
    });
    let spec = frontend::spec(name, CLOSE_GRACE);
    let _ = root.child(spec, place, move |_, env| FrontendActor::new(env, serve.clone()));
}

/// Works until the node stops, or until the work ends.
pub(super) fn until_stopped(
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

/// Does work that blocks, on a thread of its own.
pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}
