//! The commands that change the catalogue. Each command is proposed to the controller's Raft group as one JSON record.

use super::access::AccessChange;
use super::catalogue::TopicSettings;
use super::deletion::PurgeCause;
use super::record::PROTOCOL_MIN;
use super::restoring::RestoreStep;
use crate::access::{ANYONE, Action};
use duramen_model::{
    DetailedReason, Disposition, Feature, GroupId, NodeId, Offset, ReplicaId, Term, Timestamp,
    TopicId, TopicName, released_texts,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A change of the catalogue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Bootstraps a cluster with a single node, whose id is 1, and the topic `log`. This is the first command.
    Found {
        /// The cluster id.
        cluster_id: String,
        /// The first node.
        node: NodeReport,
    },
    /// Registers a node that joins, or that comes back with another address.
    Register(NodeReport),
    /// Creates a topic.
    CreateTopic {
        name: TopicName,
        /// The number of partitions.
        partitions: u32,
        /// The number of replicas of each partition.
        replication_factor: u32,
        /// The topic's settings, which override the defaults configured on the nodes.
        settings: TopicSettings,
    },
    /// Changes a topic. Fields that are `None` are left unchanged.
    AlterTopic {
        /// The topic's name.
        name: TopicName,
        /// The new number of partitions, which can only increase.
        partitions: Option<u32>,
        /// The new number of replicas of each partition.
        replication_factor: Option<u32>,
        /// The settings to change. An empty value removes a key.
        settings: TopicSettings,
    },
    /// Creates a topic with an explicit replica assignment from the client.
    CreateTopicOn {
        name: TopicName,
        /// The nodes of each partition, the preferred leader first.
        nodes: Vec<Vec<NodeId>>,
        /// The topic's settings, which override the defaults configured on the nodes.
        settings: TopicSettings,
    },
    /// Adds partitions with an explicit replica assignment from the client.
    AddPartitionsOn {
        name: TopicName,
        /// The total number of partitions after the change.
        partitions: u32,
        /// The nodes of each new partition, the preferred leader first.
        nodes: Vec<Vec<NodeId>>,
    },
    /// Removes a topic with all its records at once, whatever the grace period is.
    DeleteTopic {
        /// The topic's name.
        name: TopicName,
    },
    /// Deletes a topic, which is kept for the grace period. It is rejected if another topic has the name by now.
    DeleteTopicById {
        /// The topic's name.
        name: TopicName,
        /// The topic's id.
        id: TopicId,
        /// The beginning of the grace period. The controller's leader fills it in.
        at: Timestamp,
    },
    /// Removes a topic for good, whether it is live or deleted.
    PurgeTopic {
        /// The name that the topic has, or had when it was deleted.
        name: TopicName,
        id: TopicId,
    },
    /// The controller's own purge of a deleted topic.
    PurgeDeleted {
        /// The number of the deletion.
        number: u64,
        cause: PurgeCause,
    },
    /// Brings a deleted topic back.
    UndeleteTopic {
        /// The name that the topic had.
        name: TopicName,
        id: TopicId,
        /// The name that it gets.
        to: TopicName,
        /// Replaces the topic's setting of this name.
        retention_age: Option<String>,
        /// The controller's leader fills it in.
        at: Timestamp,
    },
    /// Deletes the records before a given offset in each of the listed partitions, in whichever topic has the name
    /// when the command is applied. Use [`Command::DeleteRecordsById`] if the cluster's protocol supports it.
    DeleteRecords {
        /// The topic's name.
        name: TopicName,
        /// The first offset to keep, by partition.
        before: BTreeMap<u32, Offset>,
    },
    /// Like [`Command::DeleteRecords`], but is rejected if the topic has been deleted and created again.
    DeleteRecordsById {
        /// The topic's name.
        name: TopicName,
        /// The id of the topic that the offsets refer to.
        id: TopicId,
        /// The first offset to keep, by partition.
        before: BTreeMap<u32, Offset>,
    },
    /// Changes the number of shards of a work queue namespace. Shrinking drains the highest-numbered shards.
    ResizeNamespace {
        /// The name of the namespace's topic.
        name: TopicName,
        /// The number of shards that accept messages from now on.
        shards: u32,
    },
    /// A leader's report that a draining queue shard is empty and rejects new messages, so it can be taken out of use.
    RetireShard {
        /// The namespace's topic.
        topic: TopicId,
        shard: u32,
        /// The generation of the namespace's shard layout in which this shard began to reject messages.
        generation: u64,
    },
    /// Adds a replica of a partition on a node. From protocol 17 on, a replica that is leaving that node stays instead.
    AddReplica {
        /// The id of the partition's Raft group, as returned by [`GroupId::raw`].
        group: u64,
        node: NodeId,
    },
    /// Removes a replica.
    DropReplica {
        /// The id of the partition's Raft group, as returned by [`GroupId::raw`].
        group: u64,
        replica: ReplicaId,
    },
    /// Makes a replica the preferred leader of its partition.
    PreferLeader {
        /// The id of the partition's Raft group, as returned by [`GroupId::raw`].
        group: u64,
        replica: ReplicaId,
    },
    /// A leader's report of its Raft group's current members. Joining replicas that it lists as voters become members,
    /// and leaving replicas that it no longer lists are removed from the catalogue.
    GroupIs {
        /// The id of the Raft group, as returned by [`GroupId::raw`].
        group: u64,
        /// The leader's term, which lets the catalogue ignore reports from earlier leaders.
        term: Term,
        voters: Vec<ReplicaId>,
        /// The replicas that follow without a vote.
        learners: Vec<ReplicaId>,
    },
    /// Membership reports for several Raft groups that one node leads. If one is rejected, the others still apply.
    GroupsAre {
        /// One report for each Raft group.
        groups: Vec<GroupReport>,
    },
    /// Makes a node hand over its replicas, after which it is removed.
    Leave {
        /// The id of the node that leaves.
        node: NodeId,
    },
    /// Removes a node from the cluster.
    Remove {
        /// The id of the node to remove.
        node: NodeId,
    },
    /// Switches the cluster to a newer protocol version, which all members must support.
    RaiseProtocol {
        /// The new protocol.
        protocol: u32,
    },
    /// Changes access control.
    Access(AccessChange),
    /// Restores a topic from a backup.
    Restore(RestoreStep),
}

