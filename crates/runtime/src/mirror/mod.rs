//! The mirror role: a node outside every quorum that copies one topic of another cluster and serves it read-only, with
//! the same offsets and batches. Start with `TopicMirrorTask`; `copy.rs` copies a single partition.
//!
//! A mirror reads its catalogue from the source instead of agreeing on it with other nodes. The catalogue
//! holds the topic, its partitions, and this node as the only one with replicas. Starting replicas and
//! serving readers works as on any other node. A mirror neither bootstraps nor joins a cluster, and does not gossip.

mod control;
mod copy;
mod holes;
mod resume;

pub use control::ReadOnlyMirrorCatalogue;

use crate::replicas::files::{self, ReplicaIdentityFile};
use crate::replicas::partition::{ReplicaStartSpec, SharedReplicaDeps, log_options};
use crate::replicas::{Partitions, plan_from};
use crate::tree::task::{self, blocking, until_stopped};
use crate::tree::{CLOSE_GRACE, supervisor};
use duramen_actors::task::{self as task_actor, TaskActor, TaskFutureFactory};
use duramen_client::{
    Bearer, BreakerListener, ClientError, ClientOptions, ClusterClient, ClusterOptions,
};
use duramen_guards::tls::ExpectedServer;
use duramen_guards::{
    Breaker, BreakerOptions, Classify, ErrorClass, Guarded, GuardedError, RetryPolicy,
};
use duramen_log::{Log, ResetTo};
use duramen_metadata::access::Gate;
use duramen_metadata::cluster::Catalogue;
use duramen_model::{Clock, NodeId, Offset, RaftIndex, Term, TopicName, with_causes};
use duramen_observe::metrics::{Snapshot, catalogue as of};
use duramen_ops::data_dir::{DataDir, DataDirError, MirrorOf};
use duramen_supervision::{ActorThread, Exhausted, Strategy, Supervisor};
use parking_lot::{Mutex, MutexGuard};
use slog::{Logger, info, o, warn};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

/// A mirror's node id in its own catalogue.
const MIRROR_NODE_ID: NodeId = NodeId(1);
/// The interval at which the source is polled for the topic's partitions and end offsets.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout for one poll of the source, including retries.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// How many consecutive responses of the source must lack the topic before the topic counts as deleted. One is not
/// enough, because a new node of the source may not know the topic yet.
const MISSED_MAX: u32 = 3;
/// The interval at which progress is logged while the mirror is lagging or copying.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The configuration of a mirror: the source cluster, and the topic to copy from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorPlan {
    /// The gRPC addresses of one or more source nodes. The other nodes are discovered through them.
    pub from: Vec<String>,
    /// The topic to copy. All of its partitions are copied.
    pub topic: TopicName,
    /// The access token that authenticates requests to the source cluster.
    pub token: Bearer,
    /// Whether to serve every client even if the source has access control on.
    pub is_open: bool,
}

impl MirrorPlan {
    /// Returns the error message that tells a producer that this mirror is read-only.
    pub fn read_only(&self) -> Arc<str> {
        format!("this node mirrors {} from {}: produce there", self.topic, self.source()).into()
    }

    /// Returns the error message for a topic that the source does not list. The source hides topics from clients
    /// without permissions, so a missing ACL looks the same as a missing topic.
    fn topic_not_visible(&self) -> String {
        let topic = &self.topic;
        let source = self.source();
        format!(
            "there is no topic {topic} at {source}, or this mirror has no permission to see it: \
             create it there, or run `duramen acl add USER {topic} describe,consume` there; \
             this mirror then resumes by itself"
        )
    }

    fn source(&self) -> String {
        self.from.join(",")
    }
}

/// The reason that a mirror stopped copying.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MirrorError {
    /// A transient error, which may go away by itself.
    #[error("{0}")]
    Transient(String),
    /// An error that stops the mirror until an operator acts.
    #[error("{0}")]
    Fatal(String),
}

