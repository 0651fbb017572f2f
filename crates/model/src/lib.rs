//! The basic types that duramen's crates share: offsets, terms, records, record batches, clocks and error dispositions.
//! Start reading at `Offset` and `Record`, and then at the `batch` module.
//!
//! This crate depends on no other duramen crate. It performs no I/O and contains no policy.

#![warn(missing_docs)]

pub mod batch;
mod caller;
mod chance;
mod clock;
mod detailed_reason;
mod directory_token;
pub mod escape;
mod feature;
mod identity;
mod key;
mod membership;
pub mod memory;
mod peer;
mod record;
pub mod released_texts;
pub mod schema;
mod text;
mod throttle;
mod topic;
mod units;
mod unsyncable;

pub use caller::{Caller, Proof};
pub use chance::Chance;
pub use clock::{Clock, ManualClock, SystemClock, TimeTrust, Timestamp};
pub use detailed_reason::DetailedReason;
pub use directory_token::DirectoryToken;
pub use feature::Feature;
pub use identity::{GroupId, NodeId, NodeNames, NodeNotFound, ReplicaId, TopicId, find_node};
pub use key::partition_of_key;
pub use membership::{Membership, is_majority, majority};
pub use peer::{
    CommitNotice, NodeHeartbeat, PeerEntry, PeerKind, PeerMessage, PeerPayload, PeerSnapshot,
};
pub use record::{Header, Payload, Record};
pub use text::{decode_text, lines_of, text_of};
pub use throttle::LogThrottle;
pub use topic::{AUDIT_TOPIC, FIRST_TOPIC, TopicName, TopicNameError};
pub use units::{format_duration, format_size};
pub use unsyncable::{offers_no_directory_sync, sync_all, sync_data};

use std::fmt;

/// The newest cluster protocol version that this release supports. The version covers the catalogue's records and the
/// messages between replicas.
pub const PROTOCOL: u32 = 18;
/// The previous release's cluster protocol version, which is the oldest that a node serves at. An older cluster raises
/// its protocol to this one before it starts any partition.
pub const PREVIOUS_PROTOCOL: u32 = 17;
/// The oldest cluster protocol version whose stored commands this release replays.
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

            /// Returns this value plus `count`.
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
    /// The position of a record in its partition. Offsets are assigned consecutively from 0 and are never reused, but
    /// compaction and transactions leave gaps.
    Offset
);
counter!(
    /// A Raft term. Terms increase with each election.
    Term
);
counter!(
    /// The position of an entry in a partition's Raft log, starting at 1. It is not an offset, because an entry holds a
    /// batch of records or no records at all.
    RaftIndex
);

/// The durability that a record has when it is acknowledged, ordered from weakest to strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Durability {
    /// The record was written to the operating system. It survives a crash of the process, but not of the machine.
    Os,
    /// Like [`Durability::Os`], but also synced at an interval.
    Interval,
    /// The record is on stable storage. This is the default.
    Fsync,
}

impl Durability {
    /// Returns the name used in configuration, on the command line and in API responses.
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

/// The way in which an error must be handled. Front ends map it to a status, and actors use it to decide whether to
/// continue, crash or be quarantined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disposition {
    /// The request was invalid or came at a bad time. The caller gets the error, and nothing else changes.
    TellCaller,
    /// The actor's state can no longer be trusted, so the actor must restart and rebuild it from disk.
    RebuildActor,
    /// A restart would not help, or would hide damage. The component is quarantined (taken out of service).
    Quarantine,
}

/// Formats an error and its causes on one line, for messages that outlive the error value. A cause is left out if
/// the line already ends with its text.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(next) = cause {
        let message = next.to_string();
        if !text.ends_with(&message) {
            text.push_str(": ");
            text.push_str(&message);
        }
        cause = next.source();
    }
    text
}

/// A restored Raft group starts at the next term that is a multiple of this value. The term must jump ahead because it
/// serves as Kafka's leader epoch, which persists in batches and committed offsets. Clients ignore a leader whose epoch
/// is lower than one that they have already seen.
pub const TERM_STEP: u64 = 1_000_000;

impl Term {
    /// Returns the initial term of a Raft group that is restored from a backup. `self` is the highest known term of the
    /// original group.
    #[must_use]
    pub const fn after_restore(self) -> Self {
        Self((self.0 / TERM_STEP + 1).saturating_mul(TERM_STEP))
    }
}

#[cfg(test)]
mod tests {
    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct TestErrorWithSource(&'static str, #[source] std::io::Error);

    #[test]
    fn a_cause_is_printed_once() {
        for outer in ["cannot connect", "cannot connect: refused"] {
            let error = TestErrorWithSource(outer, std::io::Error::other("refused"));
            assert_eq!(super::with_causes(&error), "cannot connect: refused");
        }
    }
}
