//! Tests that every kind of actor exit is detected, classified, and followed by a restart.

use super::*;

/// Exits are counted even when a subscriber cannot keep up with the events. The test overflows the event buffer, and
/// checks that the subscriber has lost events.
#[test]
fn every_exit_and_restart_is_counted_by_kind_of_actor() {
    const CRASHES: u64 = 400;
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, u32::MAX));
        let once = Duration::from_micros(1);
        let backoff = Backoff { min: once, max: once, jitter: 0.0 };
        let crashes =
            root.child(ChildSpec { backoff, ..spec("crashes") }, ActorThread::Control, adder());
        let calm = root.child(spec("calm"), ActorThread::Control, adder());
        let watched = TreeWithEventLog::start(&root).await;
        let mut reader = watched.tree.subscribe();
        for crash in 1..=CRASHES {
            while crashes.generation() < crash || crashes.state() != State::Running {
                tokio::task::yield_now().await;
            }
            watched.tree.inject(crashes.path(), Fault::Panic("again".into())).await.unwrap();
        }
        while crashes.generation() <= CRASHES || crashes.state() != State::Running {
            tokio::task::yield_now().await;
        }
        let lagged = reader.try_recv();
        assert!(matches!(lagged, Err(broadcast::error::TryRecvError::Lagged(_))), "{lagged:?}");
        let tally = watched.tree.tally();
        assert_eq!(
            (tally.exits("crashes", "panic"), tally.restarts("crashes")),
            (CRASHES, CRASHES)
        );
        assert_eq!((tally.exits("calm", "panic"), tally.restarts("calm")), (0, 0));
        assert_eq!((tally.exits("crashes", "hung"), calm.generation()), (0, 1));
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn a_panic_ends_one_instance_only_and_the_next_has_fresh_state() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let shard = Shard::new("shard-0");
        let panics = root.child(spec("panics"), ActorThread::Shard(Arc::clone(&shard)), adder());
        let sibling = root.child(spec("sibling"), ActorThread::Shard(shard), adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        add(&panics, 40).await.unwrap();
        add(&sibling, 40).await.unwrap();

        let error = panics.ask(8, LONG, Ask::Panic).await.unwrap_err();
        assert!(matches!(error, AskError::Died { .. }), "{error}");
        let reason = watched.exit_of(panics.path()).await;
        let ExitReason::Panic { message, location, backtrace } = reason else { panic!("{reason}") };
        assert_eq!(message, "boom in handler");
        assert!(location.contains("supervision/src/tests/mod.rs:") && backtrace.is_some());
        watched.started(&panics, 2).await;
        assert_eq!(add(&panics, 1).await, Ok(1), "the same reference, another instance");

        panics.ask(8, LONG, Ask::PanicLater).await.unwrap_err();
        watched.started(&panics, 3).await;
        assert_eq!((panics.restarts(), panics.generation()), (2, 3));
        assert_eq!((add(&sibling, 1).await, sibling.generation()), (Ok(41), 1));
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn a_failure_that_the_actor_reports_itself_keeps_its_reason() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let actor = root.child(spec("a"), ActorThread::Control, adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        actor.tell(Ask::Fail("out of sorts", Disposition::RebuildActor)).unwrap();
        let reason = watched.exit_of(actor.path()).await;
        assert_eq!(reason.to_string(), "failed: out of sorts");
        watched.started(&actor, 2).await;
        let status = watched.tree.status();
        let place = status.find(actor.path()).unwrap();
        assert_eq!((place.last_exit.clone(), place.restarts), (Some(reason), 1));
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn a_panic_in_stopped_is_seen_and_ends_nothing_else() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let shard = Shard::new("shard-0");
        let factory = adder_that(StopBehavior::Panic, Arc::default());
        let actor = root.child(spec("a"), ActorThread::Shard(Arc::clone(&shard)), factory);
        let sibling = root.child(spec("b"), ActorThread::Shard(shard), adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        watched.tree.inject(actor.path(), Fault::Exit).await.unwrap();
        let reason = watched.exit_of(actor.path()).await;
        assert!(reason.to_string().ends_with("panic in stopped"), "{reason}");
        watched.started(&actor, 2).await;
        // The actor's stop hooks are skipped after a panic, so they cannot cause a second panic.
        actor.ask(8, LONG, Ask::Panic).await.unwrap_err();
        let reason = watched.exit_of(actor.path()).await;
        assert!(reason.to_string().ends_with("boom in handler"), "{reason}");
        watched.started(&actor, 3).await;
        assert_eq!(add(&sibling, 1).await, Ok(1));
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn a_panic_in_a_destructor_is_contained() {
    struct PanicsOnDrop;
    impl Drop for PanicsOnDrop {
        fn drop(&mut self) {
            panic!("panic in drop");
        }
    }
    struct ActorWithPanickingDrop {
        _bomb: PanicsOnDrop,
    }
    impl Actor for ActorWithPanickingDrop {
        type Context = Context<Self>;
    }
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let armed = root.child(spec("a"), ActorThread::Control, |_, _| ActorWithPanickingDrop {
            _bomb: PanicsOnDrop,
        });
        let mut watched = TreeWithEventLog::start(&root).await;
        watched.tree.inject(armed.path(), Fault::Exit).await.unwrap();
        let reason = watched.exit_of(armed.path()).await;
        assert!(reason.to_string().ends_with("panic in drop"), "{reason}");
        let started = |event: &Event| event.kind == EventKind::Started;
        watched.until(armed.path(), started).await;
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn a_factory_that_panics_counts_as_a_crash_and_is_tried_again() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let tries = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&tries);
        let shard = Shard::new("shard-0");
        let actor = root.child(spec("a"), ActorThread::Shard(shard), move |ctx, env| {
            let before = counted.fetch_add(1, Ordering::SeqCst);
            assert!(before >= 2, "not yet");
            adder()(ctx, env)
        });
        let mut watched = TreeWithEventLog::start(&root).await;
        while actor.generation() < 3 {
            watched.started(&actor, 3).await;
        }
        assert_eq!((add(&actor, 1).await, tries.load(Ordering::SeqCst)), (Ok(1), 3));
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn the_end_of_a_thread_is_seen_and_its_actors_live_on_another() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let shard = Shard::new("shard-0");
        let actor = root.child(spec("a"), ActorThread::Shard(Arc::clone(&shard)), adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        let (reply, answer) = actor.open::<u64>(1).unwrap();
        actor.tell(Ask::Owe(reply)).unwrap();
        shard.stop();
        assert!(matches!(answer.await, Err(AskError::Died { .. })));
        assert_eq!(watched.exit_of(actor.path()).await, ExitReason::Killed);
        watched.started(&actor, 2).await;
        assert_eq!(add(&actor, 1).await, Ok(1));
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn a_transient_child_that_ends_normally_stays_down_and_says_so() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let spec = ChildSpec { restart: Restart::Transient, ..spec("a") };
        let actor = root.child(spec, ActorThread::Control, adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        watched.tree.inject(actor.path(), Fault::Panic("first".to_owned())).await.unwrap();
        watched.started(&actor, 2).await;
        watched.tree.inject(actor.path(), Fault::Exit).await.unwrap();
        assert_eq!(watched.exit_of(actor.path()).await, ExitReason::Normal);
        let refused = actor.admit(1).unwrap_err();
        assert_eq!((refused.retry_after(), actor.state()), (None, State::Stopped), "{refused}");
        watched.tree.shutdown().await.unwrap();
    });
}

/// Checks that actor crashes leak no threads, supervision tree entries or in-flight requests. The test counts these
/// after 200 consecutive panics on each of two threads.
#[test]
fn a_storm_of_panics_leaks_neither_threads_nor_room() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 1_000));
        let quick = Backoff { min: Duration::ZERO, max: Duration::ZERO, jitter: 0.0 };
        let spec = |name| ChildSpec { backoff: quick, ..spec(name) };
        let shard = Shard::new("shard-0");
        let here = root.child(spec("here"), ActorThread::Control, adder());
        let there = root.child(spec("there"), ActorThread::Shard(shard), adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        let places = watched.tree.status().len();
        let threads_before = threads();
        for crash in 1..=200 {
            for actor in [&here, &there] {
                actor.ask(100, LONG, Ask::Panic).await.unwrap_err();
                watched.started(actor, crash + 1).await;
            }
        }
        assert_eq!((here.restarts(), there.restarts()), (200, 200));
        assert_eq!((here.in_flight(), there.in_flight()), (0, 0));
        assert_eq!((add(&here, 1).await, add(&there, 1).await), (Ok(1), Ok(1)));
        assert_eq!(watched.tree.status().len(), places);
        // Allow a wide margin, because other tests in this process start threads at the same time.
        assert!(threads() < threads_before + 100, "{threads_before} became {}", threads());
        watched.tree.shutdown().await.unwrap();
    });
}