impl MirrorError {
    fn transient(error: impl std::error::Error) -> Self {
        Self::Transient(with_causes(&error))
    }
}

impl Classify for MirrorError {
    fn class(&self) -> ErrorClass {
        match self {
            Self::Transient(_) => ErrorClass::Retryable,
            Self::Fatal(_) => ErrorClass::Permanent,
        }
    }

    fn retry_after(&self) -> Option<Duration> {
        None
    }
}

impl From<ClientError> for MirrorError {
    fn from(error: ClientError) -> Self {
        Self::transient(error)
    }
}

/// The progress of copying one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct MirrorPartitionProgress {
    /// The offset after the last record that the mirror has stored.
    copied: Offset,
    /// The source's high watermark, as last reported.
    end: Offset,
    /// The monotonic time at which the copy last advanced or was up to date.
    last_progress_at: Duration,
}

/// Tracks how far each mirrored partition has been copied, for metrics.
#[derive(Debug)]
pub struct MirrorProgressTracker {
    topic: TopicName,
    clock: Arc<dyn Clock>,
    partitions: Mutex<BTreeMap<u32, MirrorPartitionProgress>>,
}

impl MirrorProgressTracker {
    fn partitions(&self) -> MutexGuard<'_, BTreeMap<u32, MirrorPartitionProgress>> {
        self.partitions.lock()
    }

    /// Updates a partition's copied offset and the source's end offset.
    fn update_offsets(&self, partition: u32, copied: Option<Offset>, end: Option<Offset>) {
        let now = self.clock.monotonic();
        let mut partitions = self.partitions();
        let new =
            MirrorPartitionProgress { copied: Offset(0), end: Offset(0), last_progress_at: now };
        let known = partitions.entry(partition).or_insert(new);
        let before = known.copied;
        known.copied = copied.unwrap_or(before).max(before);
        known.end = end.unwrap_or(known.end).max(known.copied);
        if known.copied > before || known.copied == known.end {
            known.last_progress_at = now;
        }
    }

    /// Returns the total lag in records and the sum of the copied offsets, over all partitions.
    fn sums(&self) -> (u64, u64) {
        let partitions = self.partitions();
        let lag = partitions.values().map(|known| known.end.0 - known.copied.0).sum();
        (lag, partitions.values().map(|known| known.copied.0).sum())
    }

    /// Adds the lag of each partition to a metrics snapshot.
    pub fn add_to_snapshot(&self, snapshot: &mut Snapshot) {
        let now = self.clock.monotonic();
        for (partition, known) in &*self.partitions() {
            let partition = partition.to_string();
            let place = [self.topic.as_str(), &partition];
            let lag = (known.end.0 - known.copied.0) as f64;
            let silence = if known.end == known.copied {
                Duration::ZERO
            } else {
                now.saturating_sub(known.last_progress_at)
            };
            snapshot.number(&of::MIRROR_LAG, &place, lag);
            snapshot.number(&of::MIRROR_SILENCE, &place, silence.as_secs_f64());
        }
    }
}

/// The task that copies the mirrored topic. It runs on the control thread.
#[derive(Debug)]
pub struct TopicMirrorTask {
    pub plan: MirrorPlan,
    pub context: SharedReplicaDeps,
    pub data_dir: Arc<DataDir>,
    pub partitions: Partitions,
    pub control: Arc<ReadOnlyMirrorCatalogue>,
    pub progress: Arc<MirrorProgressTracker>,
    pub logger: Logger,
    gate: Gate,
    /// Whether the task's last run stopped because the source did not list the topic.
    misses_topic: AtomicBool,
}

