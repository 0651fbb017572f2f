//! One life of an actor: a single instance, from the factory call to the report of its exit.
//!
//! Our own future drives the actor's context, not actix's `start`. So a panic is caught with its reason,
//! and an abort is possible. The exit is always reported, because dropping the last field does it.

use super::exit::contain;
use super::place::{Place, Shard};
use super::run::{Inbox, Input};
use super::seat::{Child, Seat};
use super::slot::{Account, Live, Slot, locked, run_as};
use super::{ActorRef, Admission, ExitReason, Load};
use actix::dev::ContextFut;
use actix::fut::{ActorStreamExt, wrap_stream};
use actix::{ActorContext, AsyncContext, Context};
use duramen_observe::{Mailbox, Reading, Recorder, Scope};
use futures_channel::mpsc;
use parking_lot::Mutex;
use slog::{Logger, o};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::oneshot;

/// A fault to inject into an actor, to see how the tree reacts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// Panics with this text.
    Panic(String),
    /// Blocks the actor's thread for this long.
    Hang(Duration),
    /// Stops as if by itself.
    Exit,
    /// Rejects requests for this long, as if overloaded.
    Fill {
        /// The limit reached. A full mailbox still accepts one message at a time.
        what: Load,
        /// For how long.
        time: Duration,
    },
}

/// An order from the tree to an instance. Never more than a stop, one ping and what tests inject.
pub(super) enum Order {
    Stop,
    GiveSign(u64),
    Suffer(Fault),
}

/// Notes on one instance, by itself and by the tree.
pub(super) struct Notes {
    pub(super) account: Arc<Account>,
    // Both boxed: empty until the instance ends.
    reason: Mutex<Option<Box<ExitReason>>>,
    last: Mutex<Option<Box<LastReading>>>,
}

/// The last reading of an instance. Its end would clear the values.
#[derive(Debug, Clone, Default)]
pub(super) struct LastReading {
    pub(super) reading: Reading,
    pub(super) in_flight: usize,
}

impl Notes {
    /// Notes why the instance ends, unless a reason is known.
    pub(super) fn settle(&self, reason: ExitReason) {
        locked(&self.reason).get_or_insert_with(|| Box::new(reason));
    }

    /// Notes the present reading, unless there is one.
    pub(super) fn witness(&self, recorder: &Recorder) {
        locked(&self.last).get_or_insert_with(|| {
            let (reading, in_flight) = (recorder.reading(), self.account.in_flight());
            Box::new(LastReading { reading, in_flight })
        });
    }

    pub(super) fn last(&self) -> Option<LastReading> {
        locked(&self.last).as_deref().cloned()
    }

    fn reason(&self) -> ExitReason {
        locked(&self.reason).as_deref().cloned().unwrap_or(ExitReason::Killed)
    }
}

/// Signs of progress that other threads can see.
#[derive(Default)]
pub(super) struct Pulse {
    pub(super) answered: AtomicU64,
    pub(super) polls: AtomicU64,
    pub(super) in_poll: AtomicBool,
    pub(super) thread_polls: Arc<AtomicU64>,
}

impl Pulse {
    fn enter(&self) -> InPoll<'_> {
        self.polls.fetch_add(1, Ordering::AcqRel);
        self.thread_polls.fetch_add(1, Ordering::AcqRel);
        self.in_poll.store(true, Ordering::Release);
        InPoll { pulse: self }
    }
}

struct InPoll<'a> {
    pulse: &'a Pulse,
}

impl Drop for InPoll<'_> {
    fn drop(&mut self) {
        self.pulse.in_poll.store(false, Ordering::Release);
    }
}

/// How the tree controls an instance.
pub(super) struct Hold {
    pub(super) generation: u64,
    pub(super) orders: mpsc::UnboundedSender<Order>,
    pub(super) kill: Option<oneshot::Sender<()>>,
    pub(super) notes: Arc<Notes>,
    pub(super) pulse: Arc<Pulse>,
    /// The thread that it runs on, if that can be abandoned.
    pub(super) thread: Option<(Arc<Shard>, u64)>,
}

/// A child of any type, as the tree starts it.
pub(super) trait Runner: Send {
    /// Starts an instance; its exit is sent to the inbox.
    fn start(&self, id: u64, generation: u64, inbox: &Inbox, logger: &Logger) -> Hold;
    /// Makes an instance unreachable.
    fn retract(&self, generation: u64);
}

type Factory<A> = dyn Fn(&mut Context<A>, Seat<A>) -> A + Send + Sync;

/// A child of a known type.
pub(super) struct Typed<A: Child> {
    pub(super) slot: Arc<Slot<A>>,
    pub(super) mailbox_len_max: usize,
    pub(super) place: Place,
    pub(super) factory: Arc<Factory<A>>,
}

