//! The address of a single actor instance, for messages that must not reach a later instance.

use super::address::AddressOf;
use super::{Child, Delivers, Envelope, Receives};
use duramen_observe::{Mail, MailboxLengthCounter};
use std::fmt;
use std::sync::Arc;

/// An address that does *not* follow an actor's restarts. Messages to an instance that has exited are dropped.
///
/// Use it to report the completion of work that the instance started. For example, a disk flush that began before a
/// restart must not be reported to the new instance, because it proves nothing about the recovered log. The address is
/// cheap to clone and can be used from any thread.
pub struct InstanceAddr<A: Child> {
    addr: AddressOf<A>,
    mailbox: Arc<MailboxLengthCounter>,
}

impl<A: Child> InstanceAddr<A> {
    pub(super) fn new(addr: AddressOf<A>, mailbox: Arc<MailboxLengthCounter>) -> Self {
        Self { addr, mailbox }
    }

    /// Delivers the result of background work that the instance started. The message is never rejected because of load,
    /// but it is dropped if the instance has exited.
    pub fn complete<M: Mail>(&self, message: M)
    where
        A: Receives<M>,
    {
        self.addr.deliver(Envelope::seal(message, &self.mailbox));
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
