//! Backs up a running cluster: makes the nodes retain their records (a hold), chooses consistent end offsets for all
//! partitions (a cut), and copies the records into files.

use super::copy::copy;
use super::cut::{self, ConsistentCut};
use super::error::failed;
use super::nodes::{ClusterRetentionHold, hold_request};
use super::run::{BackupDestination, COPIES_MAX, run_with_lease};
use super::unfinished::StoredPartitions;
use super::{BackupError, ClusterBackupOptions, Manifest, Partition, ProgressReporter};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::TopicId;
use duramen_store::Store;
use futures_util::future::{join_all, select_all};
use futures_util::{StreamExt, stream};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of attempts at one backup.
const ATTEMPTS_MAX: usize = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The longest that a backup may wait for the object store before it must ask the nodes again to suspend retention. A
/// node resumes retention after one minute without a request from the backup.
const HOLD_IDLE_MAX: Duration = Duration::from_secs(30);

/// The maximum number of partitions that are copied concurrently under a rate limit. Each waiting read occupies 2 MiB of
/// its connection's 5 MiB window, and the responses that keep the hold alive must still get through.
const LIMITED_COPIES_MAX: usize = 2;

/// Backs up a running cluster. The backup starts over if a node that it reads from stops, or if a topic is deleted.
/// It then takes a new name, because the order of the names must be the order of the data.
///
/// # Errors
/// [`BackupError`]. Earlier backups are unchanged, and the next backup reuses the files that this one uploaded.
pub async fn create(
    store: &Store,
    source: &ClusterBackupOptions,
    progress: &ProgressReporter,
) -> Result<Manifest, BackupError> {
    let mut attempts =
        BackupRetryState { source: source.clone(), progress, attempts_left: ATTEMPTS_MAX };
    let mut cluster = attempts.hold().await?;
    if source.run.expects_earlier_backups {
        check_not_gone(store, &mut cluster).await?;
    }
    let cluster_id = cluster.cluster_id.clone();
    loop {
        match Box::pin(attempts.run(store, cluster)).await {
            Ok(manifest) => return Ok(manifest),
            Err(error) => attempts.prepare_retry(error).await?,
        }
        cluster = attempts.hold_again(&cluster_id).await?;
    }
}

/// Returns the number by which nodes remember a store's URL.
fn location_id(store: &Store) -> u64 {
    let digest = ring::digest::digest(&ring::digest::SHA256, store.name("").as_bytes());
    digest.as_ref()[..8].iter().fold(0, |all, byte| all << 8 | u64::from(*byte))
}

/// Fails if the store is empty although a node remembers a backup there, as happens if its disk is not mounted.
async fn check_not_gone(
    store: &Store,
    cluster: &mut ClusterRetentionHold,
) -> Result<(), BackupError> {
    match super::names(store).await {
        Ok(names) if !names.is_empty() => return Ok(()),
        Err(BackupError::Store(error)) if error.is_missing_store() => {}
        listed => drop(listed?),
    }
    let check =
        pb::HoldRequest { location: location_id(store), ..hold_request(pb::HoldStep::Check) };
    if cluster.step(&check).await?.iter().any(|response| response.knows_location) {
        return Err(BackupError::EarlierBackupsGone { place: store.name("") });
    }
    Ok(())
}

struct BackupRetryState<'m> {
    source: ClusterBackupOptions,
    progress: &'m ProgressReporter,
    attempts_left: usize,
}

