//! Tests of siblings that restart together, nested supervisors, quarantine, and operators' commands to a running tree.

use super::*;
use std::task::Wake;
use tokio::sync::mpsc;

fn quarantining(name: &'static str, strategy: Strategy, restarts_max: u32) -> SupervisorSpec {
    SupervisorSpec { exhausted: Exhausted::Quarantine, ..plan(name, strategy, restarts_max) }
}

#[test]
fn children_stop_in_reverse_order_through_all_levels() {
    on_system(async {
        let stops = Arc::new(Mutex::new(Vec::new()));
        let factory = || adder_that(StopBehavior::Obey, Arc::clone(&stops));
        let root = root(plan("node", Strategy::OneForOne, 3));
        let first = root.child(spec("first"), ActorThread::Control, factory());
        let middle = root.supervisor(plan("middle", Strategy::RestForOne, 3));
        let shard = Shard::new("shard-0");
        let log = middle.child(spec("log"), ActorThread::Shard(Arc::clone(&shard)), factory());
        let raft = middle.child(spec("raft"), ActorThread::Shard(shard), factory());
        let last = root.child(spec("last"), ActorThread::Control, factory());
        let mut watched = TreeWithEventLog::start(&root).await;
        let births = |event: &&Event| event.kind == EventKind::Started;
        let born: Vec<_> =
            watched.events.iter().filter(births).map(|event| event.path.to_string()).collect();
        assert_eq!(
            born,
            [
                "node/first",
                "node/middle/log",
                "node/middle/raft",
                "node/middle",
                "node/last",
                "node"
            ]
        );
        watched.tree.shutdown().await.unwrap();
        let order = [&last, &raft, &log, &first].map(|actor| actor.path().to_string());
        assert_eq!(*stops.lock(), order);
        assert_eq!(watched.tree.outcome().await, Ok(()));
        watched.catch_up();
        assert_eq!(watched.tree.status().state, State::Stopped);
        assert_eq!(watched.tree.restart(first.path()).await, Err(TreeError::Ended));
    });
}

#[test]
fn a_child_that_waits_for_its_turn_is_starting() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 3));
        let first = root.supervisor(plan("first", Strategy::OneForOne, 3));
        let gate = Arc::new(std::sync::Barrier::new(2));
        let shut = Arc::clone(&gate);
        let build = adder();
        let slow = first.child(
            spec("slow"),
            ActorThread::Shard(Shard::new("shard-0")),
            move |ctx, env| {
                shut.wait();
                build(ctx, env)
            },
        );
        let last = root.supervisor(plan("last", Strategy::OneForOne, 3));
        let waiting = last.child(spec("waiting"), ActorThread::Control, adder());
        let tree = root.start();
        while slow.generation() == 0 {
            tokio::task::yield_now().await;
        }
        // An actor that waits for its turn to start must appear as starting, not stopped, so that callers retry.
        assert_eq!(waiting.state(), State::Starting);
        let refused = waiting.admit(1).unwrap_err();
        assert!(matches!(refused, Refused::Restarting { .. }), "{refused}");
        gate.wait();
        tree.ready().await.unwrap();
        assert_eq!(waiting.state(), State::Running);
        tree.shutdown().await.unwrap();
    });
}

