//! The injected bugs that the swarm is known to find.

use duramen_metadata::injected::InjectedBug::{self, *};

/// Each with the workloads that show it within 200 seeds.
pub const FOUND_WITH: &[(InjectedBug, &str)] = &[
    (PromoteSilentLearners, "members"),
    (ClusterBeforeController, "members"),
    (ClusterBeforeMembers, "members"),
    (JournalNotSynced, "records"),
    (FollowerNotSynced, "records"),
    (VoteNotSynced, "records"),
    (DirectoryNotSynced, "members"),
    (LeaderNotConfirmed, "records,kafka"),
    (PositionsByName, "topics"),
    (SettleUnknownShards, "kafka"),
    (ShareCompactedFiles, "compaction,backups"),
    (StoreLateBatches, "transactions"),
    (StoreLateMarkers, "transactions"),
    (AcceptLateEnds, "transactions"),
    (IgnoreEpochs, "transactions"),
    (IgnoreRequireStable, "transactions"),
    (ForgetTransactions, "transactions"),
    (CutWithoutPause, "transactions,backups"),
    (CutTopicsFirst, "groups,backups"),
    (ReuseSchemaIds, "schemas,backups"),
    (IgnoreSchemaConflicts, "schemas"),
    (AckBeforeCommit, "shares"),
    (LockBeforeLoad, "shares"),
    (IgnoreProposalsInFlight, "keys"),
    (LeaderNotConfirmed, "keys"),
    (CatalogueNotConfirmed, "keys"),
    (ShowRestoringTopics, "restores"),
];