impl BackupRetryState<'_> {
    /// Prepares the next attempt after `error`, or returns the error if it is not retriable or no attempts are left.
    async fn prepare_retry(&mut self, error: BackupError) -> Result<(), BackupError> {
        self.attempts_left = self.attempts_left.saturating_sub(1);
        if self.attempts_left == 0 || !matches!(error, BackupError::Interrupted { .. }) {
            return Err(error);
        }
        self.progress.add_warning(format!("the backup starts over: {error}"));
        self.source.addresses.rotate_left(1);
        tokio::time::sleep(RETRY_DELAY).await;
        Ok(())
    }

    async fn hold(&mut self) -> Result<ClusterRetentionHold, BackupError> {
        let cluster = loop {
            match Box::pin(ClusterRetentionHold::hold(&self.source)).await {
                Ok(cluster) => break cluster,
                Err(error) => self.prepare_retry(error).await?,
            }
        };
        for reason in &cluster.skipped_node_reasons {
            self.progress.add_warning(format!("the backup continues without a node: {reason}"));
        }
        // Remember all members' addresses, because the nodes that the user named may be the ones that fail.
        for address in cluster.nodes.iter().map(|node| node.admin.address().to_owned()) {
            if !self.source.addresses.contains(&address) {
                self.source.addresses.push(address);
            }
        }
        Ok(cluster)
    }

    async fn hold_again(&mut self, cluster_id: &str) -> Result<ClusterRetentionHold, BackupError> {
        let cluster = Some(self.hold().await?).filter(|cluster| cluster.cluster_id == cluster_id);
        cluster.ok_or_else(|| failed("the same addresses now belong to another cluster"))
    }

    /// Makes one attempt at the backup. The next attempt reuses the files that a failed one has uploaded.
    async fn run(
        &mut self,
        store: &Store,
        cluster: ClusterRetentionHold,
    ) -> Result<Manifest, BackupError> {
        let held_at = Instant::now();
        let cluster_id = cluster.cluster_id.clone();
        let (is_full, options, progress) =
            (self.source.is_full, self.source.run.clone(), self.progress);
        let copy = async |to: BackupDestination<'_>, mut stored| {
            let mut cluster = if held_at.elapsed() < HOLD_IDLE_MAX {
                cluster
            } else {
                self.hold_again(&cluster_id).await?
            };
            let cut = copy_up_to_cut(to, &mut cluster, &mut stored).await?;
            Ok((manifest(to, cluster_id.clone(), cut, stored), cluster))
        };
        let published = async |manifest: &Manifest, mut cluster: ClusterRetentionHold| {
            let finish = pb::HoldRequest {
                backup: manifest.name.clone(),
                taken_ms: manifest.taken_ms,
                location: location_id(store),
                ..hold_request(pb::HoldStep::Finish)
            };
            if let Err(error) = cluster.step(&finish).await {
                progress.add_warning(format!("a node was not notified of the backup: {error}"));
            }
        };
        run_with_lease(store, &cluster_id, is_full, &options, progress, copy, published).await
    }
}

/// Chooses consistent end offsets for all partitions, and copies the records up to those offsets. Records that the
/// object store already has, according to `stored`, are not copied again.
async fn copy_up_to_cut(
    to: BackupDestination<'_>,
    cluster: &mut ClusterRetentionHold,
    stored: &mut StoredPartitions,
) -> Result<ConsistentCut, BackupError> {
    let cut = Box::pin(cut::take(cluster)).await?;
    to.progress.set(0, cut.partitions.iter().map(|at| at.cut.size_bytes).sum());
    let admins: Vec<_> = cluster.nodes.iter().map(|node| node.admin.clone()).collect();
    let is_read = |node: usize| cut.partitions.iter().any(|at| at.node == node);
    let earlier = &*stored;
    let mut copied = Vec::new();
    let copying = async {
        let copies = stream::iter(&cut.partitions).map(|at| {
            let earlier = earlier.get(&(TopicId(at.cut.topic_id), at.cut.partition)).cloned();
            copy(to, admins[at.node].clone(), at, earlier)
        });
        let is_limited = to.options.limiter.rate().is_some();
        let copies_max = if is_limited { LIMITED_COPIES_MAX } else { COPIES_MAX };
        let mut copies = copies.buffer_unordered(copies_max);
        while let Some(partition) = copies.next().await {
            copied.push(partition?);
        }
        Ok(())
    };
    let keep_alives = cluster.nodes.iter_mut().enumerate().map(|(number, node)| {
        let is_needed = is_read(number);
        Box::pin(async move {
            let ended = node.keep_alive().await;
            if is_needed { ended } else { std::future::pending().await }
        })
    });
    let outcome = tokio::select! {
        outcome = copying => outcome,
        (ended, ..) = select_all(keep_alives) => Err(ended),
    };
    stored.extend(copied.into_iter().map(|it: Partition| ((it.topic, it.partition), it)));
    outcome?;
    let read = cluster.nodes.iter_mut().enumerate().filter(|(number, _)| is_read(*number));
    let checks = join_all(read.map(|(_, node)| node.step(hold_request(pb::HoldStep::Check)))).await;
    checks.into_iter().try_for_each(|checked| checked.map(drop))?;
    Ok(cut)
}

fn manifest(
    to: BackupDestination<'_>,
    cluster_id: String,
    cut: ConsistentCut,
    mut stored: StoredPartitions,
) -> Manifest {
    let of_cut = cut.partitions.iter().map(|at| (TopicId(at.cut.topic_id), at.cut.partition));
    let partitions = of_cut.filter_map(|at| stored.remove(&at)).collect();
    let manifest = to.manifest(cluster_id, cut.taken_ms, partitions, cut.catalogue);
    Manifest {
        settings_access: cut.settings_access,
        retention_age_ms: cut.retention_age_ms,
        ..manifest
    }
}
