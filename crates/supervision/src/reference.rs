//! Actor references, which stay valid across restarts, work from any thread, and apply admission limits before a
//! message reaches the mailbox.

use super::reply::{Pending, Reply};
use super::slot::{ActorSlot, Permit, RunningActorHandles};
use super::status::State;
use super::{
    ActorPath, Address, Admission, AskError, Child, Delivers, Envelope, Load, Receives, Refused,
};
use actix::prelude::SendError;
use duramen_observe::Mail;
use duramen_observe::hang::HangWatch;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// A reference through which an actor is called. It is cheap to clone, and can be used from any thread and runtime.
///
/// Messages from one sender stay in order until the actor restarts.
pub struct ActorRef<A: Child> {
    slot: Arc<ActorSlot<A>>,
}

impl<A: Child> Clone for ActorRef<A> {
    fn clone(&self) -> Self {
        Self { slot: Arc::clone(&self.slot) }
    }
}

impl<A: Child> fmt::Debug for ActorRef<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ActorRef({})", self.slot.state.path)
    }
}

impl<A: Child> ActorRef<A> {
    pub(super) fn new(slot: Arc<ActorSlot<A>>) -> Self {
        Self { slot }
    }

    pub(super) fn slot(&self) -> &ActorSlot<A> {
        &self.slot
    }

    /// Acquires a permit for one request of `bytes` bytes. The permit must be sent inside the message, usually as part
    /// of a [`Reply`].
    ///
    /// # Errors
    /// Fails if the actor is not running or has too many requests in progress.
    pub fn admit(&self, bytes: usize) -> Result<Permit, Refused> {
        self.slot.with_instance(false, |live| {
            live.account
                .admit(bytes, self.slot.admission)
                .map_err(|what| self.slot.state.overloaded(what))
        })
    }

    /// Acquires a permit and creates both ends of a reply channel. The caller sends the `Reply` inside its message, and
    /// awaits the `Pending`.
    ///
    /// # Errors
    /// See [`ActorRef::admit`].
    pub fn open<R>(&self, bytes: usize) -> Result<(Reply<R>, Pending<R>), Refused> {
        Ok(Reply::new(self.admit(bytes)?, self.slot.state.path.clone()))
    }

    /// Puts a message into the mailbox without waiting. The message should contain a permit from `admit`. Messages
    /// without a permit bypass the admission limits, and are bounded only by the mailbox capacity.
    ///
    /// # Errors
    /// Fails if the actor is not running or its mailbox is full. The message was then not delivered.
    pub fn tell<M: Mail>(&self, message: M) -> Result<(), Refused>
    where
        A: Receives<M>,
    {
        self.slot.with_instance(false, |live| {
            let envelope = Envelope::seal(message, &live.mailbox);
            live.addr.try_deliver(envelope).map_err(|error| match error {
                SendError::Full(()) => self.slot.state.overloaded(Load::Mailbox),
                SendError::Closed(()) => self.slot.state.current_rejection(),
            })
        })
    }

    /// Delivers the completion of work that the actor started itself. The message is never rejected because of load,
    /// and is delivered even while the actor is stopping.
    ///
    /// # Errors
    /// Fails if the actor has no live instance.
    pub fn complete<M: Mail>(&self, message: M) -> Result<(), Refused>
    where
        A: Receives<M>,
    {
        self.slot.with_instance(true, |live| {
            if live.account.has_ended() || !live.addr.is_connected() {
                return Err(self.slot.state.current_rejection());
            }
            live.addr.deliver(Envelope::seal(message, &live.mailbox));
            Ok(())
        })
    }

    /// Sends a request of `bytes` bytes and waits at most `deadline` for the reply. The calling thread must have a
    /// tokio timer.
    ///
    /// # Errors
    /// [`AskError::Refused`] means that the request had no effect. After any other error, the outcome is unknown.
    pub async fn ask<M, R>(
        &self,
        bytes: usize,
        deadline: Duration,
        make: impl FnOnce(Reply<R>) -> M,
    ) -> Result<R, AskError>
    where
        M: Mail,
        A: Receives<M>,
    {
        let (reply, pending) = self.open(bytes)?;
        self.tell(make(reply))?;
        match tokio::time::timeout(deadline, pending).await {
            Ok(outcome) => outcome,
            Err(_) => Err(AskError::Deadline { path: self.path().clone(), after: deadline }),
        }
    }

    /// Returns whether this actor's messages of type `M` are being tapped or logged. If so, callers must not use a fast
    /// path that bypasses the mailbox, or the observer would miss messages. See `Recorder::is_watched`.
    pub fn is_watched<M: Mail>(&self) -> bool {
        let watched =
            |live: &RunningActorHandles<A>| Ok(live.mailbox.recorder().is_watched(M::NAME));
        self.slot.with_instance(false, watched).unwrap_or(true)
    }

    /// Returns whether the actor's thread is known to hang.
    pub fn is_thread_hung(&self) -> bool {
        self.slot.with_hang_signal(|signal| signal.is_some_and(|signal| signal.is_raised()))
    }

    /// Returns a watch that ends the wait for a reply if the actor's thread hangs. Call this before sending the request.
    pub fn watch_thread(&self) -> HangWatch {
        self.slot.with_hang_signal(HangWatch::new)
    }

    /// The actor's path.
    pub fn path(&self) -> &ActorPath {
        &self.slot.state.path
    }

    /// Returns the generation of the newest instance, or 0 before the first start. The generation never decreases.
    pub fn generation(&self) -> u64 {
        self.slot.state.lifecycle().generation
    }

    /// Returns the number of times the actor has been restarted.
    pub fn restarts(&self) -> u64 {
        self.slot.state.lifecycle().restarts
    }

    /// Returns the actor's current state.
    pub fn state(&self) -> State {
        self.slot.state.lifecycle().state.clone()
    }

    /// Returns the signal that wakes its waiters after each change of [`ActorRef::state`].
    pub fn state_changes(&self) -> &Notify {
        &self.slot.state.state_changes
    }

    /// Returns the number of messages rejected so far.
    pub fn refused(&self) -> u64 {
        self.slot.state.refused()
    }

    /// The limit for requests in progress.
    pub fn admission(&self) -> Admission {
        self.slot.admission
    }

    /// Returns the total size in bytes of the admitted requests that await a reply.
    pub fn in_flight_bytes(&self) -> usize {
        self.slot.state.in_flight_bytes()
    }

    /// Returns the number of admitted requests that await a reply.
    pub fn in_flight(&self) -> usize {
        self.slot.state.in_flight()
    }
}