#[test]
fn rest_for_one_renews_those_after_and_not_those_before() {
    on_system(async {
        let root = root(plan("node", Strategy::RestForOne, 9));
        let names = ["a", "b", "c"];
        let [a, b, c] = names.map(|name| root.child(spec(name), ActorThread::Control, adder()));
        let mut watched = TreeWithEventLog::start(&root).await;
        b.ask(8, LONG, Ask::Panic).await.unwrap_err();
        watched.started(&c, 2).await;
        assert_eq!((a.generation(), b.generation(), c.generation()), (1, 2, 2));
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn one_for_all_restarts_all_children() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForAll, 9));
        let names = ["a", "b", "c"];
        let [a, b, c] = names.map(|name| root.child(spec(name), ActorThread::Control, adder()));
        let mut watched = TreeWithEventLog::start(&root).await;
        b.ask(8, LONG, Ask::Panic).await.unwrap_err();
        watched.started(&c, 2).await;
        assert_eq!((a.generation(), b.generation(), c.generation()), (2, 2, 2));
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn a_nested_supervisor_that_gives_up_is_restarted_by_its_parent_and_then_ends_the_tree() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 1));
        let backoff = Backoff { min: Duration::from_millis(1), ..Backoff::DEFAULT };
        let inner =
            root.supervisor(SupervisorSpec { backoff, ..plan("inner", Strategy::OneForOne, 1) });
        let actor = inner.child(spec("a"), ActorThread::Control, adder());
        let bystander = root.child(spec("b"), ActorThread::Control, adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        // The inner supervisor escalates after two crashes, and the root gives up after two such escalations.
        for generation in 2..=4 {
            actor.ask(8, LONG, Ask::Panic).await.unwrap_err();
            watched.started(&actor, generation).await;
        }
        assert_eq!((actor.restarts(), bystander.restarts()), (3, 0));
        actor.ask(8, LONG, Ask::Panic).await.unwrap_err();
        let escalation = watched.tree.outcome().await.unwrap_err();
        assert_eq!(escalation.path, *actor.path());
        assert!(escalation.reason.contains("boom in handler"), "{escalation}");
        watched.catch_up();
        let gave_up: Vec<_> = watched
            .events
            .iter()
            .filter(|event| matches!(event.kind, EventKind::Escalated { .. }))
            .map(|event| event.path.as_str())
            .collect();
        assert_eq!(gave_up, ["node/inner", "node/inner", "node"]);
        let error = add(&bystander, 1).await.unwrap_err();
        assert!(matches!(error, AskError::Refused(Refused::Stopped { .. })), "{error}");
        assert_eq!(watched.tree.shutdown().await, Err(escalation));
    });
}

