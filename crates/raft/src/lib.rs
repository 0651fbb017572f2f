//! One replica's Raft state machine: events in, effects out, with no I/O, clock or runtime. Start reading at
//! `PartitionRaft` in `partition.rs`; `effects.rs` has its inputs and outputs. `policy/` decides about leadership
//! transfers, promotions and idling.
//!
//! The Raft library, called the engine in this module, is TiKV's `raft` crate. No other top-level module uses that
//! crate, so that it can be replaced. The commit log on disk *is* the Raft log. Payloads never pass through the
//! library, which sees only each entry's index, its term and a placeholder of a few bytes.

mod catch_up;
mod effects;
mod followers;
mod hard_state;
mod lost_entries;
mod membership;
mod messages;
mod outbox;
mod partition;
mod policy;
mod queries;
pub(crate) mod reconcile;
mod skipped_ticks;
mod starvation;
mod step;
mod storage;
mod suspicion;
mod term_runs;
#[cfg(test)]
mod tests;

pub use catch_up::CatchUpRound;
pub use effects::{
    EntryPayloadPlaceholder, LogStartAfterSnapshot, RaftConfig, RaftEntryContent,
    RaftEntrySizeLookup, RaftEntryToAppend, RaftError, RaftStepEffects, ReadIndexResult,
    RecoveredRaftState, ReplicaProgress, Role,
};
pub use hard_state::HARD_STATE_LOST;
pub use hard_state::{
    HARD_STATE_FILE, HARD_STATE_MAGIC, HARD_STATE_VERSION, HardState, HardStateError, PendingChange,
};
pub use membership::{ChangeError, MemberStep, Membership, MembershipChange};
pub use messages::InvalidPeerMessage;
pub use partition::PartitionRaft;
pub use policy::TargetMembers;
pub use policy::{
    GroupEnvironment, GroupPolicy, GroupView, HeartbeatTiming, NodeHeartbeatTable, PolicyEffect,
    ResignReason, TransferReason, Turn,
};
pub use reconcile::{LedGroup, MembershipReconcileAction, reconcile};
pub use term_runs::RunLengthEncodedRaftTerms;
