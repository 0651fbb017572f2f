//! Names that 0.3.0 documented, kept so that its users' programs still compile. Nothing in duramen uses them.
//!
//! Rust cannot warn about a re-export. Traits, enums and tuple structs are re-exported all the same, because a type alias
//! cannot name a trait, import a variant or act as a constructor.

pub(crate) mod confirm {
    use crate::confirm as current;
    use crate::topics::{TopicError, TopicsApi};

    #[doc(hidden)]
    pub use current::ConfirmLeadershipError as Unconfirmed;

    #[doc(hidden)]
    #[deprecated = "use `catch_up_if_unknown`"]
    pub async fn learn_of<T: TopicsApi>(
        topics: &T,
        topic: &str,
        partition: u32,
    ) -> Result<(), TopicError> {
        if topics.may_be_stale_for(topic, partition)
            && !current::is_confirmed(topics.confirm_catalogue()).await
        {
            return Err(TopicError::NotKnownYet { topic: topic.into() });
        }
        Ok(())
    }
}

pub(crate) mod directory {
    use crate::directory as current;

    #[doc(hidden)]
    pub use current::{
        ServiceDirectoryError as DirectoryError, ServiceDiscoveryRequest as DirectoryRequest,
    };

    #[doc(hidden)]
    #[deprecated = "use `DirectoryResult`"]
    pub type DirectoryAnswer = current::DirectoryResult;

    #[doc(hidden)]
    #[deprecated = "use `RegisteredServiceAddress`"]
    pub type Registration = current::RegisteredServiceAddress;
}

#[doc(hidden)]
pub mod ends {
    use crate::end_offsets as current;
    use duramen_model::Offset;

    #[doc(hidden)]
    pub use current::{EndOffsetsApi as EndsApi, Ending};

    #[doc(hidden)]
    #[deprecated = "use `end_offsets::PartitionOffsetBounds`"]
    pub type Extent = current::PartitionOffsetBounds;

    #[doc(hidden)]
    #[deprecated = "use `end_offsets::EndOffsetsFuture`"]
    pub type PendingEnds = current::EndOffsetsFuture;

    #[doc(hidden)]
    #[deprecated = "use `end_offsets::PartitionExtentsFuture`"]
    pub type PendingExtents = current::PartitionExtentsFuture;

    #[doc(hidden)]
    #[deprecated = "use `end_offsets::ExtentQuery`"]
    pub type Sought = current::ExtentQuery;

    #[doc(hidden)]
    #[deprecated = "use `end_offsets::TIMES_MAX`"]
    pub const TIMES_MAX: usize = current::TIMES_MAX;

    impl current::PartitionOffsetBounds {
        #[doc(hidden)]
        #[deprecated = "use `from_end_offset`"]
        pub fn to(end: Offset) -> Self {
            Self::from_end_offset(end)
        }
    }
}

pub(crate) mod groups {
    use crate::groups as current;

    #[doc(hidden)]
    pub use current::{GroupClientPermissions as Permissions, GroupResponse as GroupAnswer};

    #[doc(hidden)]
    #[deprecated = "use `GroupFuture`"]
    pub type Answering<T> = current::GroupFuture<T>;

    #[doc(hidden)]
    #[deprecated = "use `CommitGroupOffsetsRequest`"]
    pub type CommitPositions = current::CommitGroupOffsetsRequest;

    #[doc(hidden)]
    #[deprecated = "use `JoinGroupParams`"]
    pub type JoinGroup = current::JoinGroupParams;

    #[doc(hidden)]
    #[deprecated = "use `JoinGroupOutcome`"]
    pub type Joined = current::JoinGroupOutcome;

    #[doc(hidden)]
    #[deprecated = "use `GroupMemberIdentity`"]
    pub type Membership = current::GroupMemberIdentity;

    #[doc(hidden)]
    #[deprecated = "use `CommittedOffset`"]
    pub type Position = current::CommittedOffset;

