//! Background maintenance of the cluster. Each node reports to the controller the members of the Raft groups that it
//! leads. The controller's leader also plans the placement of replicas, and sets the members of its own Raft group.

use super::change::Control;
use super::purges::PurgeSchedule;
use crate::task::blocking_if_large;
use duramen_api::confirmed_catalogue::CONFIRM_TIMEOUT;
use duramen_api::control::{ControlApi, ControlError};
use duramen_metadata::cluster::planner::{ControllerTargets, PlannerInputs};
use duramen_metadata::cluster::{
    BalanceParameters, Balancer, Catalogue, ClusterBalancingMode, Command, GroupReport, Placement,
    ReplicaState,
};
use duramen_model::{Clock, GroupId, NodeId, PREVIOUS_PROTOCOL, Term};
use duramen_raft::Membership;
use slog::{Logger, debug, info, warn};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The timing of maintenance.
#[derive(Debug, Clone)]
pub struct MaintenanceOptions {
    /// The interval between checks of the cluster when no change is signalled.
    pub look_every: Duration,
    /// The shortest time between two checks, so that a burst of changes needs only one.
    pub settle: Duration,
    /// A node that is silent for this long is no longer preferred as a leader.
    pub absent_after: Duration,
    /// A node that is silent for this long is removed from the cluster, provided that its Raft groups can continue
    /// without it. If this is `None`, only operators remove nodes.
    pub remove_dead_after: Option<Duration>,
}

impl Default for MaintenanceOptions {
    fn default() -> Self {
        Self {
            look_every: Duration::from_secs(1),
            settle: Duration::from_millis(20),
            absent_after: Duration::from_secs(3),
            remove_dead_after: None,
        }
    }
}

/// The maximum number of replica placement commands that the controller of a small cluster proposes at once.
const STEPS_MAX: usize = 64;
/// A large cluster gets one command for this many partitions, because each proposal makes all nodes scan their replicas.
const PARTITIONS_PER_STEP: usize = 8;
/// The maximum number of Raft groups whose members a node reports to the controller at once.
const REPORTS_MAX: usize = 512;
/// The timeout for one proposal of placement steps.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for collecting the partitions' usage statistics. Balancing works without them, but makes worse choices.
const USAGE_TIMEOUT: Duration = Duration::from_secs(3);
/// The age at which the partitions' usage statistics count as stale and are collected again.
const USAGE_AGE_MAX: Duration = Duration::from_secs(10);
/// The time for each partition by which planning is put off if only sizes or lag have changed, or topics were added.
/// That happens all the time under load, and a plan's cost grows with the number of partitions.
const REPLAN_AFTER_PER_PARTITION: Duration = Duration::from_millis(2);

/// Runs the maintenance loop until the actor stops.
pub(super) async fn run(
    control: Control,
    clock: Arc<dyn Clock>,
    logger: Logger,
    options: MaintenanceOptions,
) {
    // Maintenance has nothing to do until this node has a replica of the controller's Raft group.
    let _ = control.group().await;
    let mut maintenance = ClusterMaintenanceTask::new(control.clone(), logger);
    loop {
        let changed = next_change(&control);
        maintenance.run_round(clock.monotonic(), &options).await;
        tokio::time::sleep(options.settle).await;
        let _ = tokio::time::timeout(options.look_every, changed).await;
    }
}

/// Resolves once another round is needed. Changes count from this call on, so none is missed during a round.
fn next_change(control: &Control) -> impl Future<Output = ()> {
    let mut leaders = control.parts().live.leaders.changes();
    let mut presence = control.parts().presence.watch();
    let mut catalogue = control.watch();
    let mut learners = control.parts().live.conditions.watch_caught_up_learners();
    async move {
        tokio::select! {
            _ = leaders.changed() => {}
            _ = presence.changed() => {}
            _ = catalogue.changed() => {}
            _ = learners.changed(), if control.leads() => {}
        }
    }
}