#[test]
fn a_partition_whose_restarts_are_spent_is_quarantined_and_the_rest_serves() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 0));
        let partitions = root.supervisor(plan("partitions", Strategy::OneForOne, 0));
        let bad = partitions.supervisor(quarantining("bad/0", Strategy::RestForOne, 2));
        let log = bad.child(spec("log"), ActorThread::Control, adder());
        let raft = bad.child(spec("raft"), ActorThread::Control, adder());
        let good = partitions.supervisor(quarantining("good/0", Strategy::RestForOne, 2));
        let other = good.child(spec("log"), ActorThread::Control, adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        for generation in 2..=3 {
            log.ask(8, LONG, Ask::Panic).await.unwrap_err();
            watched.started(&raft, generation).await;
        }
        log.ask(8, LONG, Ask::Panic).await.unwrap_err();
        let left = |event: &Event| matches!(event.kind, EventKind::Quarantined { .. });
        watched.until(bad.path(), left).await;
        for actor in [&log, &raft] {
            let refused = actor.admit(1).unwrap_err();
            let Refused::Quarantined { reason, since, .. } = &refused else { panic!("{refused}") };
            assert!(reason.contains("boom in handler") && since.0 > 0, "{refused}");
        }
        assert_eq!(add(&other, 1).await, Ok(1));
        let status = watched.tree.status();
        let place = status.find(bad.path()).unwrap();
        assert!(matches!(place.state, State::Quarantined { .. }), "{place:?}");
        assert_eq!(status.find(good.path()).unwrap().state, State::Running);
        let refused = watched.tree.restart(log.path()).await.unwrap_err();
        assert!(matches!(refused, TreeError::NotNow { verb: "restart", .. }), "{refused}");

        watched.tree.release(raft.path()).await.unwrap();
        watched.started(&raft, 4).await;
        assert_eq!((add(&log, 1).await, add(&raft, 1).await), (Ok(1), Ok(1)));
        assert_eq!(watched.tree.status().find(bad.path()).unwrap().state, State::Running);
        let refused = watched.tree.release(bad.path()).await.unwrap_err();
        assert!(matches!(refused, TreeError::NotNow { verb: "release", .. }), "{refused}");
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn a_failure_that_forbids_a_restart_escalates_to_the_first_supervisor_that_quarantines() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let domain = root.supervisor(quarantining("domain", Strategy::OneForAll, 9));
        let inner = domain.supervisor(plan("inner", Strategy::OneForOne, 9));
        let actor = inner.child(spec("log"), ActorThread::Control, adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        actor.tell(Ask::Fail("the disk lies", Disposition::Quarantine)).unwrap();
        let left = |event: &Event| matches!(event.kind, EventKind::Quarantined { .. });
        watched.until(domain.path(), left).await;
        let refused = actor.admit(1).unwrap_err();
        let Refused::Quarantined { reason, .. } = &refused else { panic!("{refused}") };
        assert!(reason.contains("node/domain/inner/log failed: the disk lies"), "{reason}");
        assert_eq!((actor.restarts(), watched.tree.status().state), (0, State::Running));
        watched.tree.release(domain.path()).await.unwrap();
        watched.started(&actor, 2).await;
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn releasing_one_partition_does_not_release_all_that_were_quarantined_together() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let partitions = root.supervisor(plan("partitions", Strategy::OneForOne, 9));
        let [one, other] = ["a/0", "b/0"].map(|name| {
            let partition = partitions.supervisor(quarantining(name, Strategy::OneForAll, 9));
            (partition.path().clone(), partition.child(spec("log"), ActorThread::Control, adder()))
        });
        let mut watched = TreeWithEventLog::start(&root).await;
        watched.tree.quarantine(partitions.path(), "under repair").await.unwrap();
        for path in [&one.0, one.1.path()] {
            let refused = watched.tree.release(path).await.unwrap_err().to_string();
            assert!(refused.contains("`duramen actor release node/partitions`"), "{refused}");
        }
        watched.tree.release(partitions.path()).await.unwrap();
        watched.started(&other.1, 2).await;
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn an_operator_takes_one_independent_child_out_of_service_and_back() {
    on_system(async {
        let root = root(quarantining("node", Strategy::OneForOne, 9));
        let [a, b] = ["a", "b"].map(|name| root.child(spec(name), ActorThread::Control, adder()));
        let mut watched = TreeWithEventLog::start(&root).await;
        watched.tree.quarantine(a.path(), "under repair").await.unwrap();
        let refused = a.admit(1).unwrap_err();
        assert!(refused.to_string().contains("under repair"), "{refused}");
        assert_eq!(watched.exit_of(a.path()).await, ExitReason::Normal);
        assert_eq!(add(&b, 1).await, Ok(1));
        watched.tree.release(a.path()).await.unwrap();
        watched.started(&a, 2).await;
        assert_eq!(add(&a, 1).await, Ok(1));
        watched.tree.restart(a.path()).await.unwrap();
        watched.started(&a, 3).await;
        watched.tree.shutdown().await.unwrap();
    });
}

/// A waker that reads an actor's state as soon as it is woken. It stands in for the fastest possible caller on another
/// thread.
struct StateRecordingWaker {
    tree: TreeHandle,
    actor: ActorPath,
    seen: mpsc::UnboundedSender<State>,
}

impl Wake for StateRecordingWaker {
    fn wake(self: Arc<Self>) {
        let state = self.tree.status().find(&self.actor).unwrap().state.clone();
        self.seen.send(state).unwrap();
    }
}

async fn state_at_answer(
    tree: &TreeHandle,
    actor: &ActorPath,
    command: impl Future<Output = Result<(), TreeError>>,
) -> State {
    let (seen, mut states) = mpsc::unbounded_channel();
    let waker =
        Arc::new(StateRecordingWaker { tree: tree.clone(), actor: actor.clone(), seen }).into();
    let mut command = std::pin::pin!(command);
    assert!(command.as_mut().poll(&mut std::task::Context::from_waker(&waker)).is_pending());
    let state = states.recv().await.unwrap();
    command.await.unwrap();
    state
}

#[test]
fn the_states_show_an_operators_command_when_it_is_answered() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let domain = root.supervisor(quarantining("orders/0", Strategy::RestForOne, 9));
        let actor = domain.child(spec("raft"), ActorThread::Control, adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        let tree = watched.tree.clone();
        let path = domain.path();

        let state = state_at_answer(&tree, actor.path(), tree.restart(path)).await;
        assert!(matches!(state, State::Restarting { .. }), "{state:?}");
        watched.started(&actor, 2).await;
        let state =
            state_at_answer(&tree, actor.path(), tree.quarantine(path, "under repair")).await;
        assert!(matches!(state, State::Quarantined { .. }), "{state:?}");
        let state = state_at_answer(&tree, actor.path(), tree.release(path)).await;
        assert!(!matches!(state, State::Quarantined { .. }), "{state:?}");
        tree.shutdown().await.unwrap();
    });
}

