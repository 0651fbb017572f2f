//! Restores topics into a running cluster. The restore works in *rounds*, each of which reads the progress from the
//! catalogue and performs the next step. If the command is killed, running it again therefore resumes the restore.

mod calls;
mod committed_offsets;
mod files;
mod records;
mod schemas;

use super::error::{failed, interrupted};
use super::kafka::KafkaBackupKind;
use super::restore::OffsetGap;
use super::run::COPIES_MAX;
use super::{
    BackupError, LoweredPosition, Manifest, Partition, ProgressReporter, VerifyDepth, check,
};
use calls::{TargetClusterConnections, make_retriable};
use committed_offsets::OffsetsToRestore;
use duramen_client::ClientOptions;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_hooks::coverage_point;
use duramen_metadata::cluster::recovery::Recoveries;
use duramen_metadata::cluster::{Catalogue, Topic};
use duramen_model::Offset;
use duramen_model::{Term, TopicName};
use duramen_store::Store;
use futures_util::{StreamExt, stream};
use schemas::{BackedUpSchemaRegistry, SchemasToRestore};
use serde::Serialize;
use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The interval at which a restore polls the cluster while replicas catch up.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The delay before a failed step of the restore is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The interval between progress messages that say what the restore is waiting for.
const WAIT_MESSAGE_INTERVAL: Duration = Duration::from_secs(15);
/// The number of consecutive failed attempts after which a restore chooses other nodes to upload partitions to.
const FAILED_ROUNDS_BEFORE_REASSIGNMENT: usize = 6;

/// These precede the gap's numbers in a topic's origin, which holds the arguments that resume its restore.
const GAP_ARGUMENTS: [&str; 2] = [" --offset-gap ", " --offset-floor "];

/// The cluster to restore into, and the options of the restore.
#[derive(Debug, Clone)]
pub struct ClusterRestoreOptions {
    /// The addresses of some of the cluster's nodes. The others are discovered through them.
    pub addresses: Vec<String>,
    /// The client options for all connections.
    pub options: ClientOptions,
    /// The topics to restore, as pairs of the name in the backup and the name in the target cluster.
    pub topics: Vec<(TopicName, TopicName)>,
    /// Whether to turn off retention for the restored topics, by removing `delete` from their `cleanup` setting.
    pub disables_retention: bool,
    /// Whether to restore the consumer groups' committed offsets for these topics.
    pub restores_offsets: bool,
    /// Whether to add the topics' schemas to the registry. Without them, the schema ids in the restored records may
    /// resolve to the wrong schemas.
    pub restores_schemas: bool,
    /// The offsets that each partition leaves unused. A resumed restore keeps the gap that it began with.
    pub offset_gap: OffsetGap,
    /// The maximum time for which failures are retried without any progress.
    pub retry_timeout: Duration,
}

impl ClusterRestoreOptions {
    /// Returns the running cluster's `log.retention_age`, which applies to restored topics that have none of their own.
    /// Returns `assumed` if the node is too old to say.
    ///
    /// # Errors
    /// Fails if no node responds, or the caller may not restore topics.
    pub async fn default_retention_ms(
        &self,
        assumed: Option<u64>,
    ) -> Result<Option<u64>, BackupError> {
        let mut nodes = TargetClusterConnections::new(self);
        let began = Instant::now();
        loop {
            match nodes.describe(Vec::new()).await {
                Err(BackupError::Interrupted { .. }) if began.elapsed() < self.retry_timeout => {
                    sleep(RETRY_DELAY).await;
                }
                state => return Ok(state?.retention_age_ms.or(assumed).filter(|age| *age > 0)),
            }
        }
    }
}

/// The result of a restore into a running cluster.
#[derive(Debug, Serialize)]
pub struct RestoredTopics {
    /// The restored topics, in the order in which they were requested.
    pub topics: Vec<RestoredTopic>,
    /// Committed offsets that were lowered because they lay beyond their partition's end.
    pub lowered_positions: Vec<LoweredPosition>,
    /// The groups whose committed offsets were not restored, each with the reason.
    pub omitted_groups: Vec<String>,
    /// The number of schemas that this call added to the registry.
    pub schemas: usize,
}

/// A restored topic.
#[derive(Debug, Serialize)]
#[allow(missing_docs, reason = "the names say it")]
pub struct RestoredTopic {
    pub topic: TopicName,
    /// The topic's name in the backup.
    pub from: TopicName,
    pub partitions: usize,
    pub records: u64,
    pub bytes: u64,
    /// The number of groups that had committed offsets for the topic.
    pub groups: usize,
}

