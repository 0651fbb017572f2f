//! Takes the cut: an end offset for every partition, chosen so that together they form a consistent state from which
//! the cluster can continue.
//!
//! Transaction commits are paused during the cut, so each transaction is either fully included or fully left out. End
//! offsets are collected first for consumer groups, then for work queues, and then for ordinary topics. This order
//! ensures that no committed offset is ahead of its records, and that no finished job lacks its result. The schema
//! registry comes last, so that no record lacks its schema.
//!
//! Acknowledgements are delayed too, so a record that a client wrote after another was acknowledged never lacks that one.

use super::BackupError;
use super::error::{failed, interrupted};
use super::lease::now_ms;
use super::manifest::{SettingsAccess, snapshot_in};
use super::nodes::{ClusterRetentionHold, hold_request};
use bytes::Bytes;
use duramen_api::schemas::SERVICE as SCHEMAS;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_hooks::coverage_point;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_metadata::cluster::{Catalogue, CatalogueRecord, Topic};
use duramen_model::{GroupId, Offset, TopicId};
use duramen_services::groups::SERVICE as GROUPS;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of attempts to choose consistent end offsets before the whole backup starts over. Transaction
/// commits are paused during each attempt, and resume between attempts.
const TRIES_MAX: usize = 10;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The time within which leaders must report their end offsets. Nodes pause transaction commits for at most this long,
/// so with slower leaders the pause would always expire before all offsets were collected.
const COMMIT_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The maximum number of leaderless partitions that an error message names.
const LISTED_PARTITIONS_MAX: usize = 5;
/// The name of the transaction coordinator's service, whose internal topic is not restored.
const TRANSACTIONS: &str = "transactions";

/// The range of a partition's offsets that a backup covers, and the node from which those records are read.
pub(super) struct PartitionBackupBounds {
    pub topic: String,
    pub cut: pb::PartitionCut,
    /// The index of the partition's leader in `ClusterRetentionHold::nodes`.
    pub node: usize,
    /// The id that the nodes store for this backup's set of end offsets. A later backup looks for this id to check
    /// that a node's disk has not been rolled back.
    pub cut_id: u64,
    /// The cut ids of the backups that the leader has taken part in.
    pub recorded_cuts: Arc<pb::NotedCuts>,
    /// The offset at which the partition continued after its latest recovery, or 0.
    pub reopened_at: Offset,
}

pub(super) struct ConsistentCut {
    pub taken_ms: i64,
    pub catalogue: Bytes,
    pub partitions: Vec<PartitionBackupBounds>,
    pub settings_access: Option<SettingsAccess>,
    pub retention_age_ms: Option<u64>,
}

type CutEndOffsets = BTreeMap<(u32, u32), (usize, pb::PartitionCut)>;

enum ConsistentCutError {
    /// The attempt failed for this reason, and can be retried without taking new retention holds.
    Retry(String),
    Fatal(BackupError),
}

impl From<BackupError> for ConsistentCutError {
    fn from(error: BackupError) -> Self {
        Self::Fatal(error)
    }
}

pub(super) async fn take(cluster: &mut ClusterRetentionHold) -> Result<ConsistentCut, BackupError> {
    let mut why = String::new();
    for _ in 0..TRIES_MAX {
        match try_once(cluster).await {
            Ok(cut) => return record_cut_id(cluster, cut).await,
            Err(ConsistentCutError::Retry(reason)) => why = reason,
            Err(ConsistentCutError::Fatal(error)) => return Err(error),
        }
        coverage_point!("backup.cut-retried");
        tokio::time::sleep(RETRY_DELAY).await;
    }
    let reasons: Vec<_> =
        std::iter::once(why).chain(cluster.skipped_node_reasons.iter().cloned()).collect();
    Err(interrupted(format!("no consistent cut was possible: {}", reasons.join("; "))))
}

