//! The node's side of a backup. The node retains its records, reports the end offsets of the partitions that it leads,
//! and serves reads up to those offsets. The client, `crate`, decides the order of the steps.

mod cut_history;
mod disk_call;
mod last_backup;
mod restores;

pub use last_backup::LastBackupTimeFile;
pub use restores::TopicRestoreService;

use bytes::Bytes;
use cut_history::BackupCutHistory;
use disk_call::DiskCallSlot;
use duramen_actors::handle::PartitionHandle;
use duramen_actors::log::Work;
use duramen_actors::log::history::{RetentionHoldCounter, RetentionHoldGuard};
use duramen_actors::partition::ack_hold::AckHold;
use duramen_admin::backup::{BackupApi, BackupRetentionGuard};
use duramen_api::confirm::confirm_leadership;
use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_api::partition::PartitionApi;
use duramen_api::schemas;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_hooks::knob;
use duramen_log::disk::Disk;
use duramen_metadata::cluster::{Catalogue, CatalogueRecord};
use duramen_model::{GroupId, Offset, Timestamp, TopicId, with_causes};
use duramen_runtime::replicas::partition::SharedReplicaDeps;
use duramen_runtime::replicas::topics::NodeTopicService;
use duramen_runtime::transactions::coordinator::LocalTransactionCoordinators;
use duramen_runtime::transactions::pause::CommitPauseGuard;
use futures_util::future::{BoxFuture, join};
use futures_util::stream::{FuturesUnordered, StreamExt};
use slog::{Logger, warn};
use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// The maximum time that a backup step waits for confirmation by a majority of a Raft group.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum time that a backup step waits for this node to save a file or measure its free space. A backup is valid
/// without either, so one node's stalled disk must not fail it.
const DISK_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum time for which a backup may delay acknowledgements. It needs up to three round trips.
const ACK_DELAY_MAX: Duration = Duration::from_secs(5);
/// The approximate size of one read response.
const READ_BYTES: usize = 1 << 20;
/// The time for which a backup still counts as running after its last read, because the backup command may still be
/// writing the records to this node's disk.
const ACTIVE_AFTER_READ: Duration = Duration::from_secs(1);

/// Serves the backup requests of one node. Cheap to clone.
#[derive(Clone)]
pub struct BackupRequestHandler(Arc<BackupRequestHandlerInner>);

struct BackupRequestHandlerInner {
    topics: NodeTopicService,
    transactions: LocalTransactionCoordinators,
    holds: RetentionHoldCounter,
    ack_hold: Arc<AckHold>,
    last: Arc<LastBackupTimeFile>,
    cut_history: BackupCutHistory,
    save_slot: DiskCallSlot,
    /// Separate from `save_slot`, because a disk whose syncs hang can usually still report its free space.
    free_space_slot: DiskCallSlot,
    access: pb::AccessSetting,
    retention_age: Option<Duration>,
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// The free disk space below which appends are rejected.
    reserve_bytes: u64,
    logger: Logger,
}

impl fmt::Debug for BackupRequestHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BackupRequestHandler")
    }
}

impl BackupRequestHandler {
    pub fn new(
        SharedReplicaDeps { settings, disk, history, ack_hold, .. }: &SharedReplicaDeps,
        topics: NodeTopicService,
        transactions: LocalTransactionCoordinators,
        last: Arc<LastBackupTimeFile>,
        logger: Logger,
    ) -> Self {
        Self(Arc::new(BackupRequestHandlerInner {
            topics,
            transactions,
            holds: history.backup_holds.clone(),
            ack_hold: Arc::clone(ack_hold),
            last,
            cut_history: BackupCutHistory::default(),
            save_slot: DiskCallSlot::default(),
            free_space_slot: DiskCallSlot::default(),
            access: match settings.access.policy_file {
                _ if duramen_runtime::security::is_enabled(settings) => pb::AccessSetting::Enabled,
                Some(_) => pb::AccessSetting::Files,
                None => pb::AccessSetting::None,
            },
            retention_age: settings.log.retention_age,
            disk: Arc::clone(disk),
            directory: settings.data_dir.clone(),
            reserve_bytes: settings.log.reserve_free_bytes.bytes(),
            logger,
        }))
    }

    fn has_schemas(&self) -> bool {
        let catalogue = self.0.topics.control().catalogue();
        catalogue.topics.values().any(|topic| topic.internal() == Some(schemas::SERVICE))
    }

    /// Returns whether a backup does better without this node. It has nothing to contribute, and a request that hangs on
    /// its disk could keep it from pausing commits.
    fn is_stalled_follower(&self) -> bool {
        let live = &self.0.topics.groups.view.live;
        live.conditions.is_own_disk_stalled() && live.leaders.led_here().is_empty()
    }

