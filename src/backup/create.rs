//! Makes a backup: lease, holds, cut, files, and last the manifest.

use super::base::Base;
use super::copy::{Destination, copy};
use super::cut::{self, Cut};
use super::error::failed;
use super::layout::{manifest_key, names, new_name};
use super::lease::{Lease, TIDYING_MAX, now_ms};
use super::nodes::{HeldCluster, asking};
use super::unfinished::{self, Notes, Stored};
use super::{BackupError, Manifest, Partition, Source, index};
use crate::model::TopicId;
use crate::wire::pb::duramen::v1 as pb;
use duramen_store::{READ_BYTES_MAX, Store};
use futures_util::future::{join_all, select_all};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How often a backup begins, and the pause before it begins again.
const ATTEMPTS_MAX: usize = 5;
const PAUSE: Duration = Duration::from_secs(1);
/// How many partitions are copied at a time. Each has up to two files in memory.
const COPIES_MAX: usize = 4;
/// If the store has kept a backup waiting for so long, it holds the nodes anew: they end a hold after a silent minute.
const HOLD_IDLE_MAX: Duration = Duration::from_secs(30);

/// Shows how far a backup is.
#[derive(Debug, Default)]
pub struct Meter {
    done_bytes: AtomicU64,
    total_bytes: AtomicU64,
    notes: Mutex<Vec<String>>,
}

impl Meter {
    /// About how many bytes are done, and of how many; 0 of 0 before the cut.
    pub fn bytes(&self) -> (u64, u64) {
        (self.done_bytes.load(Relaxed), self.total_bytes.load(Relaxed))
    }

    /// What has gone wrong since the last call, and has not ended the backup.
    pub fn take_notes(&self) -> Vec<String> {
        std::mem::take(&mut self.notes.lock())
    }

    pub(super) fn advance(&self, bytes: u64) {
        self.done_bytes.fetch_add(bytes, Relaxed);
    }

    pub(super) fn note(&self, note: String) {
        self.notes.lock().push(note);
    }
}

/// Backs up a running cluster. It starts over if a node that it reads from stops, or a topic is deleted.
///
/// # Errors
/// [`BackupError`]. Earlier backups are as they were, and the next one shares what this one has uploaded.
pub async fn create(
    store: &Store,
    source: &Source,
    meter: &Meter,
) -> Result<Manifest, BackupError> {
    let mut attempts = Attempts { source: source.clone(), meter, left: ATTEMPTS_MAX };
    let cluster = attempts.hold().await?;
    let held_at = Instant::now();
    store.create().await?;
    let (cluster_id, is_full) = (cluster.cluster_id.clone(), source.is_full);
    let mut known = names(store).await?;
    let name = new_name(now_ms(), known.last().map(String::as_str));
    let mut base = Box::pin(Base::find(store, &known, (&cluster_id, is_full), meter)).await?;
    let lease = Lease::take(store, &name, base.writers()).await?;
    let notes = Arc::new(Notes::new(store, &name, &cluster_id, is_full));
    let to = Destination { store, name: &name, meter, notes: &notes, is_full };
    known.push(name.clone());
    let copying = async {
        index::update(store, &known, &[]).await?;
        let stored = base.take_whole(store, &notes, meter).await?;
        let cluster = match held_at.elapsed() < HOLD_IDLE_MAX {
            true => cluster,
            false => attempts.hold_again(&cluster_id).await?,
        };
        let copied = attempts.copy_all(to, cluster, stored).await?;
        // Again, in case another run has written the index at the same time.
        index::update(store, std::slice::from_ref(&name), &[]).await?;
        Ok(copied)
    };
    let copied = lease.during(Box::pin(copying)).await;
    let (manifest, mut cluster) = match copied {
        Ok(copied) => copied,
        Err(error) => {
            let _ = timeout(TIDYING_MAX, notes.write(true)).await;
            lease.end().await;
            return Err(error);
        }
    };
    if let Err(error) = lease.during(Box::pin(publish(store, &manifest))).await {
        // The lease stays, because the manifest may yet appear.
        let _ = timeout(TIDYING_MAX, notes.write(true)).await;
        return Err(error);
    }
    let (backup, taken_ms) = (name.clone(), manifest.taken_ms);
    let finish = pb::HoldRequest { backup, taken_ms, ..asking(pb::HoldStep::Finish) };
    if let Err(error) = cluster.step(&finish).await {
        meter.note(format!("a node has not learnt of the backup: {error}"));
    }
    drop(cluster);
    // What stays of these goes with the next deletion.
    let _ = timeout(TIDYING_MAX, notes.remove()).await;
    if let Some(it) = base.failed {
        let _ = timeout(TIDYING_MAX, unfinished::remove(store, &it.name, 0..it.notes)).await;
    }
    lease.end().await;
    Ok(manifest)
}

async fn publish(store: &Store, manifest: &Manifest) -> Result<(), BackupError> {
    let bytes = manifest.encode();
    Manifest::decode(&bytes).map_err(|why| failed(format!("the manifest is wrong: {why:?}")))?;
    if bytes.len() as u64 > READ_BYTES_MAX {
        return Err(failed("the backup has too many files: its manifest could not be read again"));
    }
    Ok(store.put(&manifest_key(&manifest.name), bytes).await?)
}