    #[doc(hidden)]
    #[deprecated = "use `AssignmentProtocol`"]
    pub type Protocol = current::AssignmentProtocol;

    #[doc(hidden)]
    #[deprecated = "use `RestoredGroupOffsets`"]
    pub type RestoredPositions = current::RestoredGroupOffsets;

    #[doc(hidden)]
    #[deprecated = "use `SyncGroupParams`"]
    pub type SyncGroup = current::SyncGroupParams;

    #[doc(hidden)]
    #[deprecated = "use `SyncGroupOutcome`"]
    pub type Synced = current::SyncGroupOutcome;
}

pub(crate) mod groups_assigned {
    use crate::groups::assigned as current;

    #[doc(hidden)]
    pub use current::{
        ConsumerGroupError as ConsumerError, ConsumerGroupRequest as ConsumerRequest,
        ConsumerGroupResponse as ConsumerAnswer,
    };

    #[doc(hidden)]
    #[deprecated = "use `MemberHeartbeatResponse`"]
    pub type Assigned = current::MemberHeartbeatResponse;

    #[doc(hidden)]
    #[deprecated = "use `ConsumerResponseFuture`"]
    pub type ConsumerAnswering = current::ConsumerResponseFuture;

    #[doc(hidden)]
    #[deprecated = "use `ConsumerGroupMemberDetails`"]
    pub type ConsumerMember = current::ConsumerGroupMemberDetails;

    #[doc(hidden)]
    #[deprecated = "use `ConsumerHeartbeat`"]
    pub type Heartbeat = current::ConsumerHeartbeat;

    #[doc(hidden)]
    #[deprecated = "use `TopicIdPartitionSet`"]
    pub type Partitions = current::TopicIdPartitionSet;
}

pub(crate) mod groups_share {
    use crate::groups::share as current;

    #[doc(hidden)]
    pub use current::{
        AcquiredRecordRange as Acquired, RelayedShareRequest as Relayed,
        RelayedShareResponse as RelayedAnswer, ShareAckKind as AckKind,
        ShareAcknowledgement as Ack, ShareGroupError as ShareError,
        ShareGroupRequest as ShareRequest, ShareGroupResponse as ShareAnswer,
        ShareOffsetReset as Begin, ShareSettingOverrides as ShareSettings,
    };

    #[doc(hidden)]
    #[deprecated = "use `AckAndAcquireRequest`"]
    pub type Exchange = current::AckAndAcquireRequest;

    #[doc(hidden)]
    #[deprecated = "use `AckAndAcquireResponse`"]
    pub type Exchanged = current::AckAndAcquireResponse;

    #[doc(hidden)]
    #[deprecated = "use `ShareFetchId`"]
    pub type Fetcher = current::ShareFetchId;

    #[doc(hidden)]
    #[deprecated = "use `LeaderReportedOffsets`"]
    pub type Offer = current::LeaderReportedOffsets;

    #[doc(hidden)]
    #[deprecated = "use `ShareOffsetRange`"]
    pub type Offsets = current::ShareOffsetRange;

    #[doc(hidden)]
    #[deprecated = "use `PartitionAckAndAcquireRequest`"]
    pub type PartitionExchange = current::PartitionAckAndAcquireRequest;

    #[doc(hidden)]
    #[deprecated = "use `PartitionAcquireOutcome`"]
    pub type PartitionOutcome = current::PartitionAcquireOutcome;

    #[doc(hidden)]
    #[deprecated = "use `ShareRelayFuture`"]
    pub type Relaying = current::ShareRelayFuture;

    #[doc(hidden)]
    #[deprecated = "use `ShareResponseFuture`"]
    pub type ShareAnswering = current::ShareResponseFuture;

    #[doc(hidden)]
    #[deprecated = "use `ShareSettingDefinition`"]
    pub type ShareSetting = current::ShareSettingDefinition;

    #[doc(hidden)]
    #[deprecated = "use `ShareGroupConfig`"]
    pub type Terms = current::ShareGroupConfig;