impl<A: Child> Runner for Typed<A> {
    fn start(&self, id: u64, generation: u64, inbox: &Inbox, logger: &Logger) -> Hold {
        let host = match &self.place {
            Place::Control => None,
            Place::Shard(shard) => Some((Arc::clone(shard), shard.current())),
        };
        let polls = match &host {
            None => Arc::default(),
            Some((shard, _)) => shard.polls(),
        };
        let notes = Arc::new(Notes {
            account: Account::open(),
            reason: Mutex::new(None),
            last: Mutex::new(None),
        });
        let pulse = Arc::new(Pulse { thread_polls: polls, ..Pulse::default() });
        // Not tokio's channel: it keeps room for 32 orders, which a thousand idle actors never need.
        let (orders, obeyed) = mpsc::unbounded();
        let (kill, killed) = oneshot::channel();
        let birth = Box::new(Birth {
            notice: Notice {
                id,
                generation,
                slot: Arc::clone(&self.slot),
                notes: Arc::clone(&notes),
                inbox: inbox.clone(),
            },
            mailbox: Mailbox::of_new_life(self.slot.vitals.recorder()),
            orders: obeyed,
            killed,
            pulse: Arc::clone(&pulse),
            factory: Arc::clone(&self.factory),
            mailbox_len_max: self.mailbox_len_max,
            logger: logger
                .new(o!("actor" => self.slot.vitals.path.clone(), "generation" => generation)),
        });
        let thread = match host {
            None => {
                actix_rt::spawn(birth.live());
                None
            }
            Some((shard, (thread, handle))) => {
                // A dead thread drops the closure and the notice in it, which reports the exit.
                handle.spawn_fn(move || {
                    actix_rt::spawn(birth.live());
                });
                Some((shard, thread))
            }
        };
        Hold { generation, orders, kill: Some(kill), notes, pulse, thread }
    }

    fn retract(&self, generation: u64) {
        self.slot.retract(generation);
    }
}

/// Reports the end of the instance to the tree when it is dropped.
struct Notice<A: Child> {
    id: u64,
    generation: u64,
    slot: Arc<Slot<A>>,
    notes: Arc<Notes>,
    inbox: Inbox,
}

impl<A: Child> Drop for Notice<A> {
    fn drop(&mut self) {
        self.slot.retract(self.generation);
        self.notes.account.close();
        self.inbox.send(Input::Exited {
            id: self.id,
            generation: self.generation,
            reason: self.notes.reason(),
        });
    }
}

/// All that an instance needs to start, sent to its thread.
struct Birth<A: Child> {
    notice: Notice<A>,
    mailbox: Arc<Mailbox>,
    orders: mpsc::UnboundedReceiver<Order>,
    killed: oneshot::Receiver<()>,
    pulse: Arc<Pulse>,
    factory: Arc<Factory<A>>,
    mailbox_len_max: usize,
    logger: Logger,
}

impl<A: Child> Birth<A> {
    /// Boxed, and consumed at the first step: a task keeps room for its arguments until it ends.
    async fn live(self: Box<Self>) {
        // With `if let`, each actor's task would keep room for two lives.
        let Some(life) = self.begin() else { return };
        life.await;
    }

    /// Builds the actor; `None` if that fails. The notice is
    /// dropped last, when all the rest of the instance is gone.
    fn begin(self) -> Option<Life<A>> {
        let Self { notice, mailbox, orders, killed, pulse, factory, mailbox_len_max, logger } =
            self;
        let notes = Arc::clone(&notice.notes);
        let bounds = Bounds {
            account: Arc::clone(&notes.account),
            admission: notice.slot.admission,
            mailbox_len_max,
        };
        let seat = Seat {
            me: ActorRef::new(Arc::clone(&notice.slot)),
            generation: notice.generation,
            notes: Arc::clone(&notes),
            mailbox: Arc::clone(&mailbox),
            clock: Arc::clone(&notice.slot.vitals.clock),
            logger,
        };
        let built = contain(|| {
            let _run = run_as(notes.account.life());
            let _scope =
                duramen_observe::enter(Scope::of_actor(notice.slot.vitals.recorder().path()));
            let _in = pulse.enter();
            let mut ctx = Context::<A>::new();
            ctx.set_mailbox_capacity(mailbox_len_max);
            let pulse = Arc::clone(&pulse);
            ctx.spawn(
                wrap_stream::<_, A>(orders)
                    .map(move |order, _, ctx: &mut Context<A>| obey(order, ctx, &pulse, &bounds))
                    .finish(),
            );
            let actor = factory(&mut ctx, seat);
            (ctx.address(), Box::new(ctx.into_future(actor)))
        });
        match built {
            Err(reason) => {
                notes.settle(reason);
                None
            }
            Ok((addr, actor)) => {
                let (generation, account) = (notice.generation, Arc::clone(&notes.account));
                notice.slot.publish(Live { generation, addr, account, mailbox });
                let (actor, killed) = (Some(actor), Some(killed));
                Some(Life { actor, killed, pulse, begun: false, notice })
            }
        }
    }
}

