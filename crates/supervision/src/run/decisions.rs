//! Carries out the decisions of the supervisors' restart policies, and handles the resulting starts and exits.

use super::*;
use std::sync::atomic::Ordering;

/// The shortest time between two checks of an aborted actor that has not exited yet.
const STOP_CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);

impl SupervisionTree {
    pub(super) fn carry_out(&mut self, supervisor: u64, decision: SupervisorDecision) {
        match decision {
            SupervisorDecision::Start { child, generation } => self.start_child(child, generation),
            SupervisorDecision::Stop { child } => self.stop_child(child),
            SupervisorDecision::ArmTimer { child, until } => {
                self.timers.push(Reverse((until, SupervisionTimerEvent::Wake { supervisor })));
                self.emit(child, EventKind::Restarting { until });
            }
            SupervisorDecision::Quarantine { child, reason } => {
                self.on_quarantined(child.unwrap_or(supervisor), reason);
            }
            SupervisorDecision::Up => self.supervisor_up(supervisor),
            SupervisorDecision::Done => self.supervisor_down(supervisor, ExitReason::Normal),
            SupervisorDecision::Escalate { child, reason } => {
                self.on_escalated(supervisor, child, &reason)
            }
            SupervisorDecision::Removed { child } => self.forget(child),
        }
    }

    pub(super) fn emit(&self, id: u64, kind: EventKind) {
        if let Some(node) = self.nodes.get(id) {
            let generation = node.slot_state.lifecycle().generation;
            self.shared.emit(&node.slot_state.path, generation, kind);
        }
    }

    fn start_child(&mut self, id: u64, generation: u64) {
        let now = self.now();
        let logger = self.shared.environment.logger.clone();
        let Some(node) = self.nodes.get_mut(id) else { return };
        let is_again = {
            let mut lifecycle = node.slot_state.lifecycle();
            let is_again = lifecycle.generation != 0;
            lifecycle.restarts += u64::from(is_again);
            lifecycle.generation = generation;
            lifecycle.started_at = None;
            is_again
        };
        match &mut node.kind {
            TreeNodeKind::Supervisor { .. } => self.decide(id, RestartPolicyStateMachine::start),
            TreeNodeKind::Actor { runner, hang_after, instance, .. } => {
                if is_again {
                    self.shared.tally.lock().restarted(&node.slot_state.path);
                }
                let inbox = &self.shared.inbox;
                match contain(|| runner.start(id, generation, inbox, &logger)) {
                    Ok(handle) => {
                        let watch = ActorWatchdog::new(*hang_after, id);
                        let interval = watch.interval();
                        *instance = Some((handle, Box::new(watch)));
                        let check = SupervisionTimerEvent::Check { id, generation };
                        self.timers.push(Reverse((next_aligned_check(now, interval), check)));
                    }
                    // Most likely a thread could not be spawned. Treat it as an ordinary crash, so that the start is
                    // retried later.
                    Err(reason) => {
                        self.shared.inbox.send(SupervisionTreeMessage::Exited {
                            id,
                            generation,
                            reason,
                        });
                    }
                }
            }
        }
    }

    fn stop_child(&mut self, id: u64) {
        let Some(node) = self.nodes.get_mut(id) else { return };
        let TreeNodeKind::Actor { shutdown_grace, instance, .. } = &mut node.kind else {
            return self.decide(id, RestartPolicyStateMachine::stop);
        };
        let grace = *shutdown_grace;
        if let Some((handle, _)) = instance {
            let generation = handle.generation;
            handle.state.account.close();
            // If the send fails, the actor has already exited and reported that.
            drop(handle.control.unbounded_send(SupervisorToActorCommand::Stop));
            self.arm(grace, SupervisionTimerEvent::StopTimeout { id, generation, aborted: false });
        }
    }

