//! The state of a replica whose old records move to the object store.

use duramen_model::Offset;

/// The state of a replica's access to its partition's objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TieringState {
    /// The replica has no problem with the object store.
    Working,
    /// The replica has not listed the objects yet.
    Listing,
    /// This node has no `store.url`.
    NoStore,
    /// The last request to the store, or the read of local records for it, failed.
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

    /// Whether an operator must act.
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
    /// The end offset of the contiguous objects from the partition's start, according to the last listing.
    pub stored_end: Offset,
    /// The size of the objects.
    pub stored_bytes: u64,
    /// The number of local bytes that the last listing does not cover, including the open segment.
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
