//! Randomised tests of the log pool's scheduler, with simulated threads that work, hang, sleep, and fail to start.

use super::scheduler::*;
use duramen_model::Chance;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

enum SimulatedPoolThreadState {
    RequestingWork,
    Task(u32),
    Round(Vec<u32>),
    Asleep(Instant),
    /// The thread is in a disk call that never returns.
    Hung,
}

struct SimulatedIoPool {
    pool: IoPoolScheduler<u32, u32, usize>,
    threads: BTreeMap<usize, (RunningThreadToken, SimulatedPoolThreadState)>,
    started: usize,
    alarm: Option<Instant>,
    unfinished: BTreeSet<u32>,
    hung: usize,
    has_faults: bool,
    now: Instant,
    rng: Chance,
}

impl SimulatedIoPool {
    fn new(seed: u64) -> Self {
        Self {
            pool: IoPoolScheduler::default(),
            threads: BTreeMap::new(),
            started: 0,
            alarm: None,
            unfinished: BTreeSet::new(),
            hung: 0,
            has_faults: true,
            now: super::timers::now(),
            rng: Chance::new(seed),
        }
    }

    fn fault(&mut self, one_in: u64) -> bool {
        self.has_faults && self.rng.below(one_in) == 0
    }

    fn act(&mut self, action: WorkerWakeupAction<usize>) {
        match action {
            // A sleeping thread notices its wakeup in its own next step, so the model has nothing to do here.
            WorkerWakeupAction::Nothing | WorkerWakeupAction::Wake(_) => {}
            WorkerWakeupAction::Start(_) if self.fault(5) => {
                let next = self.pool.on_spawn_failed(self.now);
                self.act(next);
            }
            WorkerWakeupAction::Start(epoch) => {
                self.started += 1;
                self.threads
                    .insert(self.started, (epoch, SimulatedPoolThreadState::RequestingWork));
            }
            WorkerWakeupAction::Alarm(at) => {
                assert_eq!(self.alarm.replace(at), None, "one alarm at a time")
            }
        }
    }

    fn submit(&mut self, priority: IoTaskPriority, task: u32) {
        self.unfinished.insert(task);
        let action = self.pool.submit(priority, task, self.now);
        self.act(action);
    }

    /// Advances the time by a random amount, and lets one simulated thread take a step.
    fn step(&mut self) {
        self.now += Duration::from_micros(self.rng.below(2_000));
        if self.alarm.take_if(|at| *at <= self.now).is_some() {
            let action = self.pool.alarm(self.now);
            self.act(action);
        }
        let chosen = self.rng.below(self.threads.len().max(1) as u64) as usize;
        let Some(id) = self.threads.keys().nth(chosen).copied() else { return };
        let (mut epoch, activity) = self.threads.remove(&id).unwrap();
        if let Some(next) = self.advance(id, &mut epoch, activity) {
            self.threads.insert(id, (epoch, next));
        }
        assert_eq!(self.pool.threads(), self.threads.len());
    }

    fn advance(
        &mut self,
        id: usize,
        epoch: &mut RunningThreadToken,
        activity: SimulatedPoolThreadState,
    ) -> Option<SimulatedPoolThreadState> {
        Some(match activity {
            SimulatedPoolThreadState::RequestingWork => {
                let Some((work, action)) = self.pool.next(epoch, || id, self.now) else {
                    return Some(SimulatedPoolThreadState::Asleep(self.now + LINGER));
                };
                self.act(action);
                match work {
                    IoTaskOrJournalSync::Task(task) => SimulatedPoolThreadState::Task(task),
                    IoTaskOrJournalSync::Round(logs) => SimulatedPoolThreadState::Round(logs),
                }
            }
            SimulatedPoolThreadState::Task(task) => self.work_on(task, epoch),
            SimulatedPoolThreadState::Round(logs) => {
                assert!(
                    !self
                        .threads
                        .values()
                        .any(|(_, it)| matches!(it, SimulatedPoolThreadState::Round(_)))
                );
                assert!(
                    logs.iter().all(|log| self.unfinished.remove(log)),
                    "no log is in two rounds"
                );
                self.pool.round_ended();
                SimulatedPoolThreadState::RequestingWork
            }
            SimulatedPoolThreadState::Asleep(until) => {
                match self.pool.on_wakeup(epoch, |it| *it == id, until <= self.now) {
                    PoolThreadActionAfterWakeup::Sleep => SimulatedPoolThreadState::Asleep(until),
                    PoolThreadActionAfterWakeup::Work => SimulatedPoolThreadState::RequestingWork,
                    PoolThreadActionAfterWakeup::Exit => return None,
                }
            }
            SimulatedPoolThreadState::Hung => SimulatedPoolThreadState::Hung,
        })
    }

    fn work_on(&mut self, task: u32, epoch: &mut RunningThreadToken) -> SimulatedPoolThreadState {
        if self.rng.below(4) == 0 {
            let action = self.pool.may_block(epoch, self.now);
            self.act(action);
            return SimulatedPoolThreadState::Task(task);
        }
        if self.fault(20) {
            self.pool.defer(IoTaskPriority::Other, task, self.now);
        } else if self.rng.coin() {
            self.pool.join_round(task, || self.now);
        } else {
            assert!(self.unfinished.remove(&task), "no task is done twice");
            if self.hung < THREADS_MAX / 4 && self.fault(30) {
                self.hung += 1;
                return SimulatedPoolThreadState::Hung;
            }
        }
        SimulatedPoolThreadState::RequestingWork
    }
}

#[test]
fn no_task_is_left_without_a_thread_and_no_idle_thread_stays() {
    let mut hung = 0;
    for seed in 0..200 {
        let mut world = SimulatedIoPool::new(seed);
        let steps_between = 1 + world.rng.below(40);
        for task in 0..200 {
            let priority =
                [IoTaskPriority::Controller, IoTaskPriority::Awaited, IoTaskPriority::Other]
                    [world.rng.below(3) as usize];
            world.submit(priority, task);
            (0..world.rng.below(steps_between)).for_each(|_| world.step());
        }
        world.has_faults = false;
        let is_at_rest = |world: &SimulatedIoPool| {
            world.unfinished.is_empty() && world.threads.len() == world.hung
        };
        let has_settled = (0..50_000).any(|_| {
            world.step();
            is_at_rest(&world)
        });
        assert!(
            has_settled,
            "seed {seed}: {:?} wait, {} threads",
            world.unfinished,
            world.threads.len()
        );
        hung += world.hung;
    }
    assert!(hung > 200, "{hung}");
}

#[test]
fn votes_of_partitions_do_not_overtake_the_controllers_log() {
    let mut pool = IoPoolScheduler::<_, (), ()>::default();
    let now = super::timers::now();
    let WorkerWakeupAction::Start(mut thread) = pool.submit(IoTaskPriority::Other, "open", now)
    else {
        panic!()
    };
    let _ = pool.submit(IoTaskPriority::Awaited, "first vote", now);
    let _ = pool.submit(IoTaskPriority::Controller, "controller", now);
    let _ = pool.submit(IoTaskPriority::Awaited, "second vote", now);
    let next = || match pool.next(&mut thread, || (), now)?.0 {
        IoTaskOrJournalSync::Task(task) => Some(task),
        IoTaskOrJournalSync::Round(_) => None,
    };
    let done: Vec<_> = std::iter::from_fn(next).collect();
    assert_eq!(done, ["controller", "first vote", "second vote", "open"]);
}