    #[doc(hidden)]
    #[deprecated = "use `UnsettledRecordRange`"]
    pub type Unsettled = current::UnsettledRecordRange;

    #[doc(hidden)]
    #[deprecated = "use `WaitForRecordsRequest`"]
    pub type Wait = current::WaitForRecordsRequest;

    impl current::ShareSettingOverrides {
        #[doc(hidden)]
        #[deprecated = "use `to_config`"]
        pub fn terms(&self) -> Result<current::ShareGroupConfig, String> {
            self.to_config()
        }
    }
}

pub(crate) mod lag {
    use crate::groups::DescribedGroup;
    use crate::lag as current;
    use duramen_model::Timestamp;
    use std::time::Duration;

    #[doc(hidden)]
    pub use current::{GroupDiagnosisKind as Kind, LagHistoryApi as HistoryApi};

    #[doc(hidden)]
    #[deprecated = "use `GroupDiagnosis`"]
    pub type Finding = current::GroupDiagnosis;

    #[doc(hidden)]
    #[deprecated = "use `GroupLagHistory`"]
    pub type History = current::GroupLagHistory;

    #[doc(hidden)]
    #[deprecated = "use `GroupPartitionProgress`"]
    pub type Progress = current::GroupPartitionProgress;

    #[doc(hidden)]
    #[deprecated = "use `OffsetTimestampCache`"]
    pub type Times = current::OffsetTimestampCache;

    #[doc(hidden)]
    #[deprecated = "use `diagnose_group`"]
    pub fn findings(
        group: &DescribedGroup,
        partitions: &[current::GroupPartitionProgress],
        history: &current::GroupLagHistory,
        (now, wall): (Duration, Timestamp),
    ) -> Vec<current::GroupDiagnosis> {
        current::diagnose_group(group, partitions, history, now, wall)
    }

    #[doc(hidden)]
    #[deprecated = "use `start_consumers_advice`"]
    pub fn start_consumers(topic: &str) -> String {
        current::start_consumers_advice(topic)
    }
}

pub(crate) mod lag_share {
    use crate::groups::share::ShareGroup;
    use crate::lag::share as current;
    use crate::lag::{GroupDiagnosis, GroupPartitionProgress};

    #[doc(hidden)]
    #[deprecated = "use `diagnose_share_group`"]
    pub fn findings(
        group: &ShareGroup,
        measured: &[GroupPartitionProgress],
    ) -> Vec<GroupDiagnosis> {
        current::diagnose_share_group(group, measured)
    }
}

pub(crate) mod observe {
    use crate::observe as current;

    #[doc(hidden)]
    pub use current::WaitReasonExplainer as Explainer;
}

pub(crate) mod presence {
    use crate::presence as current;

    #[doc(hidden)]
    #[deprecated = "use `presence_checksum`"]
    pub fn view(presence: &current::Presence) -> u32 {
        current::presence_checksum(presence)
    }
}

pub(crate) mod queue {
    use crate::queue as current;

    #[doc(hidden)]
    pub use current::{
        BulkQueueAction as Sweep, LeasedMessageAction as Verdict, ParseMessageIdError as InvalidId,
        TimeOrderedUniqueId as Xid,
    };

    #[doc(hidden)]
    #[deprecated = "use `QueueFuture`"]
    pub type Answering<T> = current::QueueFuture<T>;

    #[doc(hidden)]
    #[deprecated = "use `LeasedQueueMessage`"]
    pub type Delivery = current::LeasedQueueMessage;

    #[doc(hidden)]
    #[deprecated = "use `LeaseMessagesRequest`"]
    pub type Dequeue = current::LeaseMessagesRequest;

    #[doc(hidden)]
    #[deprecated = "use `EnqueueOutcome`"]
    pub type Enqueued = current::EnqueueOutcome;

    #[doc(hidden)]
    #[deprecated = "use `DeliveryFailure`"]
    pub type Failure = current::DeliveryFailure;

