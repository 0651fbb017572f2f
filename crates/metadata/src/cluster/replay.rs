//! Builds the catalogue by replaying the controller's log, either from its beginning or from a snapshot record.

use super::catalogue::Catalogue;
use super::command::{Outcome, Rejection};
use super::record::{CatalogueRecord, CatalogueRecordDecodeError};
use crate::access::{ANYONE, Action};
use duramen_hooks::{coverage_point, knob};
use duramen_model::{Disposition, Feature, Offset};
use std::sync::Arc;

/// The number of commands after which a new snapshot of the catalogue is written.
const SNAPSHOT_COMMANDS: u64 = 1_000;
/// The total size of commands after which a new snapshot is written.
const SNAPSHOT_BYTES: u64 = 1 << 20;

/// Builds the catalogue by applying the records of the controller's log in offset order.
#[derive(Debug, Clone)]
pub struct CatalogueLogReplayer {
    /// The catalogue built so far. If the log does not start at offset 0, this is `None` until the first snapshot.
    catalogue: Option<Catalogue>,
    next: Offset,
    /// The offset of the newest valid snapshot. A snapshot is invalid if another record reached the log after the
    /// snapshot was taken but before it was appended.
    snapshot_offset: Option<Offset>,
    commands: u64,
    bytes: u64,
}

/// The effect of applying a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordReplayOutcome {
    /// The record was a command, and this is the result of applying it.
    Applied(Result<Outcome, Rejection>),
    /// The record changed nothing.
    Skipped,
}

/// An error that stops the replay of the controller's log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    /// A record cannot be read.
    #[error("the catalogue stops at offset {offset} of the controller's log: {source}")]
    Record {
        /// The record's offset.
        offset: Offset,
        /// The underlying error.
        source: CatalogueRecordDecodeError,
    },
    /// Two nodes have built different catalogues from the same commands.
    #[error(
        "the catalogue of this node differs at offset {offset} from the cluster's snapshot: report \
         it, and restart this node with a binary of the cluster's version"
    )]
    Diverged {
        /// The offset at which the divergence was detected.
        offset: Offset,
    },
    /// Records are missing.
    #[error("the controller's log continues at {found}, not at {expected}")]
    Gap {
        /// The expected offset.
        expected: Offset,
        /// The offset found.
        found: Offset,
    },
}

impl ReplayError {
    /// Returns how the error must be handled. It always needs an operator, because a restart would fail on the same
    /// records.
    pub fn disposition(&self) -> Disposition {
        Disposition::Quarantine
    }
}

impl CatalogueLogReplayer {
    /// Creates a replay that reads the controller's log from the offset `start`.
    pub fn from(start: Offset) -> Self {
        let catalogue = (start == Offset(0)).then(Catalogue::default);
        Self { catalogue, next: start, snapshot_offset: None, commands: 0, bytes: 0 }
    }

    /// Returns the catalogue built from the records before [`CatalogueLogReplayer::next`], or `None` if it is not known yet.
    pub fn catalogue(&self) -> Option<&Catalogue> {
        self.catalogue.as_ref()
    }

    /// Returns the offset of the next record to apply.
    pub fn next(&self) -> Offset {
        self.next
    }

    /// Returns the offset of the newest snapshot. A replay that starts at or before it builds the complete catalogue.
    pub fn snapshot_offset(&self) -> Option<Offset> {
        self.snapshot_offset
    }

