//! The restart policy of one supervisor. It decides which children restart, after what delay, and when to give up.
//!
//! The policy is a pure state machine. It takes timestamped events and returns [`SupervisorDecision`]s, which the
//! supervision tree carries out. The policy never waits, but requests a timer instead.
//!
//! Invariants:
//!
//! - A child is started only when its previous instance is known to have exited.
//! - The exit of an earlier instance changes nothing.
//! - Within any window, at most `restarts_max` crashes lead to a restart.
//! - When `rest_for_one` or `one_for_all` restarts several children together, none starts until all have stopped.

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
use child::{ChildLifecycleState, SupervisedChildState};
use children::ChildTable;
pub use decision::{ChildId, ChildrenWithChangedState, ReportedChildState, SupervisorDecision};
use goal::{AfterStopAction, PendingChildrenRestart, SupervisorTargetState};
use std::collections::VecDeque;
use std::time::Duration;

/// The state of one supervisor's restart policy.
#[derive(Debug)]
pub struct RestartPolicyStateMachine {
    strategy: Strategy,
    order: Order,
    intensity: Intensity,
    exhausted: Exhausted,
    children: ChildTable,
    goal: SupervisorTargetState,
    group: Option<PendingChildrenRestart>,
    quarantine: Option<String>,
    crashes: VecDeque<Duration>,
    has_reported_up: bool,
    decisions: Vec<SupervisorDecision>,
}

/// The part of a supervisor's state on which the visible states of all its children depend.
#[derive(Debug, Clone, Copy, PartialEq)]
struct SupervisorStateAffectingChildren {
    goal: std::mem::Discriminant<SupervisorTargetState>,
    is_stopping_for_good: bool,
    group: Option<PendingChildrenRestart>,
    is_quarantined: bool,
}

impl RestartPolicyStateMachine {
    /// Creates the policy of a stopped supervisor without children.
    pub fn new(spec: &SupervisorSpec) -> Self {
        // Children that depend on one another start and stop sequentially.
        let order = if spec.strategy == Strategy::OneForOne { spec.order } else { Order::InTurn };
        Self {
            strategy: spec.strategy,
            order,
            intensity: spec.intensity,
            exhausted: spec.exhausted,
            children: ChildTable::new(order == Order::Together),
            goal: SupervisorTargetState::Down,
            group: None,
            quarantine: None,
            crashes: VecDeque::new(),
            has_reported_up: false,
            decisions: Vec::new(),
        }
    }

    /// Adds a child, whose first instance will have the generation number `generation + 1`.
    pub fn add(
        &mut self,
        child: ChildId,
        restart: Restart,
        backoff: Backoff,
        generation: u64,
        now: Duration,
    ) -> Vec<SupervisorDecision> {
        self.children.insert(child, SupervisedChildState::new(restart, backoff, generation));
        self.step(now)
    }

    /// Marks a child as vital, so that the supervisor escalates when it gives up on that child.
    pub fn make_vital(&mut self, child: ChildId, now: Duration) -> Vec<SupervisorDecision> {
        if let Some(record) = self.children.get_mut(child) {
            record.is_vital = true;
        }
        self.step(now)
    }

    /// Starts the supervisor.
    pub fn start(&mut self, now: Duration) -> Vec<SupervisorDecision> {
        if self.goal == SupervisorTargetState::Down {
            self.begin();
        }
        self.step(now)
    }

    /// Begins to stop the supervisor. The policy emits [`SupervisorDecision::Done`] once all children have exited.
    pub fn stop(&mut self, now: Duration) -> Vec<SupervisorDecision> {
        self.goal = SupervisorTargetState::Stop(AfterStopAction::Done);
        self.step(now)
    }

    /// Handles an expired timer.
    pub fn wake(&mut self, now: Duration) -> Vec<SupervisorDecision> {
        self.step(now)
    }

    /// Reports that a child's factory has returned and the child is running.
    pub fn started(
        &mut self,
        child: ChildId,
        generation: u64,
        now: Duration,
    ) -> Vec<SupervisorDecision> {
        if let Some(record) = self.children.get_mut(child)
            && record.generation == generation
            && record.state == ChildLifecycleState::Starting
        {
            record.state = ChildLifecycleState::Live;
            record.started_at = now;
            record.is_first_start = false;
        }
        self.step(now)
    }

