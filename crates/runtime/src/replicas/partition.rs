//! One replica of a Raft group on this node: its place in the supervision tree, its directory and its settings. The
//! same code runs the replicas of partitions and of the controller, which differ only in name and settings.

use super::cold_plan::log_config;
use super::files::{self, ReplicaIdentityFile};
use super::staging::StagedReplica;
use super::topic_settings::overridden;
use super::uploads::RestoreStagingArea;
use super::{plugins, tables};
use crate::replicas::shards::{NodeShardThreads, ReplicaShard};
use crate::tree::supervisor;
use duramen_actors::groups::{Groups, LocalReplica, Wanted};
use duramen_actors::handle::PartitionHandle;
use duramen_actors::log::history::NodeHistoryState;
use duramen_actors::log::{
    self as log_actor, IoPool, LogActor, LogPlan, RunRetention, SharedLogState, SingleNodeCheck,
};
use duramen_actors::partition::ack_hold::AckHold;
use duramen_actors::partition::entry_memory::EntryMemory;
use duramen_actors::partition::gather::GatherOptions;
use duramen_actors::partition::peers::PeerPost;
use duramen_actors::partition::published::Published;
use duramen_actors::partition::rollback::RollbackFlag;
use duramen_actors::partition::table::IndexMemory;
use duramen_actors::plugins::Plugins;
use duramen_actors::raft as raft_actor;
use duramen_actors::raft::{RaftActor, RaftOptions, RaftPlan};
use duramen_actors::tiering::SharedObjectStoreHandle;
use duramen_api::live::LiveCluster;
use duramen_api::partition::Partition as PartitionObject;
use duramen_api::presence::PresenceBoard;
use duramen_guards::tls::ClientTls;
use duramen_history::HistoryStateMachine;
use duramen_history::tiering::ReplicaTieringState;
use duramen_hooks::knob;
use duramen_log::batch::BatchLimits;
use duramen_log::disk::Disk;
use duramen_log::journal::LogKey;
use duramen_log::scrub::SuspectFiles;
use duramen_log::{LogOptions, Priority, SpaceAccount, frame};
use duramen_metadata::cluster::{INTERNAL, TopicSettings};
use duramen_model::memory::MemoryBudget;
use duramen_model::{Clock, Durability, GroupId, ReplicaId, TopicName};
use duramen_observe::Instruments;
use duramen_observe::metrics::LogMetrics;
use duramen_ops::data_dir::remove_empty;
use duramen_ops::settings::{ByteSize, LogSettings, Settings};
use duramen_services::transactions;
use duramen_supervision::{
    ActorPath, ActorRef, ActorThread, Admission, ChildSpec, Exhausted, Strategy, Supervisor,
    TreeError,
};
use parking_lot::Mutex;
use slog::{Logger, o};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The size beyond which no further proposal is added to a Raft entry.
const ENTRY_BYTES_MAX: usize = 8 << 20;

/// The approximate maximum size of one Raft message to a peer, in bytes.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// The maximum number of full append messages that one Raft group may have in flight to one peer.
const MESSAGES_IN_FLIGHT_MAX: usize = 16;
/// The maximum size of the persisted entries that each Raft group keeps in memory for sending to its peers.
const TAIL_BYTES_MAX: u64 = 2 << 20;

/// The dependencies that all replicas of a node share.
#[derive(Debug, Clone)]
pub struct SharedReplicaDeps {
    pub settings: Arc<Settings>,
    pub disk: Arc<dyn Disk>,
    pub space: Arc<SpaceAccount>,
    pub presence: PresenceBoard,
    pub clock: Arc<dyn Clock>,
    pub logger: Logger,
    pub instruments: Instruments,
    /// Shard thread 0, which runs the components that exist only once in a node.
    pub shard: ActorThread,
    pub shards: Arc<NodeShardThreads>,
    pub io_pool: Arc<IoPool>,
    pub history: Arc<NodeHistoryState>,
    pub memory: MemoryBudget,
    pub entry_memory: EntryMemory,
    pub index_memory: Arc<IndexMemory>,
    /// The node's access to the object store, or `None` if it has no store.
    pub store: Option<Arc<SharedObjectStoreHandle>>,
    pub suspect_files: Arc<SuspectFiles>,
    pub uploads: Arc<RestoreStagingArea>,
    pub groups: Arc<Groups>,
    pub rollback: Arc<RollbackFlag>,
    /// Lets a backup delay acknowledgements.
    pub ack_hold: Arc<AckHold>,
    pub live: Arc<LiveCluster>,
    pub peer_sender: Arc<dyn PeerPost>,
    pub single_node: Arc<dyn SingleNodeCheck>,
    pub plugins: Arc<Plugins>,
    /// The TLS configuration for connections to other nodes.
    pub tls: Option<ClientTls>,
    pub seed: u64,
}

