//! Changes the catalogue, regardless of which node leads the controller. All components of a node make their changes
//! through this module.

use super::calls::{PeerCalls, ReplicaControl};
use super::confirmations::CatalogueFreshnessChecker;
use crate::actors::handle::PartitionHandle;
use crate::actors::task::blocking_if_large;
use bytes::Bytes;
use duramen_api::cluster_observer::ClusterObserver;
use duramen_api::control::{
    Answered, Answering, ControlApi, ControlError, Joined, Joining, NodeJoinRequest,
};
use duramen_api::leadership::Leadership;
use duramen_api::partition::{PartitionApi, PendingAck, ProduceError, ReadError};
use duramen_api::presence::{Connections, PresenceBoard};
use duramen_metadata::cluster::options::{ControllerRecord, OptionChange};
use duramen_metadata::cluster::planner::nodes_to_avoid;
use duramen_metadata::cluster::view::ClusterSnapshot;
use duramen_metadata::cluster::{
    AccessChange, Catalogue, CatalogueLogReplayer, CatalogueRecord, Command,
    ForwardedCommandResponse, NodeState, OnBehalf, Outcome, QuotaChange, Rejection, UserChange,
    Users, controller_members,
};
use duramen_model::{Clock, GroupId, NodeId, Offset, Record, with_causes};
use parking_lot::Mutex;
use slog::{Logger, debug, warn};
use std::borrow::Cow;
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
    /// The known leaders of all Raft groups.
    pub leadership: Arc<Leadership>,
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
    /// This node's id and its replica of the controller's Raft group, once the replica exists.
    replica: watch::Sender<Option<(NodeId, PartitionHandle)>>,
    /// The catalogue including the topics that are being restored. Clients see `catalogue`, which omits them.
    with_restoring: watch::Sender<Arc<Catalogue>>,
    catalogue: watch::Sender<Arc<Catalogue>>,
    users: Mutex<Arc<Users>>,
    /// The offset after the last record of the controller's log that was applied to the catalogue.
    applied: watch::Sender<Offset>,
    /// The offset after the last change that resolved before this node had applied it.
    unapplied_change_end: AtomicU64,
    outcomes: Mutex<BTreeMap<Offset, CommandApplyResult>>,
    /// Whether this node has applied all catalogue changes that were committed before the node started.
    is_current: AtomicBool,
    /// Whether another node has reported that this node was removed from the cluster.
    is_removed: AtomicBool,
    /// Whether another node has reported that a recovery has given this node up.
    is_given_up: AtomicBool,
    /// Whether the file system of the data directory ignores the case of names.
    disk_ignores_case: AtomicBool,
    /// The reason why this node stopped applying the controller's log, or `None` if it has not stopped.
    halt_reason: Mutex<Option<String>>,
    in_flight_permits: Semaphore,
    confirmations: CatalogueFreshnessChecker,
    join_state: Mutex<Option<Joining>>,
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
            with_restoring: watch::channel(Arc::default()).0,
            catalogue: watch::channel(Arc::default()).0,
            users: Mutex::default(),
            applied: watch::channel(Offset(0)).0,
            unapplied_change_end: AtomicU64::default(),
            outcomes: Mutex::default(),
            is_current: AtomicBool::default(),
            is_removed: AtomicBool::new(false),
            is_given_up: AtomicBool::new(false),
            disk_ignores_case: AtomicBool::new(false),
            halt_reason: Mutex::default(),
            in_flight_permits: Semaphore::new(IN_FLIGHT_MAX),
            confirmations: CatalogueFreshnessChecker::default(),
            join_state: Mutex::default(),
        }))
    }

    /// Sets the node's id and its replica of the controller's Raft group.
    pub fn open(&self, node: NodeId, group: PartitionHandle) {
        self.0.replica.send_replace(Some((node, group)));
        self.0.catalogue.send_modify(|_| {});
    }

    /// Sets the state of the attempt to join a cluster; `None` if there is none.
    pub(super) fn set_join_state(&self, joining: Option<Joining>) {
        let is_joining = joining.is_some();
        let was_joining = std::mem::replace(&mut *self.0.join_state.lock(), joining).is_some();
        self.0.catalogue.send_if_modified(|_| is_joining != was_joining);
    }

    /// Waits until this node has applied all catalogue changes that were committed before the call. It requests the
    /// commit position from the controller's leader, and keeps retrying while there is no leader.
    pub(super) async fn catch_up(self) {
        let group = self.group().await;
        let replica_state =
            || (group.state().0, group.readable().is_ok(), group.published().replica().leader);
        loop {
            let before = replica_state();
            match self.try_catch_up().await {
                Ok(()) => {
                    self.0.is_current.store(true, Ordering::Release);
                    self.update_cluster_time(&self.catalogue());
                    self.0.with_restoring.send_modify(|_| {});
                    self.0.catalogue.send_modify(|_| {});
                    break;
                }
                Err(ControlError::Unavailable { .. }) => {
                    let changed = group.wait_until(|| replica_state() != before);
                    let _ = tokio::time::timeout(RETRY_DELAY_MAX, changed).await;
                }
                Err(_) => break,
            }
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
        known.expect("the wait returns only once the replica is set").1
    }

    /// Whether another node has reported that this node was removed from the cluster.
    pub(super) fn is_removed(&self) -> bool {
        self.0.is_removed.load(Ordering::Acquire)
    }

    pub(crate) fn set_disk_ignores_case(&self, ignores_case: bool) {
        self.0.disk_ignores_case.store(ignores_case, Ordering::Relaxed);
    }

    pub(super) fn disk_ignores_case(&self) -> bool {
        self.0.disk_ignores_case.load(Ordering::Relaxed)
    }

    /// Whether this node is the controller's leader.
    pub fn leads(&self) -> bool {
        let known = self.0.parts.leadership.of(GroupId::CONTROLLER);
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
        if let Some(catalogue) = catalogue {
            self.update_cluster_time(&catalogue);
            let has_other_users = self.users().generation != replay.users().generation;
            if has_other_users {
                let copy_rate = replay.users().options().copy_bytes_per_second;
                self.0.parts.leadership.copies().limiter().set_rate(copy_rate);
                let overrides = &replay.users().options().overrides;
                self.0.parts.leadership.conditions().set_overrides(overrides);
                *self.0.users.lock() = Arc::new(replay.users().clone());
            }
            self.update_catalogue(has_other_users, |known| {
                match self.with_own_removal(&catalogue) {
                    Cow::Borrowed(new) => {
                        (!std::ptr::eq(new, known)).then(|| Arc::clone(&catalogue))
                    }
                    Cow::Owned(new) => (new != *known).then(|| Arc::new(new)),
                }
            });
        }
        *self.0.halt_reason.lock() = None;
        self.0.applied.send_replace(replay.next());
    }

    fn update_cluster_time(&self, catalogue: &Catalogue) {
        self.0.parts.leadership.cluster_time().follow(catalogue, self.node(), self.is_current());
    }

    /// Calls `change` with the current catalogue, and publishes the new catalogue if it returns one.
    fn update_catalogue(
        &self,
        has_other_users: bool,
        change: impl FnOnce(&Catalogue) -> Option<Arc<Catalogue>>,
    ) {
        let is_news = self
            .0
            .with_restoring
            .send_if_modified(|known| change(known).map(|new| *known = new).is_some());
        self.0.catalogue.send_if_modified(|known| {
            if is_news {
                let all = self.catalogue_with_restoring();
                *known = all.without_restoring().map_or(all, Arc::new);
            }
            is_news || has_other_users
        });
    }

    /// Returns the catalogue, with this node marked as removed if a member has reported its removal.
    fn with_own_removal<'a>(&self, catalogue: &'a Catalogue) -> Cow<'a, Catalogue> {
        let mut updated = Cow::Borrowed(catalogue);
        if self.is_removed()
            && let Some(me) = self.node()
            && catalogue.nodes.get(&me).is_some_and(|node| node.state != NodeState::Removed)
            && let Some(node) = updated.to_mut().nodes.get_mut(&me)
        {
            node.state = NodeState::Removed;
        }
        updated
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
        let Some((_, handle)) = self.0.replica.borrow().clone() else { return };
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
        let Some((_, handle)) = self.0.replica.borrow().clone() else {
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
        commands: Vec<Command>,
    ) -> Result<Vec<ForwardedCommandResponse>, ControlError> {
        let catalogue = self.catalogue();
        if catalogue.is_founded() {
            commands.iter().try_for_each(|command| catalogue.check_protocol(command))?;
            commands.iter().try_for_each(|command| self.check_case_conflict(command))?;
            commands.iter().try_for_each(|command| catalogue.check_copies_min(command))?;
        }
        let snapshot = self.snapshot(&catalogue);
        let never_replicated = self.never_replicated_nodes();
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
    pub(crate) fn use_connections(&self, connections: Weak<dyn Connections>) {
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
            reports: self.0.parts.leadership.conditions(),
        };
        observer.snapshot()
    }

    /// Returns the nodes that should be in the controller's Raft group but have never stored one of its entries. This
    /// includes nodes that are not learners yet. Gossip may report such a node as alive although Raft cannot reach it,
    /// for example if its `--peer-addr` is wrong.
    ///
    /// A new leader does not know what the learners have stored, so it lists each of them until that learner responds.
    fn never_replicated_nodes(&self) -> Vec<NodeId> {
        let known = self.0.parts.leadership.of(GroupId::CONTROLLER);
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
    fn catalogue(&self) -> Arc<Catalogue> {
        self.0.catalogue.borrow().clone()
    }

    fn watch(&self) -> watch::Receiver<Arc<Catalogue>> {
        self.0.catalogue.subscribe()
    }

    fn catalogue_with_restoring(&self) -> Arc<Catalogue> {
        self.0.with_restoring.borrow().clone()
    }

    fn watch_with_restoring(&self) -> watch::Receiver<Arc<Catalogue>> {
        self.0.with_restoring.subscribe()
    }

    fn node(&self) -> Option<NodeId> {
        self.0.replica.borrow().as_ref().map(|(node, _)| *node)
    }

    fn joining(&self) -> Option<Joining> {
        self.0.join_state.lock().clone()
    }

    fn is_current(&self) -> bool {
        self.0.is_current.load(Ordering::Acquire)
    }

    fn leader(&self) -> Option<NodeId> {
        let known = self.0.parts.leadership.of(GroupId::CONTROLLER);
        known.and_then(|known| known.leader).map(|leader| leader.node())
    }

    fn status(&self) -> Option<duramen_api::partition::PartitionStatus> {
        self.0.replica.borrow().as_ref().map(|(_, group)| group.describe())
    }

    fn change_for(&self, by: Option<OnBehalf>, command: Command) -> Answering<Outcome> {
        let control = self.clone();
        let record = CatalogueRecord::Command { command, absent: Vec::new(), by };
        Box::pin(async move { control.change_anywhere(record.into()).await })
    }

    fn has_applied_own_changes(&self) -> bool {
        self.0.applied.borrow().0 >= self.0.unapplied_change_end.load(Ordering::Relaxed)
    }

    fn users(&self) -> Arc<Users> {
        self.0.users.lock().clone()
    }

    fn change_users(&self, by: Option<OnBehalf>, change: UserChange) -> Answering<Outcome> {
        let control = self.clone();
        Box::pin(async move {
            control.change_anywhere(CatalogueRecord::Users { change, by }.into()).await
        })
    }

    fn change_quota(&self, by: Option<OnBehalf>, change: QuotaChange) -> Answering<Outcome> {
        let control = self.clone();
        let record = CatalogueRecord::Quota { change, by };
        Box::pin(async move { control.change_anywhere(record.into()).await })
    }

    fn change_option(&self, by: Option<OnBehalf>, change: OptionChange) -> Answering<Outcome> {
        let control = self.clone();
        let record = ControllerRecord::Options { change, by };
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
        self.0.is_given_up.store(true, Ordering::Release);
        self.0.catalogue.send_modify(|_| {});
    }

    fn is_given_up(&self) -> bool {
        self.0.is_given_up.load(Ordering::Acquire)
            || self.node().is_some_and(|me| self.users().recoveries().lost.contains_key(&me))
    }

    fn told_of_removal(&self) {
        self.0.is_removed.store(true, Ordering::Release);
        self.update_catalogue(false, |known| match self.with_own_removal(known) {
            Cow::Borrowed(_) => None,
            Cow::Owned(updated) => Some(Arc::new(updated)),
        });
    }
}
