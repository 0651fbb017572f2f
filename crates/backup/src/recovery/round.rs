//! Takes the steps of a recovery that are due on this node, according to one state of the controller.

use super::{FrozenPartition, RecoveryDeps, rebuild, services};
use duramen_hooks::coverage_point;
use duramen_metadata::cluster::recovery::{
    PartitionRecovery, RebuiltPartition, Recoveries, RecoveryStep, Source, Survey,
};
use duramen_metadata::cluster::{
    Catalogue, GROUPS_SERVICE, Placement, ReplicaState, TRANSACTIONS_SERVICE, Topic,
};
use duramen_model::{GroupId, NodeId, ReplicaId, TopicName, is_majority, with_causes};
use duramen_runtime::replicas::retained;
use duramen_runtime::replicas::staging::{self, StagedReplica};
use duramen_runtime::tree::task::blocking;
use futures_util::{StreamExt, stream};
use slog::info;
use std::io;
use std::sync::Arc;

/// The maximum number of partitions that a node reads or rebuilds at once.
const CONCURRENT_PARTITIONS_MAX: usize = 4;
/// The maximum length of an error that is stored in the controller.
const FAILURE_CHARS_MAX: usize = 500;
/// The services that are recovered first, in this order, because the recovery of later partitions queries them.
const FIRST_SERVICES: [&str; 2] = [TRANSACTIONS_SERVICE, GROUPS_SERVICE];

pub(super) struct RecoveryRound<'d> {
    deps: &'d RecoveryDeps,
    /// Tells this start of the task apart from earlier ones.
    attempt: u32,
    me: NodeId,
    catalogue: Arc<Catalogue>,
}

/// A partition of the running recovery.
struct RecoveringPartition<'r> {
    group: GroupId,
    name: &'r TopicName,
    topic: &'r Topic,
    placement: &'r Placement,
    state: &'r PartitionRecovery,
}

impl RecoveringPartition<'_> {
    fn rank(&self) -> usize {
        let position = FIRST_SERVICES.iter().position(|it| self.topic.internal() == Some(*it));
        position.unwrap_or(FIRST_SERVICES.len())
    }
}

impl<'d> RecoveryRound<'d> {
    pub fn new(deps: &'d RecoveryDeps, attempt: u32) -> Option<Self> {
        let control = &deps.control;
        Some(Self { deps, attempt, me: control.node()?, catalogue: control.catalogue() })
    }

    pub fn recoveries(&self) -> &Recoveries {
        &self.catalogue.recoveries
    }

    /// Runs the round, and returns its first error. `settled_recovery` is the last recovery whose services this node
    /// has settled.
    pub async fn run(&self, settled_recovery: &mut u32) -> Result<(), String> {
        let swept = self.sweep().await;
        let frozen: Vec<_> = self.partitions().filter(|it| it.state.is_frozen()).collect();
        let Some(due_rank) = frozen.iter().map(RecoveringPartition::rank).min() else {
            return self.finish(settled_recovery).await.and(swept);
        };
        let steps = frozen.iter().map(|partition| async move {
            let outcome = self.advance(partition, partition.rank() == due_rank).await;
            outcome.map_err(|error| format!("{}: {error}", self.catalogue.name_of(partition.group)))
        });
        let mut outcomes: Vec<_> =
            stream::iter(steps).buffer_unordered(CONCURRENT_PARTITIONS_MAX).collect().await;
        outcomes.push(swept);
        outcomes.into_iter().collect()
    }

    /// Shows this node's error in the recovery's report, or clears it.
    pub async fn report_failure(&self, error: Option<&str>) {
        let error = error.map(|it| it.chars().take(FAILURE_CHARS_MAX).collect::<String>());
        if self.recoveries().is_running()
            && self.recoveries().failures.get(&self.me) != error.as_ref()
        {
            // If this fails, the next round repeats it.
            let _ =
                self.deps.store_step(RecoveryStep::ReportFailure { node: self.me, error }).await;
        }
    }

