//! The inputs (events and external state) and outputs (commands) of the state machine for a replica's old records.

use super::tiering::{
    ObjectStoreRequest, ObjectStoreResponse, TieringDiagnosticEvent, TopicTieringSettings,
};
use super::{
    ColdFileCopyOutcome, ColdFileCopySource, CompactionRunOutcome, LogHousekeepingOutcome,
    RemovalApproval, TombstoneExpiryOffsetLimit, TopicCompactionPolicy,
};
use duramen_api::compaction::CompactionState;
use duramen_api::image::ImageChannel;
use duramen_log::cold::ColdList;
use duramen_log::{Local, LogError};
use duramen_model::{Offset, ReplicaId, Term, Timestamp, with_causes};
use std::sync::Arc;
use std::time::{Duration, Instant};

#[derive(Debug)]
pub enum Event {
    /// The log has been opened. For a tiered replica, `floor` is its start offset at the time when tiering was enabled.
    Opened {
        floor: Option<Offset>,
    },
    /// The topic's settings have changed.
    SettingsChanged {
        policy: TopicCompactionPolicy,
        /// The tiering settings, or `None` if the topic is not tiered.
        tier: Option<TopicTieringSettings>,
        /// Whether compaction would now keep or remove different records than before.
        has_new_rules: bool,
    },
    /// The replica became tiered while its log was open. `floor` has the same meaning as in [`Event::Opened`].
    TieringBegan {
        floor: Option<Offset>,
    },
    Housekept(LogHousekeepingOutcome),
    /// The response to [`HistoryCommand::ApproveRemoval`].
    RemovalApproved(RemovalApproval),
    PassBegan,
    PassEnded(CompactionRunOutcome),
    /// The leader has sent a snapshot that lists these cold files.
    Offered(Arc<ColdFileCopySource>),
    CopyEnded(ColdFileCopyOutcome),
    /// The log is about to be reset to a snapshot.
    Resetting,
    /// The log has been reset to a snapshot, and the snapshot's cold files have replaced the replica's own.
    Reset,
    /// A reader has found a damaged cold file. The text describes the damage and names the file.
    ColdFileDamaged(String),
    /// The partition now has these replicas, according to the catalogue.
    ReplicasAre(Vec<ReplicaId>),
    /// The response to [`HistoryCommand::RequestExpiryLimit`], which says which tombstones may expire. It also lists the queried
    /// replicas, in case an [`Event::ReplicasAre`] was lost.
    ExpiryAllowed(TombstoneExpiryOffsetLimit, Vec<ReplicaId>),
    /// The timer set by [`HistoryCommand::ScheduleCheck`] has expired.
    Look,
    /// The replica has been granted the permit for object store requests that [`HistoryCommand::AcquireStorePermit`] asked for.
    StoreTurn {
        may_upload: bool,
    },
    /// The response to [`HistoryCommand::Store`].
    Store(ObjectStoreResponse),
    /// A reader needs a tiered offset that no known object in the object store covers.
    ObjectUnlisted,
    /// A download from the object store for a reader has finished. Holds the error if it failed.
    ObjectLoaded(Option<String>),
    /// A reader has verified the tiered records at this offset. Holds a description of the damage, if it found any.
    ObjectRead(Offset, Option<String>),
}

impl Event {
    /// Returns the event's name as `duramen tap` shows it.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Opened { .. } => "Opened",
            Self::SettingsChanged { .. } => "SettingsChanged",
            Self::TieringBegan { .. } => "TieringBegan",
            Self::Housekept(_) => "Housekept",
            Self::RemovalApproved(_) => "RemovalApproved",
            Self::PassBegan => "PassBegan",
            Self::PassEnded(_) => "PassEnded",
            Self::Offered(_) => "CopyCold",
            Self::CopyEnded(_) => "CopyEnded",
            Self::Resetting => "Resetting",
            Self::Reset => "Reset",
            Self::ColdFileDamaged(_) => "ColdFileDamaged",
            Self::ReplicasAre(_) => "ReplicasAre",
            Self::ExpiryAllowed(..) => "ExpiryAllowed",
            Self::Look => "Look",
            Self::StoreTurn { .. } => "StoreTurn",
            Self::Store(answer) => answer.name(),
            Self::ObjectUnlisted => "ObjectUnlisted",
            Self::ObjectLoaded(_) => "ObjectLoaded",
            Self::ObjectRead(..) => "ObjectRead",
        }
    }
}

