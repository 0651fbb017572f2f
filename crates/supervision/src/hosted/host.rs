//! Passes messages and alarms to the hosted instances of one type on one thread.

use super::alarms::Alarms;
use super::inbox::{HeldMessage, Inbox, InstanceKey};
use super::instance::HostedInstance;
use super::{HostState, Hosted};
use crate::contain;
use crate::shard::thread_is_abandoned;
use slab::Slab;
use std::any::Any;
use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::time::{Instant, Sleep, sleep_until};

/// After this many messages, the host lets the thread's other tasks run. It finishes its batch first, or the timers of
/// thousands of instances would starve their messages on an overloaded thread.
const MESSAGES_PER_RUN_ENOUGH: usize = 256;
/// The capacity that an empty queue may keep.
const SPARE_CAPACITY_MAX: usize = 512;

thread_local! {
    static HOSTS: RefCell<Vec<Weak<dyn Any>>> = const { RefCell::new(Vec::new()) };
}

pub(super) struct Host<A: Hosted> {
    pub inbox: Arc<Inbox<A>>,
    pub instances: RefCell<Slab<Rc<HostedInstance<A>>>>,
    pub shared: Rc<RefCell<A::Shared>>,
    pub alarms: Rc<RefCell<Alarms>>,
    /// The messages that are handled next.
    batch: RefCell<VecDeque<HeldMessage<A>>>,
    /// Wakes the host's task. It is set when that first runs.
    waker: OnceCell<Waker>,
}

impl<A: Hosted> Host<A> {
    /// Returns the calling thread's host. The first call starts it, and it runs until the thread's event loop ends.
    #[allow(clippy::disallowed_methods, reason = "its panics are reported as its instances' exits")]
    pub fn of_current_thread() -> Rc<Self> {
        HOSTS.with_borrow_mut(|hosts| {
            hosts.retain(|host| host.strong_count() > 0);
            hosts.iter().find_map(|host| host.upgrade()?.downcast().ok()).unwrap_or_else(|| {
                let (inbox, instances, shared, alarms, batch, waker) = Default::default();
                let host = Rc::new(Self { inbox, instances, shared, alarms, batch, waker });
                hosts.push(Rc::<Self>::downgrade(&host));
                let timer = Box::pin(sleep_until(Instant::now()));
                let mut task = HostTask { host: Rc::clone(&host), timer };
                actix_rt::spawn(poll_fn(move |cx| task.poll(cx)));
                host
            })
        })
    }

    /// Does the host's work from another task than its own.
    pub fn catch_up(&self) {
        if let Some(waker) = self.waker.get() {
            self.run(waker);
        }
    }

    fn run(&self, waker: &Waker) {
        if let Err(reason) = contain(|| self.handle_batches(waker)) {
            self.instances.borrow().iter().for_each(|(_, instance)| instance.crash(reason.clone()));
            self.shared.take();
            waker.wake_by_ref();
        }
    }

    fn handle_batches(&self, waker: &Waker) {
        let batch = &mut *self.batch.borrow_mut();
        self.inbox.take(batch, waker);
        let mut handled = 0;
        while handled < MESSAGES_PER_RUN_ENOUGH {
            handled += batch.len();
            self.deliver_all(batch);
            if thread_is_abandoned() {
                return;
            }
            batch.shrink_to(SPARE_CAPACITY_MAX);
            self.shared.borrow_mut().poll(&mut Context::from_waker(waker), batch);
            if batch.is_empty() {
                self.inbox.take(batch, waker);
            }
            if batch.is_empty() {
                return;
            }
        }
        waker.wake_by_ref();
    }

    /// A message is dropped if its instance has exited.
    fn deliver_all(&self, batch: &mut VecDeque<HeldMessage<A>>) {
        let instances = self.instances.borrow();
        while !thread_is_abandoned()
            && let Some(HeldMessage { to, envelope }) = batch.pop_front()
        {
            if let Some(instance) = find(&instances, to) {
                instance.handle(envelope);
            }
        }
    }

    /// Rings all alarms that are due, even if they are many. On an overloaded thread, the next chance may be far off.
    fn ring_alarms(&self) {
        let due = self.alarms.borrow_mut().take_due();
        let instances = self.instances.borrow();
        for (at, keys) in due {
            let keys = keys.into_iter().take_while(|_| !thread_is_abandoned());
            keys.filter_map(|key| find(&instances, key)).for_each(|instance| instance.ring(at));
        }
    }
}

fn find<A: Hosted>(
    instances: &Slab<Rc<HostedInstance<A>>>,
    key: InstanceKey,
) -> Option<&Rc<HostedInstance<A>>> {
    instances.get(key.slot).filter(|instance| instance.id == key.id)
}

struct HostTask<A: Hosted> {
    host: Rc<Host<A>>,
    timer: Pin<Box<Sleep>>,
}

impl<A: Hosted> HostTask<A> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let host = &self.host;
        host.run(host.waker.get_or_init(|| cx.waker().clone()));
        if self.timer.is_elapsed() {
            host.ring_alarms();
        }
        let Some(next) = host.alarms.borrow_mut().next(cx.waker()) else { return Poll::Pending };
        if self.timer.deadline() != next {
            self.timer.as_mut().reset(next);
        }
        if self.timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl<A: Hosted> Drop for HostTask<A> {
    fn drop(&mut self) {
        self.host.inbox.close();
    }
}