#[test]
fn children_come_and_go_at_run_time_and_generations_never_repeat() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let partitions = root.supervisor(plan("partitions", Strategy::OneForOne, 9));
        let mut watched = TreeWithEventLog::start(&root).await;
        let partitions = watched.tree.supervisor(partitions.path()).unwrap();
        let mut generation = 0;
        for _ in 0..3 {
            let one = partitions.supervisor(plan("orders/0", Strategy::RestForOne, 9));
            let log = one.child(spec("log"), ActorThread::Control, adder());
            watched.started(&log, generation + 1).await;
            log.ask(8, LONG, Ask::Panic).await.unwrap_err();
            watched.started(&log, generation + 2).await;
            assert_eq!(add(&log, 1).await, Ok(1));
            let taken = partitions.try_supervisor(plan("orders/0", Strategy::OneForOne, 1));
            assert!(matches!(taken, Err(TreeError::Exists { .. })));
            watched.tree.remove(one.path()).await.unwrap();
            assert_eq!(watched.tree.status().find(log.path()), None);
            assert!(matches!(add(&log, 1).await, Err(AskError::Refused(Refused::Stopped { .. }))));
            generation += 2;
        }
        let unknown = watched.tree.remove(&"node/nothing".into()).await.unwrap_err();
        assert!(matches!(unknown, TreeError::Unknown { .. }), "{unknown}");
        assert!(watched.tree.remove(root.path()).await.is_err(), "the root stays");
        assert_eq!(watched.tree.status().len(), 2);
        watched.tree.shutdown().await.unwrap();
    });
}

#[test]
fn a_crash_of_one_child_does_not_wait_for_the_backoff_of_another() {
    on_system(async {
        let root = root(plan("node", Strategy::OneForOne, 9));
        let hour = Duration::from_secs(3_600);
        let slow = Backoff { min: hour, max: hour, jitter: 0.0 };
        let slow =
            root.child(ChildSpec { backoff: slow, ..spec("slow") }, ActorThread::Control, adder());
        let quick = root.child(spec("quick"), ActorThread::Control, adder());
        let mut watched = TreeWithEventLog::start(&root).await;
        slow.ask(8, LONG, Ask::Panic).await.unwrap_err();
        quick.ask(8, LONG, Ask::Panic).await.unwrap_err();
        watched.started(&quick, 2).await;
        assert!(matches!(slow.state(), State::Restarting { .. }));
        watched.tree.restart(slow.path()).await.unwrap();
        watched.started(&slow, 2).await;
        watched.tree.shutdown().await.unwrap();
    });
}

/// Checks that a crash of the supervision tree's own task is reported. The test causes it with a clock that panics.
#[test]
fn a_tree_whose_own_task_dies_says_so() {
    use duramen_model::{Clock, Timestamp};
    use std::sync::atomic::AtomicBool;

    #[derive(Debug, Default)]
    struct PanickingClock {
        is_armed: AtomicBool,
    }
    impl Clock for PanickingClock {
        fn monotonic(&self) -> Duration {
            assert!(!self.is_armed.load(Ordering::SeqCst), "the clock does not move");
            Duration::ZERO
        }
        fn wall(&self) -> Timestamp {
            Timestamp(0)
        }
    }

    on_system(async {
        let clock = Arc::new(PanickingClock::default());
        let clock_too = Arc::clone(&clock) as _;
        let environment = Environment { clock: clock_too, ..Environment::default() };
        let root = Supervisor::new(plan("node", Strategy::OneForOne, 9), environment);
        let actor = root.child(spec("a"), ActorThread::Control, adder());
        let watched = TreeWithEventLog::start(&root).await;
        clock.is_armed.store(true, Ordering::SeqCst);
        // Ignore the result, because the tree's task panics while handling this command and may not reply.
        watched.tree.inject(actor.path(), Fault::Exit).await.ok();
        let escalation = watched.tree.outcome().await.unwrap_err();
        assert!(escalation.reason.contains("the supervision tree's task exited"), "{escalation}");
        assert_eq!(actor.state(), State::Stopped);
        let refused = watched.tree.inject(actor.path(), Fault::Exit).await;
        assert_eq!(refused, Err(TreeError::Ended));
    });
}
