//! Handles the commands that the supervision tree receives from operators, and from the code that builds the tree.

use super::*;
use crate::{Backoff, Restart};

impl SupervisionTree {
    pub(super) fn execute(&mut self, command: SupervisionTreeCommand) {
        match command {
            SupervisionTreeCommand::AddSupervisor { id, parent, spec, slot_state, is_vital } => {
                self.add_supervisor(id, parent, &spec, slot_state);
                if is_vital && let Some(parent) = parent {
                    self.decide(parent, |policy, now| policy.make_vital(id, now));
                }
            }
            SupervisionTreeCommand::AddActor { id, parent, spec, slot_state, runner, is_vital } => {
                let ChildSpec { restart, backoff, hang_after, shutdown_grace, .. } = *spec;
                let body = TreeNodeKind::Actor {
                    runner,
                    hang_after,
                    shutdown_grace,
                    instance: None,
                    last_exited_generation: 0,
                };
                self.add(id, parent, slot_state, body, restart, backoff);
                if is_vital {
                    self.decide(parent, |policy, now| policy.make_vital(id, now));
                }
            }
            SupervisionTreeCommand::Remove { id, done } => self.remove(id, done),
            SupervisionTreeCommand::Inject { id, fault, done } => {
                let sent = self.inject(id, fault);
                drop(done.send(sent));
            }
            SupervisionTreeCommand::Restart { id, done } => {
                let outcome = self.restart(id);
                self.send_reply(done, outcome);
            }
            SupervisionTreeCommand::Quarantine { id, reason, done } => {
                let outcome = self.quarantine(id, &reason);
                self.send_reply(done, outcome);
            }
            SupervisionTreeCommand::Release { id, done } => {
                let outcome = self.release(id);
                self.send_reply(done, outcome);
            }
            SupervisionTreeCommand::Shutdown => {
                if let Some(root) = self.nodes.get(self.root) {
                    root.slot_state.set_state(State::Stopping);
                }
                self.decide(self.root, RestartPolicyStateMachine::stop);
            }
        }
    }

    /// Replies to a command. It first publishes the actors' new states, because the caller may read them from another
    /// thread as soon as it has the reply.
    fn send_reply(&mut self, done: CommandReplySender, outcome: Result<(), TreeError>) {
        self.apply_decisions();
        // A failure to send is ignored, because the caller may have stopped waiting for the result.
        drop(done.send(outcome));
    }

    fn add_supervisor(
        &mut self,
        id: u64,
        parent: Option<u64>,
        spec: &SupervisorSpec,
        slot_state: Arc<UntypedActorSlot>,
    ) {
        let policy = RestartPolicyStateMachine::new(spec);
        let body = TreeNodeKind::Supervisor { policy, failed_actor: None };
        match parent {
            Some(parent) => {
                self.add(id, parent, slot_state, body, Restart::Permanent, spec.backoff);
            }
            None => {
                self.root = id;
                let quarantined_at = Timestamp::default();
                let exits = VecDeque::new();
                self.nodes
                    .insert(id, TreeNode { parent, slot_state, quarantined_at, exits, kind: body });
            }
        }
    }

    fn add(
        &mut self,
        id: u64,
        parent: u64,
        slot_state: Arc<UntypedActorSlot>,
        body: TreeNodeKind,
        restart: Restart,
        backoff: Backoff,
    ) {
        if self.nodes.get(parent).is_none() {
            // The parent supervisor has been removed in the meantime.
            slot_state.set_state(State::Stopped);
            return self.shared.registry.lock().remove(id);
        }
        let floor = self.generation_floor;
        let parent_id = Some(parent);
        let quarantined_at = Timestamp::default();
        let exits = VecDeque::new();
        let node = TreeNode { parent: parent_id, slot_state, quarantined_at, exits, kind: body };
        self.nodes.insert(id, node);
        self.decide(parent, |policy, now| policy.add(id, restart, backoff, floor, now));
    }

    fn not_now_error(&self, id: u64, verb: &'static str) -> TreeError {
        match self.nodes.get(id) {
            None => TreeError::Ended,
            Some(node) => {
                let path = node.slot_state.path.clone();
                let lifecycle = node.slot_state.lifecycle();
                TreeError::NotNow { path, verb, state: lifecycle.state.to_string() }
            }
        }
    }

