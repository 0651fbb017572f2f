//! The inputs and outputs of the state machine: events, facts and commands.

use super::{
    ColdCopySource, CompactionRunOutcome, CopyOutcome, HistoryPolicy, HousekeepingOutcome,
    TombstoneExpiryLimit,
};
use crate::log::cold::ColdList;
use crate::log::{Local, LogError};
use crate::tiering::{ObjectStoreResponse, StoreRequest, TierSettings, TieringLogEvent};
use duramen_api::compaction::CompactionState;
use duramen_api::names::Names;
use duramen_model::{Offset, ReplicaId, Term, Timestamp, with_causes};
use std::sync::Arc;
use std::time::{Duration, Instant};

#[derive(Debug)]
pub enum Event {
    /// The log is open. `floor` is the offset below which a tiered replica had no records when it became tiered.
    Opened {
        floor: Option<Offset>,
    },
    /// The topic's settings have changed.
    SettingsChanged {
        policy: HistoryPolicy,
        /// The tiering settings, or `None` if the topic is not tiered.
        tier: Option<TierSettings>,
        /// Whether compaction would now keep or remove different records than before.
        has_new_rules: bool,
    },
    /// The replica became tiered while its log was open. `floor` has the same meaning as in [`Event::Opened`].
    TieringBegan {
        floor: Option<Offset>,
    },
    Housekept(HousekeepingOutcome),
    PassBegan,
    PassEnded(CompactionRunOutcome),
    /// A snapshot of the leader names these files.
    Offered(Arc<ColdCopySource>),
    CopyEnded(CopyOutcome),
    /// The log is about to be reset to a snapshot.
    Resetting,
    /// The log has been reset, and the snapshot's cold files are listed.
    Reset,
    /// A reader has found a damaged cold file. The text describes the damage and names the file.
    ColdFileDamaged(String),
    /// The catalogue lists these replicas.
    ReplicasAre(Vec<ReplicaId>),
    /// The response to [`Command::AskReplicas`], with the replicas that were queried, because [`Event::ReplicasAre`]
    /// may have been lost.
    ExpiryAllowed(TombstoneExpiryLimit, Vec<ReplicaId>),
    /// The timer set by [`Command::LookIn`] has expired.
    Look,
    /// The response to [`Command::AwaitTurn`].
    StoreTurn {
        may_upload: bool,
    },
    /// The response to [`Command::Store`].
    Store(ObjectStoreResponse),
    /// A reader found no object for its offset.
    ObjectUnlisted,
    /// A part of an object was fetched for a reader. Holds the error if the fetch failed.
    ObjectLoaded(Option<String>),
    /// A reader has checked the records at this offset. Holds a description of the damage, if any.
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
pub enum Command {
    /// Start a housekeeping run.
    Housekeep,
    /// Ask the other replicas which tombstones may expire.
    AskReplicas,
    /// Queue a compaction run. No transaction before `until` is open, and no tombstone from `kept_from` on expires.
    Pass {
        until: Offset,
        kept_from: Offset,
    },
    Copy(Arc<ColdCopySource>),
    /// Cancel the compaction run or the copy. [`Event::PassEnded`] or [`Event::CopyEnded`] still follows.
    Cancel,
    /// Send [`Event::Look`] after this time at the latest.
    LookIn(Duration),
    /// Wait for a permit for this replica's requests to the store.
    AwaitTurn {
        may_upload: bool,
    },
    Store(StoreRequest),
    /// Release the replica's permit for requests to the object store.
    EndTurn,
    /// Wake the readers that wait for the store, or at the partition's start.
    WakeReaders,
    /// Write a line to the node's log.
    Note(TieringLogEvent),
}

/// The external state at the time of an event.
#[derive(Clone, Copy)]
pub struct HistoryInputs<'f> {
    /// The node's monotonic time.
    pub now: Duration,
    pub wall: Timestamp,
    /// Real time, which paces requests to the store even if a test has stopped the node's clock.
    pub instant: Instant,
    /// Whether a backup is reading. No record is removed or compacted meanwhile, or a key could lose its old value
    /// before the backup's end offset while its new value lies after it.
    pub is_held: bool,
    /// The names of the other nodes, for status messages.
    pub names: &'f Names,
    /// Whether the node may write cold files and has caught up with the catalogue. Until then, a replica may be running
    /// with outdated settings.
    pub is_current: bool,
    /// Whether the replica has received confirmed settings since the node started or was last cut off. If not, the
    /// cluster may have raised the retention limits, or turned compaction on or off.
    pub has_current_settings: bool,
    /// The number of times that clients have requested compaction.
    pub requests: u64,
    /// Whether the log has too many aborted transactions.
    pub wants_purge: bool,
    pub cold: &'f ColdList,
    /// The records on the replica's disk, or `None` before the log's first recovery.
    pub local: Option<&'f dyn LocalRecords>,
    /// The stable offset: no transaction before it is open.
    pub stable: Offset,
    /// The offset up to which a table's key index has read the records, or the largest offset if there is no index.
    pub compactable: Offset,
    /// The offset before which a client has deleted all records.
    pub deleted: Offset,
    /// The term in which the replica leads.
    pub led: Option<Term>,
}

/// The records on the replica's own disk, as [`Local`] describes them.
pub trait LocalRecords {
    fn start(&self) -> Offset;
    fn closed_end(&self) -> Offset;
    fn bytes_from(&self, from: Offset) -> u64;
}

impl LocalRecords for Local {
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

/// A failure of a compaction run or a copy, as the status shows it.
#[derive(Debug, Clone)]
pub struct CompactionFailure {
    pub(super) state: CompactionState,
    pub(super) reason: String,
}

impl CompactionFailure {
    /// A failure whose cause is neither the disk nor a damaged file.
    pub(crate) fn failed(reason: String) -> Self {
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