    /// Returns the error for a failed read. On a stalled disk, once other nodes have taken over, its code makes the
    /// backup start over without this node, whereas `Unavailable` would make it repeat the read here.
    fn read_error(&self, error: impl Into<Refusal>) -> Refusal {
        if self.is_stalled_follower() {
            Refusal::not_found("its disk has stalled, and other nodes lead its partitions")
        } else {
            error.into()
        }
    }

    async fn free_bytes(&self) -> u64 {
        let node = Arc::clone(&self.0);
        // Ignore errors from the file system here, because appends will report them.
        let measure = move || node.disk.free_bytes(&node.directory).unwrap_or(u64::MAX);
        self.0.free_space_slot.run(DISK_TIMEOUT, measure).await.unwrap_or(u64::MAX)
    }

    /// Returns whether each partition that this node leads has a voter on another node that is fit to lead.
    fn can_others_lead(&self) -> bool {
        let view = &self.0.topics.groups.view;
        view.live.leaders.led_here().into_iter().all(|(group, known)| {
            let is_fit = |node| {
                Some(node) != view.control.node()
                    && view.is_there(node)
                    && view.live.conditions.of(node).why_not_leader(group).is_none()
            };
            let members = known.led_here.unwrap_or_default();
            group == GroupId::CONTROLLER || members.voters.iter().any(|voter| is_fit(voter.node()))
        })
    }

    /// Returns the free space below which the node resumes retention during a backup that starts with `free_bytes`.
    fn free_bytes_min(&self, free_bytes: u64) -> u64 {
        let reserve_bytes = self.0.reserve_bytes;
        let usual_bytes = reserve_bytes.saturating_mul(2);
        let led = self.0.topics.groups.view.live.leaders.led_here();
        if led.iter().all(|(group, _)| *group == GroupId::CONTROLLER) {
            return usual_bytes;
        }
        // The backup needs a partition's leader, so producers may use up half of the remaining room first.
        reserve_bytes.midpoint(free_bytes).clamp(reserve_bytes, usual_bytes)
    }

    /// Returns a snapshot of the catalogue that includes all changes acknowledged before this call.
    async fn catalogue(&self) -> Result<Bytes, &'static str> {
        let control = self.0.topics.control();
        let confirmed = ConfirmedCatalogue::read_within(control, MAJORITY_TIMEOUT)
            .await
            .map_err(|_| "the controller has no leader with a majority")?;
        let catalogue = Catalogue::clone(&confirmed);
        Ok(CatalogueRecord::Snapshot { catalogue, at: Offset(0) }.encode())
    }

    /// Returns the offset ranges to back up for the partitions of `topics` that this node leads. A partition is
    /// included only if a majority confirms this node's leadership.
    async fn cuts(&self, topics: &[u32]) -> Vec<pb::PartitionCut> {
        let topics: BTreeSet<u32> = topics.iter().copied().collect();
        let mut pending_cuts = FuturesUnordered::new();
        for (_, partition, local) in self.0.topics.partitions.all() {
            if let Some((topic, _)) = local.plan.group.partition()
                && topics.contains(&topic.0)
                && let Some(replica) = local.started()
            {
                pending_cuts.push(cut_of(topic, partition, replica.handle.with_deleted()));
            }
        }
        let mut cuts = Vec::new();
        let until = Instant::now() + MAJORITY_TIMEOUT;
        while let Ok(Some(cut)) = timeout_at(until, pending_cuts.next()).await {
            cuts.extend(cut);
        }
        cuts
    }

    async fn record_cut(&self, cut_id: u64) -> pb::NotedCuts {
        let node = Arc::clone(&self.0);
        let save = move || node.cut_history.record(&*node.disk, &node.directory, cut_id);
        let Ok((cuts, saved)) = self.0.save_slot.run(DISK_TIMEOUT, save).await else {
            warn!(self.0.logger, "saving the cut of a backup timed out: the backup compares all records \
                of the partitions that this node leads"; "timeout" => ?DISK_TIMEOUT);
            return pb::NotedCuts::default();
        };
        if let Err(error) = saved {
            warn!(self.0.logger, "the cut of a backup was not saved: after the next start, a backup \
                compares all records"; "error" => with_causes(&error));
        }
        cuts
    }

    async fn finish(&self, taken: Timestamp, location: u64) {
        let last = Arc::clone(&self.0.last);
        last.record(taken, location);
        match self.0.save_slot.run(DISK_TIMEOUT, move || last.save()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                warn!(self.0.logger, "the time of the last backup is lost at the next start";
                    "error" => with_causes(&error));
            }
            Err(_) => {
                warn!(self.0.logger, "saving the time of the last backup timed out";
                    "timeout" => ?DISK_TIMEOUT);
            }
        }
    }

    async fn read_cut(&self, request: &pb::ReadCutRequest) -> Result<pb::FetchResponse, Refusal> {
        let cut = request.cut.as_ref().ok_or_else(|| Refusal::invalid("the cut is missing"))?;
        let local = self.0.topics.partitions.local(&request.topic, cut.partition);
        let is_same =
            |group: GroupId| group.partition().is_some_and(|(id, _)| id.0 == cut.topic_id);
        let local = local.filter(|local| is_same(local.plan.group));
        let started = local.as_ref().and_then(|local| local.started());
        let started = started
            .ok_or_else(|| Refusal::not_found("the topic was deleted, or its replica has moved"))?;
        started.plan.io_pool.background().note(Work::Backup, Duration::ZERO, ACTIVE_AFTER_READ);
        let replica = started.handle.with_deleted();
        let from = Offset(request.from);
        let end = Offset(cut.end);
        let behind = || Refusal::unavailable("the replica does not have all records of the cut");
        if replica.high_watermark() < end {
            return Err(behind());
        }
        let open = cut.open.iter().map(|open| (open.producer_id, Offset(open.first_offset)));
        let open: Vec<_> = open.collect();
        let read_bytes = knob!("backup.read-bytes", READ_BYTES, [16 << 10]);
        let max_bytes = if from.next() == end { 1 } else { read_bytes };
        let read = replica.read_at_cut(from, end, &open, max_bytes).await;
        let chunk = read.map_err(|error| self.read_error(error))?;
        // Fail if compaction has advanced past the backup's end offset. This can happen if the node resumed retention,
        // for example for lack of space, or installed a snapshot. The check follows the read to cover a concurrent run.
        if replica.compacted_offset().0 > cut.compacted.max(cut.stable) {
            return Err(Refusal::not_found("the partition was compacted beyond the cut"));
        }
        if chunk.next <= from {
            return Err(behind());
        }
        Ok(pb::FetchResponse {
            base_offset: chunk.base.min(from).0,
            next_offset: chunk.next.0,
            high_watermark: end.0,
            batches: chunk.batches,
            topic_id: cut.topic_id,
            ..Default::default()
        })
    }
}

