//! Measures the free space on the node's disk, even while no records are being appended.

use super::growth::{ReplicaBytes, ReplicaGrowthHistory, ReplicaMeasurement};
use duramen_api::observe::DiskUsage;
use duramen_log::disk::{Disk, is_out_of_inodes};
use duramen_observe::alerts::FreeDiskSpaceHistory;
use duramen_observe::metrics::{Snapshot, catalogue};
use duramen_runtime::replicas::LocalReplicaRegistry;
use duramen_runtime::replicas::partition::SharedReplicaDeps;
use duramen_runtime::tree::task;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub(crate) struct DiskSpaceMonitor {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    reserve_bytes: u64,
    /// The free bytes at the last measurement, and their trend.
    last_measurement: Mutex<Option<(u64, FreeDiskSpaceHistory)>>,
    /// The size of the file system at the last measurement.
    total_bytes: Mutex<Option<u64>>,
    lacks_inodes: AtomicBool,
    growth: Mutex<ReplicaGrowthHistory>,
}

impl DiskSpaceMonitor {
    pub fn new(SharedReplicaDeps { settings, disk, .. }: &SharedReplicaDeps) -> Arc<Self> {
        Arc::new(Self {
            disk: Arc::clone(disk),
            directory: settings.data_dir.clone(),
            reserve_bytes: settings.log.reserve_free_bytes.bytes(),
            last_measurement: Mutex::default(),
            total_bytes: Mutex::default(),
            lacks_inodes: AtomicBool::new(false),
            growth: Mutex::default(),
        })
    }

    /// Measures the free space. There is no timeout, so the call waits for as long as the disk hangs.
    pub async fn measure(&self, replicas: &LocalReplicaRegistry, now: Duration) {
        let disk = Arc::clone(&self.disk);
        let directory = self.directory.clone();
        let measure = move || {
            (disk.free_bytes(&directory), total_bytes(&directory), is_out_of_inodes(&directory))
        };
        // Errors are ignored here, because the partitions report file system failures.
        if let (Ok(free_bytes), total_bytes, lacks_inodes) = task::blocking(measure).await {
            let replicas = replicas.clone();
            let measured = task::blocking(move || measure_replicas(&replicas)).await;
            self.lacks_inodes.store(lacks_inodes, Ordering::Relaxed);
            *self.total_bytes.lock() = total_bytes;
            let usable_bytes = free_bytes.saturating_sub(self.reserve_bytes);
            self.growth.lock().observe(usable_bytes, &measured, now);
            let mut known = self.last_measurement.lock();
            let (free, trend) = known.get_or_insert_default();
            *free = free_bytes;
            trend.observe(usable_bytes, now);
        }
    }

    /// Returns whether the file system was out of inodes at the last measurement.
    pub fn lacks_inodes(&self) -> bool {
        self.lacks_inodes.load(Ordering::Relaxed)
    }

    /// Returns whether retention is expected to keep the disk from filling within a day, despite the trend.
    pub fn is_growth_contained(&self) -> bool {
        self.growth.lock().is_contained()
    }

    /// Returns the last measured free bytes and their trend.
    pub fn last_measurement(&self) -> (u64, FreeDiskSpaceHistory) {
        self.last_measurement.lock().clone().unwrap_or_default()
    }

    /// Returns the free space and the size of the file system, once both are known.
    pub fn usage(&self) -> Option<DiskUsage> {
        let free_bytes = self.last_measurement.lock().as_ref()?.0;
        let total_bytes = (*self.total_bytes.lock())?;
        (free_bytes <= total_bytes).then_some(DiskUsage { free_bytes, total_bytes })
    }

    pub fn add_to_snapshot(&self, snapshot: &mut Snapshot) {
        if let Some((free_bytes, _)) = *self.last_measurement.lock() {
            snapshot.number(&catalogue::DISK_FREE, &[], free_bytes as f64);
        }
    }
}

fn measure_replicas(replicas: &LocalReplicaRegistry) -> Vec<ReplicaMeasurement> {
    let measured = replicas.all().into_iter().filter_map(|(_, _, local)| {
        let running = local.started()?;
        let bytes = ReplicaBytes {
            stored: running.plan.published.size_bytes()?,
            appended: running.metrics.appended_bytes.get(),
        };
        let options = running.plan.config().options.clone();
        Some(ReplicaMeasurement { group: local.plan.group, bytes, options })
    });
    measured.collect()
}

/// Returns the size of a directory's file system, without the blocks that are reserved for root.
fn total_bytes(directory: &Path) -> Option<u64> {
    let status = rustix::fs::statvfs(directory).ok()?;
    let reserved = status.f_bfree.saturating_sub(status.f_bavail);
    Some(status.f_blocks.saturating_sub(reserved).saturating_mul(status.f_frsize))
}
