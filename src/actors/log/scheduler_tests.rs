//! The pool's scheduler under seeded schedules of threads that work, hang, sleep, and fail to start.

use super::scheduler::*;
use duramen_model::Chance;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

enum Doing {
    Asking,
    Task(u32),
    Round(Vec<u32>),
    Asleep(Instant),
    /// In a call to the disk that never returns.
    Hung,
}

struct World {
    pool: Scheduler<u32, u32, usize>,
    threads: BTreeMap<usize, (Counted, Doing)>,
    started: usize,
    alarm: Option<Instant>,
    open: BTreeSet<u32>,
    hung: usize,
    has_faults: bool,
    now: Instant,
    chance: Chance,
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            pool: Scheduler::default(),
            threads: BTreeMap::new(),
            started: 0,
            alarm: None,
            open: BTreeSet::new(),
            hung: 0,
            has_faults: true,
            now: super::timers::now(),
            chance: Chance::new(seed),
        }
    }

    fn fault(&mut self, one_in: u64) -> bool {
        self.has_faults && self.chance.below(one_in) == 0
    }

    fn act(&mut self, action: Action<usize>) {
        match action {
            // A woken thread finds out by itself.
            Action::Nothing | Action::Wake(_) => {}
            Action::Start(_) if self.fault(5) => {
                let next = self.pool.not_started(self.now);
                self.act(next);
            }
            Action::Start(counted) => {
                self.started += 1;
                self.threads.insert(self.started, (counted, Doing::Asking));
            }
            Action::Alarm(at) => assert_eq!(self.alarm.replace(at), None, "one alarm at a time"),
        }
    }

    fn submit(&mut self, rank: Rank, task: u32) {
        self.open.insert(task);
        let action = self.pool.submit(rank, task, self.now);
        self.act(action);
    }

    /// Lets time pass, and one thread take a step.
    fn step(&mut self) {
        self.now += Duration::from_micros(self.chance.below(2_000));
        if self.alarm.take_if(|at| *at <= self.now).is_some() {
            let action = self.pool.alarm(self.now);
            self.act(action);
        }
        let chosen = self.chance.below(self.threads.len().max(1) as u64) as usize;
        let Some(id) = self.threads.keys().nth(chosen).copied() else { return };
        let (mut counted, doing) = self.threads.remove(&id).unwrap();
        if let Some(next) = self.advance(id, &mut counted, doing) {
            self.threads.insert(id, (counted, next));
        }
        assert_eq!(self.pool.threads(), self.threads.len());
    }

    fn advance(&mut self, id: usize, counted: &mut Counted, doing: Doing) -> Option<Doing> {
        Some(match doing {
            Doing::Asking => {
                let Some((work, action)) = self.pool.next(counted, || id, self.now) else {
                    return Some(Doing::Asleep(self.now + LINGER));
                };
                self.act(action);
                match work {
                    Work::Task(task) => Doing::Task(task),
                    Work::Round(logs) => Doing::Round(logs),
                }
            }
            Doing::Task(task) => self.work_on(task, counted),
            Doing::Round(logs) => {
                assert!(!self.threads.values().any(|(_, it)| matches!(it, Doing::Round(_))));
                assert!(logs.iter().all(|log| self.open.remove(log)), "no log is in two rounds");
                self.pool.round_ended();
                Doing::Asking
            }
            Doing::Asleep(until) => {
                match self.pool.woke(counted, |it| *it == id, until <= self.now) {
                    AfterSleep::Sleep => Doing::Asleep(until),
                    AfterSleep::Work => Doing::Asking,
                    AfterSleep::End => return None,
                }
            }
            Doing::Hung => Doing::Hung,
        })
    }

    fn work_on(&mut self, task: u32, counted: &mut Counted) -> Doing {
        if self.chance.below(4) == 0 {
            let action = self.pool.may_block(counted, self.now);
            self.act(action);
            return Doing::Task(task);
        }
        if self.fault(20) {
            self.pool.put_off(Rank::Other, task, self.now);
        } else if self.chance.coin() {
            self.pool.join_round(task, || self.now);
        } else {
            assert!(self.open.remove(&task), "no task is done twice");
            if self.hung < THREADS_MAX / 4 && self.fault(30) {
                self.hung += 1;
                return Doing::Hung;
            }
        }
        Doing::Asking
    }
}

#[test]
fn no_task_is_left_without_a_thread_and_no_idle_thread_stays() {
    let mut hung = 0;
    for seed in 0..200 {
        let mut world = World::new(seed);
        let steps_between = 1 + world.chance.below(40);
        for task in 0..200 {
            let rank =
                [Rank::Controller, Rank::Awaited, Rank::Other][world.chance.below(3) as usize];
            world.submit(rank, task);
            (0..world.chance.below(steps_between)).for_each(|_| world.step());
        }
        world.has_faults = false;
        let is_at_rest = |world: &World| world.open.is_empty() && world.threads.len() == world.hung;
        let has_settled = (0..50_000).any(|_| {
            world.step();
            is_at_rest(&world)
        });
        assert!(has_settled, "seed {seed}: {:?} wait, {} threads", world.open, world.threads.len());
        hung += world.hung;
    }
    assert!(hung > 200, "{hung}");
}

#[test]
fn votes_of_partitions_do_not_overtake_the_controllers_log() {
    let (mut pool, now) = (Scheduler::<_, (), ()>::default(), super::timers::now());
    let Action::Start(mut thread) = pool.submit(Rank::Other, "open", now) else { panic!() };
    let _ = pool.submit(Rank::Awaited, "first vote", now);
    let _ = pool.submit(Rank::Controller, "controller", now);
    let _ = pool.submit(Rank::Awaited, "second vote", now);
    let next = || match pool.next(&mut thread, || (), now)?.0 {
        Work::Task(task) => Some(task),
        Work::Round(_) => None,
    };
    let done: Vec<_> = std::iter::from_fn(next).collect();
    assert_eq!(done, ["controller", "first vote", "second vote", "open"]);
}
