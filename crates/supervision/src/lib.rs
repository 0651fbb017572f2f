//! Erlang/OTP's supervision for actix actors: a tree of supervisors, restart
//! policies, references that survive restarts, and replacement of actors that hang.
//!
//! actix's own `Supervisor` restarts neither after a panic nor with fresh state. Here a
//! [`Supervisor`] holds a factory for each child, and builds a new instance after a crash:
//!
//! ```
//! use actix::{Actor, Context, Handler, Message, System};
//! use duramen_supervision::{
//!     ActorThread, AskError, ChildSpec, Environment, EventKind, Exhausted, Reply, Strategy,
//!     Supervisor, SupervisorSpec, mail, receives,
//! };
//! use std::time::Duration;
//!
//! struct Counter(u8);
//!
//! impl Actor for Counter {
//!     type Context = Context<Self>;
//! }
//!
//! #[derive(Debug)]
//! struct Add(u8, Reply<u8>);
//!
//! impl Message for Add {
//!     type Result = ();
//! }
//!
//! impl Handler<Add> for Counter {
//!     type Result = ();
//!
//!     fn handle(&mut self, Add(amount, reply): Add, _: &mut Context<Self>) {
//!         self.0 = self.0.checked_add(amount).expect("the sum fits a byte");
//!         reply.send(self.0);
//!     }
//! }
//!
//! mail!(Add);
//! receives!(Counter: Add);
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     System::new().block_on(async {
//!         let spec = SupervisorSpec::new("app", Strategy::OneForOne, Exhausted::Escalate);
//!         let root = Supervisor::new(spec, Environment::default());
//!         let counter =
//!             root.child(ChildSpec::new("counter"), ActorThread::Control, |_, _| Counter(0));
//!         let tree = root.start();
//!         tree.ready().await?;
//!
//!         let deadline = Duration::from_secs(30);
//!         let add = |amount| counter.ask(1, deadline, move |reply| Add(amount, reply));
//!         assert_eq!(add(200).await?, 200);
//!
//!         // The handler panics, and the caller learns that the outcome is unknown.
//!         let mut events = tree.subscribe();
//!         assert!(matches!(add(200).await, Err(AskError::Died { .. })));
//!
//!         // After the restart the same reference reaches a new instance.
//!         while events.recv().await?.kind != EventKind::Started {}
//!         assert_eq!((add(1).await?, counter.restarts()), (1, 1));
//!         Ok(tree.shutdown().await?)
//!     })
//! }
//! ```
//!
//! - Callers use an [`ActorRef`]. It limits the requests in progress, and its errors
//!   say whether a request may have had an effect ([`AskError`]).
//! - An actor gets an [`ActorEnv`] from its factory, and responds through a [`Reply`].
//! - [`ChildSpec`] and [`SupervisorSpec`] say which children restart, when, and how often.
//! - An actor that may block belongs on a [`Shard`], whose thread is replaced if it hangs.
//! - Actors that exist by the thousand are [`Hosted`]: those of one thread share a mailbox, and can work in rounds.
//! - A [`TreeHandle`] inspects and controls the running tree.
//!
//! This crate uses these terms:
//!
//! - An *instance* is one run of an actor, from its start to its exit. Its *generation* increases with each restart.
//! - A *quarantined* actor is stopped and rejects all requests until an operator releases it.
//! - A *fault domain* is quarantined as a unit: one independent actor, or all children of a supervisor whose children
//!   depend on one another.
//! - A *completion* is a message that reports the result of background work that the actor started itself.
//! - The *control thread* is the thread that runs the supervisors.
//!
//! The first [`Supervisor::start`] installs a panic hook for the process. It records
//! panics of supervised actors, and passes all others to the previous hook.

#![warn(missing_docs)]

mod address;
mod control;
mod env;
mod envelope;
mod error;
mod exit;
mod fence;
mod hosted;
mod instance;
mod instance_addr;
mod path;
mod policy;
mod probe;
mod reference;
mod reply;
mod run;
mod shard;
mod slot;
mod slow_threads;
mod spec;
mod status;
mod supervisor;
mod tally;
mod tree;
mod watchdog;

#[cfg(test)]
mod tests;

pub use address::{Address, Child, ChildContext, Delivers, Receives};
pub use control::Fault;
pub use env::ActorEnv;
pub use envelope::Envelope;
pub use error::{AskError, Escalation, Load, Refused, TreeError};
pub use exit::{ExitReason, PanicTrace, contain};
pub use fence::{Fence, FenceError, FenceToken, FencedDiskWriteGuard};
pub use hosted::{HeldMessage, HostState, Hosted, HostedAddr, HostedContext};
pub use instance_addr::InstanceAddr;
pub use path::ActorPath;
pub use probe::ShardProbe;
pub use reference::ActorRef;
pub use reply::{Pending, Reply};
pub use shard::{ActorThread, Shard, ShardThreads};
pub use slot::Permit;
pub use spec::{
    Admission, Backoff, ChildSpec, Exhausted, Intensity, Order, Restart, Strategy, SupervisorSpec,
};
pub use status::{Event, EventKind, Kind, State, TreeStatus};
pub use supervisor::{Environment, Supervisor};
pub use tally::Tally;
pub use tree::TreeHandle;