/// A topic of the backup that is to be restored.
struct TopicToRestore<'m> {
    from: &'m TopicName,
    name: &'m TopicName,
    old: &'m Topic,
    partitions: &'m [Partition],
    offset_gap: OffsetGap,
}

struct ClusterRestoreRun<'r> {
    store: &'r Store,
    progress: &'r ProgressReporter,
    target: &'r ClusterRestoreOptions,
    backup: &'r str,
    /// The recoveries of the cluster that was backed up, which know its partitions' gaps.
    old_recoveries: &'r Recoveries,
    topics: Vec<TopicToRestore<'r>>,
    nodes: TargetClusterConnections<'r>,
    has_begun: bool,
    /// The ids of the restored topics in the target cluster, once they are known.
    ids: Vec<u32>,
    committed_offsets: OffsetsToRestore,
    /// The backup's schemas, or `None` if it has none or they were not requested.
    schemas: Option<&'r BackedUpSchemaRegistry>,
    /// Whether the backup is a copy of Kafka, whose schemas are in a registry that the backup lacks.
    is_of_kafka: bool,
    schema_selection: Option<SchemasToRestore>,
    restored_schemas: usize,
    /// The time of the last progress, that is, when a file, a partition or a group's offsets were last restored.
    last_progress_at: Cell<Instant>,
    failed_rounds: usize,
}

/// Restores topics with their offsets, settings, schemas and committed group offsets. All topics become visible to
/// clients at once.
///
/// # Errors
/// [`BackupError`]. The topics stay hidden, and repeating the call resumes the restore.
pub async fn restore_into_cluster(
    store: &Store,
    manifest: &Manifest,
    target: &ClusterRestoreOptions,
    progress: &ProgressReporter,
) -> Result<RestoredTopics, BackupError> {
    let catalogue = manifest.snapshot().map_err(failed)?;
    let wanted = target.topics.iter().map(|(from, name)| {
        TopicToRestore::of(manifest, &catalogue, from, name, target.offset_gap)
    });
    let wanted: Vec<_> = wanted.collect::<Result<_, _>>()?;
    let partitions = wanted.iter().flat_map(|it| it.partitions).cloned().collect();
    let needed = Manifest { partitions, ..manifest.clone() };
    if let Some(fault) = check(store, &needed, VerifyDepth::Sizes, &mut |_| {}).await?.pop() {
        return Err(fault);
    }
    let committed_offsets = if target.restores_offsets {
        OffsetsToRestore::read(store, manifest, &catalogue, &wanted).await?
    } else {
        OffsetsToRestore::of(std::iter::empty(), &wanted)
    };
    let schemas = if target.restores_schemas {
        BackedUpSchemaRegistry::read(store, manifest, &catalogue).await?
    } else {
        None
    };
    let nodes = TargetClusterConnections::new(target);
    let backup = &*manifest.name;
    let advanced_at = Cell::new(Instant::now());
    let ids = Vec::new();
    let failed_rounds = 0;
    let has_begun = false;
    let mut run = ClusterRestoreRun {
        store,
        progress,
        target,
        backup,
        old_recoveries: &catalogue.recoveries,
        topics: wanted,
        nodes,
        has_begun,
        ids,
        committed_offsets,
        schemas: schemas.as_ref(),
        is_of_kafka: KafkaBackupKind::of(manifest).is_some(),
        schema_selection: None,
        restored_schemas: 0,
        last_progress_at: advanced_at,
        failed_rounds,
    };
    Box::pin(run.until_visible()).await?;
    let topics = run.topics.iter().zip(&run.committed_offsets.groups).map(|(it, groups)| {
        let files = || it.partitions.iter().flat_map(|partition| &partition.files);
        RestoredTopic {
            topic: it.name.clone(),
            from: it.from.clone(),
            partitions: it.partitions.len(),
            records: files().map(|file| file.records).sum(),
            bytes: files().map(|file| file.bytes).sum(),
            groups: *groups,
        }
    });
    let topics = topics.collect();
    let OffsetsToRestore { lowered, omitted, .. } = run.committed_offsets;
    let schemas = run.restored_schemas;
    Ok(RestoredTopics { topics, lowered_positions: lowered, omitted_groups: omitted, schemas })
}

