//! The encoding of the controller's records, and of responses between nodes. Records are versioned JSON. If a node is
//! too old to decode a record, it reports an error. It never skips the record or guesses its meaning.

use super::access::OnBehalf;
use super::catalogue::Catalogue;
use super::command::{Command, Outcome, Rejection};
use super::options::OptionChange;
use super::quotas::QuotaChange;
use super::stored::{StoredCatalogue, StoredUsers};
use super::users::UserChange;
use bytes::Bytes;
use duramen_model::{NodeId, Offset};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

pub use duramen_model::{PROTOCOL, PROTOCOL_MIN};

/// The format version of the records that this release writes.
const FORMAT: u32 = 1;
/// The maximum size of a record. Larger records are not parsed.
const BYTES_MAX: usize = 32 << 20;
/// The maximum number of unreachable nodes that a command record may list in its `absent` field.
const ABSENT_MAX: usize = 1_000;

/// A record in the controller's log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "records are handled one at a time")]
pub enum CatalogueRecord {
    Command {
        command: Command,
        /// The nodes that were unreachable when the command was proposed. New replicas avoid them.
        absent: Vec<NodeId>,
        /// The client that requested the command, or `None` if a node issued it.
        by: Option<OnBehalf>,
    },
    /// A change to a user account.
    Users {
        change: UserChange,
        /// The client that requested the change.
        by: Option<OnBehalf>,
    },
    /// A change of a quota.
    Quota {
        change: QuotaChange,
        /// The client that requested the change.
        by: Option<OnBehalf>,
    },
    /// A change of an option of the cluster.
    Options {
        change: OptionChange,
        /// The client that requested the change.
        by: Option<OnBehalf>,
    },
    /// A snapshot of the whole catalogue, which makes earlier records unnecessary.
    Snapshot {
        /// The catalogue that results from applying all earlier records.
        catalogue: Catalogue,
        /// The offset at which this snapshot was expected to be appended. A snapshot stored at any other offset is
        /// ignored, because it lacks the commands that were appended in the meantime.
        at: Offset,
    },
}

/// The response to a command that one node has forwarded to another node for execution.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForwardedCommandResponse {
    /// The offset of the command in the controller's log.
    pub offset: Offset,
    /// The result of applying the command to the catalogue.
    pub outcome: Result<Outcome, Rejection>,
}

/// The reason why a record cannot be read. No later record may be applied after this error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CatalogueRecordDecodeError {
    /// A newer release wrote the record.
    #[error(
        "this node reads format {FORMAT} of the catalogue, the cluster writes {theirs}: upgrade \
         this node (it applies nothing until then)"
    )]
    Newer {
        /// The record's format version.
        theirs: u32,
    },
    /// The record has a known format version, but its content is not understood.
    #[error(
        "a record of {bytes} bytes holds nothing that protocol {PROTOCOL} knows ({reason}): upgrade \
         this node (it applies nothing until then)"
    )]
    Unknown {
        /// The size of the record.
        bytes: usize,
        /// A description of the problem that does not quote the content.
        reason: String,
    },
}

#[derive(Deserialize)]
struct RecordFormatVersion {
    v: u32,
}

/// The serialized form of a record. It is flat because `serde(flatten)` cannot read maps with numeric keys.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SerializedCatalogueRecord<'r> {
    v: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<Cow<'r, Command>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    absent: Vec<NodeId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<OnBehalf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    snapshot: Option<StoredCatalogue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<Offset>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user_change: Option<UserChange>,
    #[serde(skip_serializing_if = "Option::is_none")]
    quota_change: Option<QuotaChange>,
    #[serde(skip_serializing_if = "Option::is_none")]
    option_change: Option<OptionChange>,
    #[serde(skip_serializing_if = "Option::is_none")]
    users: Option<StoredUsers>,
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("plain values whose keys are strings or numbers").into()
}

