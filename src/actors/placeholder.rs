//! A placeholder actor for a replica that must not start. It quarantines itself, so that the supervision tree,
//! `duramen explain` and the node's health show why the replica is missing, until an operator fixes the cause.

use actix::prelude::*;
use duramen_model::Disposition;
use duramen_supervision::{ActorEnv, ChildSpec};
use std::time::Duration;

/// Returns the placeholder's supervision settings. The actor is never restarted automatically, because it quarantines
/// itself at every start, including after an operator releases it.
pub fn spec() -> ChildSpec {
    ChildSpec::new("absent")
}

#[derive(Debug)]
pub struct ReplicaPlaceholderActor {
    env: ActorEnv<Self>,
    reason: String,
}

impl ReplicaPlaceholderActor {
    pub fn new(env: ActorEnv<Self>, reason: String) -> Self {
        Self { env, reason }
    }
}

impl Actor for ReplicaPlaceholderActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        // Defer the failure until this actor counts as started, because its siblings wait for that before they start.
        context.run_later(Duration::ZERO, |actor, context| {
            actor.env.fail(actor.reason.clone(), Disposition::Quarantine);
            context.stop();
        });
    }
}
