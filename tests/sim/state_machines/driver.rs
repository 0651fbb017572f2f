//! Runs a service as its host does, but with a log in memory and a manual clock.

use crate::story;
use duramen_model::Timestamp;
use duramen_services::state_machine::{
    KeyValueUpdate, MonotonicAndWallTime, PendingRequestId, ServiceStateMachine,
    StateChangesAndResponses,
};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

/// The older half of a longer log is rewritten.
const LOG_RECORDS_MAX: usize = 24;
const TICKS_MAX: u32 = 1_000;
const WALL_START_MS: i64 = 1_700_000_000_000;
/// The number of last events that are printed when a rule is broken.
const EVENTS_SHOWN: usize = 30;

enum Event<R> {
    Request(R),
    Failover,
}

pub struct Driver<S: ServiceStateMachine<Request: Clone + Debug>> {
    pub now: Duration,
    /// Creates an empty service from a seed.
    create: Box<dyn Fn(u64) -> S>,
    leader: S,
    log: Vec<KeyValueUpdate>,
    last_ticket: u64,
    responses: BTreeMap<PendingRequestId, S::Response>,
    events: Vec<(Duration, Event<S::Request>)>,
}

impl<S: ServiceStateMachine<Request: Clone + Debug>> Driver<S> {
    pub fn new(create: impl Fn(u64) -> S + 'static) -> Self {
        let mut driver = Self {
            now: Duration::ZERO,
            leader: create(0),
            create: Box::new(create),
            log: Vec::new(),
            last_ticket: 0,
            responses: BTreeMap::new(),
            events: Vec::new(),
        };
        driver.leader = driver.successor();
        driver
    }

    /// Sends a request whose response may be deferred, and checks that its changes would survive a failover.
    pub fn send(&mut self, request: S::Request) -> PendingRequestId {
        self.events.push((self.now, Event::Request(request.clone())));
        let ticket = self.handle(request);
        self.pass(Duration::ZERO);
        ticket
    }

    pub fn take_response(&mut self, ticket: PendingRequestId) -> Option<S::Response> {
        self.responses.remove(&ticket)
    }

    pub fn call(&mut self, request: S::Request) -> S::Response {
        let ticket = self.send(request);
        self.take_response(ticket).expect("the response is immediate")
    }

    /// A cheaper [`Driver::call`] for requests that only read.
    pub fn query(&mut self, request: S::Request) -> S::Response {
        let ticket = self.handle(request);
        self.take_response(ticket).expect("the response is immediate")
    }

    /// Advances the clock, and runs each timer exactly when it is due.
    pub fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        let mut ticks = 0;
        while let Some(due) = self.leader.next_tick().filter(|due| *due <= end) {
            ticks += 1;
            assert!(ticks < TICKS_MAX, "a timer stays due");
            self.now = self.now.max(due);
            let step = self.leader.tick(self.moment());
            self.store(step);
        }
        self.now = end;
        self.leader.assert_restored_by(self.successor());
    }

    /// Replaces the leader. Deferred requests never get a response.
    pub fn fail_over(&mut self) {
        self.events.push((self.now, Event::Failover));
        self.leader = self.successor();
    }

    fn moment(&self) -> MonotonicAndWallTime {
        let wall = Timestamp(WALL_START_MS + self.now.as_millis() as i64);
        MonotonicAndWallTime { monotonic: self.now, wall }
    }

    fn successor(&self) -> S {
        let mut successor = (self.create)(self.last_ticket);
        for change in &self.log {
            successor.apply(&change.key, change.value.as_deref());
        }
        successor.become_leader(self.moment());
        successor
    }

    fn handle(&mut self, request: S::Request) -> PendingRequestId {
        self.last_ticket += 1;
        let ticket = PendingRequestId(self.last_ticket);
        let step = self.leader.handle(ticket, request, self.moment());
        self.store(step);
        ticket
    }

    fn store(&mut self, step: StateChangesAndResponses<S::Response>) {
        if !step.changes.is_empty() {
            self.log.extend(step.changes);
            self.shorten_log();
        }
        self.responses.extend(step.responses);
    }

    fn shorten_log(&mut self) {
        if self.log.len() <= LOG_RECORDS_MAX {
            return;
        }
        for _ in 0..LOG_RECORDS_MAX / 2 {
            let KeyValueUpdate { key, value } = self.log.remove(0);
            let is_live = !key.is_empty() && self.log.iter().all(|later| later.key != key);
            if is_live && let Some(stored) = value {
                let value = self.leader.encoded(&key, &stored);
                self.log.push(KeyValueUpdate { key, value });
            }
        }
    }
}

impl<S: ServiceStateMachine<Request: Clone + Debug>> Drop for Driver<S> {
    fn drop(&mut self) {
        if !story::is_broken() {
            return;
        }
        for (at, event) in &self.events[self.events.len().saturating_sub(EVENTS_SHOWN)..] {
            match event {
                Event::Request(request) => story::say(format!("  at {at:?}: {request:?}")),
                Event::Failover => story::say(format!("  at {at:?}: a failover")),
            }
        }
    }
}