/// The identity and the settings that are needed to start a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaStartSpec {
    pub group: GroupId,
    /// The topic and partition number, or `None` for the controller's Raft group.
    pub topic_partition: Option<(TopicName, u32)>,
    pub replica_id: ReplicaId,
    /// The Raft group's initial voters. Empty if the replica learns them from the Raft log.
    pub initial_voters: Vec<ReplicaId>,
    /// The topic's settings, which override the node's own.
    pub settings: TopicSettings,
    /// The number of the recovery whose rebuilt files this new replica starts from.
    pub rebuilt_by: Option<u32>,
}

impl ReplicaStartSpec {
    /// Returns the replica's name under its parent in the supervision tree.
    pub fn name(&self) -> String {
        match &self.topic_partition {
            Some((topic, partition)) => format!("{topic}/{partition}"),
            None => "group".into(),
        }
    }

    /// Returns the directory that holds the replica's files.
    pub fn directory(&self, settings: &Settings) -> PathBuf {
        match &self.topic_partition {
            Some((topic, partition)) => {
                let topic = settings.data_dir.join("partitions").join(topic.as_str());
                topic.join(partition.to_string())
            }
            None => settings.data_dir.join("controller"),
        }
    }

    /// Returns the priority with which the replica's writes may use the reserved disk space. Two kinds of log must keep
    /// working on a full disk. The controller's log stores the commands that free space, and the transaction
    /// coordinator's log is needed to end transactions that block retention.
    fn priority(&self) -> Priority {
        match (&self.topic_partition, self.settings.0.get(INTERNAL)) {
            (None, _) => Priority::Freeing,
            (_, Some(service)) if service == transactions::SERVICE => Priority::Commit,
            _ => Priority::Records,
        }
    }

    /// Returns the log's key in the journal. The controller's log never uses the journal, because the cluster must keep
    /// working while the journal hangs.
    fn journal_key(&self) -> Option<LogKey> {
        self.topic_partition.as_ref().map(|_| LogKey::new(self.group, self.replica_id))
    }

    pub(super) fn log_settings(&self, own: &Settings, logger: &Logger) -> LogSettings {
        let settings = overridden(own, &self.settings, logger);
        match self.topic_partition {
            None => controller_log_settings(settings),
            Some(_) if self.settings.0.contains_key(INTERNAL) => {
                internal_topic_log_settings(settings)
            }
            Some(_) => settings,
        }
    }

    /// Returns whether this replica starts from files that a restore has uploaded. Only the first replica of a
    /// partition that is being restored does so.
    pub fn starts_from_uploaded_files(&self) -> bool {
        self.settings.restoring().is_some() && self.initial_voters == [self.replica_id]
    }

    /// Writes a new replica's marker file into its directory, after deleting any files that another replica left there.
    /// Blocks on disk I/O.
    pub fn prepare(&self, context: &SharedReplicaDeps) -> io::Result<()> {
        let disk = &*context.disk;
        let directory = self.directory(&context.settings);
        files::reject_symlinks(&context.settings.data_dir, &directory)?;
        if let Some(recovery) = self.rebuilt_by {
            return StagedReplica::new(context, self.group, recovery)
                .adopt(self.replica_id, &directory);
        }
        if self.starts_from_uploaded_files() {
            return context.uploads.lock_partition(self.group).adopt(self.replica_id, &directory);
        }
        let mark = ReplicaIdentityFile::new(self.group, self.replica_id);
        if ReplicaIdentityFile::read(disk, &directory)? != Some(mark) {
            files::wipe(disk, &directory)?;
            mark.write(disk, &directory)?;
        }
        Ok(())
    }

    /// Deletes the files of a replica that leaves this node, before the removal is recorded in `replicas.json`. Blocks
    /// on disk I/O.
    pub fn drop_files(&self, context: &SharedReplicaDeps) -> io::Result<()> {
        let directory = self.directory(&context.settings);
        files::reject_symlinks(&context.settings.data_dir, &directory)?;
        files::drop_files(&*context.disk, &directory)?;
        let key = LogKey::new(self.group, self.replica_id);
        context.io_pool.journal().inspect(|journal| journal.release(key));
        Ok(())
    }

