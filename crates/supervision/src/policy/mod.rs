//! The restart policy of one supervisor. It decides which children restart, after what delay, and when to give up.
//!
//! The policy is a pure state machine. It takes events with their time and returns [`Decision`]s, which the tree
//! carries out. It never waits, but requests a timer instead.
//!
//! Invariants:
//!
//! - A child is started only when its previous instance is known to have exited.
//! - The exit of an earlier instance changes nothing.
//! - Within any window, at most `restarts_max` crashes lead to a restart.
//! - `rest_for_one` and `one_for_all` start no child of a group until the whole group is down.

mod child;
mod children;
mod decision;
mod goal;
#[cfg(test)]
mod random_tests;
#[cfg(test)]
mod tests;

use super::spec::{Backoff, Exhausted, Order, Restart, Strategy, SupervisorSpec};
use super::{ExitReason, Intensity};
use child::{Record, State};
use children::Children;
pub use decision::{Changed, ChildId, Decision, View};
use goal::{After, Goal, Group};
use std::collections::VecDeque;
use std::time::Duration;

/// One supervisor's state.
#[derive(Debug)]
pub struct Policy {
    strategy: Strategy,
    order: Order,
    intensity: Intensity,
    exhausted: Exhausted,
    children: Children,
    goal: Goal,
    group: Option<Group>,
    quarantine: Option<String>,
    crashes: VecDeque<Duration>,
    up_said: bool,
    out: Vec<Decision>,
}

/// The supervisor state that the views of all children depend on.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Setting {
    goal: std::mem::Discriminant<Goal>,
    is_done_then: bool,
    group: Option<Group>,
    is_quarantined: bool,
}

impl Policy {
    /// Creates the policy of a stopped supervisor without children.
    pub fn new(spec: &SupervisorSpec) -> Self {
        // Children that depend on one another start and stop sequentially.
        let order = if spec.strategy == Strategy::OneForOne { spec.order } else { Order::InTurn };
        Self {
            strategy: spec.strategy,
            order,
            intensity: spec.intensity,
            exhausted: spec.exhausted,
            children: Children::new(order == Order::Together),
            goal: Goal::Down,
            group: None,
            quarantine: None,
            crashes: VecDeque::new(),
            up_said: false,
            out: Vec::new(),
        }
    }

    /// Adds a child. Its first generation is the one after `generation`.
    pub fn add(
        &mut self,
        child: ChildId,
        restart: Restart,
        backoff: Backoff,
        generation: u64,
        now: Duration,
    ) -> Vec<Decision> {
        self.children.insert(child, Record::new(restart, backoff, generation));
        self.step(now)
    }

    /// Marks a child as vital, so that the supervisor escalates when it gives up on that child.
    pub fn make_vital(&mut self, child: ChildId, now: Duration) -> Vec<Decision> {
        if let Some(record) = self.children.get_mut(child) {
            record.is_vital = true;
        }
        self.step(now)
    }

    /// Starts the supervisor.
    pub fn start(&mut self, now: Duration) -> Vec<Decision> {
        if self.goal == Goal::Down {
            self.begin();
        }
        self.step(now)
    }

    /// Stops the supervisor; [`Decision::Done`] follows.
    pub fn stop(&mut self, now: Duration) -> Vec<Decision> {
        self.goal = Goal::Stop(After::Done);
        self.step(now)
    }

    /// Handles an expired timer.
    pub fn wake(&mut self, now: Duration) -> Vec<Decision> {
        self.step(now)
    }

    /// Reports that a child's factory has returned and the child is running.
    pub fn started(&mut self, child: ChildId, generation: u64, now: Duration) -> Vec<Decision> {
        if let Some(record) = self.children.get_mut(child)
            && record.generation == generation
            && record.state == State::Starting
        {
            record.state = State::Live;
            record.started_at = now;
            record.fresh = false;
        }
        self.step(now)
    }

