//! An actor's slot, which outlives its restarts. It holds the state that callers see, the current instance's address,
//! and that instance's counters of requests in progress.
//!
//! The counters belong to an instance rather than to the actor. An abandoned thread keeps its mailbox forever, and the
//! messages in it must not count against the next instance.

use super::address::{AddressOf, Child};
use super::shard::thread_is_abandoned;
use super::status::State;
use super::{ActorPath, Admission, ExitReason, Load, Refused};
use arc_swap::ArcSwapOption;
use duramen_model::Clock;
use duramen_observe::hang::HangSignal;
use duramen_observe::waker_slab::WakerSlab;
use duramen_observe::{Hub, MailboxLengthCounter, Recorder};
use parking_lot::{Mutex, MutexGuard};
use std::cell::Cell;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Duration;
use tokio::sync::Notify;

/// The default retry delay that is suggested to callers.
const RETRY_AFTER: Duration = Duration::from_millis(20);

thread_local! {
    /// The id of the actor instance that this thread is currently running, or 0 if there is none.
    static RUNNING: Cell<u64> = const { Cell::new(0) };
}

/// Records that the calling thread is running the actor instance `instance_id`, until the returned guard is dropped.
pub(super) fn run_as(instance_id: u64) -> CurrentActorInstanceGuard {
    CurrentActorInstanceGuard { before: RUNNING.replace(instance_id) }
}

/// A guard that restores the thread's previous instance id when it is dropped; see [`run_as`].
pub(super) struct CurrentActorInstanceGuard {
    before: u64,
}

impl Drop for CurrentActorInstanceGuard {
    fn drop(&mut self) {
        RUNNING.set(self.before);
    }
}

/// The counters of the requests in progress at one instance of an actor, and the callers that wait for their replies.
#[derive(Default)]
pub(super) struct InFlightRequests {
    /// The id of the actor instance, which is unique within the process.
    instance_id: u64,
    messages: AtomicUsize,
    bytes: AtomicUsize,
    /// The number of requests that the instance itself has finished, which shows that it is not hung.
    finished: AtomicU64,
    /// Whether requests are rejected because the instance is about to stop. Completions are still delivered.
    closing: AtomicBool,
    /// Whether the instance was abandoned, so that its requests will never get a reply.
    ended: AtomicBool,
    /// The capacity of a hosted instance's mailbox.
    pub(super) mailbox_len_max: AtomicUsize,
    waiters: Mutex<WakerSlab>,
}

impl InFlightRequests {
    pub(super) fn open() -> Arc<Self> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);
        Arc::new(Self { instance_id: NEXT_ID.fetch_add(1, Ordering::Relaxed), ..Self::default() })
    }

    pub(super) fn instance_id(&self) -> u64 {
        self.instance_id
    }

    pub(super) fn admit(self: &Arc<Self>, bytes: usize, limits: Admission) -> Result<Permit, Load> {
        if self.messages.fetch_add(1, Ordering::AcqRel) >= limits.messages_max {
            self.messages.fetch_sub(1, Ordering::AcqRel);
            return Err(Load::Messages);
        }
        let held = self.bytes.fetch_add(bytes, Ordering::AcqRel);
        // An oversized request is admitted when no other bytes are in flight. Otherwise it could never be admitted.
        if held > 0 && held.saturating_add(bytes) > limits.bytes_max {
            self.bytes.fetch_sub(bytes, Ordering::AcqRel);
            self.messages.fetch_sub(1, Ordering::AcqRel);
            return Err(Load::Bytes);
        }
        Ok(Permit { account: Arc::clone(self), bytes })
    }

    /// Simulates load by counting extra `messages` and `bytes` as in progress, until the returned guard is dropped.
    pub(super) fn inject_load(
        self: &Arc<Self>,
        messages: usize,
        bytes: usize,
    ) -> SimulatedMailboxLoadGuard {
        self.messages.fetch_add(messages, Ordering::AcqRel);
        self.bytes.fetch_add(bytes, Ordering::AcqRel);
        SimulatedMailboxLoadGuard { account: Arc::clone(self), messages, bytes }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.messages.load(Ordering::Acquire)
    }

    pub(super) fn finished(&self) -> u64 {
        self.finished.load(Ordering::Relaxed)
    }

    pub(super) fn note_progress(&self) {
        self.finished.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn close(&self) {
        self.closing.store(true, Ordering::Release);
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Tells all waiting callers that no reply will come.
    pub(super) fn end(&self) {
        self.close();
        self.ended.store(true, Ordering::Release);
        let wakers = self.waiters.lock().take_all();
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Registers the waker of a caller that awaits a reply, so that `end` can wake it. Returns a key, which the caller
    /// passes in later calls to replace its waker.
    pub(super) fn wait(&self, key: Option<usize>, waker: &Waker) -> usize {
        self.waiters.lock().put(key, waker)
    }

    pub(super) fn forget(&self, key: usize) {
        self.waiters.lock().remove(key);
    }
}

/// A guard that removes simulated load when it is dropped; see [`InFlightRequests::inject_load`].
pub(super) struct SimulatedMailboxLoadGuard {
    account: Arc<InFlightRequests>,
    messages: usize,
    bytes: usize,
}

impl Drop for SimulatedMailboxLoadGuard {
    fn drop(&mut self) {
        self.account.messages.fetch_sub(self.messages, Ordering::AcqRel);
        self.account.bytes.fetch_sub(self.bytes, Ordering::AcqRel);
    }
}

/// A permit for one request in progress. It is sent inside the request, and releases its capacity when dropped.
#[must_use = "a permit that is dropped admits nothing"]
pub struct Permit {
    account: Arc<InFlightRequests>,
    bytes: usize,
}

impl Permit {
    /// The size of the request.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn account(&self) -> &Arc<InFlightRequests> {
        &self.account
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        // Count this as progress for the watchdog only if the actor itself drops the permit. A caller also drops a
        // permit when its message is rejected, which can happen while the actor is hung.
        if RUNNING.get() == self.account.instance_id {
            self.account.note_progress();
        }
        self.account.bytes.fetch_sub(self.bytes, Ordering::AcqRel);
        self.account.messages.fetch_sub(1, Ordering::AcqRel);
    }
}

impl fmt::Debug for Permit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Permit({}B)", self.bytes)
    }
}