struct Attempts<'m> {
    source: Source,
    meter: &'m Meter,
    left: usize,
}

impl Attempts<'_> {
    /// Returns if another attempt follows.
    async fn after(&mut self, error: BackupError) -> Result<(), BackupError> {
        self.left -= 1;
        if self.left == 0 || !matches!(error, BackupError::Interrupted { .. }) {
            return Err(error);
        }
        self.meter.note(format!("the backup starts over: {error}"));
        self.source.addresses.rotate_left(1);
        tokio::time::sleep(PAUSE).await;
        Ok(())
    }

    async fn hold(&mut self) -> Result<HeldCluster, BackupError> {
        let cluster = loop {
            match Box::pin(HeldCluster::hold(&self.source)).await {
                Ok(cluster) => break cluster,
                Err(error) => self.after(error).await?,
            }
        };
        for reason in &cluster.absent {
            self.meter.note(format!("the backup goes on without a node: {reason}"));
        }
        // The given nodes may be the ones that fail.
        for address in cluster.nodes.iter().map(|node| node.admin.address().to_owned()) {
            if !self.source.addresses.contains(&address) {
                self.source.addresses.push(address);
            }
        }
        Ok(cluster)
    }

    async fn hold_again(&mut self, cluster_id: &str) -> Result<HeldCluster, BackupError> {
        let cluster = Some(self.hold().await?).filter(|cluster| cluster.cluster_id == cluster_id);
        cluster.ok_or_else(|| failed("another cluster answers at the same addresses now"))
    }

    async fn copy_all(
        &mut self,
        to: Destination<'_>,
        mut cluster: HeldCluster,
        mut stored: Stored,
    ) -> Result<(Manifest, HeldCluster), BackupError> {
        let cluster_id = cluster.cluster_id.clone();
        loop {
            let error = match attempt(to, &mut cluster, &mut stored).await {
                Ok(cut) => return Ok((manifest(to.name, cluster_id, cut, stored), cluster)),
                Err(error) => error,
            };
            drop(cluster);
            self.after(error).await?;
            stored.extend(to.notes.stored());
            cluster = self.hold_again(&cluster_id).await?;
        }
    }
}

/// Takes a cut, and brings `stored` up to it.
async fn attempt(
    to: Destination<'_>,
    cluster: &mut HeldCluster,
    stored: &mut Stored,
) -> Result<Cut, BackupError> {
    let cut = Box::pin(cut::take(cluster)).await?;
    to.meter.done_bytes.store(0, Relaxed);
    to.meter.total_bytes.store(cut.partitions.iter().map(|at| at.cut.size_bytes).sum(), Relaxed);
    let admins: Vec<_> = cluster.nodes.iter().map(|node| node.admin.clone()).collect();
    let is_read = |node: usize| cut.partitions.iter().any(|at| at.node == node);
    let (earlier, mut copied) = (&*stored, Vec::new());
    let copying = async {
        let copies = stream::iter(&cut.partitions).map(|at| {
            let earlier = earlier.get(&(TopicId(at.cut.topic_id), at.cut.partition)).cloned();
            copy(to, admins[at.node].clone(), at, earlier)
        });
        let mut copies = copies.buffer_unordered(COPIES_MAX);
        while let Some(partition) = copies.next().await {
            copied.push(partition?);
        }
        Ok(())
    };
    let keeping = cluster.nodes.iter_mut().enumerate().map(|(number, node)| {
        let is_needed = is_read(number);
        Box::pin(async move {
            let ended = node.keep().await;
            if is_needed { ended } else { std::future::pending().await }
        })
    });
    let outcome = tokio::select! {
        outcome = copying => outcome,
        (ended, ..) = select_all(keeping) => Err(ended),
    };
    stored.extend(copied.into_iter().map(|it: Partition| ((it.topic, it.partition), it)));
    outcome?;
    let read = cluster.nodes.iter_mut().enumerate().filter(|(number, _)| is_read(*number));
    let checks = join_all(read.map(|(_, node)| node.step(asking(pb::HoldStep::Check)))).await;
    checks.into_iter().try_for_each(|checked| checked.map(drop))?;
    Ok(cut)
}

fn manifest(name: &str, cluster_id: String, cut: Cut, mut stored: Stored) -> Manifest {
    let of_cut = cut.partitions.iter().map(|at| (TopicId(at.cut.topic_id), at.cut.partition));
    let mut partitions: Vec<_> = of_cut.filter_map(|at| stored.remove(&at)).collect();
    partitions.sort_unstable_by_key(|it| (it.topic, it.partition));
    let files = partitions.iter().flat_map(|partition| &partition.files);
    Manifest {
        name: name.into(),
        cluster_id,
        taken_ms: cut.taken_ms,
        version: env!("CARGO_PKG_VERSION").into(),
        added_bytes: files.filter(|file| file.backup == name).map(|file| file.bytes).sum(),
        settings_access: cut.settings_access,
        partitions,
        catalogue: cut.catalogue,
    }
}