/// A leader's report of its Raft group's members; see [`Command::GroupIs`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each is the field of the same name of the command")]
pub struct GroupReport {
    pub group: u64,
    pub term: Term,
    pub voters: Vec<ReplicaId>,
    pub learners: Vec<ReplicaId>,
}

/// A node's description of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each is the field of the same name of the catalogue's Node")]
pub struct NodeReport {
    pub uuid: String,
    pub name: String,
    pub rpc_addr: String,
    pub gossip_addr: String,
    pub version: String,
    pub protocol_min: u32,
    pub protocol_max: u32,
    pub labels: BTreeMap<String, String>,
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Done,
    /// The node's id.
    Node(NodeId),
    /// The replica that was added or is leaving.
    Replica(ReplicaId),
}

/// The reason why the catalogue rejected a command. A rejected command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(from = "SerializedRejection", into = "SerializedRejection")]
#[error("{message}")]
pub struct Rejection {
    /// The kind of rejection.
    pub kind: RejectionKind,
    /// A message that says what is wrong, why, and what to do.
    pub message: String,
    /// The specific cause, if clients need to tell it from others of the same kind.
    pub detailed_reason: Option<DetailedReason>,
}

/// A [`Rejection`] as the controller's leader sends it to the node that has forwarded the command.
#[derive(Serialize, Deserialize)]
struct SerializedRejection {
    kind: RejectionKind,
    message: String,
    /// The reason's code, or an empty string. Nodes of 0.5.0 omit the field, and ignore it.
    detailed_reason: Option<String>,
}

impl From<Rejection> for SerializedRejection {
    fn from(Rejection { kind, message, detailed_reason }: Rejection) -> Self {
        let code = detailed_reason.map_or("", DetailedReason::code);
        Self { kind, message, detailed_reason: Some(code.into()) }
    }
}

impl From<SerializedRejection> for Rejection {
    fn from(SerializedRejection { kind, message, detailed_reason }: SerializedRejection) -> Self {
        let detailed_reason = released_texts::detailed_reason(detailed_reason.as_deref(), &message);
        Self { kind, message, detailed_reason }
    }
}

/// The kind of a [`Rejection`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectionKind {
    /// The object exists already.
    Exists,
    /// The object that the command refers to does not exist.
    NotFound,
    /// A value is invalid.
    Invalid,
    /// The cluster's current state does not allow the command.
    NotNow,
    /// The node's cluster, data directory or protocol version does not match what the catalogue expects.
    Foreign,
    /// The client has no permission.
    Denied,
}

