//! Negative controls: rules that the fault tests switch off in a node, to see that their checks notice.
//! Only a debug build reads [`VARIABLE`]. In a release build the compiler removes the queries.

use std::sync::LazyLock;

/// Names the bug, by [`InjectedBug::name`].
pub const VARIABLE: &str = "DURAMEN_INJECTED_BUG";

/// A bug that a test can inject into a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedBug {
    /// A partition stores a batch after the marker of its transaction.
    StoreLateBatches,
    /// A partition stores a marker that it has already.
    StoreLateMarkers,
    /// A coordinator accepts an older client's `EndTxn` on any connection.
    AcceptLateEnds,
    /// A coordinator accepts any epoch of a producer.
    IgnoreEpochs,
    /// `OffsetFetch` ignores `require_stable`.
    IgnoreRequireStable,
    /// The journal writes its rounds, but does not sync them.
    JournalNotSynced,
    /// A backup takes its cut while commits go on.
    CutWithoutPause,
    /// A backup cuts topics before groups and queues.
    CutTopicsFirst,
}

impl InjectedBug {
    /// The value of [`VARIABLE`] that injects it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::StoreLateBatches => "store-late-batches",
            Self::StoreLateMarkers => "store-late-markers",
            Self::AcceptLateEnds => "accept-late-ends",
            Self::IgnoreEpochs => "ignore-epochs",
            Self::IgnoreRequireStable => "ignore-require-stable",
            Self::JournalNotSynced => "journal-not-synced",
            Self::CutWithoutPause => "cut-without-pause",
            Self::CutTopicsFirst => "cut-topics-first",
        }
    }
}

/// Whether this process was started with `bug`.
#[inline]
pub fn is_injected(bug: InjectedBug) -> bool {
    static NAMED: LazyLock<Option<String>> = LazyLock::new(|| std::env::var(VARIABLE).ok());
    cfg!(debug_assertions) && NAMED.as_deref() == Some(bug.name())
}
