//! Tests that hung actors are detected, abandoned and replaced, and have no effect if they resume.

use super::*;
use duramen_model::{ManualClock, Timestamp};

/// Returns a spec with a short hang timeout that is still long enough for scheduling delays on a busy machine.
fn with_short_hang_timeout(name: &'static str) -> ChildSpec {
    ChildSpec { hang_after: Duration::from_secs(2), ..spec(name) }
}

/// A hung thread is abandoned with all its actors while it is still blocked. When it resumes, the message that its
/// handler sends must be rejected, and its old fence token must no longer allow disk writes.
#[test]
fn a_hung_shard_is_abandoned_and_what_wakes_there_is_fenced_off() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let shard = Shard::new("shard-0");
        let hangs = root.child(
            with_short_hang_timeout("hangs"),
            ActorThread::Shard(Arc::clone(&shard)),
            adder(),
        );
        let sibling = root.child(spec("sibling"), ActorThread::Shard(Arc::clone(&shard)), adder());
        let other = root.child(spec("other"), ActorThread::Control, adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        let fence = Fence::new();
        let old = fence.advance(hangs.generation(), LONG).unwrap();
        let (owed, answer) = sibling.open::<u64>(1).unwrap();
        sibling.tell(Ask::Owe(owed)).unwrap();

        let (outcome, received) = std::sync::mpsc::channel();
        let (closed, gate) = gate();
        hangs.tell(Ask::BlockThenTell(gate, other.clone(), outcome)).unwrap();
        let reason = watched.exit_of(hangs.path()).await;
        assert!(matches!(reason, ExitReason::Hung { .. }), "{reason}");
        assert_eq!(watched.exit_of(sibling.path()).await, ExitReason::Abandoned);
        let died = answer.await.unwrap_err();
        assert!(matches!(died, AskError::Died { .. }), "asked of the abandoned: {died}");
        while [&hangs, &sibling].iter().any(|actor| actor.state() != State::Running) {
            tokio::task::yield_now().await;
        }
        assert_eq!(add(&sibling, 1).await, Ok(1));
        assert_eq!(add(&hangs, 1).await, Ok(1));
        assert_eq!((shard.abandoned(), received.try_recv().is_err()), (1, true), "it still sleeps");

        fence.advance(hangs.generation(), LONG).unwrap();
        assert!(matches!(old.enter(), Err(FenceError::Fenced { current: 2, .. })));
        drop(closed);
        let received = tokio::task::spawn_blocking(move || received.recv().unwrap()).await.unwrap();
        assert!(matches!(received, Err(Refused::Stopped { .. })), "{received:?}");
        assert_eq!((hangs.generation(), sibling.generation(), other.generation()), (2, 2, 1));
        let abandoned = watched.count(hangs.path(), &EventKind::Abandoned);
        assert_eq!(abandoned, 1);
        watched.tree.shutdown().await.unwrap();
    });
}

/// When a hung actor is replaced, the messages left in its mailbox must not be counted as its replacement's. The test
/// queues messages behind one that blocks the thread, and checks the message counts while that thread is still blocked.
#[test]
fn messages_in_an_abandoned_mailbox_do_not_count_for_the_next_instance() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let shard = Shard::new("shard-0");
        let hangs = root.child(
            with_short_hang_timeout("hangs"),
            ActorThread::Shard(Arc::clone(&shard)),
            adder(),
        );
        let other = root.child(spec("other"), ActorThread::Control, adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        let recorder = Arc::clone(hangs.slot().state.recorder());
        let (outcome, received) = std::sync::mpsc::channel();
        let (_closed, gate) = gate();
        hangs.tell(Ask::BlockThenTell(gate, other, outcome)).unwrap();
        for _ in 0..3 {
            hangs.tell(Ask::Forget).unwrap();
        }
        assert!(recorder.reading().mailbox >= 3, "{:?}", recorder.reading());
        let reason = watched.exit_of(hangs.path()).await;
        assert!(matches!(reason, ExitReason::Hung { .. }), "{reason}");
        watched.started(&hangs, 2).await;
        assert_eq!(add(&hangs, 1).await, Ok(1));
        assert_eq!(recorder.reading().mailbox, 0);
        assert!(received.try_recv().is_err(), "the old thread still sleeps on its messages");
        watched.tree.shutdown().await.unwrap();
    });
}

