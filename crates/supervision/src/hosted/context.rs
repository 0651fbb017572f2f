//! The context of a hosted actor: its timers and futures, and its access to the host.

use super::Hosted;
use super::alarms::Alarms;
use super::host::Host;
use super::inbox::{HeldMessage, HostedAddr};
use crate::control::ControlledContext;
use crate::{ChildContext, Envelope};
use actix::utils::TimerFunc;
use actix::{ActorContext, ActorFuture, ActorState};
use duramen_observe::Mail;
use std::cell::RefCell;
use std::fmt;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::{Context, Waker};
use std::time::Duration;
use tokio::time::Instant;

/// The context of a [`Hosted`] actor. Most of its methods work like those of actix's `AsyncContext`.
pub struct HostedContext<A: Hosted> {
    state: ActorState,
    address: HostedAddr<A>,
    shared: Rc<RefCell<A::Shared>>,
    alarms: Rc<RefCell<Alarms>>,
    pub(super) alarm_at: Option<Instant>,
    futures: Vec<Pin<Box<dyn ActorFuture<A, Output = ()>>>>,
    /// Set while the instance's task waits.
    waker: Option<Waker>,
}

impl<A: Hosted> HostedContext<A> {
    pub(super) fn new(address: HostedAddr<A>, host: &Host<A>) -> Self {
        Self {
            state: ActorState::Started,
            address,
            shared: Rc::clone(&host.shared),
            alarms: Rc::clone(&host.alarms),
            alarm_at: None,
            futures: Vec::new(),
            waker: None,
        }
    }

    /// Returns the state that all instances on this thread share.
    pub fn shared(&self) -> &Rc<RefCell<A::Shared>> {
        &self.shared
    }

    /// Sends the actor a message from itself, which is handled after the messages already in the mailbox.
    pub fn notify<M: Mail>(&self, message: M)
    where
        A::Mail: From<M>,
    {
        self.address.inbox.push(self.hold(message));
    }

    /// Like [`HostedContext::notify`], but the message is handled only when the shared state releases it.
    pub fn hold<M: Mail>(&self, message: M) -> HeldMessage<A>
    where
        A::Mail: From<M>,
    {
        self.address.address_to(Envelope::seal(message, &self.address.mailbox))
    }

    /// Runs a future with access to the actor.
    pub fn spawn(&mut self, future: impl ActorFuture<A, Output = ()> + 'static) {
        self.futures.push(Box::pin(future));
        self.wake();
    }

    /// Calls `run` once, after `delay`.
    pub fn run_later(&mut self, delay: Duration, run: impl FnOnce(&mut A, &mut Self) + 'static) {
        self.spawn(TimerFunc::new(delay, run));
    }

    /// Sets the time of the next call of [`Hosted::on_alarm`], in place of any earlier setting. This costs far less than
    /// [`HostedContext::run_later`], above all if many instances choose the same time.
    pub fn set_alarm(&mut self, at: Option<Instant>) {
        self.alarm_at = at;
        if let Some(at) = at {
            self.alarms.borrow_mut().set(at, self.address.key);
        }
    }

    pub(super) fn start(&mut self) {
        self.state = ActorState::Running;
    }

    /// Polls each future once, including those that they spawn.
    pub(super) fn poll_futures(&mut self, actor: &mut A, cx: &mut Context<'_>) {
        self.waker = None;
        let mut polled = Vec::new();
        while self.state == ActorState::Running && !self.futures.is_empty() {
            let mut futures = std::mem::take(&mut self.futures);
            futures.retain_mut(|future| {
                self.state != ActorState::Running
                    || future.as_mut().poll(actor, self, cx).is_pending()
            });
            polled.append(&mut futures);
        }
        self.futures.append(&mut polled);
        self.waker = Some(cx.waker().clone());
    }

    fn wake(&mut self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}

impl<A: Hosted> ActorContext for HostedContext<A> {
    fn stop(&mut self) {
        if self.state != ActorState::Stopped {
            self.state = ActorState::Stopping;
            self.wake();
        }
    }

    fn terminate(&mut self) {
        self.state = ActorState::Stopped;
        self.wake();
    }

    fn state(&self) -> ActorState {
        self.state
    }
}

impl<A: Hosted> ChildContext for HostedContext<A> {
    type Address = HostedAddr<A>;

    fn own_address(&self) -> HostedAddr<A> {
        self.address.clone()
    }
}

impl<A: Hosted> ControlledContext for HostedContext<A> {
    fn limit_mailbox(&mut self, len_max: usize) {
        self.address.account.mailbox_len_max.store(len_max, Ordering::Relaxed);
    }

    fn after(&mut self, delay: Duration, run: impl FnOnce(&mut Self) + 'static) {
        self.run_later(delay, |_, context| run(context));
    }
}

impl<A: Hosted> fmt::Debug for HostedContext<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HostedContext({:?}, {} futures)", self.state, self.futures.len())
    }
}