fn read<T: for<'a> Deserialize<'a>>(bytes: &[u8]) -> Result<T, CatalogueRecordDecodeError> {
    let unknown =
        |reason: String| CatalogueRecordDecodeError::Unknown { bytes: bytes.len(), reason };
    if bytes.len() > BYTES_MAX {
        return Err(unknown(format!("over {BYTES_MAX} bytes")));
    }
    // Report only the position, because serde's message may quote the content.
    let unreadable = |error: serde_json::Error| {
        unknown(format!("line {}, column {}", error.line(), error.column()))
    };
    let RecordFormatVersion { v } = serde_json::from_slice(bytes).map_err(unreadable)?;
    if v != FORMAT {
        return Err(CatalogueRecordDecodeError::Newer { theirs: v });
    }
    serde_json::from_slice(bytes).map_err(unreadable)
}

impl CatalogueRecord {
    /// Returns the client that requested the change, or `None` if a node issued it.
    pub fn requested_by(&self) -> Option<&OnBehalf> {
        match self {
            Self::Command { by, .. }
            | Self::Users { by, .. }
            | Self::Quota { by, .. }
            | Self::Options { by, .. } => by.as_ref(),
            Self::Snapshot { .. } => None,
        }
    }

    /// Encodes the record.
    pub fn encode(&self) -> Bytes {
        let by = self.requested_by().cloned();
        let mut written = SerializedCatalogueRecord { v: FORMAT, by, ..Default::default() };
        match self {
            Self::Command { command, absent, .. } => {
                written.command = Some(Cow::Borrowed(command));
                written.absent.clone_from(absent);
            }
            Self::Users { change, .. } => written.user_change = Some(change.clone()),
            Self::Quota { change, .. } => written.quota_change = Some(change.clone()),
            Self::Options { change, .. } => written.option_change = Some(change.clone()),
            Self::Snapshot { catalogue, at } => {
                let (snapshot, users) = catalogue.to_stored();
                (written.snapshot, written.users, written.at) = (Some(snapshot), users, Some(*at));
            }
        }
        json(&written)
    }

    /// Reads what [`CatalogueRecord::encode`] wrote.
    ///
    /// # Errors
    /// Fails if the record is newer than this release, or is not a catalogue record.
    pub fn decode(bytes: &[u8]) -> Result<Self, CatalogueRecordDecodeError> {
        let unknown = |reason: &str| CatalogueRecordDecodeError::Unknown {
            bytes: bytes.len(),
            reason: reason.to_owned(),
        };
        let stored: SerializedCatalogueRecord<'_> = read(bytes)?;
        let SerializedCatalogueRecord { absent, by, at, users, .. } = stored;
        if absent.len() > ABSENT_MAX {
            return Err(unknown("too many absent nodes"));
        }
        let is_change = at.is_none() && users.is_none();
        let changes =
            (stored.command, stored.user_change, stored.quota_change, stored.option_change);
        match (changes, stored.snapshot, at) {
            ((Some(command), None, None, None), None, _) if is_change => {
                Ok(Self::Command { command: command.into_owned(), absent, by })
            }
            ((None, Some(change), None, None), None, _) if is_change => {
                Ok(Self::Users { change, by })
            }
            ((None, None, Some(change), None), None, _) if is_change => {
                Ok(Self::Quota { change, by })
            }
            ((None, None, None, Some(change)), None, _) if is_change => {
                Ok(Self::Options { change, by })
            }
            ((None, None, None, None), Some(snapshot), Some(at)) if by.is_none() => {
                let catalogue = Catalogue::from_stored(snapshot, users);
                match catalogue.fault() {
                    Some(fault) => Err(unknown(&fault)),
                    None => Ok(Self::Snapshot { catalogue, at }),
                }
            }
            _ => Err(unknown("neither one change nor a snapshot")),
        }
    }
}

impl ForwardedCommandResponse {
    /// Encodes the response.
    pub fn encode(&self) -> Bytes {
        json(self)
    }

    /// Decodes the output of [`ForwardedCommandResponse::encode`]. Returns `None` for any other bytes.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.len() > BYTES_MAX {
            return None;
        }
        serde_json::from_slice(bytes).ok()
    }
}
