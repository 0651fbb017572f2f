//! The context of a hosted actor: its timers and futures, and its access to the host.

use super::Hosted;
use super::inbox::{HeldMessage, HostedAddr};
use crate::control::ControlledContext;
use crate::{ChildContext, Envelope};
use actix::utils::{IntervalFunc, TimerFunc};
use actix::{ActorContext, ActorFuture, ActorState, ActorStreamExt, SpawnHandle};
use duramen_observe::Mail;
use std::cell::RefCell;
use std::fmt;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::{Context, Waker};
use std::time::Duration;
use tokio::time::Instant;

/// The context of a [`Hosted`] actor. Its methods work like those of actix's `AsyncContext`.
pub struct HostedContext<A: Hosted> {
    state: ActorState,
    address: HostedAddr<A>,
    shared: Rc<RefCell<A::Shared>>,
    futures: Vec<SpawnedFuture<A>>,
    last_handle: SpawnHandle,
    /// Set while the instance's task waits.
    waker: Option<Waker>,
}

struct SpawnedFuture<A: Hosted> {
    handle: SpawnHandle,
    /// `None` while it is being polled, and once it has ended.
    future: Option<Pin<Box<dyn ActorFuture<A, Output = ()>>>>,
    is_cancelled: bool,
}

impl<A: Hosted> HostedContext<A> {
    pub(super) fn new(address: HostedAddr<A>, shared: Rc<RefCell<A::Shared>>) -> Self {
        let (futures, last_handle, waker) = Default::default();
        Self { state: ActorState::Started, address, shared, futures, last_handle, waker }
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
    pub fn spawn(&mut self, future: impl ActorFuture<A, Output = ()> + 'static) -> SpawnHandle {
        self.last_handle = self.last_handle.next();
        let handle = self.last_handle;
        self.futures.push(SpawnedFuture {
            handle,
            future: Some(Box::pin(future)),
            is_cancelled: false,
        });
        self.wake();
        handle
    }

    /// Calls `run` once, after `delay`.
    pub fn run_later(
        &mut self,
        delay: Duration,
        run: impl FnOnce(&mut A, &mut Self) + 'static,
    ) -> SpawnHandle {
        self.spawn(TimerFunc::new(delay, run))
    }

    /// Calls `run` at `first`, and after each further `period`.
    pub fn run_interval_at(
        &mut self,
        first: Instant,
        period: Duration,
        run: impl FnMut(&mut A, &mut Self) + 'static,
    ) -> SpawnHandle {
        self.spawn(IntervalFunc::new_at(first, period, run).finish())
    }

    /// Cancels a future or a timer.
    pub fn cancel_future(&mut self, handle: SpawnHandle) {
        if let Some(spawned) = self.futures.iter_mut().find(|spawned| spawned.handle == handle) {
            spawned.future = None;
            spawned.is_cancelled = true;
        }
    }

    pub(super) fn start(&mut self) {
        self.state = ActorState::Running;
    }

    /// Polls each future once, including those that they spawn.
    pub(super) fn poll_futures(&mut self, actor: &mut A, cx: &mut Context<'_>) {
        self.waker = None;
        let mut at = 0;
        while self.state == ActorState::Running && at < self.futures.len() {
            if let Some(mut future) = self.futures[at].future.take()
                && future.as_mut().poll(actor, self, cx).is_pending()
                && !self.futures[at].is_cancelled
            {
                self.futures[at].future = Some(future);
            }
            at += 1;
        }
        self.futures.retain(|spawned| spawned.future.is_some());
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