#[derive(Debug)]
pub enum HistoryCommand {
    /// Start a housekeeping run.
    RunHousekeeping,
    /// Have the topic's settings confirmed, so that retention may remove the records below this offset.
    ApproveRemoval(Offset),
    /// Ask the other replicas which tombstones may expire.
    RequestExpiryLimit,
    /// Queue a compaction run up to offset `until`, below which no transaction is open. The run keeps all tombstones at
    /// or above `keep_tombstones_from`.
    Compact {
        until: Offset,
        keep_tombstones_from: Offset,
    },
    Copy(Arc<ColdFileCopySource>),
    /// Cancel the current compaction run or copy of cold files. The cancelled work still reports its end with
    /// [`Event::PassEnded`] or [`Event::CopyEnded`].
    Cancel,
    /// Send [`Event::Look`] after this time at the latest.
    ScheduleCheck(Duration),
    /// Acquire the permit that this replica needs to send requests to the object store.
    AcquireStorePermit {
        may_upload: bool,
    },
    Store(ObjectStoreRequest),
    /// Release the replica's permit for requests to the object store.
    ReleaseStorePermit,
    /// Wake the readers that are waiting for the object store, and those waiting at the partition's start offset.
    WakeReaders,
    /// Write a diagnostic log message.
    Log(TieringDiagnosticEvent),
}

/// The state of the node and the replica that the state machine reads while it handles an event.
#[derive(Clone, Copy)]
pub struct HistoryInputs<'f> {
    /// The node's monotonic time.
    pub now: Duration,
    pub wall: Timestamp,
    /// Real time, which paces requests to the store even if a test has stopped the node's clock.
    pub instant: Instant,
    /// Whether a backup is running, which suspends retention and compaction. Compaction could otherwise remove a key's
    /// value in favour of a newer one beyond the backup's end offset, and the backup would lack that key.
    pub is_held_by_backup: bool,
    /// The names of the other nodes, for status messages.
    pub image: &'f ImageChannel,
    /// Whether the node may write cold files and has caught up with the catalogue. Until then, a replica may be running
    /// with outdated settings.
    pub is_current: bool,
    /// Whether `wall` is a time that the cluster has confirmed.
    pub has_cluster_time: bool,
    /// The number of times that clients have requested compaction.
    pub compaction_requests: u64,
    /// Whether the log has so many aborted transactions that a compaction run should purge their records.
    pub wants_purge: bool,
    pub cold: &'f ColdList,
    /// The records on the replica's disk, or `None` before the log's first recovery.
    pub local: Option<&'f dyn LocalLogOffsetsAndSize>,
    /// The last stable offset, below which no transaction is open.
    pub stable: Offset,
    /// The offset up to which a table topic's key index has read the log, or the maximum offset if there is no index.
    pub compactable: Offset,
    /// The offset before which a client has deleted all records.
    pub deleted_before: Offset,
    /// The current term if this replica is the leader, and otherwise `None`.
    pub leader_term: Option<Term>,
}

/// Reports the offsets and the size of the records on the replica's own disk. [`Local`] implements it.
pub trait LocalLogOffsetsAndSize {
    fn start(&self) -> Offset;
    fn closed_end(&self) -> Offset;
    fn bytes_from(&self, from: Offset) -> u64;
}

impl LocalLogOffsetsAndSize for Local {
    fn start(&self) -> Offset {
        self.start()
    }

    fn closed_end(&self) -> Offset {
        self.closed_end()
    }

    fn bytes_from(&self, from: Offset) -> u64 {
        self.bytes_from(from)
    }
}

/// A failure to compact or to copy cold files, as it appears in the compaction status.
#[derive(Debug, Clone)]
pub struct CompactionFailure {
    pub(super) state: CompactionState,
    pub(super) reason: String,
}

impl CompactionFailure {
    /// A failure whose cause is neither the disk nor a damaged file.
    pub fn failed(reason: String) -> Self {
        Self { state: CompactionState::Failed, reason }
    }

    /// Describes a failure. `what` names the operation that failed, such as "compaction".
    pub fn from_log_error(what: &str, error: &LogError) -> Self {
        let cause = with_causes(error);
        let (state, reason) = match error {
            LogError::DiskFull { .. } => (
                CompactionState::DiskFull,
                format!("{what} stopped: {cause}; it is retried when the disk has room"),
            ),
            LogError::Corrupt { .. } | LogError::Undecodable { .. } => {
                (CompactionState::Damaged, with_repair_advice(&format!("{what} stopped: {cause}")))
            }
            _ => (CompactionState::Failed, format!("{what} failed and will be retried: {cause}")),
        };
        Self { state, reason }
    }
}

/// Appends repair advice to the description of a damaged file.
pub(super) fn with_repair_advice(damage: &str) -> String {
    format!(
        "{damage}; the damaged records are not served, and `duramen partition repair` replaces a \
         damaged replica"
    )
}
