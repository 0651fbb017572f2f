//! An actor that puts one future, either a front end or a background task, under supervision. The actor only starts and
//! stops the future, which holds all the state. A task reports its work as [`TracedTaskStep`]s.
//!
//! A front end's listening socket outlives the actor, so clients in the accept backlog survive a restart. A panic in a
//! connection closes only that connection. A crash of this actor closes all connections, and clients then reconnect.

pub use duramen_api::blocking::blocking;

use actix::prelude::*;
use duramen_hooks::knob;
use duramen_model::Disposition;
use duramen_observe::{Answer, MailLoad, Receipt, Recorder, Stamp};
use duramen_supervision::{ActorEnv, Backoff, ChildSpec, Restart};
use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::watch;

/// The number of partitions or ACLs up to which visiting them all is too quick to be worth another thread.
const INLINE_ITEMS_MAX: usize = 200;

/// Returns a task actor's restart policy: always restart. The actor holds no state, so a restart costs nothing.
pub fn spec(name: &'static str, drain: Duration) -> ChildSpec {
    ChildSpec {
        restart: Restart::Permanent,
        backoff: Backoff {
            min: Duration::from_millis(10),
            max: Duration::from_secs(2),
            jitter: 0.2,
        },
        shutdown_grace: drain,
        ..ChildSpec::new(name)
    }
}

/// Becomes true when the front end must accept no more connections and let the open ones finish.
pub type DrainSignal = watch::Receiver<bool>;
/// A running front end. It completes when it has drained, or with the reason why it cannot continue.
pub type ServeFuture = Pin<Box<dyn Future<Output = Result<(), String>>>>;

/// Creates the future that a task actor runs: a front end or a background task. It is called each time the actor starts
/// or restarts.
#[derive(Clone)]
pub struct TaskFutureFactory {
    serve: Arc<dyn Fn(DrainSignal) -> ServeFuture + Send + Sync>,
    at_failure: Disposition,
}

impl TaskFutureFactory {
    /// Creates a factory that calls `serve` on the actor's thread to build the future.
    pub fn new(serve: impl Fn(DrainSignal) -> ServeFuture + Send + Sync + 'static) -> Self {
        Self { serve: Arc::new(serve), at_failure: Disposition::RebuildActor }
    }

    /// As [`TaskFutureFactory::new`], but a failure is not retried: the actor is quarantined until an operator acts.
    pub fn or_out_of_service(
        serve: impl Fn(DrainSignal) -> ServeFuture + Send + Sync + 'static,
    ) -> Self {
        Self { serve: Arc::new(serve), at_failure: Disposition::Quarantine }
    }
}

impl fmt::Debug for TaskFutureFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TaskFutureFactory")
    }
}

#[derive(Debug)]
pub struct TaskActor {
    env: ActorEnv<Self>,
    serve: TaskFutureFactory,
    drain: watch::Sender<bool>,
    finished: bool,
}

impl TaskActor {
    pub fn new(env: ActorEnv<Self>, serve: TaskFutureFactory) -> Self {
        Self { env, serve, drain: watch::channel(false).0, finished: false }
    }

    /// Stops polling `work` once the actor's thread is replaced. When a hung thread resumes, it finishes the poll of the
    /// actor that it was running, whose future could then overwrite what its successor has published.
    fn until_replaced(&self, mut work: ServeFuture) -> ServeFuture {
        let env = self.env.clone();
        Box::pin(poll_fn(move |context| {
            if env.is_abandoned() { Poll::Pending } else { work.as_mut().poll(context) }
        }))
    }
}

impl Actor for TaskActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        let serving = self.until_replaced((self.serve.serve)(self.drain.subscribe()));
        let serving = with_recorder(Arc::clone(self.env.recorder()), serving).into_actor(self);
        context.spawn(serving.map(|outcome, actor, context: &mut Context<Self>| {
            actor.finished = true;
            if let Err(reason) = outcome {
                actor.env.fail(reason, actor.serve.at_failure);
            }
            context.stop();
        }));
    }

    /// Signals the future to finish its work, and keeps the actor running until the future has completed.
    fn stopping(&mut self, _: &mut Self::Context) -> Running {
        if self.finished {
            return Running::Stop;
        }
        self.drain.send_replace(true);
        Running::Continue
    }
}

tokio::task_local! {
    static RECORDER: Arc<Recorder>;
}

/// Runs a future whose [`TracedTaskStep`]s are recorded by `recorder`.
pub fn with_recorder<F: Future>(
    recorder: Arc<Recorder>,
    work: F,
) -> impl Future<Output = F::Output> {
    RECORDER.scope(recorder, work)
}

/// Returns the flight recorder of the task actor in which the caller runs, or `None` outside such a task.
pub fn recorder() -> Option<Arc<Recorder>> {
    RECORDER.try_with(Arc::clone).ok()
}

/// A unit of work within a task. Message traces (`duramen tap`) and crash reports show it as a message to the task, and
/// its completion as the response.
#[derive(Debug)]
#[must_use = "a dropped step is never recorded as completed"]
pub struct TracedTaskStep(Option<(Arc<Recorder>, Receipt)>);

impl TracedTaskStep {
    /// Records the start of a step. `show` describes the step, and is called only while the task is being observed.
    /// Nothing is recorded if the caller is not running in a task's own future.
    ///
    /// # Panics
    /// If a test injected a panic.
    pub fn begin(name: &'static str, show: impl FnOnce() -> String) -> Self {
        Self(recorder().map(|recorder| {
            let stamp = Stamp::now(&**recorder.clock());
            let handled = recorder.begin_work(&stamp, name, MailLoad::default(), show);
            let receipt = Receipt::of_current();
            drop(handled);
            (recorder, receipt)
        }))
    }

    pub fn named(name: &'static str) -> Self {
        Self::begin(name, || name.to_owned())
    }

    /// Creates a step for the message that is being handled, so that its outcome can be recorded after the handler has
    /// returned.
    pub fn of_current_message(recorder: &Arc<Recorder>) -> Self {
        Self(Some((Arc::clone(recorder), Receipt::of_current())))
    }

    /// Completes the step. A failure is recorded as an unknown outcome, because the step may still have taken effect.
    pub fn end(self, has_succeeded: bool) {
        let outcome = if has_succeeded { Answer::Ok } else { Answer::Unknown };
        if let Some((recorder, receipt)) = self.0 {
            recorder.answer_after(receipt, [(receipt, outcome)]);
        }
    }
}

/// Runs a computation over `items` partitions or ACLs. If they are many, it runs on a separate thread, so that it does not
/// delay the other actors on the caller's thread.
pub async fn blocking_if_large<T: Send + 'static>(
    items: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if is_large(items) { blocking(work).await } else { work() }
}

/// Returns whether visiting this many partitions or ACLs takes too long for an actor's thread.
pub fn is_large(items: usize) -> bool {
    items > knob!("control.inline-items", INLINE_ITEMS_MAX, [0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_large_computations_leave_the_thread() {
        let thread = || std::thread::current().id();
        assert_eq!(blocking_if_large(INLINE_ITEMS_MAX, thread).await, thread());
        assert_ne!(blocking_if_large(INLINE_ITEMS_MAX + 1, thread).await, thread());
    }
}