impl Rejection {
    /// Creates a rejection without a detailed reason.
    pub fn new(kind: RejectionKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), detailed_reason: None }
    }

    /// Creates the rejection of a command whose object does not exist. `reason` says which kind of object that is.
    pub(super) fn unknown(reason: DetailedReason, message: String) -> Self {
        Self { kind: RejectionKind::NotFound, message, detailed_reason: Some(reason) }
    }

    /// Returns who must handle the error, which is always the caller.
    pub fn disposition(&self) -> Disposition {
        Disposition::TellCaller
    }
}

impl Command {
    /// Returns the action and the object for which a client needs permission to issue this command. Returns `None` for
    /// commands that only nodes issue.
    pub fn needs(&self) -> Option<(Action, &str)> {
        match self {
            Self::CreateTopic { name, .. }
            | Self::CreateTopicOn { name, .. }
            | Self::UndeleteTopic { to: name, .. } => Some((Action::Create, name.as_str())),
            Self::AlterTopic { name, .. }
            | Self::AddPartitionsOn { name, .. }
            | Self::ResizeNamespace { name, .. } => Some((Action::Alter, name.as_str())),
            Self::DeleteTopic { name }
            | Self::DeleteTopicById { name, .. }
            | Self::PurgeTopic { name, .. }
            | Self::DeleteRecords { name, .. }
            | Self::DeleteRecordsById { name, .. } => Some((Action::Delete, name.as_str())),
            Self::AddReplica { .. }
            | Self::DropReplica { .. }
            | Self::PreferLeader { .. }
            | Self::Leave { .. }
            | Self::Remove { .. }
            | Self::Restore(_)
            | Self::Access(_) => Some((Action::Admin, ANYONE)),
            Self::Found { .. }
            | Self::Register(_)
            | Self::GroupIs { .. }
            | Self::GroupsAre { .. }
            | Self::RetireShard { .. }
            | Self::PurgeDeleted { .. }
            | Self::RaiseProtocol { .. } => None,
        }
    }

    /// Returns the [`Action::alterations`] of a command that alters a topic.
    pub(super) fn alterations(&self) -> impl Iterator<Item = Action> + use<> {
        match self {
            Self::AlterTopic { partitions, replication_factor, settings, .. } => {
                let alters_shape = partitions.is_some() || replication_factor.is_some();
                Action::alterations(alters_shape, !settings.0.is_empty())
            }
            _ => Action::alterations(true, false),
        }
    }

    /// Returns the first protocol version that supports this command. The command must not be proposed under an earlier
    /// version, because an older node could not decode it and would stop applying the controller's log.
    pub fn since(&self) -> u32 {
        let feature = match self {
            Self::CreateTopicOn { .. } | Self::AddPartitionsOn { .. } => Feature::NamedNodes,
            Self::Restore(RestoreStep::FillAtTerm { .. }) => Feature::RestoreFillTerm,
            Self::Restore(RestoreStep::Unfill { .. }) => Feature::RestoreUnfill,
            Self::Restore(_) => Feature::Restores,
            Self::DeleteTopicById { .. } => Feature::DeleteTopicById,
            Self::PurgeTopic { .. } | Self::PurgeDeleted { .. } | Self::UndeleteTopic { .. } => {
                Feature::Undelete
            }
            Self::DeleteRecords { .. } => Feature::DeleteRecords,
            Self::DeleteRecordsById { .. } => Feature::DeleteRecordsById,
            Self::ResizeNamespace { .. } | Self::RetireShard { .. } => Feature::QueueShards,
            Self::Access(AccessChange::Add(policy) | AccessChange::Load(policy))
                if policy.has_acls() =>
            {
                Feature::KafkaAcls
            }
            _ => return PROTOCOL_MIN,
        };
        feature.since()
    }

    /// Returns the command as JSON for the audit log, whose format does not depend on the cluster's protocol.
    pub fn to_audit_text(&self) -> String {
        if let Self::DeleteTopicById { name, .. } = self {
            return Self::DeleteTopic { name: name.clone() }.to_audit_text();
        }
        if let Self::DeleteRecordsById { name, before, .. } = self {
            return Self::DeleteRecords { name: name.clone(), before: before.clone() }
                .to_audit_text();
        }
        serde_json::to_string(self).expect("a command serializes to JSON")
    }

    /// Returns the Raft group that this command affects, if it affects a single group.
    pub fn group(&self) -> Option<GroupId> {
        match self {
            Self::AddReplica { group, .. }
            | Self::DropReplica { group, .. }
            | Self::PreferLeader { group, .. }
            | Self::GroupIs { group, .. } => GroupId::from_raw(*group),
            _ => None,
        }
    }
}