    /// Reports that a child has exited. `jitter_fraction` is a random value from 0 to 1 that determines the jitter.
    pub fn exited(
        &mut self,
        child: ChildId,
        generation: u64,
        reason: &ExitReason,
        jitter_fraction: f64,
        now: Duration,
    ) -> Vec<SupervisorDecision> {
        let going_down = self.is_going_down(child);
        let Some(record) = self.children.get_mut(child) else { return Vec::new() };
        if record.generation != generation || !record.state.is_active() {
            return Vec::new();
        }
        let was_stop_requested = record.state == ChildLifecycleState::Stopping;
        record.state = ChildLifecycleState::Idle;
        record.is_first_start = false;
        if record.removing {
            self.children.remove(child);
            self.decisions.push(SupervisorDecision::Removed { child });
        } else if reason.forbids_restart() {
            self.give_up(child, reason);
        } else if record.restart == Restart::Temporary {
            record.state = ChildLifecycleState::Finished;
        } else if was_stop_requested || going_down {
            // The exit was requested, or is part of a group restart or stop, so it does not count as another crash.
        } else if record.restart == Restart::Transient && !reason.is_crash() {
            record.state = ChildLifecycleState::Finished;
        } else {
            self.crashed(child, reason, jitter_fraction, now);
        }
        self.step(now)
    }