    #[doc(hidden)]
    #[deprecated = "use `MessageListingCursor`"]
    pub type ListCursor = current::MessageListingCursor;

    #[doc(hidden)]
    #[deprecated = "use `ListDelayedOrLeasedRequest`"]
    pub type ListRequest = current::ListDelayedOrLeasedRequest;

    #[doc(hidden)]
    #[deprecated = "use `QueueMessageRef`"]
    pub type MessageRef = current::QueueMessageRef;

    #[doc(hidden)]
    #[deprecated = "use `PeekReadyMessagesResponse`"]
    pub type Offer = current::PeekReadyMessagesResponse;

    #[doc(hidden)]
    #[deprecated = "use `PeekReadyMessagesRequest`"]
    pub type OfferRequest = current::PeekReadyMessagesRequest;

    #[doc(hidden)]
    #[deprecated = "use `SettleMessageRequest`"]
    pub type Settle = current::SettleMessageRequest;

    #[doc(hidden)]
    #[deprecated = "use `JobResultRecord`"]
    pub type ToProduce = current::JobResultRecord;
}

pub(crate) mod readiness {
    use crate::readiness as current;

    #[doc(hidden)]
    pub use current::{ReadinessReporter as Readiness, SubsystemReadiness as Condition};
}

pub(crate) mod replicas {
    use crate::replicas as current;

    #[doc(hidden)]
    pub use current::PeerMessageInbox as Inbox;
}

pub(crate) mod topics {
    use crate::topics as current;

    #[doc(hidden)]
    pub use current::LocalOrRemotePartition as Found;

    #[doc(hidden)]
    #[deprecated = "use `ClusterTopology`"]
    pub type ClusterView = current::ClusterTopology;

    #[doc(hidden)]
    #[deprecated = "use `RemotePartitionLocation`"]
    pub type Elsewhere = current::RemotePartitionLocation;

    #[doc(hidden)]
    #[deprecated = "use `NodeEndpoint`"]
    pub type NodeAt = current::NodeEndpoint;

    #[doc(hidden)]
    #[deprecated = "use `PartitionLeaderAndReplicas`"]
    pub type PartitionView = current::PartitionLeaderAndReplicas;
}

pub(crate) mod transactions {
    use crate::transactions as current;

    #[doc(hidden)]
    pub use current::{
        CoordinatorQueryScope as Scope, EndTxnFencingMode as EndGuard,
        TransactionParticipant as Participant, TransactionPhase as Phase,
        TxnOffsetsRequest as PositionsRequest,
    };

    #[doc(hidden)]
    #[deprecated = "use `TransactionFuture`"]
    pub type Answering<T> = current::TransactionFuture<T>;

    #[doc(hidden)]
    #[deprecated = "use `TransactionDescription`"]
    pub type Described = current::TransactionDescription;

    #[doc(hidden)]
    #[deprecated = "use `EndTransactionRequest`"]
    pub type End = current::EndTransactionRequest;

    #[doc(hidden)]
    #[deprecated = "use `AddTxnParticipantsRequest`"]
    pub type Enlist = current::AddTxnParticipantsRequest;

    #[doc(hidden)]
    #[deprecated = "use `TransactionFilter`"]
    pub type Filter = current::TransactionFilter;

    #[doc(hidden)]
    #[deprecated = "use `TxnCoordinatorResponse`"]
    pub type Granted = current::TxnCoordinatorResponse;

    #[doc(hidden)]
    #[deprecated = "use `WriteMarkersFuture`"]
    pub type Marking = current::WriteMarkersFuture;

    #[doc(hidden)]
    #[deprecated = "use `ProducerIdAndEpoch`"]
    pub type Producer = current::ProducerIdAndEpoch;

    #[doc(hidden)]
    #[deprecated = "use `TransactionClientIdentity`"]
    pub type Requester = current::TransactionClientIdentity;
}
