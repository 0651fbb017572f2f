//! Changes the catalogue, regardless of which node leads the controller. All components of a node make their changes
//! through this module.

use super::calls::{PeerCalls, ReplicaControl};
use super::confirmations::CatalogueFreshnessChecker;
use crate::handle::PartitionHandle;
use crate::task::blocking_if_large;
use bytes::Bytes;
use duramen_api::cluster_observer::ClusterObserver;
use duramen_api::control::{
    Answered, Answering, ControlApi, ControlError, Joined, Joining, NodeJoinRequest,
};
use duramen_api::image::{ClusterImage, ImageChannel, Standing};
use duramen_api::live::LiveCluster;
use duramen_api::partition::{PartitionApi, PendingAck, ProduceError, ReadError};
use duramen_api::presence::{Connections, PresenceBoard};
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::planner::nodes_to_avoid;
use duramen_metadata::cluster::view::ClusterSnapshot;
use duramen_metadata::cluster::{
    AccessChange, Catalogue, CatalogueLogReplayer, CatalogueRecord, Command,
    ForwardedCommandResponse, NodeState, OnBehalf, Outcome, QuotaChange, Rejection, UserChange,
    controller_members,
};
use duramen_model::{Clock, GroupId, NodeId, Offset, Record, with_causes};
use parking_lot::Mutex;
use slog::{Logger, debug, warn};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, watch};

/// The maximum number of catalogue changes that a node may have in progress.
const IN_FLIGHT_MAX: usize = 1_000;
/// The maximum number of results of applied catalogue commands that are kept for their callers to collect.
const OUTCOMES_MAX: usize = 4_096;
/// The longest delay before a request to the controller's leader is repeated.
pub(super) const RETRY_DELAY_MAX: Duration = Duration::from_millis(100);
/// The delay before retrying a catalogue change that failed because the controller was unavailable.
const RETRY_AFTER: Duration = Duration::from_millis(250);

pub(super) type CommandApplyResult = Result<Outcome, Rejection>;

/// A handle for reading and changing the catalogue. It is cheap to clone, and can be used on any thread that has a
/// tokio runtime.
#[derive(Clone)]
pub struct Control(Arc<ControllerHandleState>);

/// The dependencies of a [`Control`].
#[derive(Debug)]
pub struct ControlParts {
    pub live: Arc<LiveCluster>,
    /// The liveness of the nodes according to gossip.
    pub presence: PresenceBoard,
    /// The client for calls to other nodes.
    pub calls: Arc<dyn PeerCalls>,
    /// Sends requests to the Raft replicas on this node.
    pub acts: Arc<dyn ReplicaControl>,
    /// The clock for timestamps and timeouts.
    pub clock: Arc<dyn Clock>,
    pub logger: Logger,
}

struct ControllerHandleState {
    parts: ControlParts,
    /// The reference is weak, because the replicators hold the controller.
    connections: OnceLock<Weak<dyn Connections>>,
    /// This node's replica of the controller's Raft group, once it exists.
    replica: watch::Sender<Option<PartitionHandle>>,
    /// Whether this node has caught up, or was removed. The lock is held while an image is published.
    progress: Mutex<StartupProgress>,
    /// The offset after the last record of the controller's log that was applied to the catalogue.
    applied: watch::Sender<Offset>,
    /// The offset after the last change that resolved before this node had applied it.
    unapplied_change_end: AtomicU64,
    outcomes: Mutex<BTreeMap<Offset, CommandApplyResult>>,
    /// Whether the file system of the data directory ignores the case of names.
    disk_ignores_case: AtomicBool,
    /// The reason why this node stopped applying the controller's log, or `None` if it has not stopped.
    halt_reason: Mutex<Option<String>>,
    in_flight_permits: Semaphore,
    confirmations: CatalogueFreshnessChecker,
}

#[derive(Default)]
struct StartupProgress {
    /// Whether this node has applied all records that were committed before it started, even if there were none.
    has_caught_up: bool,
    /// Whether another node has reported that this node was removed from the cluster.
    is_removed: bool,
}

impl fmt::Debug for Control {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let applied = *self.0.applied.borrow();
        write!(f, "Control(node {:?}, applied {applied})", self.node())
    }
}