    /// Deletes the replica's directory, after its removal is recorded in `replicas.json`. A leftover marker file does
    /// no harm. Blocks on disk I/O.
    pub fn remove_directory(&self, context: &SharedReplicaDeps) {
        let directory = self.directory(&context.settings);
        let _ = files::wipe(&*context.disk, &directory);
        remove_empty(&directory);
    }

    /// Returns whether [`ReplicaStartSpec::drop_files`] was begun before the node's last restart. Blocks on disk I/O.
    pub fn is_dropped(&self, context: &SharedReplicaDeps) -> bool {
        let directory = self.directory(&context.settings);
        ReplicaIdentityFile::new(self.group, self.replica_id).is_dropped(&*context.disk, &directory)
    }
}

/// The handles of a replica that runs on this node.
#[derive(Debug, Clone)]
pub struct RunningReplica {
    pub path: ActorPath,
    pub handle: PartitionHandle,
    /// The type-erased form of `handle` that front ends use. It is created once, so that a lookup does not allocate.
    pub object: PartitionObject,
    pub log: ActorRef<LogActor>,
    pub plan: Arc<LogPlan>,
    pub metrics: Arc<LogMetrics>,
    pub(super) shard: ReplicaShard,
    supervisor: Supervisor,
    /// The topic settings that the replica runs with. They can be newer than those in `replicas.json`.
    settings: Arc<Mutex<TopicSettings>>,
}

impl RunningReplica {
    /// Adds the replica's supervisor below `parent`, with its actors on one shard. From then on, the replica receives
    /// messages from peers.
    pub fn start(
        parent: &Supervisor,
        context: &SharedReplicaDeps,
        partition_plan: &ReplicaStartSpec,
    ) -> Result<Self, TreeError> {
        let SharedReplicaDeps { settings, disk, clock, logger, instruments, shards, .. } = context;
        // Restart all of the replica's actors together (one-for-all), because the Raft state machine must never restart
        // on a log that was not recovered with it.
        let spec = supervisor("", Strategy::OneForAll, Exhausted::Quarantine, settings);
        let supervisor = parent.try_supervisor(spec.named(partition_plan.name()))?;
        let path = supervisor.path().clone();
        let partition_logger = logger.new(o!("actor" => path.clone()));
        let log_settings = partition_plan.log_settings(settings, &partition_logger);
        let config = log_config(partition_plan, &log_settings, context);
        let limits = config.options.batch;
        let published = Arc::new(Published::new(
            context.entry_memory.clone(),
            context.memory.responses.clone(),
        ));
        let tier =
            config.tier_settings().map(|it| ReplicaTieringState::new(it.retention, it.has_store));
        published.history().begin(HistoryStateMachine::new(config.policy, tier));
        if let Some(tier) = &config.tier {
            published.set_tier(tier);
        }
        published.set_uses_reserve(partition_plan.priority() != Priority::Records);
        published.damage().connect(&context.suspect_files);
        let metrics = Arc::new(LogMetrics::default());
        let plan = Arc::new(LogPlan {
            disk: Arc::clone(disk),
            clock: Arc::clone(clock),
            me: partition_plan.replica_id,
            directory: partition_plan.directory(settings),
            options: config.options.clone(),
            durability: log_settings.durability,
            sync_interval: log_settings.sync_interval,
            published: Arc::clone(&published),
            logger: logger.new(o!("actor" => path.child("log"))),
            instruments: instruments.clone(),
            metrics: Arc::clone(&metrics),
            io_pool: Arc::clone(&context.io_pool),
            is_urgent: partition_plan.topic_partition.is_none(),
            shared: SharedLogState::new(Arc::clone(&context.history), partition_plan.journal_key())
                .with_space(&context.space, partition_plan.priority())
                .requiring_vote_unless(&context.single_node),
        });
        plan.set_config(config);
        let members = Wanted::default();
        let shard = shards.assign(partition_plan);
        let thread = shards.thread(shard.number());
        let log = spawn_log(&supervisor, context, &plan, thread.clone())?;
        let raft_plan = Arc::new(RaftPlan {
            group: partition_plan.group,
            me: partition_plan.replica_id,
            founders: partition_plan.initial_voters.clone(),
            published: Arc::clone(&published),
            live: Arc::clone(&context.live),
            wanted: Arc::clone(&members),
            planned_incarnation: Arc::clone(&context.groups.planned_incarnation),
            heartbeats: Arc::clone(&context.groups.heartbeats),
            rollback: Arc::clone(&context.rollback),
            // A backup reads the catalogue during its hold, so the controller gets a hold that nobody takes.
            ack_hold: match partition_plan.group {
                GroupId::CONTROLLER => Arc::default(),
                _ => Arc::clone(&context.ack_hold),
            },
            cache_memory: context.memory.caches.clone(),
            producer_memory: context.memory.producers.clone(),
            peers: Arc::clone(&context.peer_sender),
            options: raft_options(settings, &log_settings, context.seed),
            instruments: instruments.clone(),
            metrics: Arc::clone(&metrics),
        });
        let its_log = log.clone();
        let raft =
            supervisor.try_hosted_child(raft_spec(settings), thread, move |context, env| {
                RaftActor::new(context, env, its_log.clone(), Arc::clone(&raft_plan))
            })?;
        let here = LocalReplica {
            replica: partition_plan.replica_id,
            raft: raft.clone(),
            wanted: members,
        };
        context.groups.add(partition_plan.group, here);
        let handle = PartitionHandle::new(
            raft.clone(),
            published,
            Arc::clone(clock),
            limits,
            log_settings.durability,
            partition_logger,
            instruments.clone(),
        );
        if let Some(store) = &context.store {
            handle.set_store(Arc::clone(store));
        }
        let settings = Arc::new(Mutex::new(partition_plan.settings.clone()));
        let object = PartitionObject::new(handle.clone());
        let partition =
            Self { path, handle, object, log, plan, metrics, shard, supervisor, settings };
        partition.configure_appends(context, partition_plan, &log_settings)?;
        Ok(partition)
    }

