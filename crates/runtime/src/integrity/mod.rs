//! Finds damage in the files of this node's replicas, and remembers the damage until it is repaired. Start with
//! `IntegrityChecker`.
//!
//! One task runs three loops concurrently: a slow background scan of all files, the checks that clients request, and
//! checks of files in which a reader hit an error. The task occupies a thread only while it reads.

mod api;
mod reading;
mod record;
mod report;
mod rounds;
mod tiered;

pub use api::IntegrityCheckService;
pub use report::DamagedReplicaInfo;

use crate::replicas::partition::SharedReplicaDeps;
use crate::replicas::{LocalReplica, LocalReplicaRegistry};
use crate::tree::task;
use duramen_actors::handle::PartitionHandle;
use duramen_actors::log::RunRetention;
use duramen_api::partition::PartitionState;
use duramen_log::disk::Disk;
use duramen_log::scrub::{ReplicaFileSet, SuspectFiles};
use duramen_model::{Clock, GroupId};
use duramen_observe::metrics::Counter;
use duramen_ops::settings::CheckSettings;
use duramen_supervision::{State, Supervisor, TreeHandle};
use parking_lot::Mutex;
use record::PersistedIntegrityCheckState;
use slog::{Logger, o};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tiered::TieredCheckState;
use tokio::sync::Notify;

/// The pause after checking files in which readers hit an error. It limits the work if readers keep hitting the same
/// error.
const SUSPECTS_PAUSE: Duration = Duration::from_millis(500);

/// Identifies a local replica by the raw id of its Raft group and by its incarnation.
type CheckedReplicaKey = (u64, u32);

/// Checks the files of a node's replicas for damage. Each node has one checker.
#[derive(Debug)]
pub struct IntegrityChecker {
    partitions: LocalReplicaRegistry,
    controller: Arc<OnceLock<PartitionHandle>>,
    suspects: Arc<SuspectFiles>,
    settings: CheckSettings,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    logger: Logger,
    /// The path of the file that stores `persisted_state`.
    path: PathBuf,
    persisted_state: Mutex<PersistedIntegrityCheckState>,
    /// The lock that is held while `persisted_state` is written to disk.
    save_lock: Arc<tokio::sync::Mutex<()>>,
    /// The requested checks, at most one per replica.
    requests: Mutex<BTreeMap<CheckedReplicaKey, IntegrityCheckRequestState>>,
    /// The requested checks that include the object store. If both locks are needed, `requests` is locked first.
    tiered_checks: Mutex<BTreeMap<CheckedReplicaKey, TieredCheckState>>,
    requested: Notify,
    read_bytes: Counter,
    tree: TreeHandle,
}

/// The state of a client's request to check one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
enum IntegrityCheckRequestState {
    Waiting,
    Running {
        done_bytes: u64,
    },
    /// The check has finished. The result is an error if some files could not be read.
    Finished(Result<(), String>),
}

/// A local replica whose files can be checked for damage.
#[derive(Debug, Clone)]
struct ReplicaToCheckForDamage {
    key: CheckedReplicaKey,
    handle: Option<PartitionHandle>,
    /// The partition replica, or `None` for the controller's replica.
    local: Option<Arc<LocalReplica>>,
}

impl ReplicaToCheckForDamage {
    fn of(local: Arc<LocalReplica>) -> Self {
        let key = (local.plan.group.raw(), local.plan.replica_id.incarnation());
        let handle = local.started().map(|started| started.handle.clone());
        Self { key, handle, local: Some(local) }
    }

    /// Returns the name that users know the partition by.
    fn name(&self) -> String {
        self.local.as_ref().map_or_else(|| "controller".into(), |local| local.plan.name())
    }

    fn state(&self) -> (PartitionState, String) {
        match (&self.local, &self.handle) {
            (Some(local), _) => local.state(),
            (None, Some(handle)) => handle.state(),
            (None, None) => (PartitionState::Stopped, String::new()),
        }
    }

    /// Returns the replica's files, or `None` if its log has not been opened yet.
    fn files(&self) -> Option<ReplicaFileSet> {
        let published = self.handle.as_ref()?.published();
        Some(ReplicaFileSet { log: published.view()?, cold: published.history().store() })
    }

    /// Asks the replica's log to write a checkpoint. A rejection is ignored, because the log also writes a checkpoint
    /// after its next write.
    fn checkpoint(&self) {
        if let Some(started) = self.local.as_ref().and_then(|local| local.started()) {
            let _ = started.log.tell(RunRetention);
        }
    }
}

impl IntegrityChecker {
    /// Loads the results of earlier checks, and spawns the checker's task as a child of `root`. Blocks on disk I/O.
    pub fn spawn(
        root: &Supervisor,
        context: &SharedReplicaDeps,
        partitions: LocalReplicaRegistry,
        controller: Arc<OnceLock<PartitionHandle>>,
    ) -> Arc<Self> {
        let path = context.settings.data_dir.join(record::NAME);
        let logger = context.logger.new(o!("actor" => "node/check"));
        let checker = Arc::new(Self {
            partitions,
            controller,
            suspects: Arc::clone(&context.suspect_files),
            settings: context.settings.check.clone(),
            disk: Arc::clone(&context.disk),
            clock: Arc::clone(&context.clock),
            persisted_state: Mutex::new(PersistedIntegrityCheckState::load(
                &*context.disk,
                &path,
                &logger,
            )),
            logger,
            path,
            save_lock: Arc::default(),
            requests: Mutex::default(),
            tiered_checks: Mutex::default(),
            requested: Notify::new(),
            read_bytes: Counter::default(),
            tree: root.handle(),
        });
        let own = Arc::clone(&checker);
        task::spawn(root, "check", move || {
            let checker = Arc::clone(&own);
            async move {
                tokio::join!(checker.run_rounds(), checker.run_requests(), checker.run_suspects());
            }
        });
        checker
    }