    fn remove(&mut self, id: u64, done: CommandReplySender) {
        let parent = self.nodes.get(id).and_then(|node| node.parent);
        let Some(parent) = parent else {
            let refusal = self.not_now_error(id, "remove");
            return drop(done.send(Err(refusal)));
        };
        self.removals.entry(id).or_default().push(done);
        self.decide(parent, |policy, now| policy.remove(id, now));
    }

    fn inject(&mut self, id: u64, fault: Fault) -> Result<(), TreeError> {
        let refusal = self.not_now_error(id, "inject a fault into");
        let Some(TreeNode {
            kind: TreeNodeKind::Actor { instance: Some((handle, _)), .. }, ..
        }) = self.nodes.get(id)
        else {
            return Err(refusal);
        };
        handle.control.unbounded_send(SupervisorToActorCommand::Inject(fault)).map_err(|_| refusal)
    }

    fn restart(&mut self, id: u64) -> Result<(), TreeError> {
        let Some(node) = self.nodes.get(id) else { return Err(TreeError::Ended) };
        if matches!(node.slot_state.lifecycle().state, State::Quarantined { .. } | State::Stopping)
        {
            return Err(self.not_now_error(id, "restart"));
        }
        match (&node.kind, node.parent) {
            (TreeNodeKind::Actor { .. }, Some(parent)) => {
                self.decide(parent, |policy, now| policy.restart(Some(id), now));
            }
            _ => self.decide(id, |policy, now| policy.restart(None, now)),
        }
        Ok(())
    }

    fn quarantine(&mut self, id: u64, reason: &str) -> Result<(), TreeError> {
        let (supervisor, child) = self.domain_of(id).ok_or(TreeError::Ended)?;
        self.decide(supervisor, |policy, now| policy.quarantine(child, reason, now));
        Ok(())
    }

    /// Returns the fault domain of `id`, which is the unit that is quarantined together with it. The domain is given as
    /// a supervisor and an optional child. Without a child, the domain consists of all of the supervisor's children.
    fn domain_of(&self, id: u64) -> Option<(u64, Option<u64>)> {
        let node = self.nodes.get(id)?;
        match (&node.kind, node.parent) {
            (TreeNodeKind::Actor { .. }, Some(parent)) => {
                let TreeNodeKind::Supervisor { policy, .. } = &self.nodes.get(parent)?.kind else {
                    return None;
                };
                Some((parent, if policy.is_one_domain() { None } else { Some(id) }))
            }
            _ => Some((id, None)),
        }
    }

    fn release(&mut self, id: u64) -> Result<(), TreeError> {
        let (supervisor, child) = self.domain_of(id).ok_or(TreeError::Ended)?;
        let above = self.nodes.get(supervisor).and_then(|node| node.parent);
        let mut released = self.try_release(supervisor, child);
        if !released && child.is_none() {
            // The supervisor itself had nothing to release, but its parent may have quarantined it as a child.
            released = above.is_some_and(|above| self.try_release(above, Some(supervisor)));
        }
        if !released {
            return Err(self.release_error(id));
        }
        // The root has no parent that would publish its state, so set the state here.
        if supervisor == self.root && child.is_none() {
            self.nodes[self.root].slot_state.set_state(State::Running);
        }
        self.stale.extend(above.map(|above| (above, supervisor)));
        self.emit(id, EventKind::Released);
        Ok(())
    }

    /// Builds the error for a failed release. If `id` is out of service because an ancestor is quarantined, the error
    /// names that ancestor.
    fn release_error(&self, id: u64) -> TreeError {
        let Some(node) = self.nodes.get(id) else { return TreeError::Ended };
        let parent_of = |id: &u64| self.nodes.get(*id).and_then(|node| node.parent);
        let ancestors = std::iter::successors(node.parent, parent_of);
        let holder = ancestors.filter_map(|id| self.nodes.get(id)).find(|above| {
            matches!(&above.kind, TreeNodeKind::Supervisor { policy, .. } if policy.quarantined().is_some())
        });
        let Some(holder) = holder else { return self.not_now_error(id, "release") };
        let whole = &holder.slot_state.path;
        let state = format!(
            "quarantined as a part of {whole} (`duramen actor release {whole}` releases all its \
             actors)"
        );
        TreeError::NotNow { path: node.slot_state.path.clone(), verb: "release", state }
    }

    fn try_release(&mut self, supervisor: u64, child: Option<u64>) -> bool {
        let mut known = false;
        self.decide(supervisor, |policy, now| {
            let released = policy.release(child, now);
            known = released.is_some();
            released.unwrap_or_default()
        });
        known
    }
}