    /// Returns whether the replica runs with these settings.
    pub fn has_settings(&self, settings: &TopicSettings) -> bool {
        *self.settings.lock() == *settings
    }

    /// Returns whether the replica runs with the settings of a tiered topic.
    pub fn is_tiered(&self) -> bool {
        self.settings.lock().is_tiered()
    }

    /// Applies new topic settings to the running replica, without restarting any actor or writing to disk first.
    pub async fn reconfigure(
        &self,
        context: &SharedReplicaDeps,
        partition_plan: &ReplicaStartSpec,
    ) -> Result<(), TreeError> {
        let log_settings = partition_plan.log_settings(&context.settings, &self.plan.logger);
        let config = log_config(partition_plan, &log_settings, context);
        let needs_housekeeping = config.needs_housekeeping_after(&self.plan.config());
        self.plan.set_config(config);
        if needs_housekeeping {
            // Ignore a failure to send, because a log actor that is down reads the new settings when it restarts.
            let _ = self.log.complete(RunRetention);
        }
        tables::end(&self.handle, &self.supervisor, partition_plan).await?;
        self.configure_appends(context, partition_plan, &log_settings)?;
        self.settings.lock().clone_from(&partition_plan.settings);
        Ok(())
    }

    /// Configures everything that an append passes through before it reaches the log: the plugins, the topic's rules,
    /// the size limits and, in a table, the key index.
    fn configure_appends(
        &self,
        context: &SharedReplicaDeps,
        partition_plan: &ReplicaStartSpec,
        log: &LogSettings,
    ) -> Result<(), TreeError> {
        let options = raft_options(&context.settings, log, context.seed);
        self.handle.published().set_entry_limits(options.append_settings());
        self.handle
            .set_record_rules(partition_plan.settings.record_rules(), log.retention_age.is_some());
        let thread = context.shards.thread(self.shard.number());
        plugins::attach_plugins(
            &self.handle,
            &self.supervisor,
            thread.clone(),
            context,
            partition_plan,
            log,
        )?;
        tables::begin(&self.handle, &self.supervisor, thread, context, partition_plan)
    }
}

fn spawn_log(
    supervisor: &Supervisor,
    context: &SharedReplicaDeps,
    plan: &Arc<LogPlan>,
    shard: ActorThread,
) -> Result<ActorRef<LogActor>, TreeError> {
    let hang_after = context.settings.supervision.hang_after;
    let spec = ChildSpec { hang_after, ..log_actor::spec() };
    let plan = Arc::clone(plan);
    supervisor
        .try_child(spec, shard, move |context, env| LogActor::new(context, env, Arc::clone(&plan)))
}

pub(crate) fn admission(settings: &Settings) -> Admission {
    Admission {
        messages_max: settings.admission.messages_max as usize,
        bytes_max: settings.admission.bytes_max.len(),
    }
}

fn raft_spec(settings: &Settings) -> ChildSpec {
    let admission = admission(settings);
    let hang_after = settings.supervision.hang_after;
    let mailbox_len_max = admission.messages_max;
    ChildSpec { hang_after, admission, mailbox_len_max, ..raft_actor::spec() }
}