impl TopicMirrorTask {
    pub fn new(
        plan: MirrorPlan,
        context: SharedReplicaDeps,
        data_dir: Arc<DataDir>,
        partitions: Partitions,
        control: Arc<ReadOnlyMirrorCatalogue>,
        gate: Gate,
    ) -> Self {
        let copies = Arc::new(MirrorProgressTracker {
            topic: plan.topic.clone(),
            clock: Arc::clone(&context.clock),
            partitions: Mutex::default(),
        });
        let logger = context.logger.new(o!("actor" => format!("node/mirror/{}", plan.topic)));
        let misses_topic = AtomicBool::new(false);
        Self {
            plan,
            context,
            data_dir,
            partitions,
            control,
            progress: copies,
            logger,
            gate,
            misses_topic,
        }
    }

    /// Starts the mirror task under the root supervisor. After an error that needs an operator, the task is
    /// quarantined with the reason. The node still serves the records that it has already copied.
    pub fn spawn(self, root: &Supervisor) {
        let settings = Arc::clone(&self.context.settings);
        let name = self.plan.topic.to_string();
        let mirror = Arc::new(self);
        let watched = Arc::clone(&mirror);
        let tree = root.handle();
        let path = root.path().child("mirror").child(&name);
        task::spawn(root, "mirror-resume", move || {
            resume::run(Arc::clone(&watched), tree.clone(), path.clone())
        });
        let serve = TaskFutureFactory::or_out_of_service(move |draining| {
            let run = Arc::clone(&mirror).run();
            until_stopped(draining, async { Err(run.await) })
        });
        let own = supervisor("mirror", Strategy::OneForOne, Exhausted::Quarantine, &settings);
        let spec = task_actor::spec("topic", CLOSE_GRACE).named(name);
        let _ = root
            .supervisor(own)
            .child(spec, ActorThread::Control, move |_, env| TaskActor::new(env, serve.clone()));
    }

    fn catalogue_of(&self, source: &MirrorOf, partitions: u32) -> Catalogue {
        // A source that does not say is certainly open only if it serves this mirror without credentials.
        let has_credentials = self.context.tls.is_some() || self.plan.token != Bearer::default();
        let is_protected = !self.plan.is_open && source.access_control.unwrap_or(has_credentials);
        self.control.build_catalogue(source, partitions, is_protected)
    }

    /// Copies all partitions until an error requires an operator's action, and returns the reason.
    async fn run(self: Arc<Self>) -> String {
        self.misses_topic.store(false, Ordering::Release);
        let known = match self.data_dir.mirror() {
            Ok(known) => known,
            Err(error) => return with_causes(&error),
        };
        if let Some(known) = &known {
            // Serve the records that were already copied, even before the source responds.
            let here = self.partitions.registry().of_topic(self.plan.topic.as_str()).len() as u32;
            self.control.publish(self.catalogue_of(known, here));
        }
        let mut source = MirrorSourcePoller {
            call_policy: self.source_call_policy(),
            client: None,
            source_topic: known,
            consecutive_misses: 0,
        };
        let mut copying = JoinSet::new();
        let mut last_logged = (self.context.clock.monotonic(), 0);
        let mut poll_timer = tokio::time::interval(POLL_INTERVAL);
        loop {
            tokio::select! {
                Some(stopped) = copying.join_next() => {
                    return stopped.unwrap_or_else(|error| match error.try_into_panic() {
                        Ok(panic) => std::panic::resume_unwind(panic),
                        Err(error) => error.to_string(),
                    });
                }
                _ = poll_timer.tick() => {}
            }
            let found = match self.poll_source(&mut source).await {
                Ok(Some(found)) => found,
                Ok(None) => continue,
                Err(reason) => return reason,
            };
            match self
                .add_new_partitions(&mut source.source_topic, &found, copying.len() as u32)
                .await
            {
                Ok(()) => {
                    self.copy(&found, &mut copying);
                    self.log_progress(&mut last_logged);
                }
                Err(MirrorError::Fatal(reason)) => return reason,
                Err(MirrorError::Transient(reason)) => {
                    warn!(self.logger, "not all partitions are copied yet"; "reason" => reason);
                }
            }
        }
    }