    /// Applies the next record.
    ///
    /// # Errors
    /// Returns a [`ReplayError`] if the record cannot be applied. No later record may be applied after that.
    pub fn apply_record(
        &mut self,
        offset: Offset,
        record: &[u8],
    ) -> Result<RecordReplayOutcome, ReplayError> {
        if offset != self.next {
            return Err(ReplayError::Gap { expected: self.next, found: offset });
        }
        let decoded = CatalogueRecord::decode(record)
            .map_err(|source| ReplayError::Record { offset, source })?;
        let outcome = match (decoded, &mut self.catalogue) {
            (CatalogueRecord::Snapshot { at, .. }, _) if at != offset => {
                RecordReplayOutcome::Skipped
            }
            (CatalogueRecord::Snapshot { catalogue, .. }, Some(ours)) if catalogue != *ours => {
                return Err(ReplayError::Diverged { offset });
            }
            (CatalogueRecord::Snapshot { catalogue, .. }, ours) => {
                coverage_point!("controller.started-from-snapshot", ours.is_none());
                // An equal catalogue stays, because it shares its topics with the published one.
                ours.get_or_insert(catalogue);
                self.snapshot_offset = Some(offset);
                self.commands = 0;
                self.bytes = 0;
                RecordReplayOutcome::Skipped
            }
            (_, None) => RecordReplayOutcome::Skipped,
            (change, Some(catalogue)) => {
                self.commands += 1;
                self.bytes += record.len() as u64;
                RecordReplayOutcome::Applied(catalogue.apply_change(&change))
            }
        };
        self.next = offset.next();
        Ok(outcome)
    }

    /// Returns a snapshot record if enough commands have been applied since the last snapshot.
    pub fn snapshot_due(&self) -> Option<CatalogueRecord> {
        let catalogue = self.catalogue.as_ref()?;
        let commands_max = knob!("controller.snapshot-commands", SNAPSHOT_COMMANDS, [8, 30]);
        let is_due = self.commands >= commands_max || self.bytes >= SNAPSHOT_BYTES;
        is_due.then(|| CatalogueRecord::Snapshot { catalogue: catalogue.clone(), at: self.next })
    }
}

impl Catalogue {
    /// Checks that all nodes can read a record. This runs both before the record is proposed and when it is applied.
    ///
    /// # Errors
    /// Fails if the record needs a newer protocol version than the cluster has.
    pub fn check_readable(&self, record: &CatalogueRecord) -> Result<(), Rejection> {
        match record {
            CatalogueRecord::Command { command, .. } => self.check_protocol(command),
            CatalogueRecord::Users { .. } => self.check_stores("users", Feature::Users),
            CatalogueRecord::Quota { change, .. } => {
                let (what, feature) = change.needs();
                self.check_stores(what, feature)
            }
            CatalogueRecord::Options { change, .. } => change.check_protocol(self),
            CatalogueRecord::Snapshot { .. } => Ok(()),
        }
    }

    /// Authorizes and applies a change. A rejected change has no effect.
    ///
    /// # Errors
    /// Returns the reason why the change is rejected.
    pub fn apply_change(&mut self, record: &CatalogueRecord) -> Result<Outcome, Rejection> {
        if let CatalogueRecord::Command { command, absent, by } = record {
            by.iter()
                .try_for_each(|by| self.access.authorize_command(by, command, self.protocol))?;
            self.recoveries.check_command(self, command)?;
            let outcome = self.apply_avoiding(command, absent)?;
            if !self.overrides.is_empty() {
                let has_changed = self.change_overrides(|overrides, catalogue| {
                    overrides.follow_command(catalogue, command)
                });
                self.count_change(has_changed);
            }
            return Ok(outcome);
        }
        if let Some(by) = record.requested_by() {
            self.access.check(by, Action::Admin, ANYONE)?;
        }
        self.check_readable(record)?;
        match record {
            CatalogueRecord::Users { change, .. } => {
                Arc::make_mut(&mut self.users).apply(change)?
            }
            CatalogueRecord::Quota { change, .. } => {
                let has_changed = Arc::make_mut(&mut self.quotas).apply(change)?;
                self.count_change(has_changed);
            }
            CatalogueRecord::Options { change, .. } => self.apply_option(change)?,
            CatalogueRecord::Command { .. } | CatalogueRecord::Snapshot { .. } => {}
        }
        Ok(Outcome::Done)
    }
}