struct ClusterMaintenanceTask {
    control: Control,
    logger: Logger,
    /// The members that are down, each with the monotonic time at which this was first seen.
    down_since: BTreeMap<NodeId, Duration>,
    /// The controller's term in which this node, as its leader, last confirmed that its catalogue is current.
    confirmed_term: Option<Term>,
    last_empty_plan: Option<EmptyPlan>,
    balancer: Balancer,
    balance: BalanceParameters,
    /// The time at which the nodes were last asked for the usage figures in `balance`.
    measured_at: Option<Duration>,
    purges: PurgeSchedule,
}

impl ClusterMaintenanceTask {
    fn new(control: Control, logger: Logger) -> Self {
        Self {
            control,
            logger,
            down_since: BTreeMap::new(),
            confirmed_term: None,
            last_empty_plan: None,
            balancer: Balancer::default(),
            balance: BalanceParameters::default(),
            measured_at: None,
            purges: PurgeSchedule::default(),
        }
    }

    async fn run_round(&mut self, now: Duration, options: &MaintenanceOptions) {
        let catalogue = self.control.catalogue_with_hidden();
        if !catalogue.is_founded() {
            return;
        }
        self.purges.log_early_purges(&catalogue, self.control.leads(), &self.logger);
        self.report(&catalogue).await;
        if !self.control.leads() {
            self.down_since.clear();
            self.confirmed_term = None;
            self.last_empty_plan = None;
            self.balancer = Balancer::default();
            return;
        }
        let Some(catalogue) = self.confirm_catalogue().await else { return };
        let inputs = self.planner_inputs(&catalogue, now, options);
        self.set_members(ControllerTargets::now(&catalogue, &inputs.snapshot));
        if let Some(old_members) = catalogue.migration_waits_for() {
            // No partition runs yet, so there is nothing to plan.
            if old_members.is_empty() {
                self.propose(vec![Command::RaiseProtocol { protocol: PREVIOUS_PROTOCOL }]).await;
            }
            return;
        }
        let clock = &*self.control.parts().clock;
        let purges = self.purges.due(&catalogue, &inputs.snapshot, clock, now, &self.logger).await;
        if !purges.is_empty() {
            return self.propose(purges).await;
        }
        if !self.balancer.is_due(now)
            && self
                .last_empty_plan
                .as_ref()
                .is_some_and(|it| it.still_holds(&catalogue, &inputs, now))
        {
            return;
        }
        self.update_balancer(&catalogue, &inputs, now).await;
        let steps = self.plan_steps(&catalogue, &inputs, now).await;
        if self.controller_term() != self.confirmed_term {
            // Another node may have led the controller while this one was planning.
            return;
        }
        if steps.is_empty() {
            self.last_empty_plan = Some(EmptyPlan { catalogue, inputs, made_at: now });
            return;
        }
        for step in &steps {
            self.log(step, &catalogue, &inputs);
        }
        self.propose(steps).await;
    }

    async fn propose(&self, steps: Vec<Command>) {
        let proposed =
            tokio::time::timeout(PROPOSAL_TIMEOUT, self.control.change_all(None, steps)).await;
        match proposed {
            Ok(Ok(answers)) => {
                for answer in answers {
                    if let Err(rejection) = answer.outcome {
                        debug!(self.logger, "skipped a stale placement step"; "reason" => %rejection);
                    }
                }
            }
            Ok(Err(error)) => self.log_failure("placement", &error),
            Err(_) => warn!(self.logger, "placement was not acknowledged in time"),
        }
    }

    fn log(&self, step: &Command, catalogue: &Catalogue, inputs: &PlannerInputs) {
        let node = match step {
            Command::AddReplica { node, .. }
            | Command::Leave { node }
            | Command::Remove { node } => Some(*node),
            Command::DropReplica { replica, .. } | Command::PreferLeader { replica, .. } => {
                Some(replica.node())
            }
            _ => None,
        };
        let name = node.map(|node| catalogue.node_name(node));
        if matches!(step, Command::Remove { node } if inputs.given_up.contains(node)) {
            warn!(self.logger, "removing a node that was down for cluster.remove_dead_after";
                "node" => &name);
        }
        info!(self.logger, "placement"; "step" => ?step, "node" => name);
    }