    /// Handles an instance that has not stopped in time. The first timeout aborts it, and the second abandons its
    /// thread, unless that thread is only slow.
    pub(super) fn handle_stop_timeout(
        &mut self,
        id: u64,
        generation: u64,
        aborted: bool,
        samples: &mut ThreadSamples,
    ) {
        let Some(TreeNode {
            kind: TreeNodeKind::Actor { shutdown_grace, instance, .. },
            slot_state,
            ..
        }) = self.nodes.get_mut(id)
        else {
            return;
        };
        let Some((handle, watch)) =
            instance.as_mut().filter(|(handle, _)| handle.generation == generation)
        else {
            return;
        };
        let grace = *shutdown_grace;
        let is_slow =
            handle.thread.as_ref().is_some_and(|(shard, _)| watch.is_slow_to_stop(shard, samples));
        if !aborted {
            handle.state.set_reason(ExitReason::Killed);
            if let Some(kill) = handle.kill.take() {
                // If the send fails, the actor has already exited and reported that.
                kill.send(()).ok();
            }
            return self
                .arm(grace, SupervisionTimerEvent::StopTimeout { id, generation, aborted: true });
        }
        // If the control thread is behind, the report of the exit may be waiting in the inbox.
        if is_slow || !self.inbox.is_empty() {
            let timeout = SupervisionTimerEvent::StopTimeout { id, generation, aborted: true };
            return self.arm(grace.max(STOP_CHECK_INTERVAL_MIN), timeout);
        }
        match handle.thread.clone() {
            Some((shard, thread)) => {
                self.abandon(&shard, thread, id, ExitReason::Hung { silent_for: grace * 2 })
            }
            None => {
                slog::warn!(self.shared.environment.logger,
                    "an actor on the control thread does not stop";
                    "actor" => %slot_state.path, "generation" => generation);
                self.arm(
                    grace.max(CONTROL_HEARTBEAT_INTERVAL),
                    SupervisionTimerEvent::StopTimeout { id, generation, aborted: true },
                );
            }
        }
    }

    /// Runs the watchdog's periodic check of whether an actor instance has hung.
    pub(super) fn check_progress(&mut self, id: u64, generation: u64, samples: &mut ThreadSamples) {
        let now = self.now();
        let Some(TreeNode { kind: TreeNodeKind::Actor { instance, .. }, .. }) =
            self.nodes.get_mut(id)
        else {
            return;
        };
        let Some((handle, watch)) =
            instance.as_mut().filter(|(handle, _)| handle.generation == generation)
        else {
            return;
        };
        let snapshot =
            ActorProgressSnapshot::take(&handle.progress, handle.state.account.finished());
        let interval = watch.interval();
        let decision = watch.check(snapshot, now);
        let is_slow =
            handle.thread.as_ref().is_some_and(|(shard, _)| watch.is_slow_to_reply(shard, samples));
        match decision {
            WatchdogDecision::Wait => {}
            WatchdogDecision::Hung(_) if is_slow => {}
            WatchdogDecision::Ping(number) => {
                drop(handle.control.unbounded_send(SupervisorToActorCommand::Ping(number)))
            }
            WatchdogDecision::Hung(silent_for) if handle.thread.is_some() => {
                let (shard, thread) = handle.thread.clone().expect("just seen");
                return self.abandon(&shard, thread, id, ExitReason::Hung { silent_for });
            }
            WatchdogDecision::Stuck(silent_for) | WatchdogDecision::Hung(silent_for) => {
                handle.state.set_reason(ExitReason::Hung { silent_for });
                if let Some(kill) = handle.kill.take() {
                    // If the send fails, the actor has already exited and reported that.
                    kill.send(()).ok();
                    self.arm(
                        interval,
                        SupervisionTimerEvent::StopTimeout { id, generation, aborted: true },
                    );
                }
            }
        }
        self.timers.push(Reverse((
            next_aligned_check(now, interval),
            SupervisionTimerEvent::Check { id, generation },
        )));
    }

    /// Returns the actor that the given thread is currently polling. If the thread hangs, that actor is the cause, even
    /// if the hang was first detected on another actor.
    fn blocking_actor(&self, shard: &Arc<Shard>, thread: u64) -> Option<u64> {
        let is_blocking = |node: &TreeNode| {
            let TreeNodeKind::Actor { instance: Some((handle, _)), .. } = &node.kind else {
                return false;
            };
            let actor_thread = handle.thread.as_ref();
            actor_thread.is_some_and(|(other, at)| Arc::ptr_eq(other, shard) && *at == thread)
                && handle.progress.in_poll.load(Ordering::Acquire)
        };
        self.nodes.iter().find(|(_, node)| is_blocking(node)).map(|(id, _)| id)
    }

