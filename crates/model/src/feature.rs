//! The features of the cluster protocol, each with the version that introduced it.

/// Something that may be stored or sent only once all nodes understand it.
///
/// A serving node has all features up to [`PREVIOUS_PROTOCOL`](crate::PREVIOUS_PROTOCOL). Those are listed only if the
/// result of a stored command depends on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// The topic setting `segment_age_max`.
    SegmentAge,
    /// The topic setting `internal`, which marks the topics of services.
    InternalTopics,
    /// Deleting records up to an offset.
    DeleteRecords,
    /// The topic settings for plugins.
    Plugins,
    /// Work queue namespaces with several shards.
    QueueShards,
    /// The topic setting `cleanup`, and those that keep Kafka's names.
    KafkaSettings,
    /// The immutable files into which compacted and fixed-length topics rewrite their closed segments.
    ColdFiles,
    /// Users with passwords.
    Users,
    /// ACLs in Kafka's terms, including those for groups and transactional ids.
    KafkaAcls,
    /// Topics whose old records move to an object store.
    Tiering,
    /// A client can choose the nodes that host new partitions.
    NamedNodes,
    /// A marker object identifies the cluster's object store.
    StoreMarker,
    /// Segments roll at a fraction of the topic's `retention_bytes`.
    EarlyRoll,
    /// Compacted topics with an index by key.
    Tables,
    /// Quotas for users.
    Quotas,
    /// Topics can be restored into the running cluster.
    Restores,
    /// A deletion of records carries the id of its topic.
    DeleteRecordsById,
    /// The command that fills a restored partition carries a term.
    RestoreFillTerm,
    /// The controller can revoke the removal of a replica.
    RevocableDrops,
    /// The catalogue records which topics are older than this feature.
    UpgradedTopics,
    /// A higher limit on the number of ACLs.
    LargePolicies,
    /// A rate limit for copies of replicas.
    CopyRate,
    /// An operator's moves and maintenance.
    PlacementOverrides,
    /// Recovery in place of partitions that have lost their majority.
    Recoveries,
    /// Access control denies whatever no ACL grants, and tells the identity provider's accounts from local names.
    StrictAccess,
    /// The controller stores the nodes' certificate revocation lists.
    SharedRevocations,
    /// The controller stores the offsets that a restored topic has skipped.
    RestoredGaps,
    /// The deletion of a topic carries its id.
    DeleteTopicById,
    /// `min.insync.replicas` has an effect.
    MinInsyncReplicas,
    /// Moving all partitions of a topic to the same number of nodes raises its replication factor.
    FactorFollowsMoves,
    /// The controller stores a token of each node's data directory.
    DirectoryTokens,
    /// A restore sends a partition again if the node that has it is down.
    RestoreUnfill,
    /// The topics that nodes create for themselves fit into a cluster that has its maximum of partitions.
    InternalReserve,
    /// Limits on the topics whose names have a given prefix.
    PrefixLimits,
    /// Quotas that name a client id, or limit requests.
    ClientQuotas,
    /// Groups with members of both the classic protocol and KIP-848.
    MixedGroups,
    /// A record of each group's offsets before its last reset.
    ResetUndo,
    /// Deleted topics are kept for a grace period, with their groups' committed offsets.
    Undelete,
}

impl Feature {
    /// Returns the first cluster protocol version with this feature. A released number must never change, because the
    /// results of stored commands depend on it.
    pub const fn since(self) -> u32 {
        match self {
            Self::SegmentAge => 4,
            Self::InternalTopics | Self::DeleteRecords => 5,
            Self::Plugins | Self::QueueShards => 6,
            Self::KafkaSettings => 7,
            Self::ColdFiles => 8,
            Self::Users | Self::KafkaAcls => 9,
            Self::Tiering => 11,
            Self::NamedNodes | Self::StoreMarker | Self::EarlyRoll => 12,
            Self::Tables | Self::Quotas => 14,
            Self::Restores => 15,
            Self::DeleteRecordsById | Self::RestoreFillTerm => 16,
            Self::RevocableDrops
            | Self::UpgradedTopics
            | Self::LargePolicies
            | Self::CopyRate
            | Self::PlacementOverrides
            | Self::Recoveries => 17,
            Self::StrictAccess
            | Self::SharedRevocations
            | Self::RestoredGaps
            | Self::DeleteTopicById
            | Self::MinInsyncReplicas
            | Self::FactorFollowsMoves
            | Self::DirectoryTokens
            | Self::RestoreUnfill
            | Self::InternalReserve
            | Self::PrefixLimits
            | Self::ClientQuotas
            | Self::MixedGroups
            | Self::ResetUndo
            | Self::Undelete => 18,
        }
    }

    /// Returns whether the cluster protocol version `protocol` has this feature.
    pub const fn is_in(self, protocol: u32) -> bool {
        protocol >= self.since()
    }
}
