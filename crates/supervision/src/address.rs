//! The two ways in which a message reaches an actor: through its own actix mailbox, or through its thread's
//! [host](super::hosted).

use super::envelope::Envelope;
use actix::prelude::SendError;
use actix::{Actor, Addr, AsyncContext, Context, Handler};
use duramen_observe::Mail;

/// An actor that the tree can supervise.
pub trait Child: Actor<Context: ChildContext> {}

impl<A: Actor<Context: ChildContext>> Child for A {}

/// A context in which a supervised actor can run.
pub trait ChildContext {
    /// The address of one instance of the actor.
    type Address: Address;

    /// Returns the address of the instance that runs in this context.
    fn own_address(&self) -> Self::Address;
}

pub(super) type AddressOf<A> = <<A as Actor>::Context as ChildContext>::Address;

/// The address of one instance of an actor.
pub trait Address: Clone + Send + Sync + 'static {
    /// Returns whether the mailbox still exists.
    fn is_connected(&self) -> bool;
}

/// An address that takes messages of type `M`.
pub trait Delivers<M> {
    /// Queues a message.
    ///
    /// # Errors
    /// Fails if the mailbox is full or closed.
    fn try_deliver(&self, envelope: Envelope<M>) -> Result<(), SendError<()>>;

    /// Queues a message even if the mailbox is full. A closed mailbox drops it.
    fn deliver(&self, envelope: Envelope<M>);
}

/// An actor that receives messages `M` in envelopes.
pub trait Receives<M: Mail>: Child + Actor<Context: ChildContext<Address: Delivers<M>>> {}

impl<A: Actor<Context: ChildContext<Address: Delivers<M>>>, M: Mail> Receives<M> for A {}

impl<A: Actor<Context = Self>> ChildContext for Context<A> {
    type Address = Addr<A>;

    fn own_address(&self) -> Addr<A> {
        self.address()
    }
}

impl<A: Actor> Address for Addr<A> {
    fn is_connected(&self) -> bool {
        self.connected()
    }
}

impl<A: Actor<Context = Context<A>> + Handler<Envelope<M>>, M: Mail> Delivers<M> for Addr<A> {
    fn try_deliver(&self, envelope: Envelope<M>) -> Result<(), SendError<()>> {
        self.try_send(envelope).map_err(|error| match error {
            SendError::Full(_) => SendError::Full(()),
            SendError::Closed(_) => SendError::Closed(()),
        })
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "completions are bounded by the work under way, and losing one would hang it"
    )]
    fn deliver(&self, envelope: Envelope<M>) {
        self.do_send(envelope);
    }
}