fn partitions_of<'m>(manifest: &'m Manifest, topic: &Topic) -> &'m [Partition] {
    let first = manifest.partitions.partition_point(|it| it.topic < topic.id);
    &manifest.partitions[first..first + topic.partitions.len()]
}

impl<'m> TopicToRestore<'m> {
    fn of(
        manifest: &'m Manifest,
        catalogue: &'m Catalogue,
        from: &'m TopicName,
        name: &'m TopicName,
        offset_gap: OffsetGap,
    ) -> Result<Self, BackupError> {
        let reason = match catalogue.topics.get(from) {
            None => "the backup does not have it",
            Some(old) if old.internal().is_some() => {
                "it belongs to a service of the nodes, such as the work queue"
            }
            Some(old) => {
                return Ok(Self {
                    from,
                    name,
                    old,
                    partitions: partitions_of(manifest, old),
                    offset_gap,
                });
            }
        };
        Err(BackupError::NotRestorable { topic: from.clone(), why: reason })
    }

    /// Returns a partition's end offset in the backup, and the offset of its first new record.
    fn gap(&self, partition: u32) -> Range<Offset> {
        let at = partition as usize;
        let end = self.partitions[at].end.max(self.old.partitions[at].start);
        end..self.offset_gap.after(end)
    }

    fn begin_request(
        &self,
        backup: &str,
        target: &ClusterRestoreOptions,
    ) -> pb::BeginRestoreRequest {
        let mut settings = self.old.settings.clone();
        let mut origin = format!("--backup {backup} --topic {}", self.from);
        if target.disables_retention {
            settings.end_retention();
            origin += " --no-retention";
        }
        if !target.restores_schemas {
            origin += " --no-schemas";
        }
        for (name, number) in
            GAP_ARGUMENTS.iter().zip([self.offset_gap.size, self.offset_gap.floor])
        {
            if number > 0 {
                origin += &format!("{name}{number}");
            }
        }
        let terms = self.old.partitions.iter().map(|placement| placement.term);
        pb::BeginRestoreRequest {
            topic: self.name.to_string(),
            origin,
            partitions: self.partitions.len() as u32,
            replication_factor: self.old.replication_factor,
            settings: settings.0.into_iter().collect(),
            term: terms.fold(Term(0), Term::max).after_restore().0,
        }
    }
}