pub(super) fn unavailable(message: impl Into<String>) -> ControlError {
    ControlError::Unavailable { message: message.into(), retry_after: RETRY_AFTER }
}

impl Control {
    /// Creates the handle of a node that is not a member yet. Its catalogue is empty.
    pub fn new(parts: ControlParts) -> Self {
        Self(Arc::new(ControllerHandleState {
            parts,
            connections: OnceLock::new(),
            replica: watch::channel(None).0,
            progress: Mutex::default(),
            applied: watch::channel(Offset(0)).0,
            unapplied_change_end: AtomicU64::default(),
            outcomes: Mutex::default(),
            disk_ignores_case: AtomicBool::new(false),
            halt_reason: Mutex::default(),
            in_flight_permits: Semaphore::new(IN_FLIGHT_MAX),
            confirmations: CatalogueFreshnessChecker::default(),
        }))
    }

    /// Sets the node's id and its replica of the controller's Raft group.
    pub fn open(&self, node: NodeId, group: PartitionHandle) {
        self.0.replica.send_replace(Some(group));
        self.update_image(|image, _| image.node = Some(node));
    }

    /// Sets the state of the attempt to join a cluster; `None` if there is none.
    pub(super) fn set_join_state(&self, joining: Option<Joining>) {
        self.update_image(|image, _| {
            image.standing = joining.map_or(Standing::Loading, Standing::Joining)
        });
    }

    /// Changes the image, derives what follows from the change, and publishes the result.
    fn update_image(&self, change: impl FnOnce(&mut ClusterImage, &mut StartupProgress)) {
        let live = &self.0.parts.live;
        let mut progress = self.0.progress.lock();
        let mut image = ClusterImage::clone(&live.image.now());
        change(&mut image, &mut progress);
        if progress.has_caught_up && image.is_founded() {
            image.standing = Standing::Loaded;
        }
        let is_member = |me: &NodeId| image.node_state(*me) != NodeState::Removed;
        if let Some(me) = image.node.filter(|me| progress.is_removed && is_member(me)) {
            let mut catalogue = Catalogue::clone(image.with_hidden());
            catalogue.nodes.entry(me).and_modify(|node| node.state = NodeState::Removed);
            image.set_catalogue(Arc::new(catalogue));
        }
        // Subscribers must find these in effect.
        live.time.follow(&image, image.node, progress.has_caught_up);
        live.copies.limiter().set_rate(image.copy_bytes_per_second);
        live.conditions.set_maintenance(&image.overrides.maintenance().keys().copied().collect());
        live.image.update(|published| *published = image);
    }

    /// Waits until this node has applied all catalogue changes that were committed before the call. It requests the
    /// commit position from the controller's leader, and keeps retrying while there is no leader, or while a
    /// restarted replay has not passed the record at which it halted.
    pub(super) async fn catch_up(self) {
        let group = self.group().await;
        let replica_state =
            || (group.state().0, group.readable().is_ok(), group.published().replica().leader);
        loop {
            let before = replica_state();
            if self.try_catch_up().await.is_ok() {
                return self.update_image(|_, progress| progress.has_caught_up = true);
            }
            let changed = group.wait_until(|| replica_state() != before);
            let _ = tokio::time::timeout(RETRY_DELAY_MAX, changed).await;
        }
    }

    /// Makes one attempt to bring this node's catalogue up to date. Fails with [`ControlError::Unavailable`] if the
    /// controller has no leader.
    pub(super) async fn try_catch_up(&self) -> Result<(), ControlError> {
        let end = self.group().await.read_index().await;
        let end = end.map_err(|error| unavailable(with_causes(&error)))?;
        self.wait_for_applied_offset(end).await
    }

    pub fn parts(&self) -> &ControlParts {
        &self.0.parts
    }

    /// Waits for this node's replica of the controller's Raft group.
    pub(super) async fn group(&self) -> PartitionHandle {
        let mut replica = self.0.replica.subscribe();
        // The channel stays open, because `self` holds the sender.
        let known = replica.wait_for(Option::is_some).await;
        let known = known.ok().and_then(|known| known.clone());
        known.expect("the wait returns only once the replica is set")
    }

