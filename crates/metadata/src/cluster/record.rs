//! The encoding of the controller's records, and of responses between nodes. Records are versioned JSON. If a node is
//! too old to decode a record, it reports an error. It never skips the record or guesses its meaning.

use super::access::OnBehalf;
use super::catalogue::Catalogue;
use super::command::{Command, Outcome, Rejection};
use super::quotas::QuotaChange;
use super::users::{UserChange, Users};
use bytes::Bytes;
use duramen_model::{NodeId, Offset};
use serde::{Deserialize, Serialize};

pub use duramen_model::{PROTOCOL, PROTOCOL_MIN};

/// The format version of the records that this release writes.
pub(super) const FORMAT: u32 = 1;
/// The maximum size of a record. Larger records are not parsed.
const BYTES_MAX: usize = 32 << 20;
/// The maximum number of unreachable nodes that a command record may list in its `absent` field.
const ABSENT_MAX: usize = 1_000;

/// A record in the controller's log.
#[derive(Debug, Clone, PartialEq, Eq)]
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
    /// A snapshot of the whole catalogue, which makes earlier records unnecessary.
    Snapshot {
        /// The catalogue that results from applying all earlier records.
        catalogue: Catalogue,
        /// The user accounts that result from applying all earlier records.
        users: Users,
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
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SerializedCatalogueRecord<C, S> {
    v: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<C>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    absent: Vec<NodeId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<OnBehalf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    snapshot: Option<S>,
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<Offset>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user_change: Option<UserChange>,
    #[serde(skip_serializing_if = "Option::is_none")]
    quota_change: Option<QuotaChange>,
    /// The users in a snapshot. Older nodes cannot read this field, so it is omitted until there has been a user.
    #[serde(skip_serializing_if = "Option::is_none")]
    users: Option<Users>,
}

pub(super) fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("plain values whose keys are strings or numbers").into()
}

pub(super) fn read<T: for<'a> Deserialize<'a>>(
    bytes: &[u8],
) -> Result<T, CatalogueRecordDecodeError> {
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
    /// Encodes the record.
    pub fn encode(&self) -> Bytes {
        let (command, absent, by, snapshot, at, user_change, quota_change, users) =
            Default::default();
        let mut written = SerializedCatalogueRecord {
            v: FORMAT,
            command,
            absent,
            by,
            snapshot,
            at,
            user_change,
            quota_change,
            users,
        };
        match self {
            Self::Command { command, absent, by } => {
                written.command = Some(command);
                written.absent = absent.clone();
                written.by.clone_from(by);
            }
            Self::Users { change, by } => {
                written.user_change = Some(change.clone());
                written.by = by.clone();
            }
            Self::Quota { change, by } => {
                written.quota_change = Some(change.clone());
                written.by = by.clone();
            }
            Self::Snapshot { catalogue, users, at } => {
                written.users = (*users != Users::default()).then(|| users.clone());
                written.snapshot = Some(catalogue);
                written.at = Some(*at);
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
        let SerializedCatalogueRecord {
            v: _,
            command,
            absent,
            by,
            snapshot,
            at,
            user_change,
            quota_change,
            users,
        } = read(bytes)?;
        match (command, user_change, snapshot, at) {
            (None, None, None, None) if users.is_none() => quota_change
                .map(|change| Self::Quota { change, by })
                .ok_or_else(|| unknown("neither a command nor a snapshot")),
            _ if quota_change.is_some() => Err(unknown("more than one change")),
            (Some(_), None, None, None) if absent.len() > ABSENT_MAX => {
                Err(unknown("too many absent nodes"))
            }
            (Some(command), None, None, None) if users.is_none() => {
                Ok(Self::Command { command, absent, by })
            }
            (None, Some(change), None, None) if users.is_none() => Ok(Self::Users { change, by }),
            (None, None, Some(snapshot), Some(at)) if by.is_none() => {
                let catalogue: Catalogue = snapshot;
                let users = users.unwrap_or_default();
                match catalogue.fault() {
                    Some(fault) => Err(unknown(&fault)),
                    None if !users.are_valid() => Err(unknown("the users are invalid")),
                    None => Ok(Self::Snapshot { catalogue, users, at }),
                }
            }
            _ => Err(unknown("neither a command nor a snapshot")),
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
