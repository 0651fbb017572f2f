//! A host's queue, into which any thread puts the messages for its instances.

use super::Hosted;
use crate::slot::InFlightRequests;
use crate::{Address, Delivers, Envelope};
use actix::prelude::SendError;
use duramen_observe::{Mail, MailboxLengthCounter};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

/// Identifies an instance within its host. A later instance may get the same slot, but never the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct InstanceKey {
    pub slot: usize,
    pub id: u64,
}

/// A message on its way to a hosted instance. It counts as waiting in that instance's mailbox.
pub struct HeldMessage<A: Hosted> {
    pub(super) to: InstanceKey,
    pub(super) envelope: Envelope<A::Mail>,
}

impl<A: Hosted> fmt::Debug for HeldMessage<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.envelope.fmt(f)
    }
}

/// The queue has no limit of its own, because each instance's mailbox has one.
pub(super) struct Inbox<A: Hosted>(Mutex<InboxState<A>>);

struct InboxState<A: Hosted> {
    messages: VecDeque<HeldMessage<A>>,
    /// Set while the host waits for a message.
    waker: Option<Waker>,
    is_closed: bool,
}

impl<A: Hosted> Default for Inbox<A> {
    fn default() -> Self {
        Self(Mutex::new(InboxState { messages: VecDeque::new(), waker: None, is_closed: false }))
    }
}

/// The senders' side of an [`Inbox`]. As a trait object, it spares the compiler from checking that all messages are `Send`
/// for each type that contains an address, which would exceed its recursion limit.
pub(super) trait InboxSender<A: Hosted>: Send + Sync {
    /// Returns whether the message was queued.
    fn push(&self, message: HeldMessage<A>) -> bool;
    fn is_open(&self) -> bool;
}

impl<A: Hosted> InboxSender<A> for Inbox<A> {
    fn is_open(&self) -> bool {
        !self.0.lock().is_closed
    }

    fn push(&self, message: HeldMessage<A>) -> bool {
        let mut state = self.0.lock();
        if state.is_closed {
            return false;
        }
        state.messages.push_back(message);
        let waker = state.waker.take();
        drop(state);
        waker.into_iter().for_each(Waker::wake);
        true
    }
}

impl<A: Hosted> Inbox<A> {
    /// Moves all messages to the end of `batch`. If that stays empty, the next one wakes `waker`.
    pub fn take(&self, batch: &mut VecDeque<HeldMessage<A>>, waker: &Waker) {
        let mut state = self.0.lock();
        if batch.is_empty() {
            std::mem::swap(&mut state.messages, batch);
        } else {
            batch.append(&mut state.messages);
        }
        state.waker = batch.is_empty().then(|| waker.clone());
    }

    /// Drops the queued messages and all later ones, so that their senders stop waiting for replies.
    pub fn close(&self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        let _dropped_after_the_lock = (std::mem::take(&mut state.messages), state.waker.take());
        drop(state);
    }
}

/// The address of one instance of a [`Hosted`] actor.
pub struct HostedAddr<A: Hosted> {
    pub(super) inbox: Arc<dyn InboxSender<A>>,
    pub(super) key: InstanceKey,
    pub(super) account: Arc<InFlightRequests>,
    pub(super) mailbox: Arc<MailboxLengthCounter>,
}

impl<A: Hosted> HostedAddr<A> {
    pub(super) fn address_to<M: Mail>(&self, envelope: Envelope<M>) -> HeldMessage<A>
    where
        A::Mail: From<M>,
    {
        HeldMessage { to: self.key, envelope: envelope.convert() }
    }
}

impl<A: Hosted> Clone for HostedAddr<A> {
    fn clone(&self) -> Self {
        Self {
            inbox: Arc::clone(&self.inbox),
            key: self.key,
            account: Arc::clone(&self.account),
            mailbox: Arc::clone(&self.mailbox),
        }
    }
}

impl<A: Hosted> fmt::Debug for HostedAddr<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HostedAddr({:?})", self.key)
    }
}

impl<A: Hosted> Address for HostedAddr<A> {
    fn is_connected(&self) -> bool {
        self.inbox.is_open()
    }
}

impl<A: Hosted<Mail: From<M>>, M: Mail> Delivers<M> for HostedAddr<A> {
    fn try_deliver(&self, envelope: Envelope<M>) -> Result<(), SendError<()>> {
        // The count includes this message.
        if self.mailbox.waiting() > self.account.mailbox_len_max.load(Ordering::Relaxed) {
            return Err(SendError::Full(()));
        }
        if self.inbox.push(self.address_to(envelope)) { Ok(()) } else { Err(SendError::Closed(())) }
    }

    fn deliver(&self, envelope: Envelope<M>) {
        self.inbox.push(self.address_to(envelope));
    }
}