    /// Whether another node has reported that this node was removed from the cluster.
    pub(super) fn is_removed(&self) -> bool {
        self.0.progress.lock().is_removed
    }

    pub fn set_disk_ignores_case(&self, ignores_case: bool) {
        self.0.disk_ignores_case.store(ignores_case, Ordering::Relaxed);
    }

    pub(super) fn disk_ignores_case(&self) -> bool {
        self.0.disk_ignores_case.load(Ordering::Relaxed)
    }

    /// Whether this node is the controller's leader.
    pub fn leads(&self) -> bool {
        let known = self.0.parts.live.leaders.of(GroupId::CONTROLLER);
        known.is_some_and(|known| known.led_here.is_some())
    }

    /// Returns a receiver that tracks the offset after the last record applied to the catalogue.
    pub fn applied(&self) -> watch::Receiver<Offset> {
        self.0.applied.subscribe()
    }

    /// Publishes the replayed catalogue and the outcomes of the commands just applied. The outcomes are stored first,
    /// because callers look them up as soon as the `applied` offset changes.
    pub(super) fn publish(
        &self,
        replay: &CatalogueLogReplayer,
        catalogue: Option<Arc<Catalogue>>,
        outcomes: Vec<(Offset, CommandApplyResult)>,
    ) {
        let mut kept = self.0.outcomes.lock();
        kept.extend(outcomes);
        while kept.len() > OUTCOMES_MAX {
            kept.pop_first();
        }
        drop(kept);
        // Never publish an older catalogue. After a restart, the actor replays the log from its beginning.
        if replay.next() < *self.0.applied.borrow() {
            return;
        }
        // A replay that began in the middle of the log has applied nothing until it reaches a snapshot.
        let Some(catalogue) = catalogue else { return };
        self.update_image(|image, _| image.set_catalogue(catalogue));
        *self.0.halt_reason.lock() = None;
        self.0.applied.send_replace(replay.next());
    }

    /// Records why this node has stopped applying the controller's log.
    pub(super) fn halt(&self, reason: String) {
        *self.0.halt_reason.lock() = Some(reason);
        self.0.applied.send_modify(|_| {});
    }

    pub(super) fn read_failed(&self, error: &ReadError) {
        debug!(self.0.parts.logger, "the catalogue's log cannot be read"; "error" => %error);
    }

    /// Proposes a record with a snapshot of the whole catalogue, without waiting for the result. The snapshot is valid
    /// only at the offset for which it was made. If it is lost or lands at another offset, a new one is proposed later.
    pub(super) fn propose_snapshot(&self, record: Bytes) {
        let Some(handle) = self.0.replica.borrow().clone() else { return };
        let bytes = record.len();
        let record = Record::of_value(record, self.0.parts.clock.wall());
        match handle.propose_compressed(&record) {
            Ok(_) => {}
            Err(error @ ProduceError::TooLarge { .. }) => {
                warn!(self.0.parts.logger, "the catalogue is too large for a snapshot, so the \
                    controller's log is not truncated: raise log.record_bytes_max, and \
                    log.batch_bytes_max with it, on all nodes"; "bytes" => bytes, "error" => %error);
            }
            Err(error) => {
                debug!(self.0.parts.logger, "failed to snapshot the catalogue";
                    "error" => %error);
            }
        }
    }

    fn propose(&self, records: Vec<Bytes>) -> Result<PendingAck, ControlError> {
        let Some(handle) = self.0.replica.borrow().clone() else {
            return Err(unavailable("this node has no replica of the controller's group yet"));
        };
        let now = self.0.parts.clock.wall();
        let records = records.into_iter().map(|bytes| Record::of_value(bytes, now)).collect();
        handle.propose_records(records).map_err(not_proposed)
    }