    /// Fails the open check requests if the checker's task is out of service, so that their clients stop waiting.
    fn fail_unserved(&self) {
        let root = self.tree.status();
        let task = root.find(&root.path.child("check"));
        let Some(State::Quarantined { reason, .. }) = task.map(|task| &task.state) else { return };
        let why = format!(
            "the node's checks are out of service ({reason}): run `duramen actor release check` \
             there"
        );
        for request in self.requests.lock().values_mut() {
            if !matches!(request, IntegrityCheckRequestState::Finished(_)) {
                *request = IntegrityCheckRequestState::Finished(Err(why.clone()));
            }
        }
    }

    /// Returns all local replicas, sorted by Raft group id.
    fn targets(&self) -> Vec<ReplicaToCheckForDamage> {
        let partitions = self
            .partitions
            .all()
            .into_iter()
            .map(|(_, _, local)| ReplicaToCheckForDamage::of(local));
        let mut all: Vec<ReplicaToCheckForDamage> =
            self.controller_target().into_iter().chain(partitions).collect();
        all.sort_unstable_by_key(|target| target.key);
        all
    }

    fn controller_target(&self) -> Option<ReplicaToCheckForDamage> {
        let handle = Some(self.controller.get()?.clone());
        // Replicas of the controller always have incarnation 1.
        Some(ReplicaToCheckForDamage { key: (GroupId::CONTROLLER.raw(), 1), handle, local: None })
    }

    /// Looks the replica up again, in case `target` is stale. Returns `None` if the replica has left the node.
    fn current(&self, target: &ReplicaToCheckForDamage) -> Option<ReplicaToCheckForDamage> {
        let Some((topic, partition)) =
            target.local.as_ref().and_then(|it| it.plan.topic_partition.as_ref())
        else {
            return self.controller_target();
        };
        let now = ReplicaToCheckForDamage::of(self.partitions.local(topic.as_str(), *partition)?);
        (now.key == target.key).then_some(now)
    }

    async fn run_requests(&self) {
        // If this task has restarted, the check that it was running starts over.
        for request in self.requests.lock().values_mut() {
            if matches!(request, IntegrityCheckRequestState::Running { .. }) {
                *request = IntegrityCheckRequestState::Waiting;
            }
        }
        loop {
            if self
                .requests
                .lock()
                .values()
                .any(|request| *request == IntegrityCheckRequestState::Waiting)
            {
                for target in self.targets() {
                    self.serve_request(&target).await;
                }
            }
            self.requested.notified().await;
        }
    }

    async fn serve_request(&self, target: &ReplicaToCheckForDamage) {
        match self.requests.lock().get_mut(&target.key) {
            Some(request @ IntegrityCheckRequestState::Waiting) => {
                *request = IntegrityCheckRequestState::Running { done_bytes: 0 }
            }
            _ => return,
        }
        let count = |bytes| {
            if let Some(IntegrityCheckRequestState::Running { done_bytes }) =
                self.requests.lock().get_mut(&target.key)
            {
                *done_bytes += bytes;
            }
        };
        let outcome = self.check_replica(target, &count).await;
        let outcome = outcome.and(self.check_tiered_if_requested(target).await);
        // Do not overwrite a new request that arrived during this check, because it needs a check of its own.
        if let Some(request @ IntegrityCheckRequestState::Running { .. }) =
            self.requests.lock().get_mut(&target.key)
        {
            *request = IntegrityCheckRequestState::Finished(outcome);
        }
    }

    /// Checks all files of a replica. If any cannot be read, returns the first error.
    async fn check_replica(
        &self,
        target: &ReplicaToCheckForDamage,
        count: &dyn Fn(u64),
    ) -> Result<(), String> {
        let mut outcome = Ok(());
        let rate = self.settings.urgent_bytes_per_second;
        for file in self.files_of(target).await?.map(|files| files.list()).unwrap_or_default() {
            outcome = outcome.and(self.check_file(target, &file, rate, count).await);
        }
        outcome
    }

    async fn run_suspects(&self) {
        loop {
            let paths = self.suspects.take().await;
            for target in self.targets() {
                let Some(files) = target.files() else { continue };
                for path in paths.iter().filter(|path| path.parent() == Some(files.directory())) {
                    let listed = files.list().into_iter().find(|file| path.ends_with(&file.name));
                    let is_new = |name: &str| !self.persisted_state.lock().has(target.key, name);
                    let Some(file) = listed.filter(|file| is_new(&file.name)) else { continue };
                    let rate = self.settings.urgent_bytes_per_second;
                    if self.check_file(&target, &file, rate, &|_| {}).await.is_ok()
                        && is_new(&file.name)
                    {
                        let files = files.clone();
                        task::blocking(move || files.drop_cache(&file.name)).await;
                    }
                }
            }
            tokio::time::sleep(SUSPECTS_PAUSE).await;
        }
    }
}