    async fn update_balancer(
        &mut self,
        catalogue: &Arc<Catalogue>,
        inputs: &PlannerInputs,
        now: Duration,
    ) {
        let mut balancer = std::mem::take(&mut self.balancer);
        let catalogue = Arc::clone(catalogue);
        let inputs = inputs.clone();
        let updating = blocking_if_large(catalogue.partition_count(), move || {
            let scope = balancer.update(&catalogue, &inputs, now);
            (balancer, scope)
        });
        (self.balancer, self.balance.scope) = updating.await;
    }

    /// Plans the next placement steps. Repairs come first, and never wait for other nodes to report their usage.
    async fn plan_steps(
        &mut self,
        catalogue: &Arc<Catalogue>,
        inputs: &PlannerInputs,
        now: Duration,
    ) -> Vec<Command> {
        let plan = |catalogue: Arc<Catalogue>, balance: BalanceParameters| {
            let inputs = inputs.clone();
            blocking_if_large(catalogue.partition_count(), move || {
                let steps_max = STEPS_MAX.max(catalogue.partition_count() / PARTITIONS_PER_STEP);
                inputs.plan(&catalogue, &balance, steps_max)
            })
        };
        let repairs = plan(Arc::clone(catalogue), ClusterBalancingMode::Nothing.into()).await;
        if !repairs.is_empty() || self.balance.scope == ClusterBalancingMode::Nothing {
            return repairs;
        }
        let moves = plan(Arc::clone(catalogue), self.balance.clone()).await;
        let is_recent = self.measured_at.is_some_and(|at| now.saturating_sub(at) < USAGE_AGE_MAX);
        if moves.is_empty() || is_recent {
            return moves;
        }
        self.measured_at = Some(now);
        let usage = self.control.parts().acts.usage();
        if let Ok(Ok(usage)) = tokio::time::timeout(USAGE_TIMEOUT, usage).await {
            self.balance.usage = usage;
        }
        // Plan with the latest catalogue, because it may have changed while the usage statistics were being collected.
        plan(self.control.catalogue_with_hidden(), self.balance.clone()).await
    }

    fn log_failure(&self, what: &'static str, error: &ControlError) {
        debug!(self.logger, "maintenance failed; will retry"; "what" => what, "error" => %error);
    }

    /// Takes a snapshot of the cluster, and classifies its unreachable members by how long they have been down.
    fn planner_inputs(
        &mut self,
        catalogue: &Catalogue,
        now: Duration,
        options: &MaintenanceOptions,
    ) -> PlannerInputs {
        let snapshot = self.control.snapshot(catalogue);
        let earlier = std::mem::take(&mut self.down_since);
        let mut doubtful = BTreeSet::new();
        let mut given_up = BTreeSet::new();
        for (id, node) in snapshot.members().filter(|(_, node)| !node.is_reachable()) {
            if !node.is_down() {
                doubtful.insert(id);
                continue;
            }
            let mut since = earlier.get(&id).copied().unwrap_or(now);
            if node.is_in_maintenance() {
                // Otherwise a node that is still starting would be removed as soon as its maintenance ends.
                since = since.max(now.saturating_sub(options.absent_after));
            }
            self.down_since.insert(id, since);
            let down_for = now.saturating_sub(since);
            if down_for < options.absent_after {
                doubtful.insert(id);
            }
            if options.remove_dead_after.is_some_and(|after| down_for >= after) {
                given_up.insert(id);
            }
        }
        given_up.retain(|node| catalogue.recoveries.partition_needing(catalogue, *node).is_none());
        PlannerInputs { snapshot, doubtful, given_up }
    }