    /// Restarts a child and the children that depend on it, or all children if `child` is `None`. This does not count
    /// as a crash. It does nothing if the child is quarantined or the supervisor is stopped.
    pub fn restart(&mut self, child: Option<ChildId>, now: Duration) -> Vec<SupervisorDecision> {
        if self.goal == SupervisorTargetState::Up {
            match child {
                Some(child) if self.strategy == Strategy::OneForOne => self.stop_one(child),
                _ => self.drain_from(child.map_or(0, |child| self.first_to_restart(child)), now),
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
    ) -> Vec<SupervisorDecision> {
        match child {
            Some(child) if self.strategy == Strategy::OneForOne => {
                self.stop_one(child);
                if let Some(record) = self.children.get_mut(child) {
                    record.quarantine = Some(reason.to_owned());
                    let child = Some(child);
                    let reason = reason.to_owned();
                    self.decisions.push(SupervisorDecision::Quarantine { child, reason });
                }
            }
            _ => self.quarantine_all(reason.to_owned()),
        }
        self.step(now)
    }

    /// Releases a child, or all children, from quarantine and clears the crash history. Returns `None` if the child (or
    /// this supervisor) is not quarantined. Independent children that were quarantined together can only be released
    /// together.
    pub fn release(
        &mut self,
        child: Option<ChildId>,
        now: Duration,
    ) -> Option<Vec<SupervisorDecision>> {
        if child.is_some() && self.quarantine.is_some() && !self.is_one_domain() {
            return None;
        }
        if self.quarantine.take().is_some() {
            match self.goal {
                SupervisorTargetState::Up => self.begin(),
                SupervisorTargetState::Stop(AfterStopAction::Quarantine) => {
                    self.goal = SupervisorTargetState::Stop(AfterStopAction::StartAgain)
                }
                SupervisorTargetState::Stop(_) | SupervisorTargetState::Down => {}
            }
        } else {
            let record = self.children.get_mut(child?)?;
            record.quarantine.take()?;
            record.clear_crash_history();
        }
        Some(self.step(now))
    }

    /// Stops a child and removes it. The policy emits [`SupervisorDecision::Removed`] once the child has exited.
    pub fn remove(&mut self, child: ChildId, now: Duration) -> Vec<SupervisorDecision> {
        if self.children.get(child).is_some_and(|record| record.state.is_active()) {
            self.stop_one(child);
            if let Some(record) = self.children.get_mut(child) {
                record.removing = true;
            }
        } else if self.children.remove(child) {
            self.decisions.push(SupervisorDecision::Removed { child });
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
        self.goal == SupervisorTargetState::Down
    }

    /// Returns the children in the order in which they were added.
    pub fn children(&self) -> impl Iterator<Item = ChildId> {
        self.children.ids()
    }

    /// The children whose [`RestartPolicyStateMachine::view`] may have changed since the last call.
    pub fn take_changed(&mut self) -> ChildrenWithChangedState {
        let view_inputs = SupervisorStateAffectingChildren {
            goal: std::mem::discriminant(&self.goal),
            is_stopping_for_good: self.goal == SupervisorTargetState::Stop(AfterStopAction::Done),
            group: self.group,
            is_quarantined: self.quarantine.is_some(),
        };
        self.children.take_changed(view_inputs)
    }

    /// Returns the state of a child as it is reported outside the policy. An unknown child is reported as stopped.
    pub fn view(&self, child: ChildId) -> ReportedChildState {
        let Some(record) = self.children.get(child) else { return ReportedChildState::Stopped };
        if let Some(reason) = self.quarantine.as_ref().or(record.quarantine.as_ref()) {
            return ReportedChildState::Quarantined { reason: reason.clone() };
        }
        let until = match (&self.goal, record.state) {
            (SupervisorTargetState::Down, _)
            | (SupervisorTargetState::Up, ChildLifecycleState::Finished) => {
                return ReportedChildState::Stopped;
            }
            (SupervisorTargetState::Stop(AfterStopAction::Done), state) if state.is_active() => {
                return ReportedChildState::Stopping;
            }
            (SupervisorTargetState::Stop(AfterStopAction::Done), _) => {
                return ReportedChildState::Stopped;
            }
            (SupervisorTargetState::Stop(_), _) => Duration::ZERO,
            (SupervisorTargetState::Up, ChildLifecycleState::Stopping) if record.removing => {
                return ReportedChildState::Stopping;
            }
            (SupervisorTargetState::Up, ChildLifecycleState::Live)
                if !self.is_going_down(child) =>
            {
                return ReportedChildState::Running;
            }
            (SupervisorTargetState::Up, ChildLifecycleState::BackingOff { until }) => until,
            (SupervisorTargetState::Up, _) => {
                self.group.map_or(Duration::ZERO, |group| group.until)
            }
        };
        if record.is_first_start && self.group.is_none() {
            return ReportedChildState::Starting;
        }
        ReportedChildState::Restarting { until }
    }

    fn begin(&mut self) {
        self.goal = SupervisorTargetState::Up;
        self.group = None;
        self.has_reported_up = false;
        self.crashes.clear();
        self.children.all_mut(0).for_each(|(_, record)| record.clear_crash_history());
    }

    fn crashed(
        &mut self,
        child: ChildId,
        reason: &ExitReason,
        jitter_fraction: f64,
        now: Duration,
    ) {
        let window = self.intensity.window;
        let Some(record) = self.children.get_mut(child) else { return };
        let alone = self.strategy == Strategy::OneForOne && self.exhausted == Exhausted::Quarantine;
        let crashes = if alone { &mut record.crashes } else { &mut self.crashes };
        crashes.retain(|at| now.saturating_sub(*at) <= window);
        crashes.push_back(now);
        if crashes.len() > self.intensity.restarts_max as usize {
            return self.give_up(child, reason);
        }
        let until = now + record.next_backoff(jitter_fraction, window, now);
        if self.strategy == Strategy::OneForOne {
            record.state = ChildLifecycleState::BackingOff { until };
        } else {
            self.drain_from(self.first_to_restart(child), until);
        }
        self.decisions.push(SupervisorDecision::ArmTimer { child, until });
    }

    /// Gives up on restarting `child`, and either quarantines it or escalates the failure. This happens when the
    /// restart limit is exceeded, or when a restart would not help.
    fn give_up(&mut self, child: ChildId, reason: &ExitReason) {
        if self.goal == SupervisorTargetState::Stop(AfterStopAction::Done)
            || self.goal == SupervisorTargetState::Stop(AfterStopAction::Quarantine)
        {
            return;
        }
        let is_vital = self.children.get(child).is_some_and(|record| record.is_vital);
        match (if is_vital { Exhausted::Escalate } else { self.exhausted }, self.strategy) {
            (Exhausted::Quarantine, Strategy::OneForOne) => {
                let reason_text = reason.to_string();
                if let Some(record) = self.children.get_mut(child) {
                    record.quarantine = Some(reason_text.clone());
                }
                self.decisions.push(SupervisorDecision::Quarantine {
                    child: Some(child),
                    reason: reason_text,
                });
            }
            (Exhausted::Quarantine, _) => self.quarantine_all(reason.to_string()),
            (Exhausted::Escalate, _) => {
                self.goal = SupervisorTargetState::Stop(AfterStopAction::Escalate {
                    child,
                    reason: reason.clone(),
                });
            }
        }
    }

    fn quarantine_all(&mut self, reason: String) {
        if self.quarantine.is_none() {
            self.quarantine = Some(reason.clone());
            self.decisions.push(SupervisorDecision::Quarantine { child: None, reason });
        }
        if self.goal == SupervisorTargetState::Up {
            self.goal = SupervisorTargetState::Stop(AfterStopAction::Quarantine);
        }
    }

    fn stop_one(&mut self, child: ChildId) {
        let Some(record) = self.children.get_mut(child) else { return };
        match record.state {
            ChildLifecycleState::Starting | ChildLifecycleState::Live => {
                record.state = ChildLifecycleState::Stopping;
                self.decisions.push(SupervisorDecision::Stop { child });
            }
            ChildLifecycleState::BackingOff { .. } | ChildLifecycleState::Finished => {
                record.state = ChildLifecycleState::Idle
            }
            ChildLifecycleState::Idle | ChildLifecycleState::Stopping => {}
        }
    }

    fn drain_from(&mut self, first: ChildId, until: Duration) {
        let known = self.group.unwrap_or(PendingChildrenRestart { first, until });
        let first = first.min(known.first);
        let until = until.max(known.until);
        self.group = Some(PendingChildrenRestart { first, until });
    }

    fn first_to_restart(&self, child: ChildId) -> ChildId {
        if self.strategy == Strategy::OneForAll { 0 } else { child }
    }

    fn is_going_down(&self, child: ChildId) -> bool {
        matches!(self.goal, SupervisorTargetState::Stop(_))
            || self.group.is_some_and(|group| child >= group.first)
    }

    /// Moves the supervisor as far as currently possible towards its target state. Returns the resulting decisions,
    /// such as which children to start or stop.
    fn step(&mut self, now: Duration) -> Vec<SupervisorDecision> {
        match self.goal.clone() {
            SupervisorTargetState::Down => {}
            SupervisorTargetState::Stop(after) => {
                if self.drain(0) {
                    self.finish_stop(after, now);
                }
            }
            SupervisorTargetState::Up => self.advance_startup(now),
        }
        std::mem::take(&mut self.decisions)
    }

    fn finish_stop(&mut self, after: AfterStopAction, now: Duration) {
        self.goal = SupervisorTargetState::Down;
        self.group = None;
        match after {
            AfterStopAction::Done => self.decisions.push(SupervisorDecision::Done),
            AfterStopAction::Escalate { child, reason } => {
                self.decisions.push(SupervisorDecision::Escalate { child, reason });
            }
            // Report `Up` now, because the parent is waiting for it and no later event may arrive. A quarantined
            // supervisor counts as started, since its callers get a prompt rejection.
            AfterStopAction::Quarantine => {
                self.goal = SupervisorTargetState::Up;
                self.advance_startup(now);
            }
            AfterStopAction::StartAgain => {
                self.begin();
                self.advance_startup(now);
            }
        }
    }

    fn advance_startup(&mut self, now: Duration) {
        if self.quarantine.is_none() {
            if let Some(group) = self.group {
                if !self.drain(group.first) || now < group.until {
                    return;
                }
                self.group = None;
            }
            self.start_eligible_children(now);
            if !self.is_startup_complete() {
                return;
            }
        }
        if !self.has_reported_up {
            self.has_reported_up = true;
            self.decisions.push(SupervisorDecision::Up);
        }
    }

    /// Stops the children from `first` on. Returns whether all of them have exited.
    fn drain(&mut self, first: ChildId) -> bool {
        if let Some((false, are_active)) = self.children.are_up_and_active() {
            return !are_active;
        }
        let is_sequential = self.order == Order::InTurn;
        let mut down = true;
        for (child, record) in self.children.all_mut(first).rev() {
            match record.state {
                ChildLifecycleState::Starting | ChildLifecycleState::Live => {
                    record.state = ChildLifecycleState::Stopping;
                    self.decisions.push(SupervisorDecision::Stop { child });
                    down = false;
                }
                ChildLifecycleState::Stopping => down = false,
                ChildLifecycleState::BackingOff { .. } => record.state = ChildLifecycleState::Idle,
                ChildLifecycleState::Idle | ChildLifecycleState::Finished => {}
            }
            if is_sequential && !down {
                return false;
            }
        }
        down
    }

    fn start_eligible_children(&mut self, now: Duration) {
        if self.order == Order::Together {
            while let Some(child) = self.children.due(now) {
                let Some(record) = self.children.get_mut(child) else { return };
                self.decisions.push(record.begin(child));
            }
            return;
        }
        let dependent = self.is_one_domain();
        for (child, record) in self.children.all_mut(0) {
            let ripe = match record.state {
                ChildLifecycleState::Idle => true,
                ChildLifecycleState::BackingOff { until } => until <= now,
                ChildLifecycleState::Starting
                | ChildLifecycleState::Live
                | ChildLifecycleState::Stopping
                | ChildLifecycleState::Finished => false,
            };
            if ripe && record.quarantine.is_none() {
                self.decisions.push(record.begin(child));
            }
            // Wait for this child before starting the next one. Independent children wait only during their first
            // start, so that one slow restart does not delay the restarts of the others.
            if record.state == ChildLifecycleState::Starting && (dependent || record.is_first_start)
            {
                return;
            }
        }
    }

    fn is_startup_complete(&mut self) -> bool {
        let counted = self.children.any_pending_start().map(|any_pending| !any_pending);
        // In test builds, do not return early, so that the cached totals are verified against the children.
        if let (Some(is_settled), false) = (counted, cfg!(test)) {
            return is_settled;
        }
        let dependent = self.is_one_domain();
        let is_settled = self.children.all().all(|record| match record.state {
            ChildLifecycleState::Idle => record.quarantine.is_some(),
            ChildLifecycleState::Starting => !dependent && !record.is_first_start,
            ChildLifecycleState::Live
            | ChildLifecycleState::Stopping
            | ChildLifecycleState::BackingOff { .. }
            | ChildLifecycleState::Finished => true,
        });
        assert!(counted.is_none_or(|counted| counted == is_settled), "the cached totals are wrong");
        is_settled
    }
}