/// The actor that blocks a thread must be the one reported as hung, even if another actor on that thread reaches its
/// hang timeout first.
#[test]
fn the_blocking_actor_is_blamed_for_a_hang_and_not_the_one_noticed_first() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let shard = Shard::new("shard-0");
        let noticed = root.child(
            with_short_hang_timeout("noticed"),
            ActorThread::Shard(Arc::clone(&shard)),
            adder(),
        );
        let hangs = root.child(spec("hangs"), ActorThread::Shard(shard), adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        let fault = Fault::Hang(LONG);
        watched.tree.inject(hangs.path(), fault).await.unwrap();
        // The exit of the older actor is reported first.
        assert_eq!(watched.exit_of(noticed.path()).await, ExitReason::Abandoned);
        let reason = watched.exit_of(hangs.path()).await;
        assert!(matches!(reason, ExitReason::Hung { .. }), "{reason}");
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn a_hang_that_is_injected_is_found_too() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let shard = Shard::new("shard-0");
        let actor = root.child(with_short_hang_timeout("a"), ActorThread::Shard(shard), adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        let fault = Fault::Hang(LONG);
        watched.tree.inject(actor.path(), fault).await.unwrap();
        watched.started(&actor, 2).await;
        assert_eq!(add(&actor, 1).await, Ok(1));
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn a_factory_that_hangs_is_found_too() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let shard = Shard::new("shard-0");
        let (back, returned) = std::sync::mpsc::channel();
        let (closed, gate) = gate();
        let gate = Mutex::new(gate);
        let actor =
            root.child(with_short_hang_timeout("a"), ActorThread::Shard(shard), move |ctx, env| {
                if env.generation() == 1 {
                    gate.lock().recv().ok();
                    back.send(()).unwrap();
                }
                adder()(ctx, env)
            });
        let mut watched = TreeWithEventLog::start(&root).await;
        while actor.generation() < 2 || actor.state() != State::Running {
            watched.started(&actor, 2).await;
        }
        assert_eq!(add(&actor, 1).await, Ok(1));
        // Let the first factory call return on its abandoned thread. The actor that it builds must get no requests.
        drop(closed);
        let returned = tokio::task::spawn_blocking(move || returned.recv().unwrap()).await;
        returned.unwrap();
        for sum in 2..200 {
            assert_eq!(add(&actor, 1).await, Ok(sum));
        }
        assert_eq!(actor.generation(), 2);
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn an_actor_that_waits_on_itself_is_aborted_and_its_thread_kept() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let shard = Shard::new("shard-0");
        let stuck = root.child(
            with_short_hang_timeout("stuck"),
            ActorThread::Shard(Arc::clone(&shard)),
            adder(),
        );
        let sibling = root.child(
            with_short_hang_timeout("sibling"),
            ActorThread::Shard(Arc::clone(&shard)),
            adder(),
        );
        let control = root.child(with_short_hang_timeout("control"), ActorThread::Control, adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        stuck.tell(Ask::Deadlock).unwrap();
        let reason = watched.exit_of(stuck.path()).await;
        assert!(matches!(reason, ExitReason::Hung { .. }), "{reason}");
        watched.started(&stuck, 2).await;
        assert_eq!((shard.abandoned(), sibling.generation()), (0, 1));
        control.tell(Ask::Deadlock).unwrap();
        watched.started(&control, 2).await;
        assert_eq!((add(&stuck, 1).await, add(&control, 1).await), (Ok(1), Ok(1)));
        watched.tree.shutdown().await.unwrap();
    });
}