    /// Requests the topic's description from the source. Returns `None` if the source does not respond, or if it does
    /// not list the topic but it is too early to count the topic as deleted. An error means that mirroring must stop.
    async fn poll_source(
        &self,
        source: &mut MirrorSourcePoller,
    ) -> Result<Option<SourceTopicDescription>, String> {
        let MirrorSourcePoller {
            call_policy: guarded,
            client,
            source_topic: known,
            consecutive_misses: missed,
        } = source;
        let result =
            guarded.execute(async || self.describe_source_topic(client, known.as_ref()).await);
        match result.await.result {
            Ok(Some(found)) => {
                *missed = 0;
                Ok(Some(found))
            }
            Ok(None) => {
                *missed += 1;
                if *missed < MISSED_MAX {
                    return Ok(None);
                }
                self.misses_topic.store(true, Ordering::Release);
                Err(self.plan.topic_not_visible())
            }
            Err(GuardedError::Failed(MirrorError::Fatal(reason))) => Err(reason),
            Err(GuardedError::Failed(error)) => {
                warn!(self.logger, "the source does not respond"; "error" => %error);
                Ok(None)
            }
            // An open breaker was already logged when it opened. Timeouts are not logged here.
            Err(GuardedError::Open(_) | GuardedError::Deadline { .. }) => Ok(None),
        }
    }

    /// Starts copying any new partitions, and records the source's end offsets.
    fn copy(self: &Arc<Self>, found: &SourceTopicDescription, copying: &mut JoinSet<String>) {
        for partition in copying.len() as u32..found.partitions.len() as u32 {
            copying.spawn_local(copy::run(Arc::clone(self), found.client.clone(), partition));
        }
        for (partition, (_, end)) in (0..).zip(&found.partitions) {
            self.progress.update_offsets(partition, None, Some(*end));
            if let Some(copy) = self.partitions.get(self.plan.topic.as_str(), partition) {
                copy.published().source_ends(*end);
            }
        }
    }

    /// Logs the progress at most once per `LOG_INTERVAL`. `last_logged` holds the time and the copied total of the
    /// previous message.
    fn log_progress(&self, last_logged: &mut (Duration, u64)) {
        let now = self.context.clock.monotonic();
        let (lag, copied) = self.progress.sums();
        if now.saturating_sub(last_logged.0) >= LOG_INTERVAL && (lag > 0 || copied > last_logged.1)
        {
            info!(self.logger, "copies"; "from" => self.plan.source(), "lag_records" => lag,
                "copied" => copied);
            *last_logged = (now, copied);
        }
    }

    /// Creates the retry policy, timeout and circuit breaker for requests to the source.
    fn source_call_policy(&self) -> Guarded {
        let logger = self.logger.clone();
        let clock = &self.context.clock;
        let on_change = move |from, to| {
            info!(logger, "the source's circuit breaker changes"; "from" => ?from, "to" => ?to);
        };
        Guarded {
            limiter: None,
            breaker: Breaker::on_change(
                BreakerOptions { open_for: POLL_INTERVAL, ..BreakerOptions::default() },
                Arc::clone(clock),
                on_change,
            ),
            retry: RetryPolicy { retries_max: 1, ..RetryPolicy::default() },
            deadline: POLL_TIMEOUT,
            clock: Arc::clone(clock),
        }
    }

