//! Tests of actors that share their thread's host.

use super::*;
use std::collections::VecDeque;
use tokio::time::Instant;

/// Counts the messages that it has handled.
struct Counter {
    count: u64,
    at_alarm: Option<Reply<u64>>,
}

#[derive(Debug)]
enum Order {
    Count(Reply<u64>),
    /// Counts once the gate has this many messages from any instances.
    CountTogether(usize, Reply<u64>),
    CountLater(Reply<u64>),
    /// Responds when the alarm rings. Without a reply, the alarm panics.
    CountAt(Option<Instant>, Option<Reply<u64>>),
    Panic,
    PanicInGate,
    Block(ThreadBlocker),
}

impl Message for Order {
    type Result = ();
}

mail!(Order);
hosted_mail!(Counter: enum CounterMail { Order(Order) });

#[derive(Default)]
struct Gate {
    held: Vec<HeldMessage<Counter>>,
    opens_at: usize,
    must_panic: bool,
}

impl HostState<Counter> for Gate {
    fn poll(&mut self, _: &mut std::task::Context<'_>, out: &mut VecDeque<HeldMessage<Counter>>) {
        assert!(!self.must_panic, "boom in the shared state");
        if self.held.len() >= self.opens_at {
            out.extend(self.held.drain(..));
        }
    }
}

impl Actor for Counter {
    type Context = HostedContext<Self>;
}

impl Hosted for Counter {
    type Mail = CounterMail;
    type Shared = Gate;

    fn on_alarm(&mut self, _: &mut HostedContext<Self>) {
        self.at_alarm.take().expect("boom in the alarm").send(self.count);
    }
}

impl Handler<Order> for Counter {
    type Result = ();

    fn handle(&mut self, order: Order, context: &mut Self::Context) {
        self.count += 1;
        match order {
            Order::Count(reply) => reply.send(self.count),
            Order::CountTogether(opens_at, reply) => {
                let mut gate = context.shared().borrow_mut();
                gate.opens_at = opens_at;
                gate.held.push(context.hold(Order::Count(reply)));
            }
            Order::CountLater(reply) => {
                context.run_later(Duration::from_millis(1), |counter, _| reply.send(counter.count));
            }
            Order::CountAt(at, reply) => {
                self.at_alarm = reply;
                context.set_alarm(at);
            }
            Order::Panic => panic!("boom in handler"),
            Order::PanicInGate => context.shared().borrow_mut().must_panic = true,
            Order::Block(gate) => drop(gate.recv()),
        }
    }
}

/// Starts a tree with the counters `one` and `other` on one thread.
async fn two_counters(
    thread: ActorThread,
    one: ChildSpec,
) -> (TreeWithEventLog, [ActorRef<Counter>; 2]) {
    let root = root(plan("node", Strategy::OneForOne, 9));
    let counters = [one, spec("other")].map(|spec| {
        root.try_hosted_child(spec, thread.clone(), |_, _| Counter { count: 0, at_alarm: None })
            .unwrap()
    });
    (TreeWithEventLog::start(&root).await, counters)
}

async fn count(counter: &ActorRef<Counter>) -> Result<u64, AskError> {
    counter.ask(1, LONG, Order::Count).await
}

async fn until_restarted(counter: &ActorRef<Counter>) {
    while counter.generation() < 2 || counter.state() != State::Running {
        tokio::task::yield_now().await;
    }
}

#[test]
fn a_panic_ends_one_instance_and_its_successor_gets_none_of_its_messages() {
    on_system(async {
        let (mut watched, [one, other]) = two_counters(ActorThread::Control, spec("one")).await;
        assert_eq!(count(&other).await, Ok(1));
        one.tell(Order::Panic).unwrap();
        let (lost, kept) = tokio::join!(count(&one), count(&other));
        assert!(matches!(lost, Err(AskError::Died { .. })), "{lost:?}");
        assert_eq!(kept, Ok(2));
        assert!(watched.exit_of(one.path()).await.to_string().contains("boom in handler"));
        until_restarted(&one).await;
        assert_eq!((count(&one).await, other.restarts()), (Ok(1), 0));
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn the_shared_state_releases_messages_together_and_its_panic_restarts_all_instances() {
    on_system(async {
        let (watched, [one, other]) = two_counters(ActorThread::Control, spec("one")).await;
        let (reply, first) = one.open(1).unwrap();
        one.tell(Order::CountTogether(2, reply)).unwrap();
        assert_eq!(count(&one).await, Ok(2), "a held message lets others pass");
        assert_eq!(other.ask(1, LONG, |reply| Order::CountTogether(2, reply)).await, Ok(2));
        assert_eq!(first.await, Ok(3));

        one.tell(Order::PanicInGate).unwrap();
        for counter in [&one, &other] {
            until_restarted(counter).await;
            assert_eq!(count(counter).await, Ok(1));
        }
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn each_instance_has_its_own_timers_and_mailbox_limit() {
    on_system(async {
        let small = ChildSpec { mailbox_len_max: 1, ..spec("one") };
        let (watched, [one, other]) = two_counters(ActorThread::Control, small).await;
        let ask_later = |counter: &ActorRef<Counter>| {
            let (reply, pending) = counter.open(1).unwrap();
            counter.tell(Order::CountLater(reply)).map(|()| pending)
        };
        let first = ask_later(&one).unwrap();
        assert!(matches!(ask_later(&one), Err(Refused::Overloaded { what: Load::Mailbox, .. })));
        assert_eq!(ask_later(&other).unwrap().await, Ok(1));
        assert_eq!((first.await, one.restarts()), (Ok(1), 0));
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn an_alarm_rings_after_the_queued_messages_and_only_at_its_newest_time() {
    on_system(async {
        let (mut watched, [one, other]) = two_counters(ActorThread::Control, spec("one")).await;
        let now = Instant::now();
        let count_at = |at| move |reply| Order::CountAt(Some(at), Some(reply));
        let (at_alarm, _) = tokio::join!(one.ask(1, LONG, count_at(now)), count(&one));
        assert_eq!(at_alarm, Ok(2));

        one.tell(Order::CountAt(Some(now), None)).unwrap();
        one.tell(Order::CountAt(None, None)).unwrap();
        other.tell(Order::CountAt(Some(now + 10 * LONG), None)).unwrap();
        assert_eq!(count(&other).await, Ok(2));
        assert_eq!(other.ask(1, LONG, count_at(now + Duration::from_millis(5))).await, Ok(3));
        assert_eq!(count(&one).await, Ok(5));

        one.tell(Order::CountAt(Some(now), None)).unwrap();
        assert!(watched.exit_of(one.path()).await.to_string().contains("boom in the alarm"));
        assert_eq!((count(&other).await, other.restarts()), (Ok(4), 0));
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn a_hang_is_blamed_on_the_instance_whose_handler_blocks() {
    on_system(async {
        let impatient = ChildSpec { hang_after: Duration::from_secs(2), ..spec("one") };
        let thread = ActorThread::Shard(Shard::new("shard-0"));
        let (mut watched, [one, other]) = two_counters(thread, impatient).await;
        let (_closed, gate) = gate();
        one.tell(Order::Block(gate)).unwrap();
        assert!(matches!(watched.exit_of(one.path()).await, ExitReason::Hung { .. }));
        assert_eq!(watched.exit_of(other.path()).await, ExitReason::Abandoned);
        for counter in [&one, &other] {
            until_restarted(counter).await;
            assert_eq!(count(counter).await, Ok(1));
        }
        watched.tree.shutdown().await.unwrap();
    });
}