    /// Abandons a hung shard thread, and treats all actors on it as exited.
    fn abandon(&mut self, shard: &Arc<Shard>, thread: u64, noticed: u64, reason: ExitReason) {
        shard.abandon(thread);
        let culprit = self.blocking_actor(shard, thread).unwrap_or(noticed);
        let mut instances: Vec<(u64, u64)> = Vec::new();
        for (id, node) in self.nodes.iter_mut() {
            let TreeNodeKind::Actor { runner, instance: Some((handle, _)), .. } = &mut node.kind
            else {
                continue;
            };
            let actor_thread = handle.thread.as_ref();
            if !actor_thread.is_some_and(|(other, at)| Arc::ptr_eq(other, shard) && *at == thread) {
                continue;
            }
            // From here on the actor can neither send nor receive, and no caller waits for it.
            let exit_reason = if id == culprit { reason.clone() } else { ExitReason::Abandoned };
            handle.state.set_reason(exit_reason);
            handle.state.save_final_stats(node.slot_state.recorder());
            handle.state.account.end();
            runner.retract(handle.generation);
            if let Some(kill) = handle.kill.take() {
                kill.send(()).ok();
            }
            instances.push((id, handle.generation));
        }
        slog::error!(self.shared.environment.logger, "abandoned and replaced a hung thread";
            "shard" => shard.name(), "actors" => instances.len(), "because" => %reason);
        // Report the exits of the oldest actors first, so that the exits of later actors in the same restart group do
        // not count as crashes.
        instances.sort_unstable();
        for (id, generation) in instances {
            self.emit(id, EventKind::Abandoned);
            let exit_reason = if id == culprit { reason.clone() } else { ExitReason::Abandoned };
            self.actor_exited(id, generation, exit_reason);
        }
    }

    pub(super) fn actor_started(&mut self, id: u64, generation: u64) {
        let now = self.now();
        let Some(TreeNode {
            parent: Some(parent),
            slot_state,
            kind: TreeNodeKind::Actor { instance, .. },
            ..
        }) = self.nodes.get(id)
        else {
            return;
        };
        if instance.as_ref().is_none_or(|(handle, _)| handle.generation != generation) {
            return;
        }
        slot_state.lifecycle().started_at = Some(now);
        slog::debug!(self.shared.environment.logger, "actor started";
            "actor" => %slot_state.path, "generation" => generation);
        let parent = *parent;
        self.emit(id, EventKind::Started);
        self.decide(parent, |policy, now| policy.started(id, generation, now));
    }

    pub(super) fn actor_exited(&mut self, id: u64, generation: u64, reason: ExitReason) {
        let jitter_fraction = self.rng.fraction();
        let Some(TreeNode { parent: Some(parent), slot_state, kind: body, .. }) =
            self.nodes.get_mut(id)
        else {
            return;
        };
        let TreeNodeKind::Actor { instance, last_exited_generation: ended, .. } = body else {
            return;
        };
        // Ignore a duplicate or stale exit. An instance on an abandoned thread may report its exit much later.
        if generation <= *ended || generation != slot_state.lifecycle().generation {
            return;
        }
        *ended = generation;
        let last = instance.take().and_then(|(handle, _)| handle.state.final_stats());
        {
            let mut lifecycle = slot_state.lifecycle();
            lifecycle.started_at = None;
            lifecycle.last_exit = Some(Box::new(reason.clone()));
        }
        slot_state.set_account(None);
        log_exit(&self.shared.environment.logger, &slot_state.path, generation, &reason);
        self.shared.tally.lock().exited(&slot_state.path, &reason);
        let parent = *parent;
        self.remember_exit(id, generation, &reason);
        self.report_exit(id, generation, &reason, last);
        self.emit(id, EventKind::Exited { reason: reason.clone() });
        self.decide(parent, |policy, now| {
            policy.exited(id, generation, &reason, jitter_fraction, now)
        });
    }

    fn on_quarantined(&mut self, id: u64, reason: String) {
        let since = self.shared.environment.clock.wall();
        let Some(node) = self.nodes.get_mut(id) else { return };
        node.quarantined_at = since;
        slog::error!(self.shared.environment.logger, "quarantined";
            "actor" => %node.slot_state.path, "because" => %reason);
        match node.parent {
            Some(parent) => drop(self.stale.insert((parent, id))),
            // The root has no parent that would publish its state, so set the state here.
            None => {
                let reason = reason.clone();
                node.slot_state.set_state(State::Quarantined { reason, since });
            }
        }
        self.report_quarantine(id, &reason);
        self.emit(id, EventKind::Quarantined { reason });
    }

    fn supervisor_up(&mut self, id: u64) {
        let now = self.now();
        let Some(node) = self.nodes.get(id) else { return };
        let parent = node.parent;
        let generation = node.slot_state.lifecycle().generation;
        node.slot_state.lifecycle().started_at = Some(now);
        self.emit(id, EventKind::Started);
        match parent {
            Some(parent) => {
                self.decide(parent, |policy, now| policy.started(id, generation, now));
            }
            None => {
                let root = &self.nodes[id].slot_state;
                if !root.is_quarantined() {
                    root.set_state(State::Running);
                }
                self.shared.phase.send_replace(TreePhase::Up);
            }
        }
    }