    fn partitions(&self) -> impl Iterator<Item = RecoveringPartition<'_>> {
        let recoveries = self.recoveries();
        self.catalogue.partitions().filter_map(move |(group, name, topic, placement)| {
            let state = recoveries.partitions.get(&group.raw())?;
            let is_unfinished = state.recovery > recoveries.finished;
            is_unfinished.then_some(RecoveringPartition { group, name, topic, placement, state })
        })
    }

    fn is_registered(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.deps.topics.partitions.of_group(group).is_some_and(|it| it.plan.replica_id == replica)
    }

    /// Deletes the released replicas, and the rebuilt ones that can no longer start.
    async fn sweep(&self) -> Result<(), String> {
        let me = self.me;
        let needed = self.recoveries().since(0).filter(|(group, state)| {
            state
                .result()
                .is_none_or(|it| it.founder.node() == me && !self.is_registered(*group, it.founder))
        });
        let needed: Vec<_> = needed.map(|(group, state)| (group, state.recovery)).collect();
        let context = self.deps.context.clone();
        let recoveries = Arc::clone(&self.catalogue.recoveries);
        on_disk(move || {
            retained::sweep(&context, &recoveries.released, me)?;
            staging::sweep(&context, &needed)
        })
        .await
    }

    async fn advance(
        &self,
        partition: &RecoveringPartition<'_>,
        is_due: bool,
    ) -> Result<(), String> {
        let RecoveringPartition { group, state, .. } = *partition;
        // A lost leader cannot announce that it has stepped down.
        for node in self.recoveries().lost.keys() {
            self.deps.context.live.leaders.learn_withdrawal(group, *node);
        }
        for (&replica, stored) in &state.survivors {
            // A replica stays registered until it has stopped and its files are set aside.
            if replica.node() == self.me && stored.is_none() && !self.is_registered(group, replica)
            {
                let survey = self.survey(partition, replica).await?;
                self.deps
                    .store_step(RecoveryStep::Survey { group: group.raw(), replica, survey })
                    .await?;
                coverage_point!("recovery.surveyed");
            }
        }
        match state.source() {
            Source::Survivor(source) if is_due && source.node() == self.me => {
                self.reopen(partition, Some(source)).await
            }
            Source::Empty if is_due && self.leads_controller() => {
                self.reopen(partition, None).await
            }
            _ => Ok(()),
        }
    }

    fn leads_controller(&self) -> bool {
        self.deps.control.leader() == Some(self.me)
    }

    async fn survey(
        &self,
        partition: &RecoveringPartition<'_>,
        replica: ReplicaId,
    ) -> Result<Survey, String> {
        let group = partition.group;
        let deleted_before = partition.placement.start;
        let disk = Arc::clone(&self.deps.context.disk);
        let directory = retained::directory(&self.deps.context.settings.data_dir, replica);
        blocking(move || {
            if !disk.exists(&directory).map_err(|error| with_causes(&error))? {
                return Ok(Survey::default());
            }
            let mut survey = rebuild::survey(&directory, group, replica, deleted_before)?;
            if retained::is_incomplete(&*disk, &directory).map_err(|error| with_causes(&error))? {
                survey.damage.get_or_insert_with(|| "its last entries cannot be replayed".into());
            }
            Ok(survey)
        })
        .await
    }

    async fn reopen(
        &self,
        partition: &RecoveringPartition<'_>,
        source: Option<ReplicaId>,
    ) -> Result<(), String> {
        let staged =
            StagedReplica::new(&self.deps.context, partition.group, partition.state.recovery);
        let existing = staged.clone();
        let rebuilt = match on_disk(move || existing.sealed()).await? {
            Some(rebuilt) => rebuilt,
            None => self.rebuild(partition, source, staged).await?,
        };
        coverage_point!("recovery.sealed");
        let gap = rebuilt.gap.clone();
        self.deps.store_step(RecoveryStep::Reopen(rebuilt)).await?;
        coverage_point!("recovery.reopened");
        info!(self.deps.logger, "rebuilt a partition"; "partition" => self.catalogue.name_of(partition.group),
            "surviving_end" => gap.start.0, "next_offset" => gap.end.0);
        Ok(())
    }

    async fn rebuild(
        &self,
        partition: &RecoveringPartition<'_>,
        source: Option<ReplicaId>,
        staged: StagedReplica,
    ) -> Result<RebuiltPartition, String> {
        let frozen = self.describe(partition, source);
        let attempt = self.attempt;
        let unsealed = staged.clone();
        let building = async {
            let service_inputs = services::prepare(self.deps, &frozen).await?;
            let target = on_disk(move || unsealed.begin(attempt)).await?;
            rebuild::rebuild(self.deps, &frozen, &service_inputs, &target).await
        };
        let gap = building.await;
        let group = partition.group.raw();
        if gap.is_err()
            && !frozen.salvages
            && let Some(replica) = source
        {
            let survey = self.survey(partition, replica).await?;
            if survey.damage.is_some() {
                self.deps.store_step(RecoveryStep::Survey { group, replica, survey }).await?;
            }
        }
        let recovery = partition.state.recovery;
        let rebuilt = RebuiltPartition {
            group,
            recovery,
            node: self.me,
            source,
            term: frozen.term,
            gap: gap?,
        };
        coverage_point!("recovery.rebuilt-before-sealed");
        on_disk(move || staged.seal(attempt, rebuilt.clone()).map(|()| rebuilt)).await
    }

    fn describe(
        &self,
        partition: &RecoveringPartition<'_>,
        source: Option<ReplicaId>,
    ) -> FrozenPartition {
        let RecoveringPartition { group, name, topic, placement, state } = *partition;
        let data_dir = &self.deps.context.settings.data_dir;
        FrozenPartition {
            catalogue: Arc::clone(&self.catalogue),
            group,
            topic: name.clone(),
            partition: group.partition().map_or(0, |(_, number)| number),
            service: topic.internal().map(str::to_owned),
            deleted_before: placement.start,
            source: source.map(|replica| (replica, retained::directory(data_dir, replica))),
            salvages: source
                .and_then(|id| state.survey_of(id))
                .is_some_and(|it| it.damage.is_some()),
            known_end: state.known_end().max(placement.start),
            term: state.new_term(placement.term.max(self.catalogue.controller.term)),
        }
    }

    /// Ends the recovery once the services are settled, and no partition depends on the old replicas any more.
    async fn finish(&self, settled_recovery: &mut u32) -> Result<(), String> {
        if !self.recoveries().is_running() || !self.leads_controller() {
            return Ok(());
        }
        let recovery = self.recoveries().count;
        if *settled_recovery != recovery {
            services::finish(self.deps).await;
            *settled_recovery = recovery;
            coverage_point!("recovery.settled-before-finished");
        }
        if self.partitions().all(|it| self.is_replicated(&it)) {
            self.deps.store_step(RecoveryStep::Finish { recovery }).await?;
        }
        Ok(())
    }

    fn is_replicated(&self, partition: &RecoveringPartition<'_>) -> bool {
        let RecoveringPartition { group, topic, placement, .. } = *partition;
        let goal =
            self.catalogue.replica_goals().of_partition(group, topic, &self.catalogue.overrides);
        is_majority(placement.nodes_in(ReplicaState::Member).count(), goal)
    }
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    blocking(work).await.map_err(|error| with_causes(&error))
}
