//! What the state machine is told, and what it asks for.

use super::{ColdSource, CopyOutcome, ExpiryLimit, Housekept, PassOutcome, Policy};
use crate::log::cold::ColdList;
use crate::log::{Local, LogError};
use crate::tiering::{Note, StoreAnswer, StoreRequest, TierSettings};
use duramen_api::compaction::CompactionState;
use duramen_api::names::Names;
use duramen_model::{Offset, ReplicaId, Term, Timestamp, with_causes};
use std::sync::Arc;
use std::time::{Duration, Instant};

#[derive(Debug)]
pub enum Event {
    /// The log is open. `floor`: a tiered replica had no record below it when it became tiered.
    Opened {
        floor: Option<Offset>,
    },
    /// The topic's settings have changed.
    SettingsChanged {
        policy: Policy,
        /// `None` if the topic is not tiered.
        tier: Option<TierSettings>,
        /// Whether a pass would now keep or remove other records than before.
        has_new_rules: bool,
    },
    /// The replica became tiered while its log was open. `floor`: see [`Event::Opened`].
    TieringBegan {
        floor: Option<Offset>,
    },
    Housekept(Housekept),
    PassBegan,
    PassEnded(PassOutcome),
    /// A snapshot of the leader names these files.
    Offered(Arc<ColdSource>),
    CopyEnded(CopyOutcome),
    /// The log is about to be reset to a snapshot.
    Resetting,
    /// It was, and the snapshot's cold files are listed.
    Reset,
    /// A reader cannot serve a cold file. The reason names it.
    ColdFileDamaged(String),
    /// The catalogue lists these replicas.
    ReplicasAre(Vec<ReplicaId>),
    /// The answer to [`Command::AskReplicas`], and who was asked: [`Event::ReplicasAre`] may have been lost.
    ExpiryAllowed(ExpiryLimit, Vec<ReplicaId>),
    /// The time of [`Command::LookIn`] has come.
    Look,
    /// The answer to [`Command::AwaitTurn`].
    StoreTurn {
        may_upload: bool,
    },
    /// The answer to [`Command::Store`].
    Store(StoreAnswer),
    /// A reader found no object for its offset.
    ObjectUnlisted,
    /// A part of an object was fetched for a reader, or why not.
    ObjectLoaded(Option<String>),
    /// A reader found the records at this offset whole, or why not.
    ObjectRead(Offset, Option<String>),
}

impl Event {
    /// Its name in taps.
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
    /// Start a housekeeping.
    Housekeep,
    /// Ask the other replicas which tombstones may expire.
    AskReplicas,
    /// Queue a pass. No transaction before `until` is open; no tombstone from `kept_from` on expires.
    Pass {
        until: Offset,
        kept_from: Offset,
    },
    Copy(Arc<ColdSource>),
    /// End the pass or the copy. [`Event::PassEnded`] or [`Event::CopyEnded`] still follows.
    Cancel,
    /// Send [`Event::Look`] after this time at the latest.
    LookIn(Duration),
    /// Wait until the node has room for this replica's requests to the store.
    AwaitTurn {
        may_upload: bool,
    },
    Store(StoreRequest),
    /// Give that room back.
    EndTurn,
    /// Readers that wait for the store, or at the partition's start, should look again.
    WakeReaders,
    /// Write a line to the node's log.
    Note(Note),
}

/// What others own, at the time of an event.
#[derive(Clone, Copy)]
pub struct Facts<'f> {
    /// By the node's clock, monotonic.
    pub now: Duration,
    pub wall: Timestamp,
    /// Real time, which paces the requests to the store also where a test holds the node's clock.
    pub instant: Instant,
    /// A backup reads. Meanwhile no record is removed or compacted, or a key could lose its old value before the
    /// backup's end, and have its new one after it.
    pub is_held: bool,
    /// Of the other nodes, for reasons.
    pub names: &'f Names,
    /// The node may write cold files, and has caught up with the catalogue. Before, a replica may run with settings
    /// that were replaced.
    pub is_current: bool,
    /// The replica has got confirmed settings since the node started or was last cut off. Otherwise the
    /// cluster may have raised the retention, or turned compaction on or off.
    pub has_current_settings: bool,
    /// How often clients have asked for a pass.
    pub requests: u64,
    /// The log has too many aborted transactions.
    pub wants_purge: bool,
    pub cold: &'f ColdList,
    /// `None` until the log was recovered once.
    pub local: Option<&'f dyn LocalRecords>,
    /// No transaction before this offset is open.
    pub stable: Offset,
    /// A table's index has read the records before this offset. Without an index it is the largest offset.
    pub compactable: Offset,
    /// A client has deleted the records before this offset.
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

/// A failure of a pass or a copy, as the status shows it.
#[derive(Debug, Clone)]
pub struct Trouble {
    pub(super) state: CompactionState,
    pub(super) reason: String,
}

impl Trouble {
    /// A failure whose cause is neither the disk nor a damaged file.
    pub(crate) fn failed(reason: String) -> Self {
        Self { state: CompactionState::Failed, reason }
    }

    /// `what` has failed: "the pass".
    pub fn of(what: &str, error: &LogError) -> Self {
        let cause = with_causes(error);
        let (state, reason) = match error {
            LogError::DiskFull { .. } => (
                CompactionState::DiskFull,
                format!("{what} stopped: {cause}; it is tried again when the disk has room"),
            ),
            LogError::Corrupt { .. } | LogError::Undecodable { .. } => {
                (CompactionState::Damaged, with_repair(&format!("{what} stopped: {cause}")))
            }
            _ => (CompactionState::Failed, format!("{what} failed, and is tried again: {cause}")),
        };
        Self { state, reason }
    }
}

/// The reason for a damaged file, with what to do about it.
pub(super) fn with_repair(damage: &str) -> String {
    format!(
        "{damage}; the damaged records are not served, and `duramen partition repair` replaces a \
         damaged replica"
    )
}