    /// Proposes `commands` to the controller in order, and waits until this node has applied them to its catalogue.
    ///
    /// # Errors
    /// [`ControlError::Unavailable`] if nothing was changed. After any other error, the outcome is unknown.
    pub(super) async fn change_all(
        &self,
        by: Option<OnBehalf>,
        mut commands: Vec<Command>,
    ) -> Result<Vec<ForwardedCommandResponse>, ControlError> {
        let catalogue = self.catalogue();
        for command in &mut commands {
            if let Command::DeleteTopicById { at, .. } | Command::UndeleteTopic { at, .. } = command
            {
                *at = self.0.parts.clock.wall();
            }
        }
        if catalogue.is_founded() {
            commands.iter().try_for_each(|command| catalogue.check_protocol(command))?;
            commands.iter().try_for_each(|command| self.check_case_conflict(command))?;
            commands.iter().try_for_each(|command| catalogue.check_copies_min(command))?;
            // Applying checks this again. Clients retry in loops, so keep what is bound to fail out of the log.
            commands.iter().try_for_each(|command| catalogue.check_limits(command))?;
        }
        let snapshot = self.snapshot(&catalogue);
        let never_replicated = self.never_replicated_nodes();
        for command in &commands {
            let absent = || nodes_to_avoid(&catalogue, &snapshot, command, &never_replicated);
            snapshot.check_replica_memory(&self.catalogue_with_hidden(), command, absent)?;
        }
        let acls = commands.iter().map(acl_count).sum();
        let records = commands.into_iter().map(move |command| {
            let absent = nodes_to_avoid(&catalogue, &snapshot, &command, &never_replicated);
            CatalogueRecord::Command { command, absent, by: by.clone() }.encode()
        });
        let records: Vec<Bytes> = blocking_if_large(acls, move || records.collect()).await;
        self.commit(records).await
    }

    /// Proposes encoded records to the controller, and waits until this node has applied them to its catalogue.
    pub(super) async fn commit(
        &self,
        records: Vec<Bytes>,
    ) -> Result<Vec<ForwardedCommandResponse>, ControlError> {
        let count = records.len() as u64;
        let ack = self.propose(records)?.await.map_err(not_proposed)?;
        self.wait_for_applied_offset(ack.base_offset.plus(count)).await?;
        let outcomes = self.0.outcomes.lock();
        (0..count)
            .map(|place| {
                let offset = ack.base_offset.plus(place);
                let outcome =
                    outcomes.get(&offset).cloned().ok_or_else(|| ControlError::Unknown {
                        message:
                            "the change is stored, but its result is no longer known: check `duramen \
                              cluster status`"
                                .into(),
                    })?;
                Ok(ForwardedCommandResponse { offset, outcome })
            })
            .collect()
    }

    /// Lets the controller see this node's connections, which reveal a lost node sooner than gossip does.
    pub fn use_connections(&self, connections: Weak<dyn Connections>) {
        self.0.connections.get_or_init(|| connections);
    }

    /// Returns what each member of `catalogue` and its replicas can do now.
    pub(super) fn snapshot(&self, catalogue: &Catalogue) -> ClusterSnapshot {
        let connections = self.0.connections.get().and_then(Weak::upgrade);
        let observer = ClusterObserver {
            catalogue,
            me: self.node(),
            gossip: self.0.parts.presence.now(),
            connections: connections.as_deref(),
            reports: &self.0.parts.live.conditions,
        };
        observer.snapshot()
    }

    /// Returns the nodes that should be in the controller's Raft group but have never stored one of its entries. This
    /// includes nodes that are not learners yet. Gossip may report such a node as alive although Raft cannot reach it,
    /// for example if its `--peer-addr` is wrong.
    ///
    /// A new leader does not know what the learners have stored, so it lists each of them until that learner responds.
    fn never_replicated_nodes(&self) -> Vec<NodeId> {
        let known = self.0.parts.live.leaders.of(GroupId::CONTROLLER);
        let Some(members) = known.and_then(|known| known.led_here) else { return Vec::new() };
        let progress = self.status().map(|status| status.replicas).unwrap_or_default();
        let storing = progress
            .iter()
            .filter(|follower| follower.matched.0 > 0)
            .map(|follower| &follower.replica);
        let replicated = members.voters.iter().chain(&members.outgoing).chain(storing);
        let replicated: Vec<_> = replicated.map(|replica| replica.node()).collect();
        let nodes = controller_members(&self.catalogue()).into_iter().map(|replica| replica.node());
        nodes.filter(|node| !replicated.contains(node)).collect()
    }

