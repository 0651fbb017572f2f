//! Types that duramen's crates share: offsets, terms, records, record batches, time, who must act on an error.
//!
//! This crate depends on no other of them. It does no I/O and holds no policy.

#![warn(missing_docs)]

pub mod batch;
mod caller;
mod chance;
mod clock;
mod detailed_reason;
pub mod escape;
mod identity;
mod key;
mod membership;
mod peer;
mod record;
#[doc(hidden)]
pub mod released_texts;
#[doc(hidden)]
pub mod schema;
mod text;
mod throttle;
mod topic;
mod unsyncable;

pub use caller::{Caller, Proof};
pub use chance::Chance;
pub use clock::{Clock, ManualClock, SystemClock, Timestamp};
#[doc(hidden)]
pub use detailed_reason::DetailedReason;
pub use identity::{GroupId, NodeId, NodeNames, NodeNotFound, ReplicaId, TopicId, find_node};
pub use key::partition_of_key;
pub use membership::Membership;
pub use peer::{CommitNotice, PeerEntry, PeerKind, PeerMessage, PeerPayload, PeerSnapshot};
pub use record::{Header, Payload, Record};
pub use text::{lines_of, text_of, unmarked};
pub use throttle::LogThrottle;
pub use topic::{FIRST_TOPIC, TopicName, TopicNameError};
pub use unsyncable::{offers_no_directory_sync, sync_all, sync_data};

use std::fmt;

// The name in earlier releases.
#[doc(hidden)]
pub use LogThrottle as Seldom;

/// The newest protocol that this program speaks with other nodes. It covers
/// the catalogue's records and the messages between replicas.
pub const PROTOCOL: u32 = 15;
/// The first protocol with cold files: compaction and fixed-length topics.
pub const COLD_FILES_SINCE: u32 = 8;
/// The first protocol with users, rules for groups and transactional ids, and Kafka's new group protocol.
pub const USERS_SINCE: u32 = 9;
/// The first protocol with transactions.
pub const TRANSACTIONS_SINCE: u32 = 10;
/// The first protocol with topics whose old records move to an object store.
pub const TIERING_SINCE: u32 = 11;
/// The first protocol in which a group stores the epoch in which a member was given each partition.
pub const ASSIGNMENT_EPOCHS_SINCE: u32 = 12;
/// The first protocol with a schema registry.
pub const SCHEMAS_SINCE: u32 = 13;
/// The first protocol with share groups.
pub const SHARE_GROUPS_SINCE: u32 = 13;
/// The first protocol with tables.
pub const TABLES_SINCE: u32 = 14;
/// The first protocol with quotas for users.
pub const QUOTAS_SINCE: u32 = 14;
/// The first protocol in which topics can be restored into the running cluster.
pub const RESTORES_SINCE: u32 = 15;
/// The oldest that it still speaks.
pub const PROTOCOL_MIN: u32 = 1;

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default,
            serde::Serialize, serde::Deserialize,
        )]
        pub struct $name(pub u64);

        impl $name {
            /// The value that follows this one.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }

            /// The value `count` steps on.
            #[must_use]
            pub const fn plus(self, count: u64) -> Self {
                Self(self.0 + count)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

counter!(
    /// The position of a record in its partition: dense, from 0, never reused (unit: records).
    Offset
);
counter!(
    /// A Raft term: grows with each election.
    Term
);
counter!(
    /// The position of an entry in a partition's Raft log, from 1. Not an offset: an
    /// entry holds a batch of records, or none (unit: entries).
    RaftIndex
);

/// How safe a record is when its acknowledgement is sent, from weak to strong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Durability {
    /// Handed to the operating system: survives a crash of the process, not of the machine.
    Os,
    /// As [`Durability::Os`], and synced at an interval.
    Interval,
    /// On stable storage. The default.
    Fsync,
}

impl Durability {
    /// The name used in configuration, on the command line and in answers.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Os => "os",
            Self::Interval => "interval",
            Self::Fsync => "fsync",
        }
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Who must act on an error. Front ends map it to a status; actors stay, crash, or leave service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disposition {
    /// The request was wrong or came at a bad time: the caller gets the error, nothing else changes.
    TellCaller,
    /// The actor's state can no longer be trusted: it is rebuilt from disk.
    RebuildActor,
    /// A restart would not help, or would hide damage: the part leaves service with a reason.
    Quarantine,
}

/// An error with its causes, in one line: for reasons that outlive the error value.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(next) = cause {
        text.push_str(": ");
        text.push_str(&next.to_string());
        cause = next.source();
    }
    text
}

/// Terms are Kafka's leader epochs, which stay in batches and committed positions. Clients ignore a leader whose epoch
/// is below one that they have seen. So the new cluster begins at the next multiple of this.
pub const TERM_STEP: u64 = 1_000_000;

impl Term {
    /// The term at which a group begins that is restored from one whose known terms reach this one.
    #[doc(hidden)]
    #[must_use]
    pub const fn after_restore(self) -> Self {
        Self((self.0 / TERM_STEP + 1).saturating_mul(TERM_STEP))
    }
}