/// Neither an idle nor a busy actor may be reported as hung. The test advances a manual clock by ten times
/// `hang_after`, one watchdog check at a time.
#[test]
fn an_idle_or_busy_actor_is_not_taken_for_a_hung_one() {
    on_system(async {
        let clock = Arc::new(ManualClock::at(Timestamp(0)));
        let environment = Environment { clock: Arc::clone(&clock) as _, ..Environment::default() };
        let root = Supervisor::new(plan("node", Strategy::OneForOne, 0), environment);
        let shard = Shard::new("shard-0");
        let busy = root.child(
            with_short_hang_timeout("busy"),
            ActorThread::Shard(Arc::clone(&shard)),
            adder(),
        );
        let idle = root.child(
            with_short_hang_timeout("idle"),
            ActorThread::Shard(Arc::clone(&shard)),
            adder(),
        );
        let watched = TreeWithEventLog::start(&root).await;
        for _ in 0..10 * watchdog::CHECKS_UNTIL_HUNG {
            clock.advance(with_short_hang_timeout("idle").hang_after / watchdog::CHECKS_UNTIL_HUNG);
            // Send a command only to wake the supervision tree, which then fires the timers that are due.
            watched.tree.release(idle.path()).await.unwrap_err();
            add(&busy, 1).await.unwrap();
            // Do not advance the clock until the shard's event loop has run.
            let (turned, has_turned) = tokio::sync::oneshot::channel();
            shard.current().1.spawn_fn(move || turned.send(()).unwrap());
            has_turned.await.unwrap();
        }
        assert_eq!((busy.generation(), idle.generation(), shard.abandoned()), (1, 1, 0));
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn a_stop_that_is_refused_becomes_an_abort_and_one_that_hangs_an_abandonment() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let shard = Shard::new("shard-0");
        let spec = |name| ChildSpec { shutdown_grace: Duration::from_millis(50), ..spec(name) };
        let refuses = root.child(
            spec("refuses"),
            ActorThread::Control,
            adder_that(StopBehavior::Refuse, Arc::default()),
        );
        let hangs = root.child(spec("hangs"), ActorThread::Shard(Arc::clone(&shard)), adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        let (reply, answer) = hangs.open(1).unwrap();
        let (_closed, gate) = gate();
        hangs.tell(Ask::Block(gate, reply)).unwrap();
        while hangs.slot().state.recorder().reading().handling.is_none() {
            tokio::task::yield_now().await;
        }
        watched.tree.shutdown().await.unwrap();
        assert!(matches!(answer.await, Err(AskError::Died { .. })));
        assert_eq!(shard.abandoned(), 1);
        watched.catch_up();
        let exit = |path: &ActorPath| {
            let mut exits = watched.events.iter().filter(|event| event.path == *path);
            exits.find_map(|event| match &event.kind {
                EventKind::Exited { reason } => Some(reason.clone()),
                _ => None,
            })
        };
        assert_eq!(exit(refuses.path()), Some(ExitReason::Killed));
        assert!(matches!(exit(hangs.path()), Some(ExitReason::Hung { .. })));
    });
}

/// A thread that stays runnable while the manual clock races ahead gets hardly any CPU time, as if it were starved. It
/// must survive both the watchdog's checks and the timeouts for stopping its actor.
#[cfg(target_os = "linux")]
#[test]
fn a_thread_that_lacks_cpu_time_is_not_abandoned() {
    use std::sync::atomic::{AtomicBool, Ordering};
    on_system(async {
        let clock = Arc::new(ManualClock::at(Timestamp(0)));
        let environment = Environment { clock: Arc::clone(&clock) as _, ..Environment::default() };
        let root = Supervisor::new(plan("node", Strategy::OneForOne, 9), environment);
        let shard = Shard::new("shard-0");
        let slow = root.child(spec("slow"), ActorThread::Shard(Arc::clone(&shard)), adder());
        let other = root.child(spec("other"), ActorThread::Control, adder());
        let watched = TreeWithEventLog::start(&root).await;
        let is_busy = Arc::new(AtomicBool::new(false));
        let stays_busy = Arc::clone(&is_busy);
        shard.current().1.spawn_fn(move || {
            stays_busy.store(true, Ordering::Release);
            while stays_busy.load(Ordering::Acquire) {
                std::thread::yield_now();
            }
        });
        while !is_busy.load(Ordering::Acquire) {
            tokio::task::yield_now().await;
        }
        let pass_time = async || {
            for _ in 0..5 * watchdog::CHECKS_UNTIL_HUNG {
                clock.advance(LONG);
                // The command wakes the supervision tree, which then fires the timers that are due.
                watched.tree.release(other.path()).await.unwrap_err();
                add(&other, 1).await.unwrap();
            }
        };
        pass_time().await;
        let (stopped, ()) = tokio::join!(watched.tree.quarantine(slow.path(), "a test"), async {
            pass_time().await;
            is_busy.store(false, Ordering::Release);
        });
        stopped.unwrap();
        assert_eq!(shard.abandoned(), 0);
        watched.tree.shutdown().await.unwrap();
    });
}