/// Makes all nodes save an id for this backup's end offsets (its cut), so that a later backup can detect a disk that
/// was rolled back. The id is saved last, so a leader's disk that has the id also has the records up to the cut.
async fn record_cut_id(
    cluster: &mut ClusterRetentionHold,
    mut cut: ConsistentCut,
) -> Result<ConsistentCut, BackupError> {
    let cut_id = uuid::Uuid::new_v4().as_u64_pair().1;
    let responses =
        cluster.step(&pb::HoldRequest { cut_id, ..hold_request(pb::HoldStep::Check) }).await?;
    cut.retention_age_ms = responses.iter().filter_map(|it| it.retention_age_ms).min();
    let any_has = |setting| responses.iter().any(|response| response.access_setting() == setting);
    cut.settings_access = match () {
        () if any_has(pb::AccessSetting::Enabled) => Some(SettingsAccess::Enabled),
        () if any_has(pb::AccessSetting::Files) => Some(SettingsAccess::Files),
        () if any_has(pb::AccessSetting::Unknown) => None,
        () => Some(SettingsAccess::Off),
    };
    let recorded_cuts: Vec<_> =
        responses.into_iter().map(|it| Arc::new(it.noted_cuts.unwrap_or_default())).collect();
    for at in &mut cut.partitions {
        at.cut_id = cut_id;
        at.recorded_cuts = recorded_cuts[at.node].clone();
    }
    Ok(cut)
}

/// Checks for conditions that prevent consistent end offsets, such as missing or slow leaders. This check does not
/// pause transaction commits.
async fn check_obstacles(
    cluster: &mut ClusterRetentionHold,
    catalogue: &Catalogue,
) -> Result<(), ConsistentCutError> {
    let topics = catalogue.topics.values().map(|topic| topic.id.0).collect();
    let step = pb::HoldRequest { topics, stuck_commits: true, ..hold_request(pb::HoldStep::Ends) };
    let started_at = Instant::now();
    let responses = run_on_all_nodes(cluster, &step).await?;
    let took = started_at.elapsed();
    let cuts = responses.iter().flat_map(|response| &response.cuts);
    let led: BTreeSet<_> = cuts.map(|cut| (TopicId(cut.topic_id), cut.partition)).collect();
    let mut missing = catalogue.partitions().filter_map(|(group, name, ..)| {
        let (_, number) = group.partition().filter(|partition| !led.contains(partition))?;
        Some(format!("{name}/{number}"))
    });
    let named = Vec::from_iter(missing.by_ref().take(LISTED_PARTITIONS_MAX));
    let mut obstacles = Vec::new();
    match missing.count() {
        _ if named.is_empty() => {}
        0 => obstacles.push(format!("no leader responds for {}", named.join(", "))),
        more => obstacles.push(format!(
            "no leader responds for {} and {more} more partitions",
            named.join(", ")
        )),
    }
    obstacles.extend(responses.into_iter().flat_map(|response| response.stuck_commits));
    if obstacles.is_empty() && took > COMMIT_PAUSE_MAX {
        obstacles.push(format!(
            "the leaders need {took:.1?} to report their offsets, which is longer than commits \
             can be paused: run the command closer to the nodes; without transactions, --force takes \
             a backup that may hold a record without one that was acknowledged before it"
        ));
    }
    if obstacles.is_empty() { Ok(()) } else { Err(ConsistentCutError::Retry(obstacles.join("; "))) }
}

async fn try_once(cluster: &mut ClusterRetentionHold) -> Result<ConsistentCut, ConsistentCutError> {
    let before = fetch_catalogue(cluster).await?;
    let transactions = before.topics.values().find(|it| it.internal() == Some(TRANSACTIONS));
    if cluster.delays_acks || transactions.is_some() {
        check_obstacles(cluster, &before).await?;
    }
    let Some(transactions) = transactions.filter(|_| !is_injected(InjectedBug::CutWithoutPause))
    else {
        return while_paused(cluster, &before).await;
    };
    let cut = async {
        let paused = run_on_all_nodes(cluster, &hold_request(pb::HoldStep::Pause)).await?;
        let paused: BTreeSet<u32> = paused.into_iter().flat_map(|it| it.coordinators).collect();
        if paused.len() < transactions.partitions.len() {
            return Err(ConsistentCutError::Retry(
                "a transaction coordinator has no leader".into(),
            ));
        }
        while_paused(cluster, &before).await
    };
    let cut = match cut.await {
        Err(ConsistentCutError::Fatal(error)) => return Err(error.into()),
        cut => cut,
    };
    let resumed = run_on_all_nodes(cluster, &hold_request(pb::HoldStep::Resume)).await;
    cut.and_then(|cut| resumed.map(|_| cut))
}