    /// Fetches the topic's current state from the source. Returns `None` if the topic does not exist.
    async fn describe_source_topic(
        &self,
        client: &mut Option<ClusterClient>,
        known: Option<&MirrorOf>,
    ) -> Result<Option<SourceTopicDescription>, MirrorError> {
        let client = match client {
            Some(client) => client,
            None => {
                let logger = self.logger.clone();
                let on_change = BreakerListener::by(move |address, from, to| {
                    info!(logger, "the circuit breaker of a source node changes"; "address" => address,
                        "from" => %from, "to" => %to);
                });
                // The mirror is a client of the source cluster, not one of its nodes, so it accepts any server
                // certificate that the trusted CA has signed.
                let tls = self.context.tls.as_ref().map(|tls| tls.expecting(ExpectedServer::Any));
                let token = self.plan.token.clone();
                let shown = ClientOptions { tls, token, ..ClientOptions::default() };
                let options =
                    ClusterOptions { told: Some(on_change), client: shown, ..Default::default() };
                client.insert(ClusterClient::connect(&self.plan.from, options, None).await?)
            }
        };
        let topic = &self.plan.topic;
        let response = client.any().await?.metadata(vec![topic.to_string()]).await?;
        if response.cluster_id.is_empty() {
            return Err(MirrorError::Transient("the source is not part of a cluster yet".into()));
        }
        if let Some(known) = known
            && known.cluster_id != response.cluster_id
        {
            return Err(MirrorError::Fatal(format!(
                "{} belongs to cluster {}, and what was copied to cluster {}: give the addresses \
                 of the latter, or another --data-dir to copy from this one",
                self.plan.source(),
                response.cluster_id,
                known.cluster_id
            )));
        }
        let Some(found) = response.topics.into_iter().find(|found| found.name == topic.as_str())
        else {
            return Ok(None);
        };
        if let Some(known) = known
            && known.topic_id != found.id
        {
            return Err(MirrorError::Fatal(format!(
                "the topic {topic} was deleted at the source and recreated; the copied records \
                 belong to the old one: stop this mirror, move its data directory away, and start \
                 again"
            )));
        }
        let described = client.describe(topic.as_str()).await?;
        check_start_offsets_known(&described)?;
        let partitions = described
            .partitions
            .into_iter()
            .map(|partition| (Offset(partition.start_offset), Offset(partition.high_watermark)));
        let partitions: Vec<_> = partitions.collect();
        if partitions.len() < found.partitions.len() {
            return Err(MirrorError::Transient(format!(
                "{} of {} partitions of {topic} are available",
                partitions.len(),
                found.partitions.len()
            )));
        }
        let of = MirrorOf {
            cluster_id: response.cluster_id,
            topic: topic.clone(),
            topic_id: found.id,
            access_control: response.access_control,
        };
        Ok(Some(SourceTopicDescription { client: client.clone(), identity: of, partitions }))
    }

    /// Prepares this node for partitions that are new at the source, and publishes the catalogue with them.
    async fn add_new_partitions(
        &self,
        known: &mut Option<MirrorOf>,
        found: &SourceTopicDescription,
        copying: u32,
    ) -> Result<(), MirrorError> {
        let partitions = found.partitions.len() as u32;
        let catalogue = self.catalogue_of(&found.identity, partitions);
        if known.as_ref() != Some(&found.identity) {
            let data_dir = Arc::clone(&self.data_dir);
            let of = found.identity.clone();
            let written = blocking(move || data_dir.set_mirror(&of)).await;
            written.map_err(MirrorError::transient)?;
        }
        if known.replace(found.identity.clone()).is_none() {
            info!(self.logger, "a mirror begins"; "from" => self.plan.source(),
                "cluster" => &found.identity.cluster_id, "partitions" => partitions);
        }
        for hosted in
            catalogue.hosted_by(MIRROR_NODE_ID).filter(|hosted| hosted.partition >= copying)
        {
            let (start, _) = found.partitions[hosted.partition as usize];
            let is_here =
                self.partitions.registry().local(hosted.topic.as_str(), hosted.partition).is_some();
            // A partition that begins at offset 0 needs no preparation.
            if is_here || start == Offset(0) {
                continue;
            }
            info!(self.logger, "the source has deleted earlier records: the copy begins at its start offset";
                "partition" => hosted.partition, "offset" => start.0);
            let context = self.context.clone();
            let plan = plan_from(&hosted, &catalogue);
            let begun = blocking(move || begin_at(&context, &plan, start)).await;
            begun.map_err(MirrorError::Transient)?;
        }
        let generation = catalogue.access.generation;
        self.control.publish(catalogue);
        // No record may arrive before the node denies clients.
        self.gate.until(generation).await;
        Ok(())
    }
}

