//! The envelope that wraps every message between actors. This is the only place where a message is stamped when it is
//! sent and recorded when it is handled.

use actix::Handler;
use duramen_observe::{Mail, MailboxDepthGuard, MailboxLengthCounter, MessageFault, Stamp};
use std::fmt;
use std::sync::Arc;

/// Wraps a message to an actor, so that its delivery can be recorded for debugging. Only [`super::ActorRef`],
/// [`super::InstanceAddr`] and [`super::ActorEnv::notify`] create envelopes. The handlers that `receives!` generates
/// unwrap them.
pub struct Envelope<M> {
    stamp: Stamp,
    /// Counts the message as queued in its mailbox.
    queued_guard: MailboxDepthGuard,
    message: M,
}

impl<M: Mail> actix::Message for Envelope<M> {
    type Result = ();
}

impl<M: Mail> Envelope<M> {
    /// Wraps a message and stamps it as sent now by the calling thread.
    pub(super) fn seal(message: M, mailbox: &Arc<MailboxLengthCounter>) -> Self {
        let stamp = Stamp::now(&**mailbox.recorder().clock());
        Self { stamp, queued_guard: mailbox.post(), message }
    }

    pub(super) fn convert<N: From<M>>(self) -> Envelope<N> {
        let Self { stamp, queued_guard, message } = self;
        Envelope { stamp, queued_guard, message: message.into() }
    }

    /// Passes the message to the actor's handler and records that it was handled.
    pub fn open<A>(self, actor: &mut A, context: &mut A::Context)
    where
        A: Handler<M, Result = ()>,
        M: actix::Message<Result = ()>,
    {
        let Self { stamp, queued_guard: posted, message } = self;
        let mailbox = posted.dequeue();
        let recorder = mailbox.recorder();
        let name = Mail::name(&message);
        let show = || format!("{message:?}");
        let handled = recorder.begin(&stamp, name, message.load(), show);
        match recorder.mishap(name) {
            None => {}
            Some(MessageFault::Panic(text)) => panic!("{text}"),
            Some(MessageFault::Delay(time)) => std::thread::sleep(time),
            Some(MessageFault::Drop) => return handled.dropped(),
        }
        actor.handle(message, context);
    }
}

impl<M: fmt::Debug> fmt::Debug for Envelope<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Envelope({:?}, {:?})", self.stamp.id, self.message)
    }
}

/// Declares the message types that an actor receives. The actor must implement [`actix::Handler`] for each unwrapped
/// message type.
#[macro_export]
macro_rules! receives {
    ($actor:ty: $($message:ty),+ $(,)?) => {$(
        impl ::actix::Handler<$crate::Envelope<$message>> for $actor {
            type Result = ();

            fn handle(
                &mut self,
                envelope: $crate::Envelope<$message>,
                context: &mut Self::Context,
            ) {
                envelope.open(self, context);
            }
        }
    )+};
}

/// Implements [`Mail`] for message types: each is named after its type, and reports no payload size.
#[macro_export]
macro_rules! mail {
    ($($message:ident),+ $(,)?) => {$(
        impl ::duramen_observe::Mail for $message {
            const NAME: &'static str = stringify!($message);
        }
    )+};
}