/// Runs `work` while the nodes delay acknowledgements.
async fn without_acks<T>(
    cluster: &mut ClusterRetentionHold,
    work: impl AsyncFnOnce(&mut ClusterRetentionHold) -> Result<T, ConsistentCutError>,
) -> Result<T, ConsistentCutError> {
    if !cluster.delays_acks {
        return work(cluster).await;
    }
    let delay =
        |is_on| pb::HoldRequest { delays_acks: Some(is_on), ..hold_request(pb::HoldStep::Check) };
    let outcome = match run_on_all_nodes(cluster, &delay(true)).await {
        Ok(_) => work(cluster).await,
        Err(error) => Err(error),
    };
    if let Err(ConsistentCutError::Fatal(_)) = outcome {
        return outcome;
    }
    let released = run_on_all_nodes(cluster, &delay(false)).await;
    outcome.and_then(|done| released.map(|_| done))
}

async fn while_paused(
    cluster: &mut ClusterRetentionHold,
    before: &Catalogue,
) -> Result<ConsistentCut, ConsistentCutError> {
    let taken_ms = now_ms();
    let mut ends = CutEndOffsets::new();
    let of_users: fn(&Topic) -> bool = |topic| topic.internal().is_none();
    if is_injected(InjectedBug::CutTopicsFirst) {
        add_ends(cluster, before, of_users, &mut ends).await?;
    }
    add_ends(cluster, before, |topic| topic.internal() == Some(GROUPS), &mut ends).await?;
    let of_others: fn(&Topic) -> bool =
        |topic| topic.internal().is_some_and(|it| it != GROUPS && it != SCHEMAS);
    without_acks(cluster, async |cluster| {
        add_ends(cluster, before, of_others, &mut ends).await?;
        add_ends(cluster, before, of_users, &mut ends).await
    })
    .await?;
    // Read the catalogue again, so that it contains every topic that committed offsets and job results refer to.
    let mut catalogue = fetch_catalogue(cluster).await?;
    if !internal_topic_shapes(before).eq(internal_topic_shapes(&catalogue)) {
        return Err(ConsistentCutError::Retry(
            "an internal topic was created, resized or deleted".into(),
        ));
    }
    add_ends(cluster, &catalogue, of_users, &mut ends).await?;
    add_schemas(cluster, &catalogue, &mut ends).await?;
    keep_starts(before, &mut catalogue);
    let mut partitions = Vec::new();
    for (name, topic) in &catalogue.topics {
        for (number, placement) in (0..).zip(&topic.partitions) {
            let missing = || {
                ConsistentCutError::Retry(format!(
                    "no leader of {name}/{number} reports its offsets"
                ))
            };
            let (node, mut cut) = ends.remove(&(topic.id.0, number)).ok_or_else(missing)?;
            // Transactional ids are not restored.
            let is_dropped = topic.internal() == Some(TRANSACTIONS);
            cut.start = if is_dropped { cut.end } else { cut.start.max(placement.start.0) };
            cut.start = cut.start.min(cut.end);
            partitions.push(PartitionBackupBounds {
                topic: name.to_string(),
                cut,
                node,
                cut_id: 0,
                recorded_cuts: Arc::default(),
                reopened_at: catalogue
                    .recoveries
                    .reopened_at(GroupId::partition_of(topic.id, number)),
            });
        }
    }
    let catalogue = CatalogueRecord::Snapshot { catalogue, at: Offset(0) }.encode();
    Ok(ConsistentCut {
        taken_ms,
        catalogue,
        partitions,
        settings_access: None,
        retention_age_ms: None,
    })
}

