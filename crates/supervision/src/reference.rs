//! The reference to an actor: valid through restarts, from any thread, with limits before the mailbox.

use super::env::Child;
use super::reply::{Pending, Reply};
use super::slot::{Live, Permit, Slot};
use super::status::State;
use super::{ActorPath, Admission, AskError, Envelope, Load, Receives, Refused};
use actix::prelude::SendError;
use duramen_observe::Mail;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The way to call an actor. Cheap to clone; callable from any thread and runtime.
///
/// Messages from one sender stay in order until the actor restarts.
pub struct ActorRef<A: Child> {
    slot: Arc<Slot<A>>,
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
    pub(super) fn new(slot: Arc<Slot<A>>) -> Self {
        Self { slot }
    }

    pub(super) fn slot(&self) -> &Slot<A> {
        &self.slot
    }

    /// Asks for room for one request of `bytes`. The permit
    /// must travel inside the message (a [`Reply`] holds one).
    ///
    /// # Errors
    /// When the actor is not there, or has too many requests in progress.
    pub fn admit(&self, bytes: usize) -> Result<Permit, Refused> {
        self.slot.reach(false, |live| {
            live.account
                .admit(bytes, self.slot.admission)
                .map_err(|what| self.slot.state.overloaded(what))
        })
    }

    /// Asks for room, and creates both ends of an answer: the reply goes into the message.
    ///
    /// # Errors
    /// As [`ActorRef::admit`].
    pub fn open<R>(&self, bytes: usize) -> Result<(Reply<R>, Pending<R>), Refused> {
        Ok(Reply::new(self.admit(bytes)?, self.slot.state.path.clone()))
    }

    /// Puts a message into the mailbox, without waiting. Its
    /// permit should be inside; else only the mailbox limits it.
    ///
    /// # Errors
    /// When the actor is not there, or its mailbox is full. The message was not delivered.
    pub fn tell<M: Mail>(&self, message: M) -> Result<(), Refused>
    where
        A: Receives<M>,
    {
        self.slot.reach(false, |live| {
            let envelope = Envelope::seal(message, &live.mailbox);
            live.addr.try_send(envelope).map_err(|error| match error {
                SendError::Full(_) => self.slot.state.overloaded(Load::Mailbox),
                SendError::Closed(_) => self.slot.state.refusal(),
            })
        })
    }

    /// Delivers the outcome of work that the actor started itself. It is never
    /// rejected for load, and also delivered while the actor is stopping.
    ///
    /// # Errors
    /// When there is no live actor.
    #[allow(
        clippy::disallowed_methods,
        reason = "completions are bounded by the work under way, and losing one would hang it"
    )]
    pub fn complete<M: Mail>(&self, message: M) -> Result<(), Refused>
    where
        A: Receives<M>,
    {
        self.slot.reach(true, |live| {
            if live.account.has_ended() || !live.addr.connected() {
                return Err(self.slot.state.refusal());
            }
            live.addr.do_send(Envelope::seal(message, &live.mailbox));
            Ok(())
        })
    }

    /// Sends a request of `bytes` and waits for its answer, `deadline` at most. Needs a tokio
    /// timer on the calling thread.
    ///
    /// # Errors
    /// [`AskError::Refused`] when the request had no effect; else the outcome is unknown.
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

    /// Whether anybody would notice if messages of this kind did not pass the actor: see `Recorder::is_watched`.
    pub fn is_watched<M: Mail>(&self) -> bool {
        let watched = |live: &Live<A>| Ok(live.mailbox.recorder().is_watched(M::NAME));
        self.slot.reach(false, watched).unwrap_or(true)
    }

    /// The actor's path.
    pub fn path(&self) -> &ActorPath {
        &self.slot.state.path
    }

    /// The generation of its newest instance; 0 before the first. It never decreases.
    pub fn generation(&self) -> u64 {
        self.slot.state.lifecycle().generation
    }

    /// How often it was restarted.
    pub fn restarts(&self) -> u64 {
        self.slot.state.lifecycle().restarts
    }

    /// Its present state.
    pub fn state(&self) -> State {
        self.slot.state.lifecycle().state.clone()
    }

    /// How many messages were rejected so far.
    pub fn refused(&self) -> u64 {
        self.slot.state.refused()
    }

    /// The limit for requests in progress.
    pub fn admission(&self) -> Admission {
        self.slot.admission
    }

    /// The bytes of all admitted requests that are not yet answered.
    pub fn in_flight_bytes(&self) -> usize {
        self.slot.state.in_flight_bytes()
    }

    /// How many admitted requests are not yet answered.
    pub fn in_flight(&self) -> usize {
        self.slot.state.in_flight()
    }
}