impl ClusterRestoreRun<'_> {
    async fn until_visible(&mut self) -> Result<(), BackupError> {
        let mut noted_at = Instant::now();
        loop {
            let (waits_for, pause) = match self.run_round().await {
                Ok(None) => return Ok(()),
                Ok(Some(waits_for)) => {
                    self.last_progress_at.set(Instant::now());
                    self.failed_rounds = 0;
                    (waits_for, POLL_INTERVAL)
                }
                Err(BackupError::Interrupted { reason })
                    if self.last_progress_at.get().elapsed() < self.target.retry_timeout =>
                {
                    self.failed_rounds += 1;
                    (reason, RETRY_DELAY)
                }
                Err(error) => return Err(error),
            };
            if noted_at.elapsed() >= WAIT_MESSAGE_INTERVAL {
                noted_at = Instant::now();
                self.progress.add_warning(format!("the restore is waiting: {waits_for}"));
            }
            sleep(pause).await;
        }
    }

    /// Performs the next step of the restore. Returns a description of what the restore is waiting for, or `None` if
    /// the restore is complete.
    async fn run_round(&mut self) -> Result<Option<String>, BackupError> {
        let names = self.topics.iter().map(|it| it.name.to_string()).collect();
        let state = self.nodes.describe(names).await?;
        let find = |it: &TopicToRestore<'_>| {
            state.topics.iter().find(|topic| topic.name == it.name.as_str())
        };
        let found: Vec<_> = self.topics.iter().map(find).collect();
        if !self.has_begun {
            self.begin(&found).await?;
            self.has_begun = true;
            self.committed_offsets.fit_to(&self.topics);
            return Ok(Some("the topics are being created".into()));
        }
        let ids = |at| self.ids.get(at).copied();
        let is_same = |at: usize| found[at].is_some_and(|it| ids(at).is_none_or(|id| id == it.id));
        if let Some(at) = (0..found.len()).find(|at| !is_same(*at)) {
            let name = self.topics[at].name;
            return Err(failed(format!(
                "{name} was deleted while it was being restored; the same command starts over"
            )));
        }
        let topics: Vec<_> = found.into_iter().flatten().collect();
        self.ids = topics.iter().map(|topic| topic.id).collect();
        if topics.iter().all(|topic| topic.origin.is_empty()) {
            return Ok(None);
        }
        if topics.iter().any(|topic| !topic.unfilled.is_empty()) {
            self.upload_partitions(&state, &topics).await?;
            return Ok(Some("the partitions are starting".into()));
        }
        let lacking = topics.iter().find_map(|it| Some((&it.name, it.unreplicated.first()?)));
        if let Some((name, partition)) = lacking {
            return Ok(Some(format!(
                "{name}/{partition} does not have its replicas yet; if `duramen cluster health` names a node that is down, start it, or remove it with `duramen node remove`"
            )));
        }
        let nodes = self.nodes.reachable(&state).await;
        self.committed_offsets.store(&nodes, &self.ids, &self.last_progress_at).await?;
        coverage_point!("restore.offsets-stored");
        let finish = pb::FinishRestoreRequest { topic_ids: self.ids.clone() };
        let node = self.nodes.current_node()?;
        node.call(async |mut it| it.finish_restore(finish).await).await.map_err(make_retriable)?;
        Ok(None)
    }

    /// Registers the topics whose restore has not begun yet with the cluster. Fails if one of their names is taken.
    /// Schemas are restored first, so a registered topic always has its schemas.
    async fn begin(&mut self, found: &[Option<&pb::RestoringTopic>]) -> Result<(), BackupError> {
        let mut beginnings = Vec::new();
        let mut taken = Vec::new();
        for (wanted, found) in self.topics.iter_mut().zip(found) {
            if let Some(begun) = found {
                let number =
                    |name| begun.origin.split_once(name)?.1.split(' ').next()?.parse().ok();
                let [size, floor] = GAP_ARGUMENTS.map(|name| number(name).unwrap_or(0));
                wanted.offset_gap = OffsetGap { size, floor };
            }
            let begin_request = wanted.begin_request(self.backup, self.target);
            match found {
                None => beginnings.push(begin_request),
                Some(topic) if topic.origin == begin_request.origin => {}
                Some(topic) if topic.origin.is_empty() => taken.push(topic.name.clone()),
                Some(topic) => {
                    return Err(failed(duramen_metadata::cluster::restoring_message(
                        wanted.name,
                        &topic.origin,
                    )));
                }
            }
        }
        if !taken.is_empty() {
            return Err(BackupError::TopicExists { topics: taken });
        }
        if !beginnings.is_empty() {
            Box::pin(self.restore_schemas()).await?;
        }
        for begin_request in beginnings {
            self.nodes
                .current_node()?
                .call(async |mut it| it.begin_restore(begin_request).await)
                .await?;
        }
        Ok(())
    }

    /// Uploads each partition that no node has yet. Nodes are chosen deterministically, so that a resumed restore sends
    /// each partition to the same node as before.
    async fn upload_partitions(
        &self,
        state: &pb::RestoreState,
        topics: &[&pb::RestoringTopic],
    ) -> Result<(), BackupError> {
        let nodes = self.nodes.reachable(state).await;
        let mut left = Vec::new();
        for (wanted, topic) in self.topics.iter().zip(topics) {
            let partitions =
                topic.unfilled.iter().filter_map(|it| wanted.partitions.get(*it as usize));
            left.extend(partitions.map(|partition| (wanted, topic.id, partition)));
        }
        let bytes = |partition: &Partition| partition.files.iter().map(|it| it.bytes).sum::<u64>();
        let total: u64 = self.topics.iter().flat_map(|it| it.partitions).map(bytes).sum();
        self.progress.set(total - left.iter().map(|it| bytes(it.2)).sum::<u64>(), total);
        let fills = stream::iter(left).map(|(wanted, id, partition)| {
            let choice = id as usize
                + partition.partition as usize
                + self.failed_rounds / FAILED_ROUNDS_BEFORE_REASSIGNMENT;
            let node = nodes.get(choice % nodes.len().max(1));
            async move {
                let node = node.ok_or_else(|| interrupted("no node responds"))?;
                files::upload_partition(self, node, wanted, id, partition)
                    .await
                    .map_err(make_retriable)
            }
        });
        // Continue after a retriable error, so that a failing node does not delay the uploads to the other nodes.
        let mut fills = fills.buffer_unordered(COPIES_MAX);
        let mut outcome = Ok(());
        while let Some(filled) = fills.next().await {
            match filled {
                Err(error @ BackupError::Interrupted { .. }) => outcome = Err(error),
                filled => filled?,
            }
        }
        outcome
    }
}
