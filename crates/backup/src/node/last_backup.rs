//! Tracks the time of the last backup, and where backups went. The backup command reports both to every node, which
//! saves them on disk.

use duramen_actors::log::history::RetentionHoldCounter;
use duramen_log::disk::Disk;
use duramen_log::{LogError, stable};
use duramen_model::{Clock, Timestamp};
use duramen_observe::metrics::{Snapshot, catalogue as of};
use duramen_runtime::replicas::partition::SharedReplicaDeps;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const NAME: &str = "last-backup";
const MAGIC: [u8; 4] = *b"DBKP";
const VERSION: u32 = 1;
const LOCATIONS_NAME: &str = "backup-locations";
const LOCATIONS_MAGIC: [u8; 4] = *b"DLOC";
/// The number of the most recently used locations that a node remembers.
const LOCATIONS_MAX: usize = 256;

pub struct LastBackupTimeFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    clock: Arc<dyn Clock>,
    holds: RetentionHoldCounter,
    taken_at: Mutex<Option<Timestamp>>,
    /// The hashes of the backups' URLs, the most recent last.
    locations: Mutex<Vec<u64>>,
    /// The time of the node's start, on the monotonic clock.
    started_at: Duration,
}

impl LastBackupTimeFile {
    /// Loads the time of the last backup. An unreadable file counts as no backup. This function blocks.
    pub fn load(context: &SharedReplicaDeps, clock: &Arc<dyn Clock>) -> Arc<Self> {
        let disk = Arc::clone(&context.disk);
        let path = context.settings.data_dir.join(NAME);
        let read = stable::read(&*disk, &path, MAGIC, VERSION).ok();
        let at = read.and_then(|(_, bytes)| Some(i64::from_be_bytes(bytes.try_into().ok()?)));
        let clock = Arc::clone(clock);
        let holds = context.history.backup_holds.clone();
        let at = Mutex::new(at.map(Timestamp));
        let started_at = clock.monotonic();
        let read =
            stable::read(&*disk, &path.with_file_name(LOCATIONS_NAME), LOCATIONS_MAGIC, VERSION);
        let (_, bytes) = read.unwrap_or_default();
        let locations = bytes.as_chunks::<8>().0.iter().map(|id| u64::from_be_bytes(*id));
        let locations = Mutex::new(locations.collect());
        Arc::new(Self { disk, path, clock, holds, taken_at: at, locations, started_at })
    }

    /// Records in memory that a backup was taken at this time.
    pub(super) fn record(&self, taken: Timestamp, location: u64) {
        let mut locations = self.locations.lock();
        locations.retain(|known| *known != location);
        locations.push(location);
        if locations.len() > LOCATIONS_MAX {
            locations.remove(0);
        }
        // Never store a time in the future. It would make the last backup look recent even if later backups fail.
        let taken = taken.min(self.clock.wall());
        *self.taken_at.lock() = Some(taken);
    }

    pub(super) fn knows_location(&self, location: u64) -> bool {
        self.locations.lock().contains(&location)
    }

    /// Saves what was recorded on disk. This function blocks, and calls must not overlap.
    pub(super) fn save(&self) -> Result<(), LogError> {
        let Some(taken) = *self.taken_at.lock() else { return Ok(()) };
        let locations: Vec<u8> =
            self.locations.lock().iter().flat_map(|id| id.to_be_bytes()).collect();
        let path = self.path.with_file_name(LOCATIONS_NAME);
        stable::write(&*self.disk, &path, LOCATIONS_MAGIC, VERSION, &locations)?;
        stable::write(&*self.disk, &self.path, MAGIC, VERSION, &taken.0.to_be_bytes())
    }

    /// Returns the age of the last backup, or `None` if there has been none.
    pub fn age_ms(&self) -> Option<u64> {
        let at = (*self.taken_at.lock())?;
        Some(self.clock.wall().0.saturating_sub(at.0).max(0).unsigned_abs())
    }

    /// Returns how long the node has been running, if it has never taken part in a backup.
    pub fn uptime_without_backup(&self) -> Option<Duration> {
        let uptime = self.clock.monotonic().saturating_sub(self.started_at);
        self.taken_at.lock().is_none().then_some(uptime)
    }

    pub fn collect_metrics(&self, snapshot: &mut Snapshot) {
        snapshot.number(&of::BACKUP_HOLDS, &[], self.holds.count() as f64);
        if let Some(age_ms) = self.age_ms() {
            snapshot.number(&of::BACKUP_AGE, &[], age_ms as f64 / 1000.0);
        }
    }
}