/// The limits for requests to one instance.
struct Bounds {
    account: Arc<Account>,
    admission: Admission,
    mailbox_len_max: usize,
}

impl Bounds {
    fn fill<A: Child>(&self, what: Load, time: Duration, ctx: &mut Context<A>) {
        let Admission { messages_max, bytes_max } = self.admission;
        let ballast = match what {
            Load::Messages => self.account.burden(messages_max, 0),
            Load::Bytes => self.account.burden(0, bytes_max),
            Load::Mailbox => {
                ctx.set_mailbox_capacity(1);
                self.account.burden(0, 0)
            }
        };
        let mailbox_len_max = self.mailbox_len_max;
        ctx.run_later(time, move |_, ctx| {
            ctx.set_mailbox_capacity(mailbox_len_max);
            drop(ballast);
        });
    }
}

fn obey<A: Child>(order: Order, ctx: &mut Context<A>, pulse: &Pulse, bounds: &Bounds) {
    match order {
        Order::Stop | Order::Suffer(Fault::Exit) => ctx.stop(),
        Order::GiveSign(number) => pulse.answered.store(number, Ordering::Release),
        Order::Suffer(Fault::Panic(text)) => panic!("{text}"),
        Order::Suffer(Fault::Hang(time)) => std::thread::sleep(time),
        Order::Suffer(Fault::Fill { what, time }) => bounds.fill(what, time, ctx),
    }
}

/// Drives the actor; completes when nothing of it is left.
struct Life<A: Child> {
    /// Boxed: the other fields are moved, and would take its size twice.
    actor: Option<Box<ContextFut<A, Context<A>>>>,
    killed: Option<oneshot::Receiver<()>>,
    pulse: Arc<Pulse>,
    begun: bool,
    /// The last field, so that it is dropped last.
    notice: Notice<A>,
}

impl<A: Child> Life<A> {
    fn ends(&mut self, reason: ExitReason) -> Poll<()> {
        let reason = self.bury(reason);
        self.notice.notes.settle(reason);
        Poll::Ready(())
    }

    fn is_killed(&mut self, cx: &mut std::task::Context<'_>) -> bool {
        let Some(killed) = &mut self.killed else { return false };
        match Pin::new(killed).poll(cx) {
            Poll::Pending => false,
            Poll::Ready(Ok(())) => true,
            Poll::Ready(Err(_)) => {
                self.killed = None;
                false
            }
        }
    }

    /// Drops what is left of the actor. After a crash its `stopping` and
    /// `stopped` are not called, because its state may be half changed.
    fn bury(&mut self, reason: ExitReason) -> ExitReason {
        let Some(mut actor) = self.actor.take() else { return reason };
        self.notice.notes.witness(self.notice.slot.vitals.recorder());
        let dropped = contain(|| {
            if reason.is_crash() {
                actor.ctx().terminate();
            }
            drop(actor);
        });
        match dropped {
            Err(second) if !reason.is_crash() => second,
            _ => reason,
        }
    }
}

impl<A: Child> Future for Life<A> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut std::task::Context<'_>) -> Poll<()> {
        let this = &mut *self;
        let _run = run_as(this.notice.notes.account.life());
        let _scope =
            duramen_observe::enter(Scope::of_actor(this.notice.slot.vitals.recorder().path()));
        let pulse = Arc::clone(&this.pulse);
        let _in = pulse.enter();
        if this.is_killed(cx) {
            return this.ends(ExitReason::Killed);
        }
        let Some(actor) = &mut this.actor else { return this.ends(ExitReason::Killed) };
        match contain(|| Pin::new(actor).poll(cx)) {
            Ok(Poll::Ready(())) => this.ends(ExitReason::Normal),
            Err(reason) => this.ends(reason),
            Ok(Poll::Pending) => {
                if !this.begun {
                    this.begun = true;
                    let (id, generation) = (this.notice.id, this.notice.generation);
                    this.notice.inbox.send(Input::Started { id, generation });
                }
                Poll::Pending
            }
        }
    }
}

impl<A: Child> Drop for Life<A> {
    fn drop(&mut self) {
        if self.actor.is_some() {
            // Its thread ends before the actor.
            let reason = self.bury(ExitReason::Killed);
            self.notice.notes.settle(reason);
        }
    }
}