    /// Reports that a child has exited. `chance` is a random value from 0 to 1 that determines the jitter.
    pub fn exited(
        &mut self,
        child: ChildId,
        generation: u64,
        reason: &ExitReason,
        chance: f64,
        now: Duration,
    ) -> Vec<Decision> {
        let going_down = self.is_going_down(child);
        let Some(record) = self.children.get_mut(child) else { return Vec::new() };
        if record.generation != generation || !record.state.is_active() {
            return Vec::new();
        }
        let asked = record.state == State::Stopping;
        record.state = State::Idle;
        record.fresh = false;
        if record.removing {
            self.children.remove(child);
            self.out.push(Decision::Removed { child });
        } else if reason.forbids_restart() {
            self.give_up(child, reason);
        } else if record.restart == Restart::Temporary {
            record.state = State::Finished;
        } else if asked || going_down {
            // The child was told to stop, or exited with its group. Count each incident only once.
        } else if record.restart == Restart::Transient && !reason.is_crash() {
            record.state = State::Finished;
        } else {
            self.crashed(child, reason, chance, now);
        }
        self.step(now)
    }

    /// Restarts a child and the children that depend on it, or all children if `child` is `None`. This does not count
    /// as a crash. It does nothing if the child is quarantined or the supervisor is stopped.
    pub fn restart(&mut self, child: Option<ChildId>, now: Duration) -> Vec<Decision> {
        if self.goal == Goal::Up {
            match child {
                Some(child) if self.strategy == Strategy::OneForOne => self.stop_one(child),
                _ => self.drain_from(child.map_or(0, |child| self.first_of(child)), now),
            }
        }
        self.step(now)
    }

    /// Quarantines a child, or all children if `child` is `None`.
    pub fn quarantine(
        &mut self,
        child: Option<ChildId>,
        reason: &str,
        now: Duration,
    ) -> Vec<Decision> {
        match child {
            Some(child) if self.strategy == Strategy::OneForOne => {
                self.stop_one(child);
                if let Some(record) = self.children.get_mut(child) {
                    record.quarantine = Some(reason.to_owned());
                    let (child, reason) = (Some(child), reason.to_owned());
                    self.out.push(Decision::Quarantine { child, reason });
                }
            }
            _ => self.quarantine_all(reason.to_owned()),
        }
        self.step(now)
    }

    /// Releases a child, or all children, from quarantine and clears the crash history. Returns `None` if the child (or
    /// this supervisor) is not quarantined. Independent children that were quarantined together can only be released
    /// together.
    pub fn release(&mut self, child: Option<ChildId>, now: Duration) -> Option<Vec<Decision>> {
        if child.is_some() && self.quarantine.is_some() && !self.is_one_domain() {
            return None;
        }
        if self.quarantine.take().is_some() {
            match self.goal {
                Goal::Up => self.begin(),
                Goal::Stop(After::Quarantine) => self.goal = Goal::Stop(After::StartAgain),
                Goal::Stop(_) | Goal::Down => {}
            }
        } else {
            let record = self.children.get_mut(child?)?;
            record.quarantine.take()?;
            record.forgive();
        }
        Some(self.step(now))
    }

    /// Stops a child and removes it; [`Decision::Removed`] follows.
    pub fn remove(&mut self, child: ChildId, now: Duration) -> Vec<Decision> {
        if self.children.get(child).is_some_and(|record| record.state.is_active()) {
            self.stop_one(child);
            if let Some(record) = self.children.get_mut(child) {
                record.removing = true;
            }
        } else if self.children.remove(child) {
            self.out.push(Decision::Removed { child });
        }
        self.step(now)
    }

    /// Returns the quarantine reason if the whole supervisor is quarantined.
    pub fn quarantined(&self) -> Option<&str> {
        self.quarantine.as_deref()
    }

    /// Whether the children depend on one another, so that they are quarantined together.
    pub fn is_one_domain(&self) -> bool {
        self.strategy != Strategy::OneForOne
    }

    /// Returns whether the supervisor is stopped.
    pub fn is_down(&self) -> bool {
        self.goal == Goal::Down
    }

    /// Returns the children in the order in which they were added.
    pub fn children(&self) -> impl Iterator<Item = ChildId> {
        self.children.ids()
    }

    /// The children whose [`Policy::view`] may have changed since the last call.
    pub fn take_changed(&mut self) -> Changed {
        let setting = Setting {
            goal: std::mem::discriminant(&self.goal),
            is_done_then: self.goal == Goal::Stop(After::Done),
            group: self.group,
            is_quarantined: self.quarantine.is_some(),
        };
        self.children.take_changed(setting)
    }

