//! Builds the catalogue by replaying the controller's log, either from its beginning or from a snapshot record.

use super::access::OnBehalf;
use super::catalogue::Catalogue;
use super::command::{Outcome, Rejection};
use super::options::{ControllerRecord, OptionChange};
use super::record::{CatalogueRecord, CatalogueRecordDecodeError};
use super::users::Users;
use crate::access::{ANYONE, Action};
use crate::{coverage_point, knob};
use duramen_model::{Disposition, Offset};

/// The number of commands after which a new snapshot of the catalogue is written.
const SNAPSHOT_COMMANDS: u64 = 1_000;
/// The total size of commands after which a new snapshot is written.
const SNAPSHOT_BYTES: u64 = 1 << 20;

/// Builds the catalogue by applying the records of the controller's log in offset order.
#[derive(Debug, Clone)]
pub struct CatalogueLogReplayer {
    /// The catalogue built so far. If the log does not start at offset 0, this is `None` until the first snapshot.
    catalogue: Option<Catalogue>,
    users: Users,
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
        Self {
            catalogue,
            users: Users::default(),
            next: start,
            snapshot_offset: None,
            commands: 0,
            bytes: 0,
        }
    }

    /// Returns the catalogue built from the records before [`CatalogueLogReplayer::next`], or `None` if it is not known yet.
    pub fn catalogue(&self) -> Option<&Catalogue> {
        self.catalogue.as_ref()
    }

    /// Returns the users as of the records before [`CatalogueLogReplayer::next`]. They are complete only once the catalogue
    /// is known.
    pub fn users(&self) -> &Users {
        &self.users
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
        let decoded = ControllerRecord::decode(record)
            .map_err(|source| ReplayError::Record { offset, source })?;
        let decoded = match decoded {
            ControllerRecord::Catalogue(decoded) => decoded,
            ControllerRecord::Options { change, by } => {
                self.next = offset.next();
                return Ok(self.apply_option(&change, by.as_ref(), record.len()));
            }
        };
        let folded = match (decoded, &mut self.catalogue) {
            (CatalogueRecord::Command { command, absent, by }, Some(catalogue)) => {
                self.commands += 1;
                self.bytes += record.len() as u64;
                let authorized = by.map_or(Ok(()), |by| {
                    catalogue.access.authorize_command(&by, &command, catalogue.protocol)
                });
                let outcome = authorized
                    .and_then(|()| self.users.recoveries().check_command(catalogue, &command))
                    .and_then(|()| catalogue.apply_avoiding(&command, &absent));
                if outcome.is_ok() {
                    self.users.follow_command(catalogue, &command);
                }
                RecordReplayOutcome::Applied(outcome)
            }
            (CatalogueRecord::Users { change, by }, Some(catalogue)) => {
                self.commands += 1;
                self.bytes += record.len() as u64;
                let authorized =
                    by.map_or(Ok(()), |by| catalogue.access.check(&by, Action::Admin, ANYONE));
                let allowed = authorized.and_then(|()| catalogue.check_stores_users());
                RecordReplayOutcome::Applied(
                    allowed.and_then(|()| self.users.apply(&change)).map(|()| Outcome::Done),
                )
            }
            (CatalogueRecord::Quota { change, by }, Some(catalogue)) => {
                self.commands += 1;
                self.bytes += record.len() as u64;
                let authorized =
                    by.map_or(Ok(()), |by| catalogue.access.check(&by, Action::Admin, ANYONE));
                let allowed = authorized.and_then(|()| catalogue.check_stores_quotas());
                RecordReplayOutcome::Applied(
                    allowed.and_then(|()| self.users.apply_quota(&change)).map(|()| Outcome::Done),
                )
            }
            (
                CatalogueRecord::Command { .. }
                | CatalogueRecord::Users { .. }
                | CatalogueRecord::Quota { .. },
                None,
            ) => RecordReplayOutcome::Skipped,
            (CatalogueRecord::Snapshot { at, .. }, _) if at != offset => {
                RecordReplayOutcome::Skipped
            }
            (CatalogueRecord::Snapshot { catalogue, users, .. }, Some(ours))
                if catalogue != *ours || users != self.users =>
            {
                return Err(ReplayError::Diverged { offset });
            }
            (CatalogueRecord::Snapshot { catalogue, users, .. }, _) => {
                coverage_point!("controller.started-from-snapshot", self.catalogue.is_none());
                self.users = users;
                self.catalogue = Some(catalogue);
                self.snapshot_offset = Some(offset);
                self.commands = 0;
                self.bytes = 0;
                RecordReplayOutcome::Skipped
            }
        };
        self.next = offset.next();
        Ok(folded)
    }

    fn apply_option(
        &mut self,
        change: &OptionChange,
        by: Option<&OnBehalf>,
        record_bytes: usize,
    ) -> RecordReplayOutcome {
        let Some(catalogue) = &mut self.catalogue else { return RecordReplayOutcome::Skipped };
        self.commands += 1;
        self.bytes += record_bytes as u64;
        let authorized = by.map_or(Ok(()), |by| catalogue.access.check(by, Action::Admin, ANYONE));
        let allowed = authorized.and_then(|()| change.check_protocol(catalogue));
        let applied = allowed.and_then(|()| self.users.apply_option(catalogue, change));
        RecordReplayOutcome::Applied(applied.map(|()| Outcome::Done))
    }

    /// Returns a snapshot record if enough commands have been applied since the last snapshot.
    pub fn snapshot_due(&self) -> Option<CatalogueRecord> {
        let catalogue = self.catalogue.as_ref()?;
        let commands_max = knob!("controller.snapshot-commands", SNAPSHOT_COMMANDS, [8, 30]);
        let is_due = self.commands >= commands_max || self.bytes >= SNAPSHOT_BYTES;
        is_due.then(|| CatalogueRecord::Snapshot {
            catalogue: catalogue.clone(),
            users: self.users.clone(),
            at: self.next,
        })
    }
}