/// Returns the offsets up to which this partition is backed up. Returns `None` if the replica is not the leader, or
/// does not know its start offset yet.
async fn cut_of(
    topic: TopicId,
    partition: u32,
    replica: PartitionHandle,
) -> Option<pb::PartitionCut> {
    let confirmed = confirm_leadership(&replica, replica.leads()?).await.ok()?;
    // Read the end offset before the open transactions. A transaction that ends between the two reads cannot add
    // records to the backup: commits are paused, so it must have been aborted.
    let end = Some(replica.high_watermark()).filter(|end| *end >= confirmed)?;
    let open = replica.open_transactions().into_iter().filter(|open| open.first_offset < end);
    let open: Vec<_> = open
        .map(|it| pb::OpenAtCut { producer_id: it.producer_id, first_offset: it.first_offset.0 })
        .collect();
    Some(pb::PartitionCut {
        topic_id: topic.0,
        partition,
        start: replica.known_start().ok()?.min(end).0,
        end: end.0,
        stable: open.first().map_or(end.0, |first| first.first_offset),
        compacted: replica.compacted_offset().0,
        size_bytes: replica.describe().size_bytes,
        open,
    })
}

impl BackupApi for BackupRequestHandler {
    fn hold(&self) -> Box<dyn BackupRetentionGuard> {
        Box::new(NodeBackupSession {
            node: self.clone(),
            _records: self.0.holds.acquire(),
            pause: None,
            ack_release: None,
            free_bytes_min: None,
        })
    }

    fn age_ms(&self) -> Option<u64> {
        self.0.last.age_ms()
    }

    fn read<'a>(
        &'a self,
        request: &'a pb::ReadCutRequest,
    ) -> BoxFuture<'a, Result<pb::FetchResponse, Refusal>> {
        Box::pin(self.read_cut(request))
    }
}

struct NodeBackupSession {
    node: BackupRequestHandler,
    _records: RetentionHoldGuard,
    pause: Option<CommitPauseGuard>,
    /// Ends the delay of acknowledgements, when it is used or dropped. It is closed once the delay has expired.
    ack_release: Option<oneshot::Sender<()>>,
    /// The free disk space below which the hold ends. The first check sets it.
    free_bytes_min: Option<u64>,
}