    /// The state of a child, as callers should see it.
    pub fn view(&self, child: ChildId) -> View {
        let Some(record) = self.children.get(child) else { return View::Stopped };
        if let Some(reason) = self.quarantine.as_ref().or(record.quarantine.as_ref()) {
            return View::Quarantined { reason: reason.clone() };
        }
        let until = match (&self.goal, record.state) {
            (Goal::Down, _) | (Goal::Up, State::Finished) => return View::Stopped,
            (Goal::Stop(After::Done), state) if state.is_active() => return View::Stopping,
            (Goal::Stop(After::Done), _) => return View::Stopped,
            (Goal::Stop(_), _) => Duration::ZERO,
            (Goal::Up, State::Stopping) if record.removing => return View::Stopping,
            (Goal::Up, State::Live) if !self.is_going_down(child) => return View::Running,
            (Goal::Up, State::Waiting { until }) => until,
            (Goal::Up, _) => self.group.map_or(Duration::ZERO, |group| group.until),
        };
        if record.fresh && self.group.is_none() {
            return View::Starting;
        }
        View::Restarting { until }
    }

    fn begin(&mut self) {
        self.goal = Goal::Up;
        self.group = None;
        self.up_said = false;
        self.crashes.clear();
        self.children.all_mut(0).for_each(|(_, record)| record.forgive());
    }

    fn crashed(&mut self, child: ChildId, reason: &ExitReason, chance: f64, now: Duration) {
        let window = self.intensity.window;
        let Some(record) = self.children.get_mut(child) else { return };
        let alone = self.strategy == Strategy::OneForOne && self.exhausted == Exhausted::Quarantine;
        let crashes = if alone { &mut record.crashes } else { &mut self.crashes };
        crashes.retain(|at| now.saturating_sub(*at) <= window);
        crashes.push_back(now);
        if crashes.len() > self.intensity.restarts_max as usize {
            return self.give_up(child, reason);
        }
        let until = now + record.next_wait(chance, window, now);
        if self.strategy == Strategy::OneForOne {
            record.state = State::Waiting { until };
        } else {
            self.drain_from(self.first_of(child), until);
        }
        self.out.push(Decision::ArmTimer { child, until });
    }

    /// Quarantines or escalates, because the restart limit is exceeded or a restart would not help.
    fn give_up(&mut self, child: ChildId, reason: &ExitReason) {
        if self.goal == Goal::Stop(After::Done) || self.goal == Goal::Stop(After::Quarantine) {
            return;
        }
        let is_vital = self.children.get(child).is_some_and(|record| record.is_vital);
        match (if is_vital { Exhausted::Escalate } else { self.exhausted }, self.strategy) {
            (Exhausted::Quarantine, Strategy::OneForOne) => {
                let why = reason.to_string();
                if let Some(record) = self.children.get_mut(child) {
                    record.quarantine = Some(why.clone());
                }
                self.out.push(Decision::Quarantine { child: Some(child), reason: why });
            }
            (Exhausted::Quarantine, _) => self.quarantine_all(reason.to_string()),
            (Exhausted::Escalate, _) => {
                self.goal = Goal::Stop(After::Escalate { child, reason: reason.clone() });
            }
        }
    }

    fn quarantine_all(&mut self, reason: String) {
        if self.quarantine.is_none() {
            self.quarantine = Some(reason.clone());
            self.out.push(Decision::Quarantine { child: None, reason });
        }
        if self.goal == Goal::Up {
            self.goal = Goal::Stop(After::Quarantine);
        }
    }

    fn stop_one(&mut self, child: ChildId) {
        let Some(record) = self.children.get_mut(child) else { return };
        match record.state {
            State::Starting | State::Live => {
                record.state = State::Stopping;
                self.out.push(Decision::Stop { child });
            }
            State::Waiting { .. } | State::Finished => record.state = State::Idle,
            State::Idle | State::Stopping => {}
        }
    }