    fn controller_term(&self) -> Option<Term> {
        self.control.parts().live.leaders.of(GroupId::CONTROLLER).map(|known| known.term)
    }

    /// Catches up with the catalogue once per term, and returns it if that has succeeded. Until then, a new leader
    /// must decide nothing: it could undo an earlier leader's membership change, or remove a node that is still needed.
    async fn confirm_catalogue(&mut self) -> Option<Arc<Catalogue>> {
        let term = self.controller_term()?;
        if self.confirmed_term != Some(term) {
            let caught_up =
                tokio::time::timeout(CONFIRM_TIMEOUT, self.control.try_catch_up()).await;
            if caught_up != Ok(Ok(())) || self.controller_term() != Some(term) {
                return None;
            }
            self.confirmed_term = Some(term);
        }
        Some(self.control.catalogue_with_hidden())
    }

    /// Sets the desired members of the controller's Raft group.
    fn set_members(&self, ControllerTargets { voters, learners }: ControllerTargets) {
        let replicas = &self.control.parts().acts;
        if let Err(reason) = replicas.desire_with_learners(GroupId::CONTROLLER, voters, learners) {
            debug!(self.logger, "group 0 accepts no members now"; "reason" => reason);
        }
    }

    /// Sends the controller the actual members of each Raft group that this node leads, if the catalogue differs.
    async fn report(&self, catalogue: &Arc<Catalogue>) {
        let control = self.control.clone();
        let catalogue = Arc::clone(catalogue);
        let partitions =
            if catalogue.topics.has_moving_replicas() { catalogue.partition_count() } else { 0 };
        let groups =
            blocking_if_large(partitions, move || changed_group_reports(&control, &catalogue))
                .await;
        if !groups.is_empty() {
            self.send_report(groups).await;
        }
    }

    /// Gives up if this node becomes the controller's leader, because planning must not wait for a call to a dead
    /// predecessor. The next round repeats the report.
    async fn send_report(&self, groups: Vec<GroupReport>) {
        let mut leaders = self.control.parts().live.leaders.changes();
        let was_leader = self.control.leads();
        let elected = async { while leaders.changed().await.is_ok() && !self.control.leads() {} };
        let outcome = tokio::select! {
            biased;
            () = elected, if !was_leader => return,
            outcome = self.control.change(Command::GroupsAre { groups }) => outcome,
        };
        if let Err(error) = outcome {
            self.log_failure("report of groups' members", &error);
        }
    }
}

/// The inputs for which the placement of replicas last needed no change.
struct EmptyPlan {
    catalogue: Arc<Catalogue>,
    inputs: PlannerInputs,
    made_at: Duration,
}

impl EmptyPlan {
    /// Returns whether planning can be skipped.
    fn still_holds(
        &self,
        catalogue: &Arc<Catalogue>,
        inputs: &PlannerInputs,
        now: Duration,
    ) -> bool {
        let partitions = catalogue.partition_count();
        let is_recent = now < self.made_at + REPLAN_AFTER_PER_PARTITION * partitions as u32;
        let is_similar = || {
            self.inputs.snapshot.has_same_conditions(&inputs.snapshot)
                && self.inputs.doubtful == inputs.doubtful
                && self.inputs.given_up == inputs.given_up
        };
        is_recent && is_similar() && self.has_only_new_topics(catalogue)
            || Arc::ptr_eq(&self.catalogue, catalogue) && self.inputs == *inputs
    }

    /// Returns whether all that the planner reads is unchanged, except for added topics. Those are placed when they are
    /// created.
    fn has_only_new_topics(&self, now: &Catalogue) -> bool {
        let before = &*self.catalogue;
        let mut changed = now.topics.changed_since(&before.topics);
        (now.protocol, &now.nodes, &now.controller)
            == (before.protocol, &before.nodes, &before.controller)
            && (&now.overrides, &now.recoveries) == (&before.overrides, &before.recoveries)
            && changed.all(|name| !before.topics.contains_key(name))
    }
}

