//! The state of a cluster: its nodes, its topics, and the placement of their replicas. The module contains a pure state
//! machine over commands, and the placement policies that generate commands. It performs no I/O and reads no clock.
//! Start reading at `catalogue.rs` and `command.rs`.

mod access;
mod apply;
mod balance;
mod catalogue;
mod check;
mod command;
mod compaction;
mod damage;
mod deletion;
mod hidden_settings;
mod insync;
mod internal_topics;
pub mod kafka_ranges;
mod limits;
pub mod options;
pub mod overrides;
mod placement;
pub mod planner;
mod quotas;
mod record;
pub mod recovery;
mod replay;
mod restoring;
pub mod revocations;
mod shards;
mod stored;
mod tables;
mod tiering;
mod topic_settings;
mod topic_table;
mod users;
pub mod view;
mod voters;
pub mod zone_tolerance;

pub use access::{Access, AccessChange, OnBehalf};
pub use balance::{BALANCE_AFTER, BalanceParameters, Balancer, ClusterBalancingMode, Usage};
pub use catalogue::{
    Catalogue, GroupMembers, Hosted, INTERNAL, Node, NodeState, Placement, Replica, ReplicaState,
    SLOW_DISK_LABEL, Topic, TopicSettings,
};
pub use check::{
    LABELS_MAX, PARTITIONS_MAX, REPLICATION_MAX, UNLIMITED, all_topic_setting_names,
    check_replication_factor as check_replication, check_topic_settings as check_settings,
    is_storable, is_unlimited, topic_setting_names,
};
pub use command::{Command, GroupReport, NodeReport, Outcome, Rejection, RejectionKind};
pub use compaction::{CompactionSettings, MAY_COMPACT, RECORD_BYTES};
pub use damage::{DAMAGED_LABEL, damaged_label};
pub use deletion::{Deletion, Deletions, EarlyPurge, PurgeCause};
pub use hidden_settings::is_hidden_setting;
pub use insync::acknowledged_copies;
pub use internal_topics::INTERNAL_REPLICATION_MIN;
pub use internal_topics::{GROUPS_SERVICE, QUEUE_SERVICE, TRANSACTIONS_SERVICE};
pub use limits::{LimitsByPrefix, PrefixUsage, TopicLimits};
pub use placement::{CLUSTER_NODES_MAX, CONTROLLER_VOTERS_MAX, lost_without};
pub use quotas::{
    ANONYMOUS_USER, CLIENT_ID_BYTES_MAX, Flow, QUOTAS_MAX, QuotaChange, QuotaName, QuotaOwner,
    QuotaRates, Quotas, RateChange, RateChanges,
};
pub use record::{
    CatalogueRecord, CatalogueRecordDecodeError, ForwardedCommandResponse, PROTOCOL, PROTOCOL_MIN,
};
pub use replay::{CatalogueLogReplayer, RecordReplayOutcome, ReplayError};
pub use restoring::{RESTORING, RestoreStep, restoring_message};
pub use shards::Shards;
pub use tables::KEY_INDEX;
pub use tiering::{
    LOCAL_RENAMED, LOCAL_RETENTION, LOCAL_RETENTION_BYTES, NO_STORE, REMOTE_STORAGE,
};
pub use topic_settings::{
    CLEANUP, CLEANUP_KEEP, CLEANUP_NONE, MESSAGE_BYTES_MAX, RENAMED, RecordRules, has_no_effect,
    is_topic_only, kafka_settings, native_setting_name,
};
pub use topic_table::{PlacementMut, TopicMut, TopicTable};
pub use users::{SEED_BYTES, USERS_MAX, User, UserChange, Users, check_user_name};
pub use voters::{controller_group, controller_members};

#[cfg(test)]
mod tests;