impl NodeBackupSession {
    /// Fails if the disk is nearly full, which ends the hold. The first check instead returns a reason to leave the node
    /// out, if it leads no partition, or is full and can hand them over. The backup command would ignore such a reason
    /// later, and keep the hold.
    async fn check_disk(&mut self) -> Result<Option<&'static str>, Refusal> {
        let free = self.node.free_bytes().await;
        let is_first = self.free_bytes_min.is_none();
        if free >= *self.free_bytes_min.get_or_insert_with(|| self.node.free_bytes_min(free)) {
            return Ok(None);
        }
        if is_first && self.node.can_others_lead() {
            return Ok(Some("its disk is nearly full: free some space on it"));
        }
        Err(Refusal::failed_precondition(format!(
            "the node's disk has {free} bytes free, less than twice log.reserve_free_bytes, so \
             retention cannot wait for a backup: free some space on it"
        )))
    }

    #[allow(clippy::disallowed_methods, reason = "only ends one delay, in five seconds at most")]
    fn delay_acks(&mut self) {
        let guard = self.node.0.ack_hold.begin();
        let (release, mut released) = oneshot::channel();
        tokio::spawn(async move {
            let _ = timeout_at(Instant::now() + ACK_DELAY_MAX, &mut released).await;
            // An open channel must prove that nothing has been acknowledged.
            drop(released);
            drop(guard);
        });
        self.ack_release = Some(release);
    }

    /// Performs one step of choosing a backup's end offsets, such as pausing transaction commits. After an error, the
    /// backup command must start again from the first step.
    async fn run_cut_step(
        &mut self,
        step: pb::HoldStep,
        request: &pb::HoldRequest,
    ) -> Result<pb::HoldResponse, &'static str> {
        let mut response = pb::HoldResponse::default();
        match step {
            pb::HoldStep::Catalogue => response.catalogue = self.node.catalogue().await?,
            pb::HoldStep::Pause => {
                self.pause = None;
                let pause = self.pause.insert(self.node.0.transactions.pause().await?);
                response.coordinators = pause.coordinators.iter().map(|led| led.2).collect();
            }
            pb::HoldStep::Ends if request.stuck_commits => {
                let stuck = self.node.0.transactions.stuck_commits();
                (response.cuts, response.stuck_commits) =
                    join(self.node.cuts(&request.topics), stuck).await;
            }
            pb::HoldStep::Ends => response.cuts = self.node.cuts(&request.topics).await,
            pb::HoldStep::Check if request.delays_acks == Some(true) => self.delay_acks(),
            pb::HoldStep::Check if request.delays_acks == Some(false) => {
                let released = self.ack_release.take().and_then(|release| release.send(()).ok());
                released.ok_or("the cut took longer than acknowledgements wait: five seconds")?;
            }
            pb::HoldStep::Check if request.cut_id != 0 => {
                response.noted_cuts = Some(self.node.record_cut(request.cut_id).await);
            }
            pb::HoldStep::Resume => {
                self.pause.take().ok_or("commits were not paused")?.end().await?
            }
            pb::HoldStep::Check if self.node.is_stalled_follower() => {
                return Err("its disk has stalled, and it leads no partition");
            }
            pb::HoldStep::Check | pb::HoldStep::Finish => {}
        }
        Ok(response)
    }
}

impl BackupRetentionGuard for NodeBackupSession {
    fn step(
        &mut self,
        request: pb::HoldRequest,
    ) -> BoxFuture<'_, Result<pb::HoldResponse, Refusal>> {
        Box::pin(async move {
            let step = pb::HoldStep::try_from(request.step);
            let step = step.map_err(|_| Refusal::invalid("this node does not know the step"))?;
            if !request.cuts_schemas_last && self.node.has_schemas() {
                return Err(Refusal::failed_precondition(
                    "the cluster has schemas, and this binary would back up records without \
                     theirs: upgrade it",
                ));
            }
            let mut skip_reason = None;
            match step {
                // Measuring the disk can take seconds, for which producers must not wait.
                pb::HoldStep::Check if request.delays_acks.is_some() => {}
                pb::HoldStep::Check => skip_reason = self.check_disk().await?,
                pb::HoldStep::Finish => {
                    self.node.finish(Timestamp(request.taken_ms), request.location).await;
                }
                _ => {}
            }
            let again =
                |reason: &str| pb::HoldResponse { again: reason.into(), ..Default::default() };
            let mut response = match skip_reason {
                Some(reason) => again(reason),
                None => self.run_cut_step(step, &request).await.unwrap_or_else(again),
            };
            let control = self.node.0.topics.control();
            response.cluster_id.clone_from(&control.catalogue().cluster_id);
            response.node = control.node().map_or(0, |node| node.0);
            response.access_setting = self.node.0.access.into();
            response.retention_age_ms = self.node.0.retention_age.map(|age| age.as_millis() as u64);
            response.knows_location = self.node.0.last.knows_location(request.location);
            Ok(response)
        })
    }
}