/// Returns the log settings of an internal topic. The log always uses `fsync`, and has no retention, because only its
/// service knows which records are still needed. Its segments are small, because a segment is removed or read again as
/// a whole.
fn internal_topic_log_settings(own: LogSettings) -> LogSettings {
    let segment_bytes_max = own.segment_bytes_max;
    let settings = controller_log_settings(own);
    let segment_bytes_max = ByteSize(2 * settings.batch_bytes_max.0)
        .min(segment_bytes_max.max(settings.segment_bytes_max));
    LogSettings { segment_bytes_max, ..settings }
}

/// Returns the settings of the controller's log. The log always uses `fsync`, and has no retention, because only the
/// controller knows which entries are still needed.
fn controller_log_settings(own: LogSettings) -> LogSettings {
    // Keep the size limits at or above the defaults, because a leader appends again what its predecessors wrote.
    let least = LogSettings::default();
    LogSettings {
        durability: Durability::Fsync,
        retention_bytes: None,
        retention_age: None,
        plugins: Vec::new(),
        record_bytes_max: own.record_bytes_max.max(least.record_bytes_max),
        batch_bytes_max: own.batch_bytes_max.max(least.batch_bytes_max),
        segment_bytes_max: own.segment_bytes_max.max(least.segment_bytes_max),
        ..own
    }
}

pub fn log_options(log: &LogSettings) -> LogOptions {
    let defaults = LogOptions::default();
    LogOptions {
        segment_bytes_max: log.segment_bytes_max.bytes(),
        segment_age_max: log.segment_age_max,
        batch: batch_limits(log),
        frame_bytes_max: frame_bytes_max(log).min(log.segment_bytes_max.bytes()),
        retention_bytes_max: log.retention_bytes.map(|bytes| bytes.bytes()),
        retention_age_max: log.retention_age,
        // Zeros would take the bandwidth that bypassing the journal saves.
        zero_ahead_below_bytes: defaults
            .zero_ahead_below_bytes
            .min(log.journal_bypass_bytes.bytes()),
        reserve_free_bytes: log.reserve_free_bytes.bytes(),
        ..defaults
    }
}

/// Returns the size of the largest frame that a leader builds, before any cap that the segment size imposes.
fn frame_bytes_max(log: &LogSettings) -> u64 {
    // Allow twice the batch limit to leave room for batch headers. A frame holds one request or many small ones, and
    // each record needs its own batch if the records' timestamps are too far apart.
    log.batch_bytes_max
        .bytes()
        .saturating_mul(2)
        .saturating_add(1 << 20)
        .min(LogOptions::FRAME_BYTES_MAX)
}

pub(super) fn batch_limits(log: &LogSettings) -> BatchLimits {
    let batch_bytes_max = log.batch_bytes_max.len();
    BatchLimits {
        batch_bytes_max,
        record_bytes_max: log.record_bytes_max.len(),
        // A compressed batch must also fit the batch size limit when it is decompressed, because validating the batch
        // takes that much extra memory.
        decompressed_bytes_max: batch_bytes_max,
    }
}

fn raft_options(settings: &Settings, log: &LogSettings, seed: u64) -> RaftOptions {
    #[allow(clippy::cast_possible_truncation, reason = "a share between 0 and 1")]
    let fraction = log.gather_fraction as f32;
    let frame_bytes_max = usize::try_from(log_options(log).frame_bytes_max).unwrap_or(usize::MAX);
    let payload_bytes_max = frame_bytes_max - frame::HEADER_BYTES;
    RaftOptions {
        gather: GatherOptions {
            fraction,
            wait_max: log.gather_wait_max,
            ..GatherOptions::default()
        },
        // Use only half of the payload limit, because each small record may need its own batch header.
        entry_bytes_max: ENTRY_BYTES_MAX.min(log.batch_bytes_max.len()).min(payload_bytes_max / 2),
        payload_bytes_max,
        limits: batch_limits(log),
        durability: log.durability,
        tick: settings.cluster.tick,
        election_ticks: settings.cluster.election_ticks as usize,
        heartbeat_ticks: settings.cluster.heartbeat_ticks as usize,
        message_bytes_max: knob!("raft.message-bytes", MESSAGE_BYTES_MAX, [1 << 10, 32 << 10]),
        inflight_max: knob!("raft.messages-in-flight", MESSAGES_IN_FLIGHT_MAX, [2, 4]),
        tail_bytes_max: knob!("raft.entry-cache-bytes", TAIL_BYTES_MAX, [0, 4 << 10]),
        seed,
    }
}
