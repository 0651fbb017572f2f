//! Takes the place of a replica that must not start. The actor quarantines itself with the
//! reason, so that the tree, `explain` and the node's health show it until an operator acts.

use actix::prelude::*;
use duramen_model::Disposition;
use duramen_supervision::{ActorEnv, ChildSpec};
use std::time::Duration;

/// Restart policy: none. When an operator releases the actor, it quarantines itself again.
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
        // The failure is deferred until the actor counts as started, because its siblings do not start before then.
        context.run_later(Duration::ZERO, |actor, context| {
            actor.env.fail(actor.reason.clone(), Disposition::Quarantine);
            context.stop();
        });
    }
}