    pub(super) async fn wait_for_applied_offset(&self, end: Offset) -> Result<(), ControlError> {
        let mut applied = self.0.applied.subscribe();
        let is_over = |applied: &Offset| *applied >= end || self.0.halt_reason.lock().is_some();
        let applied = applied.wait_for(is_over).await.map(|applied| *applied);
        if applied.is_ok_and(|applied| applied >= end) {
            return Ok(());
        }
        let reason = self.0.halt_reason.lock().clone().unwrap_or_default();
        Err(ControlError::Unknown {
            message: format!("the change is stored but not applied on this node: {reason}"),
        })
    }

    /// Records that a change resolves although this node has not applied the controller's log up to `end`.
    pub(super) fn record_unapplied_change(&self, end: Offset) {
        debug!(self.0.parts.logger, "a change is not applied here yet");
        self.0.unapplied_change_end.fetch_max(end.0, Ordering::Relaxed);
    }

    pub(super) fn admit(&self) -> Result<SemaphorePermit<'_>, ControlError> {
        if let Some(reason) = self.0.halt_reason.lock().clone() {
            return Err(unavailable(reason));
        }
        self.0.in_flight_permits.try_acquire().map_err(|_| {
            unavailable(format!("{IN_FLIGHT_MAX} changes are already in progress on this node"))
        })
    }
}

/// Returns the number of ACLs in a command, which determines the cost of encoding it.
pub(super) fn acl_count(command: &Command) -> usize {
    match command {
        Command::Access(
            AccessChange::Add(policy) | AccessChange::Remove(policy) | AccessChange::Load(policy),
        ) => policy.count(),
        _ => 0,
    }
}

fn not_proposed(error: ProduceError) -> ControlError {
    let message = with_causes(&error);
    if error.is_definite() {
        let retry_after = error.retry_after().unwrap_or(RETRY_AFTER);
        ControlError::Unavailable { message, retry_after }
    } else {
        ControlError::Unknown { message }
    }
}

impl ControlApi for Control {
    fn images(&self) -> &ImageChannel {
        &self.0.parts.live.image
    }

    fn leader(&self) -> Option<NodeId> {
        let known = self.0.parts.live.leaders.of(GroupId::CONTROLLER);
        known.and_then(|known| known.leader).map(|leader| leader.node())
    }

    fn status(&self) -> Option<duramen_api::partition::PartitionStatus> {
        self.0.replica.borrow().as_ref().map(PartitionHandle::describe)
    }

    fn change_for(&self, by: Option<OnBehalf>, command: Command) -> Answering<Outcome> {
        let control = self.clone();
        let record = CatalogueRecord::Command { command, absent: Vec::new(), by };
        Box::pin(async move { control.change_anywhere(record).await })
    }

    fn has_applied_own_changes(&self) -> bool {
        self.0.applied.borrow().0 >= self.0.unapplied_change_end.load(Ordering::Relaxed)
    }

    fn change_users(&self, by: Option<OnBehalf>, change: UserChange) -> Answering<Outcome> {
        let control = self.clone();
        Box::pin(
            async move { control.change_anywhere(CatalogueRecord::Users { change, by }).await },
        )
    }

    fn change_quota(&self, by: Option<OnBehalf>, change: QuotaChange) -> Answering<Outcome> {
        let control = self.clone();
        let record = CatalogueRecord::Quota { change, by };
        Box::pin(async move { control.change_anywhere(record).await })
    }

    fn change_option(&self, by: Option<OnBehalf>, change: OptionChange) -> Answering<Outcome> {
        let control = self.clone();
        let record = CatalogueRecord::Options { change, by };
        Box::pin(async move { control.change_anywhere(record).await })
    }

    fn confirm(&self) -> Answering<()> {
        let control = self.clone();
        Box::pin(self.0.confirmations.join(async move { control.try_catch_up().await }))
    }

    fn change_here(&self, command: Bytes) -> Answering<Answered<Bytes>> {
        let control = self.clone();
        Box::pin(async move { control.change_as_leader(command).await })
    }

    fn join_here(&self, request: NodeJoinRequest) -> Answering<Answered<Joined>> {
        let control = self.clone();
        Box::pin(async move { control.join_as_leader(request).await })
    }

    fn mark_given_up(&self) {
        self.update_image(|image, _| image.is_reported_lost = true);
    }

    fn told_of_removal(&self) {
        self.update_image(|_, progress| progress.is_removed = true);
    }
}