/// Polls the source cluster for the state of the mirrored topic.
struct MirrorSourcePoller {
    call_policy: Guarded,
    client: Option<ClusterClient>,
    /// Identifies the source topic. `None` until the mirror has found that topic for the first time.
    source_topic: Option<MirrorOf>,
    /// The number of consecutive polls in which the source cluster did not have the topic.
    consecutive_misses: u32,
}

/// The state of the mirrored topic, as reported by the source cluster.
struct SourceTopicDescription {
    client: ClusterClient,
    identity: MirrorOf,
    /// The start and end offset of each partition.
    partitions: Vec<(Offset, Offset)>,
}

/// Creates the log of a new partition so that its first record gets the offset `start`. Blocks on disk I/O.
///
/// The file that marks the replica as created is written last, so that a half-created log is created again.
fn begin_at(
    context: &SharedReplicaDeps,
    plan: &ReplicaStartSpec,
    start: Offset,
) -> Result<(), String> {
    let disk = &*context.disk;
    let directory = plan.directory(&context.settings);
    let failed = |error: &dyn std::error::Error| {
        format!("{} cannot be created: {}", directory.display(), with_causes(error))
    };
    files::reject_symlinks(&context.settings.data_dir, &directory)
        .map_err(|error| failed(&error))?;
    files::wipe(disk, &directory).map_err(|error| failed(&error))?;
    disk.create_dir_all(&directory).map_err(|error| failed(&error))?;
    let options = log_options(&context.settings.log);
    let disk_of_log = Arc::clone(&context.disk);
    let clock = Arc::clone(&context.clock);
    let begun = || {
        let (mut log, _) = Log::open(disk_of_log, clock, &directory, options, &mut |_, _| ())?;
        log.reset(ResetTo { index: RaftIndex(0), term: Term(0), offset: start })?;
        log.close()
    };
    begun().map_err(|error| failed(&error))?;
    ReplicaIdentityFile::new(plan.group, plan.replica_id)
        .write(disk, &directory)
        .map_err(|error| failed(&error))
}

/// Checks that a regular node does not open a mirror's data directory, and that a mirror does not open the directory of
/// a regular node or of another topic. Blocks on disk I/O.
pub fn check(data_dir: &DataDir, plan: Option<&MirrorPlan>) -> Result<(), DataDirError> {
    let path = data_dir.path().to_owned();
    match (plan, data_dir.mirror()?) {
        (None, None) => Ok(()),
        (Some(plan), Some(known)) if plan.topic == known.topic => Ok(()),
        (_, Some(known)) => Err(DataDirError::OfAMirror { path, topic: known.topic.to_string() }),
        (Some(_), None) => {
            let is_used = data_dir.cluster().is_some() || data_dir.replicas()?.seen_incarnation > 0;
            if is_used { Err(DataDirError::OfANode { path }) } else { Ok(()) }
        }
    }
}

/// Fails if the source does not know the start offset of a tiered partition yet. Until the source node has listed the
/// partition's objects in the object store, the start offset that it reports is only a lower bound.
fn check_start_offsets_known(
    described: &duramen_client::wire::pb::duramen::v1::DescribeResponse,
) -> Result<(), MirrorError> {
    let mut tiered = described.partitions.iter().filter_map(|one| one.tiering.as_ref());
    tiered.find(|tiering| !tiering.start_known).map_or(Ok(()), |unknown| {
        Err(MirrorError::Transient(format!("the source's start is not known: {}", unknown.reason)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_an_unlisted_topic_says_how_to_grant_access_and_resume() {
        let topic = TopicName::new("orders").unwrap();
        let plan = MirrorPlan {
            from: vec!["n1:8400".into()],
            topic,
            token: Bearer::default(),
            is_open: false,
        };
        let message = plan.topic_not_visible();
        assert!(message.contains("acl add USER orders describe,consume"), "{message}");
        assert!(message.contains("resumes by itself"), "{message}");
    }
}
