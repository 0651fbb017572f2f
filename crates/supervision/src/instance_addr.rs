//! An address of exactly one instance of an actor, for messages that must not reach a later one.

use super::env::Child;
use super::{Envelope, Receives};
use actix::Addr;
use duramen_observe::{Mail, Mailbox};
use std::fmt;
use std::sync::Arc;

/// An address that does *not* follow an actor's restarts: messages to an ended instance are
/// dropped. It is for completions of work that the instance started: after a log is
/// recovered, an older flush says nothing about it. Cheap to clone; callable from any thread.
pub struct InstanceAddr<A: Child> {
    addr: Addr<A>,
    mailbox: Arc<Mailbox>,
}

impl<A: Child> InstanceAddr<A> {
    pub(super) fn new(addr: Addr<A>, mailbox: Arc<Mailbox>) -> Self {
        Self { addr, mailbox }
    }

    /// Delivers the outcome of work. It is never rejected for load, but dropped if the instance has ended.
    #[allow(
        clippy::disallowed_methods,
        reason = "completions are bounded by the work under way, and losing one would hang it"
    )]
    pub fn complete<M: Mail>(&self, message: M)
    where
        A: Receives<M>,
    {
        self.addr.do_send(Envelope::seal(message, &self.mailbox));
    }
}

impl<A: Child> Clone for InstanceAddr<A> {
    fn clone(&self) -> Self {
        Self { addr: self.addr.clone(), mailbox: Arc::clone(&self.mailbox) }
    }
}

impl<A: Child> fmt::Debug for InstanceAddr<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InstanceAddr")
    }
}