    fn drain_from(&mut self, first: ChildId, until: Duration) {
        let known = self.group.unwrap_or(Group { first, until });
        let (first, until) = (first.min(known.first), until.max(known.until));
        self.group = Some(Group { first, until });
    }

    fn first_of(&self, child: ChildId) -> ChildId {
        if self.strategy == Strategy::OneForAll { 0 } else { child }
    }

    fn is_going_down(&self, child: ChildId) -> bool {
        matches!(self.goal, Goal::Stop(_)) || self.group.is_some_and(|group| child >= group.first)
    }

    /// Advances as far as currently possible towards the goal, and returns the decisions.
    fn step(&mut self, now: Duration) -> Vec<Decision> {
        match self.goal.clone() {
            Goal::Down => {}
            Goal::Stop(after) => {
                if self.drain(0) {
                    self.conclude(after, now);
                }
            }
            Goal::Up => self.rise(now),
        }
        std::mem::take(&mut self.out)
    }

    fn conclude(&mut self, after: After, now: Duration) {
        self.goal = Goal::Down;
        self.group = None;
        match after {
            After::Done => self.out.push(Decision::Done),
            After::Escalate { child, reason } => {
                self.out.push(Decision::Escalate { child, reason });
            }
            // The parent sees a quarantined supervisor as up, because it responds, if only with rejections. Report that
            // now: the parent is waiting for it, and there may be no later event.
            After::Quarantine => {
                self.goal = Goal::Up;
                self.rise(now);
            }
            After::StartAgain => {
                self.begin();
                self.rise(now);
            }
        }
    }

    fn rise(&mut self, now: Duration) {
        if self.quarantine.is_none() {
            if let Some(group) = self.group {
                if !self.drain(group.first) || now < group.until {
                    return;
                }
                self.group = None;
            }
            self.start_what_may(now);
            if !self.is_settled() {
                return;
            }
        }
        if !self.up_said {
            self.up_said = true;
            self.out.push(Decision::Up);
        }
    }

    /// Stops the children from `first` on. Returns whether all of them have exited.
    fn drain(&mut self, first: ChildId) -> bool {
        if let Some((false, are_active)) = self.children.are_up_and_active() {
            return !are_active;
        }
        let in_turn = self.order == Order::InTurn;
        let mut down = true;
        for (child, record) in self.children.all_mut(first).rev() {
            match record.state {
                State::Starting | State::Live => {
                    record.state = State::Stopping;
                    self.out.push(Decision::Stop { child });
                    down = false;
                }
                State::Stopping => down = false,
                State::Waiting { .. } => record.state = State::Idle,
                State::Idle | State::Finished => {}
            }
            if in_turn && !down {
                return false;
            }
        }
        down
    }

    fn start_what_may(&mut self, now: Duration) {
        if self.order == Order::Together {
            while let Some(child) = self.children.due(now) {
                let Some(record) = self.children.get_mut(child) else { return };
                self.out.push(record.begin(child));
            }
            return;
        }
        let dependent = self.is_one_domain();
        for (child, record) in self.children.all_mut(0) {
            let ripe = match record.state {
                State::Idle => true,
                State::Waiting { until } => until <= now,
                State::Starting | State::Live | State::Stopping | State::Finished => false,
            };
            if ripe && record.quarantine.is_none() {
                self.out.push(record.begin(child));
            }
            // An independent child waits for the one before it only at its
            // first start. Later, a slow child must not keep the others down.
            if record.state == State::Starting && (dependent || record.fresh) {
                return;
            }
        }
    }

    fn is_settled(&mut self) -> bool {
        let counted = self.children.are_unsettled().map(|are_unsettled| !are_unsettled);
        // Tests go on to verify the totals against the children.
        if let (Some(is_settled), false) = (counted, cfg!(test)) {
            return is_settled;
        }
        let dependent = self.is_one_domain();
        let is_settled = self.children.all().all(|record| match record.state {
            State::Idle => record.quarantine.is_some(),
            State::Starting => !dependent && !record.fresh,
            State::Live | State::Stopping | State::Waiting { .. } | State::Finished => true,
        });
        assert!(counted.is_none_or(|counted| counted == is_settled), "the sums are wrong");
        is_settled
    }
}