    fn supervisor_down(&mut self, id: u64, reason: ExitReason) {
        let jitter_fraction = self.rng.fraction();
        let Some(node) = self.nodes.get(id) else { return };
        let parent = node.parent;
        let generation = node.slot_state.lifecycle().generation;
        {
            let mut lifecycle = node.slot_state.lifecycle();
            lifecycle.started_at = None;
            lifecycle.last_exit = Some(Box::new(reason.clone()));
        }
        self.remember_exit(id, generation, &reason);
        self.emit(id, EventKind::Exited { reason: reason.clone() });
        match parent {
            Some(parent) => {
                self.decide(parent, |policy, now| {
                    policy.exited(id, generation, &reason, jitter_fraction, now)
                });
            }
            None => drop(self.outcome.get_or_insert(Ok(()))),
        }
    }

    fn on_escalated(&mut self, id: u64, child: u64, reason: &ExitReason) {
        let culprit = self.nodes.get(child).map(|node| match &node.kind {
            TreeNodeKind::Supervisor { failed_actor: Some(blame), .. } => blame.clone(),
            TreeNodeKind::Supervisor { .. } | TreeNodeKind::Actor { .. } => {
                node.slot_state.path.clone()
            }
        });
        let Some(node) = self.nodes.get_mut(id) else { return };
        let path = culprit.unwrap_or_else(|| node.slot_state.path.clone());
        if let TreeNodeKind::Supervisor { failed_actor: blame, .. } = &mut node.kind {
            *blame = Some(path.clone());
        }
        slog::error!(self.shared.environment.logger, "supervisor gives up";
            "actor" => %node.slot_state.path, "culprit" => %path, "because" => %reason);
        let text = reason.to_string();
        self.emit(id, EventKind::Escalated { reason: text.clone() });
        if id == self.root {
            self.outcome = Some(Err(Escalation { path: path.clone(), reason: text.clone() }));
        }
        let disposition = if reason.forbids_restart() {
            duramen_model::Disposition::Quarantine
        } else {
            duramen_model::Disposition::RebuildActor
        };
        // If the failure was escalated from further down, its reason already names the actor that caused it.
        let reason = match reason {
            ExitReason::Failed { reason, .. } if path.as_str() != self.path_of(child) => {
                reason.clone()
            }
            _ => format!("{path} {text}"),
        };
        self.supervisor_down(id, ExitReason::Failed { reason, disposition });
    }

    fn path_of(&self, id: u64) -> &str {
        self.nodes.get(id).map_or("", |node| node.slot_state.path.as_str())
    }

    fn forget(&mut self, id: u64) {
        let mut gone = vec![id];
        while let Some(id) = gone.pop() {
            let Some(node) = self.nodes.remove(id) else { continue };
            if let TreeNodeKind::Supervisor { policy, .. } = &node.kind {
                gone.extend(policy.children());
            }
            node.slot_state.set_state(State::Stopped);
            let generation = node.slot_state.lifecycle().generation;
            self.generation_floor = self.generation_floor.max(generation);
            self.shared.registry.lock().remove(id);
        }
        for done in self.removals.remove(&id).into_iter().flatten() {
            // A failed send is ignored, because it only means that the caller has stopped waiting.
            drop(done.send(Ok(())));
        }
    }
}

/// Returns the time of the next watchdog check, rounded so that all checks with the same interval share one wake-up.
fn next_aligned_check(now: Duration, interval: Duration) -> Duration {
    let step = interval.as_nanos().max(1);
    let next = (now.as_nanos() / step + 1) * step;
    Duration::from_nanos(u64::try_from(next).unwrap_or(u64::MAX))
}

/// Logs an actor's exit. A panic's backtrace is logged from another thread, because resolving its symbols is too slow
/// for the control thread.
fn log_exit(logger: &slog::Logger, path: &ActorPath, generation: u64, reason: &ExitReason) {
    if !reason.is_crash() {
        slog::debug!(logger, "actor ended"; "actor" => %path, "generation" => generation);
        return;
    }
    slog::error!(logger, "actor died";
        "actor" => %path, "generation" => generation, "because" => %reason);
    if let ExitReason::Panic { backtrace: Some(trace), .. } = reason
        && slog::Drain::is_debug_enabled(logger)
    {
        let logger = logger.clone();
        let path = path.clone();
        let trace = trace.clone();
        actix_rt::task::spawn_blocking(move || {
            slog::debug!(logger, "backtrace of a panic";
                "actor" => %path, "generation" => generation, "backtrace" => %trace);
        });
    }
}
