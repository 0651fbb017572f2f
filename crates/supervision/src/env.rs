//! The environment that the tree gives an actor: its path, its generation, and a way to report a failure.

use super::instance::SharedActorInstanceState;
use super::{ActorPath, ActorRef, Child, ChildContext, Envelope, ExitReason, InstanceAddr};
use actix::{Actor, AsyncContext, Context, Handler};
use duramen_model::{Clock, Disposition};
use duramen_observe::{Mail, MailboxLengthCounter, Recorder};
use slog::Logger;
use std::fmt;
use std::sync::Arc;

/// An actor's environment. The supervision tree passes it to the actor's factory at each start, for the actor to keep.
pub struct ActorEnv<A: Child> {
    pub(super) me: ActorRef<A>,
    pub(super) generation: u64,
    pub(super) state: Arc<SharedActorInstanceState>,
    pub(super) mailbox: Arc<MailboxLengthCounter>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) logger: Logger,
}

impl<A: Child> Clone for ActorEnv<A> {
    fn clone(&self) -> Self {
        Self {
            me: self.me.clone(),
            generation: self.generation,
            state: Arc::clone(&self.state),
            mailbox: Arc::clone(&self.mailbox),
            clock: Arc::clone(&self.clock),
            logger: self.logger.clone(),
        }
    }
}

impl<A: Child> fmt::Debug for ActorEnv<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ActorEnv({} generation {})", self.path(), self.generation)
    }
}

impl<A: Child> ActorEnv<A> {
    /// Returns the generation of this actor instance, which starts at 1 and increases with each restart. Disk writers
    /// that the instance starts use it to fence off the writers of earlier instances.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns whether the tree has given this instance up because its thread hung. Takes no lock.
    pub fn is_abandoned(&self) -> bool {
        self.state.account.has_ended()
    }

    /// The actor's path in the tree.
    pub fn path(&self) -> &ActorPath {
        self.me.path()
    }

    /// Returns a reference to the actor itself, through which background work can report its completion.
    pub fn me(&self) -> &ActorRef<A> {
        &self.me
    }

    /// The tree's clock.
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    /// A logger that names the actor and its generation.
    pub fn logger(&self) -> &Logger {
        &self.logger
    }

    /// Returns the recorder of the actor's messages.
    pub fn recorder(&self) -> &Arc<Recorder> {
        self.me.slot().state.recorder()
    }

    /// Returns an address that reaches only this instance and does not follow restarts.
    pub fn addr(&self, context: &A::Context) -> InstanceAddr<A> {
        InstanceAddr::new(context.own_address(), Arc::clone(&self.mailbox))
    }

    /// Sends the actor a message from itself, which is handled after the messages already in the mailbox.
    pub fn notify<M: Mail>(&self, context: &mut Context<A>, message: M)
    where
        A: Actor<Context = Context<A>> + Handler<Envelope<M>>,
    {
        context.notify(Envelope::seal(message, &self.mailbox));
    }

    /// Records that this actor instance has failed. The caller must then stop the actor's context.
    ///
    /// Only the first reason is kept. [`Disposition::Quarantine`] prevents a restart. Depending on its policy, the
    /// supervisor then escalates the failure, or quarantines the actor and any siblings that restart with it. Any other
    /// disposition counts as an ordinary crash.
    pub fn fail(&self, reason: impl Into<String>, disposition: Disposition) {
        self.state.set_reason(ExitReason::Failed { reason: reason.into(), disposition });
    }

    /// Reports that a worker thread of this instance has died. The instance then exits as if it had panicked itself.
    /// The caller must stop the context.
    pub fn worker_died(&self, worker: &str, exit: ExitReason) {
        self.state.set_reason(match exit {
            ExitReason::Panic { message, location, backtrace } => {
                let message = format!("{worker}: {message}");
                ExitReason::Panic { message, location, backtrace }
            }
            other => other,
        });
    }

    /// Tells the watchdog that the actor is making progress. Call this during long-running work that sends no replies,
    /// so that the actor is not considered hung. Sending a reply already counts as progress.
    pub fn progress(&self) {
        self.state.account.note_progress();
    }
}
