//! The state of a replica whose old records move to the object store.

use duramen_model::Offset;

/// Says whether a replica can use the object store that holds its partition's tiered records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TieringState {
    /// The replica has no problem with the object store.
    Working,
    /// The replica has not yet listed its partition's objects in the object store.
    Listing,
    /// No object store is configured on this node (the setting `store.url`).
    NoStore,
    /// The last request to the object store failed, or the local records for an upload could not be read.
    Failing,
    /// An object is missing, or fails its checksum.
    Damaged,
}

impl TieringState {
    /// Returns the name used in API responses.
    pub const fn code(self) -> &'static str {
        match self {
            Self::Working => "working",
            Self::Listing => "listing",
            Self::NoStore => "no_store",
            Self::Failing => "failing",
            Self::Damaged => "damaged",
        }
    }

    /// Returns whether this state is a problem that needs an operator's attention.
    pub const fn is_trouble(self) -> bool {
        matches!(self, Self::NoStore | Self::Failing | Self::Damaged)
    }
}

/// The tiering status of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TieringStatus {
    pub state: TieringState,
    /// A human-readable explanation of the state.
    pub reason: String,
    /// Whether the partition's start offset is known. If not, the reported start is only a lower bound.
    pub is_start_known: bool,
    /// The first offset on this replica's disk.
    pub local_start: Offset,
    /// The offset up to which the object store has all of the partition's records, without gaps. It is based on the
    /// replica's last listing of the objects.
    pub stored_end: Offset,
    /// The total size of the partition's objects in the object store, in bytes.
    pub stored_bytes: u64,
    /// The number of bytes on the local disk that have not been uploaded yet, including the open segment. It is based
    /// on the replica's last listing of the objects.
    pub pending_bytes: u64,
    /// The number of bytes that the replica has uploaded since it started.
    pub uploaded_bytes: u64,
    /// The number of bytes that the replica has downloaded from the store.
    pub downloaded_bytes: u64,
}

impl TieringStatus {
    /// Creates a status in which all offsets and byte counts are zero.
    pub const fn new(state: TieringState, reason: String) -> Self {
        Self {
            state,
            reason,
            is_start_known: false,
            local_start: Offset(0),
            stored_end: Offset(0),
            stored_bytes: 0,
            pending_bytes: 0,
            uploaded_bytes: 0,
            downloaded_bytes: 0,
        }
    }
}
