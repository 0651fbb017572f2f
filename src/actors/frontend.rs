//! The actor that hosts a front end: gRPC on shard 0, HTTP on the control thread. It owns the
//! front end's lifetime, the protocol owns everything else.
//!
//! The listening socket outlives the actor, so a restart loses no client in its backlog. A panic in a connection
//! ends only that connection. A crash of this actor closes them all, and clients reconnect to its successor.

use crate::model::Disposition;
use crate::supervision::{ActorEnv, Backoff, ChildSpec, Restart};
use actix::prelude::*;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Restart policy of a front end: always. It holds no state, so a restart costs nothing.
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
pub type Draining = watch::Receiver<bool>;
/// A running front end: ends when it has drained, or with the reason why it cannot go on.
pub type Serving = Pin<Box<dyn Future<Output = Result<(), String>>>>;

/// Starts a front end, again at each restart.
#[derive(Clone)]
pub struct Serve {
    serve: Arc<dyn Fn(Draining) -> Serving + Send + Sync>,
    at_failure: Disposition,
}

impl Serve {
    /// Wraps the function that serves. It is called on the actor's thread.
    pub fn new(serve: impl Fn(Draining) -> Serving + Send + Sync + 'static) -> Self {
        Self { serve: Arc::new(serve), at_failure: Disposition::RebuildActor }
    }

    /// As [`Serve::new`], but a failure is not retried: the actor is quarantined until an operator acts.
    pub fn or_out_of_service(serve: impl Fn(Draining) -> Serving + Send + Sync + 'static) -> Self {
        Self { serve: Arc::new(serve), at_failure: Disposition::Quarantine }
    }
}

impl fmt::Debug for Serve {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Serve")
    }
}

#[derive(Debug)]
pub struct FrontendActor {
    env: ActorEnv<Self>,
    serve: Serve,
    drain: watch::Sender<bool>,
    finished: bool,
}

impl FrontendActor {
    pub fn new(env: ActorEnv<Self>, serve: Serve) -> Self {
        Self { env, serve, drain: watch::channel(false).0, finished: false }
    }
}

impl Actor for FrontendActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        let serving = (self.serve.serve)(self.drain.subscribe()).into_actor(self);
        context.spawn(serving.map(|outcome, actor, context: &mut Context<Self>| {
            actor.finished = true;
            if let Err(reason) = outcome {
                actor.env.fail(reason, actor.serve.at_failure);
            }
            context.stop();
        }));
    }

    /// Begins the drain. The actor stops when the drain has ended.
    fn stopping(&mut self, _: &mut Self::Context) -> Running {
        if self.finished {
            return Running::Stop;
        }
        self.drain.send_replace(true);
        Running::Continue
    }
}