async fn add_schemas(
    cluster: &mut ClusterRetentionHold,
    known: &Catalogue,
    ends: &mut CutEndOffsets,
) -> Result<(), ConsistentCutError> {
    let of_schemas: fn(&Topic) -> bool = |topic| topic.internal() == Some(SCHEMAS);
    if known.topics.values().any(of_schemas) {
        return add_ends(cluster, known, of_schemas, ends).await;
    }
    if fetch_catalogue(cluster).await?.topics.values().any(of_schemas) {
        Err(ConsistentCutError::Retry("the first schema was registered".into()))
    } else {
        Ok(())
    }
}

/// Resets the partitions' start offsets to those in the earlier catalogue `before`. If records were deleted in the
/// meantime, the newer start offsets could lie beyond the consumer groups' committed offsets in the backup.
fn keep_starts(before: &Catalogue, catalogue: &mut Catalogue) {
    catalogue.topics.update_all(|name, topic| {
        let Some(was) = before.topics.get(name).filter(|was| was.id == topic.id) else { return };
        for (placement, was) in topic.partitions.iter_mut().zip(&was.partitions) {
            placement.start = was.start;
        }
    });
}

/// Returns the id, partition count and resize state of each internal topic.
fn internal_topic_shapes(
    catalogue: &Catalogue,
) -> impl Iterator<Item = (TopicId, usize, impl PartialEq)> {
    let internal = catalogue.topics.values().filter(|topic| topic.internal().is_some());
    internal.map(|topic| (topic.id, topic.partitions.len(), topic.resized))
}

/// Requests the end offsets of the selected topics from their leaders, and adds them to `ends`. If several nodes report
/// the same partition, the first report is used.
async fn add_ends(
    cluster: &mut ClusterRetentionHold,
    catalogue: &Catalogue,
    is_wanted: fn(&Topic) -> bool,
    ends: &mut CutEndOffsets,
) -> Result<(), ConsistentCutError> {
    let lacks_end = |topic: &Topic| {
        (0..topic.partitions.len() as u32).any(|it| !ends.contains_key(&(topic.id.0, it)))
    };
    let topics = catalogue.topics.values().filter(|topic| is_wanted(topic) && lacks_end(topic));
    let topics: Vec<_> = topics.map(|topic| topic.id.0).collect();
    if topics.is_empty() {
        return Ok(());
    }
    let step = pb::HoldRequest { topics, ..hold_request(pb::HoldStep::Ends) };
    for (node, response) in run_on_all_nodes(cluster, &step).await?.into_iter().enumerate() {
        for cut in response.cuts {
            ends.entry((cut.topic_id, cut.partition)).or_insert((node, cut));
        }
    }
    Ok(())
}

/// Sends a request of the backup protocol to every node, and fails unless all of them succeed.
async fn run_on_all_nodes(
    cluster: &mut ClusterRetentionHold,
    step: &pb::HoldRequest,
) -> Result<Vec<pb::HoldResponse>, ConsistentCutError> {
    let responses = cluster.step(step).await?;
    match responses.iter().find(|response| !response.again.is_empty()) {
        Some(response) => Err(ConsistentCutError::Retry(response.again.clone())),
        None => Ok(responses),
    }
}

async fn fetch_catalogue(
    cluster: &mut ClusterRetentionHold,
) -> Result<Catalogue, ConsistentCutError> {
    let response = cluster.nodes[0].step(hold_request(pb::HoldStep::Catalogue)).await?;
    if !response.again.is_empty() {
        // This node may be partitioned from the others. The next attempt starts with another node.
        return Err(interrupted(response.again).into());
    }
    Ok(snapshot_in(&response.catalogue).map_err(failed)?)
}