/// The lifecycle of an actor or supervisor. Only the tree writes it, and anyone may read it.
#[derive(Debug, Clone)]
pub(super) struct ActorLifecycleStatus {
    /// Changed only by [`UntypedActorSlot::set_state`].
    pub(super) state: State,
    pub(super) generation: u64,
    pub(super) restarts: u64,
    /// The reason for the most recent exit. It is boxed because most actors have never exited.
    pub(super) last_exit: Option<Box<ExitReason>>,
    pub(super) started_at: Option<Duration>,
}

/// The part of an actor's slot that does not depend on the actor's type. Supervisors have only this part.
pub(super) struct UntypedActorSlot {
    pub(super) path: ActorPath,
    pub(super) clock: Arc<dyn Clock>,
    /// The index of the shard thread that runs the actor. Unset for supervisors and for actors on the control thread.
    pub(super) shard: OnceLock<u32>,
    hub: Arc<Hub>,
    /// The actor's flight recorder. It is created lazily, because supervisors receive no messages and need no recorder.
    recorder: OnceLock<Arc<Recorder>>,
    lifecycle: Mutex<ActorLifecycleStatus>,
    pub(super) state_changes: Notify,
    refused: AtomicU64,
    account: ArcSwapOption<InFlightRequests>,
}

impl UntypedActorSlot {
    pub(super) fn new(path: ActorPath, clock: Arc<dyn Clock>, hub: &Arc<Hub>) -> Arc<Self> {
        let hub = Arc::clone(hub);
        let lifecycle = ActorLifecycleStatus {
            state: State::Starting,
            generation: 0,
            restarts: 0,
            last_exit: None,
            started_at: None,
        };
        Arc::new(Self {
            path,
            clock,
            shard: OnceLock::new(),
            hub,
            recorder: OnceLock::new(),
            lifecycle: Mutex::new(lifecycle),
            state_changes: Notify::new(),
            refused: AtomicU64::new(0),
            account: ArcSwapOption::empty(),
        })
    }

    pub(super) fn recorder(&self) -> &Arc<Recorder> {
        self.recorder.get_or_init(|| self.hub.recorder(self.path.as_str(), &self.clock))
    }