/// Returns the reports of the Raft groups that this node leads, as far as they would change the catalogue.
fn changed_group_reports(control: &Control, catalogue: &Catalogue) -> Vec<GroupReport> {
    // A removed replica is deleted as soon as this report is applied, so no crash may bring back the old members.
    let leaders = &control.parts().live.leaders;
    // A report changes the placement only of a partition that a replica is joining or leaving.
    let partitions = catalogue.topics.has_moving_replicas().then(|| catalogue.partitions());
    let moving = partitions.into_iter().flatten().filter(|(.., placement)| {
        placement.replicas.iter().any(|replica| replica.state != ReplicaState::Member)
    });
    let moving = moving.map(|(group, .., placement)| (group, Some(placement)));
    let news = std::iter::once((GroupId::CONTROLLER, None)).chain(moving).filter_map(
        |(group, placement)| {
            let (term, members) = leaders.saved_members(group)?;
            changed_group_report(catalogue, group, placement, term, &members)
        },
    );
    news.take(REPORTS_MAX).collect()
}

/// Returns the membership report for a Raft group, or `None` if the report would not change the catalogue. `placement`
/// is `None` for the controller's own Raft group.
fn changed_group_report(
    catalogue: &Catalogue,
    group: GroupId,
    placement: Option<&Placement>,
    term: Term,
    members: &Membership,
) -> Option<GroupReport> {
    // Report nothing during joint consensus, while the Raft group still needs a majority of its old voters. Showing the
    // new voters as members now would overstate the failures that the group can survive.
    if members.is_joint() {
        return None;
    }
    let voters: Vec<_> = members.voters.iter().copied().collect();
    let learners: Vec<_> = members.learners.iter().copied().collect();
    let differs = if let Some(known) = placement {
        term >= known.term && known.with_members(known.term, &voters, &learners) != *known
    } else {
        let known = &catalogue.controller;
        term >= known.term && (known.voters != voters || known.learners != learners)
    };
    differs.then(|| GroupReport { group: group.raw(), term, voters, learners })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::{ControlParts, PeerCalls, ReplicaControl};
    use bytes::Bytes;
    use duramen_api::control::{Answered, Answering, Joined, NodeJoinRequest};
    use duramen_api::presence::PresenceBoard;
    use duramen_metadata::cluster::Replica;
    use duramen_metadata::cluster::view::{NodeStatusReport, ReplicaStatus};
    use duramen_metadata::cluster::{CatalogueLogReplayer, CatalogueRecord, NodeReport};
    use duramen_model::{Offset, ReplicaId, SystemClock};
    use futures_util::FutureExt;

    /// Fails the test if it is called.
    #[derive(Debug)]
    struct NoCalls;

    impl PeerCalls for NoCalls {
        fn change(&self, _: String, _: String, _: NodeId, _: Bytes) -> Answering<Answered<Bytes>> {
            panic!("a change was forwarded")
        }

        fn join(&self, _: String, _: NodeJoinRequest) -> Answering<Answered<Joined>> {
            panic!("a join was requested")
        }
    }

    impl ReplicaControl for NoCalls {
        fn desire(&self, _: GroupId, members: Vec<ReplicaId>) -> Result<(), String> {
            panic!("the members were set to {members:?}")
        }

        fn transfer(&self, _: GroupId, _: Option<ReplicaId>) -> Result<(), String> {
            panic!("leadership was transferred")
        }
    }

    /// Accepts every request, and does nothing.
    #[derive(Debug)]
    struct IdleReplicas;

    impl ReplicaControl for IdleReplicas {
        fn desire(&self, _: GroupId, _: Vec<ReplicaId>) -> Result<(), String> {
            Ok(())
        }

        fn transfer(&self, _: GroupId, _: Option<ReplicaId>) -> Result<(), String> {
            Ok(())
        }
    }

    /// Returns the replayed log of a cluster that one node has founded with the previous protocol. That node now supports
    /// `protocol_max`.
    fn founded_cluster(protocol_max: u32) -> CatalogueLogReplayer {
        let node = NodeReport {
            uuid: "uuid-1".into(),
            name: "n1".into(),
            rpc_addr: "127.0.0.1:1".into(),
            gossip_addr: String::new(),
            version: "1.0.0".into(),
            protocol_min: 1,
            protocol_max: PREVIOUS_PROTOCOL,
            labels: BTreeMap::new(),
        };
        let restarted = Command::Register(NodeReport { protocol_max, ..node.clone() });
        let commands = [Command::Found { cluster_id: "c1".into(), node }, restarted];
        let mut replay = CatalogueLogReplayer::from(Offset(0));
        for (offset, command) in (0..).zip(commands) {
            let record = CatalogueRecord::Command { command, absent: Vec::new(), by: None };
            replay.apply_record(Offset(offset), &record.encode()).unwrap();
        }
        replay
    }

    fn maintenance_of_founder() -> ClusterMaintenanceTask {
        maintenance_of(&founded_cluster(PREVIOUS_PROTOCOL), Arc::new(NoCalls))
    }

    fn maintenance_of(
        replay: &CatalogueLogReplayer,
        acts: Arc<dyn ReplicaControl>,
    ) -> ClusterMaintenanceTask {
        let logger = Logger::root(slog::Discard, slog::o!());
        // This handle has no replica of the controller's log, so it never catches up.
        let control = Control::new(ControlParts {
            live: Arc::default(),
            presence: PresenceBoard::default(),
            calls: Arc::new(NoCalls),
            acts,
            clock: Arc::new(SystemClock::new()),
            logger: logger.clone(),
        });
        control.publish(replay, replay.catalogue().cloned().map(Arc::new), Vec::new());
        assert!(control.catalogue().is_founded());
        ClusterMaintenanceTask::new(control, logger)
    }

    #[test]
    fn records_that_are_skipped_before_a_snapshot_do_not_confirm_the_old_catalogue() {
        let control = maintenance_of_founder().control;
        control.publish(&CatalogueLogReplayer::from(Offset(50)), None, Vec::new());
        assert!(control.wait_for_applied_offset(Offset(2)).now_or_never().is_some());
        assert!(control.wait_for_applied_offset(Offset(50)).now_or_never().is_none());
    }

    fn elect(control: &Control) {
        let me = ReplicaId::FIRST;
        let members = Arc::new(Membership::lone(me));
        control.parts().live.leaders.leads_here(GroupId::CONTROLLER, Term(3), me, members);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_leader_does_not_wait_for_its_report_to_the_old_one() {
        let maintenance = maintenance_of_founder();
        let mut sending = Box::pin(maintenance.send_report(Vec::new()));
        assert!(sending.as_mut().now_or_never().is_none());
        elect(&maintenance.control);
        assert!(sending.now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_caught_up_learner_wakes_the_leader_but_a_new_size_does_not() {
        let control = maintenance_of_founder().control;
        elect(&control);
        let reports = &control.parts().live.conditions;
        let learner = ReplicaId::new(NodeId(4), 4);
        for (bytes, caught_up_learners, wakes) in
            [(1, vec![], false), (1, vec![learner], true), (2, vec![learner], false)]
        {
            let replica =
                ReplicaStatus { bytes: Some(bytes), caught_up_learners, ..Default::default() };
            let replicas = [(GroupId::LOG, replica)].into_iter().collect();
            let status = NodeStatusReport { replicas, ..Default::default() };
            let changed = next_change(&control);
            reports.set_own_status(&status);
            assert_eq!(changed.now_or_never().is_some(), wakes, "this node's status");
            let changed = next_change(&control);
            reports.learn_status(NodeId(2), status);
            assert_eq!(changed.now_or_never().is_some(), wakes, "a peer's status");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_reelected_leader_decides_nothing_until_it_has_caught_up() {
        let mut maintenance = maintenance_of_founder();
        elect(&maintenance.control);
        maintenance.confirmed_term = Some(Term(1));
        maintenance.run_round(Duration::ZERO, &MaintenanceOptions::default()).await;
        assert!(maintenance.last_empty_plan.is_none(), "placement was planned");
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_topic_puts_planning_off_but_a_changed_one_does_not() {
        let mut maintenance = maintenance_of_founder();
        let before = maintenance.control.catalogue();
        let inputs =
            maintenance.planner_inputs(&before, Duration::ZERO, &MaintenanceOptions::default());
        let plan = EmptyPlan {
            catalogue: Arc::clone(&before),
            inputs: inputs.clone(),
            made_at: Duration::ZERO,
        };
        let log = before.topics.get("log").unwrap();
        let with = |name: &str, id: u32| {
            let mut after = Catalogue::clone(&before);
            let id = duramen_model::TopicId(id);
            let topic =
                duramen_metadata::cluster::Topic { id, replication_factor: 2, ..log.clone() };
            after.topics.insert(duramen_model::TopicName::new(name).unwrap(), topic);
            Arc::new(after)
        };
        assert!(plan.still_holds(&with("new", 99), &inputs, Duration::ZERO));
        assert!(!plan.still_holds(&with("new", 99), &inputs, Duration::from_secs(1)));
        assert!(!plan.still_holds(&with("log", log.id.0), &inputs, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn an_upgrade_does_not_finish_by_itself() {
        let mut replay = founded_cluster(duramen_model::PROTOCOL);
        let mut maintenance = maintenance_of(&replay, Arc::new(IdleReplicas));
        assert_eq!(
            maintenance.control.catalogue().protocol_to_raise(),
            Some(duramen_model::PROTOCOL)
        );
        elect(&maintenance.control);
        maintenance.confirmed_term = Some(Term(3));
        // Store the leader's report, for which each round would otherwise wait.
        let control = maintenance.control.clone();
        let command =
            Command::GroupsAre { groups: changed_group_reports(&control, &control.catalogue()) };
        let record = CatalogueRecord::Command { command, absent: Vec::new(), by: None };
        replay.apply_record(Offset(2), &record.encode()).unwrap();
        control.publish(&replay, replay.catalogue().cloned().map(Arc::new), Vec::new());
        for day in [0, 1, 2, 30] {
            let now = Duration::from_secs(day * 24 * 60 * 60);
            maintenance.run_round(now, &MaintenanceOptions::default()).await;
            assert!(
                maintenance.last_empty_plan.take().is_some(),
                "a change was proposed on day {day}"
            );
        }
    }

    #[test]
    fn new_voters_are_reported_only_after_the_joint_change_has_ended() {
        let ids: Vec<_> = (1..=5).map(|node| ReplicaId::new(NodeId(node), node)).collect();
        let (old, new) = ids.split_at(3);
        let members = old.iter().map(|&id| Replica { id, state: ReplicaState::Member });
        let joining = new.iter().map(|&id| Replica { id, state: ReplicaState::Joining });
        let placement = Placement {
            replicas: members.chain(joining).collect(),
            founders: Vec::new(),
            term: Term(1),
            start: Offset(0),
        };
        let grown = Membership::of(ids.iter().copied());
        let joint = Membership {
            outgoing: old.iter().copied().collect(),
            auto_leave: true,
            ..grown.clone()
        };
        let catalogue = Catalogue::default();
        for (group, known) in [(GroupId::LOG, Some(&placement)), (GroupId::CONTROLLER, None)] {
            let voters = |members| {
                Some(changed_group_report(&catalogue, group, known, Term(1), members)?.voters)
            };
            assert_eq!(voters(&joint), None);
            assert_eq!(voters(&grown), Some(ids.clone()));
        }
    }
}
