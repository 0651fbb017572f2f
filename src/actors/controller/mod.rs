//! The controller: builds the catalogue from the records of the controller's Raft group (group 0). On the node that
//! leads this group, it also proposes the changes that the cluster needs.
//!
//! Other components use it through [`Control`], which stays valid across restarts of the actor, and serves the last
//! applied catalogue.

mod calls;
mod change;
mod confirmations;
mod follow;
mod formation;
mod maintenance;
mod purges;
mod route;
mod topic_checks;

pub use calls::{PeerCalls, ReplicaControl};
pub use change::{Control, ControlParts};
pub use formation::{ClusterFormationError, Formation, FormationHost, FormationOptions, form};
pub use maintenance::MaintenanceOptions;

use actix::prelude::*;
use duramen_supervision::{ActorEnv, Backoff, ChildSpec, Restart};
use std::sync::Arc;
use std::time::Duration;

/// Returns the catalogue actor's restart policy, which is to always restart. A restart loses nothing, because the actor
/// rebuilds its state from the controller's log. An unreadable record quarantines the actor instead, and the node keeps
/// the last catalogue that it applied.
pub fn spec() -> ChildSpec {
    ChildSpec {
        restart: Restart::Permanent,
        backoff: Backoff {
            min: Duration::from_millis(20),
            max: Duration::from_secs(2),
            jitter: 0.2,
        },
        ..ChildSpec::new("catalogue")
    }
}

#[derive(Debug)]
pub struct ControllerActor {
    env: ActorEnv<Self>,
    control: Control,
    options: MaintenanceOptions,
}

impl ControllerActor {
    pub fn new(env: ActorEnv<Self>, control: Control, options: MaintenanceOptions) -> Self {
        Self { env, control, options }
    }
}

impl Actor for ControllerActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        let following = follow::follow(self.control.clone()).into_actor(self);
        context.spawn(following.map(|error, actor, context: &mut Context<Self>| {
            actor.control.halt(error.to_string());
            actor.env.fail(error.to_string(), error.disposition());
            context.stop();
        }));
        context.spawn(self.control.clone().catch_up().into_actor(self));
        let clock = self.env.clock().clone();
        let logger = self.env.logger().clone();
        let maintenance =
            maintenance::run(self.control.clone(), clock, logger, self.options.clone());
        context.spawn(maintenance.into_actor(self));
    }
}

/// Returns the restart policy of [`FormationActor`]: always restart, because the actor can request all of its state
/// again.
pub fn formation_spec() -> ChildSpec {
    ChildSpec { restart: Restart::Permanent, ..ChildSpec::new("formation") }
}

/// Brings the node into its cluster, and keeps its catalogue entry up to date; see [`form`].
#[derive(Debug)]
pub struct FormationActor {
    env: ActorEnv<Self>,
    control: Control,
    host: Arc<dyn FormationHost>,
    options: FormationOptions,
}

impl FormationActor {
    pub fn new(
        env: ActorEnv<Self>,
        control: Control,
        host: Arc<dyn FormationHost>,
        options: FormationOptions,
    ) -> Self {
        Self { env, control, host, options }
    }
}

impl Actor for FormationActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        let control = self.control.clone();
        let host = Arc::clone(&self.host);
        let clock = self.env.clock().clone();
        let logger = self.env.logger().clone();
        let forming = form(control, host, self.options.clone(), clock, logger).into_actor(self);
        context.spawn(forming.map(|error, actor, context: &mut Context<Self>| {
            actor.env.fail(error.to_string(), error.disposition());
            context.stop();
        }));
    }
}
