//! Deliberate bugs that the simulation injects into its nodes, to verify that its checks detect them. Only tests enable
//! the feature `injected-bugs`. In all other builds, the compiler removes the buggy branches. Each bug needs a row in
//! `tests/sim/bugs.rs`, which names the test that finds it.
//!
//! Tests can also inject a shifted wall clock into a node's process.

use duramen_model::Clock;
use std::sync::Arc;

macro_rules! declare {
    ($($(#[$doc:meta])* $variant:ident = $name:literal,)*) => {
        /// A bug that a test can inject into its process.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum InjectedBug {
            $($(#[$doc])* $variant,)*
        }

        impl InjectedBug {
            /// Every bug.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Returns the bug's name on the command line.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

declare! {
    /// A partition stores a batch that arrives after its transaction's commit or abort marker.
    StoreLateBatches = "store-late-batches",
    /// A partition stores a duplicate of a transaction marker.
    StoreLateMarkers = "store-late-markers",
    /// A transaction coordinator accepts an older client's `EndTxn` even if it may be a delayed request.
    AcceptLateEnds = "accept-late-ends",
    /// A transaction coordinator accepts any producer epoch, instead of fencing old ones.
    IgnoreEpochs = "ignore-epochs",
    /// `OffsetFetch` ignores `require_stable`.
    IgnoreRequireStable = "ignore-require-stable",
    /// The journal writes entries, but does not sync them.
    JournalNotSynced = "journal-not-synced",
    /// A backup collects the end offsets of partitions without pausing transaction commits.
    CutWithoutPause = "cut-without-pause",
    /// A backup collects end offsets in the wrong order: user topics before consumer groups and work queues.
    CutTopicsFirst = "cut-topics-first",
    /// A follower acknowledges entries that it has not synced.
    FollowerNotSynced = "follower-not-synced",
    /// The rename that replaces the file with a replica's Raft vote is not synced.
    VoteNotSynced = "vote-not-synced",
    /// The renames that replace the small files of a data directory are not synced.
    DirectoryNotSynced = "directory-not-synced",
    /// A learner that has never responded becomes a voter.
    PromoteSilentLearners = "promote-silent-learners",
    /// A leader adds voters from a catalogue that may be stale.
    TargetsNotConfirmed = "targets-not-confirmed",
    /// A joining node writes its `CLUSTER` file before it creates the directory `controller/`.
    ClusterBeforeController = "cluster-before-controller",
    /// A joining node writes its `CLUSTER` file before `members.json`.
    ClusterBeforeMembers = "cluster-before-members",
    /// A leader responds from memory, without confirming its leadership with a majority.
    LeaderNotConfirmed = "leader-not-confirmed",
    /// An idle leader stops its timer although it has lost its majority, and so never steps down.
    QuietWithoutMajority = "quiet-without-majority",
    /// A new coordinator does not finish the transactions of its predecessor.
    ForgetTransactions = "forget-transactions",
    /// An offset committed for a deleted topic also applies to a new topic of the same name.
    PositionsByName = "positions-by-name",
    /// A node reports a job's acknowledgement as successful, although it does not know the job's queue shard yet.
    SettleUnknownShards = "settle-unknown-shards",
    /// A restored schema registry continues right after the last schema id in its backup, and so may reuse ids.
    ReuseSchemaIds = "reuse-schema-ids",
    /// A schema registry stores a change although the registry was modified after the change was validated.
    IgnoreSchemaConflicts = "ignore-schema-conflicts",
    /// A share group's coordinator confirms an acknowledgement immediately, but stores it only with its next change.
    AckBeforeCommit = "ack-before-commit",
    /// A share fetch locks records first, and then waits for the object store to send them.
    LockBeforeLoad = "lock-before-load",
    /// A backup reuses the files of an earlier backup, although compaction has removed tombstones in the meantime.
    ShareCompactedFiles = "share-compacted-files",
    /// A table's leader checks a conditional write without regard to earlier writes that are still uncommitted.
    IgnoreProposalsInFlight = "ignore-proposals-in-flight",
    /// A node serves requests by key without confirming that its copy of the catalogue is current.
    CatalogueNotConfirmed = "catalogue-not-confirmed",
    /// Clients see a topic that is being restored.
    ShowRestoringTopics = "show-restoring-topics",
    /// A node does not notice that its disk has stalled, so it keeps leading its partitions and reports no problem.
    IgnoreStalledDisk = "ignore-stalled-disk",
    /// Writes that would free a full disk may use neither the reserve nor the ballast file.
    NoDiskReserve = "no-disk-reserve",
    /// Internal topics have at most three replicas, even in a cluster that must survive the loss of two nodes.
    ThreeInternalReplicas = "three-internal-replicas",
    /// A change of a topic's settings restarts its replicas.
    RestartOnSettingsChange = "restart-on-settings-change",
    /// A follower applies its own size limits to the entries that its leader has accepted.
    FollowerAppliesLimits = "follower-applies-limits",
    /// The producer table remembers the last four batches of each producer, instead of five.
    RememberFourBatches = "remember-four-batches",
    /// A service that shortens its log appends an old record again, after a newer change of the same key.
    MoveOutdatedRecords = "move-outdated-records",
    /// A share group accepts an acknowledgement for a record that another member has locked.
    AckForeignLock = "ack-foreign-lock",
    /// Lowering a replication factor may drop the intact replicas, and keep a damaged one.
    DropIntactReplicas = "drop-intact-replicas",
    /// A leader reports its group's new members before it has saved them.
    ReportUnsavedMembers = "report-unsaved-members",
    /// The controller's voters are chosen regardless of their zones.
    VotersIgnoreZones = "voters-ignore-zones",
    /// Leaders stay in place although the link between a node and the controller's leader is broken.
    LeadWithoutController = "lead-without-controller",
    /// Crash recovery does not sync the end of the log, which a killed process may have left unsynced.
    RecoveredTailNotSynced = "recovered-tail-not-synced",
    /// A leader confirms a read with a round of heartbeats that began before the read arrived.
    ConfirmByEarlierRound = "confirm-by-earlier-round",
    /// Each node stamps and expires data by its own clock.
    TrustOwnClock = "trust-own-clock",
    /// Heartbeats and votes wait behind entries, on one connection without a limit on the bytes in flight.
    ShareOneConnection = "share-one-connection",
    /// A partition that is recovered in place continues without a margin, at the offsets of its lost records.
    ReuseLostOffsets = "reuse-lost-offsets",
    /// A group coordinator removes the committed offsets of a topic that can still be undeleted.
    ForgetOffsetsOfDeleted = "forget-offsets-of-deleted",
    /// A node keeps serving on an empty, foreign or outdated disk, although members know better.
    TrustOwnDisk = "trust-own-disk",
    /// A replica without memory forgets producers that may still retry.
    ForgetRecentProducers = "forget-recent-producers",
    /// A leader without memory admits new producers, although it can forget none.
    AdmitAllProducers = "admit-all-producers",
    /// A coordinator without memory admits new groups.
    AdmitAllGroups = "admit-all-groups",
}

/// Whether the feature `injected-bugs` is enabled, which is the case only in builds of duramen's own tests.
pub const IS_OWN_TEST_BUILD: bool = cfg!(feature = "injected-bugs");

#[cfg(feature = "injected-bugs")]
static INJECTED: std::sync::OnceLock<InjectedBug> = std::sync::OnceLock::new();

/// Permanently injects the bug into all nodes of this process.
///
/// # Panics
/// Panics if the process already has an injected bug.
#[cfg(feature = "injected-bugs")]
pub fn inject(bug: InjectedBug) {
    assert!(INJECTED.set(bug).is_ok(), "a process can have only one injected bug");
}

/// Returns whether `bug` has been injected into this process.
#[cfg(feature = "injected-bugs")]
pub fn is_injected(bug: InjectedBug) -> bool {
    INJECTED.get() == Some(&bug)
}

/// Always returns `false`, because this build cannot inject bugs.
#[cfg(not(feature = "injected-bugs"))]
pub const fn is_injected(_: InjectedBug) -> bool {
    false
}

/// The environment variable with which a test shifts the wall clock of a node's process, in milliseconds.
#[cfg(feature = "injected-bugs")]
pub const CLOCK_OFFSET_VARIABLE: &str = "INJECTED_CLOCK_OFFSET_MS";

/// Returns the shifted clock that a test has requested with [`CLOCK_OFFSET_VARIABLE`], if any.
#[cfg(feature = "injected-bugs")]
pub fn injected_clock() -> Option<Arc<dyn Clock>> {
    use duramen_model::{SystemClock, Timestamp};

    #[derive(Debug)]
    struct ShiftedClock {
        system: SystemClock,
        offset_ms: i64,
    }

    impl Clock for ShiftedClock {
        fn monotonic(&self) -> std::time::Duration {
            self.system.monotonic()
        }

        fn wall(&self) -> Timestamp {
            Timestamp(self.system.wall().0.saturating_add(self.offset_ms))
        }
    }

    let offset_ms = std::env::var(CLOCK_OFFSET_VARIABLE).ok()?.parse().ok()?;
    Some(Arc::new(ShiftedClock { system: SystemClock::new(), offset_ms }))
}

/// Always returns `None`, because this build cannot shift its clock.
#[cfg(not(feature = "injected-bugs"))]
pub const fn injected_clock() -> Option<Arc<dyn Clock>> {
    None
}

/// Panics at the first invariant that does not hold. The check runs in debug builds, and in all builds of the
/// simulation.
#[inline]
#[track_caller]
pub fn check_invariants<const N: usize>(rules: impl FnOnce() -> [(bool, &'static str); N]) {
    if cfg!(any(debug_assertions, feature = "injected-bugs")) {
        for (holds, rule) in rules() {
            assert!(holds, "this invariant is broken: {rule}");
        }
    }
}
