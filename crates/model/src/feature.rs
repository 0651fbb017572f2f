//! The features of the cluster protocol, each with the version that introduced it.

/// Something that may be stored or sent only once all nodes understand it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// All replicas of a new partition are voters from the start.
    AllInitialVoters,
    /// Catalogue commands name the client that requested them.
    CommandsOnBehalf,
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
    /// The journal, and the disk format that it needs.
    Journal,
    /// Committed offsets include the id of their topic.
    OffsetTopicIds,
    /// The work queue may start a new producer epoch at a non-zero sequence number.
    AnyFirstSequence,
    /// The immutable files into which compacted and fixed-length topics rewrite their closed segments.
    ColdFiles,
    /// Users with passwords.
    Users,
    /// ACLs in Kafka's terms, including those for groups and transactional ids.
    KafkaAcls,
    /// Kafka's new group protocol.
    ConsumerProtocol,
    /// Followers serve Kafka's fetches.
    FollowerFetches,
    /// Kafka's transactions.
    Transactions,
    /// Topics whose old records move to an object store.
    Tiering,
    /// Backups of a running cluster.
    Backups,
    /// Consumer groups store the epoch in which each partition was assigned to its current member.
    AssignmentEpochs,
    /// A client can choose the nodes that host new partitions.
    NamedNodes,
    /// A marker object identifies the cluster's object store.
    StoreMarker,
    /// Segments roll at a fraction of the topic's `retention_bytes`.
    EarlyRoll,
    /// The schema registry.
    Schemas,
    /// Kafka's share groups.
    ShareGroups,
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
    /// Nodes report their disk space, links and replicas.
    StatusReports,
    /// The controller can revoke the removal of a replica.
    RevocableDrops,
    /// The topics that all applications share include the work queue's, and their replication factor depends on zones.
    SharedReplication,
    /// Nodes agree on the cluster's time.
    ClusterTime,
    /// The catalogue records which topics are older than this feature.
    UpgradedTopics,
    /// A higher limit on the number of ACLs.
    LargePolicies,
    /// Groups store the authenticated client of each member.
    MemberOwners,
    /// A rate limit for copies of replicas.
    CopyRate,
    /// An operator's moves and maintenance.
    PlacementOverrides,
    /// Recovery in place of partitions that have lost their majority.
    Recoveries,
    /// A leader defers a membership change that would give one zone half of the votes, and the planner expects that.
    JointMoves,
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
}

impl Feature {
    /// Returns the first cluster protocol version with this feature. A released number must never change, because the
    /// results of stored commands depend on it.
    pub const fn since(self) -> u32 {
        match self {
            Self::AllInitialVoters => 2,
            Self::CommandsOnBehalf => 3,
            Self::SegmentAge => 4,
            Self::InternalTopics | Self::DeleteRecords => 5,
            Self::Plugins | Self::QueueShards => 6,
            Self::KafkaSettings | Self::Journal | Self::OffsetTopicIds | Self::AnyFirstSequence => {
                7
            }
            Self::ColdFiles => 8,
            Self::Users | Self::KafkaAcls | Self::ConsumerProtocol | Self::FollowerFetches => 9,
            Self::Transactions => 10,
            Self::Tiering | Self::Backups => 11,
            Self::AssignmentEpochs | Self::NamedNodes | Self::StoreMarker | Self::EarlyRoll => 12,
            Self::Schemas | Self::ShareGroups => 13,
            Self::Tables | Self::Quotas => 14,
            Self::Restores => 15,
            Self::DeleteRecordsById | Self::RestoreFillTerm => 16,
            Self::StatusReports
            | Self::RevocableDrops
            | Self::SharedReplication
            | Self::ClusterTime
            | Self::UpgradedTopics
            | Self::LargePolicies
            | Self::MemberOwners
            | Self::CopyRate
            | Self::PlacementOverrides
            | Self::Recoveries
            | Self::JointMoves => 17,
            Self::StrictAccess
            | Self::SharedRevocations
            | Self::RestoredGaps
            | Self::DeleteTopicById
            | Self::MinInsyncReplicas
            | Self::FactorFollowsMoves
            | Self::DirectoryTokens
            | Self::RestoreUnfill
            | Self::InternalReserve => 18,
        }
    }

    /// Returns whether the cluster protocol version `protocol` has this feature.
    pub const fn is_in(self, protocol: u32) -> bool {
        protocol >= self.since()
    }
}
