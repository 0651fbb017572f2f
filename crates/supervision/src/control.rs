//! The commands that the tree sends to a running instance: stops, pings and injected faults.

use super::instance::ActorLivenessCounters;
use super::slot::InFlightRequests;
use super::{Admission, Load};
use actix::fut::{ActorStreamExt, wrap_stream};
use actix::{Actor, ActorContext, ActorFuture, AsyncContext, Context};
use futures_channel::mpsc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A fault to inject into an actor, to see how the tree reacts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// Panics with this text.
    Panic(String),
    /// Blocks the actor's thread for this long.
    Hang(Duration),
    /// Stops the actor as if it had stopped by itself.
    Exit,
    /// Rejects requests for this long, as if overloaded.
    Fill {
        /// The limit that the actor appears to have reached. A mailbox that is simulated as full still accepts one
        /// message at a time.
        what: Load,
        /// The duration of the overload.
        time: Duration,
    },
}

/// A control message from the supervision tree to an actor instance. The channel needs no capacity limit, because it
/// holds at most one stop, one ping, and the faults that tests inject.
pub(super) enum SupervisorToActorCommand {
    Stop,
    Ping(u64),
    Inject(Fault),
}

/// What the commands need from an actor's context.
pub(super) trait ControlledContext: ActorContext + 'static {
    fn limit_mailbox(&mut self, len_max: usize);
    fn after(&mut self, delay: Duration, run: impl FnOnce(&mut Self) + 'static);
}

impl<A: Actor<Context = Self>> ControlledContext for Context<A> {
    fn limit_mailbox(&mut self, len_max: usize) {
        self.set_mailbox_capacity(len_max);
    }

    fn after(&mut self, delay: Duration, run: impl FnOnce(&mut Self) + 'static) {
        self.run_later(delay, |_, context| run(context));
    }
}

/// An instance's end of the channel for commands, and the state that they change.
pub(super) struct InstanceControl {
    pub commands: mpsc::UnboundedReceiver<SupervisorToActorCommand>,
    pub progress: Arc<ActorLivenessCounters>,
    pub account: Arc<InFlightRequests>,
    pub admission: Admission,
    pub mailbox_len_max: usize,
}

impl InstanceControl {
    /// Limits the mailbox, and returns the future that carries out the commands. The caller spawns it in `context`.
    pub fn attach<A: Actor<Context: ControlledContext>>(
        self,
        context: &mut A::Context,
    ) -> impl ActorFuture<A, Output = ()> + use<A> {
        let Self { commands, progress, account, admission, mailbox_len_max } = self;
        context.limit_mailbox(mailbox_len_max);
        let apply = move |command, _: &mut A, context: &mut A::Context| match command {
            SupervisorToActorCommand::Stop | SupervisorToActorCommand::Inject(Fault::Exit) => {
                context.stop();
            }
            SupervisorToActorCommand::Ping(number) => {
                progress.last_acked_ping.store(number, Ordering::Release);
            }
            SupervisorToActorCommand::Inject(Fault::Panic(text)) => panic!("{text}"),
            SupervisorToActorCommand::Inject(Fault::Hang(time)) => std::thread::sleep(time),
            SupervisorToActorCommand::Inject(Fault::Fill { what, time }) => {
                let injected = match what {
                    Load::Messages => account.inject_load(admission.messages_max, 0),
                    Load::Bytes => account.inject_load(0, admission.bytes_max),
                    Load::Mailbox => {
                        context.limit_mailbox(1);
                        account.inject_load(0, 0)
                    }
                };
                context.after(time, move |context| {
                    context.limit_mailbox(mailbox_len_max);
                    drop(injected);
                });
            }
        };
        wrap_stream::<_, A>(commands).map(apply).finish()
    }
}