    pub(super) fn lifecycle(&self) -> MutexGuard<'_, ActorLifecycleStatus> {
        self.lifecycle.lock()
    }

    /// Publishes the state, and returns whether it has changed.
    pub(super) fn set_state(&self, state: State) -> bool {
        let mut lifecycle = self.lifecycle();
        if lifecycle.state == state {
            return false;
        }
        lifecycle.state = state;
        drop(lifecycle);
        self.state_changes.notify_waiters();
        true
    }

    pub(super) fn is_quarantined(&self) -> bool {
        matches!(self.lifecycle().state, State::Quarantined { .. })
    }

    pub(super) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    pub(super) fn set_account(&self, account: Option<Arc<InFlightRequests>>) {
        self.account.store(account);
    }

    pub(super) fn in_flight_bytes(&self) -> usize {
        self.account.load().as_ref().map_or(0, |account| account.bytes.load(Ordering::Relaxed))
    }

    pub(super) fn in_flight(&self) -> usize {
        self.account.load().as_ref().map_or(0, |account| account.in_flight())
    }

    /// Counts a rejected request, and returns the error that tells the caller why the actor is unavailable.
    pub(super) fn current_rejection(&self) -> Refused {
        self.refused.fetch_add(1, Ordering::Relaxed);
        let path = self.path.clone();
        match &self.lifecycle().state {
            State::Stopped | State::Stopping => Refused::Stopped { path },
            State::Quarantined { reason, since } => {
                Refused::Quarantined { path, reason: reason.clone(), since: *since }
            }
            State::Restarting { until } => {
                let left = until.saturating_sub(self.clock.monotonic());
                Refused::Restarting { path, retry_after: left.max(RETRY_AFTER) }
            }
            State::Starting | State::Running => {
                Refused::Restarting { path, retry_after: RETRY_AFTER }
            }
        }
    }

    pub(super) fn overloaded(&self, what: Load) -> Refused {
        self.refused.fetch_add(1, Ordering::Relaxed);
        Refused::Overloaded { path: self.path.clone(), retry_after: RETRY_AFTER, what }
    }
}

/// The handles through which callers send messages to the running instance of an actor.
pub(super) struct RunningActorHandles<A: Child> {
    pub(super) generation: u64,
    pub(super) addr: AddressOf<A>,
    pub(super) account: Arc<InFlightRequests>,
    pub(super) mailbox: Arc<MailboxLengthCounter>,
    pub(super) hang_signal: Option<Arc<HangSignal>>,
}

/// The state that all references to an actor share.
pub(super) struct ActorSlot<A: Child> {
    pub(super) state: Arc<UntypedActorSlot>,
    pub(super) admission: Admission,
    live: ArcSwapOption<RunningActorHandles<A>>,
}

impl<A: Child> ActorSlot<A> {
    pub(super) fn new(state: Arc<UntypedActorSlot>, admission: Admission) -> Arc<Self> {
        Arc::new(Self { state, admission, live: ArcSwapOption::empty() })
    }

    /// Makes `live` the actor instance that receives callers' messages, unless it has been superseded or abandoned.
    pub(super) fn publish(&self, live: RunningActorHandles<A>) {
        let generation = live.generation;
        let account = Arc::clone(&live.account);
        let live = Arc::new(live);
        self.live.rcu(|known| match known {
            Some(known) if known.generation > generation => Some(Arc::clone(known)),
            _ => Some(Arc::clone(&live)),
        });
        // The tree may be abandoning this instance concurrently. It first marks the account as ended, and then retracts
        // the instance. Checking the mark after publishing ensures that one of the two threads retracts the instance.
        if account.has_ended() {
            self.retract(generation);
        } else if self.live.load().as_ref().is_some_and(|live| live.generation == generation) {
            self.state.set_account(Some(account));
        }
    }

    /// Makes the instance of the given generation unreachable. A newer instance is not affected.
    pub(super) fn retract(&self, generation: u64) {
        self.live.rcu(|live| live.clone().filter(|live| live.generation != generation));
    }

    /// Calls `with` on the signal of the shard thread that runs the current instance, if there is one.
    pub(super) fn with_hang_signal<T>(
        &self,
        with: impl FnOnce(Option<&Arc<HangSignal>>) -> T,
    ) -> T {
        let live = self.live.load();
        with(live.as_ref().and_then(|live| live.hang_signal.as_ref()))
    }

    /// Calls `with` on the actor's current instance. An instance that is about to stop rejects the call, unless
    /// `completing` says that the call delivers the result of the actor's own background work.
    pub(super) fn with_instance<T>(
        &self,
        completing: bool,
        with: impl FnOnce(&RunningActorHandles<A>) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        // A thread that was abandoned because it hung may resume later. Its messages must not be delivered.
        if thread_is_abandoned() {
            return Err(Refused::Stopped { path: self.state.path.clone() });
        }
        match &*self.live.load() {
            Some(live) if completing || !live.account.is_closing() => with(live),
            _ => Err(self.state.current_rejection()),
        }
    }
}
